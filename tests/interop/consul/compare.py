"""Gives the same requests to HashiCorp's Consul and to Flotilla, and fails where the answers differ without a reason.

Takes the addresses of both, HOST:PORT, and a file of requests, which says itself what it may hold. Both begin without data."""

import http.client
import json
import re
import sys
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

# Fields that Consul got after the version that is compared, ...
NEWER = {"Interval", "Timeout", "ExposedPort", "ServiceSocketPath", "ServiceTaggedAddresses", "Datacenter", "Targets", "consul-version"}
# ... that only its service mesh uses, ...
MESH = {"Proxy", "Connect", "ServiceProxy", "ServiceConnect"}
# ... that say in the body what the headers say, ...
HEADERS_IN_BODY = {"Index", "LastContact", "KnownLeader", "ConsistencyLevel"}
# ... and that are about the server itself. Of the definition of a check some answers have all fields, and others none.
OWN = {"LTime", "LastIndex", "LastTerm", "StableSince", "Version", "build", "port", "wan_join_port", "Definition"}
LEFT_OUT = NEWER | MESH | HEADERS_IN_BODY | OWN
# Headers that tell clients something.
HEADERS = ("Content-Type", "Allow", "X-Consul-Index", "X-Consul-KnownLeader", "X-Consul-LastContact")
# In seconds: Consul brings what an agent has registered into its catalog a little later.
PATIENCE = 1.0
# Ids, and addresses of the servers themselves.
ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|127\.0\.0\.1:\d{5}")


class Request(NamedTuple):
    """A line of the file."""

    line: int
    name: str
    method: str
    path: str
    body: str
    differs: frozenset[str]


class Answer(NamedTuple):
    """An answer without what differs from run to run."""

    status: int
    headers: dict[str, str]
    body: Any


class Server:
    """One of the two, with the ids and indexes that it gave."""

    def __init__(self, address: str) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=10)
        self.names: dict[str, str] = {}

    def ask(self, request: Request) -> Answer:
        def fill(text: str) -> str:
            return re.sub(r"\$(\w+)", lambda found: self.names[found[1]], text)

        body = fill(request.body).encode() if request.body else None
        self.connection.request(request.method, fill(request.path), body, {"Accept-Encoding": "identity"})
        response = self.connection.getresponse()
        text = response.read().decode(errors="replace")
        headers = {name: response.headers[name].split(";")[0] for name in HEADERS if name in response.headers}
        if headers.get("X-Consul-Index", "0") != "0":
            headers["X-Consul-Index"] = "an index"
        if not text:
            headers.pop("Content-Type", None)
        try:
            found = json.loads(text)
        except ValueError:
            if response.status < 400 or not text:
                return Answer(response.status, headers, text)
            return Answer(response.status, {}, "a text for people")
        if request.name:
            self.names[request.name] = name_of(found)
        return Answer(response.status, headers, plain(found, {value: name for name, value in self.names.items()}))


def name_of(found: Any) -> str:
    """What later requests need of an answer: its id, or the index of a key."""
    entry = found[0] if isinstance(found, list) else found
    return str(entry["ID"] if "ID" in entry else entry["ModifyIndex"])


def plain(found: Any, names: dict[str, str]) -> Any:
    """Replaces ids by their names, and the indexes of a key by whether it was changed since it was made. Sessions have no order."""
    if isinstance(found, list):
        items = [plain(item, names) for item in found]
        return sorted(items, key=str) if "'LockDelay'" in str(items) else items
    if isinstance(found, str):
        return ID.sub(lambda id: names.get(id[0], "an id"), found)
    if not isinstance(found, dict):
        return found
    fields = {key: plain(value, names) for key, value in found.items() if key not in LEFT_OUT}
    if "CreateIndex" in found:
        is_same = "LockIndex" not in found or found["CreateIndex"] == found["ModifyIndex"]
        fields |= {"CreateIndex": "an index", "ModifyIndex": "the same" if is_same else "a later one"}
    for key, value in fields.items():
        # Consul writes `null` for some of them and an empty one for others.
        if value is None and key.endswith(("Meta", "TaggedAddresses", "Tags")):
            fields[key] = [] if key.endswith("Tags") else {}
        # The tags of all instances of a service have no order. The servers have other ports than their services.
        elif isinstance(value, list) and all(isinstance(item, str) for item in value):
            fields[key] = sorted(value)
        elif key == "Port" and value > 10_000:
            fields[key] = "a port"
    return fields


def differences(theirs: Any, ours: Any, where: str) -> Iterator[str]:
    """The smallest parts that differ."""
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in sorted(theirs.keys() | ours.keys()):
            yield from differences(theirs.get(key, "nothing"), ours.get(key, "nothing"), f"{where}.{key}")
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for at, (their, our) in enumerate(zip(theirs, ours, strict=True)):
            yield from differences(their, our, f"{where}[{at}]")
    elif theirs != ours:
        yield f"{where}: Consul has {json.dumps(theirs)}, Flotilla {json.dumps(ours)}"


def read(path: str) -> list[Request]:
    """Reads the requests of a file."""
    requests: list[Request] = []
    differs: set[str] = set()
    with open(path, encoding="utf-8") as lines:
        for number, line in enumerate(lines, 1):
            if line.startswith("!"):
                differs.update(line[1:].split(":")[0].split())
            elif found := re.fullmatch(r"(?:(\w+) = )?([A-Z]+) (\S+) ?(.*)\n?", line):
                name, method, target, body = found.groups()
                requests.append(Request(number, name or "", method, target, body, frozenset(differs)))
                differs.clear()
    return requests


def compare(theirs: Server, ours: Server, request: Request) -> Iterator[str]:
    """Asks both, and tells what differs without a reason, or no longer in spite of one."""
    deadline = time.monotonic() + PATIENCE
    while True:
        expected, found = theirs.ask(request), ours.ask(request)
        if expected.status == 500 and 400 <= found.status < 500:
            # Clients repeat a request after a 500, though it is the request that is wrong.
            expected = expected._replace(status=found.status)
        # More may be told than Consul does.
        expected = expected._replace(headers={**found.headers, **expected.headers} if expected.headers else found.headers)
        parts = {part for part in Answer._fields if getattr(expected, part) != getattr(found, part)}
        if parts == request.differs or request.method != "GET" or time.monotonic() > deadline:
            break
        time.sleep(0.02)
    for part in sorted(parts ^ request.differs):
        if part in parts:
            yield from differences(getattr(expected, part), getattr(found, part), part)
        else:
            yield f"{part}: no longer differs"


def main(consul: str, flotilla: str, path: str) -> int:
    """Compares all answers."""
    theirs, ours = Server(consul), Server(flotilla)
    requests, wrong = read(path), 0
    for request in requests:
        found = list(compare(theirs, ours, request))
        if found:
            wrong += 1
            print(f"{path}:{request.line}: {request.method} {request.path} {request.body}", *found, sep="\n    ")
    print(f"{len(requests)} requests, {wrong} of them with another answer than Consul's")
    return 1 if wrong or not requests else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
