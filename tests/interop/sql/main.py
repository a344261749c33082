"""Runs the checks of SQL. `run` starts this script; see there."""

import argparse
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache

import catalogs
import census
import clients
import cliffs
import corpus
import differential
import gitea
import histories
import isolation
import jobs
import joins
import keys
import large
import migrations
import pgbench
import programs
import search
import state
import suites
import tasks
import waits
from servers import Failed, Member, Server, flotilla, postgresql, work_directory

# For each size: its meaning, its default, and its value with `--long`.
SIZES = {
    "cases": ("statements of `differential`", 2_000, 100_000),
    "queries": ("statements of `joins` and `rewrites`", 2_000, 200_000),
    "waits": ("statements of `waits`", 300, 20_000),
    "large-queries": ("statements of `cliffs`", 250, 5_000),
    "graphs": ("graphs of `keys`", 60, 5_000),
    "orders": ("cases of `state`", 200, 20_000),
    "builds": ("rounds of index builds of `migrations`", 1, 100),
    "rows": ("rows of `large`", 500_000, 20_000_000),
    "issues": ("issues of `gitea`", 60, 600),
    "tasks": ("tasks of `tasks`", 300, 3_000),
    "jobs": ("jobs of `queue`", 3_000, 200_000),
    "seconds": ("seconds per mode of `pgbench`", 1, 30),
    "rounds": ("rounds of faults of `faults`", 1, 20),
    "transactions": ("transactions per level of `histories`", 1_000, 20_000),
}


def main() -> int:
    # Each check gets a new cluster of this size.
    checks: dict[str, tuple[int, Callable[[list[Member]], str]]] = {
        "drivers": (1, lambda members: clients.check(reference(), members[0], work)),
        "isolation": (1, lambda members: isolation.check(reference(), members[0])),
        "waits": (1, lambda members: waits.check(reference(), members[0], size("waits"), options.seed)),
        "migrations": (1, lambda members: migrations.check(reference(), members, size("builds"), options.seed)),
        "differential": (1, lambda members: differential.check(reference(), members[0], size("cases"), options.seed)),
        "joins": (1, lambda members: joins.check(reference(), members[0], size("queries"), options.seed)),
        "keys": (1, lambda members: keys.check(reference(), members[0], size("graphs"), options.seed)),
        "state": (1, lambda members: state.check(reference(), members[0], size("orders"), options.seed)),
        "catalogs": (1, lambda members: catalogs.check(reference(), members[0], work)),
        "census": (1, lambda members: census.check(reference(), members[0])),
        "roles": (1, lambda members: catalogs.check_roles(reference(), members[0], work)),
        "queue": (1, lambda members: jobs.check(members[0], size("jobs"))),
        "pgbench": (1, lambda members: pgbench.check_alone(members[0], size("seconds"))),
        "faults": (3, lambda members: pgbench.check_cluster(members, size("rounds"), options.seed)),
        "histories": (3, lambda members: histories.check(members, work, size("transactions"), options.seed)),
    }
    # These run only by name. Those from `libraries` on need `.ci/downloads DIRECTORY applications programs tools`.
    named: dict[str, tuple[int, Callable[[list[Member]], str]]] = {
        "corpus": (1, lambda members: corpus.check(reference(), members[0])),
        "corpus-rewrites": (1, lambda members: corpus.check(reference(), members[0], varies_rewrites=True)),
        "rewrites": (1, lambda members: joins.check(reference(), members[0], size("queries"), options.seed, varies_rewrites=True)),
        "migrations-cluster": (3, lambda members: migrations.check(reference(), members, size("builds"), options.seed)),
        "cliffs": (1, lambda members: cliffs.check(reference(), members[0], size("large-queries"), options.seed)),
        "search": (1, lambda members: search.check(reference(), members[0], size("cases"), options.seed)),
        "large": (0, lambda _: large.check(work, size("rows"))),
        "upgrade": (0, lambda _: large.check_upgrade(work)),
        "libraries": (1, lambda members: catalogs.check_libraries(reference(), members[0])),
        "programs": (1, lambda members: programs.check(reference(), members[0])),
        "tools": (1, lambda members: programs.check_tools(reference(), members[0])),
        "gitea": (3, lambda members: gitea.check(members, work, size("issues"))),
        "tasks": (1, lambda members: tasks.check(members[0], size("tasks"))),
        "sqlalchemy": (1, lambda members: suites.check(reference(), members[0], suites.sqlalchemy, 0.95)),
        "django": (1, lambda members: suites.check(reference(), members[0], suites.django, 0.9)),
    }
    parser = argparse.ArgumentParser(prog="tests/interop/sql/run")
    parser.add_argument("checks", nargs="*", metavar="CHECK", help=f"{', '.join(checks)}; without any, all of these. Only by name: {', '.join(named)}")
    parser.add_argument("--long", action="store_true", help="use the sizes of `.ci/long sql`")
    parser.add_argument("--seed", type=int, default=1)
    for name, (meaning, short, long) in SIZES.items():
        parser.add_argument(f"--{name}", type=int, metavar="N", help=f"{meaning}; {short}, or {long} with --long")
    options = parser.parse_args()
    if unknown := set(options.checks) - checks.keys() - named.keys():
        parser.error(f"no such check: {', '.join(sorted(unknown))}")

    def size(name: str) -> int:
        return int(getattr(options, name.replace("-", "_")) or SIZES[name][2 if options.long else 1])

    @cache
    def reference() -> Server:
        return stack.enter_context(postgresql(work, "fsync=off", "autovacuum=off"))

    failures = 0
    with work_directory() as work, ExitStack() as stack:
        for name in options.checks or checks:
            began = time.monotonic()
            count, check = (checks | named)[name]
            try:
                with flotilla(work, count) as members:
                    summary = check(members)
                print(f"{name}: {summary} ({time.monotonic() - began:.0f} s)", flush=True)
            except Failed as error:
                print(f"{error}\nFAILED: {name}, with --seed {options.seed}", file=sys.stderr)
                failures += 1
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
