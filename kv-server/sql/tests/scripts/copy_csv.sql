CREATE TABLE t (id int PRIMARY KEY, a text, b text);
COPY t FROM STDIN (FORMAT csv, HEADER);
any,"header
at all"
1,plain, padded 
2,,""
3,"a,b","say ""hi"""
4,"two
lines",mid"dle,qu"otes
5,back\slash,\.
\.
SELECT * FROM t ORDER BY id;
COPY t TO STDOUT CSV HEADER;
COPY t TO STDOUT (FORMAT csv, DELIMITER ';', QUOTE '|', ESCAPE '\', NULL 'plain', FORCE_QUOTE (id));
COPY t (b) TO STDOUT (FORMAT csv);
COPY t (a) TO STDOUT CSV FORCE QUOTE *;
TRUNCATE t;
COPY t FROM STDIN (FORMAT csv, DELIMITER ';', ESCAPE '\', HEADER match, FORCE_NOT_NULL (a), FORCE_NULL (b));
id;"a";b
1;;""
2;"q\"\\\n";\"x"
\.
SELECT * FROM t ORDER BY id;
COPY t FROM STDIN (FORMAT csv, HEADER match);
id,b,a
\.
COPY t FROM STDIN (FORMAT csv, HEADER match);
id,,b
\.
COPY t FROM STDIN (FORMAT csv, HEADER match);
id
\.
COPY t FROM STDIN CSV;
3,"open,b
\.
COPY t FROM STDIN CSV;
3,a,b

\.
COPY t FROM STDIN CSV;
"",a,b
\.
COPY t TO STDOUT (FORMAT csv, QUOTE ',');
COPY t TO STDOUT (FORMAT csv, NULL '"');
COPY t TO STDOUT (FORMAT csv, FORCE_NULL (a));
COPY t (a) TO STDOUT (FORMAT csv, FORCE_QUOTE (b));
COPY t FROM STDIN (FORMAT csv, FORCE_QUOTE (a));
\.
COPY (SELECT '€') TO STDOUT (ENCODING 'latin1');
