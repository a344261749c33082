"""Clients write chains across all kinds of keyspace while members and the follower are killed. Each moment must be a prefix of each chain."""

import json
import random
import shutil
import signal
import subprocess
import threading
import time
from datetime import datetime
from http.client import HTTPException
from pathlib import Path

from members import KINDS, Store, backup, create_keyspaces, endpoints, start, stores
from rewriter import Rewriter
from servers import FLOTILLA, Failed, expect, wait_for

CLIENTS = 4
# A moment's time is read shortly after its instant.
CLOCK_SLACK = 1.0
LOSS_MAX = 15.0


class Chain(threading.Thread):
    """Writes the key CLIENT-N to the next keyspace only after the previous write was acknowledged."""

    def __init__(self, number: int, members: list[Store], seed: int) -> None:
        super().__init__()
        self.number, self.members, self.random = number, members, random.Random(seed + number)
        self.begun: list[float] = []
        self.acknowledged: list[float] = []
        self.stopped = threading.Event()

    def run(self) -> None:
        kind = ""
        while not self.stopped.is_set():
            if len(self.begun) == len(self.acknowledged):
                self.begun.append(time.time())
                kind = self.random.choice(KINDS)
            try:
                self.random.choice(self.members).put(kind, f"{self.number}-{len(self.acknowledged)}")
                self.acknowledged.append(time.time())
            except (Failed, OSError, HTTPException):
                time.sleep(0.02)

    def check(self, keys: set[str], instant: float, moment: int) -> None:
        found = sorted(int(key.split("-")[1]) for key in keys if key.startswith(f"{self.number}-"))
        what = f"moment {moment}, chain {self.number}"
        expect(f"{what}: the holes", sorted(set(range(max(found, default=0))) - set(found)), [])
        least, most = sum(at < instant - CLOCK_SLACK for at in self.acknowledged), sum(at < instant + 0.002 for at in self.begun)
        if not least <= len(found) <= most:
            raise Failed(f"{what}: expected {least} to {most} writes, found {len(found)}")


def check(work: Path, seed: int, seconds: int, has_large: bool) -> None:
    archive, chance, kills = work / "archive", random.Random(seed), 0
    with stores(work, 3) as members, (work / "follow.log").open("ab") as log:
        start(members)
        create_keyspaces(members[0])
        rewriters = [Rewriter(members, seed)] if has_large else []
        command = [str(FLOTILLA), "backup", "follow", str(archive), endpoints(members), "--every=500ms", "--base-every=20s", "--json"]
        follower = subprocess.Popen(command, env={}, stdout=log, stderr=log)
        chains = [Chain(number, members, seed) for number in range(CLIENTS)]
        clients: list[Chain | Rewriter] = [*chains, *rewriters]
        try:
            for client in clients:
                client.start()
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                time.sleep(chance.uniform(2, 4))
                expect("the exit status of the follower", follower.poll(), None)
                kills += 1
                if kills % 4 == 0:
                    follower.kill()
                    follower.wait()
                    follower = subprocess.Popen(command, env={}, stdout=log, stderr=log)
                    continue
                victim = chance.choice(members)
                victim.stop()
                time.sleep(chance.uniform(0.5, 3))
                start([victim])
            for client in clients:
                client.stopped.set()
                client.join()
            # The follower saves a last moment before it exits.
            wait_for("a moment", lambda: backup("list", archive)["restorable"])
            follower.send_signal(signal.SIGTERM)
            expect("the exit status of the follower", follower.wait(), 0)
        except Exception:
            print((work / "follow.log").read_text()[-3000:])
            raise
        finally:
            follower.kill()
            follower.wait()
            for client in clients:
                client.stopped.set()
    found = backup("verify", archive)
    moments = [number for span in backup("list", archive)["restorable"] for number in range(span["first"], span["last"] + 1)]
    instants, keys = [], set()
    for moment in moments:
        with stores(work, 1) as (member,):
            instants.append(datetime.fromisoformat(backup("restore", archive, f"--moment={moment}", *member.restore_flags())["time"]).timestamp())
            start([member])
            keys = set().union(*map(member.keys, KINDS))
            for rewriter in rewriters:
                rewriter.check(member, instants[-1] - CLOCK_SLACK, moment)
        shutil.rmtree(member.directory)
        for chain in chains:
            chain.check(keys, instants[-1], moment)
    writes = sum(len(chain.acknowledged) for chain in chains)
    expect("the last moment has every acknowledged write", len(keys) >= writes > 0, True)
    longest = max(later - earlier for earlier, later in zip(instants, instants[1:]))
    expect(f"{longest:.1f} s between two moments is within the limit", longest <= LOSS_MAX, True)
    summary = {"restored": len(moments), "of": found["moments"], "bases": found["bases"], "writes": writes, "kills": kills}
    for rewriter in rewriters:
        summary["large transactions"] = len(rewriter.acknowledged)
        expect("a large transaction has committed", bool(rewriter.acknowledged), True)
    print(f"ok: {json.dumps(summary)}, at most {longest:.1f} s between moments")
