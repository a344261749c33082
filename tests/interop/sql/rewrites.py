"""Repeats queries with each rewrite of Flotilla's planner turned off, and with all of them off. No answer may change."""

from collections.abc import Iterator

from servers import Failed
from sessions import Session

SETTING = "flotilla.disabled_rewrites"


def variants(session: Session) -> list[str]:
    """The values of the setting. The server lists its rewrites when it refuses an unknown one."""
    message = session.attempt(f"SET {SETTING} = 'unknown'; SELECT 1").message
    names = message.partition("Available values: ")[2].rstrip(".").split(", ")
    if len(names) < 2:
        raise Failed(f"{session.server.name} does not list its rewrites: {message}")
    return [*names, "all"]


def each(session: Session, values: list[str]) -> Iterator[str]:
    """Sets each value in turn, and yields the statement that did."""
    for value in values:
        session.run(statement := f"SET {SETTING} = '{value}'")
        yield statement
    if values:
        session.run(f"RESET {SETTING}")
