"""Patroni keeps its primary while each server in turn is killed, although it knows only the address of its host's agent."""

import json
import secrets
import time
from typing import Any

from checks import DEADLINE, Failed, downloaded, expect, passed, wait_for
from datacenter import Agent, Datacenter
from hosts import AS_NOBODY

# Patroni's settings, in seconds. It demotes a primary that cannot reach the store for RETRY_TIMEOUT. Only LOOP_WAIT is not the default.
TTL = 30
LOOP_WAIT = 2
RETRY_TIMEOUT = 10

SCOPE = "shop"
API_PORT = 8008
PASSWORD = secrets.token_hex()


class Database:
    """Patroni and its PostgreSQL server, on the host of an agent."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.host = host = agent.host
        package = downloaded("patroni/postgresql")
        (self.programs,) = package.glob("usr/lib/postgresql/*/bin")
        self.libraries = ":".join(map(str, package.glob("**/*-linux-*")))
        settings = {
            "scope": SCOPE,
            "name": host.name,
            "consul": {"host": "127.0.0.1:8500", "register_service": True, "service_check_interval": "2s"},
            "restapi": {"listen": f"0.0.0.0:{API_PORT}", "connect_address": f"{host.address}:{API_PORT}"},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": TTL, "loop_wait": LOOP_WAIT, "retry_timeout": RETRY_TIMEOUT}},
            "postgresql": {
                "listen": "0.0.0.0:5432",
                "connect_address": f"{host.address}:5432",
                "bin_dir": str(self.programs),
                "data_dir": str(host.directory / "postgresql"),
                "pgpass": str(host.directory / "pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "pg_hba": ["host all all all scram-sha-256", "host replication all all scram-sha-256"],
                "basebackup": {"checkpoint": "fast"},
                # With these two, a killed server leaves no files outside its directory.
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
        }
        host.write_json("patroni.yml", settings)
        python = downloaded("patroni/venv") / "bin/python"
        host.start("patroni", *AS_NOBODY, python, "-m", "patroni", "patroni.yml", LD_LIBRARY_PATH=self.libraries)

    def sql(self, statement: str) -> str:
        arguments = ("--no-psqlrc", "--no-align", "--tuples-only", "--command", statement, "host=127.0.0.1 user=postgres")
        return self.host.output(self.programs / "psql", *arguments, LD_LIBRARY_PATH=self.libraries, PGPASSWORD=PASSWORD)

    def status(self) -> Any:
        return json.loads(self.host.request(API_PORT, "GET", "/patroni"))

    def role(self) -> tuple[object, object]:
        status = self.status()
        return status.get("role"), status.get("replication_state", status["state"])

    def tenure(self) -> tuple[object, ...]:
        """Returns values that change if the primary loses its lock or is demoted, which restarts PostgreSQL."""
        (key,) = self.agent.get(f"kv/service/{SCOPE}/leader?consistent")
        return key["Value"], key["Session"], key["CreateIndex"], key["LockIndex"], self.sql("SELECT pg_postmaster_start_time()")


def passing_nodes(agent: Agent) -> list[list[str]]:
    """Returns the nodes with a passing primary, and those with a passing replica."""
    paths = (f"health/service/{SCOPE}?passing&tag={tag}" for tag in ("primary", "replica"))
    return [[entry["Node"]["Node"] for entry in agent.get(path)] for path in paths]


def write_for_a_ttl(primary: Database) -> int:
    """Writes rows until the primary has reached the store a whole TTL from now, and returns their number. No write may fail."""
    rows = 0
    expiry = time.time() + TTL + LOOP_WAIT
    while primary.status()["dcs_last_seen"] <= expiry:
        if time.time() > expiry + DEADLINE:
            raise Failed("the primary does not reach the store")
        primary.sql("INSERT INTO orders DEFAULT VALUES")
        rows += 1
        time.sleep(0.5)
    return rows


def check(dc: Datacenter) -> None:
    primary = Database(dc.add_client("pg1"))
    wait_for("role of pg1", primary.role, ("primary", "running"))
    primary.sql("CREATE TABLE orders (id serial PRIMARY KEY)")
    replica = Database(dc.add_client("pg2"))
    wait_for("role of pg2", replica.role, ("replica", "streaming"))
    nodes = [["pg1"], ["pg2"]]
    wait_for("passing primaries and replicas", lambda: passing_nodes(replica.agent), nodes)
    tenure = primary.tenure()
    passed("pg1 is the primary and pg2 its replica, each on its own node")

    rows = 0
    # The primary's agent stays with one server until that fails, so it loses its server at least once.
    for server in dc.leader_first():
        server.program.kill()
        rows += write_for_a_ttl(primary)
        expect("leader key and start time of the primary", primary.tenure(), tenure)
        expect("passing primaries and replicas", passing_nodes(replica.agent), nodes)
        server.program.start()
        dc.wait_for_servers()
        passed(f"{server.name} was down for over {TTL} s; pg1 kept its lock and its service, and accepted every write")

    expect("leader key and start time of the primary", primary.tenure(), tenure)
    wait_for("rows of pg2", lambda: int(replica.sql("SELECT count(*) FROM orders")), rows)
    passed(f"pg2 has all {rows} rows")
