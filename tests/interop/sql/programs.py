"""Runs unmodified programs on both servers, and compares their output and the schemas that they leave.

PROGRAMS can list the names of those to run.
"""

import os
import shutil
import sys
from pathlib import Path

from catalogs import compare
from servers import APPLICATIONS, DEADLINE, Failed, Server, downloaded, free_ports, output, program

UTILITIES = """
psql -Xq -v ON_ERROR_STOP=1 -f "$0" -c '\\dx'
reindexdb
reindexdb --concurrently --table=customers
createdb --maintenance-db=template1 --template=utilities copied
psql -Xq -c 'ALTER DATABASE copied RENAME TO renamed'
psql -Xq -c 'TABLE totals ORDER BY 1' renamed
pg_dumpall --file=all.sql
grep -c 'CREATE DATABASE renamed' all.sql
"""


def run(server: Server, name: str, command: list[str | Path], home: Path) -> str:
    server.psql(f"CREATE DATABASE {name}" + " TEMPLATE template0 LOCALE 'C'" * (name == "synapse"))
    work = server.directory / name
    work.mkdir()
    (work / "node_modules").symlink_to(home / "node_modules")
    for script in APPLICATIONS.glob("*.cjs"):
        shutil.copy(script, work)
    env = server.client_environment | {"PGDATABASE": name, "HOME": str(work), "REDGATE_DISABLE_TELEMETRY": "true", "DO_NOT_TRACK": "1"}
    env["PATH"] = f"{program('psql').parent}:{home / name}/bin:{home}/node/bin:{home}/debian/usr/bin:{home}/debian/usr/sbin:{env['PATH']}"
    env["LD_LIBRARY_PATH"] += "".join(f":{path}" for path in home.glob("debian/usr/lib/*-linux-*"))
    printed = output(*command, env=env, cwd=work, timeout=5 * DEADLINE)
    return printed + output(program("pg_dump"), "--schema-only", "--restrict-key=k", env=env).partition("-- Dumped by")[2]


def through_wrapper(local: Server, remote: Server) -> str:
    """postgres_fdw changes rows by their `ctid` if the remote server cannot evaluate the condition."""
    name = f"wrapped_{remote.name}"
    remote.psql("CREATE TABLE wrapped AS SELECT n % 150 AS n FROM generate_series(1, 300) n")
    return local.psql(
        f"""CREATE EXTENSION postgres_fdw;
        CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{remote.port}', dbname 'postgres');
        CREATE USER MAPPING FOR postgres SERVER s OPTIONS (user 'postgres');
        CREATE SCHEMA {name}; SET search_path = {name}; SET client_min_messages = error;
        IMPORT FOREIGN SCHEMA public LIMIT TO (wrapped) FROM SERVER s INTO {name};
        UPDATE wrapped SET n = n + 1 WHERE n + random() < 70; DELETE FROM wrapped WHERE n + random() < 9;
        SELECT count(*), sum(n) FROM wrapped; DROP EXTENSION postgres_fdw CASCADE"""
    )


def service(name: str) -> list[str | Path]:
    return [sys.executable, "-B", Path(__file__).with_name("services.py"), name, str(free_ports(1)[0])]


def compare_all(reference: Server, subject: Server, home: Path, commands: dict[str, list[str | Path]]) -> str:
    names = os.environ.get("PROGRAMS", "").split() or list(commands)
    lines, failures = 0, []
    for name in names:
        try:
            lines += compare([reference, subject], name, lambda server: run(server, name, commands[name], home))
        except Failed as error:
            failures.append(str(error))
    if failures:
        raise Failed("\n".join(failures))
    return f"{', '.join(names)} print the same {lines} lines"


def check(reference: Server, subject: Server) -> str:
    home, schema = downloaded("").parent / "programs", APPLICATIONS / "schema.sql"
    commands: dict[str, list[str | Path]] = {
        "flyway": ["java", "-XX:TieredStopAtLevel=1", "-cp", home / "flyway/*", APPLICATIONS / "WithFlyway.java", schema],
        "adbc": [home / "venv/bin/python", APPLICATIONS / "with_adbc.py"],
        "rails": ["ruby", APPLICATIONS / "with_rails.rb"],
        "drizzle": ["node", "with_drizzle.cjs"],
        "utilities": ["sh", "-ec", UTILITIES, schema],
        "sequelize": ["node", "with_sequelize.cjs"],
        "wagtail": [home / "wagtail/bin/python", APPLICATIONS / "with_wagtail.py"],
    }
    commands |= {name: service(name) for name in ("synapse", "prefect", "airflow", "pooler", "exporter")}
    summary = compare_all(reference, subject, home, commands)
    compare([reference, subject], "postgres_fdw", lambda server: through_wrapper(reference, server))
    return f"{summary}, and postgres_fdw agrees"


def check_tools(reference: Server, subject: Server) -> str:
    home = downloaded("").parent / "tools"
    commands: dict[str, list[str | Path]] = {
        "keycloak": service("keycloak"),
        "prisma": ["node", "with_prisma.cjs"],
        "graphile": ["node", "with_graphile.cjs"],
        "dbt": ["python", APPLICATIONS / "with_dbt.py"],
        "langgraph": ["python", APPLICATIONS / "with_langgraph.py"],
    }
    return compare_all(reference, subject, home, commands)
