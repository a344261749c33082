"""Compares seeded graphs of foreign keys: mixed actions, deferral, `MATCH FULL`, self references, cycles, triggers and key types.

Both servers must give the same errors, with the same constraint and key, and the same rows. Triggers log what they see, so their order counts.
That order depends on the order in which a statement finds its rows. Flotilla reads by primary key. PostgreSQL gets indexes, and settings,
with which it does the same.
"""

import random
from dataclasses import dataclass, field

from differential import REPORTED_MAX, Pair
from servers import Failed, Server
from sessions import Session

TRANSACTIONS_PER_GRAPH = 12
# PostgreSQL's session keeps the plans of dropped keys, and becomes slower with each.
GRAPHS_PER_SESSION = 50
NAME_LENGTHS = "SELECT DISTINCT length(tgname) FROM pg_trigger WHERE tgname LIKE 'RI%'"
# Pairs of a parent's type and those of its children.
FAMILIES: list[dict[str, list[str]]] = [
    {"int4": ["int4"]},
    {type_: ["int2", "int4", "int8"] for type_ in ("int2", "int4", "int8")},
    {"numeric": ["numeric", "int4"], "numeric(6, 1)": ["numeric", "int8"], "float8": ["float4", "numeric"], "float4": ["int4", "numeric"]},
    {type_: ["text", "varchar(9)", "char(5)"] for type_ in ("text", "varchar(9)", "char(4)")},
    {"date": ["date"], "timestamp": ["date", "timestamp"]},
]
ACTIONS = ["CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION"]
TIMINGS = ["", "", "", " DEFERRABLE", " DEFERRABLE INITIALLY DEFERRED"]


@dataclass
class Table:
    """Its key is `k`, or `k, j`. `id` is unique too, and no statement changes it."""

    name: str
    type_: str
    key: list[str]
    primary_key: list[str]
    columns: dict[str, str] = field(default_factory=dict)


class Graph:
    def __init__(self, dice: random.Random) -> None:
        self.dice = dice
        self.family = dice.choice([FAMILIES[0], *FAMILIES])
        self.rows = dice.choice([3, 6, 6, 12, 30])
        self.next_id = 100
        self.tables: list[Table] = []
        for number in range(dice.randint(1, 5)):
            key = dice.choice([["k"], ["k"], ["k"], ["k", "j"]])
            table = Table(f"t{number}", dice.choice([*self.family]), key, dice.choice([key, ["id"]]))
            table.columns = {"id": "int4", "k": table.type_, "j": "int4", "v": "int4"}
            self.tables.append(table)
        self.weights = dice.choice([[1, 1, 1, 1, 1], [8, 3, 1, 1, 2], [4, 4, 1, 0, 0], [1, 0, 0, 0, 0]])
        self.deferrable: list[str] = []
        self.for_reference: list[str] = []

    def literal(self, type_: str, number: int, is_varied: bool = False) -> str:
        """The value with a number. A variation is equal to it in some types."""
        if type_ in ("date", "timestamp"):
            return f"'{2000 + number}-01-01'"
        if type_ in FAMILIES[3]["text"] + [*FAMILIES[3]]:
            return f"'{number:02}{' ' * is_varied}'"
        return f"{number}{'.0' * is_varied}"

    def value(self, type_: str, beyond: int = 2) -> str:
        return self.literal(type_, self.dice.randint(1, self.rows + beyond), self.dice.random() < 0.15)

    def foreign_key(self, child: Table, number: int) -> list[str]:
        """Adds columns, fills them, and constrains them."""
        dice, name = self.dice, f"{child.name}_{number}"
        parent = dice.choice(self.tables if dice.random() < 0.3 else self.tables[: max(self.tables.index(child), 1)])
        statements, columns, is_valid = [], [f"f{number}", f"g{number}"][: len(parent.key)], dice.random() < 0.93
        if dice.random() < 0.15 and child.key == parent.key and child.type_ == parent.type_:
            columns = child.key
        else:
            type_ = dice.choice(self.family[parent.type_])
            child.columns |= dict(zip(columns, [type_, "int4"]))
            default = dice.choice(["", f" DEFAULT {self.value(type_, 1)}"])
            statements += [f"ALTER TABLE {child.name} ADD {column} {child.columns[column]}{own}" for column, own in zip(columns, [default, " DEFAULT 1"])]
            # Parents with similar numbers make it likely that two paths reach one row.
            numbers = [dice.choice([row, row, (row + 1) // 2, dice.randint(1, self.rows + (not is_valid))]) for row in range(1, self.rows + 1)]
            values = ", ".join(self.literal(type_, it, parent.type_ == "char(4)" and dice.random() < 0.5) for it in numbers)
            statements.append(f"UPDATE {child.name} SET {columns[0]} = (ARRAY[{values}]::{type_}[])[id]")
            if dice.random() < 0.15:
                statements.append(f"ALTER TABLE {child.name} ALTER {columns[0]} SET NOT NULL")
            if dice.random() < 0.5:
                statements.append(f"CREATE INDEX ON {child.name} ({', '.join(columns + child.primary_key)})")
            is_compared = type_ == parent.type_ or parent.type_ in ("int2", "int4", "int8", "timestamp") or type_ == "float4"
            cast = {"char(4)": "bpchar", "varchar(9)": "text", "numeric(6, 1)": "numeric"}.get(parent.type_, parent.type_)
            first = columns[0] if is_compared else f"({columns[0]}::{cast})"
            self.for_reference.append(f"CREATE INDEX ON {child.name} ({', '.join([first, *columns[1:], *child.primary_key])})")
        timing, (on_delete, on_update) = dice.choice(TIMINGS), dice.choices(ACTIONS, self.weights, k=2)
        self.deferrable += [name] * bool(timing)
        statements.append(
            f"ALTER TABLE {child.name} ADD CONSTRAINT {name} FOREIGN KEY ({', '.join(columns)}) REFERENCES {parent.name} ({', '.join(parent.key)})"
            f"{dice.choice(['', ' MATCH FULL'])} ON DELETE {on_delete} ON UPDATE {on_update}{timing}{' NOT VALID' * (not is_valid)}"
        )
        return statements

    def trigger(self, number: int) -> list[str]:
        dice, table = self.dice, self.dice.choice(self.tables)
        # PostgreSQL's own triggers have names that start with RI and Unique.
        name, event = f'"{dice.choice("ASz")}{number}"', dice.choice(["DELETE", "UPDATE", "INSERT OR UPDATE OR DELETE"])
        state = " || ' ' || ".join(f"(SELECT coalesce(sum(hashtext(r::text) % 1000), 0) FROM {it.name} r)" for it in self.tables)

        def log(what: str) -> str:
            return f"INSERT INTO log SELECT count(*), concat_ws(' ', TG_NAME, TG_OP, {what}, {state}) FROM log;"

        create, rest, body = f"TRIGGER {name} AFTER", "FOR EACH ROW", log("OLD, NEW")
        match dice.randrange(12):
            case 10 | 11:
                # It reads no other table, so Flotilla may fire later checks and actions first.
                body = "INSERT INTO log SELECT count(*), concat_ws(' ', TG_NAME, TG_OP, OLD, NEW) FROM log;"
            case 0:
                create = f"TRIGGER {name} BEFORE"
            case 1:
                create, body = f"TRIGGER {name} BEFORE", "IF TG_OP = 'UPDATE' THEN NEW.v := hashtext(OLD::text) % 100; END IF;"
            case 2:
                create, body = f"TRIGGER {name} BEFORE", "IF OLD.id % 5 = 0 THEN RETURN NULL; END IF;"
            case 3:
                create, rest, body = f"TRIGGER {name} {dice.choice(['BEFORE', 'AFTER'])}", "FOR EACH STATEMENT", log("TG_WHEN")
            case 4:
                event, rest = dice.choice(["DELETE", "UPDATE"]), f"REFERENCING OLD TABLE AS gone FOR EACH {dice.choice(['ROW', 'STATEMENT'])}"
                body = log("(SELECT array_agg(id ORDER BY id) FROM gone)")
            case 5:
                create, rest = f"CONSTRAINT TRIGGER {name} AFTER", f"{dice.choice(TIMINGS[2:])} FOR EACH ROW"
            case 6:
                body += f" IF (SELECT count(*) FROM log) < 5 THEN {self.write()}; END IF;"
        return [
            f"CREATE FUNCTION f{number}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body} IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; RETURN NEW; END $$",
            f"CREATE {create} {event} ON {table.name} {rest} EXECUTE FUNCTION f{number}()",
        ]

    def definition(self) -> list[str]:
        dice, statements = self.dice, ["CREATE TABLE log (n int8, entry text)"]
        for table in self.tables:
            unique = f", UNIQUE ({', '.join(table.key)})" * (table.key != table.primary_key)
            columns = ", ".join(f"{name} {type_}" for name, type_ in table.columns.items())
            rows = ", ".join(f"({row}, {self.literal(table.type_, row)}, 1, 0)" for row in range(1, self.rows + 1))
            statements.append(f"CREATE TABLE {table.name} ({columns}, PRIMARY KEY ({', '.join(table.primary_key)}){unique})")
            statements.append(f"INSERT INTO {table.name} VALUES {rows}")
        children = [table for table in self.tables for _ in range(dice.randint(table != self.tables[0] or len(self.tables) == 1, 3))]
        dice.shuffle(children)
        for number, child in enumerate(children):
            statements += self.foreign_key(child, number)
        for number in range(dice.choice([0, 0, 1, 1, 2, 5])):
            statements += self.trigger(number)
        return statements

    def condition(self, table: Table) -> str:
        column, low = table.primary_key[0], self.dice.randint(1, self.rows)
        high = low + self.dice.choice([0, 1, 2, self.rows])
        return f"{column} BETWEEN {self.literal(table.columns[column], low)} AND {self.literal(table.columns[column], high)}"

    def column_value(self, table: Table, column: str) -> str:
        if column not in table.primary_key and self.dice.random() < 0.15:
            return "NULL"
        return self.dice.choice("11112") if column[0] in "jg" else self.value(table.columns[column], 1 + 4 * (column == "k"))

    def write(self) -> str:
        dice, table = self.dice, self.dice.choice([self.tables[0], *self.tables])
        others = [column for column in table.columns if column != "id"]
        match dice.randrange(9):
            case 0 | 1 | 2:
                return f"DELETE FROM {table.name} WHERE {self.condition(table)}"
            case 3 | 4:
                shift = dice.choice([-1, 1, 40, 40])
                keys = ", ".join(self.literal(table.type_, row + shift, dice.random() < 0.1) for row in range(1, self.rows + 1))
                return f"UPDATE {table.name} SET k = coalesce((ARRAY[{keys}]::{table.type_}[])[id], k) WHERE {self.condition(table)}"
            case 5 | 6:
                changes = ", ".join(f"{it} = {self.column_value(table, it)}" for it in dice.sample(others, dice.randint(1, 2)))
                return f"UPDATE {table.name} SET {changes} WHERE {self.condition(table)}"
            case _:
                rows = []
                for self.next_id in range(self.next_id + 1, self.next_id + dice.randint(2, 3)):
                    rows.append(f"({self.next_id}, {', '.join(self.column_value(table, it) for it in others)})")
                conflict = dice.choice(["", " ON CONFLICT DO NOTHING", f" ON CONFLICT ({', '.join(table.key)}) DO UPDATE SET k = {self.value(table.type_, 9)}"])
                return f"INSERT INTO {table.name} (id, {', '.join(others)}) VALUES {', '.join(rows)}{conflict}"

    def transaction(self) -> list[str]:
        dice = self.dice
        if dice.random() < 0.1:
            return [self.write()]
        statements = [f"BEGIN ISOLATION LEVEL {dice.choice(['READ COMMITTED', 'READ COMMITTED', 'REPEATABLE READ'])}"]
        for _ in range(dice.randint(1, 4)):
            if dice.random() < 0.2:
                statements.append(f"SET CONSTRAINTS {dice.choice(['ALL', *self.deferrable])} {dice.choice(['DEFERRED', 'DEFERRED', 'IMMEDIATE'])}")
            statements += ["SAVEPOINT s", self.write()] + ["ROLLBACK TO s"] * (dice.random() < 0.1)
        return statements + (["COMMIT"] if dice.random() < 0.15 else ["SET CONSTRAINTS ALL IMMEDIATE", "ROLLBACK"])

    def contents(self) -> str:
        return " UNION ALL ".join(f"SELECT '{name}', r::text FROM {name} r" for name in ["log", *(table.name for table in self.tables)])


def play_graph(pair: Pair, seed: int) -> int:
    """Returns the number of writes that succeeded."""
    graph, reference, written = Graph(random.Random(seed)), pair.sessions[0], 0
    pair.history = [f"-- graph {seed}"]
    for statement in ["DROP SCHEMA public CASCADE", "CREATE SCHEMA public", *graph.definition()]:
        result = pair.agree(statement)
        pair.history.append(statement + ";")
        if not result:
            return 0
        if result.code:
            raise Failed(f"graph {seed}: {statement}: {result.message}")
    # PostgreSQL fires the triggers of keys by name, and their names end in an OID: 100000 comes before 99999.
    if reference.run(NAME_LENGTHS).rows[1:]:
        return play_graph(pair, seed)
    for statement in graph.for_reference:
        reference.run(statement)
    for _ in range(TRANSACTIONS_PER_GRAPH):
        kept, statements = len(pair.history), graph.transaction()
        for statement in statements:
            result = pair.agree(statement)
            pair.history.append(statement + ";")
            if result and result.code and statement != "COMMIT" and "SAVEPOINT s;" in pair.history[kept:]:
                pair.history.append("ROLLBACK TO s;")
                result = pair.agree("ROLLBACK TO s")
            elif result and statement.startswith(("INSERT", "UPDATE", "DELETE", "SET", "COMMIT")):
                written += result.tag[-1:].isdigit() and not result.tag.endswith(" 0")
                result = pair.agree(graph.contents())
            if not result:
                for session in pair.sessions:
                    session.attempt("ROLLBACK")
                return written
        if statements[-1] == "ROLLBACK":
            del pair.history[kept:]
    return written


def check(reference: Server, subject: Server, graphs: int, seed: int) -> str:
    for server in reference, subject:
        server.psql("CREATE DATABASE keys")
    with Session(subject, "keys") as second:
        pair, written = Pair(second, second, compares_violations=True), 0
        for start in range(0, graphs, GRAPHS_PER_SESSION):
            with Session(reference, "keys") as first:
                first.run("VACUUM")
                first.run("SET enable_seqscan = off; SET enable_bitmapscan = off")
                pair.sessions = first, second
                for graph in range(seed, seed + graphs)[start : start + GRAPHS_PER_SESSION]:
                    if len(pair.differences) < REPORTED_MAX:
                        written += play_graph(pair, graph)
    if pair.differences:
        hint = "to repeat one: tests/interop/sql/run keys --graphs 1 --seed GRAPH"
        raise Failed("\n\n".join([*pair.differences, f"{len(pair.differences)} graphs differ; {hint}"]))
    if written < graphs:
        raise Failed(f"only {written} writes to {graphs} graphs succeeded")
    return f"{graphs} graphs from seed {seed} agree: {written} writes changed rows, and {pair.errors} statements failed alike"
