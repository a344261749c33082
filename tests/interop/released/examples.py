#!/usr/bin/env python3
"""Type-checks the examples of a release against the libraries that cargo has already built from this tree.

    cargo test --workspace --no-run --message-format json | examples.py ARCHIVE

ARCHIVE is the output of `git archive COMMIT '*/examples/*.rs' | xz`. Each example sees all libraries of that build, with all its features.
"""
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path


def library_flags(messages: Iterable[str]) -> list[str]:
    """Two libraries may have the same name. rustc reports that only if an example uses the name."""
    flags: set[str] = set()
    for message in map(json.loads, messages):
        if message["reason"] == "compiler-artifact" and "lib" in message["target"]["kind"] and not message["profile"]["test"]:
            file = Path(message["filenames"][-1])
            flags |= {f"--extern={message['target']['name']}={file}", f"-Ldependency={file.parent}"}
    return sorted(flags)


def check(archive: str, scratch: Path) -> bool:
    # With `--test`, rustc checks the tests of an example as well as its `main`. Deprecations are no breaks, so lints are off.
    rustc = ["rustc", "--edition=2024", "--test", "--emit=metadata", "--cap-lints=allow", f"--out-dir={scratch}", *library_flags(sys.stdin)]
    subprocess.run(["tar", "--no-same-owner", "-C", scratch, "-xf", archive], check=True)
    examples = sorted(scratch.rglob("*.rs"))
    broken = [str(example.relative_to(scratch)) for example in examples if subprocess.run([*rustc, example], check=False).returncode]
    print(f"{len(examples)} examples, {len(broken)} do not compile: {broken}")
    return bool(examples) and not broken


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as folder:
        sys.exit(0 if check(sys.argv[1], Path(folder)) else 1)
