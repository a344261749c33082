"""Members that serve every kind of keyspace, and one way to write and list the keys of each kind."""

import base64
import json
import socket
import struct
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "sql"))
from servers import FLOTILLA, Failed, Member, expect, free_ports, output, wait_for

KINDS = ("default", "extra", "dc1", "bank", "hashed", "sql:postgres")
TIMEOUT = 5


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def fetch(url: str, body: bytes | None = None, method: str | None = None) -> Any:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, body, method=method), timeout=TIMEOUT) as response:
        return json.loads(response.read() or b"null")


def backup(*arguments: str | Path, env: dict[str, str] | None = None) -> Any:
    """Runs a subcommand that must succeed, and returns its JSON."""
    return json.loads(output(FLOTILLA, "backup", *arguments, "--json", env=env or {}, timeout=600).splitlines()[-1])


def refusal(code: int, *arguments: str | Path, env: dict[str, str] | None = None) -> str:
    """Runs a subcommand that must exit with this code, and returns its standard error."""
    done = subprocess.run([FLOTILLA, "backup", *arguments], env=env or {}, capture_output=True, text=True, timeout=600)
    expect(f"the exit code of {arguments} ({done.stderr})", done.returncode, code)
    return done.stderr


class Store(Member):
    """A member with a second etcd keyspace and a Consul datacenter."""

    def __init__(self, name: str, work: Path) -> None:
        port, peer_port, extra, consul = free_ports(4)
        self.urls = {"default": f"http://127.0.0.1:{port}", "extra": f"http://127.0.0.1:{extra}", "dc1": f"http://127.0.0.1:{consul}"}
        super().__init__(name, work, port, peer_port, [f"--keyspace=extra={self.urls['extra']}", f"--consul={self.urls['dc1']}"])
        (self.directory / "consul.json").write_text(json.dumps({"node_name": f"node-{name}"}))
        self.flags = [*self.flags, "--consul-config=consul.json"]

    def sql(self, statement: str, database: str = "postgres") -> list[str]:
        """The first column of the result, by the simple query protocol."""
        with socket.create_connection(("127.0.0.1", self.port), TIMEOUT) as connection, connection.makefile("rb") as stream:
            startup = struct.pack("!I", 3 << 16) + f"user\0postgres\0database\0{database}\0\0".encode()
            query = statement.encode() + b"\0"
            connection.sendall(struct.pack("!I", len(startup) + 4) + startup + b"Q" + struct.pack("!I", len(query) + 4) + query)
            rows, ready = [], 0
            while ready < 2:
                if len(head := stream.read(5)) < 5:
                    raise Failed("the server closed the connection")
                body = stream.read(struct.unpack("!I", head[1:])[0] - 4)
                if head[:1] == b"E":
                    raise Failed(f"{statement}: {body!r}")
                if head[:1] == b"D":
                    rows.append(body[6 : 6 + struct.unpack("!i", body[2:6])[0]].decode())
                ready += head[:1] == b"Z"
            return rows

    def put(self, keyspace: str, key: str) -> None:
        """It can be repeated. In `bank`, one transaction writes the key to two ranges."""
        put = {"key": encoded(key), "value": encoded(key)}
        if keyspace.startswith("dc"):
            fetch(f"{self.urls[keyspace]}/v1/kv/{key}", key.encode(), "PUT")
        elif keyspace in self.urls:
            fetch(f"{self.urls[keyspace]}/v3/kv/put", json.dumps(put).encode())
        elif keyspace.startswith("sql:"):
            self.sql(f"INSERT INTO chain VALUES ('{key}') ON CONFLICT DO NOTHING", keyspace[4:])
        else:
            puts = [put] + [put | {"key": encoded("~" + key)}] * keyspace.startswith("bank")
            fetch(f"{self.url}/v1/ranged/execute", json.dumps({"keyspace": keyspace, "operations": [{"put": put} for put in puts]}).encode())

    def keys(self, keyspace: str) -> set[str]:
        if keyspace.startswith("dc"):
            try:
                return set(fetch(f"{self.urls[keyspace]}/v1/kv/?keys"))
            except urllib.error.HTTPError as error:
                if error.code == 404:
                    return set()
                raise
        if keyspace.startswith("sql:"):
            return set(self.sql("SELECT key FROM chain", keyspace[4:]))
        if keyspace in self.urls:
            pairs = fetch(f"{self.urls[keyspace]}/v3/kv/range", b'{"key": "AA==", "range_end": "AA=="}').get("kvs", [])
            return {base64.b64decode(pair["key"]).decode() for pair in pairs}
        keys, start = set(), ""
        while True:
            scan = {"keyspace": keyspace, "operations": [{"scan": {"start": start}}]}
            found = fetch(f"{self.url}/v1/ranged/execute", json.dumps(scan).encode())["results"][0]["found"]
            keys |= {base64.b64decode(pair["key"]).decode() for pair in found.get("pairs", [])}
            if not (start := found.get("next", "")):
                break
        copies = {key[1:] for key in keys if key.startswith("~")}
        keys -= {"~" + key for key in copies}
        expect(f"the keys of {keyspace} that lack their copy", keys ^ copies if keyspace.startswith("bank") else set(), set())
        return keys

    def restore_flags(self) -> list[str]:
        cluster = ",".join(f"{member.name}={member.peer_url}" for member in self.cluster)
        return [f"--data-dir={self.directory}/data", f"--name={self.name}", f"--initial-advertise-peer-urls={self.peer_url}", f"--initial-cluster={cluster}"]

    def wait_until_ready(self) -> None:
        for keyspace in self.urls:
            wait_for(f"{self.name} serves {keyspace}", lambda: self.keys(keyspace) is not None)


@contextmanager
def stores(work: Path, size: int) -> Iterator[list[Store]]:
    """The members of a cluster, not started yet."""
    members = [Store(f"m{at + 1}", work) for at in range(size)]
    try:
        for member in members:
            member.cluster = list(members)
        yield members
        for member in members:
            expect(f"a panic in the log of {member.name}", member.log.exists() and "panicked" in member.log.read_text(errors="replace"), False)
    except Exception:
        for member in members:
            print(f"-- the log of {member.name} ends with:\n{member.log.exists() and member.log_tail()}", file=sys.stderr)
        raise
    finally:
        for member in members:
            member.stop()


def start(members: list[Store]) -> None:
    for member in members:
        member.start()
    for member in members:
        member.wait_until_ready()


def create_keyspaces(member: Store) -> None:
    member.command("ranges", "create", "bank", "--split=~")
    member.command("ranges", "create", "hashed", "--hashed", "--ranges=3")
    member.sql("CREATE TABLE chain (key text PRIMARY KEY)")


def endpoints(members: list[Store]) -> str:
    return "--endpoints=" + ",".join(member.url for member in members)
