"""Records concurrent transactions that read and append to lists, and has `adya` check each history against its level's model."""

import json
import random
import subprocess
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from servers import DEADLINE, Failed, Server, downloaded, expect
from sessions import Session

CLIENTS = 6
# Transactions use this many lists at a time. The window moves on, so that lists stay short.
WINDOW = 6
TRANSACTIONS_PER_LIST = 10
# Each level with the model that it must satisfy, and a stronger one that it must violate: otherwise the workload has too few conflicts.
LEVELS = {
    "READ COMMITTED": ("read-committed", "snapshot-isolation"),
    "REPEATABLE READ": ("strong-snapshot-isolation", "serializable"),
    "SERIALIZABLE": ("strict-serializable", None),
}
APPEND = "INSERT INTO {0} VALUES ($1, $1, ARRAY[$2::int]) ON CONFLICT (id) DO UPDATE SET elements = {0}.elements || excluded.elements"
# By the primary key, by a secondary index, and by a range.
READS = ["id = $1", "alias = $1", "id >= $1 AND id < $1 + 1"]

Operation = tuple[str, int, int | list[int] | None]


class History:
    def __init__(self, level: str, transactions: int) -> None:
        self.level, self.transactions = level, transactions
        self.lock = threading.Lock()
        self.events: list[dict[str, object]] = []
        self.started = self.committed = 0

    def record(self, type_: str, client: int, operations: list[Operation]) -> None:
        with self.lock:
            self.committed += type_ == "ok"
            self.events.append({"index": len(self.events), "type": type_, "process": client, "value": operations})

    def run_client(self, server: Server, client: int, seed: int) -> None:
        dice = random.Random(f"{seed} {client}")
        with Session(server) as session:
            while True:
                with self.lock:
                    number = self.started = self.started + 1
                if number > self.transactions:
                    return
                keys = [number // TRANSACTIONS_PER_LIST + dice.randrange(WINDOW) for _ in range(dice.randint(1, 4))]
                planned: list[Operation] = [
                    ("r", key, None) if dice.random() < 0.5 else ("append", key, 4 * number + at) for at, key in enumerate(keys)
                ]
                self.record("invoke", client, planned)
                done = self.transact(session, planned, dice)
                self.record("ok" if done else "fail", client, done or planned)

    def transact(self, session: Session, planned: list[Operation], dice: random.Random) -> list[Operation] | None:
        session.run(f"BEGIN ISOLATION LEVEL {self.level}")
        done: list[Operation] = []
        for kind, key, element in planned:
            table = f"lists{key % 2}"
            if kind == "r":
                result = session.attempt(f"SELECT to_json(elements) FROM {table} WHERE {dice.choice(READS)}", key)
                element = json.loads(str(result.rows[0][0])) if result.rows else []
            else:
                result = session.attempt(APPEND.format(table), key, element)
            if result.code:
                break
            done.append((kind, key, element))
        else:
            result = session.attempt("ROLLBACK" if dice.random() < 0.05 else "COMMIT")
            if result.tag == "COMMIT":
                return done
        if result.code not in ("", "40P01", *["40001"] * (self.level != "READ COMMITTED")):
            raise Failed(f"at {self.level}: {result.code} {result.message}")
        session.run("ROLLBACK")
        return None


def adya(path: Path, model: str) -> subprocess.CompletedProcess[str]:
    """The exit status is 0 if the history satisfies the model, and 1 if it violates it."""
    command = [str(downloaded("bin/adya")), "check", f"--consistency-models={model}", "--cycle-search-timeout=60000", str(path)]
    return subprocess.run(command, capture_output=True, text=True, timeout=5 * DEADLINE)


def check(members: Sequence[Server], work: Path, transactions: int, seed: int) -> str:
    commits = []
    for level, (model, stronger) in LEVELS.items():
        with Session(members[0]) as session:
            session.run("DROP TABLE IF EXISTS lists0, lists1")
            for table in "lists0", "lists1":
                session.run(f"CREATE TABLE {table} (id int PRIMARY KEY, alias int, elements int[]); CREATE INDEX ON {table} (alias)")
            session.run("ALTER TABLE lists1 SPLIT AT VALUES (0)")
        history = History(level, transactions)
        with ThreadPoolExecutor(CLIENTS) as pool:
            for client in [pool.submit(history.run_client, members[at % len(members)], at, seed) for at in range(CLIENTS)]:
                client.result()
        path = work / "history.json"
        path.write_text(json.dumps(history.events))
        verdict = adya(path, model)
        if verdict.returncode != 0:
            raise Failed(f"the history at {level} is not {model}:\n{verdict.stdout[:5000]}{verdict.stderr}")
        if stronger:
            expect(f"adya's exit status for {stronger} at {level}", adya(path, stronger).returncode, 1)
        expect(f"a fifth of the transactions commit at {level}", history.committed >= transactions / 5, True)
        commits.append(f"{history.committed} are {model}")
    return f"of {transactions} transactions per level, the committed {', '.join(commits)}"
