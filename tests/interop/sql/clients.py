"""Runs each program of `drivers/` on both servers, and compares the outputs. All log in with a password, by SCRAM-SHA-256.

A program takes its connection from libpq's variables, gets an empty database, and prints what its driver returns.
"""

import difflib
import os
import secrets
import shutil
import sys
from pathlib import Path

from servers import Failed, Member, Server, downloaded, output, program

DRIVERS = Path(__file__).with_name("drivers")


def build_pgx(work: Path) -> Path:
    module = shutil.copytree(downloaded("go"), work / "go")
    shutil.copy(DRIVERS / "pgx.go", module)
    if unformatted := output("gofmt", "-d", "pgx.go", cwd=module):
        raise Failed(unformatted)
    output("go", "build", "-o", "pgx", ".", cwd=module, env=os.environ | {"GOFLAGS": "-mod=mod"}, timeout=600)
    return module / "pgx"


def check(reference: Server, subject: Member, work: Path) -> str:
    commands: dict[str, list[str | Path]] = {
        "psql": [program("psql"), "--no-psqlrc", "--echo-queries", "--file=psql.sql"],
        "psycopg2": [sys.executable, "with_psycopg2.py"],
        "psycopg3": [sys.executable, "with_psycopg3.py"],
        "asyncpg": [sys.executable, "with_asyncpg.py"],
        "pgx": [build_pgx(work)],
        "node": ["node", "pg.cjs"],
    }
    for name in commands:
        for server in reference, subject:
            server.psql(f"CREATE DATABASE {name}")
    password = secrets.token_hex()
    reference.psql(f"CREATE ROLE root LOGIN SUPERUSER PASSWORD '{password}'")
    subject.post("/v3/auth/user/add", {"name": "root", "password": password})
    subject.post("/v3/auth/role/add", {"name": "root"})
    subject.post("/v3/auth/user/grant", {"user": "root", "role": "root"})
    subject.post("/v3/auth/enable", {})

    failures: list[str] = []
    lines = 0
    for name, command in commands.items():
        own = {"PGUSER": "root", "PGPASSWORD": password, "PGDATABASE": name, "NODE_PATH": str(downloaded("node_modules")), "TZ": "UTC"}
        wanted = output(*command, env=reference.client_environment | own, cwd=DRIVERS).splitlines()
        if wanted[-1:] != ["end"]:
            raise Failed(f"{name} did not reach its end on PostgreSQL:\n" + "\n".join(wanted[-20:]))
        try:
            found = output(*command, env=subject.client_environment | own, cwd=DRIVERS).splitlines()
        except Failed as error:
            found = str(error).splitlines()
        failures += difflib.unified_diff(wanted, found, f"{name} on PostgreSQL", f"{name} on Flotilla", n=1, lineterm="")
        lines += len(wanted)
        reference.psql(f"DROP DATABASE {name} WITH (FORCE)")
    # Later checks compare the roles of the same PostgreSQL.
    reference.psql("DROP ROLE root")
    if failures:
        raise Failed("\n".join(failures))
    return f"{', '.join(commands)} print the same {lines} lines on both servers"
