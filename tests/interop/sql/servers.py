"""Starts and stops PostgreSQL and Flotilla on free loopback ports. benches/sql-compare uses it too, so it needs only the standard library.

FLOTILLA names the binary, and DOWNLOADS the directory that `.ci/downloads DIRECTORY sql` has filled.
"""

import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from http.client import HTTPException
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
FLOTILLA = Path(os.environ.get("FLOTILLA", ROOT / "target/release/flotilla")).resolve()
APPLICATIONS = Path(__file__).with_name("applications")
# The limit of every wait, in seconds.
DEADLINE = 120


class Failed(Exception):
    """A check or a command failed."""


def downloaded(path: str) -> Path:
    return Path(os.environ["DOWNLOADS"]).resolve() / "sql" / path


def application(path: str) -> Path:
    """A file that `.ci/downloads DIRECTORY applications` has fetched."""
    return downloaded("").parent / "applications" / path


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failed(f"{what}: expected {wanted!r}, found {found!r}")


def wait_for(what: str, probe: Callable[[], object]) -> None:
    """Polls until `probe` returns a true value. Errors count as false, because a server may still be starting."""
    deadline = time.monotonic() + DEADLINE
    while True:
        try:
            if found := probe():
                return
        except (Failed, OSError, HTTPException) as error:
            found = error
        if time.monotonic() > deadline:
            raise Failed(f"{what}: not within {DEADLINE} s; the last result was {found!r}")
        time.sleep(0.1)


def output(*command: str | Path, env: dict[str, str] | None = None, timeout: float = DEADLINE, **options: Any) -> str:
    """Runs a command that must succeed, and returns its standard output and error as one text."""
    try:
        done = subprocess.run(
            command, env=env, timeout=timeout, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options
        )
    except subprocess.TimeoutExpired as error:
        raise Failed(f"{error}:\n{(error.output or b'').decode(errors='replace')}") from None
    text: str = done.stdout.decode(errors="replace")
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))} exited with {done.returncode}:\n{text}")
    return text


def free_ports(count: int) -> list[int]:
    return [int(port) for port in output(ROOT / ".ci/free-ports", str(count)).split()]


def program(name: str, package: Path | None = None) -> Path:
    (path,) = (package or downloaded("postgresql")).glob(f"usr/lib/postgresql/*/bin/{name}")
    return path


def environment(package: Path | None = None) -> dict[str, str]:
    """An environment for PostgreSQL's programs. Flotilla and libpq take settings from variables, so nothing else is inherited."""
    libraries = (package or downloaded("postgresql")).glob("**/*-linux-*")
    return {"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8", "LD_LIBRARY_PATH": ":".join(map(str, libraries))}


@contextmanager
def work_directory(parent: str | None = None) -> Iterator[Path]:
    """A temporary directory that PostgreSQL's user can enter. SIGTERM unwinds the stack, so that servers stop and it is removed."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="flotilla-sql.", dir=parent) as name:
        os.chmod(name, 0o755)
        yield Path(name)


class Server:
    """A process that serves PostgreSQL's protocol, with a directory of its own. A later run finds a directory that `is_kept` again."""

    def __init__(self, name: str, work: Path, port: int, is_kept: bool = False) -> None:
        self.name = name
        self.port = port
        self.directory = work / name if is_kept else Path(tempfile.mkdtemp(prefix=f"{name}.", dir=work))
        self.directory.mkdir(parents=True, exist_ok=True)
        self.log = self.directory / "log"
        self.log.unlink(missing_ok=True)
        self.process: subprocess.Popen[bytes] | None = None

    @cached_property
    def client_environment(self) -> dict[str, str]:
        return environment() | {"PGHOST": "127.0.0.1", "PGPORT": str(self.port), "PGUSER": "postgres"}

    def spawn(self, *command: str | Path, **options: Any) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        if self.process:
            self.process.send_signal(how)
            self.process.wait()
            self.process = None

    def psql(self, statement: str, database: str = "postgres") -> str:
        command = ("--no-psqlrc", "--no-align", "--tuples-only", "--command", statement, database)
        return output(program("psql"), *command, env=self.client_environment).strip()

    def pgbench(self, *arguments: str, timeout: float = DEADLINE) -> str:
        return output(program("pgbench"), *arguments, env=self.client_environment, timeout=timeout)

    def wait_until_ready(self) -> None:
        def answers() -> bool:
            if self.process and self.process.poll() is not None:
                raise ChildProcessExited(f"{self.name} exited:\n{self.log_tail()}")
            return self.psql("SELECT 1") == "1"

        wait_for(f"{self.name} answers", answers)

    def log_tail(self) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-20:])


class ChildProcessExited(Exception):
    """A server exited while it should have been starting; waiting longer is of no use."""


@contextmanager
def postgresql(work: Path, *settings: str, primary: Server | None = None, is_kept: bool = False) -> Iterator[Server]:
    """PostgreSQL with Flotilla's collation and time zone. The user `root` needs a password, and everybody else is trusted.

    With a primary, it is a standby of that server.
    """
    server = Server("postgresql", work, free_ports(1)[0], is_kept)
    package = downloaded("postgresql")
    user: dict[str, Any] = {}
    if os.geteuid() == 0:
        # PostgreSQL refuses to run as root. `nobody` may be unable to reach the downloads, and gets a copy.
        nobody = pwd.getpwnam("nobody")
        user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        copy = server.directory / "package"
        package = copy if copy.exists() else shutil.copytree(package, copy, symlinks=True)
        os.chown(server.directory, nobody.pw_uid, nobody.pw_gid)
    env = environment(package)
    initdb = ("--username=postgres", "--auth=trust", "--no-sync", "--locale=C.UTF-8", "data")
    if primary:
        backup = ("--pgdata=data", "--write-recovery-conf", "--checkpoint=fast", "--no-sync")
        output(program("pg_basebackup", package), *backup, env=primary.client_environment | env, cwd=server.directory, **user)
    elif not (server.directory / "data").exists():
        output(program("initdb", package), *initdb, env=env, cwd=server.directory, **user)
    rules = "host all root 127.0.0.1/32 scram-sha-256\nhost all,replication all 127.0.0.1/32 trust\n"
    (server.directory / "data/pg_hba.conf").write_text(rules)
    own = (f"port={server.port}", "listen_addresses=127.0.0.1", "unix_socket_directories=", "timezone=UTC", "jit=off")
    server.spawn(program("postgres", package), "-D", "data", *(f"--{setting}" for setting in own + settings), env=env, **user)
    try:
        server.wait_until_ready()
        yield server
    finally:
        server.stop(signal.SIGINT if is_kept else signal.SIGQUIT)


class Member(Server):
    """A member of a Flotilla cluster. It serves SQL on its client port."""

    def __init__(self, name: str, work: Path, port: int, peer_port: int, flags: Sequence[str], is_kept: bool = False) -> None:
        super().__init__(name, work, port, is_kept)
        self.url = self.listen_urls = f"http://127.0.0.1:{port}"
        self.peer_url = self.listen_peer_url = f"http://127.0.0.1:{peer_port}"
        self.cluster = [self]
        self.flags = flags
        self.binary = FLOTILLA

    def start(self) -> None:
        flags = [f"--name={self.name}", "--data-dir=data", f"--listen-client-urls={self.listen_urls}", f"--advertise-client-urls={self.url}"]
        flags += [f"--listen-peer-urls={self.listen_peer_url}", f"--initial-advertise-peer-urls={self.peer_url}"]
        flags += ["--initial-cluster=" + ",".join(f"{member.name}={member.peer_url}" for member in self.cluster)]
        self.spawn(self.binary, "server", *flags, *self.flags, env={})

    def request(self, path: str, body: bytes | None) -> bytes:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(self.url + path, body, timeout=DEADLINE) as response:
            return bytes(response.read())

    def post(self, path: str, body: object) -> Any:
        return json.loads(self.request(path, json.dumps(body).encode()))

    def command(self, *arguments: str) -> str:
        return output(FLOTILLA, *arguments, f"--endpoints={self.url}", env={})

    def is_oracle(self) -> bool:
        """Whether this member leads group 0, and therefore holds the lock table."""
        return b"\nflotilla_ranged_is_oracle 1\n" in self.request("/metrics", None)


@contextmanager
def flotilla(
    work: Path,
    size: int = 1,
    flags: Sequence[str] = (),
    is_kept: bool = False,
    binary: Path = FLOTILLA,
    proxy: Callable[[int], int] | None = None,
) -> Iterator[list[Member]]:
    """A new cluster. Fails if a member has panicked or exited by the end, and prints the members' logs after any failure.

    `proxy` returns the port by which the other members reach a peer port.
    """
    ports = free_ports(2 * size)
    members = [Member(f"flotilla{at + 1}", work, ports[at], ports[size + at], flags, is_kept) for at in range(size)]
    for member, port in zip(members, ports[size:]):
        member.peer_url = f"http://127.0.0.1:{proxy(port) if proxy else port}"
    try:
        for member in members:
            member.cluster, member.binary = members, binary
            member.start()
        for member in members:
            member.wait_until_ready()
        yield members
        for member in members:
            expect(f"the exit status of {member.name}", member.process and member.process.poll(), None)
            expect(f"a panic in the log of {member.name}", "panicked" in member.log.read_text(errors="replace"), False)
    except Exception:
        for member in members:
            print(f"-- the log of {member.name} ends with:\n{member.log_tail()}", file=sys.stderr)
        raise
    finally:
        for member in members:
            member.stop(signal.SIGTERM if is_kept else signal.SIGKILL)
        for member in [] if is_kept else members:
            shutil.rmtree(member.directory)
