-- A chained transaction keeps its modes after an error.
begin isolation level serializable, read only, deferrable; commit and chain;
select 1 / 0;
rollback and chain;
show transaction_isolation; show transaction_read_only; show transaction_deferrable;
rollback;
show transaction_isolation; show transaction_read_only; show transaction_deferrable;
begin; savepoint s; set transaction read only; release s; show transaction_read_only; commit;

-- A read-only transaction can change temporary relations.
create table t (id int primary key, u int unique, v text);
insert into t values (1, 1, 'old'), (2, 2, 'old'), (3, 3, 'old');
create temp table scratch (id serial primary key, n int);
begin read only;
insert into scratch (n) select id from t;
copy scratch (n) from stdin;
4
\.
update scratch set n = setval('scratch_id_seq', 9) where id = 1;
delete from scratch where id = 2;
select * from scratch order by id for update;
commit and chain;
-- only code
with w as (delete from t returning id) insert into scratch (n) table w;
rollback;
drop table scratch;
select lastval();

-- FOR KEY SHARE conflicts only with changes of keys.
begin isolation level repeatable read; select count(*) from t; savepoint s;
-- session b
update t set v = 'new' where id = 1; update t set u = 9 where id = 2; delete from t where id = 3;
-- session a
select v from t where id = 1 for key share;
-- only code
update t set v = 'lost' where id = 1;
-- only code
rollback to s; select v from t where id = 1 for share;
-- only code
rollback to s; select v from t where id = 2 for key share;
-- only code
rollback to s; select v from t where id = 3 for key share;
rollback;

begin; savepoint s; release s; set transaction isolation level repeatable read; commit;
begin isolation level read uncommitted, read only; commit and chain; show transaction_isolation;
savepoint s; set transaction read write;
rollback;
