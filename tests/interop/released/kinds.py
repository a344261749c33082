#!/usr/bin/env python3
"""Data directories with all three kinds of keyspace: etcd's, Consul's and ranged ones.

    kinds.py make FLOTILLA FOLDER     writes them, and what a client saw, into FOLDER
    kinds.py check FLOTILLA FOLDER    opens each with FLOTILLA, and compares; exit code 0 if all is equal

The directories name fixed ports, so run this in a network namespace of its own, as `run` does.
Use `make` only for a new release: the files of a release are never rewritten.
"""
import gzip
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from servers import b64, pack, patiently, print_logs, ranged_pairs, request, spawn, stop, unpack, url, web_instance

FIRST_PORT = 37340  # Member i has the client, peer and Consul ports FIRST_PORT + 3 i, + 1 and + 2.


def http(port: int, path: str, body: Any = None, method: str | None = None) -> bytes:
    with request(port, path, body, method, {}) as response:
        return bytes(response.read())


def call(port: int, path: str, body: Any = None, method: str | None = None) -> Any:
    return json.loads(http(port, path, body, method) or "null")


def start(flotilla: str, folder: Path, members: int) -> None:
    cluster = ",".join(f"m{i}={url(FIRST_PORT + 3 * i + 1)}" for i in range(members))
    for i in range(members):
        client, peer, consul = (url(FIRST_PORT + 3 * i + n) for n in range(3))
        spawn(folder, f"m{i}", flotilla, "server", "--name", f"m{i}", "--data-dir", f"m{i}", "--initial-cluster", cluster,
              "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer,
              "--initial-advertise-peer-urls", peer, "--consul", consul)
    patiently(lambda: call(FIRST_PORT, "/v3/kv/range", {"key": b64("x")}))
    patiently(lambda: call(FIRST_PORT + 2, "/v1/catalog/nodes?consistent"))


def execute(keyspace: str, operations: list[Any]) -> Any:
    return call(FIRST_PORT, "/v1/ranged/execute", {"keyspace": keyspace, "operations": operations})


def fill(bulk: int) -> None:
    consul = FIRST_PORT + 2
    for i in range(30):
        call(FIRST_PORT, "/v3/kv/put", {"key": b64(f"app/{i % 20}"), "value": b64(f"value {i}")})
        call(consul, f"/v1/kv/config/{i % 20}?flags={i}", f"setting {i}".encode(), "PUT")
    call(consul, "/v1/kv/config/3", method="DELETE")
    for i in range(3):
        call(consul, "/v1/catalog/register", web_instance(i), "PUT")
    session = call(consul, "/v1/session/create", {"Name": "holder", "Node": "host0", "NodeChecks": [], "Checks": []}, "PUT")["ID"]
    assert call(consul, f"/v1/kv/lock?acquire={session}", b"mine", "PUT")
    call(consul, "/v1/query", {"Name": "near-web", "Service": {"Service": "web"}})
    patiently(lambda: call(FIRST_PORT, "/v1/ranged/create", {"name": "bank", "hashed": True, "ranges": 4}))
    patiently(lambda: call(FIRST_PORT, "/v1/ranged/create", {"name": "docs"}))
    for round_ in range(2):
        execute("bank", [{"put": {"key": b64(f"account/{i}"), "value": b64(str(100 + round_))}} for i in range(50)])
        for first in range(0, bulk, 200):
            execute("docs", [{"put": {"key": b64(f"doc/{i:06}"), "value": b64(f"{i}-{round_} " * 150)}} for i in range(first, first + 200)])
        patiently(lambda: call(FIRST_PORT, "/v1/ranged/change", {"keyspace": "docs", "split": b64(f"doc/{bulk * (1 + round_) // 3:06}")}))
    execute("docs", [{"deleteSpan": {"start": b64("doc/000010"), "end": b64("doc/000020")}}])
    execute("bank", [{"delete": {"key": b64("account/7")}}, {"put": {"key": b64("account/8"), "value": b64("202")}}])


def look_ranged(keyspace: str) -> dict[str, str]:
    pairs = ranged_pairs(lambda operation: execute(keyspace, [operation]))
    return {key: hashlib.sha256(value.encode()).hexdigest()[:8] for key, value in pairs}


def look_consul() -> dict[str, Any]:
    consul = FIRST_PORT + 2
    web = call(consul, "/v1/health/service/web?consistent")
    return {
        "keys": [[k["Key"], k["Value"], k["Flags"], k["LockIndex"], k.get("Session")] for k in call(consul, "/v1/kv/?recurse&consistent")],
        "web": [[w["Node"]["Node"], w["Node"]["Meta"], w["Service"]["Port"], w["Service"]["Tags"], w["Checks"][0]["Status"]] for w in web],
        "sessions": [[s["ID"], s["Name"]] for s in call(consul, "/v1/session/list?consistent")],
        "queries": [q["Name"] for q in call(consul, "/v1/query?consistent")]}


def look() -> dict[str, Any]:
    listed = patiently(lambda: call(FIRST_PORT, "/v1/ranged/list", {}))["keyspaces"]
    return {
        "etcd": call(FIRST_PORT, "/v3/kv/range", {"key": b64("app/"), "range_end": b64("app0")})["kvs"],
        "etcd's past": call(FIRST_PORT, "/v3/kv/range", {"key": b64("app/"), "range_end": b64("app0"), "revision": 12})["kvs"],
        "consul": look_consul(),
        "consul's indexes": [[k["CreateIndex"], k["ModifyIndex"]] for k in call(FIRST_PORT + 2, "/v1/kv/?recurse&consistent")],
        "ranges": {k["name"]: [r.get("start") for r in k["ranges"]] for k in listed},
        "bank": look_ranged("bank"), "docs": look_ranged("docs")}


def ranges_command(flotilla: str, *words: str | Path) -> None:
    subprocess.run([flotilla, "ranges", *words, "--endpoint", f"http://127.0.0.1:{FIRST_PORT}"], check=True, capture_output=True)


def make(flotilla: str, out: Path, scratch: Path) -> None:
    out.mkdir(parents=True, exist_ok=True)
    for name, members, bulk in ("one", 1, 24_000), ("three", 3, 600):
        work, folders = scratch / name, [f"m{i}" for i in range(members)]
        work.mkdir()
        start(flotilla, work, members)
        fill(bulk)
        (out / f"kinds-{name}.json.gz").write_bytes(gzip.compress(json.dumps(look()).encode()))
        if members == 1:
            (out / "kinds-one.consul-archive").write_bytes(http(FIRST_PORT + 2, "/v1/snapshot"))
            ranges_command(flotilla, "backup", "bank", out / "kinds-one.bank-backup")
        stop(kill=True)
        pack(work, out / f"kinds-{name}.killed.tar.xz", *folders)
        if members == 1:
            start(flotilla, work, members)
            stop(kill=False)
            pack(work, out / f"kinds-{name}.stopped.tar.xz", *folders)


def check(flotilla: str, out: Path, scratch: Path) -> None:
    equal: dict[str, bool] = {}
    expected = {name: json.loads(gzip.decompress((out / f"kinds-{name}.json.gz").read_bytes())) for name in ("one", "three")}
    for name, members, end in ("one", 1, "killed"), ("one", 1, "stopped"), ("three", 3, "killed"):
        work = scratch / f"{name}.{end}"
        unpack(out / f"kinds-{name}.{end}.tar.xz", work)
        start(flotilla, work, members)
        equal |= {f"{name}.{end} {part}": found == expected[name][part] for part, found in look().items()}
        stop(kill=True)
        shutil.rmtree(work)
    start(flotilla, scratch, 1)
    http(FIRST_PORT + 2, "/v1/snapshot", (out / "kinds-one.consul-archive").read_bytes(), "PUT")
    equal["archive of Consul"] = look_consul() == expected["one"]["consul"]
    ranges_command(flotilla, "restore", "bank", out / "kinds-one.bank-backup")
    equal["backup of bank"] = look_ranged("bank") == expected["one"]["bank"]
    differ = [name for name, same in equal.items() if not same]
    print(f"{len(equal)} comparisons, {len(differ)} differ: {differ}")
    sys.exit(bool(differ))


if __name__ == "__main__":
    program = os.path.abspath(shutil.which(sys.argv[2]) or sys.argv[2])
    with tempfile.TemporaryDirectory() as folder:
        try:
            {"make": make, "check": check}[sys.argv[1]](program, Path(sys.argv[3]).resolve(), Path(folder))
        except Exception:
            print_logs(Path(folder))
            raise
        finally:
            stop(kill=True)
