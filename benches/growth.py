"""Measures a cluster of real processes that grows and shrinks. Exits with 1 if a figure misses its aim.

grow    1 to 3 to 9 members under load, the loss of one, and back to 3; the members beyond the fifth are stores
cost    the time of a split and of a move, with 100 ranges and with --ranges; then restarts of one member and of all
reload  pgbench after five reloads and after the first load, in alternating rounds; needs pgbench on the PATH
"""

import argparse
import contextlib
import json
import os
import shutil
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

VALUE_BYTES, RANGES_PER_KEYSPACE = 8_000, 1_000
# A store counts as dead after one election timeout, and the election takes up to two more. A split vote repeats it.
GAP_SECONDS_MAX = 5.0
missed: list[str] = []


def report(text: str, is_met: bool = True) -> None:
    print(text if is_met else f"{text}  MISSED", flush=True)
    if not is_met:
        missed.append(text)


def wait(what: str, is_done: Callable[[], bool], seconds: float = 1_800, pause: float = 0.5) -> float:
    began = time.monotonic()
    while not is_done():
        if time.monotonic() > began + seconds:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(pause)
    return time.monotonic() - began


def field(number: int, data: bytes) -> bytes:
    """A length-delimited field of Protocol Buffers, shorter than 16 KiB."""
    length = [len(data)] if len(data) < 128 else [len(data) & 127 | 128, len(data) >> 7]
    return bytes([number << 3 | 2, *length]) + data


def put(key: bytes, value: bytes) -> bytes:
    return field(3, field(1, key) + field(2, value))


class Client:
    """One `Execute` call at a time, over a minimal HTTP/2 connection. A request has to fit into the initial window."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + self.frame(4, 0, 0, b"") + self.frame(8, 0, 0, struct.pack(">I", 1 << 30)))
        self.responses, self.stream = self.socket.makefile("rb"), -1

    @staticmethod
    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload

    def execute(self, keyspace: str, operations: list[bytes]) -> bytes:
        """The encoded response; empty after an error."""
        self.stream += 2
        headers = {b":path": b"/flotilla.v1.Ranged/Execute", b":authority": b"localhost", b"content-type": b"application/grpc"}
        block = b"\x83\x86" + b"".join(bytes([0, len(name)]) + name + bytes([len(value)]) + value for name, value in headers.items())
        parts = [field(1, keyspace.encode()), *(field(5, operation) for operation in operations)]
        parts[0] = struct.pack(">BI", 0, sum(map(len, parts))) + parts[0]
        data = (self.frame(0, nth == len(parts), self.stream, part) for nth, part in enumerate(parts, 1))
        self.socket.sendall(self.frame(1, 4, self.stream, block) + b"".join(data))
        body = b""
        while True:
            high, low, kind, flags, stream = struct.unpack(">BHBBI", self.responses.read(9))
            payload = self.responses.read(high << 16 | low)
            if kind == 0:
                body += payload
            elif kind in (4, 6) and not flags & 1:
                self.socket.sendall(self.frame(kind, 1, 0, payload if kind == 6 else b""))
            elif stream == self.stream and (kind == 3 or (kind == 1 and flags & 1)):
                return body


class Cluster:
    def __init__(self, binary: str, folder: Path, port: int) -> None:
        self.binary, self.folder, self.port = binary, folder, port
        self.members: dict[int, subprocess.Popen[bytes]] = {}

    def attempt(self, *words: str, at: int = 0) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.binary, *words, f"--endpoints=127.0.0.1:{self.port + 2 * at}"], capture_output=True, text=True)

    def run(self, *words: str) -> str:
        """Repeats a command that fails: a member waits only some seconds for ranges to start or move."""
        for _ in range(20):
            if (done := self.attempt(*words)).returncode == 0:
                return done.stdout
            time.sleep(0.5)
        sys.exit(f"{words[:3]}: {done.stderr}")

    def start(self, *numbers: int) -> None:
        for number in numbers:
            flags = [f"--name=m{number}", f"--data-dir={self.folder}/m{number}", f"--ports={self.port + 2 * number}"]
            flags += [f"--join=127.0.0.1:{self.port}"] * (number > 0) + ["--store"] * (number >= 5)
            with open(self.folder / f"m{number}.log", "ab") as log:
                self.members[number] = subprocess.Popen([self.binary, "server", *flags], stdout=log, stderr=log)
        for number in numbers:
            wait(f"member {number}", lambda: self.attempt("member", "list", at=number).returncode == 0, 180)

    def kill(self, number: int) -> None:
        self.members[number].kill()
        self.members.pop(number).wait()

    def close(self) -> None:
        for number in list(self.members):
            self.kill(number)

    def create(self, prefix: str, ranges: int) -> list[tuple[str, bytes]]:
        """Returns the keyspace and a key prefix of each range."""
        places = []
        for first in range(0, ranges, RANGES_PER_KEYSPACE):
            name, keys = f"{prefix}{first}", [f"{nth:04}" for nth in range(min(RANGES_PER_KEYSPACE, ranges - first))]
            self.run("ranges", "create", name, "--replicas=3", *(f"--split={key}" for key in keys[1:]))
            places += [(name, key.encode()) for key in keys]
        return places

    def ranges(self, *keyspace: str) -> list[dict[str, Any]]:
        return [one for line in self.run("ranges", "list", "--json", *keyspace).splitlines() for one in json.loads(line).get("ranges", [])]

    def imbalance(self) -> tuple[float, float]:
        """The largest distance from the mean, of replicas and of leaders; 1 while replicas are missing or moving."""
        ranges = self.ranges()
        counts = Counter(member for one in ranges for member in one["replicas"]), Counter(one["leader"] for one in ranges)
        is_resting = all(len(one["replicas"]) == 3 and not one["moving_to"] for one in ranges)
        replicas, leaders = (
            max(abs(count * len(of) / of.total() - 1) for count in of.values()) if is_resting and len(of) == len(self.members) else 1
            for of in counts
        )
        return replicas, leaders

    def cpu_seconds(self) -> float:
        stats = (Path(f"/proc/{member.pid}/stat").read_text().split() for member in self.members.values())
        return sum(int(stat[13]) + int(stat[14]) for stat in stats) / os.sysconf("SC_CLK_TCK")


class Load(threading.Thread):
    """Writes to one range after the other, and repeats each write until it succeeds."""

    def __init__(self, port: int, places: list[tuple[str, bytes]]) -> None:
        super().__init__(daemon=True)
        self.client, self.places, self.stop = Client(port), places, threading.Event()
        self.written: list[tuple[str, bytes]] = []
        self.longest, self.failures = 0.0, 0

    def run(self) -> None:
        while not self.stop.wait(0.01):
            keyspace, prefix = self.places[len(self.written) * 7_919 % len(self.places)]
            key, began = prefix + b"/w%d" % len(self.written), time.monotonic()
            while not self.client.execute(keyspace, [put(key, b"written")]):
                self.failures += 1
            self.longest = max(self.longest, time.monotonic() - began)
            self.written.append((keyspace, key))


def plain_copy_seconds(folder: Path, megabytes: int) -> float:
    """The time to copy and sync a file of this size."""
    with tempfile.TemporaryFile(dir=folder) as source, tempfile.TemporaryFile(dir=folder) as target:
        source.writelines([os.urandom(1_000_000)] * megabytes)
        source.seek(0)
        os.fsync(source)
        began = time.monotonic()
        shutil.copyfileobj(source, target, 1 << 20)
        os.fsync(target)
        return time.monotonic() - began


def grow(cluster: Cluster, args: argparse.Namespace) -> None:
    plain = plain_copy_seconds(cluster.folder, args.megabytes)
    cluster.start(0)
    places, client = cluster.create("data", args.ranges or 2_000), Client(cluster.port)
    for keyspace, prefix in places:
        for batch in range(round(args.megabytes * 1e6 / len(places) / (7 * VALUE_BYTES))):
            puts = [put(prefix + b"/%06d" % (7 * batch + nth), os.urandom(VALUE_BYTES)) for nth in range(7)]
            wait("a write", lambda: bool(client.execute(keyspace, puts)))
    load = Load(cluster.port, places)
    load.start()

    def settle(step: str, began: float) -> None:
        wait("even shares", lambda: max(cluster.imbalance()) <= 0.15)
        (replicas, leaders), seconds = cluster.imbalance(), time.monotonic() - began
        text = f"{step}: {seconds:.0f} s; replicas within {replicas:.0%}, leaders within {leaders:.0%}"
        report(f"{text}; longest request {load.longest:.2f} s, {load.failures} failed", load.is_alive() and load.longest <= GAP_SECONDS_MAX)
        load.longest, load.failures = 0.0, 0

    def retire(*numbers: int) -> None:
        drains = [threading.Thread(target=cluster.run, args=("ranges", "drain", f"m{number}")) for number in numbers]
        for drain in drains:
            drain.start()
        for drain, number in zip(drains, numbers):
            drain.join()
            cluster.run("member", "remove", f"m{number}")
            if number in cluster.members:
                cluster.kill(number)

    began = time.monotonic()
    cluster.start(1, 2)
    wait("three replicas", lambda: cluster.imbalance()[0] < 1)
    seconds = time.monotonic() - began
    report(f"copying: {2 * args.megabytes / seconds:.0f} MB/s, {2 * plain / seconds:.2f} of a plain copy")
    settle("1 to 3 members", began)
    began = time.monotonic()
    cluster.start(*range(3, 9))
    settle("3 to 9 members", began)
    began = time.monotonic()
    cluster.kill(4)
    retire(4)
    settle("one is lost", began)
    began = time.monotonic()
    retire(8, 7, 6, 5, 3)
    settle("8 to 3 members", began)
    load.stop.set()
    load.join()
    client = Client(cluster.port + 2)
    lost = sum(b"written" not in client.execute(keyspace, [field(1, field(1, key))]) for keyspace, key in load.written)
    report(f"{len(load.written)} writes, {lost} lost", lost == 0)


def cost(cluster: Cluster, args: argparse.Namespace) -> None:
    def timed(*words: str) -> float:
        began = time.monotonic()
        cluster.run("ranges", *words)
        return time.monotonic() - began

    def idle_rate() -> float:
        before = cluster.cpu_seconds()
        time.sleep(5)
        return (cluster.cpu_seconds() - before) / 5

    def measure(name: str) -> list[float]:
        cluster.create(name, 1)
        wait("even shares", lambda: max(cluster.imbalance()) <= 0.15)
        wait("an idle cluster", lambda: idle_rate() < 1.2 * idle_rate() + 0.01)
        members = {member for one in cluster.ranges() for member in one["replicas"]}
        idle, before, began, splits, moves = idle_rate(), cluster.cpu_seconds(), time.monotonic(), [], []
        for nth in range(20):
            splits.append(timed("split", f"{name}0", f"{nth:02}"))
            last = cluster.ranges(f"{name}0")[-1]
            if free := members - set(last["replicas"]):
                source = next(member for member in last["replicas"] if member != last["leader"])
                moves.append(timed("move", f"{name}0", str(last["range"]), source, free.pop()))
        cpu = (cluster.cpu_seconds() - before - idle * (time.monotonic() - began)) / 20
        report(f"idle with {len(cluster.ranges())} ranges: {idle / 4:.1%} of a core per member")
        return [statistics.median(splits), statistics.median(moves), cpu]

    cluster.start(0)
    cluster.start(1, 2, 3)
    wait("a healthy cluster", lambda: cluster.attempt("status").returncode == 0)
    cluster.create("few", 100)
    few = measure("early")
    places = cluster.create("many", (args.ranges or 20_000) - 100)
    for kind, small, large in zip(["a split", "a move", "processor time of both"], few, measure("late")):
        report(f"{kind}: {small * 1e3:.0f} ms, then {large * 1e3:.0f} ms", large <= 2 * small)
    restart(cluster, places)


def restart(cluster: Cluster, places: list[tuple[str, bytes]]) -> None:
    def is_led() -> bool:
        leaders = {one["leader"] for one in cluster.ranges()}
        return "0" not in leaders and len(leaders) <= len(cluster.members)

    def recover(step: str, began: float) -> None:
        load = Load(cluster.port, places)
        load.start()
        wait("a write", lambda: bool(load.written), 120)
        first = time.monotonic() - began
        # A list of all ranges takes much processor time.
        wait("leaders", is_led, 300, pause=3)
        led = time.monotonic() - began
        time.sleep(10)
        load.stop.set()
        load.join()
        text = f"{step}: first write after {first:.1f} s, all ranges led after {led:.0f} s"
        report(f"{text}; longest request {load.longest:.1f} s, {load.failures} failed")

    cluster.kill(3)
    recover("one member is killed", time.monotonic())
    began = time.monotonic()
    cluster.start(3)
    recover("it restarts", began)
    cluster.close()
    began = time.monotonic()
    cluster.start(0, 1, 2, 3)
    recover("all restart", began)


def reload(cluster: Cluster, args: argparse.Namespace) -> None:
    def pgbench(server: Cluster, *flags: str) -> str:
        command = ["pgbench", "-h", "127.0.0.1", "-p", str(server.port), "-U", "postgres", *flags, "postgres"]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    def rate(server: Cluster) -> float:
        return float(pgbench(server, "-n", "-M", "prepared", "-c", "8", "-T", "3").split("tps = ")[1].split()[0])

    (cluster.folder / "once").mkdir()
    with contextlib.closing(Cluster(cluster.binary, cluster.folder / "once", cluster.port + 2)) as once:
        for server, loads in ((cluster, 6), (once, 1)):
            server.start(0)
            for _ in range(loads):
                pgbench(server, "-i", "-s", str(args.scale))
        # Leaders check the sizes of their ranges every ten seconds.
        time.sleep(22)
        ratios = [rate(cluster) / rate(once) for _ in range(11)]
    ratio, ranges = statistics.median(ratios), len(cluster.ranges())
    report(f"after five reloads: {ratio:.2f} of the first rate ({min(ratios):.2f} to {max(ratios):.2f}), in {ranges} ranges", ratio >= 0.95)


def main() -> None:
    runs = {"grow": grow, "cost": cost, "reload": reload}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("run", choices=runs)
    parser.add_argument("--ranges", type=int, help="default: 2,000 for grow, 20,000 for cost")
    parser.add_argument("--megabytes", type=int, default=5_000, help="of one replica of all ranges; needs eight times as much disk")
    parser.add_argument("--scale", type=int, default=10, help="of pgbench")
    parser.add_argument("--port", type=int, default=22_500, help="the first of 18 ports")
    parser.add_argument("--keep", type=Path, help="an empty folder in which the data and the logs stay")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, contextlib.closing(Cluster(args.binary, args.keep or Path(folder), args.port)) as cluster:
        runs[args.run](cluster, args)
    sys.exit(bool(missed))


if __name__ == "__main__":
    main()
