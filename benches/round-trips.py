#!/usr/bin/env python3
"""Measures a cluster whose links are slow, and what its oracle serves on one core.

`latency` puts a delaying proxy in front of each of three members. It prints the median time of each request, and that time in round trips.
`oracle` takes and releases locks at the members beside the oracle, without a delay, and divides the calls by the oracle's processor time.

FLOTILLA, DOWNLOADS and DIR are those of benches/sql-compare, but DOWNLOADS is required.
"""

import argparse
import asyncio
import json
import os
import re
import statistics
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

sys.dont_write_bytecode = True
sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("benches/sql", "tests/interop/sql")]
from servers import Failed, Member, flotilla, wait_for, work_directory
from wire import Client

SCHEMA = """
CREATE TABLE accounts (id int PRIMARY KEY, n int); INSERT INTO accounts SELECT i, 0 FROM generate_series(1, 100) i;
CREATE TABLE tellers (id int PRIMARY KEY, n int); INSERT INTO tellers VALUES (1, 0);
CREATE TABLE branches (id int PRIMARY KEY, n int); INSERT INTO branches VALUES (1, 0);
CREATE TABLE history (account int, at timestamp);
CREATE TABLE orders (id serial PRIMARY KEY, code int UNIQUE, account int REFERENCES accounts)"""
UPDATE = "UPDATE {} SET n = n + 1 WHERE id = 1"
SELECT = "SELECT n FROM accounts WHERE id = 1"
INSERT_ORDERS = "INSERT INTO orders (code, account) VALUES "
# `#` is a new multiple of 1,000.
TRANSACTIONS = {
    "SELECT 1": ["SELECT 1"],
    "point SELECT": [SELECT],
    "one-row INSERT": ["INSERT INTO accounts VALUES (#, 0)"],
    "with serial, unique, foreign key": [INSERT_ORDERS + "(#, 1)"],
    "the same, 100 rows": [INSERT_ORDERS + ", ".join(f"(# + {row}, {row + 1})" for row in range(100))],
    "subquery for 100 rows": ["SELECT (SELECT n FROM accounts WHERE id = i) FROM generate_series(1, 100) i"],
    "tpcb-like": [
        *("BEGIN", UPDATE.format("accounts"), SELECT, UPDATE.format("tellers"), UPDATE.format("branches")),
        *("INSERT INTO history VALUES (1, now())", "COMMIT"),
    ],
}
# A timestamp, a lock, and its release.
LOCK_SCRIPT = "\\set key random(1, 1000000000)\nSELECT pg_advisory_xact_lock(:key)"
CALLS_PER_LOCK = 3


class Proxies:
    """Forwards loopback connections, and delays each direction."""

    def __init__(self) -> None:
        self.one_way_seconds = 0.0
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def copy(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        def write(data: bytes) -> None:
            if not sink.is_closing():
                sink.write(data)

        with suppress(ConnectionError):
            while data := await source.read(1 << 20):
                self.loop.call_later(self.one_way_seconds, write, data)
        self.loop.call_later(self.one_way_seconds, sink.close)

    def open(self, port: int) -> int:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with closing(writer), suppress(ConnectionError):
                back, forth = await asyncio.open_connection("127.0.0.1", port)
                await asyncio.gather(self.copy(reader, forth), self.copy(back, writer))

        server = asyncio.run_coroutine_threadsafe(asyncio.start_server(serve, "127.0.0.1", 0), self.loop).result()
        return int(server.sockets[0].getsockname()[1])


def lead_everything(member: Member) -> bool:
    for keyspace in map(json.loads, member.command("ranges", "list", "--json").splitlines()):
        for number in [0] + [one["range"] for one in keyspace["ranges"]]:
            member.command("ranges", "lead", keyspace["name"], str(number), member.name)
    return member.is_oracle()


def median_ms(runs: int, request: Callable[[], object]) -> float:
    def once() -> float:
        began = time.perf_counter()
        request()
        return 1000 * (time.perf_counter() - began)

    return statistics.median([once() for _ in range(runs + 1)][1:])


def pgbench(member: Member, script: str, sessions: int, seconds: int) -> tuple[int, float]:
    """Returns the transactions, and their rate."""
    (path := member.directory / "script").write_text(script)
    # A thread of pgbench connects and prepares for one session at a time.
    flags = "--protocol=prepared", f"--client={sessions}", f"--jobs={min(sessions, 16)}", f"--time={seconds}", "--no-vacuum"
    report = member.pgbench(f"--file={path}", *flags)
    if "tps =" not in report:
        raise Failed(f"pgbench completed nothing; raise --seconds:\n{report}")
    return int(re.findall(r"actually processed: (\d+)", report)[0]), float(re.findall(r"tps = ([0-9.]+)", report)[0])


def latency(work: Path, options: argparse.Namespace) -> None:
    proxies, numbers = Proxies(), count(1000, 1000)
    with flotilla(work, 3, proxy=proxies.open) as members:

        def show(name: str, measure: Callable[[Member], float]) -> None:
            wait_for("one leader of everything", lambda: lead_everything(members[0]))
            print(f"{name:34}", *(f"{ms:8.1f} ms {ms / options.ms:5.1f}" for ms in map(measure, members[:2])), flush=True)

        def transact(member: Member, texts: list[str]) -> float:
            with closing(Client(member)) as client:
                return median_ms(options.runs, lambda: [client.run(text.replace("#", str(next(numbers)))) for text in texts])

        def get(member: Member) -> float:
            return median_ms(options.runs, lambda: member.command("txn", "-k", "plain", "get k"))

        members[0].psql(SCHEMA)
        members[0].command("ranges", "create", "plain")
        command_ms = get(members[0])
        proxies.one_way_seconds = options.ms / 2000
        print(f"{f'{options.ms} ms between members':34} {'at the leader':>17} {'at another':>17}")
        for name, texts in TRANSACTIONS.items():
            show(name, lambda member: transact(member, texts))
        show("ranged get, beyond no delay", lambda member: get(member) - command_ms)
        show("point SELECT, 32 sessions", lambda member: 32_000 / pgbench(member, SELECT, 32, options.seconds)[1])
        show("a commit of a hot row, 6 sessions", lambda member: 1000 / pgbench(member, UPDATE.format("accounts"), 6, options.seconds)[1])


def processor_seconds(member: Member) -> float:
    assert member.process
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{member.process.pid}/task").glob("*/schedstat")) / 1e9


def oracle(work: Path, options: argparse.Namespace) -> None:
    for size in 3, 5:
        with flotilla(work, size) as (leader, *others), ThreadPoolExecutor() as pool:
            leader.psql("CREATE TABLE first ()")
            wait_for("one leader of everything", lambda: lead_everything(leader))
            for member in others:
                member.psql("SELECT pg_advisory_xact_lock(generate_series(1, 1000))")
            for sessions in 1, 64:
                used = processor_seconds(leader)
                done = sum(pool.map(lambda member: pgbench(member, LOCK_SCRIPT, sessions, options.seconds)[0], others))
                rate = CALLS_PER_LOCK * done / (processor_seconds(leader) - used)
                print(f"{size} voters, {sessions:2} sessions at each other member: {rate:7.0f} calls per processor second of the oracle", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("work", choices=["latency", "oracle"])
    parser.add_argument("--ms", type=int, default=20, help="of a round trip; default: 20")
    parser.add_argument("--runs", type=int, default=9, help="of each request; default: 9")
    parser.add_argument("--seconds", type=int, default=5, help="of each run of pgbench; default: 5")
    options = parser.parse_args()
    if min(options.ms, options.runs, options.seconds) < 1 or "DOWNLOADS" not in os.environ:
        parser.error("all numbers must be positive, and DOWNLOADS must name a directory that `.ci/downloads DIRECTORY sql` has filled")
    with work_directory(os.environ.get("DIR", "/var/tmp")) as work:
        {"latency": latency, "oracle": oracle}[options.work](work, options)
    print(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")


if __name__ == "__main__":
    try:
        main()
    except Failed as error:
        sys.exit(str(error))
