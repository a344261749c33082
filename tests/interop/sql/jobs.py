"""A job queue: 16 workers claim jobs with SKIP LOCKED, and sleep on LISTEN. Each job must be done exactly once.

Workers never poll, so a lost notification stalls the queue. The producer keeps the backlog bounded, and lets it run empty at times. Done
jobs are deleted, so the head of the queue lies behind more and more deleted rows; the rate of the last tenth shows what that costs.
"""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from servers import DEADLINE, Failed, Server, expect
from sessions import Session

WORKERS = 16
BATCH = 100
BACKLOG_MAX = 500
CLAIM = "DELETE FROM jobs WHERE id = (SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id"


class Queue:
    def __init__(self, server: Server) -> None:
        self.server = server
        self.progress = threading.Condition()
        # The id of each committed job, and the time of its commit.
        self.done: list[tuple[int, float]] = []
        self.is_over = False
        self.wakeups = 0

    def finish(self) -> None:
        with self.progress:
            self.is_over = True
            self.progress.notify_all()

    def work(self, worker: int) -> None:
        dice = random.Random(worker)
        try:
            with Session(self.server) as session:
                session.run("LISTEN jobs")
                while not self.is_over:
                    session.notifications()
                    rows = session.run(f"BEGIN; {CLAIM}").rows
                    if not rows:
                        session.run("COMMIT")
                        self.sleep(session)
                    elif dice.random() < 0.02:
                        # The job returns to the queue, and this worker looks for it again.
                        session.run("ROLLBACK")
                    else:
                        session.run(f"INSERT INTO done VALUES ({rows[0][0]}, {worker}); COMMIT")
                        with self.progress:
                            self.done.append((int(str(rows[0][0])), time.monotonic()))
                            self.progress.notify()
        finally:
            self.finish()

    def sleep(self, session: Session) -> None:
        while not self.is_over and not session.notifications():
            session.read(0.2)
        with self.progress:
            self.wakeups += not self.is_over

    def wait_until_done(self, count: int) -> None:
        with self.progress:
            if not self.progress.wait_for(lambda: self.is_over or len(self.done) >= count, DEADLINE):
                raise Failed(f"the queue stalls after {len(self.done)} jobs")

    def produce(self, session: Session, jobs: int) -> None:
        for queued in range(0, jobs, BATCH):
            self.wait_until_done(queued if queued % (10 * BATCH) == 0 else queued - BACKLOG_MAX)
            count = min(BATCH, jobs - queued)
            session.run(f"INSERT INTO jobs (payload) SELECT md5(n::text) FROM generate_series(1, {count}) n; NOTIFY jobs")
        self.wait_until_done(jobs)


def check(server: Server, jobs: int) -> str:
    queue = Queue(server)
    with Session(server) as session, ThreadPoolExecutor(WORKERS) as pool:
        # `done` has no key, so that a job that is done twice is recorded twice.
        session.run("CREATE TABLE jobs (id bigserial PRIMARY KEY, payload text NOT NULL); CREATE TABLE done (id bigint, worker int)")
        workers = [pool.submit(queue.work, worker) for worker in range(WORKERS)]
        began = time.monotonic()
        try:
            queue.produce(session, jobs)
        finally:
            queue.finish()
            for worker in workers:
                worker.result()
        ids = {id_ for id_, _ in queue.done}
        expect("commits and distinct jobs", (len(queue.done), len(ids)), (jobs, jobs))
        recorded = session.run("SELECT count(*), count(DISTINCT id), sum(id), count(DISTINCT worker) FROM done")
        expect("rows, distinct jobs, their sum and workers in `done`", str(recorded), f"({jobs},{jobs},{sum(ids)},{WORKERS})")
        expect("jobs left", str(session.run("SELECT count(*) FROM jobs")), "(0)")
    expect("a worker was woken by a notification", queue.wakeups > 0, True)
    times, tenth = [at for _, at in queue.done], jobs // 10
    ratio = (times[tenth - 1] - began) / (times[-1] - times[-1 - tenth])
    return f"{jobs} jobs, each done once; {jobs / (times[-1] - began):.0f} a second; the last tenth's rate is {ratio:.2f} of the first's"
