-- Queries of the kinds that web applications send. Each starts with its name, its protocol, and its parameters as expressions over
-- the number `n` of the run. Django writes parameters into the `text`, Rails keeps statements `prepared`, and Gitea's are `unnamed`.
-- A statement that writes is rolled back.

-- get-by-id text: 37 * n
SELECT * FROM issue WHERE id = $1 LIMIT 21

-- get-by-login prepared: 'user' || n, 1
SELECT * FROM account WHERE login = $1 LIMIT $2

-- get-by-token unnamed: md5('t' || n)
SELECT id, login FROM account WHERE token = $1 AND is_active LIMIT 1

-- get-ignoring-case prepared: 'USER' || n || '@mail' || n % 50 || '.example'
SELECT 1 AS one FROM account WHERE lower(email) = lower($1) AND id <> 7 LIMIT 1

-- get-with-parents text: 41 * n
SELECT i.*, p.name, o.login, a.login, s.login FROM issue i JOIN project p ON i.project_id = p.id JOIN account o ON p.owner_id = o.id JOIN
    account a ON i.author_id = a.id LEFT JOIN account s ON i.assignee_id = s.id WHERE i.id = $1

-- has-any prepared: n, 'open'
SELECT 1 AS one FROM issue WHERE project_id = $1 AND state = $2 LIMIT 1

-- last-row prepared: 1
SELECT * FROM issue ORDER BY id DESC LIMIT $1

-- first-child prepared: 300 + n, 1
SELECT * FROM issue WHERE author_id = $1 ORDER BY id LIMIT $2

-- preload-list text: n, n + 300, n + 700, n + 1100, n + 1900, n + 2300
SELECT * FROM note WHERE issue_id IN ($1, $2, $3, $4, $5, $6)

-- preload-array prepared: ARRAY(SELECT n + k * (:size / 101) FROM generate_series(1, 100) k)
SELECT id, title FROM issue WHERE id = ANY ($1)

-- preload-through unnamed: ARRAY(SELECT 20 * n + k FROM generate_series(1, 50) k)
SELECT x.issue_id, l.* FROM label l JOIN issue_label x ON x.label_id = l.id WHERE x.issue_id = ANY ($1) ORDER BY x.issue_id, l.name

-- batch-by-id prepared: 17 * n, 1000
SELECT * FROM issue WHERE id > $1 ORDER BY id LIMIT $2

-- newest-of-parent unnamed: n, 'open'
SELECT * FROM issue WHERE project_id = $1 AND state = $2 ORDER BY created DESC, id DESC LIMIT 20

-- newest-with-join text: n % 5
SELECT i.id, i.title, a.login FROM issue i JOIN account a ON a.id = i.author_id WHERE i.priority = $1 ORDER BY i.created DESC LIMIT 25

-- newest-of-several unnamed: 20 + n, 40 + n, 60 + n
SELECT id, title FROM issue WHERE project_id IN ($1, $2, $3) ORDER BY created DESC LIMIT 20

-- newest-rare-state prepared: 'blocked'
SELECT id, title FROM issue WHERE state = $1 ORDER BY created DESC LIMIT 20

-- newest-common-state prepared: 'closed'
SELECT id, title FROM issue WHERE state = $1 ORDER BY created DESC LIMIT 20

-- deep-offset text: :size / 25 + n
SELECT id, title FROM issue ORDER BY created DESC LIMIT 20 OFFSET $1

-- keyset-row prepared: timestamp '2024-12-30' - n * interval '1 hour', 99
SELECT id, created FROM issue WHERE (created, id) < ($1, $2) ORDER BY created DESC, id DESC LIMIT 20

-- keyset-or text: timestamp '2024-12-31' - n * interval '1 minute'
SELECT id FROM issue WHERE created < $1 OR (created = $1 AND id < 99) ORDER BY created DESC, id DESC LIMIT 20

-- top-unindexed text
SELECT id, title FROM issue ORDER BY votes DESC, id LIMIT 10

-- order-by-case unnamed: 10 + n
SELECT id FROM issue WHERE project_id = $1 ORDER BY CASE WHEN due IS NULL THEN 1 ELSE 0 END, due, priority DESC, id LIMIT 20

-- order-by-parent text: 10 + n
SELECT i.id, a.login FROM issue i JOIN account a ON a.id = i.author_id WHERE project_id = $1 ORDER BY a.login, i.id LIMIT 20

-- recent-interval text: now() - timestamptz '2024-12-31 20:00:01'
SELECT count(*) / 100, max(id) FROM issue WHERE created > now() - $1::interval

-- one-day text: date '2024-12-31' - n % 3
SELECT priority, count(*) FROM issue WHERE created >= $1::date AND created < $1::date + 1 GROUP BY priority

-- cast-to-date text: date '2024-12-31' - n
SELECT count(*) FROM issue WHERE created::date = $1

-- overdue text: date '2024-06-10' + n % 9
SELECT id, due FROM issue WHERE state = 'open' AND due < $1 ORDER BY due, id

-- prefix-parameter unnamed: 'user' || 100 + n || '%'
SELECT id, login FROM account WHERE login LIKE $1 ORDER BY login LIMIT 10

-- prefix-constant text: 'user' || 100 + n || '%'
SELECT id FROM account WHERE login::text LIKE $1

-- contains prepared: '%abc' || n % 10 || '%'
SELECT id FROM issue WHERE title LIKE $1

-- contains-ignoring-case text: '%r' || n || '7@%'
SELECT id FROM account WHERE upper(email::text) LIKE upper($1) OR login ILIKE $1

-- json-field text
SELECT count(*) FROM account WHERE settings ->> 'theme' = 'dark'

-- json-contains prepared: '{"page": 20}'
SELECT count(*) FROM account WHERE settings @> $1

-- or-two-indexes unnamed: 200 + n
SELECT id, title FROM issue WHERE author_id = $1 OR assignee_id = $1

-- and-two-indexes unnamed: 1 + n % 5, 1 + n % 7
SELECT id FROM issue WHERE project_id = $1 AND author_id = $2

-- or-with-subquery unnamed: n
SELECT id, name FROM project WHERE owner_id = $1 OR id IN (SELECT project_id FROM membership WHERE account_id = $1 AND role > 0) ORDER BY
    name LIMIT 50

-- or-across-join text: 200 + n
SELECT DISTINCT p.id, p.name FROM project p LEFT JOIN membership m ON m.project_id = p.id WHERE p.owner_id = $1 OR m.account_id = $1

-- count-all text
SELECT count(*) FROM issue

-- count-of-parent prepared: n
SELECT count(*) FROM issue WHERE project_id = $1

-- count-interval prepared: timestamp '2025-01-01' - :size / 5 * interval '1 minute'
SELECT count(*) FROM issue WHERE created >= $1

-- count-by-state unnamed: n
SELECT state, count(*) FROM issue WHERE project_id = $1 GROUP BY state

-- count-distinct text
SELECT count(DISTINCT author_id) FROM issue WHERE state = 'open'

-- count-limited prepared: 'open', 1000
SELECT count(*) FROM (SELECT 1 AS one FROM issue WHERE state = $1 LIMIT $2) counted

-- count-unused-join text: n
SELECT count(*) FROM issue_card WHERE project_id = $1

-- count-nulls text
SELECT count(*) FROM issue WHERE assignee_id IS NULL AND NOT (state = 'closed')

-- sum-common-state prepared: 'closed'
SELECT sum(hours), avg(votes) FROM issue WHERE state = $1

-- min-max text
SELECT min(created), max(created), max(id) FROM issue

-- max-of-parent unnamed: n
SELECT coalesce(max(created), '2000-01-01') FROM issue WHERE project_id = $1

-- distinct-values text
SELECT DISTINCT priority FROM issue ORDER BY priority

-- report-by-month text
SELECT date_trunc('month', created), count(*), count(*) FILTER (WHERE state = 'open'), sum(hours) FROM issue GROUP BY 1 ORDER BY 1

-- report-by-country text
SELECT a.country, count(*), max(votes) FROM issue i JOIN account a ON a.id = i.author_id WHERE a.is_active GROUP BY 1

-- top-groups unnamed: 20
SELECT author_id, count(*) FROM note GROUP BY author_id HAVING count(*) > $1 ORDER BY 2 DESC, 1 LIMIT 10

-- annotate-count text: 10 + n
SELECT i.id, i.title, count(c.id) FROM issue i LEFT JOIN note c ON c.issue_id = i.id WHERE i.project_id = $1 GROUP BY i.id ORDER BY 3 DESC,
    1 LIMIT 20

-- annotate-first-page text: 100 + n
SELECT a.id, a.login, count(c.id) FROM account a LEFT JOIN note c ON c.author_id = a.id WHERE a.id > $1 GROUP BY a.id ORDER BY a.id LIMIT 20

-- annotate-subquery text: n
SELECT p.id, (SELECT u.title FROM issue u WHERE u.project_id = p.id ORDER BY u.created DESC LIMIT 1) FROM project p WHERE p.id > $1 ORDER BY
    p.id LIMIT 25

-- annotate-exists text: n
SELECT i.id, EXISTS (SELECT 1 FROM note u WHERE u.issue_id = i.id LIMIT 1) FROM issue i WHERE project_id = $1 ORDER BY created DESC LIMIT 50

-- collect-labels prepared: 10 + n
SELECT i.id, string_agg(l.name, ',' ORDER BY l.name) FROM issue i JOIN issue_label x ON x.issue_id = i.id JOIN label l ON l.id = x.label_id
    WHERE i.project_id = $1 GROUP BY i.id

-- exists-selective text: 200 + n
SELECT id, title FROM issue i WHERE EXISTS (SELECT 1 AS a FROM note u WHERE u.issue_id = i.id AND u.author_id = $1 LIMIT 1)

-- exists-broad text
SELECT count(*) FROM account a WHERE EXISTS (SELECT 1 FROM issue i WHERE i.author_id = a.id AND i.priority = 4)

-- not-exists text: 10 + n
SELECT id FROM issue i WHERE project_id = $1 AND NOT EXISTS (SELECT 1 FROM note u WHERE u.issue_id = i.id)

-- not-in unnamed: 10 + n, 100 + n
SELECT count(*) FROM issue WHERE project_id = $1 AND id NOT IN (SELECT issue_id FROM issue_label WHERE label_id = $2)

-- in-nested unnamed: 'user' || 50 + n
SELECT count(*) FROM issue WHERE state = 'open' AND project_id IN (SELECT project_id FROM membership WHERE account_id IN (SELECT id FROM
    account WHERE login = $1))

-- all-labels unnamed: 2 + n % 5, 8 + n % 7
SELECT id FROM issue WHERE id IN (SELECT issue_id FROM issue_label WHERE label_id IN ($1, $2) GROUP BY issue_id HAVING count(*) = 2)

-- missing-children prepared
SELECT count(*) FROM account a LEFT JOIN note c ON c.author_id = a.id WHERE c.id IS NULL

-- left-join-filtered prepared: 'user' || 200 + n
SELECT i.id FROM issue i LEFT JOIN account a ON a.id = i.author_id WHERE a.login = $1

-- many-to-many text: 'label' || 100 + n
SELECT DISTINCT i.id, i.title, i.created FROM issue i JOIN issue_label x ON x.issue_id = i.id JOIN label l ON l.id = x.label_id WHERE l.name
    = $1 ORDER BY i.created DESC LIMIT 20

-- activity-feed unnamed: 50 + n
SELECT c.id, i.title, a.login FROM note c JOIN issue i ON i.id = c.issue_id JOIN membership m ON m.project_id = i.project_id JOIN account a
    ON a.id = c.author_id WHERE m.account_id = $1 ORDER BY c.id DESC LIMIT 20

-- self-join prepared: 50 + n
SELECT DISTINCT b.account_id FROM membership a JOIN membership b USING (project_id) WHERE a.account_id = $1 AND b.account_id <> $1

-- join-values text: n
SELECT v.rank, i.title FROM (VALUES ($1::int, 1), (900, 2), (77, 3)) v (id, rank) JOIN issue i USING (id) ORDER BY v.rank

-- through-with text: 200 + n
WITH visible AS (SELECT * FROM issue WHERE state <> 'blocked') SELECT id FROM visible WHERE author_id = $1

-- through-union-all prepared: 200 + n
SELECT * FROM (SELECT id, author_id FROM issue UNION ALL SELECT id, author_id FROM note) event WHERE author_id = $1

-- through-view prepared: 31 * n
SELECT * FROM issue_card WHERE id = $1

-- through-grouping prepared: 10 + n
SELECT p.name, l.issues, l.hours FROM project p JOIN project_load l ON l.project_id = p.id WHERE p.id = $1

-- union text: 200 + n
(SELECT id FROM issue WHERE author_id = $1) UNION (SELECT issue_id FROM note WHERE author_id = $1) ORDER BY 1 DESC LIMIT 20

-- union-newest text
SELECT id FROM issue UNION ALL SELECT id FROM note ORDER BY 1 DESC LIMIT 20

-- lateral-newest prepared: n
SELECT p.id, i.id FROM project p, LATERAL (SELECT id FROM issue WHERE project_id = p.id ORDER BY created DESC LIMIT 3) i WHERE p.id BETWEEN
    $1 AND $1 + 30

-- distinct-on text: 20 + n, 25 + n
SELECT DISTINCT ON (project_id) project_id, id FROM issue WHERE project_id BETWEEN $1 AND $2 ORDER BY project_id, created DESC

-- window-per-parent text: 20 + n, 30 + n
SELECT * FROM (SELECT id, row_number() OVER (PARTITION BY project_id ORDER BY votes DESC, id) AS place FROM issue WHERE project_id IN ($1,
    $2)) ranked WHERE place <= 3

-- page-with-total prepared: 10 + n
SELECT id, count(*) OVER () FROM issue WHERE project_id = $1 ORDER BY id LIMIT 20

-- descendants prepared: :size / 10000 + n % 9
WITH RECURSIVE tree AS (SELECT id FROM project WHERE id = $1 UNION ALL SELECT p.id FROM project p JOIN tree ON p.parent_id = tree.id) SELECT
    count(*) FROM tree

-- next-job prepared: 'open'
SELECT id FROM issue WHERE state = $1 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED

-- update-counter unnamed: n
UPDATE project SET stars = (SELECT count(*) FROM issue WHERE project_id = project.id AND state = 'open') WHERE id = $1 RETURNING stars

-- delete-by-subquery unnamed: 200 + n
DELETE FROM note WHERE issue_id IN (SELECT id FROM issue WHERE author_id = $1)

-- admin-search text: '%r' || n || '7%'
SELECT count(*) FROM (SELECT DISTINCT a.* FROM account a LEFT JOIN membership m ON m.account_id = a.id LEFT JOIN project p ON p.id =
    m.project_id WHERE upper(a.login::text) LIKE upper($1) OR upper(p.name::text) LIKE upper($1)) found

-- admin-facets text: 10 + n
SELECT count(id) FILTER (WHERE state = 'open'), count(id) FILTER (WHERE due IS NULL) FROM (SELECT DISTINCT i.* FROM issue i JOIN issue_label
    x ON x.issue_id = i.id WHERE x.label_id = $1) found

-- admin-months text
SELECT DISTINCT date_trunc('month', joined AT TIME ZONE 'Europe/Oslo') FROM account WHERE joined IS NOT NULL ORDER BY 1

-- exists-or-flag text: 20 + n
SELECT a.id FROM account a WHERE a.id < 5000 AND (EXISTS (SELECT 1 FROM project p LEFT JOIN membership m ON m.project_id = p.id WHERE p.id =
    $1 AND (m.account_id = a.id OR p.owner_id = a.id) LIMIT 1) OR NOT a.is_active)

-- exclude-through text: 10 + n, 'label1'
SELECT id FROM issue i WHERE project_id = $1 AND NOT EXISTS (SELECT 1 FROM issue_label x JOIN label l ON l.id = x.label_id WHERE l.name = $2
    AND x.issue_id = i.id LIMIT 1)

-- count-annotated text
SELECT count(*) FROM (SELECT a.id FROM account a LEFT JOIN membership m ON m.account_id = a.id GROUP BY 1 HAVING count(m.project_id) > 1) found

-- bulk-update text: n, n + 200, n + 400
UPDATE project SET stars = (CASE WHEN id = $1 THEN 1 WHEN id = $2 THEN 2 WHEN id = $3 THEN 3 END)::int WHERE id IN ($1, $2, $3)

-- eager-page prepared: n % 3, 20
SELECT DISTINCT a.login, a.id FROM account a LEFT JOIN membership m ON m.account_id = a.id WHERE m.role = $1 OR m.role IS NULL ORDER BY
    a.login LIMIT $2

-- eager-count prepared: 10 + n, 1
SELECT count(DISTINCT i.id) FROM issue i LEFT JOIN note c ON c.issue_id = i.id WHERE i.project_id = $1 AND (c.kind = $2 OR c.kind IS NULL)

-- first-missing prepared: 1
SELECT a.* FROM account a LEFT JOIN note c ON c.author_id = a.id WHERE c.id IS NULL ORDER BY a.id LIMIT $1

-- update-limited prepared: n % 5, 20
UPDATE note SET kind = 9 WHERE id IN (SELECT id FROM note WHERE kind = $1 ORDER BY id LIMIT $2)

-- cache-version prepared: n
SELECT count(*), max(created) FROM issue WHERE project_id = $1

-- stale-counters unnamed: 2
SELECT id FROM project p WHERE stars = (SELECT count(*) FROM membership WHERE project_id = p.id AND role <> $1)

-- labels-by-count unnamed: 10 + n, 1, 2
SELECT count(*) FROM issue i WHERE project_id = $1 AND 1 = (SELECT count(*) FROM issue_label WHERE issue_id = i.id AND label_id IN ($2)) AND
    0 = (SELECT count(*) FROM issue_label WHERE issue_id = i.id AND label_id IN ($3))

-- search-with-children unnamed: 10 + n, '%AB%'
SELECT id FROM issue WHERE project_id = $1 AND (upper(title) LIKE $2 OR id IN (SELECT issue_id FROM note WHERE kind = 0 AND issue_id IN
    (SELECT id FROM issue WHERE project_id = $1) AND upper(body) LIKE $2)) ORDER BY created DESC, id DESC LIMIT 20

-- visible-assigned unnamed: n, false
SELECT i.id FROM issue i JOIN project p ON p.id = i.project_id WHERE (i.project_id = 3 OR i.project_id IN (SELECT id FROM project WHERE
    is_private = $2)) AND assignee_id = $1 ORDER BY created DESC, i.id DESC LIMIT 20

-- latest-per-group unnamed: 200 + n
SELECT count(*) FROM issue WHERE id IN (SELECT issue_id FROM note WHERE author_id = $1 AND id IN (SELECT max(id) FROM note WHERE kind IN (5,
    6) GROUP BY issue_id, author_id))

-- accessible unnamed: 20 + n
SELECT id, name FROM project WHERE owner_id = $1 OR (owner_id <> $1 AND (id IN (SELECT project_id FROM membership WHERE account_id = $1) OR
    (NOT is_private AND parent_id IN (SELECT p.id FROM project p JOIN membership m ON m.project_id = p.id WHERE m.account_id = $1)))) ORDER
    BY name LIMIT 30

-- heat-map unnamed: 100 + n
SELECT id / 900 * 900 AS period, count(*) FROM issue WHERE author_id = $1 AND author_id IN (SELECT id FROM account WHERE is_active) AND
    project_id IN (SELECT id FROM project WHERE NOT is_private AND owner_id NOT IN (SELECT id FROM account WHERE country = 'nz')) GROUP BY
    period ORDER BY period

-- counts-of-page unnamed: n, n + 300, n + 700
SELECT issue_id, kind, count(id) FROM note WHERE issue_id IN ($1, $2, $3) GROUP BY issue_id, kind ORDER BY issue_id, kind

-- optional-filter prepared: 200 + n
SELECT id FROM issue WHERE author_id = coalesce($1::int, author_id) ORDER BY id DESC LIMIT 50

-- exists-ordered text
SELECT EXISTS (SELECT DISTINCT title FROM issue ORDER BY title)

-- either-exists text: 200 + n
SELECT count(*) FROM project p WHERE EXISTS (SELECT FROM membership WHERE project_id = p.id AND account_id = $1) OR EXISTS (SELECT FROM issue
    WHERE project_id = p.id AND author_id = $1)

-- max-of-union text
SELECT max(id) FROM (SELECT id FROM issue UNION ALL SELECT id FROM note) event

-- delete-batch text: 200 + n
DELETE FROM note WHERE ctid IN (SELECT ctid FROM note WHERE author_id = $1 LIMIT 1000)

-- report-by-label text
SELECT to_char(joined, 'YYYY-MM'), count(*) FROM account GROUP BY 1

-- json-report text
SELECT settings ->> 'theme', avg((settings ->> 'page')::int) FROM account GROUP BY 1

-- json-members text
SELECT key, count(*) FROM account, jsonb_each_text(settings) GROUP BY 1
