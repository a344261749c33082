"""Measures the server's CPU time per result with 1,000 and with 10,000 service instances. `benches/consul catalog` runs it.

Takes the server's process id, its ports on 127.0.0.1 (etcd's clients, Consul's API, DNS), and the number of rounds. The server starts
empty. Fails if ten times the catalog costs more than twice as much per result."""

import http.client
import json
import socket
import statistics
import struct
import sys
import time
from collections.abc import Callable
from typing import Any

SIZES = (1_000, 10_000)
NAMES = 200
RATIO_MAX = 2.0
A, PTR, SRV = 1, 12, 33

pid, etcd_port, consul_port, dns_port, rounds = map(int, sys.argv[1:])
etcd = http.client.HTTPConnection("127.0.0.1", etcd_port, timeout=120)
consul = http.client.HTTPConnection("127.0.0.1", consul_port, timeout=120)


def cpu() -> int:
    """The server's CPU time in nanoseconds, from the clock of its process (clock_getcpuclockid)."""
    return time.clock_gettime_ns(~pid << 3 | 2)


def ask(server: http.client.HTTPConnection, path: str, body: Any = None) -> Any:
    server.request("GET" if body is None else "PUT", path, None if body is None else json.dumps(body))
    response = server.getresponse()
    text = response.read()
    assert response.status == 200, (path, text)
    return json.loads(text) if text else None


def address(number: int) -> str:
    return f"10.1.{number // 250}.{number % 250 + 1}"


def register(number: int) -> int:
    service = {"Name": f"s{number % NAMES}", "ID": f"i{number}", "Address": address(number), "Port": 80}
    ask(consul, "/v1/agent/service/register", service | {"Check": {"TTL": "1h", "Status": "passing"}})
    return 1


def dig(name: str, kind: int) -> int:
    """The number of answer records. The query has an OPT record with room for all of them."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack("!6H", 1, 0, 1, 0, 0, 1) + labels + struct.pack("!BHH", 0, kind, 1) + struct.pack("!BHHIH", 0, 41, 60_000, 0, 0)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(120)
        client.sendto(query, ("127.0.0.1", dns_port))
        return int.from_bytes(client.recv(65_535)[6:8])


def page(_: int) -> int:
    return sum(len(service["instances"]) for service in ask(etcd, "/ui/services")["datacenters"][0]["services"])


# Each gets the number of an instance and returns the number of results. The second value is the number of requests in a round.
READS: dict[str, tuple[Callable[[int], int], int]] = {
    "DNS, A": (lambda n: dig(f"s{n}.service.consul", A), NAMES),
    "DNS, SRV": (lambda n: dig(f"s{n}.service.consul", SRV), NAMES),
    "DNS, PTR": (lambda n: dig(".".join(reversed(address(n).split("."))) + ".in-addr.arpa", PTR), NAMES),
    "health of a service": (lambda n: len(ask(consul, f"/v1/health/service/s{n}?passing")), NAMES),
    "health of an instance": (lambda n: len(ask(consul, f"/v1/agent/health/service/id/i{n}")["Checks"]), NAMES),
    "page": (page, 3),
}


def cost(request: Callable[[int], int], numbers: range) -> float:
    """Microseconds per result."""
    before = cpu()
    results = sum(map(request, numbers))
    return (cpu() - before) / results / 1_000


def main() -> int:
    costs: dict[str, list[float]] = {name: [] for name in ["registration", *READS]}
    registered = 0
    for size in SIZES:
        measured = range(size - SIZES[0], size)
        for number in range(registered, measured.start):
            register(number)
        costs["registration"].append(cost(register, measured))
        registered = size
        for name, (request, count) in READS.items():
            costs[name].append(statistics.median(cost(request, range(count)) for _ in range(rounds)))
    print(f"{'server CPU per result, us':26}{SIZES[0]:>10,}{SIZES[1]:>10,}{'ratio':>8}")
    for name, (small, large) in costs.items():
        print(f"{name:26}{small:10.1f}{large:10.1f}{large / small:8.2f}")
    return int(any(large > small * RATIO_MAX for small, large in costs.values()))


if __name__ == "__main__":
    sys.exit(main())
