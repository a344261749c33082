"""Runs the sqllogictest files in the folder FLOTILLA_SQL_CORPUS.

Files `*.slt.gz` have PostgreSQL's recorded answers. Files `*.test` are the originals, with SQLite's answers, so PostgreSQL runs them too.
"""

import gzip
import hashlib
import itertools
import os
from pathlib import Path

import rewrites
from servers import Failed, Server
from sessions import Result, Session

FLOATS = {700, 701}


def shown(value: str | None, oid: int) -> str:
    if value is None:
        return "NULL"
    return f"{float(value):.3f}".replace("-0.000", "0.000") if oid in FLOATS else value or "(empty)"


def answer(result: Result, order: str) -> list[str]:
    rows = [[shown(value, oid) for value, (_, oid) in zip(row, result.columns)] for row in result.rows]
    if order == "rowsort":
        rows.sort()
    values = [value for row in rows for value in row]
    if len(values) <= 12:
        return [" ".join(row) for row in rows]
    return [f"{len(values)} values hashing to {hashlib.md5(''.join(value + chr(10) for value in values).encode()).hexdigest()}"]


def difference(session: Session, head: list[str], lines: list[str]) -> str | None:
    end = lines.index("----") if "----" in lines else len(lines)
    result = session.attempt("\n".join(lines[:end]))
    if result.code:
        return result.message
    if head[0] == "statement":
        return None if head[1] == "ok" or result.tag.split()[-1] == head[2] else result.tag
    types = "".join("I" if oid in (20, 21, 23) else "R" if oid in FLOATS else "T" for _, oid in result.columns)
    found = answer(result, head[2])
    return None if (types, found) == (head[1], lines[end + 1 :]) else f"{types} {found}"


def live_difference(session: Session, reference: Session, lines: list[str]) -> str | None:
    statement = "\n".join(lines).split("\n----")[0]
    found, wanted = (result.code or answer(result, "rowsort") for result in (session.attempt(statement), reference.attempt(statement)))
    return None if found == wanted else f"{found}\nPostgreSQL: {wanted}"


def check(postgres: Server, server: Server, varies_rewrites: bool = False) -> str:
    folder = Path(os.environ.get("FLOTILLA_SQL_CORPUS") or "/nonexistent")
    files = sorted([*folder.glob("*.slt.gz"), *folder.glob("*.test")])
    if not files:
        raise Failed("FLOTILLA_SQL_CORPUS must name a folder with files *.test or *.slt.gz; docs/internals/testing.md says how to get them")
    queries = 0
    differences = []
    for path in files:
        is_recorded = path.suffix == ".gz"
        text = gzip.decompress(path.read_bytes()).decode() if is_recorded else path.read_text()
        postgres.psql("CREATE DATABASE corpus")
        server.psql("CREATE DATABASE corpus")
        with Session(server, "corpus") as session, Session(postgres, "corpus") as reference:
            for record in text.split("\n\n"):
                if lines := [line for line in record.splitlines() if line and not line.startswith(("#", "hash-threshold"))]:
                    head, body = lines[0].split(), lines[1:]
                    if head[0] not in ("statement", "query"):
                        raise Failed(f"{path.name}: records of the kind {head[0]!r} are not supported")
                    queries += head[0] == "query"
                    query = "\n".join(itertools.takewhile("----".__ne__, body))
                    varies = varies_rewrites and head[0] == "query" and not session.attempt(f"EXPLAIN {query}").code
                    for setting in itertools.chain([""], rewrites.each(session, query) if varies else []):
                        if found := difference(session, head, body) if is_recorded else live_difference(session, reference, body):
                            differences.append(f"{path.name}: {setting} {record}\nFlotilla: {found}")
        postgres.psql("DROP DATABASE corpus")
        server.psql("DROP DATABASE corpus")
    if differences:
        raise Failed("\n\n".join([*differences[:10], f"{len(differences)} records differ"]))
    return f"{queries} queries of {len(files)} files have PostgreSQL's answers" + " with each rewrite off" * varies_rewrites
