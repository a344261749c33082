-- An issue tracker with :size issues. PostgreSQL generates the rows, and Flotilla gets a copy.
-- Low ids of projects and accounts are the busy ones. There is one new issue per minute, up to the end of 2024.

CREATE TABLE account (id int PRIMARY KEY, login varchar(40) NOT NULL, email varchar(100) NOT NULL, country char(2), is_active boolean NOT NULL,
    joined timestamptz NOT NULL, token uuid NOT NULL, settings jsonb);
INSERT INTO account SELECT n, 'user' || n, 'User' || n || '@mail' || n % 50 || '.example', (ARRAY['us', 'de', 'in', 'br', 'jp', 'fr', 'nz'])[1 + floor(8 * random() ^ 2)],
    random() < 0.9, timestamptz '2020-01-01' + floor(random() * 1e8) * interval '1 second', md5('t' || n)::uuid,
    jsonb_build_object('theme', CASE WHEN random() < 0.2 THEN 'dark' ELSE 'light' END, 'page', 10 * (n % 5))
FROM generate_series(1, :size / 10) n;
CREATE UNIQUE INDEX ON account (login varchar_pattern_ops);
CREATE INDEX ON account (lower(email));
CREATE UNIQUE INDEX ON account (token);

CREATE TABLE project (id int PRIMARY KEY, owner_id int NOT NULL, parent_id int, name varchar(100) NOT NULL, is_private boolean NOT NULL, stars int NOT NULL);
INSERT INTO project SELECT n, 1 + floor(:size / 10 * random() ^ 3), nullif(n / 4, 0), 'project-' || left(md5('p' || n), 8), random() < 0.3, floor(5000 * random() ^ 8)
FROM generate_series(1, :size / 100) n;
CREATE UNIQUE INDEX ON project (owner_id, name);
CREATE INDEX ON project (parent_id);

CREATE TABLE membership (account_id int, project_id int, role smallint NOT NULL, PRIMARY KEY (account_id, project_id));
INSERT INTO membership SELECT DISTINCT ON (1, 2) 1 + floor(:size / 10 * random() ^ 2), 1 + floor(:size / 100 * random()), n % 4
FROM generate_series(1, :size / 10) n ORDER BY 1, 2, 3;
CREATE INDEX ON membership (project_id);

CREATE TABLE issue (id bigint PRIMARY KEY, project_id int NOT NULL, author_id int NOT NULL, assignee_id int, state varchar(10) NOT NULL,
    priority smallint NOT NULL, title varchar(200) NOT NULL, hours numeric(8, 2), votes int NOT NULL, created timestamp NOT NULL, due date);
INSERT INTO issue SELECT n, 1 + floor(:size / 100 * random() ^ 2), 1 + floor(:size / 10 * random() ^ 2), CASE WHEN random() < 0.3 THEN 1 + floor(:size / 10 * random()) END,
    CASE WHEN random() < 0.0005 THEN 'blocked' WHEN random() < 0.15 THEN 'open' ELSE 'closed' END, floor(5 * random()),
    (ARRAY['Crash', 'Typo', 'Slow page', 'Wrong total', 'Missing link'])[1 + n % 5] || ' in ' || md5('i' || n), CASE WHEN random() < 0.8 THEN 100 * random() END,
    floor(1e4 * random() ^ 6), timestamp '2025-01-01' - (:size - n) * interval '1 minute', CASE WHEN random() < 0.02 THEN date '2024-06-01' + n % 400 END
FROM generate_series(1, :size) n;
CREATE INDEX ON issue (project_id, created);
CREATE INDEX ON issue (author_id);
CREATE INDEX ON issue (assignee_id) WHERE assignee_id IS NOT NULL;
CREATE INDEX ON issue (state);
CREATE INDEX ON issue (created);
CREATE INDEX ON issue (due) WHERE state = 'open' AND due IS NOT NULL;

CREATE TABLE note (id bigint PRIMARY KEY, issue_id bigint NOT NULL, author_id int NOT NULL, kind smallint NOT NULL, body text NOT NULL);
INSERT INTO note SELECT n, greatest(1, 2 * n - floor(2000 * random() ^ 3)), 1 + floor(:size / 10 * random() ^ 2), floor(8 * random() ^ 3), repeat(md5('n' || n), 1 + n % 4)
FROM generate_series(1, :size / 2) n;
CREATE INDEX ON note (issue_id);
CREATE INDEX ON note (author_id);

CREATE TABLE label (id int PRIMARY KEY, name text NOT NULL UNIQUE);
INSERT INTO label SELECT n, 'label' || n FROM generate_series(1, 400) n;

CREATE TABLE issue_label (issue_id bigint, label_id int, PRIMARY KEY (issue_id, label_id));
INSERT INTO issue_label SELECT DISTINCT 1 + floor(:size * random()), 1 + floor(400 * random() ^ 3) FROM generate_series(1, :size / 4) ORDER BY 1, 2;
CREATE INDEX ON issue_label (label_id);

CREATE VIEW issue_card AS SELECT i.id, i.project_id, i.title, i.state, a.login FROM issue i LEFT JOIN account a ON a.id = i.author_id;
CREATE VIEW project_load AS SELECT project_id, count(*) AS issues, sum(hours) AS hours FROM issue GROUP BY project_id;
