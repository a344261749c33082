"""Takes the place of `consul`, so that a suite that starts a server reaches it through a client agent.

`with_agent.py agent [-dev] -config-file FILE...` starts a server, and then a client agent with the settings of the first file, which is
JSON. The server gets only the few settings that it needs. All other commands go to the binary that FLOTILLA names.

Go's suite allows two seconds for a start, so this script avoids the modules that are slow to import.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

# A suite may kill this process, and its children must not outlive it.
CONSUL = ["setpriv", "--pdeathsig=KILL", os.environ["FLOTILLA"], "consul"]
# Many tests take the first node of a list for their agent's, so the server's name sorts last.
SERVER_NAME = "zz-server"
SERVER_ONLY = ("server", "bootstrap", "autopilot")
# Tests of `node_meta` filter the service `consul`, which is on the server's node.
SHARED = ("datacenter", "primary_datacenter", "acl", "node_meta", "log_level", "version", "disable_update_check")


def free_ports(address: str, count: int) -> list[int]:
    servers = [socket.create_server((address, 0)) for _ in range(count)]
    ports = [server.getsockname()[1] for server in servers]
    for server in servers:
        server.close()
    return ports


def split(settings: dict[str, Any], work: Path) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns the settings of the server and of the client agent."""
    # On a loopback address of its own, the server cannot take a port that the suite has chosen for another test.
    address = socket.inet_ntoa((127 << 24 | 1 << 23 | os.getpid()).to_bytes(4, "big"))
    http, peer = free_ports(address, 2)
    server = {key: settings[key] for key in SERVER_ONLY + SHARED if key in settings}
    server |= {"node_name": SERVER_NAME, "bind_addr": address, "client_addr": address, "ports": {"http": http, "server": peer, "dns": -1}}

    client = {"data_dir": str(work / "client"), "bind_addr": "127.0.0.1"}
    client |= {key: value for key, value in settings.items() if key not in SERVER_ONLY}
    return server, client | {"retry_join": [f"{address}:{http}"]} | client_acl(settings)


def management_token(settings: dict[str, Any]) -> str:
    tokens: dict[str, str] = settings.get("acl", {}).get("tokens", {})
    return tokens.get("initial_management") or tokens.get("master", "")


def client_acl(settings: dict[str, Any]) -> dict[str, Any]:
    """The client agent registers its node with the management token, unless the suite names an agent token."""
    if not management_token(settings):
        return {}
    tokens = {name: token for name, token in settings["acl"]["tokens"].items() if name not in ("initial_management", "master")}
    return {"acl": settings["acl"] | {"tokens": {"agent": management_token(settings)} | tokens}}


def serves(settings: dict[str, Any]) -> bool:
    with suppress(OSError), socket.create_connection((settings["client_addr"], settings["ports"]["http"])) as connection:
        connection.sendall(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n")
        return connection.recv(4096).startswith(b"HTTP/1.1 200")
    return False


def start(path: Path, settings: dict[str, Any], *flags: str) -> subprocess.Popen[bytes]:
    path.write_text(json.dumps(settings))
    return subprocess.Popen([*CONSUL, "agent", f"-config-file={path}", *flags])


def run(files: list[str]) -> int:
    """Returns the exit status of the client agent, or else that of the server."""
    # Both suites put the first file into a directory of the test's own.
    work = Path(files[0]).parent
    server_settings, client_settings = split(json.loads(Path(files[0]).read_text()), work)
    server = start(work / "server.json", server_settings, "-dev")
    try:
        while not serves(server_settings):
            if server.poll() is not None:
                sys.exit(f"the server exited with {server.returncode}")
            time.sleep(0.02)
        client = start(work / "client.json", client_settings, *(f"-config-file={file}" for file in files[1:]))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda received, _: client.send_signal(received))
        client.wait()
    finally:
        # Only now, because the client agent needs its server to leave.
        server.send_signal(signal.SIGINT)
        server.wait()
    return client.returncode or server.returncode


def main() -> int:
    if sys.argv[1:2] != ["agent"]:
        os.execvp(CONSUL[0], CONSUL + sys.argv[1:])
    return run([word.removeprefix("-config-file=") for word in sys.argv[2:] if word not in ("-dev", "-config-file")])


if __name__ == "__main__":
    sys.exit(main())
