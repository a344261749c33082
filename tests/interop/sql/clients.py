"""Runs each program of `drivers/` on both servers, and compares the outputs. All log in with a password, by SCRAM-SHA-256.

A program takes its connection from libpq's variables, gets an empty database, and prints what its driver returns. On Flotilla it runs
without TLS and with it. The newest psql also starts with TLS directly, and the newest pg_dump copies a database.
"""

import difflib
import os
import secrets
import shutil
import signal
import sys
from pathlib import Path

from servers import Failed, Member, Server, downloaded, expect, free_ports, output, program

DRIVERS = Path(__file__).with_name("drivers")


def build_pgx(work: Path) -> Path:
    module = shutil.copytree(downloaded("go"), work / "go")
    shutil.copy(DRIVERS / "pgx.go", module)
    if unformatted := output("gofmt", "-d", "pgx.go", cwd=module):
        raise Failed(unformatted)
    output("go", "build", "-o", "pgx", ".", cwd=module, env=os.environ | {"GOFLAGS": "-mod=mod"}, timeout=600)
    return module / "pgx"


def serve_tls(member: Member, work: Path) -> list[dict[str, str]]:
    """Restarts the member with two further ports, one shared and one only for SQL. Returns the variables that reach each."""
    certificate, key, (shared, only_sql) = work / "sql.crt", work / "sql.key", free_ports(2)
    names = ("-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1")
    output("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate, *names)
    member.stop(signal.SIGTERM)
    member.flags = [f"--listen-sql-urls=https://127.0.0.1:{only_sql}", f"--cert-file={certificate}", f"--key-file={key}"]
    member.listen_urls += f",https://127.0.0.1:{shared}"
    member.start()
    member.wait_until_ready()
    trust = {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": str(certificate), "NODE_EXTRA_CA_CERTS": str(certificate)}
    return [trust | {"PGPORT": str(port)} for port in (shared, only_sql)]


def check_newest_dump(env: dict[str, str], work: Path) -> None:
    psql = (downloaded("newest/bin/psql"), "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1")
    table = "CREATE TABLE boats (id serial PRIMARY KEY, name text UNIQUE); INSERT INTO boats (name) VALUES ('Ada'), ('Bo')"
    output(*psql, "-c", "CREATE DATABASE copy", "-c", table, "postgres", env=env)
    output(downloaded("newest/bin/pg_dump"), "--file", work / "newest.sql", "postgres", env=env)
    output(*psql, "--file", work / "newest.sql", "copy", env=env)
    expect("the copy", output(*psql, "-c", "INSERT INTO boats DEFAULT VALUES; TABLE boats", "copy", env=env).split(), ["1|Ada", "2|Bo", "3|"])


def check(reference: Server, subject: Member, work: Path) -> str:
    commands: dict[str, list[str | Path]] = {
        "psql": [program("psql"), "--no-psqlrc", "--echo-queries", "--file=psql.sql"],
        "newest_psql": [downloaded("newest/bin/psql"), "--no-psqlrc", "--echo-queries", "--file=psql.sql"],
        "psycopg2": [sys.executable, "with_psycopg2.py"],
        "psycopg3": [sys.executable, "with_psycopg3.py"],
        "asyncpg": [sys.executable, "with_asyncpg.py"],
        "pgx": [build_pgx(work)],
        "node": ["node", "pg.cjs"],
    }
    shared, only_sql = serve_tls(subject, work)
    direct = {"PGSSLNEGOTIATION": "direct"}
    # A password gets a SCRAM verifier only in a cluster that has had a database.
    subject.psql("CREATE DATABASE first")
    password = secrets.token_hex()
    login = {"PGUSER": "root", "PGPASSWORD": password}
    root = subject.client_environment | login
    reference.psql(f"CREATE ROLE root LOGIN SUPERUSER PASSWORD '{password}'")
    subject.post("/v3/auth/user/add", {"name": "root", "password": password})
    subject.post("/v3/auth/role/add", {"name": "root"})
    subject.post("/v3/auth/user/grant", {"user": "root", "role": "root"})
    subject.post("/v3/auth/enable", {})

    failures: list[str] = []
    lines = 0
    for name, command in commands.items():
        reference.psql(f"CREATE DATABASE {name}")
        own = login | {"PGDATABASE": name, "NODE_PATH": str(downloaded("node_modules")), "TZ": "UTC"}
        if name == "newest_psql":
            # Otherwise it would load Debian's libpq.
            own["LD_LIBRARY_PATH"] = ""
        wanted = output(*command, env=reference.client_environment | own, cwd=DRIVERS).splitlines()
        if wanted[-1:] != ["end"]:
            raise Failed(f"{name} did not reach its end on PostgreSQL:\n" + "\n".join(wanted[-20:]))
        for way in [{}, shared] + [only_sql, shared | direct, only_sql | direct] * (name == "newest_psql"):
            output(program("psql"), "--no-psqlrc", "-c", f"DROP DATABASE IF EXISTS {name}", "-c", f"CREATE DATABASE {name}", "postgres", env=root)
            try:
                found = output(*command, env=subject.client_environment | own | way, cwd=DRIVERS).splitlines()
            except Failed as error:
                found = str(error).splitlines()
            failures += difflib.unified_diff(wanted, found, f"{name} on PostgreSQL", f"{name} on Flotilla, with {way}", n=1, lineterm="")
        lines += len(wanted)
        reference.psql(f"DROP DATABASE {name} WITH (FORCE)")
    # Later checks compare the roles of the same PostgreSQL.
    reference.psql("DROP ROLE root")
    if failures:
        raise Failed("\n".join(failures))
    check_newest_dump(root | shared | {"LD_LIBRARY_PATH": ""}, work)
    return f"{', '.join(commands)} print the same {lines} lines on both servers, also over TLS"
