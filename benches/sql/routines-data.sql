-- Tables with triggers, and functions. A semicolon at the end of a line ends a statement.

CREATE TABLE post (id int PRIMARY KEY, title text, views int, updated_at timestamptz);
INSERT INTO post SELECT n, md5(n::text), 0, now() FROM generate_series(1, :size) n;
CREATE TABLE draft (id int PRIMARY KEY, title text, views int, updated_at timestamptz);
INSERT INTO draft SELECT * FROM post;
CREATE TABLE history (post_id int, title text);
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.updated_at := now(); RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE UPDATE ON post FOR EACH ROW EXECUTE FUNCTION touch();
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO history VALUES (OLD.id, OLD.title); RETURN NULL; END $$;
CREATE TRIGGER audit AFTER UPDATE OF title ON post FOR EACH ROW EXECUTE FUNCTION audit();
CREATE FUNCTION checksum(n int) RETURNS bigint LANGUAGE plpgsql AS $$ DECLARE total bigint := 0; BEGIN
    FOR i IN 1..n LOOP IF i % 3 = 0 THEN total := total + i; ELSE total := total - 1; END IF; END LOOP; RETURN total; END $$;
CREATE FUNCTION digits(n int) RETURNS text LANGUAGE plpgsql AS $$ DECLARE tail text := ''; total numeric := 0; BEGIN
    WHILE n > 0 LOOP tail := right(tail || n, 20); total := total + n * 0.5; n := n - 1; END LOOP; RETURN tail || total; END $$;
CREATE FUNCTION letters(n int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE p record; total int := 0; BEGIN
    FOR p IN SELECT * FROM post WHERE id <= n LOOP total := total + length(p.title); END LOOP; RETURN total; END $$;
CREATE FUNCTION title_of(wanted int) RETURNS text STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT title FROM post WHERE id = wanted); END $$;
CREATE FUNCTION fibonacci(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
    IF n < 2 THEN RETURN n; END IF; RETURN fibonacci(n - 1) + fibonacci(n - 2); END $$;
