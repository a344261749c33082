"""Fills the disk of a server, frees it again, and measures when writes resume. `benches/one-node full` runs it.

Takes the server's port, the path of a file to create on its disk, and the seconds for which the disk stays full after the first refusal.
Each attempt is a put through etcd's API and a put in the ranged keyspace `one`."""

import contextlib
import http.client
import os
import sys
import time

PUTS = {
    "/v3/kv/put": b'{"key": "YQ=="}',
    "/v1/ranged/execute": b'{"keyspace": "one", "operations": [{"put": {"key": "YQ=="}}]}',
}
WAIT_MAX = 120
# Writes have resumed when none has been refused for this many seconds.
STEADY = 3

port, path, seconds = int(sys.argv[1]), sys.argv[2], float(sys.argv[3])


def is_refused(timeout):
    for url, body in PUTS.items():
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)) as connection:
            connection.request("POST", url, body)
            if connection.getresponse().status != 200:
                return True
    return False


def take_all(file):
    """Also takes what the server has freed since the last call."""
    disk = os.fstatvfs(file)
    if disk.f_bavail:
        with contextlib.suppress(OSError):
            os.posix_fallocate(file, os.fstat(file).st_size, disk.f_bavail * disk.f_frsize)
    time.sleep(0.01)


if is_refused(WAIT_MAX):
    sys.exit("the server refuses writes before its disk is full")
ballast, begun = os.open(path, os.O_CREAT | os.O_WRONLY), time.monotonic()
# The log allocates its files ahead, so the server notices a full disk only after a while.
while time.monotonic() < begun + WAIT_MAX:
    take_all(ballast)
    with contextlib.suppress(TimeoutError):
        if is_refused(0.1):
            break
else:
    sys.exit("the server has refused no write")
begun = time.monotonic()
while time.monotonic() < begun + seconds:
    take_all(ballast)
os.close(ballast)
os.unlink(path)

freed, resumed = time.monotonic(), None
while resumed is None or time.monotonic() < resumed + STEADY:
    if time.monotonic() > freed + WAIT_MAX:
        sys.exit(f"writes have not resumed within {WAIT_MAX} s")
    resumed = None if is_refused(WAIT_MAX) else resumed or time.monotonic()
    time.sleep(0.01)
print(f"full for {seconds:g} s: writes resume {resumed - freed:.2f} s after space is back")
