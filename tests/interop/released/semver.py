"""Compares the public API of the libraries with that of a release. The script `semver` calls it.

    semver.py manifest CHECKOUT RELEASE              prints a package that depends on the libraries of CHECKOUT
    semver.py checked CHECKOUT                       prints the crates whose API later versions must keep
    semver.py compare EXCEPTIONS CURRENT RELEASE     compares directories of rustdoc JSON

It closes two gaps of cargo-semver-checks. The tool does not follow re-exports from other crates, so `Libraries` merges the crates of a
checkout and gives the tool one self-contained crate for each library. The tool does not compare types, so `Signatures` does.

Neither compares behaviour, the values of constants, or the versions of dependencies whose types appear in signatures.
"""

import gc
import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

Json = Any

# All other packages are internal. Their items count only where these re-export them.
PROMISED = {"flotilla-client", "flotilla-db", "raft-log"}
INTERNAL_FEATURES = {"default", "fuzzing", "lean", "processes", "seeded-bugs"}
# The keys of rustdoc JSON whose numbers are item ids.
ID_KEYS = {"id", "parent", "items", "fields", "tuple", "variants", "impls", "implementations"}


def library_packages(checkout: Path) -> dict[str, Json]:
    """The checked libraries, and the internal ones that they depend on and may re-export."""
    command = ["cargo", "metadata", "--no-deps", "--format-version=1", f"--manifest-path={checkout}/Cargo.toml"]
    libraries = {
        package["name"]: package | {"crate": target["name"]}
        for package in json.loads(subprocess.check_output(command))["packages"]
        for target in package["targets"]
        if "lib" in target["kind"]
    }
    found: dict[str, Json] = {}
    pending = sorted(PROMISED)
    while pending:
        name = pending.pop()
        if name in libraries and name not in found:
            found[name] = libraries[name]
            pending += [dependency["name"] for dependency in found[name]["dependencies"] if dependency["kind"] is None]
    return dict(sorted(found.items()))


def print_checked(checkout: Path) -> None:
    print(*(package["crate"] for name, package in library_packages(checkout).items() if name in PROMISED), sep="\n")


def print_manifest(checkout: Path, release: Path) -> None:
    """Enables the features of `release`, without defaults. So a removed feature fails, and so does an item that needs a new one."""
    print('[package]\nname = "user"\nedition = "2024"\n[workspace]\n[profile.dev]\ndebug = false\n[dependencies]')
    released = library_packages(release)
    for name, package in library_packages(checkout).items():
        features = sorted(set(released[name]["features"]) - INTERNAL_FEATURES) if name in PROMISED else []
        path = str(Path(package["manifest_path"]).parent)
        print(f"{name} = {{ path = {json.dumps(path)}, default-features = false, features = {json.dumps(features)} }}")


def map_ids(value: Json, change: Callable[[int], int], key: str = "") -> Json:
    if isinstance(value, dict):
        return {key: map_ids(part, change, key) for key, part in value.items()}
    if isinstance(value, list):
        return [map_ids(part, change, key) for part in value]
    return change(value) if key in ID_KEYS and type(value) is int else value


def ids_in(value: Json) -> list[int]:
    found: list[int] = []

    def note(id: int) -> int:
        found.append(id)
        return id

    map_ids(value, note)
    return found


def tagged(value: Json) -> tuple[str, Json]:
    """Splits a Rust enum, as serde writes it, into variant and content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


class Libraries:
    """The rustdoc JSON of all libraries of a checkout, merged so that an item has the same id in every crate."""

    def __init__(self, directory: Path) -> None:
        crates = {file.stem: json.loads(file.read_bytes()) for file in sorted(directory.glob("*.json"))}
        if not crates:
            sys.exit(f"{directory} has no rustdoc JSON")
        self.items: dict[int, Json] = {}
        self.summaries: dict[int, Json] = {}
        self.roots: dict[str, int] = {}
        self.ids: dict[tuple[object, ...], int] = {}
        for name, crate in crates.items():
            self.add(name, crate, set(crates))
        # An item of an internal crate counts only where a checked crate re-exports it.
        self.roots = {name: self.roots[name] for name in (directory / "checked").read_text().split()}
        self.header = next(iter(crates.values()))
        self.public = {path: id for name, root in self.roots.items() for path, id in self.walk(name, root, (root,))}

    def add(self, name: str, crate: Json, local_crates: set[str]) -> None:
        def merged(id: int) -> int:
            # Crates refer to each other's items by the path of the definition. Methods and impls have no such path.
            summary = crate["paths"].get(str(id))
            key = (summary["kind"], *summary["path"]) if summary else (name, id)
            new = self.ids.setdefault(key, len(self.ids))
            if summary:
                self.summaries[new] = summary | {"crate_id": 0 if summary["path"][0] in local_crates else 1}
            return new

        def is_blanket_copy(id: int) -> bool:
            # Those of the crate's own traits stay: a blanket impl may take the place of a released impl.
            impl = crate["index"][str(id)]["inner"]["impl"]
            return bool(impl["blanket_impl"]) and crate["paths"][str(impl["trait"]["id"])]["crate_id"] != 0

        for item in crate["index"].values():
            kind, inner = tagged(item["inner"])
            if item["crate_id"] != 0 or (kind == "impl" and is_blanket_copy(item["id"])):
                continue
            if kind == "impl" and inner["blanket_impl"]:
                # The parameter of the blanket impl is this type, which meets its bounds.
                inner["generics"] = {"params": [], "where_predicates": []}
            # Rustdoc repeats every blanket impl for every type. These copies are most of the file.
            for key in ("impls", "implementations"):
                if isinstance(inner, dict) and key in inner:
                    inner[key] = [id for id in inner[key] if not is_blanket_copy(id)]
            item = map_ids(item | {"docs": None, "links": {}}, merged)
            self.items[item["id"]] = item
        self.roots[name] = merged(crate["root"])
        # The tool looks up the built-in traits by path, even those that no item mentions.
        for id, summary in crate["paths"].items():
            if summary["kind"] == "trait":
                merged(int(id))

    def exports(self, module: int) -> dict[tuple[str, bool], int]:
        """The public items of a module, by name and namespace (true for values). Explicit names shadow those of a glob."""
        explicit: dict[tuple[str, bool], int] = {}
        globbed: dict[tuple[str, bool], int] = {}
        inner = tagged(self.items[module]["inner"])[1]
        for id in inner.get("items", inner.get("variants")):
            item = self.items[id]
            name, use = item["name"], item["inner"].get("use")
            if item["visibility"] not in ("public", "default") or "impl" in item["inner"]:
                continue
            if use and use["is_glob"]:
                globbed |= self.exports(use["id"])
                continue
            if use:
                name, id = use["name"], use["id"]
            explicit[name, self.summaries[id]["kind"] in ("function", "constant", "static")] = id
        return globbed | explicit

    def walk(self, path: str, module: int, parents: tuple[int, ...]) -> Iterator[tuple[str, int]]:
        for (name, is_value), id in self.exports(module).items():
            if id in self.items and is_hidden(self.items[id]):
                continue
            if id in self.items and "module" in self.items[id]["inner"]:
                if id not in parents:
                    yield from self.walk(f"{path}::{name}", id, (*parents, id))
            else:
                yield f"{path}::{name}", id

    def standalone(self, library: str) -> Json:
        """The rustdoc JSON that `library` would have if it defined everything that it re-exports."""
        index: dict[int, Json] = {}
        pending = [self.roots[library]]
        while pending:
            id = pending.pop()
            if id in index or id not in self.items:
                continue
            item = self.items[id]
            kind, inner = tagged(item["inner"])
            if kind == "module":
                public = [child for child in inner["items"] if self.items[child]["visibility"] == "public"]
                item = item | {"inner": {kind: inner | {"items": public, "is_crate": id == self.roots[library]}}}
            index[id] = item
            for other in ids_in(item["inner"]):
                # A signature needs only the path of a type. Traits are needed whole, to find out which of them are sealed.
                is_type = self.summaries.get(other, {}).get("kind") in ("struct", "enum", "union")
                if kind in ("module", "use", "type_alias") or not is_type:
                    pending.append(other)
        return self.header | {
            "root": self.roots[library],
            "index": index,
            "paths": self.summaries,
            "external_crates": {"1": next(iter(self.header["external_crates"].values()))},
        }


def is_hidden(item: Json) -> bool:
    return "#[doc(hidden)]" in json.dumps(item["attrs"])


class Signatures:
    """Renders each public declaration as text that is equal in two checkouts if the declaration has the same types in both.

    Types are named by their path in the release, aliases are expanded, and generic parameters are numbered.
    """

    def __init__(self, libraries: Libraries, release: Libraries) -> None:
        self.libraries = libraries
        self.names: dict[int, str] = {}
        for path in sorted(release.public, key=lambda path: (len(path), path)):
            if path in libraries.public:
                self.names.setdefault(libraries.public[path], path)
        self.arguments: dict[str, str] = {}

    def path(self, path: Json) -> str:
        id, arguments = path["id"], path["args"]
        alias = self.libraries.items.get(id, {}).get("inner", {}).get("type_alias")
        if alias:
            given = [self.text(argument) for argument in arguments["angle_bracketed"]["args"]] if arguments else []
            outer, self.arguments = self.arguments, {}
            for position, parameter in enumerate(alias["generics"]["params"]):
                default = tagged(parameter["kind"])[1].get("default")
                self.arguments[parameter["name"]] = given[position] if position < len(given) else self.text(default)
            expanded, self.arguments = self.text(alias["type"]), outer
            return expanded
        summary = self.libraries.summaries.get(id) or {"crate_id": 0, "path": path["path"].split("::")}
        name = self.names.get(id) or "::".join(summary["path"] if summary["crate_id"] else summary["path"][-1:])
        return name + (f"<{text}>" if (text := self.text(arguments)) else "")

    def text(self, value: Json) -> str:
        """Renders any part of a declaration. The result only resembles Rust."""
        if isinstance(value, list):
            return ", ".join(filter(None, map(self.text, value)))
        if not isinstance(value, dict):
            return self.arguments.get(value, value) if isinstance(value, str) else ""
        if "id" in value:
            return self.path(value)
        if "generic" in value:
            return self.arguments.get(value["generic"], f"${value['generic']}")
        if "is_c_variadic" in value:
            return f"({self.text([type for _, type in value['inputs']])}) -> {self.text(value['output']) or '()'}"
        if "params" in value:
            # A bound means the same in the parameter list and in a where clause.
            bounds = []
            for parameter in value["params"]:
                kind = parameter["kind"].get("type")
                if kind and not kind["is_synthetic"]:
                    bounds += [f"${parameter['name']}: {self.text(bound)}" for bound in kind["bounds"]]
            for predicate in value["where_predicates"]:
                if on := predicate.get("bound_predicate"):
                    bounds += [f"{self.text(on['type'])}: {self.text(bound)}" for bound in on["bounds"]]
                else:
                    bounds.append(self.text(predicate))
            return f"where {', '.join(sorted(bounds))}" if bounds else ""
        parts = []
        for key, part in value.items():
            if part is True:
                parts.append(key)
            elif key in ("borrowed_ref", "raw_pointer", "slice", "array", "tuple", "impl_trait", "dyn_trait"):
                parts.append(f"{key}({self.text(part)})")
            elif (key, part) not in (("modifier", "none"), ("abi", "Rust")):
                parts.append(self.text(part))
        return " ".join(filter(None, parts))

    def declaration(self, item: Json) -> str:
        kind, inner = tagged(item["inner"])
        if kind == "struct_field":
            return self.text(inner)
        if kind == "function":
            # The tool reports a function that stops being const, and one that becomes const breaks nothing.
            return self.text([inner["header"] | {"is_const": False}, inner["sig"], inner["generics"]])
        return self.text([inner.get(key) for key in ("type", "bounds", "generics")])

    def members(self, path: str, item: Json) -> Iterator[tuple[str, str]]:
        """Yields the item itself and its fields, variants and methods."""
        items = self.libraries.items
        kind, inner = tagged(item["inner"])
        if kind == "macro":
            return
        yield path, self.declaration(item)
        if kind == "struct_field":
            return
        if kind == "type_alias" and (target := inner["type"].get("resolved_path")) and target["id"] in items:
            inner = tagged(items[target["id"]]["inner"])[1]
        for id in ids_in({key: inner.get(key) for key in ("kind", "variants", "items")}):
            if items[id]["visibility"] == "public" or (items[id]["visibility"] == "default" and kind != "struct"):
                yield from self.members(f"{path}::{items[id]['name']}", items[id])
        for id in inner.get("impls", []):
            block = items[id]["inner"]["impl"]
            for method in (items[id] for id in block["items"]):
                if not block["trait"] and method["visibility"] == "public" and not is_hidden(method):
                    context = self.text([block["for"], block["generics"]])
                    yield f"{path}::{method['name']}", f"{self.declaration(method)} in impl {context}"

    def impls(self) -> Iterator[tuple[str, str]]:
        """Yields the trait impls that mention only public items. The tool checks those of auto traits."""
        items, public = self.libraries.items, set(self.libraries.public.values())

        def is_nameable(id: int) -> bool:
            if id in items:
                return id in public or "type_alias" in items[id]["inner"]
            # Rustdoc omits types that are defined inside functions.
            return bool(self.libraries.summaries.get(id, {}).get("crate_id"))

        for item in items.values():
            block = item["inner"].get("impl")
            if not block or not block["trait"] or block["is_synthetic"]:
                continue
            # A program cannot depend on an impl of Drop, only on what dropping does.
            if self.text(block["trait"]) == "core::ops::drop::Drop":
                continue
            if all(map(is_nameable, ids_in([block["trait"], block["for"]]))):
                types = sorted(self.declaration(items[id]) for id in block["items"] if "assoc_type" in items[id]["inner"])
                name = f"impl {self.text(block['trait'])} for {self.text(block['for'])}"
                yield name, self.text([block["generics"], *types])

    def all(self) -> dict[str, set[str]]:
        items = self.libraries.items
        declarations = list(self.impls())
        for path, id in self.libraries.public.items():
            declarations += self.members(path, items[id]) if id in items else [(path, self.path({"id": id, "args": None}))]
        result: dict[str, set[str]] = {}
        for name, text in declarations:
            numbers: dict[str, int] = {}
            numbered = re.sub(r"\$(?!Self\b)\w+", lambda m: f"T{numbers.setdefault(m[0], len(numbers))}", f"{name}\n{text}")
            name, text = numbered.split("\n")
            result.setdefault(name, set()).add(text)
        return result


def signature_breaks(release: Libraries, current: Libraries) -> dict[str, str]:
    """Returns each break with an explanation."""
    before, now = Signatures(release, release).all(), Signatures(current, release).all()
    print(f"  {len(before)} signatures", flush=True)
    breaks: dict[str, str] = {}
    for name, texts in before.items():
        if name not in now:
            breaks[f"missing {name}"] = ""
        elif not texts <= now[name]:
            breaks[f"changed {name}"] = f"\n    was: {' | '.join(sorted(texts))}\n    now: {' | '.join(sorted(now[name]))}"
    return breaks


def tool_breaks(library: str, release: Libraries, current: Libraries, scratch: Path) -> dict[str, str]:
    """Runs cargo-semver-checks on one library, and returns each break with its place in the source."""
    if library not in current.roots:
        return {f"missing {library}": ""}
    # All versions are 0.1.0. The release type "minor" allows additions and deprecations, and nothing else.
    command = ["cargo", "semver-checks", "--release-type=minor", "--color=never"]
    for side, libraries in (("baseline", release), ("current", current)):
        file = scratch / f"{side}.json"
        file.write_text(json.dumps(libraries.standalone(library)))
        command.append(f"--{side}-rustdoc={file}")
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    breaks: dict[str, str] = {}
    for lint, lines in re.findall(r"^--- failure (\w+):.*?^Failed in:\n((?:  [^\n]*\n)+)", run.stdout, re.MULTILINE | re.DOTALL):
        for line in lines.splitlines():
            breaks[f"{lint} {re.split(r',? (?:previously )?(?:in|at) (?:file )?[^ ]+[.]rs:', line.strip())[0]}"] = f"\n  {line}"
    summary = re.search(r"[1-9]\d* checks: .*", run.stderr)
    if not summary or bool(run.returncode) != bool(breaks):
        sys.exit(f"cargo-semver-checks failed on {library}:\n{run.stdout}{run.stderr}")
    print(f"  {library}: {summary[0]}", flush=True)
    return breaks


def compare(exceptions_file: Path, current_directory: Path, release_directory: Path) -> bool:
    current, release = Libraries(current_directory), Libraries(release_directory)
    breaks = signature_breaks(release, current)
    for library in release.roots:
        breaks |= tool_breaks(library, release, current, current_directory.parent)

    exceptions = [line for line in exceptions_file.read_text().splitlines() if line and not line.startswith("#")]
    unexpected = [name for name in sorted(breaks) if not any(fnmatchcase(name, pattern) for pattern in exceptions)]
    unused = [pattern for pattern in exceptions if not any(fnmatchcase(name, pattern) for name in breaks)]
    for name in unexpected:
        print(f"break: {name}{breaks[name]}")
    for pattern in unused:
        print(f"exception matches no break; remove it from {exceptions_file.name}: {pattern}")
    print(f"{len(breaks) - len(unexpected)} known breaks, {len(unexpected)} new breaks, {len(unused)} unused exceptions")
    return not unexpected and not unused


if __name__ == "__main__":
    # The JSON has millions of objects and no cycles, so the collector only costs time.
    gc.disable()
    match sys.argv[1:]:
        case ["manifest", checkout, release]:
            print_manifest(Path(checkout), Path(release))
        case ["checked", checkout]:
            print_checked(Path(checkout))
        case ["compare", exceptions, current, release]:
            sys.exit(0 if compare(Path(exceptions), Path(current), Path(release)) else 1)
        case _:
            sys.exit(__doc__)
