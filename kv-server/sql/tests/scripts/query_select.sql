CREATE TABLE t (id int PRIMARY KEY, g text, n int, x numeric, j json);
INSERT INTO t VALUES (1, 'a', 5, 1.0), (2, 'b', NULL, 1.00), (3, 'a', 7, 2.5), (4, NULL, 5, NULL), (5, 'b', 1, -1), (6, NULL, 5, 0);

-- ORDER BY, LIMIT and OFFSET
SELECT id FROM t ORDER BY n, id DESC;
SELECT id FROM t ORDER BY n DESC, g NULLS FIRST, 1;
SELECT -id AS id FROM t ORDER BY id LIMIT 2;
SELECT -id AS id FROM t ORDER BY id + 0 LIMIT 2;
SELECT id FROM t ORDER BY g DESC NULLS LAST, id OFFSET 1 ROW FETCH FIRST 2 ROWS ONLY;
SELECT id FROM t ORDER BY id LIMIT ALL OFFSET 4;
SELECT id FROM t ORDER BY id LIMIT (SELECT 1) OFFSET NULL;
SELECT id FROM t ORDER BY id LIMIT 1.5 OFFSET '1';
SELECT id FROM t LIMIT 0;
SELECT id FROM t OFFSET 100;
SELECT id FROM t LIMIT -1;
SELECT id FROM t OFFSET -1;
SELECT id FROM t LIMIT id;
SELECT id FROM t LIMIT true;
SELECT id FROM t ORDER BY 2;
SELECT id FROM t ORDER BY 'a';
SELECT id AS a, n AS a FROM t ORDER BY a;
SELECT id, id FROM t ORDER BY id LIMIT 1;
SELECT id FROM t ORDER BY j;
SELECT i FROM generate_series(1, 2000) i ORDER BY i % 100 DESC, i LIMIT 3 OFFSET 19;
CREATE SEQUENCE s;
SELECT nextval('s'), id FROM t ORDER BY 1 DESC LIMIT 2;
SELECT nextval('s'), id FROM t ORDER BY n, id LIMIT 2;

-- DISTINCT
SELECT DISTINCT g, n FROM t ORDER BY 1, 2;
SELECT count(*) FROM (SELECT DISTINCT x FROM t) d;
SELECT DISTINCT n + 1 FROM t ORDER BY n + 1 LIMIT 2;
SELECT DISTINCT g FROM t ORDER BY n;
SELECT DISTINCT j FROM t;
SELECT DISTINCT ON (g) g, id FROM t ORDER BY g, n DESC, id;
SELECT DISTINCT ON (n) n FROM t;
SELECT DISTINCT ON (g) id FROM t ORDER BY n;

-- Aggregates
SELECT count(*), count(n), count(DISTINCT n), sum(n), avg(n), min(g), max(x), sum(x), bool_and(n > 0) FROM t;
SELECT count(*), sum(n), max(g), array_agg(id) FROM t WHERE false;
SELECT count(*), sum(1), max('a');
SELECT string_agg(g, ',' ORDER BY id DESC), array_agg(DISTINCT n), array_agg(DISTINCT n ORDER BY n DESC), count(*) FILTER (WHERE n = 5) FROM t;
SELECT sum(n * 1.0), sum(n * 1.00) FROM t;
SELECT g, count(*), sum(n) FROM t GROUP BY g ORDER BY g;
SELECT n % 2 AS odd, count(*) FROM t GROUP BY odd ORDER BY count(*) DESC;
SELECT (n % 2) + 1, max(id) FROM t GROUP BY n % 2 HAVING count(*) > 1;
SELECT g, n FROM t GROUP BY (g, n) HAVING n = 5 ORDER BY 1;
SELECT id, g, count(*) FROM t GROUP BY 1 ORDER BY 1 LIMIT 2;
SELECT 'k', count(*) FROM t GROUP BY 1;
SELECT g FROM t WHERE false GROUP BY g;
SELECT 1 FROM t HAVING true;
SELECT DISTINCT count(*) FROM t GROUP BY g ORDER BY count(*);
SELECT g, n FROM t GROUP BY g;
SELECT * FROM t GROUP BY g;
SELECT id, count(*) FROM t;
SELECT g FROM t GROUP BY g HAVING n > 1;
SELECT g FROM t GROUP BY g ORDER BY n;
SELECT id AS n FROM t GROUP BY n;
SELECT id FROM t WHERE count(*) > 1;
SELECT count(*) FROM t GROUP BY 1;
SELECT 1 FROM t GROUP BY max(n);
SELECT sum(count(*)) FROM t;
SELECT count(*) FILTER (WHERE max(n) > 1) FROM t;
SELECT count() FROM t;
SELECT sum(g) FROM t;
SELECT array_agg(DISTINCT n ORDER BY id) FROM t;
SELECT 1 FROM t GROUP BY j;

-- VALUES and set operations
VALUES (1, 'a'), (2.5, NULL);
VALUES (1), (3), (2) ORDER BY -column1 LIMIT 2;
VALUES (1), (1, 2);
VALUES (1), (true);
SELECT n FROM t UNION SELECT id FROM t ORDER BY n;
SELECT NULL AS a, '1' UNION ALL SELECT 1, 2.5 UNION ALL SELECT 2::int8, 3;
SELECT 'a' UNION SELECT 'a';
SELECT n FROM t INTERSECT SELECT n FROM t WHERE id > 1 AND id < 5 ORDER BY 1;
SELECT n FROM t INTERSECT ALL VALUES (5), (5), (9);
SELECT n FROM t EXCEPT SELECT 5 ORDER BY 1 DESC;
SELECT n FROM t EXCEPT ALL SELECT 5 ORDER BY 1;
(SELECT id FROM t ORDER BY id DESC LIMIT 1) UNION ALL (SELECT id FROM t ORDER BY id LIMIT 1);
SELECT 1 UNION SELECT 1, 2;
SELECT 1 UNION SELECT g FROM t;
SELECT 1 UNION SELECT 'x';
SELECT id FROM t UNION SELECT 1 ORDER BY id + 1;
TABLE t ORDER BY id LIMIT 1;

-- Set-returning functions
SELECT * FROM generate_series(1, 5, 2);
SELECT * FROM unnest(ARRAY['a', 'b']) WITH ORDINALITY AS u (v);
SELECT e.key, value FROM jsonb_each('{"a": 1}') e;
SELECT * FROM abs(-1), upper('a') AS u;
SELECT generate_series(1, 3), unnest(ARRAY['a', 'b']), 0;
SELECT id, generate_series(1, id) * 2 FROM t WHERE id < 3 ORDER BY 2 DESC, 1;
SELECT generate_series(1, generate_series(1, 2));
SELECT unnest(ARRAY[n, 1]) AS v, count(*) FROM t GROUP BY v ORDER BY v;
SELECT generate_series(1, count(*)) FROM t WHERE id < 3;
SELECT generate_series(1, 1000000000) LIMIT 1;
SELECT 1 WHERE generate_series(1, 2) = 1;
SELECT CASE WHEN true THEN generate_series(1, 2) END;
SELECT sum(generate_series(1, 2));

-- What cannot be locked
SELECT DISTINCT g FROM t FOR UPDATE;
SELECT count(*) FROM t FOR SHARE;
SELECT g FROM t GROUP BY g FOR NO KEY UPDATE;
SELECT id FROM t UNION SELECT 1 FOR KEY SHARE;
SELECT id FROM t FOR UPDATE OF u;
SELECT 1 FROM t LEFT JOIN t u ON true FOR UPDATE;
SELECT 1 FROM generate_series(1, 2) i FOR UPDATE OF i;
