"""Runs the files of a sqllogictest corpus whose answers come from PostgreSQL. FLOTILLA_SQL_CORPUS names their folder."""

import gzip
import hashlib
import os
from pathlib import Path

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


def check(server: Server) -> str:
    files = sorted(Path(os.environ.get("FLOTILLA_SQL_CORPUS") or "/nonexistent").glob("*.slt.gz"))
    if not files:
        raise Failed("FLOTILLA_SQL_CORPUS must name a folder with files *.slt.gz; see docs/TESTING.md")
    queries = 0
    differences = []
    for path in files:
        server.psql("CREATE DATABASE corpus")
        with Session(server, "corpus") as session:
            for record in gzip.decompress(path.read_bytes()).decode().split("\n\n"):
                if lines := [line for line in record.splitlines() if line and not line.startswith(("#", "hash-threshold 12"))]:
                    queries += lines[0].startswith("query")
                    if found := difference(session, lines[0].split(), lines[1:]):
                        differences.append(f"{path.name}: {record}\nFlotilla: {found}")
        server.psql("DROP DATABASE corpus")
    if differences:
        raise Failed("\n\n".join([*differences[:10], f"{len(differences)} records differ"]))
    return f"{queries} queries of {len(files)} files have PostgreSQL's answers"
