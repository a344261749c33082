//! Prometheus metrics under etcd's names, so that dashboards and alerts made for etcd work. A name is here only when its
//! value is exact.
#![expect(
    clippy::disallowed_methods,
    reason = "the process reads its own numbers from /proc, which is no file of ours, and a clock for its figures"
)]

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex, Once, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use multiraft::tls::ServerTls;
use multiraft::transport::TransportWatcher;
use prometheus::{
    Counter, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, TextEncoder,
};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;
use tonic::Code;

use super::health::HealthSource;
use super::meter::Meter;
use super::methods::{Call, code_label};
use super::recent::Recent;
use super::registry::{Registry, doubling};
use super::series::Series;
use super::tallies::{MethodCounts, Tallies};
use super::ui::{PageOptions, SlowCalls};
use crate::api::{Details, Gauges, VERSION};
use crate::pb::etcdserverpb::AlarmType;
use flotilla_http::Traffic;
use flotilla_keyspace::durations::Spread;
use flotilla_keyspace::ranged::RangedCounts;
use flotilla_keyspace::series::SeriesSource;

/// The name under which ranged keyspaces register their metrics.
const RANGES: &str = "ranges";

/// Tells of services and locks.
type ServicesSource = Arc<dyn Fn() -> Value + Send + Sync>;

/// The metrics of one server.
pub struct Metrics {
    registry: Registry,
    pub(super) handled: IntCounterVec,
    pub(super) watch: WatchGauges,
    slow_watchers: IntGauge,
    pub(super) meter: Meter,
    pub(super) series: Series,
    traffic: Traffic,
    received: IntCounter,
    sent: IntCounter,
    wal_fsync: Histogram,
    started: Instant,
    recent_fsync: Recent,
    pub(super) slow: Arc<SlowCalls>,
    backend_commit: Histogram,
    flush: Histogram,
    has_leader: IntGauge,
    is_leader: IntGauge,
    is_learner: IntGauge,
    leader_changes: IntCounter,
    committed: IntGauge,
    applied: IntGauge,
    pending: IntGauge,
    failed: IntCounter,
    db_total: IntGauge,
    db_in_use: IntGauge,
    /// Without a value while there is no bound.
    quota: IntGaugeVec,
    alarms: IntGaugeVec,
    revision: IntGauge,
    compact_revision: IntGauge,
    guarded: IntGauge,
    resident: IntGauge,
    cpu: Counter,
    open_fds: IntGauge,
    max_fds: IntGauge,
    certificates: Mutex<Vec<(&'static str, ServerTls)>>,
    certificate_ends: IntGaugeVec,
    health: OnceLock<Arc<dyn HealthSource>>,
    services: OnceLock<ServicesSource>,
    /// The metrics of other front ends, by their names.
    others: RwLock<BTreeMap<&'static str, SeriesSource>>,
    active_alerts: IntGaugeVec,
    pub(super) tallies: Arc<Tallies>,
    page: OnceLock<PageOptions>,
    links: OnceLock<TransportWatcher>,
    link_metrics: LinkMetrics,
    /// One page at a time: gauges are set, then gathered.
    rendering: Mutex<()>,
    zeros: Once,
}

/// etcd's numbers about watches.
#[derive(Clone)]
pub(super) struct WatchGauges {
    pub(super) watchers: IntGauge,
    pub(super) streams: IntGauge,
    pub(super) events: IntCounter,
    pub(super) tallies: Arc<Tallies>,
}

/// Of the links to other members; without any they do not appear.
struct LinkMetrics {
    sent: IntCounterVec,
    received: IntCounterVec,
    failed: IntCounterVec,
    active: IntGaugeVec,
    trips: HistogramVec,
}

impl LinkMetrics {
    fn new(registry: &Registry) -> Self {
        let active = registry.gauges(
            "etcd_network_active_peers",
            "1 while the link to a peer is up.",
            &["Remote"],
        );
        let trips = registry.histograms(
            "etcd_network_peer_round_trip_time_seconds",
            "Round-trip time to a peer.",
            &["To"],
            doubling(0.0001, 16),
        );
        Self {
            sent: registry.counters(
                "etcd_network_peer_sent_bytes_total",
                "Bytes sent to members.",
                &["To"],
            ),
            received: registry.counters(
                "etcd_network_peer_received_bytes_total",
                "Bytes received from members.",
                &["From"],
            ),
            failed: registry.counters(
                "etcd_network_peer_sent_failures_total",
                "Messages to peers that were dropped because the link was down or its queue was full.",
                &["To"],
            ),
            active,
            trips,
        }
    }

    fn set(&self, watcher: &TransportWatcher) {
        for link in watcher.status() {
            let id = format!("{:x}", link.id.0);
            let raise = |counter: &IntCounterVec, to: u64| {
                let counter = counter.with_label_values(&[&id]);
                counter.inc_by(to.saturating_sub(counter.get()));
            };
            raise(&self.sent, link.bytes_sent);
            raise(&self.received, link.bytes_received);
            raise(&self.failed, link.messages_dropped);
            let active = self.active.with_label_values(&[&id]);
            active.set(i64::from(link.linked));
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// A registry of its own, so that a process may hold more than one server.
    #[must_use]
    pub fn new() -> Self {
        let registry = Registry::default();
        let disk_buckets = doubling(0.001, 14);
        let labels = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
        let handled = registry.counters(
            "grpc_server_handled_total",
            "RPCs completed, by outcome.",
            &labels,
        );
        let alarms = registry.gauges(
            "flotilla_alarm_raised",
            "1 while an alarm of this kind is raised for any member.",
            &["alarm"],
        );
        let certificate_ends = registry.gauges(
            "flotilla_tls_certificate_expiry_timestamp_seconds",
            "Earliest expiry in the certificate chain of an address, or among its trusted CAs (client-ca, peer-ca), in seconds since 1970.",
            &["address"],
        );
        let version = registry.gauges(
            "etcd_server_version",
            "1, with the version of etcd that this server behaves as.",
            &["server_version"],
        );
        version.with_label_values(&[VERSION]).set(1);
        let slow = Arc::new(SlowCalls::new());
        let quota = registry.gauges(
            "etcd_server_quota_backend_bytes",
            "Storage quota of the keyspace in bytes; without a quota, the disk space available to it.",
            &[],
        );
        let cpu = "Processor time used, in seconds.";
        let cpu = registry.add(Counter::new("process_cpu_seconds_total", cpu));
        let build = registry.gauges(
            "flotilla_build_info",
            "1, with the version as a label.",
            &["version"],
        );
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        let active_alerts = registry.gauges(
            "flotilla_alert_active",
            "1 while this member reports an alert about itself or its cluster; docs/reference/alerts.md lists all alerts.",
            &["alert", "level"],
        );
        let ok = Call::ALL.iter().map(|call| {
            let [kind, service, method] = call.labels();
            handled.with_label_values(&[kind, service, method, "OK"])
        });
        let tallies = Arc::new(Tallies::new(ok.collect()));
        let resident = registry.gauge("process_resident_memory_bytes", "Memory in use, in bytes.");
        if Self::resident_bytes() == 0 {
            registry.remove(resident.clone());
        }
        if let Some(seconds) = process_start() {
            let start = registry.gauge(
                "process_start_time_seconds",
                "Start of the process, in seconds since 1970.",
            );
            start.set(seconds);
        }
        Self {
            has_leader: registry.gauge("etcd_server_has_leader", "1 when a leader is known."),
            is_leader: registry.gauge("etcd_server_is_leader", "1 when this member is the leader."),
            is_learner: registry.gauge(
                "etcd_server_is_learner",
                "1 when this member is a learner.",
            ),
            leader_changes: registry.counter(
                "etcd_server_leader_changes_seen_total",
                "Leader changes seen.",
            ),
            meter: Meter::new(&registry, &tallies, &slow),
            series: Series::new(&registry),
            traffic: Traffic::default(),
            received: registry.counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes received on the connections of clients.",
            ),
            sent: registry.counter(
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes sent on the connections of clients.",
            ),
            committed: registry.gauge("etcd_server_proposals_committed_total", "The commit index."),
            applied: registry.gauge("etcd_server_proposals_applied_total", "The applied index."),
            pending: registry.gauge("etcd_server_proposals_pending", "Pending proposals."),
            db_total: registry.gauge(
                "etcd_mvcc_db_total_size_in_bytes",
                "Bytes that count toward the quota: the bytes in use, or an equal share of the directory if that is larger.",
            ),
            db_in_use: registry.gauge(
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Bytes used by keys, their history and leases.",
            ),
            quota,
            alarms,
            revision: registry.gauge(
                "etcd_debugging_mvcc_current_revision",
                "The newest revision.",
            ),
            compact_revision: registry.gauge(
                "etcd_debugging_mvcc_compact_revision",
                "The revision of the last compaction.",
            ),
            guarded: registry.gauge(
                "flotilla_log_guarded",
                "1 while this member does not vote because its log was rebuilt after damage and still lacks entries.",
            ),
            resident,
            open_fds: registry.gauge("process_open_fds", "Open file descriptors."),
            max_fds: registry.gauge(
                "process_max_fds",
                "Maximum number of open file descriptors.",
            ),
            watch: WatchGauges {
                watchers: registry.gauge("etcd_debugging_mvcc_watcher_total", "Watchers."),
                streams: registry.gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams."),
                events: registry.counter(
                    "etcd_debugging_mvcc_events_total",
                    "Events sent to watchers.",
                ),
                tallies: Arc::clone(&tallies),
            },
            slow_watchers: registry.gauge(
                "etcd_debugging_mvcc_slow_watcher_total",
                "Watchers that are catching up, or whose next event is no longer in memory.",
            ),
            health: OnceLock::new(),
            services: OnceLock::new(),
            others: RwLock::default(),
            active_alerts,
            tallies,
            certificates: Mutex::default(),
            certificate_ends,
            page: OnceLock::new(),
            links: OnceLock::new(),
            link_metrics: LinkMetrics::new(&registry),
            handled,
            started: Instant::now(),
            recent_fsync: Recent::new(),
            slow,
            wal_fsync: registry.histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "Latency of log syncs.",
                disk_buckets.clone(),
            ),
            backend_commit: registry.histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "Latency of making commits durable, which is that of log syncs.",
                disk_buckets.clone(),
            ),
            flush: registry.histogram(
                "flotilla_engine_flush_duration_seconds",
                "Latency of flushing a memtable to disk. Writes do not wait for it.",
                disk_buckets.clone(),
            ),
            failed: registry.counter(
                "etcd_server_proposals_failed_total",
                "Proposals that failed without a result from the state machine.",
            ),
            cpu,
            registry,
            rendering: Mutex::new(()),
            zeros: Once::new(),
        }
    }

    /// Counts the bytes of clients, for [`Endpoint::traffic`](flotilla_http::Endpoint::traffic).
    #[must_use]
    pub(crate) fn traffic(&self) -> Traffic {
        self.traffic.clone()
    }

    /// The log was synced.
    pub fn observe_wal_fsync(&self, took: Duration) {
        self.wal_fsync.observe(took.as_secs_f64());
        // Where etcd commits to its database, the log is what makes a write durable.
        self.backend_commit.observe(took.as_secs_f64());
        self.recent_fsync.observe(self.started.elapsed(), took);
        self.slow.synced(took);
    }

    /// How long the log's syncs of the last minute took: half of them, 99 of 100, and all.
    pub(super) fn recent_syncs(&self) -> Option<[Duration; 3]> {
        let parts = QUANTILES.map(|(part, _)| part);
        let told = self
            .recent_fsync
            .quantiles(self.started.elapsed(), &parts)?;
        told.try_into().ok()
    }

    /// A part of the engine was made durable.
    pub fn observe_backend_commit(&self, took: Duration) {
        self.flush.observe(took.as_secs_f64());
    }

    /// Shows the links of a transport as well; only the first one that is named.
    pub fn show_links(&self, watcher: TransportWatcher) {
        let trips = self.link_metrics.trips.clone();
        watcher.observe_trips(Box::new(move |to, took| {
            let trips = trips.with_label_values(&[&format!("{:x}", to.0)]);
            trips.observe(took.as_secs_f64());
        }));
        // A server has one transport.
        let _ = self.links.set(watcher);
    }

    /// Lets `/health` tell more, and shows which alerts are active; only the first source that is named.
    pub fn show_health(&self, source: Arc<dyn HealthSource>) {
        // A server has one node.
        drop(self.health.set(source));
    }

    /// Lets the page show services and locks of Consul's clients, as an object of JSON that `source` makes. It may read from the disk.
    pub fn show_services(&self, source: impl Fn() -> Value + Send + Sync + 'static) {
        // A server has one catalog.
        drop(self.services.set(Arc::new(source)));
    }

    pub(super) fn services(&self) -> Option<ServicesSource> {
        self.services.get().cloned()
    }

    /// Shows the figures of ranged keyspaces, and tells the page that they are served beside this keyspace.
    pub fn show_ranges(&self, counts: impl Fn() -> RangedCounts + Send + Sync + 'static) {
        self.show_series(RANGES, Box::new(move || counts().series()));
    }

    /// Shows the bytes that were written to the log.
    pub fn show_log(&self, bytes: impl Fn() -> u64 + Send + Sync + 'static) {
        let series = move || flotilla_keyspace::series::Series {
            name: "etcd_disk_wal_write_bytes_total",
            help: "Bytes written to the log, which all keyspaces share.",
            value: flotilla_keyspace::series::Value::Counters("", vec![("", bytes())]),
        };
        self.show_series("log", Box::new(move || vec![series()]));
    }

    /// Adds the metrics of another front end to the page. Only the first call for each `front_end` has an effect.
    pub fn show_series(&self, front_end: &'static str, source: SeriesSource) {
        let mut others = self.others.write().unwrap_or_else(PoisonError::into_inner);
        others.entry(front_end).or_insert(source);
    }

    pub(super) fn has_ranges(&self) -> bool {
        let others = self.others.read().unwrap_or_else(PoisonError::into_inner);
        others.contains_key(RANGES)
    }

    pub(super) fn health(&self) -> Option<&dyn HealthSource> {
        self.health.get().map(AsRef::as_ref)
    }

    /// What became of calls, by method; none of methods that nobody called.
    #[must_use]
    pub fn method_counts(&self) -> Vec<MethodCounts> {
        self.tallies.counts()
    }

    /// How long calls of `Put` took.
    #[must_use]
    pub fn put_durations(&self) -> Spread {
        self.tallies.puts()
    }

    /// Revisions that the slowest watcher has not got yet.
    #[must_use]
    pub fn watcher_behind(&self) -> u64 {
        self.tallies.watchers.behind()
    }

    /// Memory that this process takes; 0 where `/proc` is missing.
    #[must_use]
    pub fn resident_bytes() -> u64 {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0) * 1024
    }

    /// When the certificate of each address ends, and its trusted authority (`client-ca`, `peer-ca`): time since 1970.
    #[must_use]
    pub fn certificate_ends(&self) -> Vec<(&'static str, Duration)> {
        let shown = (self.certificates.lock()).unwrap_or_else(PoisonError::into_inner);
        let ends = shown.iter().map(|(address, tls)| (*address, tls.expires()));
        let authorities = shown.iter().filter_map(|(address, tls)| {
            let name = if *address == "peer" {
                "peer-ca"
            } else {
                "client-ca"
            };
            Some((name, tls.authority_expires()?))
        });
        ends.chain(authorities).collect()
    }

    /// Shows browsers a page at the addresses that are served from now on; only the first options count.
    pub fn show_page(&self, options: PageOptions) {
        // A keyspace has one page.
        drop(self.page.set(options));
    }

    pub(super) fn page(&self) -> PageOptions {
        self.page.get().cloned().unwrap_or_default()
    }

    /// Shows when the certificate of an address ends, `client` or `peer`.
    pub fn show_certificate(&self, address: &'static str, tls: ServerTls) {
        let mut shown = (self.certificates.lock()).unwrap_or_else(PoisonError::into_inner);
        shown.push((address, tls));
    }

    /// The page, in Prometheus' text format.
    pub(super) fn render(&self, now: &Gauges, details: &Details) -> String {
        let _one = self
            .rendering
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.has_leader.set(i64::from(now.has_leader));
        self.is_leader.set(i64::from(now.is_leader));
        self.committed.set(now.committed.cast_signed());
        self.applied.set(now.applied.cast_signed());
        self.pending.set(now.proposals_pending.cast_signed());
        self.is_learner.set(i64::from(now.is_learner));
        self.leader_changes
            .inc_by(now.leader_changes.saturating_sub(self.leader_changes.get()));
        self.db_in_use.set(now.data_size.in_use.cast_signed());
        self.set_quota(now, details);
        self.series.set(details);
        self.meter.set_messages();
        let slow_watchers = i64::try_from(self.tallies.watchers.slow());
        self.slow_watchers.set(slow_watchers.unwrap_or(i64::MAX));
        self.zeros.call_once(|| self.begin_at_zero());
        for (kind, raised) in [
            (AlarmType::Nospace, now.no_space),
            (AlarmType::Corrupt, now.corrupt),
        ] {
            let alarm = self.alarms.with_label_values(&[kind.as_str_name()]);
            alarm.set(i64::from(raised));
        }
        for (counter, now) in [
            (&self.failed, now.proposals_failed),
            (&self.received, self.traffic.received()),
            (&self.sent, self.traffic.sent()),
        ] {
            counter.inc_by(now.saturating_sub(counter.get()));
        }
        self.db_total.set(now.data_size.bytes.cast_signed());
        self.revision.set(now.revision);
        self.compact_revision.set(now.compact_revision);
        self.set_certificates();
        for (alert, level, is_active) in self.health().map_or_else(Vec::new, HealthSource::alerts) {
            let active = self.active_alerts.with_label_values(&[alert, level]);
            active.set(i64::from(is_active));
        }
        self.guarded.set(i64::from(now.guarded));
        self.set_process();
        if let Some(watcher) = self.links.get() {
            self.link_metrics.set(watcher);
            let peers = watcher.status().into_iter().map(|link| link.id.0);
            self.series.set_known_peers(details.member, peers);
        }
        let mut families = self.registry.gather();
        let others = self.others.read().unwrap_or_else(PoisonError::into_inner);
        let series = others.values().flat_map(|source| source());
        families.extend(super::series::families(series));
        let mut page = String::new();
        if let Err(error) = TextEncoder::new().encode_utf8(&families, &mut page) {
            tracing::warn!(%error, "cannot render the metrics");
        }
        page.push_str(&self.recent_fsync_summary());
        page
    }

    /// etcd's alerts divide by it, so that 0 would be a full disk.
    fn set_quota(&self, now: &Gauges, details: &Details) {
        let left = || Some(now.data_size.bytes.saturating_add(details.room_bytes?));
        let quota = Some(now.quota_bytes).filter(|quota| *quota > 0);
        match quota.or_else(left) {
            Some(bytes) => {
                let gauge = self.quota.with_label_values(&[] as &[&str]);
                gauge.set(bytes.cast_signed());
            }
            None => self.quota.reset(),
        }
    }

    /// Shows each outcome of each call, so that the first failure is seen to be one more than none. At the first page: a
    /// keyspace that nobody asks for its metrics does not need them.
    fn begin_at_zero(&self) {
        for call in Call::ALL {
            let [kind, service, method] = call.labels();
            for code in 0..=LAST_CODE {
                let code = code_label(Code::from_i32(code));
                drop((self.handled).with_label_values(&[kind, service, method, &code]));
            }
        }
    }

    /// A summary, for which the metrics library has no collector.
    fn recent_fsync_summary(&self) -> String {
        let help = "Log sync latency; the quantiles cover the last minute, and are absent if it had no sync.";
        let mut lines = vec![
            format!("# HELP {RECENT_FSYNC} {help}"),
            format!("# TYPE {RECENT_FSYNC} summary"),
        ];
        let recent = self.recent_syncs().into_iter().flatten();
        for ((_, label), took) in QUANTILES.iter().zip(recent) {
            let seconds = took.as_secs_f64();
            lines.push(format!("{RECENT_FSYNC}{{quantile=\"{label}\"}} {seconds}"));
        }
        let all = &self.wal_fsync;
        lines.push(format!("{RECENT_FSYNC}_sum {}", all.get_sample_sum()));
        lines.push(format!("{RECENT_FSYNC}_count {}", all.get_sample_count()));
        lines.join("\n") + "\n"
    }

    fn set_certificates(&self) {
        for (address, ends) in self.certificate_ends() {
            let ends = i64::try_from(ends.as_secs()).unwrap_or(i64::MAX);
            let gauge = self.certificate_ends.with_label_values(&[address]);
            gauge.set(ends);
        }
    }

    fn set_process(&self) {
        self.resident.set(Self::resident_bytes().cast_signed());
        let used = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        (self.cpu).inc_by((used.as_secs_f64() - self.cpu.get()).max(0.0));
        let limit = getrlimit(Resource::Nofile).current;
        let limit = limit.map_or(i64::MAX, |limit| i64::try_from(limit).unwrap_or(i64::MAX));
        self.max_fds.set(limit);
        if let Ok(fds) = fs::read_dir("/proc/self/fd").or_else(|_| fs::read_dir("/dev/fd")) {
            let open = i64::try_from(fds.count()).unwrap_or(i64::MAX);
            self.open_fds.set(open);
            self.series.set_files(open, limit);
        }
    }
}

/// Seconds since 1970; none without `/proc`.
fn process_start() -> Option<i64> {
    /// Linux counts in hundredths of a second on all processors.
    const TICKS: i64 = 100;
    let (system, own) = (
        fs::read_to_string("/proc/stat").ok()?,
        fs::read_to_string("/proc/self/stat").ok()?,
    );
    let boot: i64 = system
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .parse()
        .ok()?;
    let ticks: i64 = own.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
    Some(boot + ticks / TICKS)
}

/// gRPC's codes count from 0.
const LAST_CODE: i32 = Code::Unauthenticated as i32;
const RECENT_FSYNC: &str = "flotilla_disk_wal_fsync_recent_seconds";
const QUANTILES: [(f64, &str); 3] = [(0.5, "0.5"), (0.99, "0.99"), (1.0, "1")];
