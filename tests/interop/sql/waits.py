"""Generates statements that wait for rows which another transaction changes, and compares their outcomes with PostgreSQL's.

An outcome says whether the statement waited, what it returned, which rows it locked, and what the tables hold after its commit. Two
documented differences have a second reference, which is PostgreSQL's too:

- A statement that may start again may have the outcome that it has after the other transaction.
- A changed row must satisfy `NOT EXISTS` again. PostgreSQL tests that only if it cannot plan a join, as under `IS TRUE`.
"""

import random
import time
from contextlib import ExitStack
from dataclasses import dataclass, replace

from servers import DEADLINE, Failed, Server
from sessions import Session

SCHEMA = """
    CREATE TABLE t (id int PRIMARY KEY, v int, g int, code int UNIQUE);
    CREATE INDEX ON t (v);
    CREATE TABLE u (id int PRIMARY KEY, g int, n int);
    CREATE VIEW odd AS SELECT id, n + 1 AS n FROM u WHERE id % 2 = 1;
    CREATE FUNCTION less(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 - 1';
    CREATE FUNCTION twice(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 2 * $1; END';
    CREATE FUNCTION total(int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(n) FROM u WHERE g <= $1'
"""
ROWS = 5
# Follows `NOT EXISTS`, and becomes `IS TRUE` in PostgreSQL's text.
NO_JOIN = "/*no join*/"
MODES = ["UPDATE", "UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE"]
VALUES = [
    "t.v",
    "t.v + t.g",
    "-t.v",
    "less(t.v)",
    "twice(t.v)",
    "total(t.g) + t.v",
    "t.v + (random() * 0)::int",
    "t.v - (SELECT sum(n) FROM u WHERE u.g = t.g)",
    "(SELECT n FROM u WHERE u.id = t.g)",
    "(SELECT count(*) FROM t o WHERE o.v < t.v)",
    "t.v + (SELECT max(v) FROM t)",
    "CASE WHEN EXISTS (SELECT FROM u WHERE u.n = t.v) THEN 1 ELSE t.g END",
    "(t.g IN (SELECT g FROM u))::int + t.v",
]


@dataclass
class Case:
    setup: str
    holder: str
    end: str
    level: str
    waiter: str
    is_ordered: bool
    may_restart: bool


@dataclass
class Outcome:
    has_waited: bool
    result: str
    locked: str
    tables: str


class Generator:
    def __init__(self, seed: str) -> None:
        self.random = random.Random(seed)
        self.pick = self.random.choice
        self.is_ordered = self.may_restart = False

    def number(self) -> int:
        return self.random.randint(1, ROWS)

    def maybe(self, text: str, share: float = 0.5) -> str:
        return text if self.random.random() < share else ""

    def setup(self) -> str:
        t, u = (", ".join(f"({id_}, {self.number()}, {self.number()}{last * f', {id_}'})" for id_ in range(1, ROWS + 1)) for last in (1, 0))
        return f"DELETE FROM t; DELETE FROM u; INSERT INTO t VALUES {t}; INSERT INTO u VALUES {u}"

    def change(self) -> str:
        rows = self.pick([f"id = {self.number()}", f"id <= {self.number()}", f"id % 2 = {self.number() % 2}", "true"])
        kind = self.random.randrange(14)
        if kind == 0:
            self.may_restart = True
            move = f"UPDATE t SET id = id + 10 WHERE {rows} AND id < 9 AND id + 10 NOT IN (SELECT id FROM t)"
            reuse = f"{move}; INSERT INTO t SELECT id - 10, g, v FROM t WHERE id > 10 ON CONFLICT DO NOTHING"
            swap = "UPDATE t SET id = -id WHERE id <= 2; UPDATE t SET id = 3 + id WHERE id < 0"
            return self.pick([move, reuse, swap])
        return [
            *[f"UPDATE t SET v = v + {self.pick([1, 2, -1, 100])} WHERE {rows}"] * 3,
            f"UPDATE t SET v = {self.pick([self.number(), 'NULL'])} WHERE {rows}",
            f"UPDATE t SET g = {self.number()} WHERE {rows}",
            f"UPDATE t SET v = g, g = v WHERE {rows}",
            f"UPDATE t SET v = v WHERE {rows}",
            f"UPDATE t SET code = code + 10 WHERE {rows} AND code < 9",
            f"DELETE FROM t WHERE {rows}",
            f"SELECT FROM t WHERE {rows} FOR {self.pick(MODES)}",
            f"UPDATE u SET n = n + 1, g = {self.number()} WHERE {rows}",
            f"DELETE FROM u WHERE {rows}",
            f"INSERT INTO t VALUES (9, {self.number()}, {self.number()}) ON CONFLICT DO NOTHING",
        ][kind - 1]

    def comparison(self, table: str = "t") -> str:
        number = self.number()
        forms = [f"v <= {number}", f"v > {number - 1}", f"g <> {number}", f"id = {number}", f"id <= {number}", f"code = {number}", "v IS NOT NULL"]
        return f"{table}.{self.pick(forms)}"

    def batch(self, column: str) -> str:
        """A subquery that chooses some rows of the table itself."""
        lock = self.maybe(f" FOR UPDATE{self.maybe(' SKIP LOCKED', 0.3)}", 0.4)
        return f"SELECT {column} FROM t o WHERE {self.comparison('o')} ORDER BY o.v, o.id LIMIT {self.number()}{lock}"

    def condition(self) -> str:
        number = self.number()
        forms = [
            *[self.comparison() for _ in range(6)],
            f"{self.pick(VALUES)} > {number - 2}",
            f"t.g IN (SELECT g FROM u WHERE n <= {number})",
            "(t.g, t.v) IN (SELECT a.id, b.id FROM u a, u b)",
            f"t.id IN (SELECT id FROM t o WHERE {self.comparison('o')})",
            "t.v IN (SELECT n FROM u WHERE u.g <> t.g)",
            f"t.v NOT IN (SELECT n FROM u WHERE id <= {number})",
            "t.v >= ALL (SELECT n FROM u WHERE u.g = t.g)",
            "t.g = ANY (ARRAY(SELECT g FROM u))",
            f"EXISTS (SELECT FROM u WHERE u.g = t.g AND n >= {number - 2})",
            "EXISTS (SELECT FROM u WHERE u.id = t.id AND u.n <= t.v)",
            f"(NOT EXISTS (SELECT FROM u WHERE u.g = t.g AND n > {number})) {NO_JOIN}",
            f"({self.comparison()} OR t.v IN (SELECT n FROM u))",
            "t.v = (SELECT min(v) FROM t)",
        ]
        return " AND ".join(self.random.sample(forms, self.pick([1, 1, 2])))

    def chosen(self) -> str:
        """A condition whose subquery may lock. Nothing stands beside it, so every plan runs the subquery."""
        column = self.pick(["id", "ctid", "ctid"])
        rows = self.batch(column)
        return self.pick([f"t.{column} IN ({rows})", f"t.{column} = ANY (ARRAY({rows}))", f"t.{column} = (SELECT * FROM ({rows}) s ORDER BY 1 LIMIT 1)" if column == "id" else f"t.ctid IN ({rows})"])

    def other(self) -> tuple[str, str]:
        """An item `j` with the columns `id` and `n`, and a condition that matches at most one of its rows."""
        items = ["u j", "odd j", "(SELECT g AS id, sum(n)::int AS n FROM u GROUP BY g) j", "(SELECT id, v AS n FROM t) j", "(VALUES (1, 1), (2, 5), (4, 2)) j (id, n)"]
        return self.pick(items), f"j.id = t.{self.pick(['id', 'g'])}"

    def query(self) -> str:
        values, source, locked = [self.pick(VALUES) for _ in range(2)], "t", ""
        if self.maybe("joins", 0.4):
            (item, on), kind = self.other(), self.pick(["JOIN", "JOIN", "LEFT JOIN", "LATERAL"])
            source, locked, values[1] = f"t {kind} {item} ON {on}", " OF t", f"{values[1]} + j.n"
            if kind == "LATERAL":
                source = "t, LATERAL (SELECT n FROM u WHERE u.g <= t.g ORDER BY u.id LIMIT 1) j"
            elif kind == "JOIN" and item == "u j":
                locked = self.pick(["", " OF t", " OF j"])
            self.may_restart |= kind == "LATERAL" or (kind == "LEFT JOIN" and on.endswith("g"))
        text = f"SELECT t.id, t.v, {values[0]} AS a, {values[1]} AS b FROM {source}{self.maybe(f' WHERE {self.condition()}', 0.7)}"
        self.is_ordered = bool(self.maybe("sorts", 0.7))
        if self.is_ordered:
            keys = self.random.sample(["a", "b", "t.v", "t.g", self.pick(VALUES)], self.pick([0, 1, 1, 2]))
            text += f" ORDER BY {', '.join(key + self.maybe(' DESC') for key in [*keys, 't.id'])}"
            text += self.maybe(f" LIMIT {self.pick([1, 1, 2, 3])}") + self.maybe(" OFFSET 1", 0.15)
        return f"{text} FOR {self.pick(MODES)}{locked}{self.pick([''] * 8 + [' SKIP LOCKED', ' NOWAIT'])}"

    def around_query(self) -> str:
        query, self.is_ordered = self.query(), False
        kind = self.random.randrange(5)
        if kind == 0:
            self.is_ordered = True
            return f"SELECT * FROM ({query}) s ORDER BY {self.pick(['a', 'v', 'a DESC'])}, id"
        return [
            f"SELECT v, count(*), sum(a) FROM ({query}) s GROUP BY v",
            f"WITH s AS ({query}) SELECT * FROM s WHERE a > {self.number()}",
            # `FOR KEY SHARE` would read on after the wait of the UPDATE, and return the newest versions. That difference is documented.
            f"WITH s AS ({query.replace('KEY SHARE', 'SHARE')}) UPDATE t SET v = s.a FROM s WHERE s.id = t.id RETURNING t.*",
            f"SELECT id, rank() OVER (ORDER BY v) FROM ({query}) s",
        ][kind - 1]

    def write(self) -> str:
        value, (item, on) = self.pick(VALUES), self.other()
        condition = self.chosen() if self.maybe("chosen", 0.35) else self.condition()
        merge = f"WHEN MATCHED AND {self.comparison()} THEN {self.pick(['DELETE', 'DO NOTHING'])} WHEN MATCHED THEN UPDATE SET v = t.v + j.n"
        column = self.pick(["id", "ctid"])
        return self.pick([
            f"UPDATE t SET v = {value} WHERE {condition} RETURNING *",
            f"UPDATE t SET v = {value} WHERE {condition} RETURNING {self.pick(VALUES[:5])}",
            f"UPDATE t SET (v, g) = (SELECT t.g + n, t.v FROM u WHERE u.id = t.g) WHERE {condition}",
            f"DELETE FROM t WHERE {condition} RETURNING *",
            f"UPDATE t SET v = {value} + j.n FROM {item} WHERE {on} AND {self.condition()} RETURNING t.*, j.n",
            f"UPDATE t SET v = t.v + coalesce(k.n, 0) FROM u j LEFT JOIN odd k ON k.id = j.g WHERE {on} AND {self.condition()}",
            f"DELETE FROM t USING {item} WHERE {on} AND j.n <> t.v",
            f"WITH b AS ({self.batch(column + ' AS c')}) DELETE FROM t USING b WHERE t.{column} = b.c",
            f"WITH d AS (DELETE FROM t WHERE {condition} RETURNING *) SELECT count(*), sum(v) FROM d",
            f"MERGE INTO t USING {item} ON j.id = t.id AND {self.comparison()} {merge} WHEN NOT MATCHED THEN INSERT VALUES (j.id + 20, j.n)",
            f"MERGE INTO t USING (SELECT ctid AS c, g AS n FROM t) j ON j.c = t.ctid {merge}",
            f"INSERT INTO t VALUES ({self.number()}, 7, 7) ON CONFLICT (id) DO UPDATE SET v = {value} WHERE {self.comparison()} RETURNING *",
            f"INSERT INTO t SELECT id, v FROM (SELECT * FROM t WHERE {self.comparison()} FOR NO KEY UPDATE) s ON CONFLICT DO NOTHING",
        ])

    def case(self) -> Case:
        setup, waiter = self.setup(), self.pick([self.query, self.query, self.around_query, self.write, self.write])()
        # After several changes, PostgreSQL's `FOR KEY SHARE` returns new versions of some rows and old ones of others.
        holder = "; ".join(self.change() for _ in range(1 if "KEY SHARE" in waiter else self.pick([1, 2, 2, 3])))
        # Above READ COMMITTED, Flotilla refuses to insert a key that was deleted since the snapshot.
        level = self.pick(["READ COMMITTED"] * 9 + ["REPEATABLE READ"] * (not waiter.startswith("INSERT")))
        end = self.pick(["COMMIT"] * 9 + ["ROLLBACK"])
        return Case(setup, holder, end, level, waiter, self.is_ordered, self.may_restart)


class Sessions:
    def __init__(self, stack: ExitStack, server: Server) -> None:
        server.psql("CREATE DATABASE waits")
        stack.callback(server.psql, "DROP DATABASE waits WITH (FORCE)")
        self.holder, self.waiter, self.observer = (stack.enter_context(Session(server, "waits")) for _ in range(3))
        self.observer.run(SCHEMA)

    def waits(self) -> bool:
        """Returns when the waiter has its response, or is blocked."""
        deadline, waiter = time.monotonic() + DEADLINE, self.waiter
        while time.monotonic() < deadline:
            waiter.read(0.001)
            if not waiter.connection.is_busy():
                return False
            if self.observer.run("SELECT unnest(pg_blocking_pids($1))", waiter.connection.backend_pid).rows:
                return True
        raise Failed(f"{waiter.server.name}: the statement neither finishes nor waits")

    def run(self, case: Case, is_serial: bool = False) -> Outcome:
        self.observer.run(case.setup)
        self.holder.run(f"BEGIN; {case.holder}")
        if is_serial:
            self.holder.run(case.end)
        self.waiter.run(f"BEGIN ISOLATION LEVEL {case.level}")
        self.waiter.send(case.waiter)
        has_waited = self.waits()
        # Otherwise the statement could see the commit, after it has sent its first rows.
        result = None if has_waited else self.waiter.receive(DEADLINE)
        if not is_serial:
            self.holder.run(case.end)
        result = result or self.waiter.receive(DEADLINE)
        if result is None:
            raise Failed(f"{self.waiter.server.name}: the statement still waits: {case}")
        if not case.is_ordered:
            result.rows.sort(key=str)
        locked = self.observer.run("SELECT id FROM t WHERE id NOT IN (SELECT id FROM t FOR UPDATE SKIP LOCKED) ORDER BY id")
        self.waiter.run("COMMIT")
        return Outcome(has_waited, f"{result} {result.tag}", str(locked), str(self.observer.run("SELECT * FROM t ORDER BY id")))


def check(reference: Server, subject: Server, count: int, seed: int) -> str:
    failures: list[str] = []
    waited = restarted = 0
    with ExitStack() as stack:
        theirs, ours = Sessions(stack, reference), Sessions(stack, subject)
        for number in range(count):
            case = Generator(f"{seed} {number}").case()
            same = replace(case, waiter=case.waiter.replace(NO_JOIN, "IS TRUE"))
            wanted, found = theirs.run(same), ours.run(case)
            waited += wanted.has_waited
            if found == wanted:
                continue
            if case.may_restart and case.level == "READ COMMITTED" and found.has_waited:
                serial = theirs.run(same, is_serial=True)
                # A statement that starts again keeps its locks.
                if (found.result, found.tables) == (serial.result, serial.tables):
                    restarted += 1
                    continue
            lines = [f"== case {number}", case.setup, f"a: BEGIN; {case.holder}", f"b, at {case.level}: {case.waiter}", f"a: {case.end}"]
            failures.append("\n".join([*lines, f"    PostgreSQL: {wanted}", f"    Flotilla:   {found}"]))
    if failures:
        raise Failed("\n\n".join([*failures[:40], f"{len(failures)} of {count} cases differ"]))
    if waited < count / 4:
        raise Failed(f"only {waited} of {count} statements waited")
    return f"{count} statements have PostgreSQL's outcome; {waited} waited, and {restarted} of those started again"
