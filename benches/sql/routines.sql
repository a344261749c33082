-- Triggers and PL/pgSQL, in the format of everyday.sql.

-- no-trigger-one-row prepared: n
UPDATE draft SET views = views + 1 WHERE id = $1

-- updated-at-one-row prepared: n
UPDATE post SET views = views + 1 WHERE id = $1

-- no-trigger-1000-rows prepared: n, n + 999
UPDATE draft SET views = views + 1 WHERE id BETWEEN $1 AND $2

-- updated-at-1000-rows prepared: n, n + 999
UPDATE post SET views = views + 1 WHERE id BETWEEN $1 AND $2

-- audit-100-rows prepared: n, n + 99
UPDATE post SET title = upper(title) WHERE id BETWEEN $1 AND $2

-- integer-loop prepared: 100000 + n
SELECT checksum($1)

-- text-and-numeric-loop prepared: 10000 + n
SELECT digits($1)

-- loop-over-rows prepared: 2000 + n
SELECT letters($1)

-- lookups-in-a-function prepared: 500 + n
SELECT max(title_of(id)) FROM generate_series(1, $1::int) id

-- recursion prepared: 18 + n % 2
SELECT fibonacci($1)
