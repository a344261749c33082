-- Routines and triggers of each form that psql and pg_dump print.

CREATE SCHEMA blog;
CREATE FUNCTION blog.slug(title text, glue text DEFAULT '-') RETURNS text IMMUTABLE STRICT PARALLEL SAFE RETURN replace(lower(title), ' ', glue);
CREATE TABLE blog.post (
    id int PRIMARY KEY,
    title text DEFAULT blog.slug('No Title', glue => '_') CHECK (blog.slug(title) <> ''),
    slug text GENERATED ALWAYS AS (blog.slug(title)) STORED,
    edits int DEFAULT 0
);
CREATE INDEX ON blog.post (blog.slug(title, '+'));
INSERT INTO blog.post VALUES (1, 'First Post');

CREATE FUNCTION blog.pick(VARIADIC ids int[]) RETURNS SETOF blog.post STABLE ROWS 5 LANGUAGE sql AS 'SELECT * FROM blog.post WHERE id = ANY (ids)';
CREATE FUNCTION blog.titles() RETURNS TABLE (title text) BEGIN ATOMIC SELECT title FROM blog.post; END;
CREATE FUNCTION blog.ends(list anyarray, OUT head anyelement, OUT size int) COST 3 LANGUAGE sql AS 'SELECT list[1], cardinality(list)';
CREATE PROCEDURE blog.purge(INOUT total int DEFAULT 0) SECURITY DEFINER SET search_path = blog, pg_temp LANGUAGE plpgsql AS $body$
BEGIN
    EXECUTE $$DELETE FROM post$$;
    GET DIAGNOSTICS total = ROW_COUNT;
END $body$;
CREATE VIEW blog.front AS SELECT id, title FROM blog.pick(1, 2);

CREATE FUNCTION blog.edited() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.edits := NEW.edits + 1; RETURN NEW; END';
CREATE FUNCTION blog.pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER edited BEFORE INSERT OR UPDATE OF title ON blog.post FOR EACH ROW WHEN (NEW.id > 0) EXECUTE FUNCTION blog.edited();
CREATE TRIGGER summed AFTER UPDATE ON blog.post REFERENCING OLD TABLE AS earlier NEW TABLE AS later EXECUTE FUNCTION blog.pass('it''s', 2);
CREATE TRIGGER emptied AFTER TRUNCATE ON blog.post EXECUTE FUNCTION blog.pass();
CREATE CONSTRAINT TRIGGER checked AFTER DELETE ON blog.post INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION blog.pass();
CREATE TRIGGER ignored INSTEAD OF DELETE ON blog.front FOR EACH ROW EXECUTE FUNCTION blog.pass();
ALTER TABLE blog.post DISABLE TRIGGER emptied, ENABLE ALWAYS TRIGGER summed;
COMMENT ON FUNCTION blog.slug IS 'for addresses';
COMMENT ON TRIGGER edited ON blog.post IS 'counts';
