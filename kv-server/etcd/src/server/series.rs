//! Series that count operations, say who the member is and how long its work takes, under etcd's names. Part of `metrics`.

use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use http::{HeaderMap, HeaderName};
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};

use tokio::time::Instant;

use super::registry::{Registry, doubling};
use crate::api::{Details, VERSION};
use flotilla_keyspace::mvcc::Tally;
use flotilla_keyspace::series::{self, Value};

/// Converts the metrics of another front end for the page `/metrics`.
pub(super) fn families(all: impl Iterator<Item = series::Series>) -> Vec<MetricFamily> {
    let registry = Registry::default();
    for series::Series { name, help, value } in all {
        match value {
            Value::Gauge(value) => registry.gauge(name, help).set(value),
            Value::Counters("", counts) => {
                let counter = registry.counter(name, help);
                counter.inc_by(counts.iter().map(|(_, count)| count).sum());
            }
            Value::Counters(label, counts) => {
                let counter = registry.counters(name, help, &[label]);
                for (value, count) in counts {
                    counter.with_label_values(&[value]).inc_by(count);
                }
            }
        }
    }
    registry.gather()
}

/// Versions of clients that have a label of their own. A client says what it likes, and each label takes memory.
const CLIENT_VERSIONS_MAX: usize = 16;
const CLIENT_VERSION_BYTES_MAX: usize = 32;

static CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// Name and help of a series, and where its number is.
type Operation = (&'static str, &'static str, fn(&Tally) -> u64);

/// What is counted where commands are applied and ranges are read.
const OPERATIONS: [Operation; 7] = [
    ("etcd_mvcc_range_total", "Range reads.", |all| all.ranges),
    ("etcd_mvcc_put_total", "Keys written.", |all| all.puts),
    ("etcd_mvcc_delete_total", "Deletions.", |all| all.deletes),
    ("etcd_mvcc_txn_total", "Transactions.", |all| all.txns),
    (
        "etcd_debugging_lease_granted_total",
        "Leases granted.",
        |all| all.leases_granted,
    ),
    (
        "etcd_debugging_lease_revoked_total",
        "Leases revoked, including those that expired.",
        |all| all.leases_revoked + all.leases_expired,
    ),
    (
        "etcd_debugging_server_lease_expired_total",
        "Leases that expired.",
        |all| all.leases_expired,
    ),
];

/// The label `type` of `etcd_server_request_duration_seconds`.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestType {
    Range,
    Put,
    DeleteRange,
    Txn,
    ReadonlyTxn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
}

/// The durations and outcomes of some kinds of calls.
#[derive(Clone)]
pub(super) struct Durations {
    /// Ranges that failed, and others.
    ranges: [Histogram; 2],
    defragmentations: Histogram,
    defragmenting: IntGauge,
    requests: HistogramVec,
    /// The histograms of `requests` that were used, by type and success.
    used: Arc<[[OnceLock<Histogram>; 2]; RequestType::LeaseRevoke as usize + 1]>,
    promotions: IntCounter,
    failed_promotions: IntCounterVec,
}

/// Counts a defragmentation as in flight until it is dropped.
pub(super) struct Defragmentation<'a>(&'a Durations, Instant);

impl Drop for Defragmentation<'_> {
    fn drop(&mut self) {
        self.0.defragmenting.dec();
        self.0
            .defragmentations
            .observe(self.1.elapsed().as_secs_f64());
    }
}

impl Durations {
    pub(super) fn range(&self, took: Duration, succeeded: bool) {
        self.ranges[usize::from(succeeded)].observe(took.as_secs_f64());
        self.request(RequestType::Range, took, succeeded);
    }

    pub(super) fn request(&self, kind: RequestType, took: Duration, succeeded: bool) {
        let create = || {
            self.requests
                .with_label_values(&[&format!("{kind:?}"), &succeeded.to_string()])
        };
        let histogram = self.used[kind as usize][usize::from(succeeded)].get_or_init(create);
        histogram.observe(took.as_secs_f64());
    }

    pub(super) fn defragmentation(&self) -> Defragmentation<'_> {
        self.defragmenting.inc();
        Defragmentation(self, Instant::now())
    }

    /// Counts a request to promote a learner, with the reason of its failure.
    pub(super) fn promotion(&self, failure: Option<&str>) {
        match failure {
            Some(reason) => self.failed_promotions.with_label_values(&[reason]).inc(),
            None => self.promotions.inc(),
        }
    }
}

pub(super) struct Series {
    operations: Vec<IntCounter>,
    member: IntGaugeVec,
    known_peers: IntGaugeVec,
    /// Requests to `/health` that failed, and those that succeeded.
    health: [IntCounter; 2],
    /// The last result of each check of `/livez` and `/readyz`, and all results.
    checks: (IntGaugeVec, IntCounterVec),
    installing: IntGauge,
    slow_read_indexes: IntCounter,
    failed_read_indexes: IntCounter,
    pub(super) durations: Durations,
    /// The names that etcd gives to descriptors beside those of Prometheus' own collector.
    open_files: IntGauge,
    files_max: IntGauge,
}

impl Series {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |(name, help, _): &Operation| registry.counter(name, help);
        let operations = OPERATIONS.iter().map(counter).collect();
        let cluster = registry.gauges(
            "etcd_cluster_version",
            "1, with the cluster's etcd API version as a label.",
            &["cluster_version"],
        );
        let version = VERSION.rsplit_once('.').map_or(VERSION, |(minor, _)| minor);
        cluster.with_label_values(&[version]).set(1);
        let ranges = registry.histograms(
            "etcd_server_range_duration_seconds",
            "Latency of range reads, from the wait for a quorum to the last key.",
            &["success"],
            doubling(0.0001, 20),
        );
        let defragmentations = registry.histogram(
            "etcd_disk_backend_defrag_duration_seconds",
            "Latency of Defragment calls.",
            doubling(0.1, 13),
        );
        let known_peers = registry.gauges(
            "etcd_network_known_peers",
            "1 for each member of the cluster, including this one.",
            &["Local", "Remote"],
        );
        let requests = registry.histograms(
            "etcd_server_request_duration_seconds",
            "Latency of requests about keys and leases.",
            &["type", "success"],
            doubling(0.001, 14),
        );
        let passed = registry.gauges(
            "etcd_server_healthcheck",
            "1 if a check of /livez or /readyz passed the last time.",
            &["type", "name"],
        );
        let results = registry.counters(
            "etcd_server_healthchecks_total",
            "Checks of /livez and /readyz, by result.",
            &["type", "name", "status"],
        );
        Self {
            checks: (passed, results),
            installing: registry.gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "Snapshots that the member is installing.",
            ),
            operations,
            known_peers,
            health: [
                registry.counter(
                    "etcd_server_health_failures",
                    "Requests to /health that failed.",
                ),
                registry.counter(
                    "etcd_server_health_success",
                    "Requests to /health that succeeded.",
                ),
            ],
            slow_read_indexes: registry.counter(
                "etcd_server_slow_read_indexes_total",
                "Linearizable reads that timed out while they waited for a quorum.",
            ),
            failed_read_indexes: registry.counter(
                "etcd_server_read_indexes_failed_total",
                "Linearizable reads whose wait for a quorum failed for another reason.",
            ),
            member: registry.gauges(
                "etcd_server_id",
                "1, with the member id as a label.",
                &["server_id"],
            ),
            durations: Durations {
                ranges: ["false", "true"].map(|success| ranges.with_label_values(&[success])),
                defragmentations,
                defragmenting: registry
                    .gauge("etcd_disk_defrag_inflight", "Defragment calls in flight."),
                requests,
                used: Arc::default(),
                promotions: registry.counter(
                    "etcd_server_learner_promote_successes",
                    "Learners promoted at a client's request to this member.",
                ),
                failed_promotions: registry.counters(
                    "etcd_server_learner_promote_failures",
                    "Requests to promote a learner that failed.",
                    &["Reason"],
                ),
            },
            open_files: registry.gauge("os_fd_used", "Open file descriptors."),
            files_max: registry.gauge("os_fd_limit", "Maximum number of open file descriptors."),
        }
    }

    pub(super) fn set(&self, details: &Details) {
        for ((_, _, of), counter) in OPERATIONS.iter().zip(&self.operations) {
            let seen = of(&details.tally);
            counter.inc_by(seen.saturating_sub(counter.get()));
        }
        self.installing.set(
            multiraft::snapshots_being_installed()
                .try_into()
                .unwrap_or(i64::MAX),
        );
        let id = format!("{:x}", details.member);
        self.member.with_label_values(&[&id]).set(1);
        for (counter, seen) in [
            (&self.slow_read_indexes, details.slow_read_indexes),
            (&self.failed_read_indexes, details.failed_read_indexes),
        ] {
            counter.inc_by(seen.saturating_sub(counter.get()));
        }
    }

    pub(super) fn set_known_peers(&self, member: u64, peers: impl Iterator<Item = u64>) {
        self.known_peers.reset();
        for peer in peers.chain([member]) {
            let labels = [format!("{member:x}"), format!("{peer:x}")];
            self.known_peers
                .with_label_values(&[&labels[0], &labels[1]])
                .set(1);
        }
    }

    pub(super) fn count_health(&self, is_healthy: bool) {
        self.health[usize::from(is_healthy)].inc();
    }

    pub(super) fn count_check(&self, page: &str, name: &str, has_passed: bool) {
        let status = if has_passed { "success" } else { "error" };
        self.checks
            .0
            .with_label_values(&[page, name])
            .set(has_passed.into());
        self.checks.1.with_label_values(&[page, name, status]).inc();
    }

    pub(super) fn set_files(&self, open: i64, most: i64) {
        self.open_files.set(open);
        self.files_max.set(most);
    }
}

/// A version, with its streams and its calls with one answer.
type ClientVersion = (Box<[u8]>, [IntCounter; 2]);

/// Counts calls by what their clients say of themselves.
pub(super) struct Clients {
    all: IntCounterVec,
    known: RwLock<Vec<ClientVersion>>,
}

impl Clients {
    pub(super) fn new(registry: &Registry) -> Self {
        let all = registry.counters(
            "etcd_server_client_requests_total",
            "RPCs started, by the API version that the client reports.",
            &["type", "client_api_version"],
        );
        Self {
            all,
            known: RwLock::default(),
        }
    }

    pub(super) fn count(&self, headers: &HeaderMap, is_unary: bool) {
        let version = headers.get(&CLIENT_VERSION);
        let version = version.map_or(&b"unknown"[..], |version| version.as_bytes());
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, counters)) = known.iter().find(|(name, _)| **name == *version) {
            return counters[usize::from(is_unary)].inc();
        }
        let is_full = known.len() >= CLIENT_VERSIONS_MAX;
        drop(known);
        let name = std::str::from_utf8(version).ok();
        let name = name.filter(|name| !is_full && name.len() <= CLIENT_VERSION_BYTES_MAX);
        let of = |kind| self.all.with_label_values(&[kind, name.unwrap_or("other")]);
        let counters = ["stream", "unary"].map(of);
        counters[usize::from(is_unary)].inc();
        if name.is_some() {
            let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
            if known.len() < CLIENT_VERSIONS_MAX && !known.iter().any(|(one, _)| **one == *version)
            {
                known.push((version.into(), counters));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use prometheus::TextEncoder;

    use super::*;

    #[test]
    fn clients_that_name_ever_new_versions_share_a_label() {
        let registry = Registry::default();
        let clients = Clients::new(&registry);
        clients.count(&HeaderMap::new(), true);
        for number in 0..1_000 {
            let mut headers = HeaderMap::new();
            let version = HeaderValue::from_str(&format!("3.{number}")).unwrap();
            headers.insert(&CLIENT_VERSION, version);
            clients.count(&headers, number % 2 == 0);
        }
        let page = TextEncoder::new();
        let page = page.encode_to_string(&registry.gather()).unwrap();
        let series = page.lines().filter(|line| !line.starts_with('#'));
        assert_eq!(series.count(), 2 * CLIENT_VERSIONS_MAX + 2, "{page}");
        assert!(
            page.contains("client_api_version=\"unknown\",type=\"unary\"} 1"),
            "{page}"
        );
        assert!(
            page.contains("client_api_version=\"3.0\",type=\"unary\"} 1"),
            "{page}"
        );
    }
}
