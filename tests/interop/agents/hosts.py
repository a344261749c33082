"""Hosts on one bridge. Each host is a network namespace with an address, a loopback interface and a directory of its own.

The caller must be root in user, mount and network namespaces that it owns; `run` creates them.
"""

import ctypes
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from checks import DEADLINE, Failed, expect

BRIDGE = "bridge0"
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)
# A prefix for programs that must not run as root. The files of the test belong to this user as well.
AS_NOBODY = ("unshare", "--user", "--map-user=65534", "--map-group=65534")


def ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)


class Program:
    """A program on a host. It can be started again after it has exited, and appends to one log."""

    def __init__(self, host: "Host", name: str, command: list[str | Path], environment: dict[str, str]) -> None:
        self.name = f"{name} on {host.name}"
        self.host = host
        self.command = command
        self.environment = environment
        self.log = host.directory / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = self.host.spawn(self.command, self.environment, stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def terminate(self) -> int:
        """Sends SIGTERM, and returns the exit status."""
        assert self.process, f"{self.name} is not running"
        self.process.terminate()
        status = self.process.wait(DEADLINE)
        self.process = None
        return status


class Host:
    def __init__(self, name: str, address: str, directory: Path) -> None:
        self.name = name
        self.address = address
        self.directory = directory
        self.programs: list[Program] = []
        self.bridge_port = f"to-{name}"
        directory.mkdir()
        ip("netns", "add", name)
        ip("link", "add", "name", self.bridge_port, "type", "veth", "peer", "name", "eth0", "netns", name)
        ip("link", "set", "dev", self.bridge_port, "master", BRIDGE, "up")
        ip("-netns", name, "address", "add", f"{address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            ip("-netns", name, "link", "set", "dev", device, "up")

    def cut_off(self) -> None:
        """Takes the link down at the bridge. The host keeps its address, and no connection is reset."""
        ip("link", "set", "dev", self.bridge_port, "down")

    def reconnect(self) -> None:
        ip("link", "set", "dev", self.bridge_port, "up")

    def write_json(self, name: str, content: object) -> None:
        (self.directory / name).write_text(json.dumps(content))

    def spawn(self, command: list[str | Path], environment: dict[str, str], **options: Any) -> subprocess.Popen[bytes]:
        """Starts a process. Flotilla, Nomad, Patroni and libpq all take settings from variables, so it inherits only PATH."""
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.directory), "TMPDIR": str(self.directory)} | environment
        return subprocess.Popen(["ip", "netns", "exec", self.name, *command], cwd=self.directory, env=variables, **options)

    def start(self, name: str, *command: str | Path, **environment: str) -> Program:
        program = Program(self, name, list(command), environment)
        self.programs.append(program)
        program.start()
        return program

    def output(self, *command: str | Path, **environment: str) -> str:
        """Runs a command that must succeed, and returns its standard output."""
        process = self.spawn(list(command), environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, errors = process.communicate(timeout=DEADLINE)
        if process.returncode != 0:
            raise Failed(f"{self.name}: {' '.join(map(str, command))} exited with {process.returncode}: {errors.decode().strip()}")
        return output.decode().strip()

    def connect(self, port: int, timeout: float) -> socket.socket:
        """Connects to the host's own loopback address, as an application on the host does."""

        def from_inside() -> socket.socket:
            with open(f"/run/netns/{self.name}", "rb") as namespace:
                if LIBC.setns(namespace.fileno(), CLONE_NEWNET) != 0:
                    raise RuntimeError(f"cannot enter the namespace of {self.name}: {os.strerror(ctypes.get_errno())}")
            return socket.create_connection(("127.0.0.1", port), timeout)

        # `setns` moves only the calling thread, and a socket stays in the namespace in which it was created.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(from_inside).result()

    def request(self, port: int, method: str, path: str, body: object = None, timeout: float = 30) -> bytes:
        """Returns the body of a response with status 200. A `body` that is not bytes is sent as JSON."""
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.sock = self.connect(port, timeout)
            connection.request(method, path, body if body is None or isinstance(body, bytes) else json.dumps(body).encode())
            response = connection.getresponse()
            content = response.read()
        if response.status != 200:
            raise Failed(f"{self.name}: {method} {path}: {response.status} {content.decode(errors='replace').strip()}")
        return content


class Network:
    def __init__(self, work: Path) -> None:
        self.work = work
        self.hosts: list[Host] = []
        # `ip netns` keeps its names below /run.
        subprocess.run(["mount", "--no-mtab", "--types", "tmpfs", "tmpfs", "/run"], check=True)
        ip("link", "add", "name", BRIDGE, "type", "bridge")
        ip("link", "set", "dev", BRIDGE, "up")

    def add_host(self, name: str) -> Host:
        self.hosts.append(Host(name, f"10.0.0.{len(self.hosts) + 1}", self.work / name))
        return self.hosts[-1]

    def programs(self) -> list[Program]:
        return [program for host in self.hosts for program in host.programs]

    def print_logs(self) -> None:
        for program in self.programs():
            lines = program.log.read_text(errors="replace").splitlines()[-25:]
            print(f"-- the end of the log of {program.name}", *lines, sep="\n", file=sys.stderr)


@contextmanager
def supervised(work: Path) -> Iterator[Network]:
    """Fails if a program has panicked or exited by the end, and prints all logs after any failure."""
    network = Network(work)
    try:
        yield network
        for program in network.programs():
            expect(f"exit status of {program.name}", program.process and program.process.poll(), None)
            expect(f"a panic in the log of {program.name}", "panicked" in program.log.read_text(errors="replace"), False)
    except Exception:
        network.print_logs()
        raise
    finally:
        for program in network.programs():
            program.kill()
