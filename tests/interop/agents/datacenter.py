"""Three servers and any number of client agents, each on its own host, with Consul's configuration files and default ports."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from checks import Failed, wait_for
from hosts import Host, Network, supervised

HTTP_PORT = 8500
# The servers mark an agent as failed after this many seconds without a heartbeat.
LEASE = 10


class Agent:
    """A running `consul agent`, either a server or a client. Requests reach it from its own host."""

    def __init__(self, host: Host, settings: dict[str, object]) -> None:
        self.host = host
        self.name = host.name
        self.data = host.directory / "consul"
        own = {"node_name": host.name, "bind_addr": host.address, "data_dir": str(self.data), "disable_update_check": True}
        host.write_json("consul.json", own | settings)
        self.program = host.start("consul", Path(os.environ["FLOTILLA"]).resolve(), "consul", "agent", "-config-file=consul.json")

    def request(self, method: str, path: str, body: object = None, timeout: float = 30) -> bytes:
        return self.host.request(HTTP_PORT, method, f"/v1/{path}", body, timeout)

    def get(self, path: str, timeout: float = 30) -> Any:
        return json.loads(self.request("GET", path, timeout=timeout))

    def put(self, path: str, body: object = None) -> Any:
        return json.loads(self.request("PUT", path, body) or "null")

    def serf_health(self, node: str) -> Any:
        """Returns the check `serfHealth` of any node, or an empty dictionary."""
        return next((check for check in self.get(f"health/node/{node}") if check["CheckID"] == "serfHealth"), {})

    def wait_until_alive(self) -> float:
        return wait_for(f"serfHealth of {self.name}", lambda: self.serf_health(self.name).get("Status"), "passing")


class Datacenter:
    def __init__(self, network: Network) -> None:
        self.network = network
        hosts = [network.add_host(f"server{number}") for number in (1, 2, 3)]
        self.retry_join = [host.address for host in hosts]
        settings = {"server": True, "bootstrap_expect": 3, "client_addr": "0.0.0.0", "retry_join": self.retry_join}
        self.servers = [Agent(host, settings) for host in hosts]

    def add_client(self, name: str, **settings: object) -> Agent:
        agent = Agent(self.network.add_host(name), {"retry_join": self.retry_join, **settings})
        agent.wait_until_alive()
        return agent

    def wait_for_servers(self) -> None:
        """Waits until every server serves reads and lists all three as passing, and any one of them may fail."""
        for server in self.servers:
            wait_for(
                f"passing servers at {server.name}",
                lambda: sorted(entry["Node"]["Node"] for entry in server.get("health/service/consul?passing")),
                [server.name for server in self.servers],
            )
        wait_for("number of servers that may fail", lambda: self.servers[0].get("operator/autopilot/health")["FailureTolerance"], 1)

    def leader(self) -> Agent:
        address = self.servers[0].get("status/leader")
        for server in self.servers:
            if address.startswith(f"{server.host.address}:"):
                return server
        raise Failed(f"the leader {address!r} is none of the servers")

    def leader_first(self) -> list[Agent]:
        """Returns the servers in an order in which their failures cause at least one election."""
        leader = self.leader()
        return [leader, *(server for server in self.servers if server is not leader)]


@contextmanager
def datacenter(work: Path) -> Iterator[Datacenter]:
    with supervised(work) as network:
        dc = Datacenter(network)
        dc.wait_for_servers()
        yield dc
