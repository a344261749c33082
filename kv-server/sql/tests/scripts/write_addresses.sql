create table t (v text, n int); create index on t (v);
insert into t values ('a', 1), ('b', 2), ('a', 3), ('b', 4), ('c', 5), ('a', 6), ('c', 7);
select count(distinct ctid), count(distinct ctid::text), pg_typeof(min(ctid)), bool_and(ctid::text::tid = ctid) from t;
select n from t where v = 'a' order by ctid desc;
select count(u.ctid) from t left join t u on u.n = t.n + 5;
delete from t a using t b where a.v = 'c' and a.v = b.v and a.ctid > b.ctid returning a.n;
delete from t where ctid = any (array(select ctid from t where n > 5 limit 1)) returning n;
create temp table kept as select min(ctid) c from t group by v;
delete from t where ctid not in (table kept); select * from t order by n;
update t set n = -n where ctid in (select ctid from t order by n limit 2 for update skip locked); select * from t order by n;
create view w as select ctid c, n from t; select count(*) from w join t on c = t.ctid;
create table k (id int primary key, n int); insert into k values (1, 1), (2, 2); truncate kept;
with moved as (update k set id = 3 where id = 1 returning ctid) insert into kept table moved; select id from k, kept where k.ctid = c;
select 'x'::tid;
-- only code
select ctid from t group by v;
with a as (with b as (select 9 x) update k set n = x from b where id = 2 returning n) table a;
with b as (select 1 x), a as (with b as (select x + 4 x from b) insert into k select x from b returning id) select * from a, b;
with a as (with b as (select 5 x) delete from k using b where id = x) table b;
with recursive a as (with a as (table c) delete from k using a where id = x returning id), c as (select 5 x) table a;
-- only code
with a as (with b as (delete from k returning id) delete from t) select;
select (x).id from (select a as x from k a union all select b from k b) s order by 1;
