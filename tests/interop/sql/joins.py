"""Seeded schemas with foreign keys and indexes, and queries and writes over several of their tables, on both servers.

Some queries also become views. PostgreSQL then runs the definition that Flotilla prints, which must give the same rows.
"""

import random

import rewrites
from differential import REPORTED_MAX, Pair
from servers import Failed, Server
from sessions import Session

CASES_PER_ROUND = 200
TABLES = 4
NUMBERS = ("id", "a", "b", "up")
ACTIONS = ("NO ACTION", "CASCADE", "CASCADE", "SET NULL", "SET NULL")


class Generator:
    """Every source has the numbers of NUMBERS and the text `s`. No expression can fail, so the order of evaluation does not show."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.aliases = 0

    def pick(self, *choices: str) -> str:
        return self.random.choice(choices)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def small(self) -> str:
        return "NULL" if self.chance(0.15) else str(self.random.randrange(6))

    def word(self) -> str:
        return self.pick("NULL", "''", "'a'", "'ab'", "'B'")

    def table(self) -> str:
        return f"t{self.random.randrange(TABLES)}"

    def schema(self) -> list[str]:
        statements = []
        for at in range(TABLES):
            key = f"REFERENCES t{at - 1} ON DELETE {self.pick(*ACTIONS)} ON UPDATE {self.pick(*ACTIONS)}" if at and self.chance(0.7) else ""
            types = self.pick("int", "bigint"), self.pick("int", "smallint", "numeric"), self.pick("text", "varchar(5)")
            statements.append(f"CREATE TABLE t{at} (id int PRIMARY KEY, a {types[0]}, b {types[1]}, up int {key}, s {types[2]})")
            for _ in range(self.random.randrange(3)):
                parts = self.random.sample(["a", "b DESC", "up", "s", "(a + b)"], self.random.randint(1, 2))
                statements.append(f"CREATE INDEX ON t{at} ({', '.join(parts)}){self.pick('', '', ' WHERE a > 1')}")
            rows = [f"({id}, {self.small()}, {self.small()}, {self.small()}, {self.word()})" for id in range(self.random.choice((6, 8, 14)))]
            statements.append(f"INSERT INTO t{at} VALUES {', '.join(rows)}")
        return statements + ["ANALYZE"] * self.chance(0.5)

    def column(self, scope: list[str]) -> str:
        return f"{self.pick(*scope)}.{self.pick(*NUMBERS)}"

    def number(self, scope: list[str], depth: int) -> str:
        match self.random.randrange(12) if depth else 9:
            case 0:
                return f"({self.number(scope, depth - 1)} {self.pick('+', '-')} {self.number(scope, depth - 1)})"
            case 1:
                return f"coalesce({self.column(scope)}, {self.small()})"
            case 2:
                return f"CASE WHEN {self.condition(scope, depth - 1)} THEN {self.column(scope)} ELSE {self.small()} END"
            case 3:
                source, inner = self.source(0)
                call = self.pick("count", "min", "max", "sum")
                return f"(SELECT {call}({self.column(inner)}) FROM {source} WHERE {self.link(inner, scope)})"
            case 4 if self.chance(0.3):
                source, inner = self.source(0)
                order = f"{self.column(inner)} {self.pick('', 'DESC')}, {inner[0]}.id"
                return f"(SELECT {self.column(inner + scope)} FROM {source} WHERE {self.link(inner, scope)} ORDER BY {order} LIMIT 1)"
        return self.column(scope)

    def link(self, left: list[str], right: list[str]) -> str:
        return f"{self.column(left)} {self.pick('=', '=', '=', '=', '<', '<>')} {self.column(right)}"

    def condition(self, scope: list[str], depth: int) -> str:
        kind = self.random.randrange(12) if depth else self.random.randrange(5, 12)
        if kind < 2:
            return f"({self.condition(scope, depth - 1)} {self.pick('AND', 'OR')} {self.pick('', 'NOT ')}{self.condition(scope, depth - 1)})"
        if kind < 5:
            source, inner = self.source(depth - 1)
            test = self.link(inner, scope) if self.chance(0.6) else self.condition(inner, 0)
            if kind == 2:
                return f"{self.pick('', 'NOT ')}EXISTS (SELECT FROM {source} WHERE {test})"
            return f"{self.column(scope)} {self.pick('IN', 'NOT IN', '> ALL', '<= ANY')} (SELECT {self.column(inner)} FROM {source} WHERE {test})"
        return self.pick(
            f"{self.column(scope)} IS {self.pick('', 'NOT ')}NULL",
            f"{self.column(scope)} {self.pick('=', '<', '>=', 'IS DISTINCT FROM')} {self.small()}",
            f"{self.column(scope)} {self.pick('', 'NOT ')}IN ({self.small()}, {self.small()})",
            f"{self.column(scope)} BETWEEN {self.small()} AND {self.column(scope)}",
            f"{self.pick(*scope)}.s {self.pick('=', '>', 'LIKE')} {self.word()}",
            self.link(scope, scope),
        )

    def source(self, depth: int) -> tuple[str, list[str]]:
        kind = self.random.randrange(10) if depth else 9
        if kind < 5:
            (left, ours), (right, theirs) = self.source(depth - 1), self.source(depth - 1 if self.chance(0.3) else 0)
            join = self.pick("", "", "LEFT", "LEFT", "RIGHT", "FULL")
            test = f"{self.column(ours)} = {self.column(theirs)}" if join == "FULL" else self.link(ours, theirs)
            # PostgreSQL cannot run a full join whose condition is constant.
            extra = f" AND {self.condition(ours + theirs, 0)}" if join != "FULL" and self.chance(0.3) else ""
            return f"({left} {join} JOIN {right} ON {test}{extra})", ours + theirs
        self.aliases += 1
        alias = f"x{self.aliases}"
        return f"({self.query(depth - 1)}) {alias}" if kind < 7 else f"{self.table()} {alias}", [alias]

    def query(self, depth: int) -> str:
        kind = self.random.randrange(14)
        if kind == 0 and depth:
            return f"({self.query(depth - 1)}) {self.pick('UNION', 'INTERSECT', 'EXCEPT')} {self.pick('', 'ALL')} ({self.query(depth - 1)})"
        if kind == 1 and depth:
            return f"WITH w AS ({self.query(depth - 1)}) SELECT w.* FROM w JOIN w v ON {self.link(['w'], ['v'])}"
        source, scope = self.source(depth)
        if kind == 2:
            other, inner = self.source(0)
            source += f" LEFT JOIN LATERAL (SELECT * FROM {other} WHERE {self.link(inner, scope)} ORDER BY id LIMIT 2) {inner[0]} ON true"
            scope += inner
        numbers, text, tail = [self.number(scope, min(depth, 1)) for _ in NUMBERS], f"{self.pick(*scope)}.s", ""
        if kind in (3, 4, 5):
            calls = [f"{self.pick('count(', 'count(DISTINCT ', 'sum(', 'min(', 'max(')}{self.column(scope)})" for _ in range(2)]
            numbers, text = [self.column(scope) if kind > 3 else "count(*)", *calls, "count(*)"], f"max({text})"
            keys = self.pick("1", "1", "1", "1", "ROLLUP (1)", f"1, CUBE ({self.column(scope)})")
            tail = f" GROUP BY {keys}" * (kind > 3) + self.pick("", "", " HAVING count(*) > 1")
        elif kind == 6:
            frame = self.pick("", "RANGE BETWEEN 1 PRECEDING AND 2 FOLLOWING", "GROUPS 1 PRECEDING", "RANGE UNBOUNDED PRECEDING EXCLUDE TIES")
            call = self.pick("rank()", "dense_rank()", "count(*)", f"sum({self.column(scope)})")
            numbers[1] = f"{call} OVER (PARTITION BY {self.column(scope)} ORDER BY {self.column(scope)} {self.pick('', 'DESC')} {frame})"
        elif kind in (7, 8):
            order = [f"{at} {self.pick('', 'DESC', 'NULLS FIRST')}" for at in self.random.sample(range(1, 6), 5)]
            tail = f" ORDER BY {', '.join(order)} LIMIT {self.random.randrange(9)} OFFSET {self.random.randrange(3)}"
        outputs = ", ".join(f"{value} AS {name}" for value, name in zip([*numbers, text], [*NUMBERS, "s"]))
        where = f" WHERE {self.condition(scope, depth)}" if self.chance(0.6) else ""
        return f"SELECT {'DISTINCT ' * (kind == 9)}{outputs} FROM {source}{where}{tail}"

    def write(self) -> str:
        test, (source, scope) = self.condition(["t"], 1), self.source(1)
        return self.pick(
            f"DELETE FROM {self.table()} t WHERE id = {self.small()} AND {test}",
            f"DELETE FROM {self.table()} t USING {source} WHERE t.id = {self.column(scope)} AND t.id > 4",
            f"UPDATE {self.table()} t SET {self.pick('a', 'up')} = {self.small()} WHERE {test}",
            f"MERGE INTO {self.table()} t USING (SELECT DISTINCT {self.column(scope)} k FROM {source}) m ON t.id = k WHEN MATCHED AND {test}"
            " THEN UPDATE SET a = k WHEN MATCHED AND k > 7 THEN DELETE WHEN NOT MATCHED AND k < 15 THEN INSERT VALUES (k, 1, 2)",
            f"UPDATE {self.table()} t SET id = id + 20 WHERE id < 20 AND id = {self.small()}",
            f"INSERT INTO {self.table()} VALUES ({self.random.randrange(15)}, 1, 2, {self.small()}) ON CONFLICT (id) DO UPDATE SET up = excluded.up",
        )


def play_round(pair: Pair, seed: int, varies: bool) -> None:
    generator = Generator(seed)
    pair.history = [f"-- round {seed}"]
    for statement in ["DROP SCHEMA public CASCADE", "CREATE SCHEMA public", *generator.schema()]:
        pair.agree(statement)
        pair.history.append(statement + ";")
    for _ in range(CASES_PER_ROUND):
        if generator.chance(0.08):
            pair.agree(statement := generator.write())
            pair.history.append(statement + ";")
            continue
        query = generator.query(generator.random.choice((1, 2, 2)))
        # A condition above the query gives the rewrites something to pass down.
        test = f" WHERE {generator.condition(['q'], 1)}" if varies and generator.chance(0.5) else ""
        wanted = pair.agree(statement := f"SELECT * FROM ({query}) q{test} ORDER BY 1, 2, 3, 4, 5")
        if varies and wanted and not wanted.code:
            for setting in rewrites.each(pair.sessions[1], statement):
                if (found := pair.sessions[1].attempt(statement)) != wanted:
                    lines = [f"{setting};", f"{statement};", f"  expected: {wanted}"[:500], f"  found: {found} {found.message}"[:500]]
                    pair.differences.append("\n".join(pair.history + lines))
        elif wanted and not wanted.code and generator.chance(0.1) and pair.agree(f"CREATE VIEW v AS {query}"):
            pair.agree("SELECT * FROM v")
            ((printed,),) = pair.sessions[1].run(f"SELECT rtrim(pg_get_viewdef('v', {generator.pick('true', 'false')}), ';')").rows
            if pair.sessions[0].attempt(f"SELECT * FROM ({printed}) q ORDER BY 1, 2, 3, 4, 5").rows != wanted.rows:
                pair.differences.append(f"round {seed}: the view of\n{query}\nis printed as\n{printed}")
            pair.agree("DROP VIEW v")


def check(reference: Server, subject: Server, cases: int, seed: int, varies_rewrites: bool = False) -> str:
    name = "rewrites" if varies_rewrites else "joins"
    for server in reference, subject:
        server.psql(f"CREATE DATABASE {name}")
    with Session(reference, name) as first, Session(subject, name) as second:
        pair = Pair(first, second)
        for round_ in range(seed, seed + cases // CASES_PER_ROUND):
            if len(pair.differences) < REPORTED_MAX:
                play_round(pair, round_, varies_rewrites)
    if pair.differences:
        hint = f"to repeat a round: tests/interop/sql/run {name} --queries {CASES_PER_ROUND} --seed ROUND"
        raise Failed("\n\n".join([*pair.differences[:REPORTED_MAX], f"{len(pair.differences)} statements differ; {hint}"]))
    if pair.errors > cases // 10:
        raise Failed(f"{pair.errors} of {cases} cases are errors on both servers")
    return f"{cases} cases from seed {seed} agree, {pair.errors} of them errors" + ", also with each rewrite off" * varies_rewrites
