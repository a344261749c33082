//! Counts calls as they begin, and takes the time of those with one answer, under the names of Go's gRPC metrics. What
//! becomes of a call is counted where it is known, in `calls` and `watch`.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use prometheus::{DEFAULT_BUCKETS, Histogram, IntCounter, IntCounterVec};
use tokio::time::Instant;

use super::methods::Call;
use super::registry::Registry;
use super::series::Clients;
use super::tallies::Tallies;
use super::ui::SlowCalls;

/// Calls with one answer whose time says nothing of the server: they wait until another client lets go.
const WAITING: [Call; 2] = [Call::Lock, Call::Campaign];

/// Reads and writes of keys that take longer count as slow.
const SLOW: Duration = Duration::from_millis(100);
const COUNTED_WHEN_SLOW: [Call; 4] = [Call::Range, Call::Put, Call::DeleteRange, Call::Txn];

struct Method {
    started: IntCounter,
    /// Of those with one answer.
    seconds: Option<Histogram>,
    slow: Option<IntCounter>,
}

pub(super) struct Meter {
    /// In the order of [`Call::ALL`].
    methods: Vec<Method>,
    /// Messages that were received, and messages that were sent. A scrape updates them.
    messages: [IntCounterVec; 2],
    clients: Clients,
    tallies: Arc<Tallies>,
    all_slow: Arc<SlowCalls>,
}

/// A call that was begun. Of some the time is taken.
pub(super) struct Timed(Option<(Call, Instant)>);

impl Meter {
    pub(super) fn new(
        registry: &Registry,
        tallies: &Arc<Tallies>,
        all_slow: &Arc<SlowCalls>,
    ) -> Self {
        let labels = ["grpc_type", "grpc_service", "grpc_method"];
        let started = registry.counters("grpc_server_started_total", "RPCs started.", &labels);
        let seconds = registry.histograms(
            "grpc_server_handling_seconds",
            "Latency of unary RPCs.",
            &labels,
            DEFAULT_BUCKETS.to_vec(),
        );
        let slow = registry.counter(
            "etcd_server_slow_apply_total",
            "Key reads and writes that took over 100 ms, including the wait for disk and quorum.",
        );
        let messages = [
            ("grpc_server_msg_received_total", "RPC messages received."),
            ("grpc_server_msg_sent_total", "RPC messages sent."),
        ];
        let messages = messages.map(|(name, help)| registry.counters(name, help, &labels));
        let method_of = |call: &Call| {
            let labels = call.labels();
            let is_timed = call.is_unary() && !WAITING.contains(call);
            Method {
                started: started.with_label_values(&labels),
                seconds: is_timed.then(|| seconds.with_label_values(&labels)),
                slow: (COUNTED_WHEN_SLOW.contains(call)).then(|| slow.clone()),
            }
        };
        Self {
            methods: Call::ALL.iter().map(method_of).collect(),
            messages,
            clients: Clients::new(registry),
            tallies: Arc::clone(tallies),
            all_slow: Arc::clone(all_slow),
        }
    }

    /// Updates the counters of messages. Only one thread may do so at a time.
    pub(super) fn set_messages(&self) {
        for (call, method) in Call::ALL.iter().zip(&self.methods) {
            let counts = self.tallies.messages(*call, method.started.get());
            for (counters, count) in self.messages.iter().zip(counts) {
                let counter = counters.with_label_values(&call.labels());
                counter.inc_by(count.saturating_sub(counter.get()));
            }
        }
    }

    /// A request begins, which need not be a call.
    pub(super) fn begin(&self, call: Option<Call>, headers: &HeaderMap) -> Timed {
        let Some(call) = call else {
            return Timed(None);
        };
        let method = &self.methods[call as usize];
        method.started.inc();
        self.clients.count(headers, call.is_unary());
        let is_timed = method.seconds.is_some();
        Timed(is_timed.then(|| (call, Instant::now())))
    }

    /// It is answered.
    pub(super) fn end(&self, timed: Timed) {
        let Some((call, begun)) = timed.0 else { return };
        let (method, took) = (&self.methods[call as usize], begun.elapsed());
        if let Some(seconds) = &method.seconds {
            seconds.observe(took.as_secs_f64());
        }
        if let Some(slow) = method.slow.as_ref().filter(|_| took > SLOW) {
            slow.inc();
        }
        self.tallies.took(call, took);
        // A range is told where it is known how much it read.
        if call != Call::Range {
            self.all_slow.took(call, took, || None);
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus::TextEncoder;

    use super::*;

    #[test]
    fn call_of_keys_that_takes_over_100_ms_is_counted_as_slow() {
        let registry = Registry::default();
        let ok = Call::ALL
            .iter()
            .map(|_| IntCounter::new("ok", "ok").unwrap());
        let tallies = Arc::new(Tallies::new(ok.collect()));
        let meter = Meter::new(&registry, &tallies, &Arc::new(SlowCalls::new()));
        for (call, took) in [(Call::Put, 101), (Call::Put, 151), (Call::Hash, 101)] {
            let mut timed = meter.begin(Some(call), &HeaderMap::new());
            timed.0.as_mut().unwrap().1 -= Duration::from_millis(took);
            meter.end(timed);
        }
        tallies.refused(Call::Put, tonic::Code::Unavailable);
        let puts = tallies.counts()[0];
        assert_eq!((puts.method, puts.failed, puts.slow), ("Put", 1, 1));
        let waits = meter.begin(Some(Call::Lock), &HeaderMap::new());
        assert!(waits.0.is_none());
        let page = TextEncoder::new().encode_to_string(&registry.gather());
        assert!(page.unwrap().contains("etcd_server_slow_apply_total 2\n"));
    }
}
