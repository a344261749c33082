"""Agents repair the catalog after a restore of an older snapshot, and after the servers have lost all data."""

import shutil
import sys

from checks import expect, keeps, passed, wait_for
from datacenter import LEASE, Agent, Datacenter

# The seconds in which the agents must repair the catalog.
REPAIR = 10
WEB_PORT = 8080

# The status of each check, by node and by service. The node's own checks are listed under the empty name.
Catalog = dict[str, dict[str, list[str]]]


def catalog(server: Agent, nodes: list[str]) -> Catalog:
    found: Catalog = {}
    for name in nodes:
        if node := server.get(f"catalog/node/{name}"):
            found[name] = {service: [] for service in node["Services"] or ()}
            for check in server.get(f"health/node/{name}"):
                found[name].setdefault(check["ServiceID"], []).append(check["Status"])
    return found


def register_ttl(agent: Agent, name: str, result: str) -> None:
    """Registers a service whose check starts as critical, so that only the agent's memory of `result` can restore the status."""
    agent.put("agent/service/register", {"Name": name, "Check": {"TTL": "1h"}})
    agent.put(f"agent/check/{result}/service:{name}")


def register_http(agent: Agent, name: str, port: int) -> None:
    agent.put("agent/service/register", {"Name": name, "Port": port, "Check": {"HTTP": f"http://127.0.0.1:{port}/", "Interval": "1s"}})


def expect_repair(title: str, server: Agent, wanted: Catalog) -> None:
    seconds = wait_for(f"{title}: catalog", lambda: catalog(server, list(wanted)), wanted, limit=REPAIR)
    keeps(f"{title}: repaired catalog", lambda: catalog(server, list(wanted)), wanted, 1.5 * LEASE)
    passed(f"{title}: the catalog was right after {seconds:.1f} s, and stayed so")


def restore(title: str, dc: Datacenter, snapshot: bytes, wanted: Catalog) -> None:
    server = dc.servers[0]
    server.put("kv/moment", b"after")
    server.put("snapshot", snapshot)
    expect(f"{title}: a key", server.request("GET", "kv/moment?raw&consistent"), b"before")
    expect_repair(title, server, wanted)
    # The snapshot lists this node as alive, but no agent renews its lease.
    wait_for(f"{title}: the node that left is passing", lambda: server.serf_health("left").get("Status") == "passing", False, limit=LEASE)
    dc.wait_for_servers()


def check(dc: Datacenter) -> None:
    server = dc.servers[0]
    a = dc.add_client("a", services=[{"name": "from-file", "port": 1}])
    b, left = dc.add_client("b"), dc.add_client("left")
    a.host.start("web", sys.executable, "-m", "http.server", "--bind=127.0.0.1", str(WEB_PORT))
    for name in ("kept", "removed", "changed"):
        register_ttl(a, name, "pass")
    register_ttl(b, "removed", "pass")
    wanted: Catalog = {
        "a": {"": ["passing"], "from-file": [], "kept": ["passing"], "removed": ["passing"], "changed": ["passing"]},
        "b": {"": ["passing"], "removed": ["passing"]},
    }
    wait_for("catalog before the snapshot", lambda: catalog(server, list(wanted)), wanted)
    server.put("kv/moment", b"before")
    snapshot = server.request("GET", "snapshot")

    expect("exit status after SIGTERM", left.program.terminate(), 0)
    late = dc.add_client("late")
    register_ttl(late, "added", "warn")
    register_ttl(b, "added", "pass")
    a.put("agent/check/warn/service:changed")
    for agent in (a, b):
        agent.put("agent/service/deregister/removed")
        # Both hosts check the same URL, but only `a` runs the web server.
        register_http(agent, "web", WEB_PORT)
    wanted = {
        "a": {"": ["passing"], "from-file": [], "kept": ["passing"], "changed": ["warning"], "web": ["passing"]},
        "b": {"": ["passing"], "added": ["passing"], "web": ["critical"]},
        "late": {"": ["passing"], "added": ["warning"]},
    }
    wait_for("catalog after the snapshot", lambda: catalog(server, list(wanted)), wanted)

    restore("snapshot restored", dc, snapshot, wanted)

    for lost in dc.servers:
        lost.program.kill()
        shutil.rmtree(lost.data)
    for lost in dc.servers:
        lost.program.start()
    dc.wait_for_servers()
    expect("the servers have no keys", server.put("kv/moment?cas=0"), True)
    expect_repair("cluster rebuilt", server, wanted)

    restore("snapshot restored to the rebuilt cluster", dc, snapshot, wanted)
