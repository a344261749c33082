"""Statements on a whole table: their processor time with the background work that follows, disk space, and other sessions' latency."""

import random
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from servers import Member, Server, expect, program
from wire import Client

HISTORY_SECONDS = 180
# By then, Flotilla has started to remove the versions that a statement has replaced.
EXPIRY_SECONDS = 240
COPY = "COPY big FROM STDIN"
UPDATE = "UPDATE big SET n = n + 1"
STATEMENTS = {"load": COPY, "update": UPDATE, "index build": "CREATE INDEX ON big (k)", "delete": "DELETE FROM big"}


def prepare(server: Server) -> None:
    server.psql("CREATE TABLE big (id bigint PRIMARY KEY, k int, n int, pad text); INSERT INTO big VALUES (0, 0, 0, '')")
    server.psql("CREATE TABLE small (id int PRIMARY KEY, n int); INSERT INTO small SELECT generate_series(0, 999), 0")
    if isinstance(server, Member):
        server.psql(f"ALTER DATABASE postgres SET flotilla.history = '{HISTORY_SECONDS}s'")


def execute(server: Server, statement: str, rows: int) -> None:
    command = program("psql"), "--no-psqlrc", "--quiet", "--command", statement
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=server.client_environment, text=True) as psql:
        assert psql.stdin
        if statement == COPY:
            dice = random.Random(0)
            psql.stdin.writelines(f"{i}\t{dice.getrandbits(30)}\t0\t{dice.getrandbits(256):064x}\n" for i in range(1, rows))
    expect(f"the exit status of {statement} at {server.name}", psql.returncode, 0)


def disk_mib(server: Server) -> float:
    """Without the write-ahead log."""
    files = (server.directory / "data" / ("engine" if isinstance(server, Member) else "base")).rglob("*")
    return sum(file.stat().st_size for file in files if file.is_file()) / 2**20


def cost(
    server: Server, statement: str, rows: int, expires: bool, used: Callable[[Server], float], settle: Callable[[Server], None]
) -> dict[str, float]:
    """With `expires`, the background work includes Flotilla's expiry of history, and PostgreSQL's VACUUM."""
    began, before = time.monotonic(), used(server)
    execute(server, statement, rows)
    seconds = time.monotonic() - began
    if not isinstance(server, Member):
        for step in ["VACUUM ANALYZE big"] * expires + ["CHECKPOINT"]:
            execute(server, step, rows)
    elif expires:
        time.sleep(EXPIRY_SECONDS)
    settle(server)
    return {"seconds": seconds, "processor seconds until quiet": used(server) - before, "MiB on disk": disk_mib(server)}


def latency(server: Server, rows: int) -> dict[str, float]:
    """Point reads of the table, and point writes to another, during an update of all rows."""
    execute(server, COPY, rows)
    probes = {"reads": ("SELECT n FROM big WHERE id = $1", rows), "writes": ("UPDATE small SET n = n + 1 WHERE id = $1", 1000)}

    def p99_ms(text: str, keys: int) -> float:
        times = []
        with closing(Client(server)) as client:
            while not update.done():
                began = time.monotonic()
                client.run(text, [str(random.randrange(keys))], "prepared")
                times.append(time.monotonic() - began)
                time.sleep(0.002)
        return 1000 * sorted(times or [0])[len(times) * 99 // 100]

    with ThreadPoolExecutor(1 + len(probes)) as pool:
        update = pool.submit(execute, server, UPDATE, rows)
        results = {name: pool.submit(p99_ms, *probe) for name, probe in probes.items()}
    update.result()
    return {f"p99 of {name}, ms": result.result() for name, result in results.items()}
