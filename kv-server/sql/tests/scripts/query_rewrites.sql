CREATE TABLE t (n int PRIMARY KEY);
INSERT INTO t VALUES (0), (5);
CREATE VIEW grouped AS SELECT n, 10 / n AS q FROM t GROUP BY n;
CREATE TABLE a (id int PRIMARY KEY, k int, name text NOT NULL);
CREATE TABLE b (id int PRIMARY KEY, k int, v int NOT NULL, at timestamp);
CREATE INDEX ON b (k, v);
CREATE INDEX ON b (at DESC);
INSERT INTO a VALUES (1, 1, 'one'), (2, 2, 'two'), (3, NULL, 'three'), (4, 1, 'four'), (5, 99, 'five');
INSERT INTO b SELECT g, nullif(g % 5, 4), g % 37, timestamp '2024-10-25' + g * interval '10 minutes' FROM generate_series(1, 600) g;
ANALYZE a, b;

-- Excluded rows are neither computed nor locked
WITH s AS (SELECT n, 10 / n AS q FROM t) SELECT q FROM s WHERE n = 5;
WITH s AS MATERIALIZED (SELECT n, 10 / n AS q FROM t) SELECT q FROM s WHERE n = 5;
SELECT q FROM grouped WHERE n = 5;
SELECT count(n) FROM grouped;
SELECT q FROM (SELECT n, 10 / n AS q FROM t UNION ALL SELECT n, 20 / n FROM t) s WHERE n = 5 ORDER BY 1;
BEGIN;
SELECT * FROM (SELECT id FROM a FOR UPDATE) s WHERE id = 1;
-- session b
SELECT id FROM a ORDER BY id FOR UPDATE SKIP LOCKED;
-- session a
COMMIT;

-- NOT IN
SELECT id FROM a WHERE k NOT IN (SELECT k FROM b);
SELECT id FROM a WHERE k NOT IN (SELECT v FROM b);
SELECT count(*) FROM a WHERE k NOT IN (SELECT k FROM b WHERE id < 0);
SELECT id FROM a WHERE id NOT IN (SELECT b.id FROM t LEFT JOIN b ON b.id = n);
SELECT n FROM t LEFT JOIN a ON id = n WHERE id NOT IN (SELECT v FROM b WHERE v > 9);
SELECT id FROM a WHERE id NOT IN (SELECT v FROM b WHERE b.id < 3 * a.k) ORDER BY 1;

-- Conditions that must stay outside
SELECT id FROM (SELECT id FROM a ORDER BY id LIMIT 2) s WHERE id > 1;
SELECT id FROM (SELECT id FROM a ORDER BY id OFFSET 3) s WHERE id > 1 ORDER BY 1;
SELECT * FROM (SELECT id, k, count(*) OVER (PARTITION BY k) FROM a) s WHERE id = 4 AND k = 1;
SELECT * FROM (SELECT DISTINCT ON (k) k, id FROM a ORDER BY k, id) s WHERE id > 3;
SELECT * FROM (SELECT 1 AS one, count(*) FROM a) s WHERE one = 2;
SELECT * FROM (SELECT id, generate_series(1, id) AS g FROM a) s WHERE g = 4 AND id < 5;
SELECT n, one, c FROM t LEFT JOIN (SELECT id, 1 AS one, coalesce(k, 0) AS c FROM a) s ON id = n ORDER BY 1;
SELECT n, id FROM t LEFT JOIN a ON id = n AND n = 0 WHERE coalesce(k, 0) = 0 ORDER BY 1;
SELECT n, id FROM t LEFT JOIN a ON id = n - 2 WHERE k IS NULL ORDER BY 1;
SELECT n, id FROM t FULL JOIN a ON id = n WHERE n = 0 OR id = 1 ORDER BY 1;
SELECT n, s.* FROM t LEFT JOIN LATERAL (SELECT n AS copy, id FROM a WHERE id = n) s ON true ORDER BY 1;

-- Volatile calls run once
CREATE SEQUENCE q;
SELECT x, x FROM (SELECT nextval('q') AS x FROM t) s WHERE x > 1;
WITH s AS (SELECT nextval('q') AS x FROM t) SELECT count(*) FROM s, a WHERE x = id;
SELECT count(*) FROM (SELECT nextval('q') FROM t) s;
SELECT (SELECT nextval('q') + k) FROM a WHERE k = 1;
SELECT nextval('q');

-- Subqueries without rows
SELECT id, (SELECT count(*) + 1 FROM b WHERE v = a.k), (SELECT sum(id) FROM b WHERE v = a.k) FROM a ORDER BY 1;
SELECT id FROM a WHERE (SELECT count(*) FROM b WHERE v = a.k) = 0 ORDER BY 1;
SELECT id, (SELECT count(*) FROM b WHERE v = a.k GROUP BY v), EXISTS (SELECT 1 / 0 FROM b WHERE v = a.k) FROM a ORDER BY 1;
SELECT count(*) FROM a WHERE EXISTS (SELECT max(id) FROM b WHERE v = a.k);
SELECT sum((SELECT sum(100 / v) FROM b WHERE v = a.k)) FROM a;

-- Each kind of join, by each method
CREATE VIEW joins AS SELECT
    (SELECT sum(a.id * b.id) FROM a JOIN b USING (k)) AS plain,
    (SELECT row(count(*), sum(v)) FROM a LEFT JOIN b ON a.k = b.k AND v < a.id)::text AS small_left,
    (SELECT row(count(*), sum(a.id)) FROM b LEFT JOIN a ON a.id = b.k AND v > a.id)::text AS large_left,
    (SELECT row(count(*), count(name), count(v)) FROM a FULL JOIN b ON a.k = b.k AND v < 9)::text AS both_sides,
    (SELECT sum(id) FROM a WHERE EXISTS (SELECT FROM b WHERE k = a.k AND id > 590 + 2 * a.id)) AS small_semi,
    (SELECT sum(id) FROM b WHERE k IN (SELECT k FROM a)) AS large_semi,
    (SELECT sum(id) FROM a WHERE NOT EXISTS (SELECT FROM b WHERE k = a.k AND id > 590 + 2 * a.id)) AS small_anti,
    (SELECT row(count(*), count(name)) FROM b LEFT JOIN a ON a.id = v WHERE a.id IS NULL)::text AS large_anti,
    (SELECT sum(id) FROM b x WHERE EXISTS (SELECT FROM b WHERE k = x.k AND id > x.id + 500)) AS many_matches,
    (SELECT row(count(*), sum(v)) FROM (SELECT generate_series(1, 3000) % 700 AS g) s LEFT JOIN b ON id = g)::text AS underestimated;
TABLE joins;
SET enable_hashjoin = off;
TABLE joins;
RESET enable_hashjoin;
SET enable_nestloop = off;
TABLE joins;
RESET enable_nestloop;

-- Intervals and orders of indexes
SET enable_seqscan = off;
PREPARE bounded (int, int) AS SELECT count(*) FROM b WHERE k = $1 AND v > $2;
EXECUTE bounded (1, 30);
EXECUTE bounded (1, NULL);
EXECUTE bounded (NULL, 30);
SELECT count(*), sum(id) FROM b WHERE id < 9 OR (k = 1 AND v = 6) OR at > '2024-10-29 03:00';
SELECT k, v, id FROM b WHERE k IN (3, NULL, 1, 3) AND v IN (2, 1) ORDER BY k DESC, v DESC, id DESC LIMIT 5;
SELECT k, v, id FROM b WHERE (k, v) > (1, 35) ORDER BY k, v, id LIMIT 6;
SELECT k, v, id FROM b WHERE (k, v) <= (2, 0) ORDER BY k DESC, v DESC, id DESC LIMIT 6;
SELECT count(*) FROM b WHERE (k, v) > (1, NULL::int);
SELECT k, v, id FROM b ORDER BY k, v, -id LIMIT 5 OFFSET 118;
SELECT k, count(*), count(DISTINCT v), max(v) FROM b GROUP BY k ORDER BY k;
SELECT min(k), max(k), max(at) FROM b;
SELECT count(*) FROM b WHERE id > 2.5 AND id < 5.5;
SET TimeZone = 'Europe/Berlin';
SELECT min(at), count(*) FROM b WHERE at >= timestamptz '2024-10-27 00:30 UTC';
SELECT max(at), count(*) FROM b WHERE at < timestamptz '2024-10-27 01:30 UTC';
RESET ALL;

-- The greatest or the least value decides an ordering comparison. The subqueries have an index, none, nulls, and no rows.
SELECT (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k < ANY (SELECT k FROM b WHERE k > 0)) AS lt, (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k >= ANY (SELECT k FROM b WHERE k > 0)) AS ge;
SELECT k, k <= ANY (SELECT k FROM b WHERE k > 0) AS le, k > ANY (SELECT k FROM b WHERE k > 0) AS gt, k < ALL (SELECT k FROM b WHERE k > 0) AS lt, k >= ALL (SELECT k FROM b WHERE k > 0) AS ge FROM a ORDER BY id;
SELECT (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k < ANY (SELECT k FROM b)) AS lt, (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k >= ANY (SELECT k FROM b)) AS ge;
SELECT k, k <= ANY (SELECT k FROM b) AS le, k > ANY (SELECT k FROM b) AS gt, k < ALL (SELECT k FROM b) AS lt, k >= ALL (SELECT k FROM b) AS ge FROM a ORDER BY id;
SELECT (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k < ANY (SELECT v FROM b WHERE v BETWEEN 2 AND 30)) AS lt, (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k >= ANY (SELECT v FROM b WHERE v BETWEEN 2 AND 30)) AS ge;
SELECT k, k <= ANY (SELECT v FROM b WHERE v BETWEEN 2 AND 30) AS le, k > ANY (SELECT v FROM b WHERE v BETWEEN 2 AND 30) AS gt, k < ALL (SELECT v FROM b WHERE v BETWEEN 2 AND 30) AS lt, k >= ALL (SELECT v FROM b WHERE v BETWEEN 2 AND 30) AS ge FROM a ORDER BY id;
SELECT (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k < ANY (SELECT nullif(v, 7) FROM b)) AS lt, (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k >= ANY (SELECT nullif(v, 7) FROM b)) AS ge;
SELECT k, k <= ANY (SELECT nullif(v, 7) FROM b) AS le, k > ANY (SELECT nullif(v, 7) FROM b) AS gt, k < ALL (SELECT nullif(v, 7) FROM b) AS lt, k >= ALL (SELECT nullif(v, 7) FROM b) AS ge FROM a ORDER BY id;
SELECT (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k < ANY (SELECT k FROM b WHERE v < 0)) AS lt, (SELECT string_agg(id::text, '' ORDER BY id) FROM a WHERE k >= ANY (SELECT k FROM b WHERE v < 0)) AS ge;
SELECT k, k <= ANY (SELECT k FROM b WHERE v < 0) AS le, k > ANY (SELECT k FROM b WHERE v < 0) AS gt, k < ALL (SELECT k FROM b WHERE v < 0) AS lt, k >= ALL (SELECT k FROM b WHERE v < 0) AS ge FROM a ORDER BY id;
SELECT id FROM a WHERE k < ANY (SELECT b.k FROM b JOIN t ON v = n) ORDER BY 1;
SELECT n FROM t WHERE 10 / n < ANY (SELECT b.id FROM b JOIN a ON v = a.id WHERE b.id < 0);
SELECT id FROM a WHERE NOT id + 597 <= ANY (SELECT id FROM b) ORDER BY 1;

-- A null passes a correlated NOT IN only if the subquery has no rows
SELECT id FROM a WHERE k NOT IN (SELECT k FROM b WHERE k > 1 AND v > a.id) ORDER BY 1;
SELECT id FROM a WHERE k NOT IN (SELECT v FROM b WHERE b.id < a.id - 2) ORDER BY 1;
SELECT id FROM a WHERE k NOT IN (SELECT id FROM b WHERE v < a.id - 2 AND id < 9) ORDER BY 1;
SELECT id FROM a WHERE k NOT IN (SELECT id FROM b WHERE v < a.id - 1 AND id < 9) ORDER BY 1;
SELECT id FROM a WHERE k NOT IN (SELECT k FROM b WHERE b.id <= a.id) ORDER BY 1;
SELECT id FROM a WHERE NOT (k NOT IN (1, NULL)) OR k NOT IN (2, NULL) ORDER BY 1;
SELECT a.id, b.id FROM a LEFT JOIN b ON b.k = b.v AND b.v <> b.k ORDER BY 1;

-- More tables than one search takes
SELECT t0.n, t63.n FROM t t0
    JOIN t t1 USING (n) JOIN t t2 USING (n) LEFT JOIN t t3 USING (n) JOIN t t4 USING (n) JOIN t t5 USING (n) LEFT JOIN t t6 USING (n)
    JOIN t t7 USING (n) JOIN t t8 USING (n) LEFT JOIN t t9 USING (n) JOIN t t10 USING (n) JOIN t t11 USING (n) LEFT JOIN t t12 USING (n)
    JOIN t t13 USING (n) JOIN t t14 USING (n) LEFT JOIN t t15 USING (n) JOIN t t16 USING (n) JOIN t t17 USING (n) LEFT JOIN t t18 USING (n)
    JOIN t t19 USING (n) JOIN t t20 USING (n) LEFT JOIN t t21 USING (n) JOIN t t22 USING (n) JOIN t t23 USING (n) LEFT JOIN t t24 USING (n)
    JOIN t t25 USING (n) JOIN t t26 USING (n) LEFT JOIN t t27 USING (n) JOIN t t28 USING (n) JOIN t t29 USING (n) LEFT JOIN t t30 USING (n)
    JOIN t t31 USING (n) JOIN t t32 USING (n) LEFT JOIN t t33 USING (n) JOIN t t34 USING (n) JOIN t t35 USING (n) LEFT JOIN t t36 USING (n)
    JOIN t t37 USING (n) JOIN t t38 USING (n) LEFT JOIN t t39 USING (n) JOIN t t40 USING (n) JOIN t t41 USING (n) LEFT JOIN t t42 USING (n)
    JOIN t t43 USING (n) JOIN t t44 USING (n) LEFT JOIN t t45 USING (n) JOIN t t46 USING (n) JOIN t t47 USING (n) LEFT JOIN t t48 USING (n)
    JOIN t t49 USING (n) JOIN t t50 USING (n) LEFT JOIN t t51 USING (n) JOIN t t52 USING (n) JOIN t t53 USING (n) LEFT JOIN t t54 USING (n)
    JOIN t t55 USING (n) JOIN t t56 USING (n) LEFT JOIN t t57 USING (n) JOIN t t58 USING (n) JOIN t t59 USING (n) LEFT JOIN t t60 USING (n)
    JOIN t t61 USING (n) JOIN t t62 USING (n) LEFT JOIN t t63 USING (n) ORDER BY 1;

-- The nulls of an outer join do not reach the expressions of its subquery
SELECT a.id, z FROM a LEFT JOIN (SELECT id, v + 100 / coalesce(id, 0) AS z FROM b) s ON s.id = a.k ORDER BY 1;

-- A condition on the outer row guards the rest of a subquery
SELECT n FROM t WHERE EXISTS (SELECT FROM b WHERE n <> 0 AND b.id = 10 / n);
SELECT j FROM (VALUES ('[1]'::jsonb), ('{}')) d (j) WHERE EXISTS (SELECT FROM jsonb_array_elements(j) e WHERE jsonb_typeof(j) = 'array' AND e = '1');
SELECT j FROM (VALUES ('[1]'::jsonb), ('{}')) d (j) WHERE NOT EXISTS (SELECT FROM jsonb_array_elements(j) e WHERE jsonb_typeof(j) = 'array' AND e = '1');
create table pairs as select nullif(g % 7, 0) a, nullif(g % 5, 0) b, case when g < 20 then g::text else 'x' end t, g from generate_series(1, 24) g;
select string_agg(exists (select from pairs q where q.a = p.b + 2 and q.b = p.a + 1 and length(q.t) > 1)::int::text, '' order by g) from pairs p;
select string_agg(coalesce(((a, b) in (select b, a from pairs where g > 18))::int::text, '?'), '' order by g) from pairs;
select count(*) from (select g, (a, b) in (select b, a from pairs where g > 18) as hit from pairs) s where (hit or g < 9) and hit is not null;
select string_agg((select count(*) from pairs q where q.g = 1 or q.a not in (select b from pairs r where r.a = p.a))::text, ' ' order by g) from pairs p;
select string_agg((with x as (select * from pairs q where q.a = p.a), y as (select b, count(*) n from x where g > p.b group by b) select sum(n * r.g) from y join pairs r using (b))::text, ' ' order by g) from pairs p;
select count(*), sum(l.g) from pairs p, lateral (with x as (select g from pairs q where q.a = p.b order by g limit 2) select g from x where g <> p.g) l;
select count(*) from pairs p where exists (with x as (select distinct b from pairs q where q.a = p.a) select from x where b = 4);
