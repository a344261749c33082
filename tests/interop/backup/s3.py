"""Backups to SeaweedFS. A proxy on loopback adds the responses that S3 documents: throttling, conflicts and lost responses."""

import json
import os
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from members import KINDS, backup, create_keyspaces, endpoints, refusal, start, stores
from servers import FLOTILLA, Server, expect, free_ports, output, wait_for

ARCHIVE = "s3://backups/prod"
# One more than a page of a listing.
MOMENTS = 1001


class Proxy(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    port = 0
    # The next requests whose "METHOD path" contains a text get a status; 500 comes after the request has taken effect.
    faults: list[tuple[str, int]] = []
    pages = 0

    def handle_any(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        is_hit = self.faults and self.faults[0][0] in f"{self.command} {self.path}"
        status = self.faults.pop(0)[1] if is_hit else 0
        Proxy.pages += "continuation-token" in self.path
        headers: list[tuple[str, str]] = []
        if status in (0, 500):
            upstream = HTTPConnection("127.0.0.1", self.port)
            upstream.request(self.command, self.path, body, dict(self.headers))
            response = upstream.getresponse()
            headers, body = response.getheaders(), response.read()
            upstream.close()
        if status:
            code = {409: "ConditionalRequestConflict", 500: "InternalError", 503: "SlowDown"}[status]
            headers, body = [], f"<Error><Code>{code}</Code></Error>".encode()
        self.send_response_only(status or response.status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = handle_any


def start_seaweed(work: Path, ports: list[int]) -> Server:
    server = Server("seaweedfs", work, ports[0])
    identity = {"name": "test", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin", "Read", "Write", "List"]}
    (server.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    flags = [f"-{part}.port{kind}={ports.pop(0)}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    flags += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=.", "-master.volumeSizeLimitMB=64", "-master.telemetry=false", "-s3.port.iceberg=0"]
    server.spawn(Path(os.environ["DOWNLOADS"]).resolve() / "backup/bin/weed", "server", "-s3", "-s3.config=s3.json", *flags, env={})
    return server


def check(work: Path) -> None:
    ports = free_ports(8)
    seaweed = start_seaweed(work, list(ports))
    Proxy.port = seaweed.port
    proxy = ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    try:
        signed = ("curl", "--silent", "--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "key:secret")
        wait_for("the bucket", lambda: output(*signed, "-XPUT", f"http://127.0.0.1:{seaweed.port}/backups") is not None)
        env = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_ENDPOINT_URL": f"http://127.0.0.1:{proxy.server_port}"}
        run(work, env)
    except Exception:
        print(seaweed.log_tail())
        raise
    finally:
        proxy.shutdown()
        seaweed.stop()
        for port in ports:
            for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink()


def run(work: Path, env: dict[str, str]) -> None:
    with stores(work, 1) as members:
        start(members)
        member, save = members[0], ("save", ARCHIVE, endpoints(members))
        create_keyspaces(member)
        wrong = refusal(1, *save, env=env | {"AWS_SECRET_ACCESS_KEY": "wrong"})
        expect(f"a wrong secret: {wrong}", "check the credentials" in wrong and "SignatureDoesNotMatch" in wrong, True)
        expect("an empty prefix", "contains no backup" in refusal(1, "list", ARCHIVE, env=env), True)
        moment = "PUT /backups/prod/moments"
        faults = [[], [("GET", 503), ("PUT", 503), ("PUT", 503)], [(moment, 409)], [(moment, 500)], [("PUT /backups/prod/data", 500)] * 3]
        for number, Proxy.faults in enumerate(faults, 1):
            for kind in KINDS:
                member.put(kind, f"k{number}")
            expect("the defect of the moment", backup(*save, env=env)["partial"], None)
            expect("the faults that were not injected", Proxy.faults, [])
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda _: backup(*save, env=env), range(3)))
        # Two followers compete until the listing has several pages.
        command = [str(FLOTILLA), "backup", "follow", ARCHIVE, endpoints(members), "--every=100ms"]
        followers = [subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL) for _ in range(2)]
        try:
            for goal in range(50, MOMENTS + 50, 50):

                def is_reached() -> bool:
                    for _ in range(200):
                        member.put("default", "k1")
                    return bool(backup("list", ARCHIVE, env=env)["newest"]["moment"] >= goal)

                wait_for(f"moment {goal}", is_reached)
                if goal == 100:
                    followers[0].kill()
            followers[1].send_signal(signal.SIGTERM)
            expect("the exit status of the follower", followers[1].wait(), 0)
        finally:
            for follower in followers:
                follower.kill()
                follower.wait()
        found = backup("verify", ARCHIVE, env=env)
        expect("a listing had a second page", Proxy.pages > 0 and found["moments"] >= MOMENTS, True)
        with stores(work, 1) as restored:
            backup("restore", ARCHIVE, *restored[0].restore_flags(), env=env)
            start(restored)
            for kind in KINDS:
                expect(kind, restored[0].keys(kind), {f"k{number + 1}" for number in range(len(faults))})
        for _ in range(2):
            backup(*save, "--new-base", "--keep=1ms", env=env)
        left = backup("verify", ARCHIVE, env=env)
        expect("the moments and strays after --keep", (left["moments"], left["strays"]), (2, []))
    print(f"ok: {found['moments']} moments in S3")
