-- The statements that wrote the database `app`.
CREATE TABLE kinds (
    id int GENERATED ALWAYS AS IDENTITY (START 100 INCREMENT 5) PRIMARY KEY,
    b bool, i2 int2, i4 int4, i8 int8, o oid, f4 real, f8 float8, n numeric, n2 numeric(7, 2),
    t text, vc varchar(8), c char(4), nm name, ch "char", by bytea, u uuid,
    d date, tm time, ts timestamp, tz timestamptz, iv interval, j json, jb jsonb, ai int[], at text[]
);
INSERT INTO kinds VALUES
    (DEFAULT, true, 32767, 2147483647, 9223372036854775807, 4294967295, 1.5, 1e300, 123456789012345678901234567890123456789012345.678, 12345.67,
     'Grüße', 'eight888', 'ab', 'a_name', 'x', '\x000102ff', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11',
     '2024-02-29', '23:59:59.999999', '2024-02-29 12:00:00.5', '2024-02-29 12:00:00+02', '1 year 2 mons 3 days 04:05:06',
     '{"b": 1,  "a": 2}', '{"bb": [1, "x", null, true], "a": 2.50}', '{1,NULL,3}', '{a,"b c"}'),
    (DEFAULT, false, -32768, -1, -9223372036854775808, 0, '-Infinity', 'NaN', -0.000001, -0.01,
     '', '', '', '', 'a', '', '00000000-0000-0000-0000-000000000000',
     '-infinity', '00:00', '0001-01-01 BC', 'infinity', '-1 second', 'null', '[]', '{}', '{}');
INSERT INTO kinds DEFAULT VALUES;
CREATE INDEX ON kinds (b);
CREATE INDEX ON kinds (i2 DESC);
CREATE INDEX ON kinds (i4 NULLS FIRST);
CREATE UNIQUE INDEX ON kinds (i8);
CREATE INDEX ON kinds (o);
CREATE INDEX ON kinds (f4);
CREATE INDEX ON kinds (f8 DESC NULLS LAST);
CREATE UNIQUE INDEX ON kinds (n);
CREATE INDEX ON kinds (n2 DESC);
CREATE UNIQUE INDEX ON kinds (t);
CREATE INDEX ON kinds (vc DESC);
CREATE INDEX ON kinds (c);
CREATE INDEX ON kinds (nm);
CREATE INDEX ON kinds (ch);
CREATE INDEX ON kinds (by);
CREATE UNIQUE INDEX ON kinds (u);
CREATE INDEX ON kinds (d);
CREATE INDEX ON kinds (tm);
CREATE INDEX ON kinds (ts);
CREATE INDEX ON kinds (tz);
CREATE INDEX ON kinds (iv);
CREATE INDEX ON kinds (jb);
CREATE INDEX ON kinds (ai);
CREATE INDEX ON kinds (at);

CREATE TABLE orders (
    shop text, number bigserial, email text NOT NULL, amount int DEFAULT 7 CHECK (amount >= 0),
    twice int GENERATED ALWAYS AS (amount * 2) STORED, dropped text, PRIMARY KEY (shop, number)
);
CREATE UNIQUE INDEX ON orders (lower(email)) WHERE amount > 0;
INSERT INTO orders (shop, email, amount, dropped) SELECT 's' || i % 3, 'User' || i, i % 10, repeat('x', i * 20) FROM generate_series(1, 200) i;
ALTER TABLE orders SPLIT AT VALUES ('s1');
ALTER TABLE orders DROP COLUMN dropped, ADD COLUMN note text DEFAULT 'none';
UPDATE orders SET note = repeat('long', 3000) WHERE number = 5;
DELETE FROM orders WHERE number % 7 = 0;

CREATE TABLE keyless (line text);
INSERT INTO keyless VALUES ('same'), ('same'), (NULL);
CREATE SEQUENCE countdown AS smallint INCREMENT -1 MINVALUE 1 MAXVALUE 9 START 9;
SELECT setval('countdown', 4);
