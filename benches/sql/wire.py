"""A client of PostgreSQL's protocol that can send a statement in each of the three ways in which drivers do."""

import re
import socket
import struct
from collections.abc import Sequence

from servers import DEADLINE, Failed, Server


def message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack(">I", len(body) + 4) + body


def literal(value: str) -> str:
    return value if value.isdigit() else "'" + value.replace("'", "''") + "'"


def fields(row: bytes) -> list[str]:
    values, at = [], 2
    while at < len(row):
        (length,) = struct.unpack_from(">i", row, at)
        values.append("NULL" if length < 0 else row[at + 4 : at + 4 + length].decode())
        at += 4 + max(length, 0)
    return values


class Client:
    def __init__(self, server: Server) -> None:
        self.server = server
        self.socket = socket.create_connection(("127.0.0.1", server.port), 30 * DEADLINE)
        self.input = self.socket.makefile("rb")
        self.prepared: dict[str, bytes] = {}
        self.tag = b""
        self.exchange(message(b"", b"\0\3\0\0user\0postgres\0\0"))

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def exchange(self, request: bytes) -> list[bytes]:
        """Returns the rows of the response, undecoded."""
        self.socket.sendall(request)
        rows: list[bytes] = []
        error = b""
        while len(head := self.input.read(5)) == 5:
            body = self.input.read(int.from_bytes(head[1:], "big") - 4)
            match head[:1]:
                case b"D":
                    rows.append(body)
                case b"C":
                    self.tag = body
                case b"E":
                    error = body.partition(b"\0M")[2].partition(b"\0")[0]
                case b"Z" if error:
                    raise Failed(f"{self.server.name}: {error.decode()}")
                case b"Z":
                    return rows
        raise ConnectionError(f"{self.server.name} closed a session: {error.decode()}")

    def run(self, text: str, values: Sequence[str] = (), protocol: str = "text") -> list[bytes]:
        if protocol == "text":
            text = re.sub(r"\$(\d+)", lambda found: literal(values[int(found[1]) - 1]), text)
            return self.exchange(message(b"Q", text.encode() + b"\0"))
        name, request = self.prepared.get(text, b""), b""
        if not name:
            if protocol == "prepared":
                name = self.prepared[text] = b"s%d" % len(self.prepared)
            request = message(b"P", name + b"\0" + text.encode() + b"\0\0\0")
        encoded = b"".join(struct.pack(">I", len(value)) + value for value in map(str.encode, values))
        request += message(b"B", b"\0" + name + b"\0" + struct.pack(">HH", 0, len(values)) + encoded + b"\0\0")
        return self.exchange(request + message(b"D", b"P\0") + message(b"E", bytes(5)) + message(b"S", b""))

    def table(self, text: str, values: Sequence[str] = ()) -> list[list[str]]:
        return [fields(row) for row in self.run(text, values)]
