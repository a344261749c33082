"""Takes the place of py-consul's own fixtures, which need Docker: each test gets an agent of its own, on port 8500 or a free one."""

import json
import signal
import socket
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import requests


class Agent(NamedTuple):
    """A running agent, as the tests know it."""

    port: int
    version: str


def free_port() -> int:
    """8500 if it is free, since some tests let the agent check itself there."""
    for port in (8500, 0):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return int(probe.getsockname()[1])
    raise OSError("no port is free")


def run_agent(directory: Path, settings: dict[str, Any]) -> Iterator[Agent]:
    """Starts `consul agent -dev`, waits until it has registered itself, and ends it as Ctrl-C does."""
    port = free_port()
    everywhere = {"ports": {"http": port, "dns": -1}, "enable_script_checks": True}
    path = directory / "settings.json"
    path.write_text(json.dumps(everywhere | settings), encoding="utf-8")
    with open(directory / "agent.log", "wb") as log:
        command = ["consul", "agent", "-dev", f"-config-file={path}"]
        process = subprocess.Popen(command, stdout=log, stderr=log)
    address = f"http://127.0.0.1:{port}/v1"
    token = settings.get("acl", {}).get("tokens", {}).get("initial_management", "")
    headers = {"X-Consul-Token": token}
    try:
        deadline = time.monotonic() + 10
        while True:
            try:
                if requests.get(f"{address}/health/service/consul?passing", headers=headers, timeout=2).json():
                    break
            except (requests.RequestException, ValueError):
                pass
            if process.poll() is not None or time.monotonic() > deadline:
                pytest.fail("the agent did not start: " + (directory / "agent.log").read_text(encoding="utf-8")[-2000:])
            time.sleep(0.02)
        about = requests.get(f"{address}/agent/self", headers=headers, timeout=5).json()
        yield Agent(port, about["Config"]["Version"])
    finally:
        process.send_signal(signal.SIGINT)
        assert process.wait(timeout=10) == 0


def pytest_addoption(parser: pytest.Parser) -> None:
    """Unlike `--deselect`, this option keeps the tests whose names only start with the given one."""
    parser.addoption("--leave-out", action="append", default=[], help="the id of a test function that does not run")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if item.nodeid.partition("[")[0] not in config.getoption("--leave-out")]


@pytest.fixture(autouse=True)
def _no_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CONSUL_HTTP_TOKEN", raising=False)


@pytest.fixture
def consul_instance(tmp_path: Path) -> Iterator[Agent]:
    """An agent without permissions."""
    yield from run_agent(tmp_path, {})


@pytest.fixture
def acl_consul_instance(tmp_path: Path) -> Iterator[tuple[Agent, str]]:
    """An agent with permissions, and the token that may do everything."""
    token = uuid.uuid4().hex
    acl = {"enabled": True, "tokens": {"initial_management": token}}
    for agent in run_agent(tmp_path, {"primary_datacenter": "dc1", "acl": acl}):
        yield agent, token


@pytest.fixture
def consul_port(consul_instance: Agent) -> tuple[int, str]:
    """Where the agent of a test is, and its version."""
    return consul_instance.port, consul_instance.version
