"""Server processes, HTTP requests and archives for the checks of released data."""
import base64
import json
import os
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

ENV = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "FLOTILLA", "CONSUL"))}
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # Ignores $http_proxy.
running: list[subprocess.Popen[bytes]] = []


def url(port: int) -> str:
    return f"http://127.0.0.1:{port}"


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def request(port: int, path: str, body: Any, method: str | None, headers: dict[str, str]) -> Any:
    """Returns the open response. A body that is not bytes is sent as JSON."""
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    return OPENER.open(urllib.request.Request(url(port) + path, data, headers, method=method), timeout=60)


def patiently(work: Callable[[], Any], seconds: int = 120) -> Any:
    """Retries `work` until it succeeds, the time is over, or a server has exited."""
    deadline = time.time() + seconds
    while True:
        try:
            return work()
        except (OSError, AssertionError):
            if time.time() > deadline or any(process.poll() is not None for process in running):
                raise
            time.sleep(0.3)


def spawn(work: Path, name: str, *command: str) -> None:
    """Starts a process in the folder `work`, and appends its output to NAME.log there."""
    with open(work / f"{name}.log", "ab") as log:
        running.append(subprocess.Popen(command, cwd=work, env=ENV, stdout=log, stderr=log))


def stop(kill: bool = True) -> None:
    for process in reversed(running):
        process.kill() if kill else process.terminate()
    while running:
        running.pop().wait()


def print_logs(work: Path) -> None:
    for path in sorted(work.rglob("*.log")):
        print(f"== {path.relative_to(work)}", *path.read_text(errors="replace").splitlines()[-20:], sep="\n", file=sys.stderr)


def ranged_pairs(execute: Callable[[Any], Any]) -> Iterator[tuple[str, str]]:
    """Yields all keys and values of a ranged keyspace in base64. `execute` runs one operation on it."""
    span: dict[str, str] = {}
    while True:
        found = patiently(lambda: execute({"scan": span}))["results"][0]["found"]
        yield from ((pair["key"], pair["value"]) for pair in found.get("pairs", []))
        if not found.get("next"):
            return
        span["start"] = found["next"]


def web_instance(i: int) -> dict[str, Any]:
    """The registration of a node with the service `web` in Consul's catalog."""
    return {
        "Node": f"host{i}", "Address": f"127.0.1.{i + 1}", "NodeMeta": {"rack": str(i)},
        "Service": {"ID": f"web{i}", "Service": "web", "Port": 8080 + i, "Tags": ["v2"], "Meta": {"build": "7"}},
        "Check": {"CheckID": f"alive{i}", "Name": "alive", "ServiceID": f"web{i}", "Status": "warning" if i else "passing"}}


def pack(work: Path, archive: Path, *folders: str) -> None:
    subprocess.run(["tar", "-C", work, "--sparse", "--numeric-owner", "--owner=0", "--group=0", "-cJf", archive, *folders], check=True)


def unpack(archive: Path, work: Path, *files: str) -> None:
    work.mkdir(exist_ok=True)
    subprocess.run(["tar", "--no-same-owner", "-C", work, "-xf", archive, *files], check=True)
