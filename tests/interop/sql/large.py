"""Large transactions in a cluster: through the death of a leader, and during a rolling upgrade."""

import os
import re
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from psycopg import OperationalError

from servers import DEADLINE, FLOTILLA, Failed, Member, expect, flotilla, wait_for
from sessions import Result, Session

CACHE_MIB = 144
BEYOND_CACHE_MIB_MAX = 512
RETRIED = "40001", "40P01", "57P01", "57P03"
UNKNOWN = "40003", "08006"


def finish(session: Session, rows: int) -> Result:
    result = session.receive(DEADLINE + rows / 2_000)
    if result is None:
        raise Failed(f"a statement on {rows} rows does not end")
    return result


def run(session: Session, statement: str, rows: int, wanted: str) -> None:
    session.send(statement)
    result = finish(session, rows)
    expect(f"{statement} {result.message}", str(result), wanted)


def process_figure(member: Member, file: str, name: str) -> int:
    assert member.process
    (figure,) = re.findall(rf"^{name}:\s*(\d+)", Path(f"/proc/{member.process.pid}/{file}").read_text(), re.MULTILINE)
    return int(figure)


def elections(members: list[Member]) -> list[list[bytes]]:
    """The metrics that a stalled member changes. Ranges also change their leaders to balance load, so they do not count."""
    pattern = rb"\n(?:etcd_server_leader_changes_seen_total|flotilla_ranged_is_oracle) (\d+)"
    return [re.findall(pattern, member.request("/metrics", None)) for member in members]


def check(work: Path, rows: int) -> str:
    """Updates all rows in one transaction, and kills the oracle, which also leads ranges, while the commit sends them."""
    with flotilla(work, 3, [f"--cache-bytes={CACHE_MIB << 20}"]) as members:
        members[0].psql("CREATE TABLE t (id bigint PRIMARY KEY, n int NOT NULL, pad text)")
        survivors = [member for member in members if not member.is_oracle()]
        (victim,) = set(members) - set(survivors)
        with Session(survivors[0]) as session, Session(survivors[1]) as other:
            before = elections(members)
            run(session, f"INSERT INTO t SELECT i, 0, md5(i::text) FROM generate_series(1, {rows}) i", rows, f"INSERT 0 {rows}")
            began = time.monotonic()
            run(session, "BEGIN; UPDATE t SET n = n + 1", rows, f"UPDATE {rows}")
            expect("a row beyond the locked ones", other.run("INSERT INTO t VALUES (0, 0)").tag, "INSERT 0 1")
            expect("a locked row", other.attempt(f"SELECT FROM t WHERE id = {rows} FOR UPDATE NOWAIT").code, "55P03")
            written = process_figure(victim, "io", "wchar")
            session.send("COMMIT")
            wait_for("a part of the upload", lambda: process_figure(victim, "io", "wchar") > written + 10 * rows)
            expect("the result of the commit before the kill", session.receive(0), None)
            expect("elections before the kill", elections(members), before)
            peaks = [process_figure(victim, "status", "VmHWM")]
            victim.stop()
            wait_for("a new oracle", lambda: other.attempt("UPDATE t SET n = 0 WHERE id = 0").tag == "UPDATE 1")
            # The new oracle knows the interval, so this waits for the commit.
            run(other, f"UPDATE t SET pad = '' WHERE id = {rows} RETURNING n", rows, "(1)")
            expect("the commit", str(finish(session, rows)), "COMMIT")
            seconds = time.monotonic() - began
        victim.start()
        victim.wait_until_ready()
        with Session(victim) as session:
            run(session, "SELECT count(*), min(n), max(n) FROM t WHERE id > 0", rows, f"({rows},1,1)")
        beyond = max(peaks + [process_figure(member, "status", "VmHWM") for member in members]) // 1024 - CACHE_MIB
        expect(f"whether {beyond} MiB beyond the cache are within the limit", beyond <= BEYOND_CACHE_MIB_MAX, True)
    return f"{rows} rows updated through a leader's death in {seconds:.0f} s, with {beyond} MiB beyond the cache"


class Load:
    """One client per member, which increments all rows of a table and checks that it never sees a part of such a statement."""

    def __init__(self, members: list[Member]) -> None:
        self.committed = dict.fromkeys(members, 0)
        self.unknown = dict.fromkeys(members, 0)
        self.is_over = threading.Event()

    def work(self, member: Member) -> None:
        while not self.is_over.wait(0.2):
            try:
                with Session(member) as session:
                    values = session.attempt("SELECT count(DISTINCT n) FROM counters")
                    self.unknown[member] += 1
                    update = session.attempt("UPDATE counters SET n = n + 1")
            except (Failed, OperationalError):
                continue  # The member is restarting. `advance` notices if it stays away.
            self.unknown[member] -= update.code not in UNKNOWN
            self.committed[member] += not update.code
            for result, wanted in (values, "(1)"), (update, "UPDATE 3000"):
                if result.code not in RETRIED + UNKNOWN:
                    expect(f"the load at {member.name}: {result.message}", str(result), wanted)

    def advance(self) -> None:
        before = self.committed.copy()
        wait_for("commits at every member", lambda: all(self.committed[member] >= count + 2 for member, count in before.items()))

    @contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(len(self.committed)) as pool:
            workers = [pool.submit(self.work, member) for member in self.committed]
            try:
                yield
            finally:
                self.is_over.set()
                for worker in workers:
                    worker.result()


def check_upgrade(work: Path) -> str:
    """Replaces the release in FLOTILLA_OLD member by member."""
    old = Path(os.environ["FLOTILLA_OLD"]).resolve()
    with flotilla(work, 3, ["--corrupt-check-time=1s"], binary=old) as members:
        members[0].psql("CREATE TABLE counters (id int PRIMARY KEY, n int); INSERT INTO counters SELECT generate_series(1, 3000), 0")
        members[0].psql("ALTER TABLE counters SPLIT AT VALUES (1500)")
        load = Load(members)
        with load.running():
            load.advance()
            for member in members:
                member.stop(signal.SIGTERM)
                member.binary = FLOTILLA
                member.start()
                member.wait_until_ready()
                load.advance()
                with Session(member) as session:
                    # 18 MB, which is more than a single request.
                    session.run("DROP TABLE IF EXISTS wide; CREATE TABLE wide (id int PRIMARY KEY, n int, pad text)")
                    session.run("INSERT INTO wide SELECT i, i, repeat('x', 6000) FROM generate_series(1, 3000) i")
                    session.run("CREATE UNIQUE INDEX ON wide (n); ALTER TABLE wide ALTER n TYPE bigint")
                    run(session, "UPDATE wide SET n = -n", 0, "UPDATE 3000")
                for reader in members:
                    found = reader.psql("SELECT count(*), count(*) FILTER (WHERE n < 0) FROM wide")
                    expect(f"the wide rows at {reader.name}", found, "3000|3000")
            load.advance()
        value, committed = int(members[0].psql("SELECT DISTINCT n FROM counters")), sum(load.committed.values())
        expect(f"{value} increments after {committed} commits", 0 <= value - committed <= sum(load.unknown.values()), True)
        for member in members:
            expect(f"a replica that differs, by the log of {member.name}", "differs" in member.log.read_text(errors="replace"), False)
    return f"{committed} updates of 3,000 rows each, and loads of 18 MB, during the upgrade"
