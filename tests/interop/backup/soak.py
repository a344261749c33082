"""Three members serve all front ends over a data set of constant size, with a backup that follows and a fault each minute.

No resource may grow from the second third of the run to the last. The first member is only paused and never restarted, so its leaks add up.
"""

import json
import os
import random
import signal
import statistics
import subprocess
import threading
import time
from collections import defaultdict
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

from members import Store, backup, create_keyspaces, encoded, endpoints, fetch, start, stores
from servers import FLOTILLA, Failed, expect

FRONT_ENDS = ("etcd", "consul", "ranged", "sql")
KEYS = 5_000
VALUE_BYTES = 2_000
# Seconds between the starts of one client's writes. A fixed rate keeps the size of the history constant.
# On a busy machine the clients fall short of it, so the table at the end shows their rate.
PERIOD = 0.02
FAULT_PERIOD = 60
# Latencies do not count for so many seconds after a fault has ended.
RECOVERY = 15
GROWTH_MAX = 1.2


def write(member: Store, front_end: str, key: str, value: str) -> None:
    put = {"key": encoded(key), "value": encoded(value)}
    if front_end == "etcd":
        fetch(f"{member.url}/v3/kv/put", json.dumps(put).encode())
    elif front_end == "consul":
        fetch(f"{member.urls['dc1']}/v1/kv/{key}", value.encode(), "PUT")
    elif front_end == "ranged":
        fetch(f"{member.url}/v1/ranged/execute", json.dumps({"keyspace": "hashed", "operations": [{"put": put}]}).encode())
    else:
        member.sql(f"INSERT INTO soak VALUES ('{key}', '{value}') ON CONFLICT (key) DO UPDATE SET value = excluded.value")


def read(member: Store, front_end: str, key: str) -> str:
    """The value in Base64."""
    get = {"key": encoded(key)}
    if front_end == "etcd":
        return str(fetch(f"{member.url}/v3/kv/range", json.dumps(get).encode())["kvs"][0]["value"])
    if front_end == "consul":
        return str(fetch(f"{member.urls['dc1']}/v1/kv/{key}?consistent")[0]["Value"])
    if front_end == "ranged":
        found = fetch(f"{member.url}/v1/ranged/execute", json.dumps({"keyspace": "hashed", "operations": [{"get": get}]}).encode())
        return str(found["results"][0]["found"]["pairs"][0]["value"])
    return encoded(member.sql(f"SELECT value FROM soak WHERE key = '{key}'")[0])


class Client(threading.Thread):
    """Overwrites the keys in turn, and reads each write at a random member. It ends early only after a wrong result."""

    def __init__(self, front_end: str, members: list[Store], seed: int) -> None:
        super().__init__()
        self.front_end, self.members, self.random = front_end, members, random.Random(f"{seed} {front_end}")
        self.latencies: list[float] = []
        self.stopped = threading.Event()

    def run(self) -> None:
        number, began = 0, 0.0
        while not self.stopped.wait(began + PERIOD - time.monotonic()):
            number, began = number + 1, time.monotonic()
            key, value = f"k{number % KEYS}", self.random.randbytes(VALUE_BYTES // 2).hex()
            try:
                write(self.random.choice(self.members), self.front_end, key, value)
                found = read(self.random.choice(self.members), self.front_end, key)
            except (Failed, OSError, HTTPException):
                self.latencies.append(float("inf"))
                continue
            self.latencies.append(time.monotonic() - began)
            expect(f"{key} of {self.front_end}", found, encoded(value))


def resources(pid: int, directory: Path) -> dict[str, float]:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    blocks = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                blocks += Path(folder, name).stat().st_blocks
    return {
        "memory, MiB": int(status["RssAnon"].split()[0]) / 1024,
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        "threads": int(status["Threads"]),
        "disk, MiB": blocks / 2048,
    }


def cause_fault(members: list[Store], minute: int) -> None:
    """Each third of a run of 90 minutes has the same faults."""
    victim = members[minute % len(members)]
    if victim is members[0]:
        assert victim.process
        victim.process.send_signal(signal.SIGSTOP)
        time.sleep(5)
        victim.process.send_signal(signal.SIGCONT)
    else:
        victim.stop(signal.SIGKILL if minute % 2 else signal.SIGTERM)
        time.sleep(5)
        start([victim])


def check(work: Path, seed: int, seconds: int) -> None:
    archive, minutes = work / "archive", seconds // FAULT_PERIOD
    expect("the run has at least three minutes", minutes >= 3, True)
    samples: dict[str, list[list[float]]] = defaultdict(lambda: [[], [], []])
    with stores(work, 3) as members:
        for member in members:
            member.flags = [*member.flags, "--auto-compaction-retention=5m", f"--cache-bytes={32 << 20}"]
        start(members)
        create_keyspaces(members[0])
        members[0].sql("CREATE TABLE soak (key text PRIMARY KEY, value text)")
        command = [str(FLOTILLA), "backup", "follow", str(archive), endpoints(members), "--base-every=5m", "--keep=10m"]
        follower = subprocess.Popen(command, env={}, stdout=subprocess.DEVNULL)
        clients = [Client(front_end, members, seed) for front_end in FRONT_ENDS]
        try:
            for client in clients:
                client.start()
            for minute in range(minutes):
                end, third = time.monotonic() + FAULT_PERIOD, minute * 3 // minutes
                cause_fault(members, minute)
                time.sleep(RECOVERY)
                for client in clients:
                    client.latencies = []
                window = max(end - time.monotonic(), RECOVERY)
                time.sleep(window)
                for client in clients:
                    expect(f"the client of {client.front_end} is served in minute {minute}", client.is_alive() and bool(client.latencies), True)
                    expect(f"failed requests of {client.front_end} in minute {minute}", client.latencies.count(float("inf")), 0)
                    samples[f"{client.front_end}: writes/s"][third].append(len(client.latencies) / window)
                    samples[f"{client.front_end}: p99, ms"][third].append(1000 * statistics.quantiles(client.latencies, n=100)[98])
                for name, process, directory in [("backup", follower, archive), *((m.name, m.process, m.directory / "data") for m in members)]:
                    assert process
                    expect(f"the exit status of {name}", process.poll(), None)
                    for resource, value in resources(process.pid, directory).items():
                        samples[f"{name}: {resource}"][third].append(value)
        finally:
            follower.kill()
            follower.wait()
            for client in clients:
                client.stopped.set()
    backup("verify", archive)
    means = {name: [statistics.mean(third) for third in thirds] for name, thirds in samples.items()}
    for name, thirds in means.items():
        print(f"{name:24}", *(f"{mean:9.1f}" for mean in thirds))
    expect("the figures that grew", [name for name, (_, second, last) in means.items() if last > GROWTH_MAX * second], [])
    print(f"ok: nothing grew in {minutes} minutes")
