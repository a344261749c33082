"""Compares the table locks of schema changes with PostgreSQL's, and builds indexes beside writers on all members.

Each statement runs twice: in a transaction that stays open, and beside an open writer. Another session then tries every lock mode on every
table. Flotilla may neither wait nor refuse a mode unless PostgreSQL does.
"""

import random
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import product

from servers import DEADLINE, Failed, Server, expect
from sessions import Session

SETUP = """
    CREATE TYPE e AS ENUM ('a'); CREATE DOMAIN d AS int; CREATE SEQUENCE s;
    CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2);
    CREATE TABLE t (id serial PRIMARY KEY, p int, n d, e e, v text); INSERT INTO t (p, n) VALUES (1, 1);
    CREATE INDEX i ON t (n); CREATE VIEW v AS SELECT id, n FROM t;
    CREATE MATERIALIZED VIEW m AS SELECT id FROM t; CREATE UNIQUE INDEX ON m (id);
    ALTER TABLE t ADD CONSTRAINT c CHECK (n > 0) NOT VALID, ADD CONSTRAINT k FOREIGN KEY (p) REFERENCES p NOT VALID;
    ALTER DOMAIN d ADD CONSTRAINT dc CHECK (VALUE > 0) NOT VALID;
    CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()
"""
WRITER = "BEGIN; INSERT INTO p VALUES (3); UPDATE t SET n = 2 WHERE id = 1"
RELATIONS = ("t", "p")
MODES = ("ACCESS SHARE", "ROW SHARE", "ROW EXCLUSIVE", "SHARE UPDATE EXCLUSIVE", "SHARE", "SHARE ROW EXCLUSIVE", "EXCLUSIVE", "ACCESS EXCLUSIVE")
# These cannot run in a transaction block.
ALONE = """
    CREATE INDEX CONCURRENTLY ON t (v)
    CREATE UNIQUE INDEX CONCURRENTLY ON t (v)
    REINDEX INDEX CONCURRENTLY i
    REINDEX TABLE CONCURRENTLY t
    REINDEX SCHEMA CONCURRENTLY public
    DROP INDEX CONCURRENTLY i
    VACUUM t
    VACUUM ANALYZE t
"""
IN_BLOCK = """
    CREATE INDEX ON t (v)
    REINDEX TABLE t
    DROP INDEX i
    ALTER INDEX i RENAME TO j
    ALTER TABLE i RENAME TO j
    ALTER INDEX i SET (fillfactor = 70)
    ALTER INDEX t_pkey RENAME TO j
    ALTER TABLE t VALIDATE CONSTRAINT c
    ALTER TABLE t VALIDATE CONSTRAINT k
    ALTER TABLE t VALIDATE CONSTRAINT k, ALTER n SET STATISTICS 10
    ALTER TABLE t ADD FOREIGN KEY (p) REFERENCES p
    ALTER TABLE t ADD FOREIGN KEY (p) REFERENCES p NOT VALID, SET (fillfactor = 70)
    ALTER TABLE t ADD CHECK (n < 9) NOT VALID
    ALTER TABLE t ADD q int REFERENCES p
    ALTER TABLE t DROP CONSTRAINT k
    ALTER TABLE t ALTER CONSTRAINT k DEFERRABLE
    ALTER TABLE t RENAME CONSTRAINT k TO l
    ALTER TABLE t ALTER p TYPE bigint USING p + 0
    ALTER TABLE t ALTER n SET NOT NULL
    ALTER TABLE t ALTER n SET STATISTICS 10
    ALTER TABLE t ALTER n SET (n_distinct = 5)
    ALTER TABLE t ALTER v SET STORAGE PLAIN
    ALTER TABLE t SET (autovacuum_enabled = off)
    ALTER TABLE t RESET (fillfactor)
    ALTER TABLE t SET WITHOUT CLUSTER
    ALTER TABLE t DISABLE TRIGGER g
    ALTER TABLE t DISABLE TRIGGER ALL
    ALTER TABLE t RENAME TO u
    ALTER TABLE t OWNER TO migrator
    ALTER TABLE p RENAME id TO key
    CREATE TRIGGER h AFTER DELETE ON t EXECUTE FUNCTION f()
    CREATE CONSTRAINT TRIGGER h AFTER DELETE ON t FROM p FOR EACH ROW EXECUTE FUNCTION f()
    ALTER TRIGGER g ON t RENAME TO h
    DROP TRIGGER g ON t
    CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
    COMMENT ON TABLE t IS 'x'
    COMMENT ON COLUMN t.n IS 'x'
    COMMENT ON INDEX i IS 'x'
    COMMENT ON CONSTRAINT k ON t IS 'x'
    COMMENT ON TRIGGER g ON t IS 'x'
    COMMENT ON SEQUENCE t_id_seq IS 'x'
    GRANT SELECT ON t TO migrator
    GRANT UPDATE (n) ON t TO migrator
    GRANT ALL ON ALL TABLES IN SCHEMA public TO migrator
    GRANT USAGE ON SEQUENCE t_id_seq TO migrator
    REVOKE ALL ON t FROM PUBLIC
    ANALYZE t
    REFRESH MATERIALIZED VIEW CONCURRENTLY m
    REFRESH MATERIALIZED VIEW m
    CREATE OR REPLACE VIEW v AS SELECT id, n, p FROM t
    DROP VIEW v
    CREATE TABLE u (LIKE t INCLUDING ALL)
    CREATE TABLE u (p int REFERENCES p, t t)
    CREATE TABLE u AS SELECT * FROM t
    ALTER SEQUENCE s OWNED BY t.n
    ALTER TYPE e ADD VALUE 'b'
    ALTER TYPE e RENAME VALUE 'a' TO 'b'
    ALTER DOMAIN d ADD CHECK (VALUE < 9)
    ALTER DOMAIN d ADD CHECK (VALUE < 9) NOT VALID
    ALTER DOMAIN d VALIDATE CONSTRAINT dc
    ALTER DOMAIN d SET NOT NULL
    ALTER DOMAIN d SET DEFAULT 1
    ALTER SCHEMA public OWNER TO migrator
    TRUNCATE t
"""


def statements(text: str) -> list[str]:
    return [line.strip() for line in text.strip().splitlines()]


def refused_modes(session: Session, known: set[str]) -> set[str]:
    """Adds the modes that other sessions refuse to those that need no test."""
    refused = set(known)
    for relation, mode in product(RELATIONS, MODES):
        if (obstacle := f"refuses {mode} on {relation}") not in known:
            if code := session.attempt(f"BEGIN; LOCK {relation} IN {mode} MODE NOWAIT; ROLLBACK").code:
                expect(f"{session.server.name}: the error of LOCK", code, "55P03")
                session.run("ROLLBACK")
                refused.add(obstacle)
    return refused


def obstacles(sessions: Sequence[Session], statement: str, has_writer: bool, known: set[str]) -> set[str]:
    """Runs a statement, and returns what it and other sessions had to wait for."""
    migration, writer, observer = sessions
    if has_writer:
        writer.run(WRITER)
    migration.send(statement if statement in statements(ALONE) else f"BEGIN; {statement}")
    waiting = f"SELECT unnest(pg_blocking_pids({migration.connection.backend_pid}))"
    deadline = time.monotonic() + DEADLINE
    while not (result := migration.receive(0.05)) and not observer.run(waiting).rows:
        if time.monotonic() > deadline:
            raise Failed(f"{migration.server.name} neither finishes nor waits: {statement}")
    found = refused_modes(observer, known) | ({"waits"} if result is None else set())
    if not found & {"refuses ROW EXCLUSIVE on t", "stalls an INSERT"}:
        # Flotilla's timeout includes the round trips to its lock service.
        timeout = "50ms" if observer.server.name == "postgresql" else "5s"
        if observer.attempt(f"BEGIN; SET LOCAL lock_timeout = '{timeout}'; INSERT INTO t (id, p, n) VALUES (9, 2, 1)").code:
            found.add("stalls an INSERT")
        observer.run("ROLLBACK")
    writer.run("ROLLBACK")
    result = result or migration.receive(DEADLINE)
    if result is None or result.code:
        raise Failed(f"{migration.server.name}: {statement}: {result.message if result else 'it does not finish'}")
    migration.run("ROLLBACK")
    return found


def all_obstacles(servers: Sequence[Server], known: dict[str, set[str]]) -> dict[str, set[str]]:
    found = {}
    cases = [*product(statements(IN_BLOCK), (False, True)), *product(statements(ALONE), (True,))]
    with Session(servers[0], "locks") as migration, Session(servers[1], "locks") as writer, Session(servers[2], "locks") as observer:
        observer.run(SETUP)
        for statement, has_writer in cases:
            case = statement + ", beside a writer" * has_writer
            found[case] = obstacles((migration, writer, observer), statement, has_writer, known.get(case, set()))
    return found


def write(server: Server, seed: int, stop: threading.Event) -> int:
    """Commits transactions in which `u` follows from `id`, so that a duplicate is a stale entry. Returns their number."""
    draw, commits = random.Random(seed), 0
    with Session(server, "locks") as session:
        while not stop.is_set():
            # Ascending keys cause no deadlock.
            steps = [
                draw.choice(
                    (
                        f"INSERT INTO w VALUES ({key}, {key}, {draw.randrange(9)}) ON CONFLICT (id) DO NOTHING",
                        f"UPDATE w SET u = -u, n = {draw.randrange(9)} WHERE id = {key}",
                        f"DELETE FROM w WHERE id = {key}",
                    )
                )
                for key in sorted(draw.sample(range(1, 40), 3))
            ]
            for step in ("BEGIN", *steps, "COMMIT"):
                session.run(step)
            commits += 1
    return commits


def build_beside_writers(members: Sequence[Server], rounds: int, seed: int) -> int:
    stop = threading.Event()
    with Session(members[0], "locks") as session, ThreadPoolExecutor() as pool:
        session.run("CREATE TABLE w (id int PRIMARY KEY, u int, n int); INSERT INTO w SELECT g, g, 0 FROM generate_series(1, 60) g")

        def compare(column: str) -> None:
            query = f"SELECT {column}, id FROM w WHERE {column} > -99 ORDER BY 1, 2"
            session.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL enable_seqscan = off")
            expect(f"the plan uses the index on {column}", f"w_{column}" in str(session.run(f"EXPLAIN {query}")), True)
            expect(f"the index on {column}", session.run(query).rows, session.run(f"SELECT {column} + 0, id FROM w ORDER BY 1, 2").rows)
            session.run("COMMIT")

        writers = [pool.submit(write, member, seed * len(members) + at, stop) for at, member in enumerate(members)]
        try:
            for _ in range(rounds):
                for kind, column in ("UNIQUE INDEX", "u"), ("INDEX", "n"):
                    session.run(f"CREATE {kind} CONCURRENTLY w_{column} ON w ({column})")
                    compare(column)
                    session.run(f"REINDEX INDEX CONCURRENTLY w_{column}")
                    compare(column)
                    session.run(f"DROP INDEX CONCURRENTLY w_{column}")
        finally:
            stop.set()
        return sum(writer.result() for writer in writers)


def check(reference: Server, members: Sequence[Server], rounds: int, seed: int) -> str:
    members = [members[at % len(members)] for at in range(3)]
    for server in reference, members[0]:
        for statement in "CREATE DATABASE locks", "CREATE ROLE migrator":
            server.psql(statement)
    theirs = all_obstacles([reference] * 3, {})
    ours = all_obstacles(members, theirs)
    # Other checks list PostgreSQL's roles.
    for statement in "DROP DATABASE locks WITH (FORCE)", "DROP ROLE migrator":
        reference.psql(statement)
    if stronger := [f"{case}: {', '.join(sorted(found - theirs[case]))}" for case, found in ours.items() if found - theirs[case]]:
        raise Failed("\n".join([*stronger, f"in {len(stronger)} cases Flotilla locks more than PostgreSQL"]))
    commits = build_beside_writers(members, rounds, seed)
    return f"{len(ours)} cases lock no more than in PostgreSQL; {4 * rounds} indexes were built beside {commits} transactions"
