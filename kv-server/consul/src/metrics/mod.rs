//! `/v1/agent/metrics`: where the groups of this member stand, and how much is in them, as Consul names it.
//!
//! `monitor` serves `/v1/agent/monitor`, the stream of this process's log lines.
//!
//! Everything else that this process counts is at `/metrics` of the port of etcd's clients.

mod monitor;

use std::borrow::Cow;
use std::fmt::Write;
use std::fs;
use std::sync::atomic::Ordering;

use raft_log::sort::ColdSort;
use rustix::system::uname;
use serde::Serialize;

use crate::answer::{Answer, Outcome};
use crate::parameters::Parameters;
use crate::permission::{Access, Resource};
use crate::request::Call;
use crate::route::{Route, get};
use crate::server::Consul;

pub(crate) use monitor::stream as stream_log;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/v1/agent/metrics", metrics),
        get("/v1/agent/monitor", monitor::monitor),
    ]
}

/// Something that is measured, with its names in both formats.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Gauge<'a> {
    name: Cow<'static, str>,
    value: u64,
    labels: Labels<'a>,
    #[serde(skip)]
    help: &'static str,
}

/// Empty for what concerns all datacenters.
#[derive(Clone, Copy, Serialize)]
struct Labels<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    datacenter: &'a str,
}

/// The gauges of servers and client agents alike.
fn of_process<'a>(waiting: usize) -> Vec<Gauge<'a>> {
    let labels = Labels { datacenter: "" };
    let mut gauges = vec![Gauge {
        name: "consul.rpc.queries_blocking".into(),
        value: waiting as u64,
        labels,
        help: "Blocking queries that are waiting for a change.",
    }];
    gauges.extend(memory_bytes().map(|value| Gauge {
        name: "consul.runtime.alloc_bytes".into(),
        value,
        labels,
        help: "Memory used by this process.",
    }));
    gauges
}

/// The metrics of a client agent, with further gauges by name, value and help.
pub(crate) fn of_client(
    waiting: usize,
    more: &[(&'static str, u64, &'static str)],
    parameters: &Parameters,
    names_host: bool,
) -> Answer {
    let mut gauges = of_process(waiting);
    gauges.extend(more.iter().map(|&(name, value, help)| Gauge {
        name: name.into(),
        value,
        labels: Labels { datacenter: "" },
        help,
    }));
    report(gauges, parameters, names_host)
}

fn gauges(server: &Consul) -> Vec<Gauge<'_>> {
    let mut gauges = of_process(server.waiting.load(Ordering::Relaxed));
    for datacenter in &server.datacenters {
        let group = datacenter.keyspace.status();
        let catalog = datacenter.keyspace.catalog();
        let services = catalog.service_names().len();
        let per_node = catalog
            .nodes()
            .map(|node| catalog.services_of(&node.name).count());
        let values = [
            (
                "consul.server.isLeader",
                u64::from(group.leader == Some(group.node)),
                "1 on the leader.",
            ),
            (
                "consul.raft.peers",
                group.voters.len() as u64,
                "Voting members.",
            ),
            (
                "consul.raft.last_index",
                group.last_index.0,
                "The last entry of the log.",
            ),
            (
                "consul.raft.applied_index",
                group.applied.0,
                "The last entry that this member has applied.",
            ),
            (
                "consul.state.index",
                catalog.index(),
                "The index of the newest change, as in X-Consul-Index.",
            ),
            (
                "consul.state.nodes",
                catalog.nodes().count() as u64,
                "Registered nodes.",
            ),
            (
                "consul.state.services",
                services as u64,
                "Names of registered services.",
            ),
            (
                "consul.state.service_instances",
                per_node.sum::<usize>() as u64,
                "Registered service instances.",
            ),
            (
                "consul.state.sessions",
                catalog.sessions().count() as u64,
                "Sessions that hold or may hold locks.",
            ),
        ];
        let labels = Labels {
            datacenter: &datacenter.name,
        };
        gauges.extend(values.map(|(name, value, help)| Gauge {
            name: name.into(),
            value,
            labels,
            help,
        }));
    }
    gauges
}

/// 0 where `/proc` is missing.
#[expect(
    clippy::disallowed_methods,
    reason = "the system tells it in a file that is no data"
)]
fn memory_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.split_once("VmRSS:")?.1.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}

async fn metrics(call: Call) -> Outcome {
    let agent = &call.server.agent;
    call.caller
        .check(Resource::Agent, &agent.node, Access::Read)?;
    Ok(report(
        gauges(&call.server),
        &call.parameters,
        agent.names_host_in_gauges,
    ))
}

fn report(mut gauges: Vec<Gauge<'_>>, parameters: &Parameters, names_host: bool) -> Answer {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Report<'a> {
        timestamp: String,
        gauges: Vec<Gauge<'a>>,
        points: [(); 0],
        counters: [(); 0],
        samples: [(); 0],
    }

    if parameters.get("format").as_deref() == Some("prometheus") {
        let text = exposition(&gauges);
        return Answer::bytes("text/plain; version=0.0.4; charset=utf-8", text);
    }
    if names_host {
        let host = uname().nodename().to_string_lossy().into_owned();
        for gauge in &mut gauges {
            let name = gauge
                .name
                .replacen("consul.", &format!("consul.{host}."), 1);
            gauge.name = name.into();
        }
    }
    let now = crate::tap::now();
    // As Go writes a time.
    let timestamp = format!(
        "{} +0000 UTC",
        now.split('.').next().unwrap_or_default().replace('T', " ")
    );
    Answer::json(&Report {
        timestamp,
        gauges,
        points: [],
        counters: [],
        samples: [],
    })
}

/// The text that Prometheus reads: lines of one name stand together.
fn exposition(gauges: &[Gauge<'_>]) -> String {
    let mut sorted: Vec<&Gauge<'_>> = gauges.iter().collect();
    sorted.cold_sort_by(|one, other| one.name.cmp(&other.name));
    let mut text = String::new();
    let mut last = "";
    for gauge in sorted {
        let name = gauge.name.replace('.', "_");
        if last != gauge.name {
            last = &gauge.name;
            let _ = write!(text, "# HELP {name} {}\n# TYPE {name} gauge\n", gauge.help);
        }
        // Names of datacenters have no character that needs to be quoted.
        let _ = match gauge.labels.datacenter {
            "" => writeln!(text, "{name} {}", gauge.value),
            datacenter => writeln!(
                text,
                "{name}{{datacenter=\"{datacenter}\"}} {}",
                gauge.value
            ),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_one_metric_stand_together_below_its_type() {
        let gauge = |name: &'static str, datacenter, value| Gauge {
            name: name.into(),
            value,
            labels: Labels { datacenter },
            help: "Some.",
        };
        let gauges = [
            gauge("b.x", "dc1", 1),
            gauge("a", "", 2),
            gauge("b.x", "dc2", 3),
        ];
        let expected = "# HELP a Some.\n# TYPE a gauge\na 2\n# HELP b_x Some.\n# TYPE b_x gauge\n\
            b_x{datacenter=\"dc1\"} 1\nb_x{datacenter=\"dc2\"} 3\n";
        assert_eq!(exposition(&gauges), expected);
    }
}
