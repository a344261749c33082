-- Each way into a domain checks it.
create domain qty as int not null default 1 check (value >= 0);
create domain small as qty constraint below_ten check (value < 10);
create domain sku as varchar(4) check (value ~ '^[a-z]+$');
create domain pair as int[] check (cardinality(value) = 2);
create domain mine as text check (value = current_user);
select 3::small, pg_typeof(3::small), pg_typeof(3::small + 1), 'abcdef'::sku, 'postgres'::mine;
select (-1)::small;
select 10::small;
select null::small;
select 'x'::mine;
select n::qty from generate_series(-1, 1) n;
create table stock (id sku primary key, n small, sizes qty[], box pair);
insert into stock (id) values ('nut');
insert into stock values ('bolt', 2, '{1,2}', '{3,4}');
insert into stock (id) values ('screw');
insert into stock (id) select 'A';
insert into stock values ('pin', 2, array[1, -2]);
insert into stock values ('nut', 1) on conflict (id) do update set n = stock.n + 20;
update stock set n = null;
update stock set sizes[2] = -1 where id = 'bolt';
update stock set box[3] = 1 where id = 'bolt';
update stock set box[1] = 7, box[2] = box[1], sizes[3] = 5 where id = 'bolt';
copy stock (id, n) from stdin;
cog	11
\.
copy stock (id) from stdin;
washer
\.
copy stock (id) from stdin;
cog
\.
select id, n, sizes::text, box, pg_typeof(sizes), pg_typeof(sizes[1]), pg_typeof(box[1]) from stock order by id;
select pg_typeof(n) from (select n from stock union select n from stock) s limit 1;

-- Changes apply to stored values, views and prepared statements.
prepare put (int) as update stock set n = $1 where id = 'nut';
create view doubled as select (n * 2)::qty as n from stock;
alter domain qty add constraint odd check (value % 2 = 1);
alter table stock drop column sizes;
alter domain qty add constraint odd check (value % 2 = 1);
alter domain qty add constraint odd check (value % 2 = 1) not valid;
execute put (4);
select * from doubled;
alter domain qty validate constraint odd;
alter domain qty rename constraint odd to uneven;
alter domain qty drop constraint uneven;
alter domain qty drop constraint if exists uneven;
execute put (4);
alter domain pair set not null;
alter domain qty drop default;
alter table stock add column spare qty;
alter domain qty set default 6;
alter table stock add column spare qty;
alter domain qty rename to amount;
select * from doubled order by 1;
select pg_get_viewdef('doubled') ~ '::amount';
create table plain (n int2);
insert into plain values (-1);
alter table plain alter n type amount;

comment on domain sku is 'stock keeping unit';
comment on constraint below_ten on domain small is 'one digit';
select typname, typtype, typcategory, format_type(typbasetype, typtypmod), typnotnull, pg_get_expr(typdefaultbin, 0), typtypmod,
    obj_description(oid, 'pg_type') from pg_type where typtype = 'd' and typnamespace = 2200 order by 1;
select conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint') from pg_constraint where contypid = 'small'::regtype;
select attname, format_type(atttypid, atttypmod), atttypmod from pg_attribute where attrelid = 'stock'::regclass and attnum > 0 order by attnum;
select column_name, is_nullable, data_type, character_maximum_length, domain_name, udt_name from information_schema.columns
    where table_name = 'stock' order by ordinal_position;
select domain_name, data_type, domain_default, udt_name from information_schema.domains where domain_schema = 'public' order by 1;
drop domain stock;
-- only code
drop domain amount;
-- only code
drop domain amount cascade;
select * from stock order by id;
