#!/usr/bin/env python3
"""Data of all front ends, with access control on: data directories, a backup archive and a client agent's journal.

    whole.py make FLOTILLA FOLDER              writes them, and what a client saw, into FOLDER
    whole.py check FLOTILLA FOLDER [PART...]   opens each, compares reads, writes, restarts and reads again; exit code 0 if all is right

The parts:

    one.killed, one.stopped   one member whose log has lost its start, so the engine's tables must be read
    three.killed              three members; the check also continues their archive, and restores the new moment
    archive                   four moments of those members; the check restores each, and one database alone
    agent                     a client agent's journal; the check gives the agent an empty server

The directories and the archive hold two etcd keyspaces with users, a Consul datacenter with ACLs, two ranged keyspaces, and the SQL
database of whole_sql.py. A restore needs a clock that is past the time of the backup: 2026-12-29 18:43 UTC for cafe73a3.

The directories name fixed ports, so run this in a network namespace of its own, as `run` does.
Use `make` only for a new release: the files of a release are never rewritten.
"""
import base64
import gzip
import hashlib
import hmac
import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import time
import urllib.error
from collections.abc import Callable
from pathlib import Path
from typing import Any

import whole_sql
from servers import ENV, b64, pack, patiently, print_logs, ranged_pairs, request, spawn, stop, unpack, url, web_instance

CLIENT, PEER, CONSUL, STAGING = range(25900, 25904)  # Member i adds 4 i. The peer ports are part of the data.
AGENT = 25912
PASSWORDS = {"root": "golden-root", "app": "golden-app", "reader": "golden-reader"}
MANAGEMENT, WEB_TOKEN = (f"00000000-0000-4000-8000-00000000000{i}" for i in (1, 2))
LEASE = 7001
tokens: dict[tuple[int, str], str] = {}
results: dict[str, bool] = {}


def digest(found: list[Any]) -> Any:
    """Long lists are stored as their length and a hash."""
    text = json.dumps(found, sort_keys=True)
    return found if len(text) < 20_000 else [len(found), hashlib.sha256(text.encode()).hexdigest()]


def expect(name: str, found: Any, wanted: Any) -> None:
    results[name] = found == wanted and results.get(name, True)
    if found != wanted:
        print(f"{name}: found {str(found)[:200]}, wanted {str(wanted)[:200]}")


def login(port: int, user: str | None) -> dict[str, str]:
    if user and (port, user) not in tokens:
        tokens[port, user] = call("/v3/auth/authenticate", {"name": user, "password": PASSWORDS[user]}, port, None)["token"]
    return {"Authorization": tokens[port, user]} if user else {}


def call(path: str, body: Any, port: int = CLIENT, user: str | None = "root") -> Any:
    with request(port, path, body, None, login(port, user)) as response:
        return json.load(response)


def staging(path: str, body: Any, member: int = 0) -> Any:
    """Earlier releases serve this keyspace to everybody. Now it needs the cluster's root."""
    try:
        return call(path, body, STAGING + 4 * member, None)
    except urllib.error.HTTPError as error:
        if b"user name is empty" not in error.read():
            raise
    return call(path, body, STAGING + 4 * member)


def consul(path: str, body: Any = None, method: str | None = None, port: int = CONSUL, token: str = MANAGEMENT) -> Any:
    with request(port, "/v1/" + path, body, method or ("GET" if body is None else "PUT"), {"X-Consul-Token": token}) as response:
        return json.loads(response.read() or "null")


def is_refused(work: Callable[[], Any]) -> bool:
    try:
        work()
        return False
    except urllib.error.HTTPError as error:
        return error.code in (400, 401, 403)


class Sql:
    """A session that logs in only by SCRAM, so that a lost verifier is noticed."""

    def __init__(self, database: str, user: str = "root", port: int = CLIENT) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self.file = self.socket.makefile("rb")
        self.send(b"", struct.pack("!I", 3 << 16) + f"user\0{user}\0database\0{database}\0TimeZone\0UTC\0\0".encode())
        first = f"n=,r={os.urandom(12).hex()}"
        offer = self.receive()[1]
        if b"SCRAM-SHA-256\0" in offer:
            self.send(b"p", b"SCRAM-SHA-256\0" + struct.pack("!I", len(first) + 3) + b"n,," + first.encode())
            challenge = self.receive()[1][4:].decode()
            field = dict(part.split("=", 1) for part in challenge.split(","))
            salted = hashlib.pbkdf2_hmac("sha256", PASSWORDS[user].encode(), base64.b64decode(field["s"]), int(field["i"]))
            key, last = hmac.digest(salted, b"Client Key", "sha256"), f"c=biws,r={field['r']}"
            signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{last}".encode(), "sha256")
            self.send(b"p", f"{last},p=".encode() + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature))))
        else:
            assert user not in PASSWORDS, f"no SCRAM for {user}: {offer!r}"
        self.rows()

    def send(self, kind: bytes, body: bytes) -> None:
        self.socket.sendall(kind + struct.pack("!I", len(body) + 4) + body)

    def receive(self) -> tuple[bytes, bytes]:
        head = self.file.read(5)
        assert head, f"the SQL connection has closed: {getattr(self, 'error', '')}"
        return head[:1], self.file.read(int.from_bytes(head[1:], "big") - 4)

    def rows(self) -> list[str]:
        """Each row is its columns joined by |. An error is the single row of its SQLSTATE."""
        rows, self.error = [], ""
        while (message := self.receive())[0] != b"Z":
            kind, body = message
            if kind == b"E":
                field = {part[:1]: part[1:] for part in body.decode().split("\0")}
                rows, self.error = [field["C"]], field["M"]
            elif kind == b"D":
                columns, at = [], 2
                while at < len(body):
                    length = int.from_bytes(body[at:at + 4], "big", signed=True)
                    columns.append("NULL" if length < 0 else body[at + 4:at + 4 + length].decode())
                    at += 4 + max(length, 0)
                rows.append("|".join(columns))
        return rows

    def ask(self, query: str) -> list[str]:
        self.send(b"Q", query.encode() + b"\0")
        return self.rows()

    def run(self, script: str) -> list[str]:
        """Each line is one query, and must succeed."""
        for line in script.strip().splitlines():
            rows = self.ask(line)
            assert not self.error, f"{line[:150]}: {self.error}"
        return rows


def command(*words: Any) -> str:
    done = subprocess.run([FLOTILLA, *map(str, words)], env=ENV | {"FLOTILLA_USER": "root:" + PASSWORDS["root"]}, capture_output=True, text=True)
    assert done.returncode == 0, f"{words[0]} {words[1]}: {done.stderr.strip()}"
    return done.stdout


def identity(i: int, members: int) -> list[str]:
    cluster = ",".join(f"m{n}={url(PEER + 4 * n)}" for n in range(members))
    return ["--name", f"m{i}", "--initial-cluster", cluster, "--initial-advertise-peer-urls", url(PEER + 4 * i)]


def start(work: Path, members: int) -> None:
    work.mkdir(exist_ok=True)
    tokens.clear()
    for i in range(members):
        acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": MANAGEMENT}}
        (work / f"m{i}.json").write_text(json.dumps({"node_name": f"m{i}", "acl": acl}))
        spawn(work, f"m{i}", FLOTILLA, "server", *identity(i, members), "--data-dir", f"m{i}", "--ports", f"{CLIENT + 4 * i},{PEER + 4 * i}",
              "--consul", url(CONSUL + 4 * i), "--consul-config", f"m{i}.json", "--keyspace", "staging=" + url(STAGING + 4 * i),
              "--bcrypt-cost", "4", "--election-timeout", "3000")
    for i in range(members):
        patiently(lambda: request(CLIENT + 4 * i, "/readyz", None, None, {}).close())
        patiently(lambda: staging("/v3/kv/range", {"key": b64("x")}, i))
        patiently(lambda: consul("catalog/nodes?consistent", port=CONSUL + 4 * i))


def start_agent(work: Path) -> None:
    (work / "agent.json").write_text(json.dumps({
        "node_name": "worker", "data_dir": "agent", "bind_addr": "127.0.0.9", "retry_join": [url(CONSUL)],
        "ports": {"http": AGENT, "dns": -1}, "acl": {"enabled": True, "enable_token_persistence": True}}))
    spawn(work, "agent", FLOTILLA, "consul", "agent", "-config-file", "agent.json")


def execute(keyspace: str, *operations: Any) -> Any:
    return call("/v1/ranged/execute", {"keyspace": keyspace, "operations": operations})


def pair(key: str, value: str) -> dict[str, str]:
    return {"key": b64(key), "value": b64(value)}


def prefix(text: str) -> dict[str, str]:
    return {"key": b64(text + "/"), "range_end": b64(text + "0")}


def fill_first() -> None:
    patiently(lambda: Sql("postgres", "postgres")).run("CREATE DATABASE shop\nCREATE DATABASE gone")
    for user, password in PASSWORDS.items():
        call("/v3/auth/user/add", {"name": user, "password": password}, user=None)
        call("/v3/auth/role/add", {"name": user}, user=None)
        call("/v3/auth/user/grant", {"user": user, "role": user}, user=None)
    for role, kind in ("app", "READWRITE"), ("reader", "READ"):
        for keys in "app", "@sql:shop", "@bank":
            call("/v3/auth/role/grant", {"name": role, "perm": {"permType": kind, **prefix(keys)}}, user=None)
    call("/v3/auth/enable", {}, user=None)
    call("/v3/lease/grant", {"ID": LEASE, "TTL": 2_000_000_000})
    call("/v3/kv/put", pair("app/leased", "held") | {"lease": LEASE})
    call("/v3/kv/put", {"key": b64("app/\0größe"), "value": base64.b64encode(bytes(range(256))).decode()})
    consul("acl/policy", {"Name": "config", "Rules": 'key_prefix "config/" { policy = "read" }'})
    consul("acl/role", {"Name": "web", "Policies": [{"Name": "config"}]})
    consul("acl/token", {"SecretID": WEB_TOKEN, "Roles": [{"Name": "web"}]})
    for i in range(3):
        consul("catalog/register", web_instance(i))
    session = consul("session/create", {"Name": "holder", "Node": "host0", "NodeChecks": [], "Checks": []})["ID"]
    assert consul(f"kv/lock?acquire={session}", b"mine")
    consul("query", {"Name": "near-web", "Service": {"Service": "web"}}, "POST")
    call("/v1/ranged/create", {"name": "bank", "hashed": True, "ranges": 4})
    call("/v1/ranged/create", {"name": "docs"})
    command("ranges", "set", "docs", "--quota-mib", 4096, "--history", 3600, "--endpoints", url(CLIENT))


def fill(stage: int) -> None:
    for i in range(30):
        call("/v3/kv/put", pair(f"app/{i % 20}", f"value {stage} {i}"))
        consul(f"kv/config/{i % 20}?flags={i}", f"setting {stage} {i}".encode())
    call("/v3/kv/txn", {"success": [{"request_delete_range": {"key": b64(f"app/{stage}")}}, {"request_put": pair("app/stage", str(stage))}]})
    staging("/v3/kv/put", pair(f"app/{stage}", "staged"))
    consul(f"kv/config/{stage}", method="DELETE")
    execute("bank", *({"put": pair(f"account/{i}", str(100 + stage))} for i in range(10 * stage, 50)))
    execute("bank", {"delete": {"key": b64(f"account/{stage}")}})
    execute("docs", *({"put": pair(f"doc/{i:04}", f"{i}-{stage} " * 30)} for i in range(200 * stage, 200 * stage + 300)))
    execute("docs", {"deleteSpan": {"start": b64(f"doc/0{stage}10"), "end": b64(f"doc/0{stage}20")}})
    if stage == 1:
        call("/v3/kv/compaction", {"revision": 10})
        patiently(lambda: call("/v1/ranged/change", {"keyspace": "docs", "split": b64("doc/0250")}))
    Sql("shop").run(whole_sql.STAGES[stage])


def scan(keyspace: str) -> Any:
    return digest(sorted(map(list, ranged_pairs(lambda operation: execute(keyspace, operation)))))


def events(port: int, until: int) -> Any:
    found: list[Any] = []
    with request(port, "/v3/watch", {"create_request": prefix("app") | {"start_revision": 11}}, None, login(port, "root")) as stream:
        while not found or int(found[-1]["kv"]["mod_revision"]) < until:
            result = json.loads(stream.readline())["result"]
            assert not result.get("canceled"), result
            found += result.get("events", [])
    return digest(found)


def instances(service: str) -> list[Any]:
    fields = "ID", "Port", "Tags", "Meta", "Weights", "EnableTagOverride"
    return [[[one["Node"][name] for name in ("Node", "ID", "Address")], [one["Service"][name] for name in fields],
             sorted([check["CheckID"], check["Status"], check["Notes"]] for check in one["Checks"])]
            for one in consul(f"health/service/{service}?consistent")]


def settled_rows(sql: Sql, query: str) -> list[str]:
    """The catalog lists a further index while the server rebuilds an expression index of the release. That must end within 30 s."""
    deadline = time.time() + 30
    while True:
        rows = sql.run(query)
        if time.time() > deadline or not any(row.startswith("pg_rebuild_") for row in rows):
            return rows if "ORDER BY" in query else sorted(rows)
        time.sleep(0.05)


def look_sql(database: str, user: str, port: int = CLIENT) -> dict[str, Any]:
    sql = Sql(database, user, port)
    queries = whole_sql.READS + [f"SELECT * FROM {name}" for name in patiently(lambda: sql.run(whole_sql.RELATIONS))]
    return {query: digest(settled_rows(sql, query)) for query in queries}


def look(member: int = 0) -> dict[str, Any]:
    port = CLIENT + 4 * member
    keys = call("/v3/kv/range", prefix("app"), port, "reader")["kvs"]
    fields = "Key", "Value", "Flags", "LockIndex", "Session", "CreateIndex", "ModifyIndex"
    seen = {
        "etcd": keys,
        "etcd's bulk": digest(call("/v3/kv/range", prefix("bulk"), port).get("kvs", [])),
        "etcd's past": call("/v3/kv/range", prefix("app") | {"revision": 15}, port)["kvs"],
        "etcd's events": events(port, max(int(one["mod_revision"]) for one in keys)),
        "compacted": is_refused(lambda: call("/v3/kv/range", prefix("app") | {"revision": 9}, port)),
        "lease": call("/v3/lease/timetolive", {"ID": LEASE, "keys": True}, port).get("keys"),
        "users": {user: call("/v3/auth/user/get", {"name": user}, port)["roles"] for user in call("/v3/auth/user/list", {}, port)["users"]},
        "roles": [call("/v3/auth/role/get", {"role": role}, port)["perm"] for role in ("app", "reader")],
        "staging": staging("/v3/kv/range", prefix("app"), member)["kvs"],
        "consul": [[one.get(name) for name in fields] for one in consul("kv/?recurse&consistent", port=CONSUL + 4 * member)],
        "consul by token": consul("kv/?keys&consistent", token=WEB_TOKEN),
        "web": instances("web"),
        "sessions": [[one["ID"], one["Name"]] for one in consul("session/list?consistent")],
        "queries": [one["Name"] for one in consul("query?consistent")],
        "bank": scan("bank"), "docs": scan("docs"),
        "databases": Sql("postgres").run("SELECT datname FROM pg_database WHERE datname NOT LIKE 'template%' ORDER BY 1")}
    return seen | look_sql("shop", "reader", port)


def compare(name: str, found: dict[str, Any], wanted: dict[str, Any]) -> None:
    for part in wanted | found:
        expect(f"{name}: {part}", found.get(part), wanted.get(part))


def write(name: str) -> None:
    """Writes that depend on the old data: its revisions, indexes, locks, permissions, constraints and sequences."""
    old = call("/v3/kv/range", {"key": b64("app/9")})
    unchanged = {"key": b64("app/9"), "target": "MOD", "mod_revision": old["kvs"][0]["mod_revision"]}
    done = call("/v3/kv/txn", {"compare": [unchanged], "success": [{"request_put": pair("app/9", "later")}]}, user="app")
    expect(f"{name}: next revision", (done.get("succeeded"), int(done["header"]["revision"])), (True, int(old["header"]["revision"]) + 1))
    call("/v3/lease/revoke", {"ID": LEASE})
    expect(f"{name}: revoked lease", call("/v3/kv/range", {"key": b64("app/leased")}).get("kvs"), None)
    call("/v3/kv/put", pair("app/later", "x"))
    staging("/v3/kv/put", pair("app/later", "x"))
    for user in None, "reader":
        expect(f"{name}: put by {user}", is_refused(lambda: call("/v3/kv/put", pair("app/9", "no"), user=user)), True)
    expect(f"{name}: put by a token", is_refused(lambda: consul("kv/config/9", b"no", token=WEB_TOKEN)), True)
    index = consul("kv/config/9?consistent")[0]["ModifyIndex"]
    expect(f"{name}: cas", [consul(f"kv/config/9?cas={index}", b"later") for _ in range(2)], [True, False])
    consul("catalog/deregister", {"Node": "host0"})
    expect(f"{name}: released lock", consul("kv/lock?consistent")[0].get("Session"), None)
    for keyspace, key in ("bank", "account/9"), ("docs", "doc/0400"):
        execute(keyspace, {"put": pair(key, "later")}, {"put": pair("a-new-key", "later")})
        expect(f"{name}: put in {keyspace}", command("get", "-k", keyspace, key, "--endpoints", url(CLIENT)), "later")
    expect(f"{name}: SQL write by reader", Sql("shop", "reader").ask("DELETE FROM heap"), ["42501"])
    sql = Sql("shop", "app")
    for query, wanted in whole_sql.WRITES:
        expect(f"{name}: write {query}", ";".join(sql.ask(query)), wanted)
    Sql("postgres").run("CREATE DATABASE later")


def write_and_restart(name: str, work: Path, members: int) -> None:
    write(name)
    written = look()
    stop()
    start(work, members)
    compare(f"{name} after writes", look(members - 1), written)


def packed(part: str) -> Path:
    return FOLDER / f"whole-{part}.tar.xz"


def look_agent() -> dict[str, Any]:
    checks = consul("agent/checks", port=AGENT)
    return {"api": instances("api"), "jobs": instances("jobs"), "services": sorted(consul("agent/services", port=AGENT)),
            "checks": {name: [one["Type"], one["ServiceID"], one.get("Interval")] for name, one in checks.items()}}


def make(scratch: Path) -> None:
    FOLDER.mkdir(parents=True, exist_ok=True)
    seen: dict[str, Any] = {"moments": []}
    for name, members in ("one", 1), ("three", 3):
        work, folders = scratch / name, [f"m{i}" for i in range(members)]
        start(work, members)
        fill_first()
        for stage in range(len(whole_sql.STAGES)):
            if stage == 3:  # The earlier stages go into the engine's tables. This one stays in the log.
                for i in range(300 if members == 1 else 0):  # Enough to drop the start of the log, so nothing can be rebuilt from it.
                    call("/v3/kv/put", pair(f"bulk/{i % 8}", f"{i:07} " * 62_500))
                for i in range(members):
                    call("/v3/maintenance/defragment", {}, CLIENT + 4 * i)
            fill(stage)
            if members == 3:
                flags = ["--new-base"] * (stage == 2)
                moment = json.loads(command("backup", "save", work / "archive", "--json", "--endpoints", url(CLIENT), *flags))
                seen["moments"].append({"moment": moment["moment"], "time": moment["time"], "seen": look()})
        seen[name] = look()
        unfinished = Sql("shop")
        unfinished.run(whole_sql.UNCOMMITTED)
        stop()
        assert all(any((work / folder / "engine").rglob("*.tab")) for folder in folders), "the engine has no tables"
        pack(work, packed(f"{name}.killed"), *folders)
        if members == 1:
            start(work, 1)
            stop(kill=False)
            pack(work, packed("one.stopped"), *folders)
        else:
            pack(work, packed("archive"), "archive")
    work = scratch / "agent"
    start(work, 1)
    start_agent(work)
    patiently(lambda: consul("agent/token/agent", {"Token": MANAGEMENT}, port=AGENT))
    checks = [{"CheckID": "ttl", "TTL": "800000h", "Notes": "set by the service"}, {"CheckID": "tcp", "TCP": f"127.0.0.1:{CONSUL}", "Interval": "1s"},
              {"CheckID": "http", "HTTP": url(CLIENT) + "/livez", "Interval": "1s", "Header": {"X-Probe": ["1"]}}]
    for service in ({"Name": "api", "ID": "api/größe 1", "Port": 81, "Tags": ["a", "b"], "Meta": {"v": "1"}, "Checks": checks,
                     "Weights": {"Passing": 5, "Warning": 2}}, {"Name": "jobs", "EnableTagOverride": True}, {"Name": "removed"}):
        patiently(lambda: consul("agent/service/register", service, port=AGENT))
    consul("agent/check/register", {"Name": "disk", "TTL": "800000h", "Status": "passing"}, port=AGENT)
    for path in "check/warn/ttl", "service/maintenance/jobs?enable=true&reason=moving", "service/deregister/removed":
        consul("agent/" + path, b"", port=AGENT)
    time.sleep(8)
    seen["agent"] = look_agent()
    stop()
    pack(work, packed("agent"), "agent")
    (FOLDER / "whole.json.gz").write_bytes(gzip.compress(json.dumps(seen, indent=0).encode(), mtime=0))


def check_directory(part: str, work: Path, seen: dict[str, Any]) -> None:
    name = part.split(".")[0]
    members = 3 if name == "three" else 1
    start(work, members)
    for member in range(members):
        compare(f"{part} m{member}", look(member), seen[name])
    write_and_restart(part, work, members)
    if members == 3:  # A later version continues the archive of this cluster.
        unpack(packed("archive"), work)
        written = look()
        command("backup", "save", work / "archive", "--endpoints", url(CLIENT))
        stop()
        restore(work, "continued")
        compare("continued archive", look(), written)


def restore(work: Path, name: str, *flags: Any) -> None:
    command("backup", "restore", work / "archive", "--data-dir", work / name / "m0", "--keep-revisions", *identity(0, 1), *flags)
    start(work / name, 1)


def check_archive(_: str, work: Path, seen: dict[str, Any]) -> None:
    command("backup", "verify", work / "archive")
    for place, moment in enumerate(seen["moments"]):
        stop()
        name = f"moment {moment['moment']}"
        restore(work, name, *(("--at", moment["time"]) if place % 2 else ("--moment", moment["moment"])))
        compare(name, look(), moment["seen"])
    write_and_restart(name, work / name, 1)
    early = seen["moments"][1]
    command("backup", "restore", work / "archive", "--moment", early["moment"], "-k", "sql:shop", "--as", "sql:early", "--endpoints", url(CLIENT))
    compare("one database", look_sql("early", "root"), {query: rows for query, rows in early["seen"].items() if query.startswith("SELECT")})


def check_agent(_: str, work: Path, seen: dict[str, Any]) -> None:
    """The server is new each time, so the catalog can only come from the journal."""
    def settle(name: str, wanted: dict[str, Any]) -> None:
        start(work / name, 1)
        start_agent(work)
        deadline = time.time() + 30
        while (found := patiently(look_agent, 30)) != wanted and time.time() < deadline:
            time.sleep(0.5)
        compare(name, found, wanted)

    settle("agent's journal", seen["agent"])
    consul("agent/service/maintenance/jobs?enable=false", b"", port=AGENT)
    consul("agent/service/register", {"Name": "later"}, port=AGENT)
    written = look_agent()
    expect("agent: write", written["services"], seen["agent"]["services"] + ["later"])
    stop()
    settle("agent after writes", written)


def check(scratch: Path) -> None:
    seen = json.loads(gzip.decompress((FOLDER / "whole.json.gz").read_bytes()))
    for part in sys.argv[4:] or ("one.killed", "one.stopped", "three.killed", "archive", "agent"):
        work = scratch / part
        try:
            unpack(packed(part), work)
            {"archive": check_archive, "agent": check_agent}.get(part, check_directory)(part, work, seen)
        except (OSError, AssertionError, LookupError, ValueError, subprocess.CalledProcessError) as error:
            print_logs(work)
            expect(f"{part} works", repr(error), "no error")
        stop()
        shutil.rmtree(work)
    differ = [name[:80] for name, same in results.items() if not same]
    print(f"{len(results)} comparisons, {len(differ)} differ: {differ[:3]}")
    sys.exit(bool(differ))


if __name__ == "__main__":
    if len(sys.argv) < 4 or sys.argv[1] not in ("make", "check"):
        sys.exit(__doc__)
    FLOTILLA, FOLDER = os.path.abspath(shutil.which(sys.argv[2]) or sys.argv[2]), Path(sys.argv[3]).resolve()
    with tempfile.TemporaryDirectory() as folder:
        try:
            {"make": make, "check": check}[sys.argv[1]](Path(folder))
        finally:
            stop()
