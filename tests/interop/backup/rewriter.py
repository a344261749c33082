"""A client whose transactions each rewrite a whole table in several ranges. No moment of a backup may hold a part of one."""

import random
import threading
import time

from members import Store
from servers import Failed, expect

ROWS = 20_000
# Each transaction deletes so many rows at the start of the table, and inserts as many at its end.
SHIFT = 300
ROUND = f"""BEGIN; UPDATE rounds SET n = n + 1;
    DELETE FROM large WHERE id <= (SELECT n * {SHIFT} FROM rounds);
    UPDATE large SET n = n + 1;
    INSERT INTO large SELECT {ROWS} + (n - 1) * {SHIFT} + i, n, repeat('x', 100) FROM rounds, generate_series(1, {SHIFT}) i;
    SELECT n FROM rounds; COMMIT"""


class Rewriter(threading.Thread):
    def __init__(self, members: list[Store], seed: int) -> None:
        super().__init__()
        self.members, self.random = members, random.Random(seed)
        # The time at which each round was acknowledged.
        self.acknowledged: dict[int, float] = {}
        self.stopped = threading.Event()
        members[0].sql(
            f"""CREATE TABLE rounds AS SELECT 0 AS n; CREATE TABLE large (id int PRIMARY KEY, n int, body text); CREATE INDEX ON large (n);
            INSERT INTO large SELECT i, 0, repeat('x', 100) FROM generate_series(1, {ROWS}) i"""
        )
        # Later errors count as effects of the kills, so each member has to succeed once without them.
        for member in members:
            member.sql(ROUND)

    def run(self) -> None:
        while not self.stopped.wait(self.random.uniform(0, 2)):
            member = self.random.choice(self.members)
            try:
                done = int(member.sql(ROUND)[0])
                self.acknowledged[done] = time.time()
                if done % 4 == 1:
                    member.sql(f"ALTER TABLE large SPLIT AT VALUES ({done * SHIFT + self.random.randrange(ROWS)})")
            except (Failed, OSError):
                continue

    def check(self, restored: Store, before: float, moment: int) -> None:
        done = int(restored.sql("SELECT n FROM rounds")[0])
        found = restored.sql("SELECT concat_ws(' ', count(body), min(id), max(id), min(n), max(n)) FROM large")
        expect(f"moment {moment}: the rows", found, [f"{ROWS} {done * SHIFT + 1} {done * SHIFT + ROWS} {done} {done}"])
        entries = restored.sql("SET enable_seqscan = off; SELECT count(*) || ' ' || sum(n) FROM large WHERE n >= 0")
        expect(f"moment {moment}: the index", entries, [f"{ROWS} {ROWS * done}"])
        expect(f"moment {moment}: the lost rounds", [n for n, at in self.acknowledged.items() if at < before and n > done], [])
