//! Counts what becomes of calls. Used by the services.

use std::sync::Arc;

use prometheus::{IntCounter, IntCounterVec};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use super::large::LargeAnswers;
use super::methods::{Call, code_label};
use super::metrics::Metrics;
use super::series::{Durations, RequestType};
use super::tallies::Tallies;
use super::ui::SlowCalls;
use crate::ApiError;

/// What a service answers.
pub(super) type Answer<T> = Result<Response<T>, Status>;

/// Counts outcomes, and the bytes of large answers. The counters of success are looked up once: a call then costs one atomic
/// addition.
pub(super) struct Calls {
    handled: IntCounterVec,
    ok: Vec<IntCounter>,
    pub(super) tallies: Arc<Tallies>,
    pub(super) large: Arc<LargeAnswers>,
    pub(super) durations: Durations,
    pub(super) slow: Arc<SlowCalls>,
}

impl Calls {
    pub(super) fn new(metrics: &Metrics) -> Self {
        let handled = metrics.handled.clone();
        let counter = |call: &Call| {
            let [kind, service, method] = call.labels();
            handled.with_label_values(&[kind, service, method, "OK"])
        };
        let ok = Call::ALL.iter().map(counter).collect();
        let large = Arc::<LargeAnswers>::default();
        Self {
            handled,
            ok,
            tallies: Arc::clone(&metrics.tallies),
            large,
            durations: metrics.series.durations.clone(),
            slow: Arc::clone(&metrics.slow),
        }
    }

    pub(super) fn done<T>(&self, call: Call, result: Result<T, ApiError>) -> Answer<T> {
        match result {
            Ok(response) => {
                self.count(call, Code::Ok);
                Ok(Response::new(response))
            }
            Err(error) => {
                self.count(call, error.code());
                Err(error.into())
            }
        }
    }

    /// Records the duration of a request that began then, and passes its result on.
    pub(super) fn timed<T>(
        &self,
        kind: RequestType,
        begun: Instant,
        result: Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        self.durations
            .request(kind, begun.elapsed(), result.is_ok());
        result
    }

    pub(super) fn count(&self, call: Call, code: Code) {
        if code == Code::Ok {
            return self.ok[call as usize].inc();
        }
        self.tallies.refused(call, code);
        let [kind, service, method] = call.labels();
        let code = code_label(code);
        self.handled
            .with_label_values(&[kind, service, method, &code])
            .inc();
    }
}

/// Counts a stream once, when it ends; one that is dropped before was cancelled by the client.
pub(super) struct Outcome {
    calls: Arc<Calls>,
    call: Call,
    pub(super) code: Code,
}

impl Outcome {
    pub(super) fn new(calls: &Arc<Calls>, call: Call) -> Self {
        Self {
            calls: Arc::clone(calls),
            call,
            code: Code::Cancelled,
        }
    }

    /// Counts a request of the stream.
    pub(super) fn received(&self) {
        self.calls.tallies.received(self.call);
    }

    /// Counts a response of the stream.
    pub(super) fn sent(&self) {
        self.calls.tallies.sent(self.call);
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        self.calls.count(self.call, self.code);
    }
}
