create table t (id int primary key);
commit;
rollback;
savepoint a;
release a;
rollback to a;
commit and chain;
lock t;
set local lock_timeout = 5;
set transaction isolation level serializable;
insert into t values (1); select 1 / 0; insert into t values (2);
insert into t values (3); commit; insert into t values (4); select 1 / 0;
insert into t values (5); begin; insert into t values (6);
begin;
rollback;
select 1; savepoint a;
select * from t;
start transaction isolation level repeatable read, read only;
show transaction_isolation;
insert into t values (7);
select 1;
commit and chain;
show transaction_isolation;
show transaction_read_only;
select 1;
set transaction isolation level serializable;
end;
show transaction_isolation;
begin;
insert into t values (10);
savepoint a;
insert into t values (11);
savepoint a;
set application_name = 'inner';
insert into t values (11);
release a;
rollback to nope;
rollback to a;
show application_name;
release a;
select * from t order by id;
rollback to a;
rollback to a;
create table gone (a int);
rollback to a;
select * from gone;
rollback to a;
commit;
select * from t order by id;
begin;
discard all;
rollback;
select 1; discard all;

-- Snapshots.
begin isolation level repeatable read;
select count(*) from t;
-- session b
update t set id = 4 where id = 3;
insert into t values (12);
-- session a
select * from t order by id;
delete from t where id = 3;
rollback;
begin;
select count(*) from t;
-- session b
delete from t where id = 12;
-- session a
select count(*) from t;
select * from t where id = 4 for update;
-- session b
select * from t where id = 4 for update nowait;
select * from t order by id for update skip locked;
set lock_timeout = '20ms';
delete from t;
reset lock_timeout;
set statement_timeout = 20;
select pg_sleep(5);
reset all;
-- An error releases the locks before the rollback.
-- session a
select 1 / 0;
-- session b
select * from t where id = 4 for update nowait;
-- session a
rollback;

-- A rollback to a savepoint returns no numbers to a sequence, even if the transaction created or restarted it.
begin;
create sequence s;
savepoint a;
select nextval('s');
rollback to a;
select nextval('s'), setval('s', 10);
rollback to a;
alter sequence s restart with 50;
select nextval('s');
rollback to a;
select nextval('s');
commit;
select nextval('s');
