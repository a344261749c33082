CREATE EXTENSION btree_gin;
CREATE EXTENSION citext;
CREATE EXTENSION pg_trgm;
CREATE EXTENSION unaccent;
CREATE TABLE articles (
    name citext PRIMARY KEY CHECK (name NOT IN ('none', 'all') AND name !~ '^x'),
    year int,
    body text,
    language regconfig DEFAULT 'english',
    words tsvector GENERATED ALWAYS AS (setweight(to_tsvector('english', body), 'A')) STORED,
    related tsquery
);
CREATE INDEX ON articles USING gin (year, words) WITH (fastupdate = off);
CREATE INDEX ON articles USING gin (lower(body) gin_trgm_ops) WHERE year > 2000;
CREATE INDEX ON customers USING gin (tags, profile jsonb_path_ops);
CREATE VIEW ropes AS SELECT name, similarity(unaccent(body), 'rope') FROM articles WHERE body % 'rope' OR words @@ 'rope';
INSERT INTO articles (name, year, body, related) VALUES ('Line', 2024, 'Braided ropes', 'knot:* <2> !tie');
