"""Tools that read the catalog, on both servers: psql's `\\d` family, pg_dump, JDBC's metadata and Alembic."""

import difflib
import re
from collections.abc import Callable
from pathlib import Path

from servers import APPLICATIONS, Failed, Server, application, output, program

RELATIONS = "customers billing.orders lines totals billing.large states customers_id_seq billing.numbers billing.unpaid lines_pkey".split()
COMMANDS = [
    *(f"\\d {name}" for name in RELATIONS),
    *(f"\\d+ {name}" for name in RELATIONS),
    *"\\d \\dt \\di \\dv \\ds \\dm \\dn \\dp \\dd \\dD \\dy \\dRp \\des \\deu \\db \\dn+ \\dc \\dX \\dP".split(),
    # Flotilla lacks `gtrgm`, the type of pg_trgm's GiST keys.
    "\\dT+ public.[^g]*",
    "\\dt billing.*",
    "\\df billing.*",
    "\\sv totals",
    "\\df+ blog.*",
    "\\sf blog.purge",
    "\\d blog.*",
]


def psql(server: Server, database: str, *arguments: str | Path) -> str:
    return output(program("psql"), "--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1", *arguments, database, env=server.client_environment)


def dump(server: Server, database: str) -> str:
    text = output(program("pg_dump"), database, env=server.client_environment)
    return re.sub(r"^(\\(un)?restrict|-- Dumped from) .*\n", "", text, flags=re.MULTILINE)


def expect_same(what: str, wanted: str, found: str) -> int:
    if lines := list(difflib.unified_diff(wanted.splitlines(), found.splitlines(), "PostgreSQL", "Flotilla", n=1, lineterm="")):
        raise Failed("\n".join([f"{what} differs:", *lines]))
    return len(wanted.splitlines())


def compare(servers: list[Server], what: str, run: Callable[[Server], str]) -> int:
    return expect_same(what, *map(run, servers))


def load_schema(servers: list[Server], database: str) -> None:
    for server in servers:
        server.psql(f"CREATE DATABASE {database}")
        psql(server, database, "--file", APPLICATIONS / "schema.sql")


def copy_database(source: Server, database: str, target: Server, name: str, work: Path) -> None:
    (work / "dump.sql").write_text(dump(source, database))
    target.psql(f"CREATE DATABASE {name}")
    psql(target, name, "--file", work / "dump.sql")


def check(reference: Server, subject: Server, work: Path) -> str:
    servers = [reference, subject]
    load_schema(servers, "shop")
    for server in servers:
        psql(server, "shop", "--file", APPLICATIONS / "routines.sql")
        psql(server, "shop", "--file", APPLICATIONS / "search.sql")
    # PostgreSQL has a second tablespace, which only its own catalogs use.
    commands = [command + " pg_default" * (command == "\\db") for command in COMMANDS]
    lines = sum(compare(servers, command, lambda server: psql(server, "shop", "--command", command)) for command in commands)
    wanted = dump(reference, "shop")
    expect_same("pg_dump", wanted, dump(subject, "shop"))
    copy_database(reference, "shop", subject, "arrived", work)
    copy_database(subject, "arrived", reference, "left_again", work)
    expect_same("a database that went to Flotilla and back", wanted, dump(reference, "left_again"))
    return f"psql prints the same {lines} lines, and pg_dump the same {len(wanted.splitlines())}, also after a load in each direction"


def check_roles(reference: Server, subject: Server, work: Path) -> str:
    """Each server loads the other's pg_dumpall of roles, privileges, domains and composite types."""
    servers = [reference, subject]

    def dump_all(server: Server) -> str:
        others = psql(server, "postgres", "-Atc", "SELECT datname FROM pg_database WHERE datname <> 'harbour'").split()
        text = output(program("pg_dumpall"), *(f"--exclude-database={name}" for name in others), env=server.client_environment)
        return re.sub(r"^(\\(un)?restrict|-- Dumped from|(CREATE|ALTER) ROLE postgres)\b.*\n", "", text, flags=re.MULTILINE)

    def canonical(text: str) -> str:
        # Salts are random, and memberships and settings come in the order of oids.
        return "\n".join(sorted(re.sub(r"SCRAM-SHA-256\$[^']*", "", text).splitlines()))

    def remove(server: Server) -> None:
        server.psql("DROP DATABASE harbour")
        server.psql("DROP ROLE master, pilot, crew")

    for server in servers:
        output(program("createuser"), "--createdb", "master", env=server.client_environment)
        output(program("createdb"), "--owner=master", "harbour", env=server.client_environment)
        psql(server, "harbour", "--file", APPLICATIONS / "roles.sql")
    for command in ["\\du+", "\\dp", "\\ddp", "\\drds", "\\dn+", "\\dD+", "\\dT", "\\d", "\\d berth", "\\d ships", "\\l harbour"]:
        compare(servers, command, lambda server: psql(server, "harbour", "--command", command))
    dumps = [dump_all(server) for server in servers]
    lines = expect_same("pg_dumpall", *map(canonical, dumps))
    for server, text in zip(servers, reversed(dumps)):
        remove(server)
        (work / "all.sql").write_text(text)
        psql(server, "postgres", "--file", work / "all.sql")
        expect_same("a loaded pg_dumpall", canonical(text), canonical(dump_all(server)))
        remove(server)
    return f"pg_dumpall prints the same {lines} lines, also after a load in each direction"


def check_libraries(reference: Server, subject: Server) -> str:
    servers = [reference, subject]
    load_schema(servers, "jdbc")

    def jdbc(server: Server) -> str:
        url = f"jdbc:postgresql://127.0.0.1:{server.port}/jdbc?user=postgres"
        return output("java", "-cp", application("jdbc/usr/share/java/postgresql.jar"), APPLICATIONS / "Metadata.java", url)

    def alembic(server: Server) -> str:
        server.psql("CREATE DATABASE alembic")
        return output(application("venv/bin/python"), APPLICATIONS / "with_alembic.py", env=server.client_environment | {"PGDATABASE": "alembic"})

    compare(servers, "Alembic", alembic)
    return f"JDBC prints the same {compare(servers, 'JDBC', jdbc)} lines; Alembic finds no difference in an unchanged schema"
