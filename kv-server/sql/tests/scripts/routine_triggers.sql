create table account (id int primary key, gone int, balance int not null, doubled int generated always as (balance * 2) stored);
alter table account drop column gone;
create function trace() returns trigger language plpgsql as $$ begin raise notice '% % % % % % %', tg_name, tg_when, tg_level, tg_op, tg_table_name, old, new; return
  coalesce(new, old); end $$;
create trigger a_row after insert or update or delete on account for each row execute function trace();
create trigger b_row before insert or update or delete on account for each row execute function trace();
create trigger a_all after insert or update or delete or truncate on account execute function trace();
create trigger b_all before insert or update or delete or truncate on account for each statement execute procedure trace();
insert into account values (1, 10), (2, 20);
update account set balance = 0 where false;
insert into account values (2, 5) on conflict (id) do update set balance = account.balance + excluded.balance returning *;
merge into account using (values (1), (3)) s (k) on id = k when matched then delete when not matched then insert values (k, 30);
copy account (id, balance) from stdin;
4	40
\.
truncate account;
alter table account disable trigger user, enable replica trigger a_row, enable always trigger b_all;
insert into account values (1, 10);
set session_replication_role = replica;
insert into account values (2, 20);
reset session_replication_role;
alter table account disable trigger all;

-- BEFORE triggers change and skip rows, and see the earlier rows of their statement.
create function adjust() returns trigger language plpgsql as $$ declare given text[] := tg_argv; begin if new.id < 0 then return null; end if; new.balance :=
  coalesce(new.balance, (select sum(balance) from account) + tg_argv[0]::int); raise notice '% % % %', tg_argv, given[1], array_lower(tg_argv, 1), tg_argv[1:]; return new; end $$;
create trigger adjust before insert on account for each row execute function adjust(1, 'it''s');
insert into account (id) values (3), (-1), (4) returning *;
copy account (id) from stdin;
-2
5
\.
create trigger rich after update of doubled on account for each row when (new.balance > 30 and old.* is distinct from new.*) execute function trace();
update account set balance = balance + id % 2;
update account set id = 6 where id = 5;
create trigger quiet before update on account for each row when (old.id = 99) execute function suppress_redundant_updates_trigger();
alter table account rename balance to amount;
alter trigger rich on account rename to wealthy;
select tgtype, tgenabled, pg_get_triggerdef(oid) from pg_trigger where tgrelid = 'account'::regclass order by tgname;
select trigger_name, event_manipulation, action_order, action_condition, action_statement, action_orientation, action_timing from information_schema.triggers order by 1, 2;
drop function adjust;
drop function adjust cascade;
create trigger wealthy after insert on account execute function trace();
create trigger wrong instead of insert on account for each row execute function trace();
create trigger wrong after insert on account for each row when (old.id > 0) execute function trace();
select trace();

-- Cascades and transition tables.
create table entry (id int primary key, account int references account on delete cascade on update cascade);
insert into entry values (1, 1), (2, 1), (3, 2), (4, 3), (5, 4);
create function summary() returns trigger language plpgsql as $$ declare t text; begin if tg_op = 'UPDATE' then execute 'select string_agg(a::text, '''' order by id) from after a' into t; end
  if; raise notice '% % %', tg_op, (select array_agg(id order by id) from before), t; return null; end $$;
create trigger removed after delete on entry referencing old table as before execute function summary();
create trigger moved after update on entry referencing old table as before new table as after execute function summary();
create trigger each_one after delete on entry for each row execute function trace();
delete from account where id < 3;
update account set id = id + 10;

-- Deferred triggers.
create constraint trigger later after insert on entry deferrable initially deferred for each row execute function trace();
begin;
insert into entry values (6);
savepoint s;
insert into entry values (7);
truncate entry;
rollback to s;
drop table entry;
rollback to s;
insert into entry values (8);
set constraints later immediate;
set constraints all deferred;
insert into entry values (9);
commit;
create function veto() returns trigger language plpgsql as 'begin raise check_violation; end';
create constraint trigger veto after insert on entry initially deferred for each row when (new.id = 10) execute function veto();
insert into entry values (10);
select max(id) from entry;
select pg_get_constraintdef(oid), contype from pg_constraint where conname = 'later';

-- Views.
create table note (id int primary key, body text, words tsvector);
create trigger words before insert or update on note for each row execute function tsvector_update_trigger(words, 'pg_catalog.english', body);
create view loud as select id, upper(body) as body from note;
create function redirect() returns trigger language plpgsql as $$ begin delete from note where id = old.id; if tg_op = 'DELETE' then return old; end if; new.id :=
  coalesce(new.id, 7); insert into note values (new.*); return new; end $$;
create trigger redirect instead of insert or update or delete on loud for each row execute function redirect();
insert into loud values (1, 'cats'), (null, 'dogs') returning *;
update loud set body = body || s.t from (values (1, ' ran')) s (k, t) where id = k returning loud.*, t;
delete from loud where body = 'DOGS' returning id;
select * from note;
drop function redirect cascade;
select * from loud;

-- A trigger must not change the rows or the definition on which its statement works.
create function meddle() returns trigger language plpgsql as 'begin if pg_trigger_depth() = 1 then execute tg_argv[0]; end if; return new; end';
create trigger meddle before update on note for each row execute function meddle('update note set body = ''x''');
update note set body = 'y';
create or replace trigger meddle before update on note for each row execute function meddle('create index on note (body)');
-- only code
update note set body = 'y';
create or replace trigger meddle after update on note for each row execute function meddle('update note set body = body || ''!''');
update note set body = 'y' returning body;
select body from note;
drop trigger meddle on note;
drop trigger if exists meddle on note;

-- Triggers in information_schema
create table listed (id int primary key);
create view listed_view as select * from listed;
create function listed() returns trigger language plpgsql as 'begin return new; end';
create constraint trigger listed after insert on listed for each row execute function listed();
create trigger a instead of insert or update on listed_view for each row execute function listed();
create trigger b after delete on listed_view execute function listed();
select constraint_name from information_schema.table_constraints where table_name = 'listed' and constraint_type <> 'CHECK';
select is_trigger_insertable_into, is_trigger_updatable, is_trigger_deletable from information_schema.views where table_name = 'listed_view';
