-- The alias of a function with a scalar result means that result.
create table t (id int primary key, v text, j jsonb);
insert into t (id, v) select 1, e from jsonb_array_elements_text('["a"]') e returning v;
update t set j = (select jsonb_agg(e) from jsonb_array_elements('[1,2]') e) returning j;
select e->>'a', e.value, to_jsonb(e.*), (select e) from jsonb_array_elements('[{"a":1}]') e;
select x, y, json_array_elements from unnest(array[1]) x(y), json_array_elements('[3]');
select x, z from lower('A') x(y) left join generate_series(1, 0) z(n) on true;
select e, count(*) from json_array_elements_text('["a","a"]') e group by e order by e;
select e, o from jsonb_each('{"a":1}') e, unnest(array[5]) with ordinality o;
-- only code
select (e).value from jsonb_array_elements('[1]') e;
create view elements as select e from t, jsonb_array_elements(j) e;
table elements;

-- A star within a row.
select row(s.*), row(0, s.*, 9), row(s), row(s.*) is not null, to_json(row(s.*)) from (values (1, null::int)) s;
select row(s.*) = (1, 2), (s.*, 1) < (1, 2, 3), row(s.*) is distinct from (1, 2), (1, 2) in (row(s.*)) from (values (1, 2)) s;
select row(s.*) in (select 1, 2), row(s.*) = (select 1, 3), row(1) = (select 1) from (values (1, 2)) s;
select w.* from t, lateral (values (t.*, 7)) w;
create view starred as select row(t.*)::text from t;
alter table t add n int;
table starred;

-- Whole rows.
select to_json(a), (a).x, pg_typeof(a), v(a) from t a (x);
select (x).id from (select a x from t a union all select b from t b) s;
select typtype, format_type(y.oid, -1), pg_type_is_visible(y.oid) from pg_class c join pg_type y on y.oid = reltype and typrelid = c.oid where relname = 't';
-- only code
select text(t) from t;

-- Subscripts of jsonb.
select j[0], j['1'], j[-1], j['a'], j[null], j[1::int2][0], j[k] from (values ('[10, [20]]'::jsonb, '0'), ('7', '0'), ('{"0": 1, "a": 2}', 'a')) s (j, k);
-- only code
select j[1.5] from t;
-- only code
select j[1::int8] from t;
create unique index first on t ((j[0]));
insert into t (id, j) values (2, '1');
-- only code
insert into t (id, j) values (3, '{"0": 1}');
select pg_get_indexdef('first'::regclass);

-- An aggregate belongs to the innermost query whose columns it reads.
select (select sum((select t.id))) from t;
select (select count(*) filter (where exists (select where t.id > 1))) from t;
select id, (select t.id + max((select t.id))), (select sum((select t.id + g)) from generate_series(1, 2) g) from t group by id order by id;
with w as (select 5 n) select (select (select sum((select t.id * w.n from w)))) from t;
-- only code
select id, (select sum((select t.id))) from t;
-- only code
select from t where (select sum((select t.id))) > 0;
select 1 from t where 1 / (id - 1) = 1 having true;

-- WITH RECURSIVE.
with recursive a as (select (table b) + 1 n), b as (select * from t), t as (select 1) table a;
with recursive a as (with b as (select 2) table b), b as (table a) table b;
with recursive a as (insert into t select id + 10 from b returning id), b as (delete from t where id = 2 returning id) table a;
create table subscripted (a int[]);
with recursive w as (insert into subscripted (a[(table n)]) values (1) returning a), n as (select 2) table w;
with recursive w as (update subscripted set a[(table n)] = 5 returning a), n as (select 3) table w;
drop table subscripted;
with recursive r (n) as (select 1 union all select r.n + 1 from r left join t on false where r.n < 2) table r;
-- only code
with recursive a as (table b), b as (table a) table a;
-- only code
with recursive a as (insert into t table a) select;
-- only code
with a as (delete from t), a as (select) select;
with recursive r (n) as (select 1 union select r.n from t left join r on true) table r;
with recursive r (n) as (select 1 union select (table r)) table r;
with recursive r (n) as (select 1 union (select 2 except table r)) table r;
with recursive r (n) as (select 1 union (select 2 intersect all table r)) table r;
with recursive r (n) as (select 1 union select max(n) from r) table r;
-- only code
with recursive r (n) as (select 'a'::varchar(1) union select 'bc'::varchar(2) from r) table r;

-- The distance of a frame.
create table f (x float8);
insert into f values ('-inf'), (0), ('inf'), ('nan'), (null);
select x, count(*) over (order by x range between 'inf' preceding and 'inf' preceding), count(*) over (order by x::numeric desc range between 'inf' preceding and 'inf' following) from f order by x;
-- only code
select count(*) over (order by x range 'nan' preceding) from f;
-- only code
select count(*) over (order by id range 1.5 preceding) from t;
-- only code
select nothing(1) over ();

-- only code
update t set v = e from jsonb_array_elements_text(t.j) e;
-- only code
select from t order by id fetch first null rows with ties;
-- only code
select from t order by id fetch first row with ties for update skip locked;

-- A row of nulls differs from a missing row.
select s, u, w from generate_series(1, 2) g left join (select null::int) s on g = 1 left join (select n from t where id = 1) u on g = 2 full join (values (null)) w on false order by g;
select r is null, r is not null from (select row(1, null) r union all select row(null) union all select null) s;
select (1, null::int) between (1, 1) and (1, 9), (1, 2) between symmetric (1, 2.5) and (0, 0);
