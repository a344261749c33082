"""Partial partitions between three or five members, made with nftables inside each member's namespace.

Clients on every host keep sending each kind of request. While a fault lasts, no member of the majority may go 10 s without serving each
kind, and `status` must name the broken links. FLOTILLA_FAULT selects the faults whose names contain it.
"""

import json
import os
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path
from threading import Event
from typing import Any

from checks import REQUEST_ERRORS, Failed, expect, passed, wait_for
from hosts import Host, Network

GAP_MAX = 10
FAULT_SECONDS = 20
# As etcdctl's. A forwarded write that is lost when its link fails gets an error only after 7 s.
HTTP_TIMEOUT = 5
DROP = "drop"
RESET = "meta l4proto tcp reject with tcp reset"


def lose(percent: int) -> str:
    return f"numgen random mod 100 < {percent} drop"


@dataclass
class Fault:
    """Members count from 0. When a fault starts, member 0 is the oracle, and each member leads some ranges."""

    name: str
    action: str
    links: list[tuple[int, int]]
    both_ways: bool = True
    # The member that has no sound link left.
    outsider: int | None = None
    # TCP hides a small loss.
    is_reported: bool = True


def all_but(kept: list[tuple[int, int]]) -> list[tuple[int, int]]:
    return [link for link in combinations(range(5), 2) if link not in kept]


FAULTS = {
    3: [
        Fault("drops beside the oracle", DROP, [(1, 2)]),
        Fault("drops from the oracle", DROP, [(0, 1)], both_ways=False),
        Fault("resets at the oracle", RESET, [(0, 2)]),
        Fault("resets in one direction", RESET, [(2, 1)], both_ways=False),
        Fault("10 % loss", lose(10), [(0, 1)], is_reported=False),
        Fault("30 % loss", lose(30), [(0, 1)]),
        Fault("70 % loss", lose(70), [(1, 2)]),
        Fault("loss of large packets", "meta length > 400 drop", [(0, 2)]),
        Fault("lossy oracle", lose(30), [(0, 1), (0, 2)], outsider=0),
    ],
    5: [
        Fault("star", DROP, all_but([(0, 4), (1, 4), (2, 4), (3, 4)])),
        Fault("chain", DROP, all_but([(0, 1), (1, 2), (2, 3), (3, 4)])),
        Fault("bridge", RESET, [(0, 3), (0, 4), (1, 3), (1, 4)]),
        Fault("lossy chords of a ring", lose(50), [(0, 2), (0, 3), (1, 3), (1, 4), (2, 4)]),
        Fault("isolated oracle and a cut", DROP, [(0, 1), (0, 2), (0, 3), (0, 4), (1, 2)], outsider=0),
    ],
}


class Member:
    def __init__(self, number: int, hosts: list[Host]) -> None:
        self.number = number
        self.host = host = hosts[number]
        self.binary = Path(os.environ["FLOTILLA"]).resolve()
        cluster = ",".join(f"{one.name}=http://{one.address}:2380" for one in hosts)
        flags = [f"--name={host.name}", f"--address={host.address}", f"--initial-cluster={cluster}", "--consul=http://127.0.0.1:8500"]
        flags += ["--listen-client-urls=http://0.0.0.0:2379", f"--advertise-client-urls=http://{host.address}:2379"]
        host.start("flotilla", self.binary, "server", *flags)

    def run(self, *arguments: str) -> str:
        return self.host.output(self.binary, *arguments)

    def request(self, port: int, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.host.request(port, method, path, body, HTTP_TIMEOUT))

    def status(self, *flags: str) -> str:
        return self.host.spawn([self.binary, "status", *flags], {}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).communicate()[0].decode()

    def filter(self, sources: list[Host], action: str) -> None:
        """Replaces the rules for arriving packets. They spare the client port, which `status` uses."""
        rules = "".join(f"ip saddr {source.address} tcp {port} 2380 {action}; " for source in sources for port in ("sport", "dport"))
        chain = f"type filter hook input priority 0; {'tcp flags rst accept; ' if action == RESET else ''}{rules}"
        self.host.output("nft", f"flush ruleset; table ip faults {{ chain input {{ {chain} }}; }}")

    def etcd(self) -> None:
        key, value = (b64encode(text.encode()).decode() for text in (self.host.name, f"{time.time_ns():1000}"))
        self.request(2379, "POST", "/v3/kv/put", {"key": key, "value": value})
        assert self.request(2379, "POST", "/v3/kv/range", {"key": key})["kvs"]

    def consul(self) -> None:
        session = self.request(8500, "PUT", "/v1/session/create", {"TTL": "30s", "NodeChecks": []})["ID"]
        expect("the lock", self.request(8500, "PUT", f"/v1/kv/{session}?acquire={session}"), True)

    def ranged(self) -> None:
        done = json.loads(self.run("txn", "-k", "bank", "--json", *(f"put {letter}{self.number} x" for letter in "abcde")))
        self.run("watch", "-k", "bank", f"--from={done['timestamp']}", "--count=5")

    def sql(self) -> None:
        self.run("sql", "-c", f"SELECT pg_advisory_xact_lock({self.number}); UPDATE t SET n = n + 1 WHERE id % 10 = {self.number}")

    def backup(self) -> None:
        self.run("backup", "save", "archive")

    def requests(self) -> list[Callable[[], None]]:
        return [self.etcd, self.consul, self.ranged, self.sql, self.backup]


def longest_gap(request: Callable[[], None], is_over: Event) -> tuple[float, str]:
    """Repeats a request. Returns the longest time without a success, and the last error."""
    longest, last, error = 0.0, time.monotonic(), ""
    while not is_over.is_set():
        try:
            request()
        except REQUEST_ERRORS as failure:
            error = str(failure)
            is_over.wait(0.1)
        else:
            longest = max(longest, time.monotonic() - last)
            is_over.wait(2)
            last = time.monotonic()
    return max(longest, time.monotonic() - last), error


def spread_leaders(member: Member) -> bool:
    member.run("ranges", "lead", "bank", "0", member.host.name)
    for keyspace in map(json.loads, member.run("ranges", "list", "--json").splitlines()):
        for place, one in enumerate(keyspace["ranges"]):
            member.run("ranges", "lead", keyspace["name"], str(one["range"]), one["replicas"][place % len(one["replicas"])])
    return True


def wait_until_healthy(members: list[Member]) -> None:
    for member in members:
        wait_for(f"the status at {member.host.name}", lambda: member.status().startswith("healthy") or member.status())


def suffer(members: list[Member], fault: Fault) -> None:
    wait_for("spread leaders", lambda: spread_leaders(members[0]))
    ways = fault.links + [(b, a) for a, b in fault.links if fault.both_ways]
    majority = [member for member in members if member.number != fault.outsider]
    is_over = Event()
    with ThreadPoolExecutor(sum(len(member.requests()) for member in members)) as pool:
        clients = [(member, request, pool.submit(longest_gap, request, is_over)) for member in members for request in member.requests()]
        try:
            for member in members:
                member.filter([members[a].host for a, b in ways if b == member.number], fault.action)
            time.sleep(FAULT_SECONDS)
            statuses = [member.status() for member in majority]
            # The text shows many alerts of one kind as one, and JSON lists them all.
            statuses = [status + member.status("--json") if "--json lists them" in status else status for status, member in zip(statuses, majority)]
        finally:
            is_over.set()
            for member in members:
                member.filter([], DROP)
    gaps = [(*gap.result(), f"{request.__name__} at {member.host.name}") for member, request, gap in clients if member in majority]
    gap, error, client = max(gaps)
    if gap > GAP_MAX:
        raise Failed(f"{fault.name}: no success of {client} for {gap:.1f} s; {error}")
    named = [f"the link between m{min(link)} and m{max(link)}" for link in fault.links if fault.outsider not in link]
    for status in statuses:
        if fault.is_reported and (status.startswith("healthy") or not all(link in status for link in named)):
            raise Failed(f"{fault.name}: the status does not name every link:\n{status}")
    wait_until_healthy(members)
    passed(f"{fault.name}: the longest gap was {gap:.1f} s, of {client}; {statuses[0].splitlines()[0]}")


def check(network: Network, size: int) -> None:
    hosts = [network.add_host(f"m{number}") for number in range(size)]
    members = [Member(number, hosts) for number in range(size)]
    wait_until_healthy(members)
    first = members[0]
    first.run("ranges", "create", "bank", *(f"--split={letter}" for letter in "bcde"))
    first.run("sql", "-c", "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT i, 0 FROM generate_series(0, 49) i")
    first.run("sql", "-c", "ALTER TABLE t SPLIT AT VALUES (10), (20), (30), (40)")
    for member in members:
        member.backup()
    for fault in FAULTS[size]:
        if os.environ.get("FLOTILLA_FAULT", "") in fault.name:
            suffer(members, fault)
    torn = first.run("sql", "-c", "COPY (SELECT 'torn' FROM t GROUP BY id % 10 HAVING min(n) <> max(n)) TO STDOUT")
    expect("a transaction that changed only some ranges", "torn" in torn, False)
