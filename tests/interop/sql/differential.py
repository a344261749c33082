"""Sends the same seeded statements to both servers, and compares column names, types, rows, command tags and SQLSTATEs.

Cases come in rounds. A round has expressions over edge values, and then queries and writes on one new table with random columns, keys
and indexes. Rows are compared in order if the query orders them completely. After each write the whole table is compared. Nothing depends
on the plan: conditions cannot fail, and a statement that changes several rows does not change a unique key.

A sample of `edge_cases` follows the rounds. The long run takes all of them.
"""

import random
from dataclasses import replace

from expressions import NUMBERS, PLAIN, Generator, edge_cases, quote
from servers import Failed, Server
from sessions import Result, Session

CASES_PER_ROUND = 100
REPORTED_MAX = 30
ZONES = ["UTC", "Europe/Berlin", "America/Los_Angeles"]
KEY_TYPES = [type_ for type_ in PLAIN if type_ != "jsonb" and not type_.endswith("[]")]


class Table:
    """A random table `t`, and statements on it. `id` is unique and not null, whatever the primary key is."""

    def __init__(self, dice: random.Random) -> None:
        self.dice = dice
        types = [dice.choice(KEY_TYPES), dice.choice(["int4", "text"]), *dice.choices(KEY_TYPES, k=2), *dice.choices([*PLAIN], k=2)]
        self.types = {f"c{at}": type_ for at, type_ in enumerate(types)}
        self.primary_key = dice.choice(["id", "id", "c0, id", "c1, c0, id", ""])
        self.unique = dice.choice([[], ["c1", "c2"], ["c3", "c2", "c1"]])
        by_type = {type_: [name for name in self.types if self.types[name] == type_] for type_ in types}
        by_type.setdefault("int4", []).append("id")
        self.generator = Generator(dice, by_type, is_total=True)
        self.parameters: list[str] = []

    def definition(self) -> list[str]:
        dice = self.dice
        defaults = {name: dice.choice(["", "", f" DEFAULT {self.generator.literal(type_)}"]) for name, type_ in self.types.items()}
        parts = ["id int4 NOT NULL" + " UNIQUE" * (self.primary_key != "id")]
        parts += [f"{name} {type_}{defaults[name]}" for name, type_ in self.types.items()]
        parts += [f"PRIMARY KEY ({self.primary_key})"] * bool(self.primary_key) + [f"UNIQUE ({', '.join(self.unique)})"] * bool(self.unique)
        rest = [f"INSERT INTO t VALUES {', '.join(self.row(id_, True) for id_ in dice.sample(range(60), 40))} ON CONFLICT DO NOTHING"]
        for _ in range(dice.randint(1, 4)):
            columns = ", ".join(self.sort_key(name) for name in dice.sample(["c0", "c1", "c2", "c3"], dice.randint(1, 3)))
            rest.append(f"CREATE INDEX ON t ({columns}){dice.choice(['', '', '', ' WHERE c2 IS NOT NULL', ' WHERE id > 20'])}")
        dice.shuffle(rest)
        return ["DROP TABLE IF EXISTS t", f"CREATE TABLE t ({', '.join(parts)})", *rest]

    def sort_key(self, name: str) -> str:
        return name + self.dice.choice(["", "", "", " DESC", " DESC", " NULLS FIRST", " DESC NULLS LAST"])

    def value(self, name: str, is_valid: bool) -> str:
        if self.dice.random() < 0.1 and not (is_valid and name in self.primary_key):
            return self.dice.choice(["NULL", "DEFAULT"])
        return quote(self.dice.choice(PLAIN[self.types[name]]))

    def row(self, id_: int, is_valid: bool) -> str:
        return f"({id_}, {', '.join(self.value(name, is_valid) for name in self.types)})"

    def constant(self, name: str) -> str:
        """A literal or a parameter to compare a column with; for numbers, sometimes of another type."""
        dice, type_ = self.dice, self.types.get(name, "int4")
        if type_ in NUMBERS and dice.random() < 0.3:
            return Generator(dice, {}, is_total=type_ == "numeric").literal(dice.choice(NUMBERS if type_[:3] == "int" else NUMBERS[:3]))
        value = str(dice.randrange(60)) if name == "id" else dice.choice(PLAIN[type_])
        if dice.random() < 0.3:
            self.parameters.append(value)
            return f"${len(self.parameters)}"
        return quote(value)

    def term(self) -> str:
        dice = self.dice
        name = dice.choice(["id", "c0", "c1", "c1", "c2", "c3"])
        match dice.randrange(10):
            case 0 | 1:
                return f"({self.generator.expression('bool', 2)})"
            case 2:
                return f"{name} IS {dice.choice(['', 'NOT '])}NULL"
            case 3:
                return f"{name} {dice.choice(['IN', 'IN', 'NOT IN'])} ({', '.join(self.constant(name) for _ in range(3))})"
            case 4:
                return f"{name} BETWEEN {self.constant(name)} AND {self.constant(name)}"
            case 5:
                return f"{self.constant(name)} {dice.choice(['=', '<', '>='])} {name}"
            case _:
                return f"{name} {dice.choice(['=', '=', '<', '<=', '>', '>=', '<>'])} {self.constant(name)}"

    def condition(self) -> str:
        terms = [self.term() for _ in range(self.dice.choice([1, 1, 2, 2, 3]))]
        return self.dice.choice([" AND ", " AND ", " OR "]).join(terms)

    def aggregate(self) -> str:
        name, type_ = self.dice.choice([*self.types.items()])
        calls = ["count(*)", f"count({name})", f"count(DISTINCT {name})", "max(id)"]
        if type_ in NUMBERS:
            calls += [f"sum({name})", f"avg({name})", f"sum({name}) FILTER (WHERE id % 2 = 0)"] * 2
        if type_ not in ("bool", "bytea", "uuid", "jsonb"):
            calls += [f"min({name})", f"max({name})"] * 2
        if not type_.endswith("[]"):
            calls.append(f"array_agg({name} ORDER BY id)")
        return self.dice.choice(calls)

    def query(self) -> str:
        dice = self.dice
        source = "FROM t" + (f" WHERE {self.condition()}" if dice.random() < 0.85 else "")
        names = dice.sample([*self.types], dice.randint(1, 2))
        order = ", ".join(self.sort_key(name) for name in names)
        limit = dice.choice(["", " LIMIT 1", " LIMIT 5", " LIMIT 3 OFFSET 2", " OFFSET 10"])
        match dice.randrange(8):
            case 0:
                return f"SELECT {', '.join(self.aggregate() for _ in range(dice.randint(1, 3)))} {source}"
            case 1:
                having = dice.choice(["", " HAVING count(*) > 1"])
                return f"SELECT {', '.join(names)}, {self.aggregate()} {source} GROUP BY {', '.join(names)}{having}"
            case 2:
                return f"SELECT DISTINCT {', '.join(names)} {source} ORDER BY {order}{limit}"
            case 3:
                return f"SELECT id, {self.generator.expression(dice.choice([*PLAIN]), 2)} {source}"
            case 4:
                return f"SELECT * {source} ORDER BY {self.primary_key or 'id'}{limit}{dice.choice(['', ' FOR UPDATE'])}"
            case 5:
                return f"SELECT id {source} ORDER BY {', '.join(f'{name} DESC' for name in (self.primary_key or 'id').split(', '))}{limit}"
            case _:
                return f"SELECT * {source} ORDER BY {order}, {self.sort_key('id')}{limit}"

    def write(self) -> str:
        dice = self.dice
        returning = dice.choice(["", " RETURNING *", " RETURNING id, c2"])
        rows = ", ".join(self.row(dice.randrange(80), False) for _ in range(dice.randint(1, 3)))
        name = dice.choice([*self.types])
        match dice.randrange(7):
            case 0:
                return f"INSERT INTO t VALUES {rows}{returning}"
            case 1:
                return f"INSERT INTO t VALUES {rows} ON CONFLICT DO NOTHING{returning}"
            case 2:
                action = f"DO UPDATE SET {name} = excluded.{name}{dice.choice(['', ' WHERE t.c1 <> excluded.c1'])}"
                return f"INSERT INTO t VALUES {rows} ON CONFLICT (id) {action}{returning}"
            case 3:
                changes = f"{name} = {self.value(name, False)}, id = id + {dice.randrange(3)}"
                return f"UPDATE t SET {changes} WHERE id = {self.constant('id')}{returning}"
            case 4:
                return f"DELETE FROM t WHERE ({self.condition()}) AND id % 4 = {dice.randrange(4)}{returning}"
            case _:
                name = dice.choice([name for name in self.types if name not in self.unique and name not in self.primary_key])
                return f"UPDATE t SET {name} = {self.generator.expression(self.types[name], 1)} WHERE {self.condition()}{returning}"


class Pair:
    """A session on each server. If it `compares_violations`, errors of class 23 must also name the same constraint and key."""

    def __init__(self, reference: Session, subject: Session, compares_violations: bool = False) -> None:
        self.compares_violations = compares_violations
        self.sessions = reference, subject
        self.differences: list[str] = []
        self.history: list[str] = []
        self.errors = 0

    def agree(self, statement: str, *parameters: str) -> Result | None:
        """Returns the result if both servers give the same one."""
        results = [session.attempt(statement, *parameters) for session in self.sessions]
        if " ORDER BY " not in statement.replace("ORDER BY id)", ""):
            for result in results:
                result.rows.sort(key=repr)
        wanted, found = results
        texts = {it.message.split("\nCONTEXT")[0] for it in results if self.compares_violations and it.code.startswith("23")}
        if replace(wanted, message="") == replace(found, message="") and len(texts) <= 1:
            self.errors += bool(wanted.code)
            return wanted
        lines = [f"{statement};" + (f" with {parameters}" if parameters else "")]
        for session, result, other in zip(self.sessions, results, reversed(results)):
            own = replace(result, rows=[row for row in result.rows if row not in other.rows] or result.rows)
            columns = result.columns if result.columns != other.columns and not other.code else ""
            lines.append(f"  {session.server.name}: {result.tag} {columns} {own} {result.message}"[:500])
        self.differences.append("\n".join(self.history + lines))
        return None

    def change(self, statement: str, *parameters: str) -> Result | None:
        """Like `agree`, and remembers the statement for reports."""
        result = self.agree(statement, *parameters)
        if result and result.tag.split(" ")[0] in ("SET", "CREATE"):
            self.history.append(statement + ";")
        return result


def play_round(pair: Pair, seed: int) -> None:
    dice = random.Random(seed)
    pair.history = [f"-- round {seed}"]
    pair.change(f"SET TIME ZONE '{dice.choice(ZONES)}'")
    generator = Generator(dice, {}, is_total=False)
    for _ in range(CASES_PER_ROUND // 2):
        pair.agree(f"SELECT {generator.expression(dice.choice([*PLAIN, 'bool', 'int4', 'numeric', 'text']), dice.randint(1, 3))}")

    table = Table(dice)
    for statement in table.definition():
        result = pair.change(statement)
        if not result:
            return
        if result.code:
            raise Failed(f"round {seed}: {statement}: {result.message}")
    # Each statement has a savepoint, so that an error does not end the block.
    is_block = dice.random() < 0.5
    if is_block:
        pair.agree(f"BEGIN ISOLATION LEVEL {dice.choice(['READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE'])}")
    for _ in range(CASES_PER_ROUND // 2):
        table.parameters = []
        is_write = dice.random() < 0.35
        if is_block:
            pair.agree("SAVEPOINT p")
        result = pair.agree(table.write() if is_write else table.query(), *table.parameters)
        if is_block and (not result or result.code or dice.random() < 0.2):
            pair.agree("ROLLBACK TO p")
        if is_write and not (result and pair.agree("SELECT * FROM t")):
            break
    if is_block:
        pair.agree(dice.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
        pair.agree("SELECT * FROM t")


def check(reference: Server, subject: Server, cases: int, seed: int) -> str:
    for server in reference, subject:
        server.psql("CREATE DATABASE differential")
    with Session(reference, "differential") as first, Session(subject, "differential") as second:
        pair = Pair(first, second)
        for round_ in range(seed, seed + cases // CASES_PER_ROUND):
            play_round(pair, round_)
            if len(pair.differences) >= REPORTED_MAX:
                break
        errors = pair.errors
        pair.history = []
        pair.change(f"SET TIME ZONE '{ZONES[seed % len(ZONES)]}'")
        edges = edge_cases()
        edges = random.Random(seed).sample(edges, min(cases, len(edges)))
        for expression in edges:
            if len(pair.differences) < REPORTED_MAX:
                pair.agree(f"SELECT {expression}")
    if pair.differences:
        hint = f"to repeat a round: tests/interop/sql/run differential --cases {CASES_PER_ROUND} --seed ROUND"
        raise Failed("\n\n".join([*pair.differences, f"{len(pair.differences)} statements differ; {hint}"]))
    # A generator that produces mostly invalid statements would compare little.
    if errors > cases // 4:
        raise Failed(f"{errors} of {cases} cases are errors on both servers")
    return f"{cases} cases from seed {seed}, {errors} of them errors, and {len(edges)} casts and operators on edge values agree"
