-- Documents with a GIN index of each operator class. The frequencies of words and tags follow Zipf's law.

CREATE EXTENSION pg_trgm;
CREATE TABLE document (id int PRIMARY KEY, name text, tags int[], attributes jsonb, words tsvector);
INSERT INTO document SELECT n, left(md5(n::text), 7), ARRAY[(50000 ^ random())::int, (50000 ^ random())::int, (50000 ^ random())::int],
    jsonb_build_object('owner', (:size / 20 * random())::int, 'state', 's' || n % 3),
    to_tsvector('simple', concat_ws(' w', '', (50000 ^ random())::int, (50000 ^ random())::int, (50000 ^ random())::int, (50000 ^ random())::int))
    FROM generate_series(1, :size) n;
CREATE INDEX ON document USING gin (tags);
CREATE INDEX ON document USING gin (attributes jsonb_path_ops);
CREATE INDEX ON document USING gin (words);
CREATE INDEX ON document USING gin (name gin_trgm_ops);
