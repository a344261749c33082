"""Points HTTP checks of HashiCorp's Consul and of Flotilla at a server with unusual responses, and fails unless all of them pass.

Takes the addresses of both, HOST:PORT."""

import http.client
import json
import socket
import sys
import threading
import time
from typing import Any

OK = b"HTTP/1.1 200 OK\r\n"
BODY = b"Content-Length: 2\r\n\r\nok"
HOST = "app.example.test"
RESPONSES = {
    "redirect": b"HTTP/1.1 302 Found\r\nLocation: /of-that-host\r\nContent-Length: 0\r\n\r\n",
    "short-body": OK + b"Content-Length: 100\r\n\r\nok",
    "short-chunks": OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n",
    "folded-header": OK + b"X-A: a\r\n b\r\n" + BODY,
    "space-before-colon": OK + b"X-A : a\r\n" + BODY,
    "many-headers": OK + b"".join(b"X-%d: a\r\n" % number for number in range(120)) + BODY,
    "no-host": OK + BODY,
}
# In seconds.
PATIENCE = 30


def serve(listener: socket.socket) -> None:
    """Responds by the path. Other paths exist only under the check's `Host` header."""
    while True:
        with listener.accept()[0] as client:
            request = client.recv(9999).decode()
            other = OK + BODY if HOST in request else b"HTTP/1.1 404 Not Found\r\n" + BODY
            if request:
                client.sendall(RESPONSES.get(request.split()[1][1:], other))


def ask(agent: str, method: str, path: str, body: Any = None) -> bytes:
    """Sends a request that must succeed."""
    connection = http.client.HTTPConnection(agent, timeout=10)
    connection.request(method, f"/v1/agent/{path}", body and json.dumps(body))
    response = connection.getresponse()
    assert response.status == 200, (agent, body, response.read())
    return response.read()


def failing(agent: str) -> list[str]:
    """The checks that do not pass, with their output."""
    checks = json.loads(ask(agent, "GET", "checks"))
    return [f"{agent}: {name}: {checks[name]['Output']}" for name in RESPONSES if checks[name]["Status"] != "passing"]


def main(*agents: str) -> int:
    """Registers the checks at each agent, and waits for their results."""
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=serve, args=(listener,), daemon=True).start()
    for agent in agents:
        for name in RESPONSES:
            url = f"http://{'' if name == 'no-host' else '127.0.0.1'}:{listener.getsockname()[1]}/{name}"
            ask(agent, "PUT", "check/register", {"Name": name, "HTTP": url, "Interval": "1s", "Header": {"Host": [HOST]}})
    deadline = time.monotonic() + PATIENCE
    while (found := [line for agent in agents for line in failing(agent)]) and time.monotonic() < deadline:
        time.sleep(0.1)
    print(*found, f"{len(RESPONSES)} checks at each agent, {len(found)} failing", sep="\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
