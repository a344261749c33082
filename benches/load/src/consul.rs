//! Calls of Consul's API that are no load: what a server counts, and what is registered there.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::Value;
use tokio::time::sleep;
use tonic::Status;

use super::http1::{self, Connection, Page};
use super::target::CONSUL;
use flotilla_cli_common::endpoints::with_scheme;
use flotilla_cli_common::failure::Failure;

/// Queries that wait.
pub(super) const WAITING: &str = "rpc.queries_blocking";
/// The last entry of the log.
pub(super) const LAST_INDEX: &str = "raft.last_index";

/// How long the server may take until it is as a measurement needs it.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Whether a gauge has a name. Behind `consul.`, that of the machine may stand before it.
fn is_named(gauge: &str, name: &str) -> bool {
    let own = gauge.strip_prefix("consul.");
    let host = own.and_then(|own| own.strip_suffix(name));
    host.is_some_and(|host| host.is_empty() || host.ends_with('.'))
}

/// A server by Consul's API.
pub(super) struct Consul {
    pub(super) url: String,
    connection: Connection,
}

impl Consul {
    /// Connects to an endpoint, whether it begins as those of other workloads or not.
    pub(super) async fn open(endpoint: &str) -> Result<Self, Failure> {
        let url = with_scheme(endpoint.strip_prefix(CONSUL).unwrap_or(endpoint));
        let connection = Connection::open(&url).await?;
        Ok(Self { url, connection })
    }

    fn failed(&self, path: &str, status: &Status) -> Failure {
        Failure::failed(format!("{path} at {}", self.url), status.message())
    }

    pub(super) async fn get(&self, path: &str) -> Result<Page, Failure> {
        let page = self.connection.ask(&http1::get(path), true).await;
        page.map_err(|status| self.failed(path, &status))
    }

    pub(super) async fn put(&self, path: &str, body: &Value) -> Result<Bytes, Failure> {
        let request = http1::request("PUT", path, body.to_string().as_bytes());
        let page = self.connection.ask(&request, true).await;
        Ok(page.map_err(|status| self.failed(path, &status))?.body)
    }

    /// The list or the object at a path.
    pub(super) async fn json(&self, path: &str) -> Result<Value, Failure> {
        let page = self.get(path).await?;
        let read = serde_json::from_slice(&page.body);
        read.map_err(|error| Failure::failed(format!("reading {path} of {}", self.url), error))
    }

    /// Something that the server counts, all datacenters together.
    pub(super) async fn gauge(&self, name: &str) -> Result<u64, Failure> {
        let metrics = self.json("/v1/agent/metrics").await?;
        let gauges = metrics["Gauges"].as_array().into_iter().flatten();
        let named = gauges.filter(|gauge| {
            gauge["Name"]
                .as_str()
                .is_some_and(|own| is_named(own, name))
        });
        let values: Vec<u64> = named.filter_map(|gauge| gauge["Value"].as_u64()).collect();
        match values[..] {
            [] => Err(Failure::Failed(format!(
                "{} does not report the metric {name}, which this benchmark needs",
                self.url
            ))),
            _ => Ok(values.iter().sum()),
        }
    }

    /// Waits until so many queries wait there.
    pub(super) async fn until_waiting(&self, is_so: impl Fn(u64) -> bool) -> Result<(), Failure> {
        let begun = Instant::now();
        loop {
            let waiting = self.gauge(WAITING).await?;
            if is_so(waiting) {
                return Ok(());
            }
            if begun.elapsed() > PATIENCE {
                return Err(Failure::Failed(format!(
                    "{waiting} blocking queries are pending at {}, which differs from the number sent; check the server's log",
                    self.url
                )));
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauge_is_found_with_and_without_the_name_of_the_machine() {
        for own in ["consul.raft.last_index", "consul.my.host.raft.last_index"] {
            assert!(is_named(own, LAST_INDEX), "{own}");
        }
        for other in [
            "consul.raft.index",
            "consul.graft.last_index",
            "raft.last_index",
        ] {
            assert!(!is_named(other, LAST_INDEX), "{other}");
        }
    }
}
