"""Runs pgbench's tpcb-like transaction in all three query modes: on one member, and on three under faults.

No client may fail while its member lives. In the end the four sums must be equal, and every acknowledged transaction must be there.
"""

import itertools
import json
import random
import re
import subprocess
import threading
from concurrent.futures import Future, ThreadPoolExecutor

from servers import DEADLINE, Failed, Member, Server, expect, program, wait_for

MODES = ["simple", "extended", "prepared"]
CLIENTS = 4
SUMS = {"accounts": "abalance", "tellers": "tbalance", "branches": "bbalance", "history": "delta"}


def processed(report: str) -> int:
    found = re.search(r"actually processed: (\d+)", report)
    return int(found[1]) if found else 0


def expect_no_failure(report: str) -> None:
    if "number of failed transactions: 0 " not in report:
        raise Failed(f"pgbench reports failures:\n{report}")


def audit(server: Server, at_least: int, at_most: int) -> None:
    sums = ", ".join(f"(SELECT sum({column}) FROM pgbench_{table})" for table, column in SUMS.items())
    count, *found = server.psql(f"SELECT (SELECT count(*) FROM pgbench_history), {sums}").split("|")
    expect(f"the sums of {', '.join(SUMS)} on {server.name}", found, found[:1] * len(SUMS))
    if not 0 < at_least <= int(count) <= at_most:
        raise Failed(f"{server.name} has {count} transactions, but clients account for {at_least} to {at_most}")


def check_alone(member: Member, seconds: int) -> str:
    member.pgbench("--initialize", "--scale=1")
    total = 0
    for mode in MODES:
        # Without `--no-vacuum`, pgbench truncates the history.
        flags = [f"--protocol={mode}", f"--client={2 * CLIENTS}", *["--no-vacuum"] * (total > 0)]
        expect_no_failure(member.pgbench(*flags, "--select-only", "--transactions=100"))
        report = member.pgbench(*flags, f"--time={seconds}", timeout=seconds + DEADLINE)
        expect_no_failure(report)
        total += processed(report)
    member.stop()
    member.start()
    member.wait_until_ready()
    audit(member, total, total)
    return f"{total} transactions in three modes; the sums are equal after kill -9"


class Load:
    """Runs pgbench on one member, again and again, so that clients also connect during faults."""

    def __init__(self, member: Member, first_mode: int) -> None:
        self.member = member
        self.modes = itertools.islice(itertools.cycle(MODES), first_mode, None)
        self.is_alive = threading.Event()
        self.is_alive.set()
        self.is_over = False
        self.kills = self.runs = self.acknowledged = self.unknown = 0

    def run(self) -> None:
        while not self.is_over:
            kills = self.kills
            if not self.is_alive.wait(0.1):
                continue
            command = [str(program("pgbench")), "--no-vacuum", f"--protocol={next(self.modes)}", f"--client={CLIENTS}", "--time=1"]
            done = subprocess.run(command, env=self.member.client_environment, capture_output=True, text=True, timeout=DEADLINE)
            self.acknowledged += processed(done.stdout)
            if done.returncode == 0:
                expect_no_failure(done.stdout)
                self.runs += 1
            elif self.kills > kills:
                self.unknown += CLIENTS
            else:
                raise Failed(f"pgbench failed on {self.member.name}, which lives:\n{done.stdout}{done.stderr}")


class Faults:
    def __init__(self, members: list[Member], loads: list[Load], futures: list[Future[None]], seed: int) -> None:
        self.members, self.loads, self.futures = members, loads, futures
        self.dice = random.Random(seed)

    def await_progress(self) -> None:
        """Waits until a run of pgbench has succeeded on each living member."""
        before = [(load, load.runs) for load in self.loads if load.is_alive.is_set()]
        wait_for("progress", lambda: any(map(Future.done, self.futures)) or all(load.runs > runs for load, runs in before))
        for future in filter(Future.done, self.futures):
            future.result()

    def oracle(self) -> Member:
        leaders: list[Member] = []

        def find() -> bool:
            leaders.extend(filter(Member.is_oracle, self.members))
            return bool(leaders)

        wait_for("a leader of group 0", find)
        return leaders[0]

    def ranges(self) -> tuple[str, list[int]]:
        (keyspace,) = map(json.loads, self.members[0].command("ranges", "list", "--json").splitlines())
        return keyspace["name"], [range_["range"] for range_ in keyspace["ranges"]]

    def split(self) -> None:
        before = len(self.ranges()[1])
        # A split is refused while a restarted member catches up.
        statement = f"ALTER TABLE pgbench_accounts SPLIT AT VALUES ({self.dice.randrange(2, 100_000)})"
        wait_for("a split", lambda: self.dice.choice(self.members).psql(statement))
        if len(self.ranges()[1]) == before:
            self.split()

    def move_range_leaders(self) -> None:
        keyspace, ranges = self.ranges()
        first = self.dice.randrange(len(self.members))
        for at, range_ in enumerate(self.dice.sample(ranges, min(len(ranges), 4))):
            name = self.members[(first + at) % len(self.members)].name
            wait_for(f"{name} leads {range_}", lambda: self.members[0].command("ranges", "lead", keyspace, str(range_), name) is not None)

    def move_oracle(self) -> None:
        oracle = self.oracle()
        target = self.dice.choice([member for member in self.members if member is not oracle])
        transfer = "ranges", "lead", self.ranges()[0], "0", target.name
        wait_for(f"{target.name} leads group 0", lambda: target.is_oracle() or oracle.command(*transfer) is None)

    def kill(self, member: Member) -> None:
        load = self.loads[self.members.index(member)]
        load.is_alive.clear()
        load.kills += 1
        member.stop()
        # The others need the locks that the dead member held.
        self.await_progress()
        self.await_progress()
        member.start()
        member.wait_until_ready()
        load.is_alive.set()

    def kill_oracle(self) -> None:
        self.kill(self.oracle())

    def kill_follower(self) -> None:
        oracle = self.oracle()
        self.kill(self.dice.choice([member for member in self.members if member is not oracle]))


def check_cluster(members: list[Member], rounds: int, seed: int) -> str:
    members[0].pgbench("--initialize", "--scale=1")
    # Each transaction then writes to several ranges.
    members[1].psql("ALTER TABLE pgbench_tellers SPLIT AT VALUES (5)")
    loads = [Load(member, at) for at, member in enumerate(members)]
    with ThreadPoolExecutor(len(loads)) as pool:
        futures = [pool.submit(load.run) for load in loads]
        faults = Faults(members, loads, futures, seed)
        try:
            faults.await_progress()
            for _ in range(rounds):
                for fault in faults.split, faults.move_range_leaders, faults.move_oracle, faults.kill_oracle, faults.kill_follower:
                    fault()
                    faults.await_progress()
        finally:
            for load in loads:
                load.is_over = True
        for future in futures:
            future.result()
    acknowledged = sum(load.acknowledged for load in loads)
    for member in members:
        audit(member, acknowledged, acknowledged + sum(load.unknown for load in loads))
    return f"{acknowledged} transactions through {rounds} × (a split, leader changes, two kills); the sums are equal"
