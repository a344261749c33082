"""Failures of servers neither give a lock two holders nor take a lock from a live host."""

import time
from collections.abc import Callable

from checks import keeps, passed, wait_for
from datacenter import LEASE, Agent, Datacenter
from lock import Holder, hand_over

# An election, a full lease under the new leader, and a margin for a busy machine, in seconds.
DETECTION_WITH_ELECTION = 45
OUTAGE = 30


def fail_with_leader(dc: Datacenter, title: str, holding: Agent, waiting: Agent, fault: Callable[[], None]) -> None:
    leader = dc.leader()

    def both() -> None:
        fault()
        leader.program.kill()

    hand_over(f"{title}, leader killed", holding, waiting, both, DETECTION_WITH_ELECTION)
    leader.program.start()
    dc.wait_for_servers()


class LiveHosts:
    """Clients that each hold a lock. The index of `serfHealth` reveals a critical status that was too short for polling."""

    def __init__(self, clients: list[Agent]) -> None:
        self.holders = [Holder(client, f"held/{client.name}") for client in clients]
        self.indexes = [client.serf_health(client.name)["ModifyIndex"] for client in clients]

    def state(self) -> list[object]:
        state: list[object] = []
        for holder in self.holders:
            health = holder.agent.serf_health(holder.agent.name)
            state.append((health.get("Status"), health.get("ModifyIndex"), holder.agent.get(f"kv/{holder.key}")[0].get("Session")))
        return state

    def expect_unharmed(self, title: str) -> None:
        """Waits until all agents serve again, and then watches them for longer than any lease that the fault could have ended."""
        recovery = wait_for(f"{title}: all agents serve reads", lambda: bool(self.state()))
        wanted = [("passing", index, holder.session) for holder, index in zip(self.holders, self.indexes)]
        keeps(f"{title}: serfHealth, its index and the lock's session of each host", self.state, wanted, 1.5 * LEASE)
        passed(f"{title}: all agents served after {recovery:.1f} s; none became critical or lost its lock")


def check(dc: Datacenter) -> None:
    a, b, c = (dc.add_client(name) for name in "abc")

    fail_with_leader(dc, "agent killed", a, b, a.program.kill)
    a.program.start()
    a.wait_until_alive()
    fail_with_leader(dc, "host cut off", a, b, a.host.cut_off)
    a.host.reconnect()
    a.wait_until_alive()

    live = LiveHosts([a, b, c])
    for server in dc.leader_first():
        server.program.kill()
        live.expect_unharmed(f"{server.name} killed")
        server.program.start()
        dc.wait_for_servers()

    # Unlike a killed server, this one resets no connection, so agents must notice its silence.
    for server in dc.leader_first():
        server.host.cut_off()
        live.expect_unharmed(f"{server.name} cut off")
        server.host.reconnect()
        dc.wait_for_servers()

    for server in dc.servers:
        server.program.kill()
    time.sleep(OUTAGE)
    for server in dc.servers:
        server.program.start()
    live.expect_unharmed(f"all servers down for {OUTAGE} s")
    dc.wait_for_servers()

    for server in dc.servers:
        server.host.cut_off()
    time.sleep(OUTAGE)
    for server in dc.servers:
        server.host.reconnect()
    live.expect_unharmed(f"all servers cut off for {OUTAGE} s")
