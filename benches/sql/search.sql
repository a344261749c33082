-- Lookups in GIN indexes, in the format of everyday.sql.

-- rare-tag prepared: ARRAY[20000 + n]
SELECT id, name FROM document WHERE tags @> $1

-- rare-and-common-tag text: ARRAY[2, 2000 + n]
SELECT id, name FROM document WHERE tags @> $1

-- two-common-tags prepared: ARRAY[3, 10 + n % 10]
SELECT id FROM document WHERE tags @> $1

-- count-any-tag unnamed: ARRAY[100 + n, 300 + n, 500 + n]
SELECT count(*) FROM document WHERE tags && $1

-- json-contains prepared: jsonb_build_object('owner', n, 'state', 's1')
SELECT id, attributes FROM document WHERE attributes @> $1

-- json-path text: '$.owner == ' || n
SELECT id FROM document WHERE attributes @@ $1

-- ranked-word unnamed: 'w' || 500 + n
SELECT id FROM document, websearch_to_tsquery('simple', $1) q WHERE words @@ q ORDER BY ts_rank(words, q) DESC, id LIMIT 10

-- phrase prepared: 'w5 <-> w' || 100 + n
SELECT id FROM document WHERE words @@ $1

-- word-prefix text: 'w' || 1000 + n || ':*'
SELECT id FROM document WHERE words @@ $1

-- substring prepared: '%' || substr(md5(n::text), 2, 5) || '%'
SELECT id FROM document WHERE name ILIKE $1

-- similar prepared: left(md5(n::text), 6) || 'x'
SELECT id FROM document WHERE name % $1 ORDER BY name <-> $1, id LIMIT 5
