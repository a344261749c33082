"""Starts three members with the arguments and variables of compose.yaml, and three with those of kubernetes.yaml.

No container runs: each member is a process with its own loopback address in place of 0.0.0.0, and /etc/hosts stands in for the DNS of
Compose and Kubernetes. tools/dist/check provides a private network and a private /etc/hosts.
"""

import json
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import yaml

binary, compose_file, kubernetes_file = sys.argv[1:]


def eventually(what, condition):
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            sys.exit("".join(log.read_text() for log in Path().glob("*.log")) + f"FAILED: {what}")
        time.sleep(0.2)


def run(at, host, args, env):
    args = [arg.replace("0.0.0.0", f"127.0.0.{at}") for arg in args]
    env = {name: value.replace("0.0.0.0", f"127.0.0.{at}") for name, value in env.items()}
    with open(f"{host}.log", "a") as log:
        return subprocess.Popen([binary, *args], env=env | {"FLOTILLA_DATA_DIR": f"{host}.data"}, stderr=log)


def healthy():
    status = subprocess.run([binary, "status", "--strict"], capture_output=True, text=True)
    return status.returncode == 0 and "1 may fail" in status.stdout


def start(members):
    """Takes the host name, arguments and variables of each member, and returns the processes once the cluster is healthy."""
    hosts = [f"127.0.0.{at} {host}\n" for at, (host, _, _) in enumerate(members, 1)]
    # The last name is that of the Kubernetes service for clients.
    Path("/etc/hosts").write_text("".join(hosts) + "127.0.0.1 flotilla\n")
    servers = [run(at, *member) for at, member in enumerate(members, 1)]
    eventually("three healthy members", healthy)
    return servers


def stop(servers):
    for server in servers:
        server.terminate()
        assert server.wait() == 0


services = json.loads(Path(compose_file).read_text())["services"]
stop(start([(name, service["command"], service["environment"]) for name, service in services.items()]))

objects = list(yaml.safe_load_all(Path(kubernetes_file).read_text()))
stateful_set = next(item for item in objects if item["kind"] == "StatefulSet")
spec = stateful_set["spec"]
container = spec["template"]["spec"]["containers"][0]
assert any(item["metadata"]["name"] == spec["serviceName"] and item["spec"]["publishNotReadyAddresses"] for item in objects)


def pod(ordinal):
    name = f"{stateful_set['metadata']['name']}-{ordinal}"
    fields = {"metadata.name": name, "metadata.namespace": "test"}
    env = {}

    def expand(text):
        return re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], text)

    for variable in container["env"]:
        env[variable["name"]] = expand(variable["value"]) if "value" in variable else fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
    return f"{name}.{spec['serviceName']}.test.svc", [expand(arg) for arg in container["args"]], env


def passes(name):
    probe = container[name]
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == probe["httpGet"]["port"])
    try:
        urllib.request.urlopen(f"http://127.0.0.1:{port}{probe['httpGet']['path']}", timeout=probe["timeoutSeconds"]).close()
    except OSError:
        return False
    return True


first, *others = start([pod(ordinal) for ordinal in range(spec["replicas"])])
for name in ("startupProbe", "livenessProbe", "readinessProbe"):
    eventually(name, lambda: passes(name))

# As docs/reference/server.md advises: change to --join, and then replace a member that has lost its volume.
stop([first, *others])
container["args"] = ["--join=flotilla:2379" if arg.startswith("--initial-cluster=") else arg for arg in container["args"]]
first, second, third = start([pod(ordinal) for ordinal in range(3)])
stop([third])
shutil.rmtree(f"{pod(2)[0]}.data")
subprocess.run([binary, "member", "replace", "flotilla-2"], check=True)
third = run(3, *pod(2))
eventually("a replaced member", healthy)

stop([second, third])
eventually("a member without a majority is not ready", lambda: not passes("readinessProbe"))
assert passes("livenessProbe") and passes("startupProbe"), "a member without a majority must not be restarted"
stop([first])
