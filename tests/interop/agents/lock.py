"""A lock passes to a contender soon after its holder's host fails, and never has two holders.

The sessions have no TTL, so only the check `serfHealth` can end them.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress

from checks import DEADLINE, REQUEST_ERRORS, Failed, expect, keeps, passed, wait_for
from datacenter import LEASE, Agent, Datacenter

LOCK_DELAY = 1
# The seconds from a failure to the end of the host's sessions.
DETECTION = LEASE + 2


def create_session(agent: Agent) -> str:
    session: str = agent.put("session/create", {"LockDelay": f"{LOCK_DELAY}s"})["ID"]
    (info,) = agent.get(f"session/info/{session}")
    checks = info.get("NodeChecks") or info["Checks"]
    expect("node, checks and TTL of a new session", (info["Node"], checks, info["TTL"]), (agent.name, ["serfHealth"], ""))
    return session


class Holder(threading.Thread):
    """Acquires a lock, and regards it as held until a blocking query fails or shows another session, as Consul's clients do."""

    def __init__(self, agent: Agent, key: str) -> None:
        super().__init__(daemon=True)
        self.agent = agent
        self.key = key
        self.session = create_session(agent)
        self.error: Exception | None = None
        self.gave_up_at: float | None = None
        expect(f"acquisition of {key} by {agent.name}", agent.put(f"kv/{key}?acquire={self.session}"), True)

    def run(self) -> None:
        index = 0
        try:
            # The client never times out, so that any error comes from the agent.
            while (entry := self.agent.get(f"kv/{self.key}?index={index}&wait=10m", timeout=3600)[0]).get("Session") == self.session:
                index = entry["ModifyIndex"]
        except REQUEST_ERRORS as error:
            self.error = error
        self.gave_up_at = time.monotonic()


class Contender(threading.Thread):
    """Waits with a blocking query until a lock is free, and then tries to acquire it until the lock-delay is over."""

    def __init__(self, agent: Agent, key: str) -> None:
        super().__init__(daemon=True)
        self.agent = agent
        self.key = key
        self.session = create_session(agent)
        # The lock passed at some moment between these two.
        self.requested_at: float | None = None
        self.acquired_at: float | None = None
        expect(f"acquisition of the held lock {key} by {agent.name}", agent.put(f"kv/{key}?acquire={self.session}"), False)

    def run(self) -> None:
        index = 0
        while self.acquired_at is None:
            with suppress(*REQUEST_ERRORS):
                (entry,) = self.agent.get(f"kv/{self.key}?index={index}&wait=10m", timeout=3600)
                index = 0
                if entry.get("Session") in (None, self.session):
                    self.acquire()
                else:
                    index = entry["ModifyIndex"]
            time.sleep(0.1)

    def acquire(self) -> None:
        # A request that failed may have been applied, so its time stands until the servers refuse a later one.
        self.requested_at = self.requested_at or time.monotonic()
        if self.agent.put(f"kv/{self.key}?acquire={self.session}"):
            self.acquired_at = time.monotonic()
        else:
            self.requested_at = None


def hand_over(title: str, holding: Agent, waiting: Agent, fault: Callable[[], object], limit: float) -> None:
    """Injects `fault` while one host holds a lock and another waits. The lock must pass within `limit` seconds plus the lock-delay."""
    key = f"locks/{time.monotonic_ns()}"
    holder = Holder(holding, key)
    contender = Contender(waiting, key)
    holder.start()
    contender.start()
    keeps("holder's error and contender's success before the fault", lambda: (holder.error, contender.acquired_at), (None, None), 2)

    began = time.monotonic()
    fault()
    contender.join(DEADLINE)
    if contender.requested_at is None or contender.acquired_at is None:
        raise Failed(f"{title}: the contender has no lock after {DEADLINE} s")
    acquired = contender.acquired_at - began
    if holder.gave_up_at is None or holder.gave_up_at >= contender.requested_at:
        raise Failed(f"{title}: two holders: the contender acquired the lock after {acquired:.1f} s, before the holder gave it up")
    if holder.error is None:
        raise Failed(f"{title}: the holder's session ended before the holder saw an error")
    if acquired > limit + LOCK_DELAY:
        raise Failed(f"{title}: the lock passed after {acquired:.1f} s; the limit is {limit + LOCK_DELAY} s")
    expect("session of the lock", waiting.get(f"kv/{key}?consistent")[0].get("Session"), contender.session)
    expect(f"sessions of {holding.name}", waiting.get(f"session/node/{holding.name}"), [])
    expect(f"serfHealth of {holding.name}", waiting.serf_health(holding.name).get("Status"), "critical")
    passed(f"{title}: the holder saw an error after {holder.gave_up_at - began:.1f} s, and the contender acquired after {acquired:.1f} s")


def check(dc: Datacenter) -> None:
    a, b = dc.add_client("a"), dc.add_client("b")

    hand_over("agent killed", a, b, a.program.kill, DETECTION)
    a.program.start()
    passed(f"the restarted agent is passing after {a.wait_until_alive():.1f} s")

    hand_over("host cut off", a, b, a.host.cut_off, DETECTION)
    a.host.reconnect()
    passed(f"the reconnected agent is passing after {a.wait_until_alive():.1f} s")

    expect("exit status after SIGTERM", a.program.terminate(), 0)
    wait_for("node of the agent that left", lambda: b.get("catalog/node/a"), None, limit=LEASE / 2)
    passed("SIGTERM removes the agent's node")
