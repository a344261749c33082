#!/usr/bin/env python3
"""Measures etcd's gets and lease renewals on an idle server, and beside four heavy SQL statements.

    sql-neighbours.py FLOTILLA [SECONDS]

It starts a server of its own, and measures each load for SECONDS (default 10). Requests go through the JSON gateway on a fixed schedule,
and their latency counts from the scheduled time, so a stall counts for every request that it delays. Exits with 1 if a p99 reaches 20 ms.
The last column is the time for which a hypervisor has stopped the average core. Such a stall counts too."""

import contextlib
import http.client
import json
import os
import socket
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

P99_MS_MAX, INTERVAL, CONNECTIONS = 20, 0.01, 4
STATEMENTS = {
    "function": "SELECT count(sqrt(1e100000 + g)) FROM generate_series(1, 100000) g",
    "sort": "SELECT md5(g::text) FROM generate_series(1, 3000000) g ORDER BY 1 OFFSET 3000000",
    "join": "SELECT count(*) FROM t a, t b WHERE a.s < b.s",
    "long text": "SELECT count(*) FROM t WHERE s IN (" + ",".join(f"'{n}'" for n in range(300_000)) + ")",
}
LOADS = {"idle": [], **{name: [text] * 4 for name, text in STATEMENTS.items()}, "one of each": list(STATEMENTS.values())}
REQUESTS = [("get", "/v3/kv/range", {"key": "aw=="}, b'"kvs"'), ("renewal", "/v3/lease/keepalive", {"ID": "1"}, b'"TTL"')]


def message(kind: bytes, text: str) -> bytes:
    return kind + struct.pack("!I", len(text) + 5) + text.encode() + b"\0"


class Session:
    """A client of PostgreSQL's simple query protocol."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.input = self.socket.makefile("rb")
        self.ask(message(b"", "\0\3\0\0user\0postgres\0"))

    def ask(self, request: bytes) -> None:
        self.socket.sendall(request)
        while len(head := self.input.read(5)) == 5:
            body = self.input.read(int.from_bytes(head[1:], "big") - 4)
            if head[:1] == b"E":
                raise RuntimeError(body.decode())
            if head[:1] == b"Z":
                return
        raise ConnectionError("the connection is closed")

    def repeat(self, request: bytes) -> None:
        with contextlib.suppress(ConnectionError):
            while True:
                self.ask(request)


def call(connection: http.client.HTTPConnection, path: str, body: dict[str, str], expected: bytes) -> None:
    connection.request("POST", path, json.dumps(body).encode())
    if expected not in (response := connection.getresponse().read()):
        raise RuntimeError(f"{path}: {response.decode()}")


def stolen_ms() -> float:
    with open("/proc/stat") as file:
        return int(file.readline().split()[8]) * 1000 / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)


def measure(port: int, seconds: float) -> dict[str, list[float]]:
    # Several connections reach all RPC threads.
    connections = [http.client.HTTPConnection("127.0.0.1", port, timeout=30) for _ in range(CONNECTIONS)]
    latencies: dict[str, list[float]] = {}
    start = time.monotonic()
    for number in range(int(seconds / INTERVAL)):
        name, path, body, expected = REQUESTS[number // CONNECTIONS % len(REQUESTS)]
        due = start + number * INTERVAL
        time.sleep(max(0, due - time.monotonic()))
        call(connections[number % CONNECTIONS], path, body, expected)
        latencies.setdefault(name, []).append((time.monotonic() - due) * 1000)
    return latencies


def run(port: int, seconds: float) -> float:
    """Prints the table, and returns the highest p99."""
    for _ in range(300):
        with contextlib.suppress(ConnectionError):
            Session(port)
            break
        time.sleep(0.1)
    Session(port).ask(message(b"Q", "CREATE TABLE t AS SELECT md5(g::text) s FROM generate_series(1, 20000) g"))
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    call(connection, "/v3/lease/grant", {"ID": "1", "TTL": "5"}, b'"TTL"')
    call(connection, "/v3/kv/put", {"key": "aw==", "lease": "1"}, b'"header"')
    print("| load | request | p50, ms | p99, ms | max, ms | stolen, ms |\n|---|---|---|---|---|---|")
    worst = 0.0
    for load, texts in LOADS.items():
        sessions = [Session(port) for _ in texts]
        with ThreadPoolExecutor(4) as threads:
            # Encoding a long text in another thread would keep the interpreter's lock from the measuring one.
            outcomes = threads.map(Session.repeat, sessions, [message(b"Q", text) for text in texts])
            try:
                before = stolen_ms()
                latencies = measure(port, seconds)
                stolen = stolen_ms() - before
            finally:
                for session in sessions:
                    session.socket.shutdown(socket.SHUT_RDWR)
            list(outcomes)
        for name, times in latencies.items():
            p50, p99 = (sorted(times)[len(times) * percent // 100] for percent in (50, 99))
            print(f"| {load} | {name} | {p50:.1f} | {p99:.1f} | {max(times):.1f} | {stolen:.0f} |", flush=True)
            worst = max(worst, p99)
        # The server ends the statements of a closed connection within a second.
        time.sleep(1)
    return worst


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        port, peer_port = first.getsockname()[1], second.getsockname()[1]
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.argv[1], "server", "--data-dir", f"{directory}/data", "--ports", f"{port},{peer_port}", "--log-level", "error"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
            try:
                worst = run(port, float(sys.argv[2]) if sys.argv[2:] else 10)
            finally:
                server.kill()
    sys.exit(worst >= P99_MS_MAX)


if __name__ == "__main__":
    main()
