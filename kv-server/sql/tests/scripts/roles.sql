-- Roles belong to the whole server, so this script drops all that it creates.
create user r_owner password 'pw';
create role r_team;
create user r_clerk in role r_team valid until '2100-01-01';
create user "r_Guest 1" noinherit createrole connection limit 3;
create role r_team;
grant r_clerk to r_team;
grant r_team to r_clerk, "r_Guest 1";
alter role r_clerk set search_path = shop, "X";
alter role r_clerk set timezone = 'nowhere';
comment on role r_team is 'all staff';
select rolname, rolinherit, rolcreaterole, rolcanlogin, rolconnlimit, rolvaliduntil, rolconfig, shobj_description(oid, 'pg_authid'),
    pg_has_role(oid, 'r_team', 'member'), pg_has_role(oid, 'r_team', 'usage') from pg_roles where rolname ~ '^r_' order by 1;
begin;
create role r_brief;
set local role r_brief;
select current_user, session_user, current_setting('is_superuser');
rollback;
set role r_brief;
create schema shop authorization r_owner;

-- session o
set session authorization r_owner;
set role r_team;
-- only code
create table public.t ();
-- only code
create schema mine;
create role r_more;
set search_path = shop;
create table staff (id serial primary key, name text unique, wage int check (wage > 0));
create table shifts (id int generated always as identity, who int references staff on delete cascade);
insert into staff (name, wage) values ('Ann', 10), ('Bo', 20);
create view total as select sum(wage) from staff;
create function wage_of(text) returns text security definer set search_path = shop language sql
    as 'select wage || current_user || session_user from staff where name = $1';
create function top() returns int language sql as 'select max(wage) from shop.staff';

-- session c
set session authorization r_clerk;
set search_path = shop;
table staff;
table shop.staff;
-- only code
select shop.top();
-- session o
grant usage on schema shop to r_team;
grant select (id, name), insert (name), update (name) on staff to r_team;
grant select on total to public;
grant insert on shifts to r_clerk with grant option;
-- session c
prepare names as select name from staff where id = 1;
prepare wages as select wage from staff;
execute names;
execute wages;
select count(*), (table total) as total, wage_of('Bo') from staff;
select top();
table staff;
select s from staff s;
-- only code
create temp table twin (like staff);
select id from staff order by wage;
select 1 from staff a join staff b using (wage);
select (select wage) from staff;
with w as (select wage from staff) select * from w;
create temp table loot as select wage from staff;
copy staff to stdout;
copy staff (name) to stdout;
copy staff (wage) from stdin;
\.
insert into staff (name) values ('Cy');
insert into shifts (who) values (2);
-- only code
insert into shifts (who) values (9);
insert into shifts (who) values (1) returning id;
update staff set name = 'Al' where id = 1 returning name;
update staff set name = wage;
update staff set wage = 99;
update staff set name = name returning wage;
merge into staff using total on id = 1 when matched then delete;
merge into staff using total on wage = 1 when matched then update set name = 'x';
delete from staff;
truncate shifts;
select setval('staff_id_seq', 9);
select last_value from staff_id_seq;
begin; lock staff;
rollback;
alter table staff add x int;
create index on staff (name);
comment on table staff is 'x';
drop view total;
drop function top;
create trigger g before update on staff for each row execute function suppress_redundant_updates_trigger();
analyze staff;
table pg_authid;
grant select on total to r_team;
grant insert on shifts to "r_Guest 1";
select table_name, column_name from information_schema.columns where table_schema = 'shop' order by 1, 2;
-- session o
grant usage on all sequences in schema shop to r_clerk;
grant delete on staff to r_clerk;
revoke execute on function wage_of(text) from public;
select relname, relowner::regrole, relacl from pg_class where relnamespace = 'shop'::regnamespace order by 1;
select attname, attacl from pg_attribute where attrelid = 'staff'::regclass and attnum > 0 order by 1;
select proname, proowner::regrole, proacl from pg_proc where pronamespace = 'shop'::regnamespace order by 1;
select grantor, grantee, table_name, privilege_type, is_grantable from information_schema.role_table_grants
    where table_schema = 'shop' and grantee <> 'r_owner' order by 3, 2;
select column_name, privilege_type from information_schema.column_privileges where grantee = 'r_team' order by 1, 2;
revoke insert on shifts from r_clerk;
revoke grant option for insert on shifts from r_clerk cascade;
select has_table_privilege('r_Guest 1', 'shifts', 'insert'), has_table_privilege('r_clerk', 'shifts', 'insert'),
    has_column_privilege('r_clerk', 'staff', 'wage', 'select'), has_any_column_privilege('r_clerk', 'staff', 'select'),
    has_function_privilege('r_clerk', 'wage_of(text)', 'execute'), has_schema_privilege('r_clerk', 'shop', 'create');
-- session c
select wage_of('Bo');
insert into staff (name) values ('Al') on conflict (name) do update set name = excluded.name;
insert into staff (name) values ('Al') on conflict (name) do update set name = staff.wage;
delete from staff where id = 2;
-- session o
table shifts;
revoke select on staff from r_team, r_owner;
-- session c
execute names;
table total;

-- session o
alter default privileges in schema shop grant select on tables to r_team;
alter default privileges revoke usage on types from public;
create table later (x int);
create domain code as int;
select defaclnamespace::regnamespace, defaclobjtype, defaclacl from pg_default_acl order by 2;
alter table later owner to r_team;
-- session c
table later;
select from later for update;
create temp table codes (c code);
set role r_team;
reset all;
select current_user;
discard all;
select current_user;
-- session a
-- only code
drop role r_team;
alter table shop.staff owner to r_clerk;
alter function shop.top() owner to r_clerk;
select relname, relowner::regrole, relacl from pg_class where relname ~ '^staff' order by 1;
reassign owned by r_clerk to r_owner;
alter role r_team rename to r_crew;
select nspacl, nspacl @> 'r_crew=U/r_owner'::aclitem from pg_namespace where nspname = 'shop';
drop owned by r_crew, r_clerk;
drop role r_crew, r_clerk, "r_Guest 1";
drop owned by r_owner;
drop role if exists r_owner, r_team;
select count(*) from pg_namespace where nspname = 'shop';
create role r_owner;
create role r_clerk;
create table parents (id int primary key);
create table children (id int references parents on delete cascade);
create function who() returns trigger language plpgsql as $$ begin raise notice '% as %', tg_when, current_user; return old; end $$;
create trigger early before delete on children for each row execute function who();
create trigger late after delete on children for each row execute function who();
insert into parents values (1);
insert into children values (1);
alter table children owner to r_owner;
grant delete on parents to r_clerk;
set role r_clerk;
delete from parents;
reset role;
drop table children, parents;
drop role r_owner, r_clerk;
