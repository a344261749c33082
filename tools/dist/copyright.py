"""Prints the licences of Flotilla and of the code that its binary contains. tools/dist/build runs it in the workspace."""

import json
import os
import subprocess
from pathlib import Path

HEADER = """Flotilla is licensed under MIT or Apache-2.0, at your choice.

The binary contains the Rust standard library (MIT or Apache-2.0) and the crates below. The static binary also contains the GNU C Library
(LGPL-2.1-or-later, https://www.gnu.org/software/libc/). To link it with another version of that library, run tools/dist/build in
Flotilla's source."""

target = f"{os.uname().machine}-unknown-linux-gnu"
metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", target]))
packages = {package["id"]: package for package in metadata["packages"]}
dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}

linked = set()
pending = [id for id in metadata["workspace_members"] if packages[id]["name"] == "flotilla"]
while pending:
    id = pending.pop()
    if id not in linked:
        linked.add(id)
        pending += [dep["pkg"] for dep in dependencies[id] if any(kind["kind"] is None for kind in dep["dep_kinds"])]

print(HEADER, end="\n\n")
users = {}
for package in sorted((packages[id] for id in linked), key=lambda package: (package["name"], package["version"])):
    print(f"  {package['name']} {package['version']}: {package['license']}")
    for file in sorted(Path(package["manifest_path"]).parent.rglob("*")):
        if file.is_file() and file.name.upper().startswith(("LICENSE", "LICENCE", "COPYING", "NOTICE")):
            users.setdefault(file.read_text(errors="replace").strip(), set()).add(package["name"])
users[Path("/usr/share/common-licenses/LGPL-2.1").read_text().strip()] = {"glibc"}
for text, names in users.items():
    print(f"\n==== {', '.join(sorted(names))}\n\n{text}")
