"""Sends `Execute` calls to the ranged keyspace `one` through gRPC, eight at a time. `benches/ranges instructions` runs it.

Takes the server's port, the number of calls, and the number of keys that `flotilla bench` has written. Each call gets a random one of
them. With 0 keys the calls have no operation, which `flotilla bench` cannot send."""

import random
import socket
import struct
import sys

DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
IN_FLIGHT = 8
FIELDS = {b":path": b"/flotilla.v1.Ranged/Execute", b":authority": b"localhost", b"content-type": b"application/grpc", b"te": b"trailers"}

port, calls, keys = map(int, sys.argv[1:])


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


def short(data):
    """A string of fewer than 127 bytes, in HPACK and in Protocol Buffers."""
    return bytes([len(data)]) + data


def request(number):
    # The first request adds its header fields to HPACK's table, and the others refer to them.
    fields = b"\xc1\xc0\xbf\xbe" if number else b"".join(b"\x40" + short(name) + short(value) for name, value in FIELDS.items())
    message = b"\x0a" + short(b"one")
    if keys:
        message += b"\x2a" + short(b"\x0a" + short(b"\x0a" + short(b"bench/%010d" % random.randrange(keys))))
    stream, body = 2 * number + 1, struct.pack(">BI", 0, len(message)) + message
    return frame(HEADERS, END_HEADERS, stream, b"\x83\x86" + fields) + frame(DATA, END_STREAM, stream, body)


server = socket.create_connection(("127.0.0.1", port), timeout=60)
server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
server.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"") + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)))
responses = server.makefile("rb")
for first in range(0, calls, IN_FLIGHT):
    numbers = range(first, min(calls, first + IN_FLIGHT))
    server.sendall(b"".join(map(request, numbers)))
    bodies = {2 * number + 1: b"" for number in numbers}
    while bodies:
        high, low, kind, flags, stream = struct.unpack(">BHBBI", responses.read(9))
        payload = responses.read(high << 16 | low)
        if kind == DATA:
            bodies[stream] += payload
        elif kind == SETTINGS and not flags & ACK:
            server.sendall(frame(SETTINGS, ACK, 0, b""))
        elif kind in (RST_STREAM, GOAWAY):
            sys.exit("the server has reset a call or closed the connection")
        elif kind == HEADERS and flags & END_STREAM:
            body = bodies.pop(stream)
            if not body or (keys and b"bench/" not in body):
                sys.exit("a call has failed, or has not found its key")
