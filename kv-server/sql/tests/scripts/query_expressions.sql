-- Literals, names and types of result columns
SELECT 1, 2147483648, 1.50, 1e3, 'a', NULL, true, -2147483648, 99999999999999999999;
SELECT 1 AS one, 2 two, 1::int8, '1'::numeric(4,1), CAST('x' AS varchar(3)), date '2020-02-29', interval '3' day, (SELECT 5 AS five);
SELECT CASE WHEN true THEN 1 END, coalesce(1, 2), nullif(1, 2), greatest(1, 2.5), least('b', 'a'), ARRAY[1], EXISTS (SELECT), abs(-1)::text;
SELECT;
SELECT 'abc'::varchar(2), 'abc'::char(5) || '|', 1.005::numeric(3,2), 1.5::int, '{1,2}'::int[]::text[], int8('7'), text(5);
SELECT 'x'::int;
SELECT 1::uuid;
SELECT 1::nothing;
SELECT 1 + 'a';
SELECT 1 + true;
SELECT '1' + '2';
SELECT - true;
SELECT nothing(1, 'a');
SELECT public.abs(1);
SELECT pg_catalog.abs(-1), pg_typeof(1.0)::text, pg_typeof(1::int2 + 1)::text;
SELECT abs(DISTINCT 1);
SELECT 1 / 0;
SELECT DEFAULT;
SELECT *;
SELECT 'today'::date = current_date, 'now'::timestamptz = now(), 'a' COLLATE "C" < 'B';
SELECT 1 COLLATE "C";

CREATE TABLE t (id int PRIMARY KEY, a int, b text, c char(3), v varchar(5), f bool, l int[], j jsonb);
INSERT INTO t VALUES (1, 10, 'one', 'x', 'x', true, '{1,2,3}', '{"k": [5, 6]}'), (2, NULL, 'two', 'y ', 'y ', false, '{}', '[7]'), (3, 0, NULL, NULL, NULL, NULL, NULL, NULL);

-- Three-valued logic
SELECT f AND NULL, f OR NULL, NOT f, f IS TRUE, f IS NOT TRUE, f IS FALSE, f IS NOT FALSE, f IS UNKNOWN, a ISNULL, a NOTNULL FROM t ORDER BY id;
SELECT a IS DISTINCT FROM 10, a IS NOT DISTINCT FROM NULL, NULL IS DISTINCT FROM b, (a, b) IS DISTINCT FROM (0, NULL), (a, b) IS NULL, (a, b) IS NOT NULL FROM t ORDER BY id;
SELECT 1 AND true;
SELECT NOT b FROM t;
SELECT a IS TRUE FROM t;
SELECT id FROM t WHERE a + 1;
SELECT id FROM t WHERE 'yes' AND NULL IS NULL ORDER BY 1;

-- Conditionals
SELECT CASE a WHEN 10 THEN 'ten' WHEN 0 THEN 'zero' ELSE b END, CASE WHEN a = 0 THEN 0 ELSE 100 / a END, CASE WHEN f THEN 1 ELSE 2.5 END FROM t ORDER BY id;
SELECT CASE WHEN false THEN 1 / 0 ELSE 1 END, coalesce(1, 1 / 0);
SELECT NULL > 100 / a FROM t ORDER BY id;
SELECT CASE WHEN f THEN a ELSE b END FROM t;
SELECT CASE WHEN a THEN 1 END FROM t;
SELECT coalesce(a, b) FROM t;
SELECT coalesce(a, 'x') FROM t;
SELECT coalesce(v, b, 'none'), nullif(a, 0), nullif(a, 10.0), nullif(b, 'one'), greatest(a, id, NULL), least(a, id) FROM t ORDER BY id;
SELECT c = v, c = 'y', v = 'y', c = b, length(c), c::text || '|' FROM t ORDER BY id;

-- A volatile operand is evaluated once
CREATE SEQUENCE s;
SELECT nextval('s'), nullif(nextval('s'), 0), CASE nextval('s') WHEN 1 THEN 'a' WHEN 2 THEN 'b' WHEN 3 THEN 'c' END, nextval('s'::regclass) IN (3, 4), currval('s') FROM t WHERE id = 1;
SELECT CASE WHEN id > 5 THEN nextval('s') END, id < 5 OR nextval('s') > 0, currval('s') FROM t WHERE id = 1;

-- BETWEEN, IN, ANY and rows
SELECT a BETWEEN 0 AND 5, a NOT BETWEEN 0 AND 5, a BETWEEN 20 AND 5, a BETWEEN SYMMETRIC 20 AND 5, a NOT BETWEEN SYMMETRIC 20 AND NULL FROM t ORDER BY id;
SELECT a IN (10), a IN (0, 1.5), a NOT IN (1, 2), a NOT IN (0, NULL), a IN (id, id * 10, 7, 8), b IN ('one', 'three'), c IN ('y', 'z') FROM t ORDER BY id;
SELECT a IN (1, 'x') FROM t;
SELECT a IN (1, true) FROM t;
SELECT 2 = ANY (l), 0 < ALL (l), a = ANY ('{0,NULL}'), b LIKE ANY (ARRAY['o%', 'x']), 1.0 = ANY (l), id <> ALL (ARRAY[1, 2]) FROM t ORDER BY id;
SELECT 1 = ANY (a) FROM t;
SELECT 1 + ANY (l) FROM t;
SELECT (id, a) = (1, 10), (id, a) <> (2, 5), (id, a) < (2, 5), (id, a) >= (1, 10), (a, id) > (0, 2), (id, a) IN ((1, 10), (2, 2)), (id, a) NOT IN ((3, 0)) FROM t ORDER BY id;
SELECT (1, 2) = (1, 2, 3);

-- Arrays
SELECT l[1], l[0], l[id + 1], l[2:], l[:2], l[3:1], l[NULL], j['k'][1], j[0] FROM t ORDER BY id;
SELECT ARRAY[1, 2.5, NULL], ARRAY['a', NULL], ARRAY[]::int[], ARRAY['1', '2']::int8[], ARRAY['abc']::varchar(2)[];
SELECT ARRAY[];
SELECT ARRAY[1, true];
SELECT a[1] FROM t;
SELECT l[true] FROM t;

-- Names
SELECT t.id, public.t.a, t.* FROM t WHERE id = 1;
SELECT nothing FROM t;
SELECT t.nothing FROM t;
SELECT u.id FROM t;
SELECT t.id FROM t AS u;
SELECT u.* FROM t;
SELECT x, y, b FROM t AS u (x, y) WHERE x = 1;
SELECT * FROM t AS u (a, b, c, d, e, f, g, h, i);
SELECT * FROM nothing;

-- Parameters take their types from their use
PREPARE p AS SELECT pg_typeof($1 + 1)::text, $2, $3::int8, id FROM t WHERE b = $4 AND id = ANY ($5) AND a BETWEEN $6 AND $7 LIMIT $8;
EXECUTE p (1, 'x', 3, 'one', '{1,2}', 0, 10, 1);
PREPARE q AS SELECT $1 IS NULL;
PREPARE q AS SELECT $2::int;
PREPARE q AS SELECT $1 UNION ALL SELECT 1.5;
EXECUTE q (2);
