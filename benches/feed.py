"""Follows the change feed of a ranged keyspace through gRPC, and prints its delay. `benches/ranges feed` runs it.

Usage: feed.py URL KEYSPACE SECONDS. The delay of a response runs from the timestamp of its oldest transaction, which the server's clock
gave out before the write, until the response has arrived here. Only that timestamp is decoded, so that the reader takes little CPU time.
"""
import struct
import subprocess
import sys
import time

url, keyspace, seconds = sys.argv[1], sys.argv[2].encode(), float(sys.argv[3])


def varint(data, at):
    number = shift = 0
    while True:
        number |= (data[at] & 127) << shift
        at, shift = at + 1, shift + 7
        if data[at - 1] < 128:
            return number, at


request = bytes([0x0A, len(keyspace)]) + keyspace
curl = subprocess.Popen(
    ["curl", "--silent", "--no-buffer", "--http2-prior-knowledge", "-H", "content-type: application/grpc", "--data-binary", "@-",
     f"{url}/flotilla.v1.Ranged/Watch"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
curl.stdin.write(struct.pack(">BI", 0, len(request)) + request)
curl.stdin.close()
delays, received, end = [], 0, time.time() + seconds
try:
    while time.time() < end:
        head = curl.stdout.read(5)
        if len(head) < 5:
            sys.exit("the feed has ended")
        message = curl.stdout.read(struct.unpack(">BI", head)[1])
        received += len(message)
        # The first field is a transaction, which begins with its timestamp: milliseconds, then 18 bits of a count.
        if message[0] == 0x0A:
            timestamp, _ = varint(message, varint(message, 1)[1] + 1)
            delays.append(time.time() * 1e3 - (timestamp >> 18))
finally:
    curl.kill()
    curl.wait()
if not delays:
    sys.exit("the feed had no transactions")
delays.sort()
p50, p99 = (delays[int(len(delays) * share)] for share in (0.5, 0.99))
print(f"{len(delays)} responses, {received / 2**20:.1f} MiB; delay in ms p50 {p50:.0f}  p99 {p99:.0f}  max {delays[-1]:.0f}")
