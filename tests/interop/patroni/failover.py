"""Fails over a Patroni cluster of two nodes, and then the Flotilla cluster of three members that is its store.

Usage: failover.py etcd3|consul PORT...

`run` starts this script in a directory that holds `flotilla`, `postgresql` and Patroni's `venv`.
"""

import base64
import json
import os
import secrets
import signal
import subprocess
import sys
import time
import traceback
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any

# Patroni's settings, in seconds. It requires LOOP_WAIT + 2 * RETRY_TIMEOUT <= TTL, and demotes a primary that cannot reach the store for
# RETRY_TIMEOUT. That must cover an election on a busy machine.
TTL = 30
LOOP_WAIT = 2
RETRY_TIMEOUT = 14
# The limit of every wait, in seconds.
DEADLINE = 180

SCOPE = "shop"
LEADER_KEY = f"service/{SCOPE}/leader"
PASSWORD = secrets.token_hex()
WORK = Path.cwd()
(POSTGRESQL,) = WORK.glob("postgresql/usr/lib/postgresql/*/bin")


class Failed(Exception):
    """A check or a statement failed."""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failed(f"{what}: expected {wanted!r}, found {found!r}")


def wait_for(what: str, probe: Callable[[], object], wanted: object = True) -> None:
    """Polls until `probe` returns `wanted`. Errors count as another value, because a server may still be starting."""
    deadline = time.monotonic() + DEADLINE
    while True:
        try:
            found = probe()
        except (Failed, OSError, HTTPException, subprocess.TimeoutExpired) as error:
            found = error
        if found == wanted or time.monotonic() > deadline:
            return expect(f"{what}, after {DEADLINE} s", found, wanted)
        time.sleep(0.5)


def request(port: int, path: str, body: object = None) -> Any:
    """Sends a GET, or a POST if there is a body, and returns the JSON of the response."""
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", data, timeout=30) as response:
        return json.load(response)


class Server:
    """A program with a directory of its own, in which all its processes run."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True)
        self.name = directory.name
        self.directory = directory
        self.log = directory / "log"
        self.process: subprocess.Popen[bytes] | None = None

    def spawn(self, *command: str | Path) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()


class Member(Server):
    """A member of the Flotilla cluster."""

    def __init__(self, directory: Path, ports: Iterator[int], store: str) -> None:
        super().__init__(directory)
        self.store = store
        self.etcd_port, self.consul_port = next(ports), next(ports)
        self.peer_url = f"http://127.0.0.1:{next(ports)}"

    def start(self, members: list["Member"]) -> None:
        self.spawn(
            WORK / "flotilla",
            "server",
            f"--name={self.name}",
            "--data-dir=data",
            f"--listen-client-urls=http://127.0.0.1:{self.etcd_port}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            "--initial-cluster=" + ",".join(f"{member.name}={member.peer_url}" for member in members),
            *([f"--consul=http://127.0.0.1:{self.consul_port}"] if self.store == "consul" else []),
        )

    def raft_status(self) -> tuple[str, bool]:
        """Returns this member's id, and whether it leads the store's Raft group. A Consul datacenter is a group of its own."""
        if self.store == "consul":
            servers = request(self.consul_port, "/v1/operator/raft/configuration?stale")["Servers"]
            (own,) = (server for server in servers if server["Address"] == self.peer_url.removeprefix("http://"))
            return own["ID"], own["Leader"]
        status = request(self.etcd_port, "/v3/maintenance/status", {})
        return status["header"]["member_id"], status.get("leader") == status["header"]["member_id"]

    def is_leader(self) -> bool:
        return self.raft_status()[1]

    def take_leadership(self, members: list["Member"]) -> bool:
        """Asks the leader to transfer its leadership to this member. Returns whether this member leads."""
        own_id = self.raft_status()[0]
        for leader in (member for member in members if member is not self and member.is_leader()):
            if self.store == "consul":
                request(leader.consul_port, f"/v1/operator/raft/transfer-leader?id={own_id}", {})
            else:
                request(leader.etcd_port, "/v3/maintenance/transfer-leadership", {"targetID": own_id})
        return self.is_leader()


class Node(Server):
    """Patroni and its PostgreSQL server."""

    def __init__(self, directory: Path, ports: Iterator[int], store_settings: dict[str, object]) -> None:
        super().__init__(directory)
        self.port, self.api_port = next(ports), next(ports)
        address, api_address = f"127.0.0.1:{self.port}", f"127.0.0.1:{self.api_port}"
        settings = {
            "scope": SCOPE,
            "name": self.name,
            **store_settings,
            "restapi": {"listen": api_address, "connect_address": api_address},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"ttl": TTL, "loop_wait": LOOP_WAIT, "retry_timeout": RETRY_TIMEOUT, "postgresql": {"use_pg_rewind": True}},
                "initdb": ["data-checksums"],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": str(POSTGRESQL),
                "data_dir": str(directory / "data"),
                "pgpass": str(directory / "pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "pg_hba": ["host all all 127.0.0.1/32 scram-sha-256", "host replication all 127.0.0.1/32 scram-sha-256"],
                "basebackup": {"checkpoint": "fast"},
                # With these two, a killed server leaves no files outside its directory.
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
        }
        (directory / "patroni.yml").write_text(json.dumps(settings))

    def start(self) -> None:
        self.spawn(sys.executable, "-m", "patroni", "patroni.yml")

    def kill(self) -> None:
        """Kills Patroni and then all processes of PostgreSQL, as a failure of the host would."""
        super().kill()
        wait_for(f"processes of {self.name}", self.kill_remaining, [])
        # A killed server cannot remove its System V shared memory. Line 7 of its lock file has the key and the id.
        with suppress(FileNotFoundError, IndexError):
            segment = (self.directory / "data/postmaster.pid").read_text().splitlines()[6].split()[1]
            # The segment is already gone if this node was killed before.
            subprocess.run(["ipcrm", "--shmem-id", segment], stderr=subprocess.DEVNULL)

    def kill_remaining(self) -> list[int]:
        """Kills the processes that run in this node's directory, and returns their ids. PostgreSQL's share no process group."""
        killed = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (process / "cwd").readlink().is_relative_to(self.directory):
                    os.kill(int(process.name), signal.SIGKILL)
                    killed.append(int(process.name))
        return killed

    def sql(self, statement: str) -> str:
        server = f"host=127.0.0.1 port={self.port} user=postgres"
        psql = subprocess.run(
            [POSTGRESQL / "psql", "--no-psqlrc", "--no-align", "--tuples-only", "--command", statement, server],
            env={**os.environ, "PGPASSWORD": PASSWORD},
            capture_output=True,
            text=True,
            timeout=DEADLINE,
        )
        if psql.returncode != 0:
            raise Failed(f"{self.name}: {statement}: {psql.stderr.strip()}")
        return psql.stdout.strip()

    def rows(self) -> int:
        return int(self.sql("SELECT count(*) FROM orders"))

    def status(self) -> Any:
        return request(self.api_port, "/patroni")

    def role(self) -> tuple[object, object]:
        status = self.status()
        return status.get("role"), status.get("replication_state", status["state"])


class Test:
    """The steps for one of Patroni's stores."""

    def __init__(self, store: str, ports: Iterator[int]) -> None:
        self.store = store
        self.began = time.monotonic()
        self.members = [Member(WORK / store / name, ports, store) for name in ("a", "b", "c")]
        self.primary = Node(WORK / store / "pg1", ports, self.store_settings(self.members[0]))
        self.replica = Node(WORK / store / "pg2", ports, self.store_settings(self.members[1]))
        self.servers: list[Server] = [self.primary, self.replica, *self.members]
        self.rows = 0

    def store_settings(self, agent: Member) -> dict[str, object]:
        if self.store == "consul":
            return {"consul": {"host": f"127.0.0.1:{agent.consul_port}", "register_service": True, "service_check_interval": "2s"}}
        return {"etcd3": {"hosts": [f"127.0.0.1:{member.etcd_port}" for member in self.members]}}

    def passed(self, what: str) -> None:
        print(f"ok: {self.store}, {time.monotonic() - self.began:.0f} s: {what}", flush=True)

    def lock(self) -> tuple[str, object, object]:
        """Returns the holder of Patroni's leader key, its session or lease, and the index at which the key was created."""
        member = self.members[-1]
        if self.store == "consul":
            (entry,) = request(member.consul_port, f"/v1/kv/{LEADER_KEY}?consistent")
            return base64.b64decode(entry["Value"]).decode(), entry.get("Session"), entry["CreateIndex"]
        key = base64.b64encode(f"/{LEADER_KEY}".encode()).decode()
        entries = request(member.etcd_port, "/v3/kv/range", {"key": key}).get("kvs", [])
        expect("number of leader keys", len(entries), 1)
        entry = entries[0]
        return base64.b64decode(entry["value"]).decode(), entry["lease"], entry["create_revision"]

    def wait_for_tags(self, replicas: list[Node]) -> None:
        """Waits until the primary and `replicas` are the only passing instances of their tags, at every member."""
        if self.store != "consul":
            return
        for member in self.members:
            for tag, nodes in (("primary", [self.primary]), ("replica", replicas)):
                path = f"/v1/health/service/{SCOPE}?passing&tag={tag}"
                wait_for(
                    f"ports with the tag {tag} at {member.name}",
                    lambda: [instance["Service"]["Port"] for instance in request(member.consul_port, path)],
                    [node.port for node in nodes],
                )

    def write(self, count: int) -> None:
        self.primary.sql(f"INSERT INTO orders SELECT generate_series({self.rows + 1}, {self.rows + count})")
        self.rows += count

    def wait_for_primary(self) -> None:
        wait_for(f"role of {self.primary.name}", self.primary.role, ("primary", "running"))
        wait_for("holder of the leader key", lambda: self.lock()[0], self.primary.name)

    def wait_for_replica(self) -> None:
        wait_for(f"role of {self.replica.name}", self.replica.role, ("replica", "streaming"))
        self.write(100)
        wait_for(f"rows of {self.replica.name}", self.replica.rows, self.rows)
        self.wait_for_tags([self.replica])

    def start(self) -> None:
        for member in self.members:
            member.start(self.members)
        for member in self.members:
            wait_for(f"health of {member.name}", lambda: request(member.etcd_port, "/health")["health"], "true")
        self.primary.start()
        self.wait_for_primary()
        self.primary.sql("CREATE TABLE orders (id integer PRIMARY KEY)")
        self.replica.start()
        self.wait_for_replica()
        self.passed("pg1 is the primary, and pg2 has its rows")

    def kill_primary(self) -> None:
        self.primary.kill()
        self.primary, self.replica = self.replica, self.primary
        self.wait_for_primary()
        expect("rows after the failover", self.primary.rows(), self.rows)
        self.write(100)
        self.wait_for_tags([])
        self.passed("pg1 was killed; pg2 is the primary and has all rows")

        self.replica.start()
        self.wait_for_replica()
        self.passed("pg1 rejoined as a replica and has the new rows")

    def victim(self) -> Member:
        """Returns the member to kill as Flotilla's leader."""
        if self.store == "consul":
            # This store knows one address, so Patroni cannot survive the loss of its own member. No node uses the third.
            return self.members[2]
        # The hardest case: the primary loses its connection as well.
        selected = [line for line in self.primary.log.read_text().splitlines() if "Selected new etcd server" in line][-1]
        (member,) = (member for member in self.members if selected.endswith(f":{member.etcd_port}"))
        return member

    def kill_flotilla_leader(self) -> None:
        lock = self.lock()
        started = self.primary.sql("SELECT pg_postmaster_start_time()")
        victim = self.victim()
        wait_for(f"leadership of {victim.name}", lambda: victim.take_leadership(self.members))
        victim.kill()
        self.members.remove(victim)
        wait_for("a new leader of Flotilla", lambda: any(member.is_leader() for member in self.members))

        # The leader key outlives a whole TTL only if the new leader accepts renewals. No write may fail meanwhile.
        expiry = time.time() + TTL + LOOP_WAIT
        while self.primary.status()["dcs_last_seen"] <= expiry:
            if time.time() > expiry + DEADLINE:
                raise Failed(f"{self.primary.name} does not reach the store")
            self.write(1)
            time.sleep(0.5)
        expect("leader key", self.lock(), lock)
        # A demotion restarts PostgreSQL.
        expect("start time of the primary", self.primary.sql("SELECT pg_postmaster_start_time()"), started)
        self.wait_for_primary()
        self.wait_for_replica()
        self.passed("Flotilla's leader was killed; pg2 kept its lock and accepted every write")

    def print_logs(self) -> None:
        for server in self.servers:
            if server.log.exists():
                lines = server.log.read_text(errors="replace").splitlines()[-40:]
                print(f"-- the end of the log of {server.name} ({self.store})", *lines, sep="\n", file=sys.stderr)


def main() -> None:
    store, *ports = sys.argv[1:]
    if store not in ("etcd3", "consul"):
        sys.exit(f"unknown store {store}; the stores are etcd3 and consul")
    test = Test(store, map(int, ports))
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit(130))
    try:
        test.start()
        test.kill_primary()
        test.kill_flotilla_leader()
    except Exception as error:
        test.print_logs()
        traceback.print_exc()
        sys.exit(f"FAILED: {store}: {error}")
    finally:
        # A second signal must not interrupt the clean-up.
        for number in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        for server in test.servers:
            server.kill()


if __name__ == "__main__":
    main()
