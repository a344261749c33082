"""Two Nomad clients, each with its own agent, keep both instances of a service registered and passing.

A Nomad client removes every Nomad service of its agent that it does not run itself, every 30 seconds.
"""

import json
import sys
from typing import Any

from checks import downloaded, expect, keeps, passed, wait_for
from datacenter import Agent, Datacenter
from hosts import AS_NOBODY

NOMAD_PORT = 4646

JOB = """
job "web" {
  constraint {
    distinct_hosts = true
  }
  group "web" {
    count = 2
    network {
      port "http" {}
    }
    service {
      name = "web"
      port = "http"
      check {
        type     = "http"
        path     = "/"
        interval = "2s"
        timeout  = "10s"
      }
    }
    task "web" {
      driver = "raw_exec"
      config {
        command = %s
        args    = ["-m", "http.server", "${NOMAD_PORT_http}"]
      }
    }
  }
}
"""

COMMON = """
disable_update_check = true
advertise {
  http = "%(address)s"
  rpc  = "%(address)s"
  serf = "%(address)s"
}
"""

SERVER = """
server {
  enabled          = true
  bootstrap_expect = 1
}
"""

# The clients find their server in Consul's catalog.
CLIENT = """
client {
  enabled           = true
  network_interface = "eth0"
  cpu_total_compute = 1000
  options = {
    "driver.allowlist"     = "raw_exec"
    "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce"
  }
}
plugin "raw_exec" {
  config {
    enabled = true
  }
}
"""


def start_nomad(agent: Agent, role: str) -> None:
    host = agent.host
    (host.directory / "nomad.hcl").write_text(COMMON % {"address": host.address} + role)
    flags = ("-config=nomad.hcl", f"-node={host.name}", f"-data-dir={host.directory / 'nomad'}")
    # As root, Nomad would create control groups, which outlive the namespaces.
    host.start("nomad", *AS_NOBODY, downloaded("nomad/bin/nomad"), "agent", *flags)


def check(dc: Datacenter, seconds: int) -> None:
    control, *workers = (dc.add_client(name) for name in ("control", "worker1", "worker2"))
    nomad = downloaded("nomad/bin/nomad")

    def node_statuses() -> list[str]:
        return [node["Status"] for node in json.loads(control.host.request(NOMAD_PORT, "GET", "/v1/nodes"))]

    def instances() -> list[Any]:
        return sorted(control.get("health/service/web?passing"), key=lambda entry: entry["Node"]["Node"])

    def with_indexes() -> list[object]:
        """The indexes reveal a removal that was too short for polling."""
        return [(entry["Service"]["ID"], [row["CreateIndex"] for row in (entry["Service"], *entry["Checks"])]) for entry in instances()]

    start_nomad(control, SERVER)
    wait_for("passing Nomad servers", lambda: len(control.get("health/service/nomad?passing&tag=rpc")), 1)
    for worker in workers:
        start_nomad(worker, CLIENT)
    wait_for("Nomad's clients", node_statuses, ["ready", "ready"])

    (control.host.directory / "web.hcl").write_text(JOB % json.dumps(sys.executable))
    control.host.output(nomad, "job", "run", "-detach", "web.hcl")
    started = wait_for(
        "node, address and number of checks of each passing instance",
        lambda: [(entry["Node"]["Node"], entry["Service"]["Address"], len(entry["Checks"])) for entry in instances()],
        [(worker.name, worker.host.address, 2) for worker in workers],
    )
    passed(f"both instances were passing {started:.1f} s after the job was submitted")

    keeps("passing instances", with_indexes, with_indexes(), seconds)
    for worker in workers:
        services = sorted(service["Service"] for service in worker.get("agent/services").values())
        expect(f"services of the agent on {worker.name}", services, ["nomad-client", "web"])
    passed(f"both instances stayed passing for {seconds} s, and neither was registered again")

    control.host.output(nomad, "job", "stop", "-detach", "web")
    stopped = wait_for("instances of the stopped job", lambda: control.get("catalog/service/web"), [])
    passed(f"both instances left the catalog {stopped:.1f} s after the job was stopped")
