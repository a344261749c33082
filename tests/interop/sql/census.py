"""The census: each function, operator, cast, type, setting, system relation and column of PostgreSQL works in Flotilla, or is in census.txt.

What is missing must fail with 0A000 and its name. The functions whose results depend only on their arguments must also give
PostgreSQL's results for sample values.
"""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg

from servers import ROOT, Failed, Server

Connection = psycopg.Connection[tuple[Any, ...]]

STANDS_FOR = {"anyenum": "mood", '"any"': "text", "cstring": "unknown", "record": "pair"}
STANDS_FOR |= dict.fromkeys(["anyelement", "anynonarray", "anycompatible"], "integer") | dict.fromkeys(["anyarray", "anycompatiblearray"], "integer[]")
SAMPLES = {"boolean": "true", "date": "'2024-02-29'", "interval": "'1 day 02:03'", "uuid": "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'", "mood": "'glad'"}
SAMPLES |= dict.fromkeys(["smallint", "integer", "bigint", "oid"], "2") | dict.fromkeys(["numeric", "real", "double precision"], "0.5")
SAMPLES |= dict.fromkeys(["text", "name", "bpchar", "character varying", "bytea", "tsvector", "tsquery", '"char"', "unknown"], "'1'")
SAMPLES |= dict.fromkeys(["timestamp with time zone", "timestamp without time zone"], "'2024-02-29 12:30'")
SAMPLES |= dict.fromkeys(["time with time zone", "time without time zone"], "'12:30+01'") | dict.fromkeys(['"bit"', "bit varying"], "'101'")
SAMPLES |= dict.fromkeys(["json", "jsonb"], """'{"1": [2, null]}'""") | dict.fromkeys(["inet", "cidr"], "'10.1.0.0/16'")
SAMPLES |= dict.fromkeys(["integer[]", "text[]"], "'{1,2}'")

FUNCTIONS = """
    SELECT nspname, proname, prokind, ARRAY(SELECT format_type(t, -1) FROM unnest(proargtypes[:pronargs - pronargdefaults - 1]) t), provariadic <> 0,
        prorettype = 'record'::regtype AND proargmodes IS NULL, provolatile = 'i', (SELECT aggnumdirectargs FROM pg_aggregate WHERE aggfnoid = p.oid AND aggkind <> 'n')
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace"""
OPERATORS = "SELECT oprname, ARRAY(SELECT format_type(t, -1) FROM unnest(ARRAY[oprleft, oprright]) t WHERE t <> 0) FROM pg_operator"
RELATIONS = """
    SELECT nspname || '.' || relname, array_agg(attname::text ORDER BY attnum)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid AND attnum > 0
    WHERE relkind IN ('r', 'v') GROUP BY 1"""
TYPES = "SELECT typname, nspname FROM pg_type JOIN pg_namespace n ON n.oid = typnamespace WHERE typrelid = 0 AND typname !~ '^_' AND nspname <> 'public'"


def outcome(connection: Connection, query: str) -> tuple[str, str]:
    """The SQLSTATE and the message, or an empty code and the rows."""
    try:
        result = connection.execute(query.encode(), prepare=False).pgresult
    except psycopg.Error as error:
        return error.sqlstate or "lost", str(error)
    assert result
    return "", repr([[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)])


class Census:
    def __init__(self, reference: Connection, subject: Connection) -> None:
        self.reference, self.subject = reference, subject
        self.problems: list[str] = []
        self.compared = 0

    def lacks(self, query: str, *names: str) -> bool:
        """Whether Flotilla refuses a query. Its error must then name one of these."""
        code, message = outcome(self.subject, query)
        if code and (code != "0A000" or not any(name.strip('"[]').lower() in message.lower() for name in names)):
            self.problems.append(f"{query} fails with {code}: {message.splitlines()[0]}")
        return bool(code)

    def cannot_plan(self, query: str, *names: str) -> bool:
        return self.lacks(f"PREPARE probe AS {query}; DEALLOCATE probe", *names)

    def functions(self) -> Iterator[str]:
        """A name stands for all its forms. Those that need a missing type are left out, because that type is listed."""
        forms: dict[str, dict[str, bool]] = {}
        for schema, name, kind, declared, is_variadic, is_record, is_immutable, direct in self.reference.execute(FUNCTIONS).fetchall():
            types = [STANDS_FOR.get(ty, ty) for ty in declared]
            if is_variadic:
                types = [*types[:-1], *(ty.removesuffix("[]") for ty in types[-1:])]
            if self.needs_missing_type(types):
                continue

            def query(values: list[str]) -> str:
                call = f'{schema}."{name}"({", ".join(values[:direct]) or "*" * (name == "count")})'
                call += f" WITHIN GROUP (ORDER BY {values[-1]})" if direct is not None else " OVER ()" * (kind == "w")
                return f"SELECT * FROM {call} t (a int)" if is_record and name.startswith("json") else f"SELECT {call}"

            is_missing = self.cannot_plan(query([f"NULL::{ty}" for ty in types]), name, "WITHIN GROUP")
            forms.setdefault(name, {})[f"{name}({','.join(declared).replace(' ', '_')})"] = is_missing
            if is_immutable and not is_missing and all(ty in SAMPLES for ty in types):
                self.compare(query([f"{SAMPLES[ty]}::{ty}" for ty in types]))
        for name, missing in forms.items():
            yield from [name] if all(missing.values()) else [form for form in missing if missing[form]]

    def compare(self, query: str) -> None:
        wanted, found = outcome(self.reference, query), outcome(self.subject, query)
        self.compared += 1
        if wanted != found and not (wanted[0] and found[0]) and found[0] != "0A000":
            self.problems.append(f"{query} gives {found} instead of {wanted}")

    def needs_missing_type(self, types: list[str]) -> bool:
        return any(outcome(self.subject, f"SELECT NULL::{ty}")[0] for ty in types)

    def operators(self) -> Iterator[str]:
        for name, declared in self.reference.execute(OPERATORS).fetchall():
            types = [STANDS_FOR.get(ty, ty) for ty in declared]
            values = [f"NULL::{ty}" for ty in types]
            if not self.needs_missing_type(types) and self.cannot_plan(" ".join(["SELECT", *values[:-1], name, values[-1]]), name):
                yield f"{name}({','.join(declared).replace(' ', '_')})"

    def casts(self) -> Iterator[str]:
        for source, target in self.reference.execute("SELECT format_type(castsource, -1), format_type(casttarget, -1) FROM pg_cast").fetchall():
            if not self.needs_missing_type([source, target]) and self.cannot_plan(f"SELECT NULL::{source}::{target}", source):
                yield f"{source}::{target}".replace(" ", "_")

    def types(self) -> Iterator[str]:
        for name, schema in self.reference.execute(TYPES).fetchall():
            if self.lacks(f'SELECT NULL::{schema}."{name}"', name):
                yield name

    def settings(self) -> Iterator[str]:
        # Minor releases of PostgreSQL add settings. They count once record-reference has recorded them.
        known = (ROOT / "kv-server/sql-types/src/catalogs/settings.txt").read_text().split()
        return (name for name in known if self.lacks(f"SHOW {name}", name))

    def relations(self) -> Iterator[str]:
        for name, columns in self.reference.execute(RELATIONS).fetchall():
            if self.lacks(f"TABLE {name}", name.split(".")[1]):
                yield name.removeprefix("pg_catalog.")
            elif (found := [column.name for column in self.subject.execute(f"TABLE {name} LIMIT 0".encode()).description or []]) != columns:
                self.problems.append(f"{name} has the columns {found} instead of {columns}")


def recorded() -> dict[tuple[str, str], str]:
    """The reason for each missing name, by its kind and name."""
    reasons: dict[tuple[str, str], str] = {}
    reason, kind = "", ""
    for line in (Path(__file__).parent / "census.txt").read_text().splitlines():
        if line.startswith("## "):
            reason = line[3:]
        elif line and not line.startswith("#"):
            words = line.split()
            kind = kind if line.startswith(" ") else words.pop(0).removesuffix(":")
            reasons |= {(kind, name): reason for name in words}
    return reasons


def check(reference: Server, subject: Server) -> str:
    def connect(server: Server) -> Connection:
        server.psql("CREATE DATABASE census")
        server.psql("CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE pair AS (a int, b text)", "census")
        return psycopg.connect(host="127.0.0.1", port=server.port, user="postgres", dbname="census", autocommit=True)

    with connect(reference) as theirs, connect(subject) as ours:
        census, reasons = Census(theirs, ours), recorded()
        kinds = [census.functions, census.operators, census.casts, census.types, census.settings, census.relations]
        missing = {(kind.__name__, name) for kind in kinds for name in kind()}
    census.problems += [f"missing, and not in census.txt: {kind} {name}" for kind, name in sorted(missing - reasons.keys())]
    census.problems += [f"in census.txt, but not missing: {kind} {name}" for kind, name in sorted(reasons.keys() - missing)]
    if census.problems:
        raise Failed("\n".join(census.problems))
    counts = "; ".join(f"{reason.split(':')[0]} {count}" for reason, count in Counter(reasons.values()).most_common())
    return f"{census.compared} calls give PostgreSQL's results; {len(missing)} names are missing: {counts}"
