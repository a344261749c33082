"""Measures what idle client agents cost three members. `benches/consul agents` runs it.

Takes the binary, a new directory, the number of agents, and nine free ports. The agents are real processes, each with one service, and all
of them use one follower. Fails if a member needs a fifth of a core, if the log grows, or if an agent is not alive."""

import json
import resource
import subprocess
import sys
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

SECONDS = 30
CORES_MAX = 0.2
STARTED_AT_ONCE = 50

flotilla, work, count = sys.argv[1], Path(sys.argv[2]), int(sys.argv[3])
clients, peers, apis = ([f"http://127.0.0.1:{port}" for port in sys.argv[4 + kind :: 3]] for kind in range(3))


def start(stack: ExitStack, name: str, *args: str) -> int:
    with open(work / f"{name}.log", "w") as log:
        process = subprocess.Popen([flotilla, *args, f"--data-dir={work / name}"], stderr=log)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process.pid


def get(url: str) -> Any:
    with urllib.request.urlopen(url, timeout=60) as response:
        return json.load(response)


def healthy(service: str) -> int:
    try:
        return len(get(f"{apis[0]}/v1/health/service/{service}?passing"))
    except OSError:
        return 0


def wait_for(service: str, instances: int) -> None:
    deadline = time.monotonic() + 120
    while healthy(service) < instances:
        assert time.monotonic() < deadline, f"fewer than {instances} instances of {service}"
        time.sleep(0.2)


def gauge(api: str, name: str) -> int:
    suffix = name.removeprefix("consul")
    return next(int(one["Value"]) for one in get(f"{api}/v1/agent/metrics")["Gauges"] if one["Name"].endswith(suffix))


def cpu(pid: int) -> float:
    """The CPU time of a process in seconds (clock_getcpuclockid)."""
    return time.clock_gettime(~pid << 3 | 2)


def main(stack: ExitStack) -> int:
    work.mkdir()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    cluster = ",".join(f"s{n}={peer}" for n, peer in enumerate(peers))
    members = []
    for n in range(3):
        urls = [f"--listen-client-urls={clients[n]}", f"--listen-peer-urls={peers[n]}", f"--initial-advertise-peer-urls={peers[n]}"]
        members.append(start(stack, f"s{n}", "server", f"--name=s{n}", f"--initial-cluster={cluster}", f"--consul={apis[n]}", *urls))
    wait_for("consul", 3)
    follower = next(api for api in apis if not gauge(api, "consul.server.isLeader"))
    agents = []
    for n in range(count):
        flags = ["-bind=127.0.0.1", "-http-port=0", "-dns-port=0", '-hcl=service { name = "web" }']
        agents.append(start(stack, f"a{n}", "consul", "agent", f"-node=a{n}", f"-retry-join={follower}", *flags))
        if n % STARTED_AT_ONCE == STARTED_AT_ONCE - 1:
            wait_for("web", n + 1)
    wait_for("web", count)
    time.sleep(5)
    index, before, of_agents = gauge(follower, "consul.raft.last_index"), list(map(cpu, members)), sum(map(cpu, agents))
    time.sleep(SECONDS)
    cores = [(cpu(pid) - start) / SECONDS for pid, start in zip(members, before)]
    of_agents = (sum(map(cpu, agents)) - of_agents) / SECONDS / count
    entries, alive = gauge(follower, "consul.raft.last_index") - index, healthy("web")
    for api, used in zip(apis, cores):
        role = "leader" if gauge(api, "consul.server.isLeader") else "follower with the agents" if api == follower else "follower"
        print(f"{role:26}{used:6.3f} cores{gauge(api, 'consul.runtime.alloc_bytes') / 1e6:6.0f} MB")
    print(f"{alive} of {count} agents alive, {of_agents:.5f} cores each; {entries} log entries in {SECONDS} s")
    return int(max(cores) >= CORES_MAX or entries > 0 or alive != count)


if __name__ == "__main__":
    with ExitStack() as processes:
        sys.exit(main(processes))
