CREATE TABLE a (id int PRIMARY KEY, k int, name text);
CREATE TABLE b (id int8 PRIMARY KEY, k int, note text);
CREATE TABLE c (k numeric, tag text);
CREATE INDEX ON b (k);
INSERT INTO a VALUES (1, 10, 'one'), (2, 20, 'two'), (3, NULL, 'three'), (4, 10, 'four');
INSERT INTO b VALUES (1, 10, 'x'), (2, 10, 'y'), (5, 30, 'z'), (6, NULL, 'n');
INSERT INTO c VALUES (10, 'ten'), (30.0, 'thirty'), (NULL, 'none');

-- Joins
SELECT count(*) FROM a, b CROSS JOIN c;
SELECT a.id, b.id FROM a JOIN b ON a.k = b.k ORDER BY 1, 2;
SELECT a.id, b.id FROM a, b WHERE a.k < b.k AND b.note <> 'x' ORDER BY 1, 2;
SELECT a.id, note FROM a LEFT JOIN b ON a.id = b.id ORDER BY a.id DESC;
SELECT a.id, b.id FROM a LEFT JOIN b ON a.k = b.k AND b.note = 'y' AND a.id > 1 ORDER BY 1, 2;
SELECT a.id FROM a LEFT JOIN b ON a.k = b.k WHERE b.id IS NULL ORDER BY 1;
SELECT a.id, b.id FROM a RIGHT JOIN b ON a.k = b.k ORDER BY 2, 1;
SELECT a.id, b.id FROM a FULL JOIN b ON a.k = b.k AND a.id = 1 ORDER BY 1, 2;
SELECT a.id, tag FROM a LEFT JOIN c ON false ORDER BY 1;
SELECT a.id, b.id, tag FROM a LEFT JOIN (b JOIN c ON b.k = c.k) ON a.id = b.id ORDER BY 1;
SELECT a.id, b.id, tag FROM a FULL JOIN b ON a.id = b.id LEFT JOIN c ON c.k = coalesce(b.k, a.k) ORDER BY 1, 2;
SELECT a.id, one FROM a LEFT JOIN (SELECT id, 1 AS one FROM b) s ON s.id = a.id ORDER BY 1;
SELECT * FROM a JOIN b USING (id) ORDER BY id;
SELECT * FROM a NATURAL LEFT JOIN b ORDER BY id;
SELECT k, a.k, c.k FROM a FULL JOIN c USING (k) ORDER BY 1, 2, name;
SELECT k, count(*) FROM a RIGHT JOIN b USING (k) JOIN c USING (k) GROUP BY k ORDER BY k;
SELECT j.id, j.note FROM (a JOIN b USING (id)) j ORDER BY 1;
SELECT a.id FROM (a JOIN b USING (id)) j;
SELECT id FROM a, b;
SELECT 1 FROM a, a;
SELECT 1 FROM a JOIN b USING (name);
SELECT 1 FROM a JOIN b USING (id, id);
SELECT 1 FROM a JOIN b ON 1;
SELECT 1 FROM a JOIN b ON count(*) > 0;
SELECT 1 FROM a, b JOIN c ON a.k = c.k;
SELECT count(*), sum(x.i) FROM generate_series(1, 1000) x (i) JOIN generate_series(1, 1000, 3) y (i) USING (i);

-- LATERAL
SELECT a.id, s.note FROM a, LATERAL (SELECT note FROM b WHERE b.k = a.k ORDER BY b.id DESC LIMIT 1) s ORDER BY 1;
SELECT a.id, s.n FROM a LEFT JOIN LATERAL (SELECT b.id + a.id AS n FROM b WHERE b.id = a.id) s ON true ORDER BY 1;
SELECT id, i FROM a, generate_series(3, a.id) i ORDER BY 1, 2;
SELECT 1 FROM a, (SELECT a.id) s;
-- only code
SELECT 1 FROM a RIGHT JOIN LATERAL (SELECT a.id) s ON true;

-- Subqueries
SELECT id, (SELECT max(note) FROM b WHERE b.k = a.k), EXISTS (SELECT 1 / 0 FROM b WHERE b.id = a.id), ARRAY(SELECT id FROM b WHERE k = a.k ORDER BY 1) FROM a ORDER BY 1;
SELECT (SELECT id FROM b WHERE false);
SELECT (SELECT id FROM b);
SELECT (SELECT id, k FROM b);
SELECT k IN (SELECT k FROM b), k NOT IN (SELECT k FROM b WHERE k > 0), k IN (SELECT k FROM c), k > ALL (SELECT k FROM b WHERE id < 3), k < ANY (SELECT k FROM b), k IN (SELECT 1 WHERE false) FROM a ORDER BY id;
SELECT (id, k) IN (SELECT id, k FROM b), (id, k) <> ALL (SELECT id, k FROM b), (id, k) NOT IN (SELECT 3, 1) FROM a ORDER BY id;
SELECT id FROM a WHERE id IN (SELECT id FROM b UNION ALL SELECT NULL UNION ALL SELECT 1) ORDER BY 1;
SELECT id FROM a WHERE id IN (SELECT b.id FROM b WHERE b.k = a.k);
SELECT 1 IN (SELECT id, k FROM b);
SELECT 1 IN (SELECT note FROM b);
SELECT id, (SELECT (SELECT a.id * 10 + b.id) FROM b WHERE b.id = (SELECT a.id)) FROM a ORDER BY 1;
SELECT id, (SELECT sum(v) FROM (SELECT a.id AS v UNION ALL VALUES (a.k)) s) FROM a ORDER BY 1;
SELECT id, (SELECT count(*) FROM (SELECT FROM b LIMIT a.id - 1) s) FROM a ORDER BY 1;
SELECT k, (SELECT count(*) FROM b WHERE b.k = a.k) FROM a GROUP BY k ORDER BY k;
SELECT k FROM a GROUP BY k HAVING EXISTS (SELECT FROM b WHERE b.id = min(a.id)) ORDER BY k;
SELECT (SELECT max(a.id)) FROM a;
SELECT (SELECT a.name) FROM a GROUP BY k;
SELECT 1 FROM a WHERE (SELECT max(a.id)) > 1;
SELECT * FROM (SELECT 'u', id FROM a) s (x) ORDER BY id LIMIT 1;

-- Common table expressions
WITH x AS (SELECT id, k FROM a), y (n) AS (SELECT count(*) FROM x) SELECT id, n FROM x, y WHERE k = 10 ORDER BY 1;
WITH a AS (SELECT id * 2 AS id FROM a) SELECT (SELECT max(id) FROM public.a), max(id) FROM a;
CREATE SEQUENCE s;
WITH x AS (SELECT nextval('s') AS n) SELECT * FROM x, x AS y;
SELECT id, (WITH x AS (SELECT a.id + 1 AS n) SELECT n + (SELECT n FROM x) FROM x) FROM a ORDER BY 1;
WITH x AS (SELECT 1), x AS (SELECT 2) SELECT 1;
WITH x (p, q) AS (SELECT 1) SELECT 1;
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100) SELECT sum(i) FROM n;
WITH RECURSIVE n (i) AS (SELECT 0 UNION SELECT (i + 1) % 3 FROM n) SELECT * FROM n;
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT * FROM n LIMIT 3;
WITH RECURSIVE p AS (SELECT id, name AS path FROM a WHERE id = 1 UNION ALL SELECT a.id, path || '/' || name FROM a JOIN p ON a.id = p.id * 2) SELECT * FROM p;
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL (WITH m AS (SELECT * FROM n) SELECT i + 1 FROM m WHERE i < 3)) SELECT * FROM n;
WITH RECURSIVE n AS (SELECT 1 AS i UNION SELECT 2.5) SELECT * FROM n ORDER BY 1;
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 0.5 FROM n) SELECT * FROM n;
WITH RECURSIVE n (i) AS (SELECT i FROM n UNION ALL SELECT 1) SELECT * FROM n;
WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT n.i FROM n, n m) SELECT * FROM n;

-- The forms in which a worker takes a job from a queue
CREATE TABLE jobs (id int PRIMARY KEY, state text);
INSERT INTO jobs SELECT i, 'new' FROM generate_series(1, 9) i;
BEGIN;
UPDATE jobs SET state = 'a' WHERE id = (SELECT id FROM jobs WHERE state = 'new' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING *;
-- session b
BEGIN;
UPDATE jobs SET state = 'b' WHERE id IN (SELECT id FROM jobs WHERE state = 'new' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING *;
-- session c
BEGIN;
WITH next AS (SELECT id FROM jobs WHERE state = 'new' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) UPDATE jobs SET state = 'c' FROM next WHERE jobs.id = next.id RETURNING jobs.*;
SELECT j.id FROM jobs j JOIN a ON a.id = j.id ORDER BY j.id FOR SHARE OF j SKIP LOCKED;
SELECT id FROM jobs ORDER BY id DESC LIMIT 2 OFFSET 1 FOR NO KEY UPDATE;
-- session d
SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED;
SELECT id FROM jobs ORDER BY id FOR KEY SHARE SKIP LOCKED;
SELECT id FROM jobs WHERE id = 4 FOR SHARE NOWAIT;
SELECT id FROM jobs WHERE id = 4 FOR UPDATE NOWAIT;

-- session main
SELECT (1, 'a') = (SELECT 1, 'a'), (1, 2) < (SELECT 1, 3.5), (1, 2) <> (SELECT 1, NULL::int), (1, 2) = (SELECT 1, 2 WHERE false);
SELECT i, (i, 2) >= (SELECT 2, j FROM generate_series(1, 3) j WHERE j = i) FROM generate_series(1, 3) i;
SELECT (1, 2) = (SELECT 1, 2 UNION SELECT 3, 4);
SELECT (1, 2) = (SELECT 1, 2, 3);
