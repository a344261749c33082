"""Measures what deleted keys cost a server, in time and in disk space. `benches/one-node queue` and `benches/ranges queue space` run it.

    deletes.py PORT KEYSPACE queue JOBS BACKLOG
    deletes.py PORT KEYSPACE space KEYS DIRECTORY HISTORY

KEYSPACE names an empty ranged keyspace, or is `-` for etcd's API. `space` deletes 95 % of the keys and expects their history to expire
after HISTORY seconds. If HISTORY is 0, it drops the keyspace instead. Keys have 16 bytes and values 100."""

import base64
import contextlib
import http.client
import json
import os
import statistics
import sys
import time
from pathlib import Path

BATCH, STAGES, TIMED = 1_000, 10, 31
SPACE_WAIT_MAX = 150

port, keyspace, part, *arguments = sys.argv[1:]
is_etcd = keyspace == "-"
connection = http.client.HTTPConnection("127.0.0.1", int(port), timeout=60)


def call(path, body):
    connection.request("POST", path, json.dumps(body).encode())
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        sys.exit(f"{path}: {text.decode()}")
    return json.loads(text)


def encoded(data):
    return base64.b64encode(data).decode()


def key(number):
    return encoded(b"bench/%010d" % number)


def execute(operations):
    if is_etcd:
        return call("/v3/kv/txn", {"success": operations})
    return call("/v1/ranged/execute", {"keyspace": keyspace, "operations": operations})


def write(numbers, operation):
    for at in range(0, len(numbers), BATCH):
        execute([operation(key(number)) for number in numbers[at : at + BATCH]])


def put(numbers):
    write(numbers, lambda key: {"request_put" if is_etcd else "put": {"key": key, "value": encoded(os.urandom(100))}})


def delete(numbers):
    write(numbers, lambda key: {"request_delete_range" if is_etcd else "delete": {"key": key}})


def first_key():
    """The consumer does not remember its position, so the read starts before all deleted keys."""
    start, end = encoded(b"bench/"), encoded(b"bench0")
    if is_etcd:
        return call("/v3/kv/range", {"key": start, "range_end": end, "limit": 1})["kvs"][0]["key"]
    return execute([{"scan": {"start": start, "end": end, "limit": 1}}])["results"][0]["found"]["pairs"][0]["key"]


def queue(jobs, backlog):
    head = 0

    def work(count):
        """Appends `count` jobs, reads the first job, and deletes `count` jobs. Returns the microseconds that the read took."""
        nonlocal head
        put(range(head + backlog, head + backlog + count))
        begun = time.perf_counter()
        found = first_key()
        took = time.perf_counter() - begun
        if found != key(head):
            sys.exit(f"the first key of the queue is not job {head}")
        delete(range(head, head + count))
        head += count
        return took * 1e6

    def cost():
        return statistics.median(work(1) for _ in range(TIMED))

    put(range(backlog))
    # The merges after the fill would make the start look expensive.
    time.sleep(backlog / 200_000)
    costs = [cost()]
    for _ in range(STAGES):
        for _ in range(0, jobs // STAGES, BATCH):
            work(BATCH)
        costs.append(cost())
    print(
        f"{backlog} waiting, {head} jobs: {costs[0]:.0f} µs at the start, {costs[-1]:.0f} at the end; "
        f"end ÷ start {costs[-1] / costs[0]:.2f}, worst tenth ÷ start {max(costs[1:]) / costs[0]:.2f}"
    )


def megabytes(paths):
    blocks = 0
    for path in paths:
        with contextlib.suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return blocks * 512 / 1e6


def space(keys, directory, history):
    def tables():
        return megabytes(directory.glob("engine/*/*.tab"))

    def sizes():
        log, everything = megabytes(directory.glob("log/**/*")), megabytes(directory.rglob("*"))
        return f"tables {tables():.1f} MB, log {log:.1f} MB, all files {everything:.1f} MB"

    put(range(keys))
    time.sleep(5)
    filled = tables()
    if filled * 1e6 < keys * 116 / 2:
        sys.exit("most keys are still in memory: use more keys")
    print(f"before: {sizes()}", flush=True)
    if history:
        delete([number for number in range(keys) if number % 20])
    else:
        call("/v1/ranged/change", {"keyspace": keyspace, "drop": keyspace})
    due = time.monotonic() + history
    while tables() > filled / 10 and time.monotonic() < due + SPACE_WAIT_MAX:
        time.sleep(0.2)
    outcome = "a tenth" if tables() <= filled / 10 else "MORE than a tenth"
    print(f"{outcome} of the tables is left {time.monotonic() - due:.1f} s after the {'expiry' if history else 'drop'}: {sizes()}")


if part == "queue":
    queue(*map(int, arguments))
else:
    space(int(arguments[0]), Path(arguments[1]), int(arguments[2]))
