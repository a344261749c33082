//! The health of a server's node, for its pages and metrics: numbers of the front ends go in, and JSON comes out.
//!
//! `json` says what the fields are, `plots` keeps the past of some numbers, and `live` tells all that follow, encoded once.
//! `watchdog` detects a member that has stopped working.

mod json;
mod live;
mod plots;
mod watchdog;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use flotilla_etcd::server::Metrics;
use flotilla_node::Node;
use flotilla_node::health::{CallFigures, Figures};

pub(crate) use live::Live;
use watchdog::{Response, Watchdog};

/// The metrics of all keyspaces that are served, the default one's first.
pub(crate) type AllMetrics = Arc<Mutex<Vec<Arc<Metrics>>>>;

/// Lets the rules see what the front ends count, and the pages what the rules say. `failed` gives the proposals that got no outcome.
pub(crate) fn join(
    node: &Node,
    metrics: &Arc<Metrics>,
    all: AllMetrics,
    expected: Arc<Expected>,
    failed: impl Fn() -> u64 + Send + Sync + 'static,
) -> Arc<Live> {
    let monitor = node.monitor();
    monitor.take_figures_from(move || figures(&all, &expected, failed()));
    let watchdog = Watchdog::new(Box::new(probe(node)));
    let live = Arc::new(Live::new(monitor, watchdog));
    let told = Arc::clone(&live);
    monitor.on_look(move |health| told.tell(health));
    metrics.show_health(Arc::<Live>::clone(&live));
    live
}

fn probe(node: &Node) -> impl Fn(Response) + Send + Sync + use<> {
    let front = node.front();
    let (host, view) = (front.replica.handle, front.view);
    move |response: Response| {
        let view = view.clone();
        host.between_applies(Box::new(move || {
            response.get_or_init(|| view.awaited_sync());
        }));
    }
}

/// How often a backup is expected, in seconds; 0 for never.
pub(crate) type Expected = std::sync::atomic::AtomicU64;

fn figures(all: &AllMetrics, expected: &Expected, failed: u64) -> Figures {
    let all = all.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let mut calls = BTreeMap::<&str, CallFigures>::new();
    let mut figures = Figures::default();
    for metrics in &all {
        for counts in metrics.method_counts() {
            let known = calls.entry(counts.method);
            let sum = known.or_insert_with(|| CallFigures::of(counts.method, 0, 0, 0));
            sum.all += counts.all;
            sum.failed += counts.failed;
            sum.slow += counts.slow;
        }
        figures.puts = figures.puts.and(&metrics.put_durations());
        figures.watcher_behind = figures.watcher_behind.max(metrics.watcher_behind());
        let ends = metrics.certificate_ends().into_iter();
        figures
            .certificates
            .extend(ends.map(|(address, ends)| (address.to_owned(), ends)));
    }
    figures.calls = calls.into_values().collect();
    figures.proposals_failed = failed;
    figures.memory_bytes = all.first().map_or(0, |_| Metrics::resident_bytes());
    let expected = expected.load(std::sync::atomic::Ordering::Relaxed);
    figures.backup_every = (expected > 0).then(|| std::time::Duration::from_secs(expected));
    figures
}
