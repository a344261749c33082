"""Repeats queries with each rewrite of Flotilla's planner turned off, and with all of them off. No answer may change."""

from collections.abc import Iterator

from sessions import Session

SETTING = "flotilla.disabled_rewrites"


def each(session: Session, query: str) -> Iterator[str]:
    """Turns off in turn each rewrite that changes the query, and yields the statement that did. The others cannot affect its plan."""
    names = [name for (name,) in session.run(f"EXPLAIN (REWRITES) {query}").rows]
    for value in [*names, "all"] if names else []:
        session.run(statement := f"SET {SETTING} = '{value}'")
        yield statement
    if names:
        session.run(f"RESET {SETTING}")
