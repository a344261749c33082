CREATE TABLE t (id int PRIMARY KEY, n int);
INSERT INTO t VALUES (1, 0);
SELECT NULL::int + 1 / 0;
SELECT NULL::int + 1 / n FROM t;
SELECT NULL::time - 'a'::text::interval;
SELECT (NULL::timestamptz + interval '1 mon') - (timestamp 'infinity' - timestamp '2024-02-29');
SELECT 'x'::text::int4[] || get_byte('\x61', 5);
SELECT CASE WHEN id = 1 THEN 1 ELSE 1 / 0 END FROM t;
SELECT CASE WHEN id = 1 THEN 1 ELSE 1 / n END FROM t;
SELECT CASE WHEN id = 1 THEN 1 WHEN true THEN 2 ELSE 1 / 0 END FROM t;
SELECT CASE WHEN false THEN 1 / 0 WHEN NULL THEN 1 / 0 ELSE id END FROM t;
SELECT CASE WHEN true THEN NULL ELSE 1 / 0 END + 1 / n FROM t;
SELECT CASE 1 WHEN 1 THEN 1 ELSE 1 / 0 END, CASE 0 WHEN 0 THEN 0 ELSE 5 / 0 END;
SELECT CASE WHEN (1, 'a') < (2, 'b') THEN 1 ELSE 1 / 0 END;
SELECT (1, 1) < (2, 1 / 0);
SELECT coalesce(1, 1 / 0), coalesce(NULL, 2, 1 / 0), coalesce(id, 3, 1 / 0) FROM t;
SELECT coalesce(id, 1 / 0) FROM t;
SELECT false AND 1 / 0 = 1, true OR 1 / 0 = 1, 1 / n = 1 AND false FROM t;
SELECT 1 / 0 = 1 AND false;
SELECT id = 2 AND NOT 1 / 0 = 1 FROM t;
SELECT id IN (1, 1 / 0) FROM t;
SELECT id + id + 1 / 0 + NULL + id FROM t;
SELECT count(*) FROM t WHERE id = 2 OR true;
SELECT CASE WHEN true THEN 1 ELSE count(*) END FROM t WHERE false;
-- only code
SELECT chr(0) = NULL;
-- only code
SELECT ('1e9' || 999)::float8 - NULL;
SELECT CASE WHEN 'a' || 1 = 'b' THEN 1 / 0 END;
SELECT CASE WHEN NULL::timestamptz::timestamp = '2024-02-29' THEN 1 / 0 END;
SELECT array_to_string(NULL::text[], convert_from('\x00', 'UTF8'));
SELECT sqrt(1 + 1e-20), sqrt(1 + 3e-20), sqrt(1 - 1e-20), sqrt(4 + 2e-30), sqrt(2.25), sqrt(0.0);
-- only code
SELECT '1e999 x'::float8;
-- only code
SELECT '-.1e-999e'::float4;
-- only code
SELECT '1e+'::float8;
