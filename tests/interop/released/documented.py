#!/usr/bin/env python3
"""Builds and runs the programs in the user documents of the newest release, against the libraries that cargo has built from this tree.

    cargo test --workspace --no-run --message-format json | documented.py

The folder `documented` has each Rust block that uses our crates, and in `output.txt` the lines that they print, in any order. A program
that names a URL is only type-checked. Change a program only by an upgrade step of the changelog.
"""
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

PROGRAMS = Path(__file__).resolve().with_name("documented")


def library_flags(messages: Iterable[str]) -> list[str]:
    """Two libraries may have the same name. rustc reports that only if a program uses the name."""
    flags: set[str] = set()
    for message in map(json.loads, messages):
        if message["reason"] == "compiler-artifact" and "lib" in message["target"]["kind"] and not message["profile"]["test"]:
            file = Path(message["filenames"][0])
            flags |= {f"--extern={message['target']['name']}={file}", f"-Ldependency={file.parent}"}
    return sorted(flags)


def works(source: Path, libraries: list[str], scratch: Path) -> bool:
    runs = not re.search('"https?://', source.read_text())
    rustc = ["rustc", "--edition=2024", f"--emit={'link' if runs else 'metadata'}", "--cap-lints=allow", f"--out-dir={scratch}"]
    if subprocess.run([*rustc, *libraries, source], check=False).returncode:
        return False
    if not runs:
        return True
    done = subprocess.run([scratch / source.stem], cwd=scratch, stdout=subprocess.PIPE, text=True, timeout=120, check=False)
    lines = (line.partition(": ") for line in (PROGRAMS / "output.txt").read_text().splitlines())
    wanted = sorted(text for name, _, text in lines if name == source.stem)
    found = sorted(done.stdout.splitlines())
    if found != wanted:
        print(f"{source.stem}: found {found}, wanted {wanted}")
    return done.returncode == 0 and found == wanted


def main() -> None:
    libraries, sources, broken = library_flags(sys.stdin), sorted(PROGRAMS.glob("*.rs")), []
    for source in sources:
        with tempfile.TemporaryDirectory() as folder:
            broken += [] if works(source, libraries, Path(folder)) else [source.stem]
    print(f"{len(sources)} programs, {len(broken)} fail: {broken}")
    sys.exit(bool(broken) or not sources)


if __name__ == "__main__":
    main()
