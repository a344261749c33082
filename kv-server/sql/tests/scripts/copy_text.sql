CREATE TABLE t (id serial PRIMARY KEY, a int CHECK (a > 0), s varchar(12), g int GENERATED ALWAYS AS (a + 1) STORED);
COPY t (a, s) FROM STDIN;
1→plain
\N→\N
3→
4→\\N
5→\b\f\n\r\t\v\\\q
6→\101\x42\x\7z\303\244
7→a\→b\
c
\.
COPY t TO STDOUT;
COPY t (s, id) TO STDOUT (DELIMITER 'B', NULL 'none', HEADER);
COPY (SELECT g, ARRAY['a b', NULL], '\x00'::bytea FROM t WHERE id = 1 FOR UPDATE) TO STDOUT;
TRUNCATE t;
COPY t FROM STDIN WITH DELIMITER '|' NULL AS '';
1||a\|b
2|2|last\.
3|3|ignored
\.
SELECT * FROM t ORDER BY id;

-- A statement that fails leaves no row.
COPY t FROM STDIN;
3→3→fine
4→x→bad
\.
COPY t FROM STDIN;
3→3
\.
COPY t FROM STDIN;
3→3→a→b
\.
COPY t FROM STDIN;
3→3→much too long for it
\.
COPY t FROM STDIN;
3→0→check
4→x→later
\.
COPY t FROM STDIN;
3→3→fine
1→1→duplicate
\.
COPY t FROM STDIN;
3→3→\377
\.
COPY t FROM STDIN;
3→3→\0
\.
COPY t FROM STDIN;
3→3→a\.b
\.
SELECT count(*) FROM t;
CREATE TABLE none ();
COPY none FROM STDIN;


\.
COPY none TO STDOUT;

-- Columns and options.
COPY nothing TO STDOUT;
COPY t (nothing) TO STDOUT;
COPY t (a, a) TO STDOUT;
COPY t (g) TO STDOUT;
COPY t TO STDOUT (nothing);
COPY t TO STDOUT (FORMAT xml);
COPY t TO STDOUT (HEADER, HEADER);
COPY t TO STDOUT (HEADER match);
COPY t TO STDOUT (HEADER maybe);
COPY t TO STDOUT (DELIMITER 'ab');
COPY t TO STDOUT (DELIMITER 'a');
COPY t TO STDOUT (DELIMITER E'\n');
COPY t TO STDOUT (DELIMITER ',', NULL 'a,b');
COPY t TO STDOUT (QUOTE '''');
COPY t TO STDOUT (FORMAT binary, NULL '');
COPY t TO STDOUT (FORMAT binary, HEADER);
COPY t FROM STDIN (FREEZE);
\.
BEGIN;
TRUNCATE t;
COPY t FROM STDIN WITH (freeze on);
1	1	frozen
\.
COMMIT;
COPY t TO STDOUT;
