"""The works `everyday`, `analytic` and `tables` of benches/sql-compare: the processor time of single statements."""

import argparse
import re
import statistics
import subprocess
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from servers import DEADLINE, Failed, Server, program
from wire import Client, fields

# A round runs a query with this many sets of parameters, or with as many as take this time.
RUNS_MAX = 100
ROUND_SECONDS = 0.03


@dataclass
class Query:
    name: str
    protocol: str
    parameters: str
    text: str

    def is_ordered(self) -> bool:
        outer, count = self.text, 1
        while count:
            outer, count = re.subn(r"\([^()]*\)", "", outer)
        return "ORDER" in outer


def source(name: str, size: int) -> str:
    """A file of this folder without its first paragraph."""
    return Path(__file__).with_name(f"{name}.sql").read_text().replace(":size", str(size)).partition("\n\n")[2]


def read_queries(suite: str, size: int) -> list[Query]:
    return [Query(*found) for found in re.findall(r"^-- (\S+) (\w+):? ?(.*)\n((?:.+\n)+)", source(suite, size), re.MULTILINE)]


def load(suite: str, size: int, ours: Server, theirs: Server) -> None:
    """Fills each server, unless it has the same data from an earlier run."""
    script = source(f"{suite}-data", size)
    for server in theirs, ours:
        marker = server.directory / "loaded.sql"
        with closing(Client(server)) as client:
            if not marker.exists() or marker.read_text() != script:
                marker.unlink(missing_ok=True)
                client.run("DROP SCHEMA public CASCADE; CREATE SCHEMA public" + "; SELECT setseed(0)" * (server is theirs))
                for statement in script.split(";\n")[:-1]:
                    if server is ours and statement.startswith("INSERT"):
                        copy(statement.split()[2], theirs, ours)
                    else:
                        client.run(statement)
                client.run("VACUUM ANALYZE")
                marker.write_text(script)


def copy(table: str, origin: Server, target: Server) -> None:
    psql = [str(program("psql")), "--no-psqlrc", "--quiet", "--command"]
    with subprocess.Popen([*psql, f"COPY {table} TO STDOUT"], env=origin.client_environment, stdout=subprocess.PIPE) as reader:
        writer = subprocess.run([*psql, f"COPY {table} FROM STDIN"], env=target.client_environment, stdin=reader.stdout)
    if reader.returncode or writer.returncode:
        raise Failed(f"copying {table} failed")


class Timed(Client):
    """A session with the processor clock of PostgreSQL's backend, or of all of Flotilla's threads."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        assert server.process
        pid = int(self.table("SELECT pg_backend_pid()")[0][0]) if server.name == "postgresql" else server.process.pid
        self.clock = ~pid << 3 | 2  # What clock_getcpuclockid returns on Linux.
        self.run(f"SET statement_timeout = '{DEADLINE}s'")

    def seconds(self) -> float:
        # The kernel counts the time of a running thread only at its next tick, or when it sleeps.
        time.sleep(0.001)
        return time.clock_gettime(self.clock)

    def answer(self, query: Query, values: Sequence[str]) -> tuple[list[bytes], bytes]:
        if writes := query.text.startswith(("UPDATE", "DELETE")):
            self.run("BEGIN")
        try:
            return self.run(query.text, values, query.protocol), self.tag
        finally:
            if writes:
                self.run("ROLLBACK")


def run_round(query: Query, runs: list[list[str]], clients: list[Timed]) -> list[float]:
    """The seconds per run on each server. Fails if the answers differ."""
    seconds, answers = [], []
    for client in clients:
        before = client.seconds()
        answers.append([client.answer(query, values) for values in runs])
        seconds.append((client.seconds() - before) / len(runs))
    is_ordered = query.is_ordered()
    for values, (ours, our_tag), (theirs, their_tag) in zip(runs, *answers):
        pairs = zip(ours, theirs) if is_ordered else zip(sorted(ours), sorted(theirs))
        if (differing := [(fields(a), fields(b)) for a, b in pairs if a != b]) or our_tag != their_tag:
            raise Failed(f"the answers differ for {values}: {our_tag!r} and {their_tag!r}; {differing[:1]}")
    return seconds


def measure(query: Query, clients: list[Timed], options: argparse.Namespace) -> list[float]:
    runs = clients[1].table(f"SELECT {query.parameters} FROM generate_series({RUNS_MAX}, 1, -1) n")
    # The first two runs fill the caches, and show how many fit into a round.
    if (slowest := max(run_round(query, runs[:1], clients))) < ROUND_SECONDS:
        slowest = max(run_round(query, runs[:1], clients))
    runs = runs[: max(1, int(ROUND_SECONDS / max(slowest, 1e-6)))]
    rounds = [run_round(query, runs, clients) for _ in range(options.rounds)]
    for client in clients if options.explain else []:
        client.run("BEGIN")
        print(f"-- {client.server.name}", *(line for (line,) in client.table(f"EXPLAIN ANALYZE {query.text}", runs[0])), sep="\n")
        client.run("ROLLBACK")
    return [statistics.median(seconds) for seconds in zip(*rounds)]


def compare(suite: str, size: int, ours: Server, theirs: Server, options: argparse.Namespace) -> None:
    ratios, failed = {}, []
    with closing(Timed(ours)) as first, closing(Timed(theirs)) as second:
        for query in read_queries(suite, size):
            if not re.search(options.only, query.name):
                continue
            try:
                our, their = measure(query, [first, second], options)
                ratios[query.name] = our / their
                print(f"{suite:16} {query.name + ', ms':29} {1000 * our:10.3f} {1000 * their:11.3f} {our / their:6.2f}", flush=True)
            except Failed as error:
                failed.append(query.name)
                print(f"{suite:16} {query.name}: {error}", flush=True)
    if ratios:
        worst = ", ".join(f"{name} {ratios[name]:.1f}" for name in sorted(ratios, key=lambda name: -ratios[name])[:5])
        print(f"{suite}: {len(ratios)} queries, size {size}, geometric mean {statistics.geometric_mean(ratios.values()):.2f}; the worst: {worst}")
    if failed:
        raise Failed(f"{suite}: these queries failed: {', '.join(failed)}")


CATALOG_STATEMENTS = {
    "create table": "CREATE TABLE probe (id serial PRIMARY KEY, name text UNIQUE)",
    "create index": "CREATE INDEX ON probe (name, id)",
    "add column": "ALTER TABLE probe ADD COLUMN n int",
    "columns by name": "SELECT column_name, data_type FROM information_schema.columns WHERE table_schema = 'public' AND table_name = 'probe'",
    "columns by oid": "SELECT attname FROM pg_attribute WHERE attrelid = 'probe'::regclass AND attnum > 0",
    "indexes by name": "SELECT indexdef FROM pg_indexes WHERE tablename = 'probe'",
    "drop table": "DROP TABLE probe",
}


def catalog_costs(server: Server, new_tables: range) -> dict[str, float]:
    """Adds tables, and then measures DDL and lookups of one more."""
    with closing(Timed(server)) as client:
        for start in new_tables[::100]:
            numbers = range(start, min(start + 100, new_tables.stop))
            client.run(";".join(f"CREATE TABLE t{number} (id int PRIMARY KEY, a int, b text)" for number in numbers))
        seconds: dict[str, list[float]] = {name: [] for name in CATALOG_STATEMENTS}
        for _ in range(21):
            for name, text in CATALOG_STATEMENTS.items():
                before = client.seconds()
                client.run(text)
                seconds[name].append(client.seconds() - before)
    return {f"{name}, ms": 1000 * statistics.median(all_) for name, all_ in seconds.items()}
