"""SQL clients whose host vanishes lose their locks within a minute, and a client that only stops reading stays connected."""

import struct
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from checks import Failed, expect, passed, wait_for
from hosts import Network
from partitions import Member, wait_until_healthy

# What each client runs after it has locked its row, and the seconds within which it must lose the lock.
CLIENTS = {
    "idle": ("SELECT 1", 35),
    "response under way": ("SELECT pg_sleep(15)", 60),
    "response that fits the socket's buffer": ("SELECT pg_sleep(10), repeat('x', 20000)", 60),
    "long response under way": ("SELECT pg_sleep(10), repeat('x', 10000000)", 60),
    "statement that waits after some rows": ("SELECT repeat('x', 5000), pg_sleep(('{10,0,0,0,0,300}'::int[])[n]) FROM generate_series(1, 6) n", 60),
    "own settings": ("SET tcp_keepalives_idle = 2; SET tcp_keepalives_interval = 1; SET tcp_keepalives_count = 2", 10),
    "own timeout": ("SET tcp_user_timeout = '12s'", 20),
}
UNREAD_BYTES = 20_000_000
# Sends bytes, given in hexadecimal, and stays connected.
CLIENT = """
import socket, sys
with socket.create_connection((sys.argv[1], 2379)) as connection:
    connection.sendall(bytes.fromhex(sys.argv[2]))
    while connection.recv(65536):
        pass
"""


def messages(queries: str) -> bytes:
    """The startup message, and a query for each line."""
    bodies = [(b"", b"\0\3\0\0user\0postgres\0\0"), *((b"Q", query.encode() + b"\0") for query in queries.splitlines())]
    return b"".join(kind + struct.pack(">I", len(body) + 4) + body for kind, body in bodies)


def check(network: Network) -> None:
    host, clients = network.add_host("m0"), network.add_host("clients")
    member = Member(0, [host])
    wait_until_healthy([member])
    member.run("sql", "-c", "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT generate_series(0, 9)")
    for row, (text, _) in enumerate(CLIENTS.values()):
        sent = messages(f"BEGIN; UPDATE t SET n = 1 WHERE id = {row}; {text}")
        clients.start(f"client{row}", sys.executable, "-c", CLIENT, host.address, sent.hex())
    holders = f"COPY (SELECT 'all' FROM pg_locks HAVING count(DISTINCT pid) = {len(CLIENTS)}) TO STDOUT"
    wait_for("the locks", lambda: "all" in member.run("sql", "-c", holders))
    reader = host.connect(2379, 60)
    reader.sendall(messages(f"BEGIN; UPDATE t SET n = 1 WHERE id = 9; SELECT repeat('x', {UNREAD_BYTES})"))
    clients.cut_off()
    began = time.monotonic()

    def seconds_until_free(row: int) -> float:
        with host.connect(2379, 90) as connection:
            connection.sendall(messages(f"UPDATE t SET n = 2 WHERE id = {row}"))
            received = b""
            while b"UPDATE 1" not in received:
                received += (part := connection.recv(65536))
                expect("an open connection", bool(part), True)
        return time.monotonic() - began

    with ThreadPoolExecutor(len(CLIENTS)) as pool:
        for (name, (_, limit)), seconds in zip(CLIENTS.items(), pool.map(seconds_until_free, range(len(CLIENTS)))):
            if not 1 < seconds < limit:
                raise Failed(f"{name}: the lock was free after {seconds:.0f} s; the limit is {limit} s")
            passed(f"{name}: the lock was free after {seconds:.0f} s")
    expect("the bytes for the client that did not read", len(reader.makefile("rb").read(UNREAD_BYTES)), UNREAD_BYTES)
