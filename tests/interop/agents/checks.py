"""Assertions and waits that all cases use."""

import os
import time
from collections.abc import Callable
from http.client import HTTPException
from pathlib import Path

# The limit of a wait whose duration is not under test, in seconds.
DEADLINE = 120


class Failed(Exception):
    """A check, a command or a request failed."""


# A request raises one of these if its server is down or responds with an error.
REQUEST_ERRORS = (Failed, OSError, HTTPException)


def downloaded(path: str) -> Path:
    return Path(os.environ["DOWNLOADS"]).resolve(strict=True) / path


def passed(message: str) -> None:
    print(f"ok: {message}", flush=True)


def expect(subject: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failed(f"{subject}: expected {wanted!r}, found {found!r}")


def wait_for(subject: str, probe: Callable[[], object], wanted: object = True, limit: float = DEADLINE) -> float:
    """Polls until `probe` returns `wanted`, and returns the seconds that this took. An error counts as another value."""
    began = time.monotonic()
    while True:
        try:
            found = probe()
        except REQUEST_ERRORS as error:
            found = error
        elapsed = time.monotonic() - began
        if elapsed > limit:
            raise Failed(f"{subject}: expected {wanted!r} within {limit} s, found {found!r} after {elapsed:.1f} s")
        if found == wanted:
            return elapsed
        time.sleep(0.2)


def keeps(subject: str, probe: Callable[[], object], wanted: object, seconds: float) -> None:
    """Polls for `seconds`, and fails at the first error or other value."""
    began = time.monotonic()
    while (elapsed := time.monotonic() - began) < seconds:
        expect(f"{subject}, after {elapsed:.1f} s", probe(), wanted)
        time.sleep(0.5)
