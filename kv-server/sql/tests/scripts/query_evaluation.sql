create table a (id int primary key, k int);
create table b (id int primary key, a int, k int);
create index on b (a);
insert into a select g, g % 7 from generate_series(1, 60) g;
insert into b select g, least(g, 9), g + 100 from generate_series(1, 12) g;

-- Rows that the statement does not reach raise no error.
select id from a where (select k from b where b.a = a.id) > 107 order by id limit 1;
select id from a where (select k from b where b.a = a.id) > 108 order by id limit 1;
select count(case when id <> 9 then (select k from b where b.a = a.id) end) from a;
select n from (select * from a order by id offset 0) a, lateral (select 8 / (9 - b.a) n from b where b.a = a.id limit 1) s where n = 8 limit 1;
select sum((select sum((select id from b)) from b where b.k = a.k)) from a;
select 1 > all (select 10 / (100 - g) + 1 from generate_series(1, 200) g);
select g, g > all (select nullif(id, 50) from a), g < any (select id from a) from generate_series(0, 70, 14) g;

-- Nor do they have effects.
create sequence s;
select n from (select nextval('s') n from a) q where n = 9 limit 1;
select currval('s');
select n, generate_series(1, 9) from (select nextval('s') n from a) q limit 3;
select currval('s');
with q as (select nextval('s') n from a) select n from q where n % 10 = 0 limit 2;
select currval('s');
create function take(int) returns setof bigint language sql as $$select nextval('s')$$;
select n from (select take(k) n from a) q where n = 39 limit 1;
select currval('s');

-- Window functions show the order of ties.
select n, (select md5(string_agg(g::text, ',' order by r)) from (select g, row_number() over (order by g * g % 11 desc) r from generate_series(1, n) g) q)
from unnest(array[6, 7, 8, 23, 40, 41, 500]) n;

-- The new name of an index does not block writers.
begin; alter index b_a_idx rename to by_a;
select relation::regclass, mode from pg_locks where relation::regclass::text in ('b', 'by_a');
-- session b
begin; insert into b values (20);
-- session a
commit;
-- session b
insert into b values (21); commit;
select count(*) from b where a is null;
