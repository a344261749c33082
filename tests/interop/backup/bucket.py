"""Backups to a bucket in memory that fails in the ways that S3 documents, or lacks features as other servers do."""

import base64
import hashlib
import os
import re
import socket
import struct
import threading
import time
import urllib.parse
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from members import Store, backup, endpoints, refusal, start, stores
from servers import expect

ARCHIVE = "s3://bucket/prod"
STATUS = {"RequestTimeout": 400, "AccessDenied": 403, "ConditionalRequestConflict": 409, "SlowDown": 503, "XMinioStorageFull": 507}
DATA, MOMENT, DELETION, LISTING, DOWNLOAD = "PUT .*/data/0", "PUT .*/moments/", "POST ", "GET .*list-type", "GET .*/moments/0"


class Bucket(BaseHTTPRequestHandler):
    objects: dict[str, bytes] = {}
    # Each fault hits the next request whose "METHOD path" matches its pattern.
    faults: list[tuple[str, str]] = []
    # "locked" requires checksums. "basic" knows neither those nor bulk deletions, and reports a taken name with 409.
    kind = "locked"
    busy_until = 0.0

    def execute(self, body: bytes) -> tuple[int, bytes]:
        target = urllib.parse.urlsplit(self.path)
        key, query = target.path.removeprefix("/bucket/"), dict(urllib.parse.parse_qsl(target.query))
        checksum = self.headers.get("x-amz-checksum-sha256")
        if self.kind == "basic" and (checksum or self.command == "POST"):
            return 501, b"NotImplemented"
        if self.command == "PUT":
            if self.kind == "locked" and checksum != base64.b64encode(hashlib.sha256(body).digest()).decode():
                return 400, b"InvalidRequest"
            if key in self.objects:
                return (409, b"FileAlreadyExists") if self.kind == "basic" else (412, b"PreconditionFailed")
            self.objects[key] = body
            return 200, b""
        if self.command != "GET":
            keys = re.findall("<Key>(.*?)</Key>", body.decode()) or [key]
            for key in keys:
                self.objects.pop(key, None)
            rows = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
            return 200, f"<DeleteResult>{rows}</DeleteResult>".encode()
        if "list-type" in query:
            keys = [key for key in sorted(self.objects) if key.startswith(query["prefix"]) and key > query.get("start-after", "")]
            row = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            rows = "".join(row.format(key, len(self.objects[key])) for key in keys)
            return 200, f"<ListBucketResult>{rows}</ListBucketResult>".encode()
        return (200, self.objects[key]) if key in self.objects else (404, b"NoSuchKey")

    def handle_any(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fault = "SlowDown" if time.monotonic() < self.busy_until else ""
        if self.faults and re.match(self.faults[0][0], f"{self.command} {self.path}"):
            fault = self.faults.pop(0)[1]
        if fault == "stall":
            self.rfile.read(1)
            return
        status, body = self.execute(body) if fault in ("", "late reset", "truncation") else (STATUS.get(fault, 0), fault.encode())
        if fault.endswith("reset"):
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            os.close(self.connection.detach())
            return
        if status != 200:
            body = b"<Error><Code>%s</Code><Message>refused</Message></Error>" % body
        self.send_response_only(status)
        for name, value in ("Content-Length", str(len(body))), ("ETag", '"1"'), ("Last-Modified", self.date_time_string()):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body[:-1] if fault == "truncation" else body)

    do_GET = do_PUT = do_POST = do_DELETE = handle_any


@contextmanager
def scene(work: Path) -> Iterator[tuple[Store, dict[str, str]]]:
    """A member, and the environment of a client of the bucket on a machine without CA certificates."""
    Bucket.objects, ThreadingHTTPServer.request_queue_size = {}, 64
    with ThreadingHTTPServer(("127.0.0.1", 0), Bucket) as server, stores(work, 1) as members:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        start(members)
        env = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "SSL_CERT_FILE": "/dev/null"}
        yield members[0], env | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}"}
        server.shutdown()


def check(work: Path) -> None:
    with scene(work) as (member, env):
        save = ("save", ARCHIVE, endpoints([member]), "--new-base", "--keep=1ms")
        backup(*save, env=env)
        cases = [[(request, fault) for fault in ("reset", "RequestTimeout", "late reset")] for request in (DATA, MOMENT, DELETION, LISTING, DOWNLOAD)]
        cases += [[(request, "truncation")] for request in (DELETION, LISTING, DOWNLOAD)]
        cases += [[(DATA, fault)] for fault in ("ConditionalRequestConflict", "stall", "XMinioStorageFull")] + [[(MOMENT, "SlowDown")] * 5]
        for Bucket.faults in cases:
            backup(*save, env=env | {"AWS_TIMEOUT": "1s"})
            expect("the faults that were not injected", Bucket.faults, [])
        Bucket.faults = [(DATA, "AccessDenied")]
        expect("a refusal is not retried", "check the credentials" in refusal(1, *save, env=env), True)
        Bucket.kind = "basic"
        backup(*save, env=env)
        found = backup("verify", ARCHIVE, env=env)
        expect("the moments and strays", (found["moments"], found["strays"]), (2, []))
        backup("prune", ARCHIVE, "--keep=1ms", env=env)
        expect("the moments after a prune", backup("verify", ARCHIVE, env=env)["moments"], 1)
        text = refusal(2, "list", ARCHIVE, env=env | {"AWS_ENDPOINT_URL": env["AWS_ENDPOINT_URL"].replace("http", "https")})
        expect(f"TLS without CA certificates: {text}", "SSL_CERT_FILE" in text, True)
    print(f"ok: {len(cases)} series of faults of S3")


def check_outage(work: Path) -> None:
    """A backup survives an outage of almost three minutes, and gives up soon after three."""
    with scene(work) as (member, env):
        save = ("save", ARCHIVE, endpoints([member]))
        Bucket.busy_until = time.monotonic() + 175
        backup(*save, env=env)
        Bucket.busy_until = time.monotonic() + 200
        expect("the error after a longer outage", "SlowDown" in refusal(1, *save, env=env), True)
        Bucket.busy_until = 0
    print("ok: S3 is retried for three minutes")
