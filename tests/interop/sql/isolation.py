"""Runs the scenarios of `isolation/*.txt` on both servers, at each isolation level, and compares who waits, who sees what and who fails.

A scenario starts with `== NAME`, on a new table `t` with the rows of SETUP. Its lines are:

    a: STATEMENT               a step of session a, b or c; CANCEL and DISCONNECT are actions of the client
      differs LEVELS: OUTCOME  what Flotilla does instead in the previous step, at `rc`, `rr`, `ser` or `all`
      because REASON           required for a scenario with differences

The outcome of a step lists the statements that finished and the sessions that still wait: `a COMMIT; b UPDATE 1; c waits`. PostgreSQL
runs first, and reports exactly who waits. Flotilla's session counts as waiting if it is still silent after another session has made
several round trips. A listed difference that no longer exists is a failure too.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from servers import DEADLINE, Failed, Server, expect
from sessions import Session

LEVELS = {"rc": "READ COMMITTED", "rr": "REPEATABLE READ", "ser": "SERIALIZABLE"}
SETUP = """
    DROP TABLE IF EXISTS t, u CASCADE; DROP SEQUENCE IF EXISTS s;
    CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL, name text UNIQUE);
    INSERT INTO t VALUES (1, 10, 'one'), (2, 20, 'two'), (3, 30, 'three')
"""
# The time after which a statement that should finish is reported as waiting.
FINISH_SECONDS = 20


@dataclass
class Step:
    session: str
    statement: str
    differences: dict[str, str] = field(default_factory=dict)


@dataclass
class Scenario:
    name: str
    steps: list[Step] = field(default_factory=list)
    reason: str = ""


def read_scenarios() -> list[Scenario]:
    scenarios: list[Scenario] = []
    for path in sorted(Path(__file__).with_suffix("").glob("*.txt")):
        for line in path.read_text().splitlines():
            match line.split(maxsplit=1):
                case [] | ["#", *_]:
                    pass
                case ["==", name]:
                    scenarios.append(Scenario(f"{path.stem}: {name}"))
                case ["a:" | "b:" | "c:" as session, statement]:
                    scenarios[-1].steps.append(Step(session[0], statement))
                case ["differs", rest]:
                    levels, outcome = rest.split(": ", 1)
                    scenarios[-1].steps[-1].differences |= dict.fromkeys(LEVELS if levels == "all" else levels.split(), outcome)
                case ["because", reason]:
                    scenarios[-1].reason += reason
                case _:
                    raise Failed(f"{path}: cannot read {line!r}")
    for scenario in scenarios:
        expect(f"{scenario.name} has a reason", bool(scenario.reason), any(step.differences for step in scenario.steps))
    return scenarios


class Run:
    """One scenario on one server. The database has the name of the level."""

    def __init__(self, stack: ExitStack, server: Server, level: str) -> None:
        self.stack, self.server, self.level = stack, server, level
        self.observer = stack.enter_context(Session(server, level))
        self.observer.run(SETUP)
        self.sessions: dict[str, Session] = {}
        self.busy: set[str] = set()
        self.results: dict[str, str] = {}

    def session(self, name: str) -> Session:
        if name not in self.sessions:
            session = self.sessions[name] = self.stack.enter_context(Session(self.server, self.level))
            session.run(f"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL {LEVELS[self.level]}")
            if self.server.name == "postgresql":
                # Flotilla fails the request that closes a cycle. The scenarios let b close it, so only b may look for one.
                session.run(f"SET deadlock_timeout = '{'10ms' if name == 'b' else '1h'}'")
        return self.sessions[name]

    def step(self, step: Step, settle: Callable[[], None]) -> str:
        self.results = {}
        if step.statement == "CANCEL":
            self.sessions[step.session].connection.get_cancel().cancel()
            self.collect(step.session, FINISH_SECONDS)
        elif step.statement == "DISCONNECT":
            session = self.sessions.pop(step.session)
            backend = session.connection.backend_pid
            session.connection.finish()
            self.results[step.session] = "gone"
            while self.server.name == "postgresql" and self.observer.run("SELECT FROM pg_stat_activity WHERE pid = $1", backend).rows:
                time.sleep(0.005)
        elif step.session in self.busy:
            raise Failed(f"{step.session} still waits, and cannot send {step.statement}")
        else:
            self.session(step.session).send(step.statement)
            self.busy.add(step.session)
        settle()
        return "; ".join(f"{name} {self.results.get(name, 'waits')}" for name in sorted(self.busy | self.results.keys()))

    def collect(self, name: str, seconds: float) -> None:
        if (result := self.sessions[name].receive(seconds)) is not None:
            self.results[name] = str(result)
            self.busy.remove(name)

    def settle_postgresql(self) -> None:
        """Returns when each busy session is blocked by an idle one, directly or through others."""
        deadline = time.monotonic() + DEADLINE
        while time.monotonic() < deadline:
            for name in sorted(self.busy):
                self.collect(name, 0.002)
            names = {str(session.connection.backend_pid): name for name, session in self.sessions.items()}
            still = self.sessions.keys() - self.busy
            for _ in self.busy:
                for name in self.busy - still:
                    rows = self.observer.run("SELECT unnest(pg_blocking_pids($1))", self.sessions[name].connection.backend_pid).rows
                    if rows and all(names.get(str(backend)) in still for (backend,) in rows):
                        still.add(name)
            if self.busy <= still:
                return
        raise Failed("PostgreSQL's sessions neither finish nor wait")

    def settle_flotilla(self, expected: str) -> None:
        for name in sorted(self.busy):
            if f"{name} waits" not in expected:
                self.collect(name, FINISH_SECONDS)
        if self.busy:
            # These take longer on a busy machine, as the waiting statement does on its way to the lock.
            for _ in range(10):
                self.observer.run("SELECT pg_advisory_xact_lock(-1)")
                time.sleep(0.01)
            for name in sorted(self.busy):
                self.collect(name, 0)


def compare(scenario: Scenario, level: str, reference: Server, subject: Server) -> str:
    """Returns the transcript if the servers disagree, or else nothing."""
    with ExitStack() as stack:
        run = Run(stack, reference, level)
        outcomes = [run.step(step, run.settle_postgresql) for step in scenario.steps]
        expect(f"{scenario.name}: sessions that wait at the end", run.busy, set())
    lines, is_equal = [f"== {scenario.name}, at {level}"], True
    with ExitStack() as stack:
        run = Run(stack, subject, level)
        for step, outcome in zip(scenario.steps, outcomes):
            expected = step.differences.get(level, outcome)
            lines.append(f"{step.session}: {step.statement}  ->  {outcome}")
            if step.session in run.busy and step.statement != "CANCEL":
                return "\n".join([*lines, "    Flotilla's session still waits"])
            found = run.step(step, lambda: run.settle_flotilla(expected))
            if found != expected or (level in step.differences and found == outcome):
                is_equal = False
                lines.append(f"    Flotilla: {found}" + (f"; listed: {expected}" if level in step.differences else ""))
    return "" if is_equal else "\n".join(lines)


def check(reference: Server, subject: Server) -> str:
    scenarios = read_scenarios()
    for level in LEVELS:
        for server in reference, subject:
            server.psql(f"CREATE DATABASE {level}")

    def at_level(level: str) -> list[str]:
        return [transcript for scenario in scenarios if (transcript := compare(scenario, level, reference, subject))]

    with ThreadPoolExecutor() as pool:
        failures = sorted(transcript for transcripts in pool.map(at_level, LEVELS) for transcript in transcripts)
    if failures:
        raise Failed("\n\n".join([*failures, f"{len(failures)} runs differ"]))
    return f"{len(scenarios)} scenarios at three levels, {sum(bool(scenario.reason) for scenario in scenarios)} with listed differences"
