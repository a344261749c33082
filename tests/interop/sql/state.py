"""Compares seeded statements whose functions read and change the session's state, so that their results show the order of all calls.

The calls stand in defaults, checks, triggers, conditions, select lists and `RETURNING`. Each condition is true, and each plan is forced, since
SQL does not say how often a server evaluates a condition.
"""

import random

from differential import REPORTED_MAX, Pair
from servers import Failed, Server
from sessions import Session

# PostgreSQL's session keeps the functions of dropped triggers, and becomes slower with each.
CASES_PER_SESSION = 200
CALLS = {
    "next_a": "nextval('a')",
    "next_b": "nextval('b')",
    "current_a": "currval('a')",
    "last": "lastval()",
    "skip_a": "setval('a', currval('a') + 10)",
    "setting": "current_setting('app.n')::int8",
    "count_up": "set_config('app.n', (current_setting('app.n')::int8 + 1)::text, false)::int8",
    "take": "pg_try_advisory_lock(1)::int::int8",
    "release": "pg_advisory_unlock(1)::int::int8",
}
RESET = "SELECT setval('a', 1), setval('b', 1000), nextval('a'), set_config('app.n', '0', false), pg_advisory_unlock_all()"


def play_case(pair: Pair, seed: int) -> None:
    dice = random.Random(seed)
    names, density = dice.sample([*CALLS], dice.randint(1, 4)), dice.choice([0.3, 0.6])

    def call() -> str:
        name = dice.choice(names)
        return dice.choice([CALLS[name], CALLS[name], f"{name}()"]) if dice.random() < density else "0"

    def volatile() -> str:
        """PostgreSQL may move a call that is not volatile."""
        return call().replace(CALLS["setting"], "setting()") if "count_up" not in names else dice.choice(["0", "count_up()", "setting()"])

    source = f"SELECT g, {volatile()} AS x FROM generate_series(2, 6) g"
    returning = f" RETURNING *, {call()}"
    statements = [
        "DROP TABLE IF EXISTS t",
        f"CREATE TABLE t (id int PRIMARY KEY, d int8 DEFAULT {call()}, v int8, e int8 DEFAULT {call()}, w int8, CHECK ({call()} >= 0))",
        "INSERT INTO t VALUES (1, 0, 0, 0, 0), (2, 0, 0, 0, 0), (3, 0, 0, 0, 0)",
        f"CREATE OR REPLACE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.w := {call()}; RETURN NEW; END $$",
        "CREATE TRIGGER fill BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION fill()",
        f"CREATE TRIGGER late AFTER INSERT OR UPDATE ON t FOR EACH ROW WHEN ({call()} >= 0) EXECUTE FUNCTION fill()",
        RESET,
        dice.choice([
            f"INSERT INTO t (id, v) VALUES (4, {call()}), (5, {call()}), (6, {call()}){returning}",
            f"INSERT INTO t (e, id, d) VALUES ({call()}, 4, DEFAULT), (DEFAULT, 5, {call()}){returning}",
            f"INSERT INTO t (id, v) SELECT g + 2, x FROM ({source}) s{returning}",
            f"INSERT INTO t (id, v) {source} ON CONFLICT (id) DO UPDATE SET v = {call()}, e = DEFAULT WHERE {call()} >= 0{returning}",
            f"INSERT INTO t (id, v) {source} ON CONFLICT DO NOTHING{returning}",
            f"UPDATE t SET v = {call()}, d = DEFAULT WHERE {volatile()} + id > 0{returning}",
            f"DELETE FROM t WHERE {volatile()} + id > 0{returning}",
            f"MERGE INTO t USING ({source}) s ON id = g WHEN MATCHED AND {call()} >= 0 THEN UPDATE SET v = x + {call()}"
            f" WHEN NOT MATCHED THEN INSERT (id, v) VALUES (g, {call()})",
            f"SELECT id, {call()}, {call()} FROM t WHERE {volatile()} + id > 0",
            f"SELECT g, x, {call()} FROM ({source}) s WHERE {volatile()} + g + x > 0",
            f"WITH s AS ({source}) SELECT g, x, {call()} FROM s",
            f"SELECT array_agg(x + {call()}) FROM ({source}) s",
            f"SELECT g, x, (SELECT {call()} + g) FROM ({source}) s",
        ]),
        "SELECT * FROM t",
        "SELECT lastval(), currval('a'), currval('b'), current_setting('app.n')",
    ]
    pair.history = [f"-- case {seed}"]
    for statement in statements:
        if not pair.agree(statement):
            return
        pair.history.append(statement + ";")


def check(reference: Server, subject: Server, cases: int, seed: int) -> str:
    for server in reference, subject:
        server.psql("CREATE DATABASE state")
        with Session(server, "state") as session:
            session.run("CREATE SEQUENCE a; CREATE SEQUENCE b")
            for name, call in CALLS.items():
                session.run(f"CREATE FUNCTION {name}() RETURNS int8 LANGUAGE plpgsql AS $$ BEGIN RETURN {call}; END $$")
    with Session(subject, "state") as second:
        pair = Pair(second, second)
        second.run(RESET)
        for start in range(0, cases, CASES_PER_SESSION):
            with Session(reference, "state") as first:
                first.run("VACUUM")
                first.run(f"SET enable_hashjoin = off; SET enable_mergejoin = off; {RESET}")
                pair.sessions = first, second
                for case in range(seed, seed + cases)[start : start + CASES_PER_SESSION]:
                    if len(pair.differences) < REPORTED_MAX:
                        play_case(pair, case)
    if pair.differences:
        hint = "to repeat one: tests/interop/sql/run state --orders 1 --seed CASE"
        raise Failed("\n\n".join([*pair.differences, f"{len(pair.differences)} cases differ; {hint}"]))
    if pair.errors:
        raise Failed(f"{pair.errors} statements failed on both servers")
    return f"{cases} cases from seed {seed} agree"
