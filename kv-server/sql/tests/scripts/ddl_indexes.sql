CREATE TABLE t (id int PRIMARY KEY, a int, s text, j json);
INSERT INTO t SELECT i, i % 10, 'Name ' || i FROM generate_series(1, 2000) i;
CREATE INDEX ON t (a);
CREATE INDEX ON t (a);
CREATE INDEX ON t (a DESC NULLS LAST, a, lower(s), (a + 1), (a + 2));
CREATE INDEX ON t USING btree (s COLLATE "C" text_pattern_ops) WITH (fillfactor = 70);
SELECT count(*), min(id) FROM t WHERE a = 3;
DROP INDEX t_a_idx, t_a_idx1, t_a_a1_lower_expr_expr1_idx, t_s_idx;
CREATE UNIQUE INDEX u ON t (a) WHERE id IN (3, 13);
CREATE UNIQUE INDEX u ON t (a) WHERE id <= 10;
INSERT INTO t VALUES (0, 3);
INSERT INTO t VALUES (3000, 3);
CREATE UNIQUE INDEX l ON t (lower(s));
INSERT INTO t VALUES (3001, 1, 'NAME 77');
INSERT INTO t VALUES (3001, 1, NULL);
SELECT id FROM t WHERE lower(s) = 'name 1999';
CREATE UNIQUE INDEX n ON t (s) NULLS NOT DISTINCT;
CREATE INDEX u ON t (a);
CREATE INDEX IF NOT EXISTS u ON t (a);
CREATE INDEX ON nothing (a);
CREATE INDEX ON t (nothing);
CREATE INDEX ON t (j);
CREATE INDEX ON t (random());
CREATE INDEX ON t (a) WHERE now() > '2020-01-01';
CREATE INDEX ON t (a) WHERE a;
CREATE INDEX ON t ((a + (SELECT 1)));
CREATE INDEX ON t (max(a));
CREATE INDEX ON t ((1 / a));
CREATE INDEX ON t USING nothing (a);
DROP INDEX nothing;
DROP INDEX IF EXISTS nothing;
DROP INDEX t_pkey;
ALTER INDEX l RENAME TO u;
ALTER INDEX l RENAME TO m;
INSERT INTO t VALUES (3002, 1, 'NAME 77');

-- An index covers the transaction's own writes, before and after it, and goes with a rollback.
BEGIN ISOLATION LEVEL REPEATABLE READ;
DELETE FROM t WHERE id > 1990;
INSERT INTO t VALUES (4000, 42);
CREATE INDEX own ON t (a);
UPDATE t SET a = 42 WHERE id = 11;
SELECT id FROM t WHERE a = 42 ORDER BY id;
SELECT count(*) FROM t WHERE a = 1;
SAVEPOINT s;
DROP INDEX own;
ROLLBACK TO s;
COMMIT;
SELECT id FROM t WHERE a = 42 ORDER BY id;
BEGIN;
DROP INDEX m;
INSERT INTO t VALUES (5000, 1, 'NAME 77');
CREATE UNIQUE INDEX gone ON t (s);
ROLLBACK;
DROP INDEX gone;
INSERT INTO t VALUES (5000, 1, 'NAME 77');

-- A partial index means the same in each time zone.
CREATE TABLE z (a int, at timestamptz);
SET timezone = 'America/New_York';
CREATE UNIQUE INDEX ON z (a) WHERE at > '2020-01-01';
SET timezone = 'Asia/Tokyo';
INSERT INTO z VALUES (1, '2020-01-01 04:00Z'), (1, '2020-01-01 04:00Z');
INSERT INTO z VALUES (1, '2020-01-01 06:00Z'), (1, '2020-01-01 06:00Z');

-- BRIN
create table summarized (at timestamptz, n int, b bool);
insert into summarized select '2020-01-01'::timestamptz + g * interval '1 day', g from generate_series(1, 9) g;
create index summary on summarized using brin (at, (n + 1)) with (pages_per_range = 16) where n > 1;
alter index summary set (autosummarize = on);
create table summarized_2 (like summarized including indexes);
alter table summarized alter n type bigint;
select pg_get_indexdef(c.oid), amname, reloptions from pg_class c join pg_am a on a.oid = relam where relname ~ '^summar' and relkind = 'i' order by 1;
select n from summarized where at > '2020-01-08' and n > 1 order by n;
create unique index on summarized using brin (n);
create index on summarized using brin (n desc);
-- only code
create index on summarized using brin (b);
-- only code
create index on summarized using brin (n) with (fillfactor = 50);
-- only code
alter index summary set (pages_per_range = 0);
