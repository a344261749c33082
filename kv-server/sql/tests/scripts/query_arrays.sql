SELECT '{{1,2},{3,NULL}}'::int[], ' { { "a b" , c } , {"",NULL} } '::text[], '[1:1][1:2]={{1,2}}'::int[];
-- only code
SELECT '{{}}'::int[];
-- only code
SELECT '{{1,2},{3}}'::int[];
-- only code
SELECT '{{1},2}'::int[];
-- only code
SELECT '{1,{2}}'::int[];
-- only code
SELECT '{{1}}x'::int[];
SELECT '{{{{{{{1}}}}}}}'::int[];
SELECT ARRAY[[1,2],[3,4]], ARRAY[ARRAY[1.5],ARRAY[2]], ARRAY[[1],[2]]::text[], ARRAY[[[1]],[[2]]], ARRAY['{}'::int[], NULL];
SELECT ARRAY[[1,2],[3]];
SELECT ARRAY[ARRAY[1], NULL];
SELECT a[1][2], a[2][1], a[3][1], a[1], a[1][1][1], a[1][NULL], a[2:2], a[5:6], a[:1] FROM (VALUES (ARRAY[[1,2],[3,4]])) v (a);
SELECT array_ndims(a), array_dims(a), cardinality(a), array_length(a, 2), array_length(a, 3), array_upper(a, 1), array_lower(a, 2), trim_array(a, 1) FROM (VALUES (ARRAY[[1,2,3],[4,5,6]])) v (a);
SELECT a || a, a || ARRAY[5,6], ARRAY[5,6] || a, a || NULL::int[], array_replace(a, 2, 9), array_to_string(a, '-'), 3 = ANY (a), 0 < ALL (a), a @> ARRAY[4,1], a && '{9}', a = '{1,2,3,4}' FROM (VALUES (ARRAY[[1,2],[3,4]])) v (a);
-- only code
SELECT ARRAY[[1,2]] || ARRAY[1];
SELECT ARRAY[[1,2]] || 1;
SELECT array_position(ARRAY[[1,2]], 1);
SELECT array_remove(ARRAY[[1,2]], 1);
SELECT unnest(ARRAY[[1,2],[3,4]]), generate_subscripts(ARRAY[[1,2,3]], 2, true);
SELECT array_fill(7, ARRAY[2,3]), array_fill(NULL::text, ARRAY[2]), array_fill(1, ARRAY[0,2]);
SELECT to_json(ARRAY[[1,2],[3,4]]), to_jsonb(ARRAY[[['a']]]), ARRAY[[1.234]]::numeric(3,1)[], ARRAY[['12:00:00.55'::time]]::time(1)[], ROW(ARRAY[[1],[2]]);
SELECT array_agg(ARRAY[k::bytea, v] ORDER BY k), ARRAY(SELECT ARRAY[i, -i] FROM generate_series(1, 2) i) FROM (VALUES ('a', '\x01'::bytea), ('b', '\x02')) x (k, v);
SELECT array_agg(a) FROM (VALUES (ARRAY[1]), (ARRAY[1,2])) v (a);
SELECT array_agg(a) FROM (VALUES (ARRAY[1]), (NULL)) v (a);
SELECT array_agg(a) FROM (VALUES ('{}'::int[])) v (a);
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TYPE pair AS (x int, m mood);
CREATE TABLE grid (a int[][] PRIMARY KEY, m mood[] DEFAULT '{{sad},{glad}}', p pair[] DEFAULT '{{"(1,sad)"},{"(2,glad)"}}', t text[] CHECK (t[1][1] <> 'no'));
CREATE INDEX ON grid USING gin (a);
INSERT INTO grid (a) VALUES ('{{1,2},{3,4}}'), ('{{1,2,3,4}}'), ('{{1,2}}'), ('{{1},{2},{3},{4}}'), ('{{0,9}}');
INSERT INTO grid (a) VALUES ('{{1,2}}');
INSERT INTO grid (a, t) VALUES ('{5}', '{{no}}');
SELECT a, m, p FROM grid ORDER BY a;
SELECT a FROM grid WHERE a > '{{1,2}}' AND a @> '{3}' ORDER BY a DESC;
UPDATE grid SET a[2][1] = 7, t[1][1] = 'yes', p[2][1].x = 5 WHERE a = '{{1,2},{3,4}}' RETURNING a, t, p;
UPDATE grid SET a[3][1] = 7 WHERE a = '{{1,2}}';
UPDATE grid SET a[1] = 7 WHERE a = '{{1,2}}';
SELECT DISTINCT m, count(*) OVER () FROM grid;
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'grid'::regclass AND contype = 'c';
CREATE FUNCTION walk(a int[]) RETURNS text LANGUAGE plpgsql AS $$ DECLARE r int[]; x int; t text := ''; BEGIN a[1][2] := 9; FOREACH r SLICE 1 IN ARRAY a LOOP t := t || r::text; END LOOP; FOREACH x IN ARRAY a LOOP t := t || x; END LOOP; RETURN t || a[2][2]; END $$;
SELECT walk('{{1,2},{3,4}}');
SELECT * FROM jsonb_to_record('{"a":[[1,2],[3,4]]}') AS x (a int[]);
CREATE TABLE cell (a int[] REFERENCES grid ON UPDATE CASCADE, u int[] UNIQUE DEFERRABLE);
INSERT INTO cell VALUES ('{{1,2}}', '{{1},{2}}'), (NULL, '{{1},{3}}');
UPDATE grid SET a[1][1] = 8 WHERE a = '{{1,2}}';
DELETE FROM grid WHERE a = '{{0,9}}';
SELECT * FROM cell ORDER BY u;
CREATE DOMAIN two AS int[] CHECK (cardinality(VALUE) = 2);
CREATE TABLE twos (a two);
-- only code
INSERT INTO twos SELECT ARRAY['{1,2}'::two::int[], '{1,2}'::two::int[]];
SELECT a[1:1][2:3], a[2][:2], a[:][3:], a[2:1][1:1], a[1:2][1:2][1:1], a[1:1][NULL:2], (a[2:2])[1][1] FROM (SELECT '{{1,2,3},{4,5,6}}'::int[] AS a) x;
CREATE VIEW corner AS SELECT ('{{1,2},{3,4}}'::int[])[2:][1] AS c;
SELECT c, pg_get_viewdef('corner') FROM corner;
SELECT a, a[0], a[2], a[:0], a || 9, 9 || a, a || a, array_dims(a), array_lower(a, 1), array_upper(a, 1), array_position(a, 7), array_remove(a, 7), trim_array(a, 1), a = '{7,8}', ARRAY[a, a], to_json(a), a::text[] FROM (SELECT '[0:1]={7,8}'::int[] AS a) x;
SELECT generate_subscripts('[-1:0][2:2]={{1},{2}}'::int[], 1), array_fill(1, ARRAY[2], ARRAY[5]);
SELECT '[2:1]={}'::int[];
SELECT '[2147483647:2147483647]={1}'::int[];
SELECT v::int[], (v::int2[])[0], v[0:0], array_position(v::int2[], 5::int2), ''::oidvector::oid[] FROM (SELECT '4 5'::int2vector AS v) x;
CREATE TABLE bounded (id int PRIMARY KEY, a int[] UNIQUE);
INSERT INTO bounded VALUES (1, '{1}'), (2, '[0:0]={1}'), (3, NULL);
UPDATE bounded SET a[-1] = id;
UPDATE bounded SET a[2] = 0 WHERE id = 3;
SELECT * FROM bounded ORDER BY id;
SELECT id FROM bounded WHERE a = '[-1:0]={2,1}';
