"""Random queries on large tables. Reports each one for which Flotilla's scans read over ten times as many rows as PostgreSQL's."""

import json
import re
from typing import Any

import joins
from differential import REPORTED_MAX, Pair
from servers import Failed, Server
from sessions import Session

ROWS = (200, 2_000, 10_000, 20_000)
CASES_PER_ROUND = 250
FACTOR = 10
# Of each 1,000 queries, this many may exceed the factor, since estimates from a sample sometimes err.
CLIFFS_PER_THOUSAND = 5
# Flotilla reads in batches, so it may read this many rows that a query turns out not to need.
ROWS_IGNORED = 2_048
# Of PostgreSQL's indexes on these tables. Both err towards fewer rows.
PAGES_PER_DESCENT = 3
ENTRIES_PER_PAGE = 250
# A query is skipped if PostgreSQL expects it to cost more, or needs longer.
COST_MAX = 20_000
TIMEOUTS = ("1s", "20s")


class Generator(joins.Generator):
    """`a` is skewed, `b` is uniform with some nulls, `up` refers to the previous table, and `s` has one common value."""

    def schema(self) -> list[str]:
        statements = []
        for at, rows in enumerate(ROWS):
            values = f"n, {rows} / (1 + n * 7919 % {rows}) + n % 2 * n, nullif(n * 613 % {rows // 4}, 7), n * 389 % {ROWS[max(at - 1, 0)]}"
            word = "CASE WHEN n % 997 = 0 THEN 'ab' WHEN n % 3 = 0 THEN 'a' ELSE 'A' || n END"
            statements.append(f"CREATE TABLE t{at} (id int PRIMARY KEY, a {self.pick('int', 'bigint')}, b int, up int, s text)")
            statements.append(f"INSERT INTO t{at} SELECT {values}, {word} FROM generate_series(0, {rows - 1}) n")
            for parts in ["up", *self.random.sample(["a", "b DESC", "s", "a, b", "s, up"], 2)]:
                statements.append(f"CREATE INDEX ON t{at} ({parts})")
        return [*statements, "ANALYZE"]

    def selective_query(self) -> str:
        """A random query, most often below a condition or a limit that a planner should pass down."""
        column, value = self.pick(*joins.NUMBERS), self.random.randrange(200)
        tail = self.pick(
            "",
            f"WHERE {column} = {value}",
            f"WHERE {column} BETWEEN {value} AND {value + 3}",
            f"WHERE {column} = {value} OR id = {value + 1}",
            f"WHERE {column} IN (SELECT id FROM t1 WHERE up = {value})",
            f"ORDER BY {column}, 1, 2, 3, 4, 5 LIMIT 10",
        )
        return f"SELECT * FROM ({self.query(self.random.choice((1, 1, 2)))}) q {tail}"


def rows_read(plan: dict[str, Any]) -> int:
    """A lookup that finds nothing counts as one row."""
    rows = plan["Actual Rows"] + plan.get("Rows Removed by Filter", 0)
    own = max(rows, 1) * plan["Actual Loops"] if "Relation Name" in plan else 0
    # PostgreSQL does not show the entries of an index that a condition on its second column rejects.
    index, condition = re.fullmatch(r"t(\d)_(\w)_(\w+)_idx", plan.get("Index Name", "")), plan.get("Index Cond", "")
    if index and f"({index[3]} " in condition and f"({index[2]} = " not in condition:
        size, loops = ROWS[int(index[1])], plan["Actual Loops"]
        is_extreme = f"(({index[2]} IS NOT NULL) AND" in condition and condition.count(f"({index[2]} ") == 1
        if f"({index[2]} " not in condition:
            own += size * loops
        elif is_extreme and not rows:
            # For `min` and `max` it stops at the first entry that passes, so a run without a row has read them all.
            own += size * min(loops, 1)
        else:
            # The first entry that passes is, on average, in the middle of its page.
            pages = plan.get("Shared Hit Blocks", 0) + plan.get("Shared Read Blocks", 0)
            own += (max(pages - (rows + PAGES_PER_DESCENT) * loops, 0) + is_extreme * loops / 2) * ENTRIES_PER_PAGE
    return int(own) + sum(map(rows_read, plan.get("Plans", [])))


def explain(session: Session, options: str, query: str) -> dict[str, Any] | None:
    result = session.attempt(f"EXPLAIN ({options}, FORMAT JSON) {query}")
    return None if result.code else dict(json.loads(result.rows[0][0] or "")[0]["Plan"])


def check(reference: Server, subject: Server, cases: int, seed: int) -> str:
    for server in reference, subject:
        server.psql("CREATE DATABASE cliffs")
    compared, cliffs = 0, []
    with Session(reference, "cliffs") as theirs, Session(subject, "cliffs") as ours:
        pair = Pair(theirs, ours)
        theirs.run("SET max_parallel_workers_per_gather = 0")
        for round_ in range(seed, seed + max(1, cases // CASES_PER_ROUND)):
            generator = Generator(round_)
            pair.history = [f"-- round {round_}"]
            for statement in ["RESET statement_timeout", "DROP SCHEMA public CASCADE", "CREATE SCHEMA public", *generator.schema()]:
                theirs.run(statement)
                ours.run(statement)
            ours.run(f"SET statement_timeout = '{TIMEOUTS[1]}'")
            for _ in range(min(cases, CASES_PER_ROUND)):
                query = generator.selective_query()
                theirs.run(f"SET statement_timeout = '{TIMEOUTS[0]}'")
                expected = explain(theirs, "COSTS", query)
                if not expected or expected["Total Cost"] > COST_MAX or not (wanted := explain(theirs, "ANALYZE, BUFFERS, TIMING OFF", query)):
                    continue
                theirs.run("RESET statement_timeout")
                compared += 1
                found = explain(ours, "ANALYZE, TIMING OFF", query)
                if not found or rows_read(found) > FACTOR * rows_read(wanted) + ROWS_IGNORED:
                    outcome = f"{rows_read(found)} rows" if found else ours.last.message
                    plans = [line or "" for one in pair.sessions for (line,) in one.attempt(f"EXPLAIN {query}").rows]
                    cliffs.append("\n".join([f"-- round {round_}: PostgreSQL reads {rows_read(wanted)} rows; Flotilla: {outcome}", query, *plans]))
                if found:
                    pair.agree(f"SELECT count(*), sum(id), sum(a), sum(b), count(up), min(s), sum(id % 7 * up) FROM ({query}) checked")
    summary = f"of {compared} queries from seed {seed}, {len(cliffs)} read over {FACTOR} times PostgreSQL's rows, and {len(pair.differences)} differ"
    reports = [*pair.differences[:REPORTED_MAX], *sorted(cliffs, key=len)]
    if 1000 * len(cliffs) > CLIFFS_PER_THOUSAND * compared or pair.differences or compared < cases // 4:
        raise Failed("\n\n".join([*reports, summary]))
    for report in reports:
        print(report, end="\n\n")
    return summary
