//! The results of TTL checks in the journal. With them a restart neither fails a healthy service, nor gives a dead one a new TTL.
//!
//! The agent does not write each update. It writes when a status changes, or when a saved result has less than half of its TTL left. So a
//! saved result never outlasts the real one.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::journal::Found;
use super::registry::{Registry, in_background, to_json};
use crate::probe::{Outcome, Status};

const RECORD: &str = "results";
const SAVE_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a write has failed, which is logged each time.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
/// A deadline is computed from two clocks, so it varies a little without an update.
const SLACK_MILLIS: u64 = 200;
const EXPIRED: &str = "TTL expired while the agent was stopped";

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Saved {
    status: String,
    output: String,
    /// In milliseconds since 1970.
    expires: u64,
}

/// By the id of the check.
type Results = BTreeMap<String, Saved>;

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

#[expect(
    clippy::disallowed_methods,
    reason = "the deadlines outlast the process"
)]
fn unix_millis() -> u64 {
    millis(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default(),
    )
}

impl Registry {
    /// Continues each TTL check with its saved result, for the time that this has left.
    pub(super) fn resume_results(&self, found: &Found) {
        let saved = found
            .records
            .get(RECORD)
            .and_then(|json| serde_json::from_slice(json).ok());
        let (saved, now): (Results, _) = (saved.unwrap_or_default(), unix_millis());
        let state = self.state();
        let all = state.entries.values().flat_map(|entry| &entry.checks);
        for (id, kept) in all.filter(|(_, kept)| kept.ttl().is_some()) {
            let saved = saved.get(id).filter(|saved| saved.expires > now);
            let Some((saved, status)) =
                saved.and_then(|saved| Some((saved, Status::named(&saved.status)?)))
            else {
                self.restart(id, kept, Outcome::new(Status::Critical, EXPIRED));
                continue;
            };
            self.restart(id, kept, Outcome::new(status, &*saved.output));
            self.checks
                .expire_within(id, Duration::from_millis(saved.expires - now));
        }
    }

    /// The unexpired results, and whether `saved` is too far behind them.
    fn results(&self, saved: &Results) -> (Results, bool) {
        let (state, now) = (self.state(), unix_millis());
        let (mut results, mut is_behind) = (Results::new(), false);
        for (id, kept) in state.entries.values().flat_map(|entry| &entry.checks) {
            let Some((outcome, rest)) = self.checks.unexpired(id) else {
                continue;
            };
            let (status, expires) = (
                outcome.status.name().to_owned(),
                now.saturating_add(millis(rest)),
            );
            is_behind |= saved.get(id).is_none_or(|saved| {
                let is_old = || {
                    saved.expires.saturating_sub(now) < millis(kept.ttl().unwrap_or_default()) / 2
                };
                saved.status != status
                    || saved.expires > expires.saturating_add(SLACK_MILLIS)
                    || (saved.expires.saturating_add(SLACK_MILLIS) < expires && is_old())
            });
            let output = outcome.output.to_string();
            results.insert(
                id.clone(),
                Saved {
                    status,
                    output,
                    expires,
                },
            );
        }
        // A check that is registered again must not inherit the result of a removed one.
        is_behind |= saved
            .iter()
            .any(|(id, saved)| saved.expires > now + SLACK_MILLIS && !results.contains_key(id));
        (results, is_behind)
    }

    /// Keeps the saved results current.
    pub(super) async fn save_results_forever(&self) {
        let mut saved = Results::new();
        loop {
            let (results, is_behind) = self.results(&saved);
            if is_behind {
                let json = to_json(&results);
                match in_background(&self.journal, move |journal| journal.put(RECORD, &json)).await
                {
                    Ok(()) => saved = results,
                    Err(_) => sleep(FAILURE_PAUSE).await,
                }
            }
            sleep(SAVE_PAUSE).await;
        }
    }

    /// Saves the results at a stop.
    pub(super) fn save_results(&self) -> Result<(), String> {
        match self.results(&Results::new()) {
            (results, true) => self.journal.put(RECORD, &to_json(&results)),
            _ => self.journal.remove(RECORD),
        }
    }
}
