//! Tells those that follow the health of a member, a line of JSON each second: encoded once, whoever reads it. While nobody follows,
//! only the plots are kept.
//!
//! The first line for a follower has everything. Each later one has the fields that changed, the new events, and the next point of the
//! plots.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::SystemTime;

use bytes::Bytes;
use flotilla_consul::Warnings;
use serde_json::{Map, Value};
use tokio::sync::mpsc::{Sender, channel};
use tokio_stream::wrappers::ReceiverStream;

use super::json::{self, Fields};
use super::plots::Plots;
use super::watchdog::Watchdog;
use crate::exposure::Exposure;
use flotilla_etcd::server::{HealthSource, Lines};
use flotilla_node::health::{Health, Monitor, RULES};

/// More than so many at a time are refused.
const FOLLOWERS_MAX: usize = 256;
/// Lines that wait for a follower; one that reads no more is let go.
const WAITING_MAX: usize = 16;
/// Events in the first line.
const EVENTS_TOLD: usize = 200;

/// What was told last.
#[derive(Default)]
struct State {
    plots: Plots,
    fields: Fields,
    /// Events that were told.
    events: u64,
    /// About Consul's configuration files, if the member serves Consul's clients.
    warnings: Option<Warnings>,
    /// Weak, because it refers to the node's keyspaces.
    exposure: Weak<Exposure>,
    /// The first line for those that come before the next look.
    first: Option<Bytes>,
    followers: Vec<Sender<Bytes>>,
    is_closed: bool,
}

/// The source of the pages. The metrics hold it, which the monitor asks: the node alone holds that.
pub(crate) struct Live {
    monitor: Weak<Monitor>,
    watchdog: Watchdog,
    state: Mutex<State>,
}

fn line(fields: Fields) -> Bytes {
    let mut line = Value::Object(fields).to_string();
    line.push('\n');
    line.into()
}

impl Live {
    pub(super) fn new(monitor: &Arc<Monitor>, watchdog: Watchdog) -> Self {
        Self {
            monitor: Arc::downgrade(monitor),
            watchdog,
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells what a look has found.
    pub(super) fn tell(&self, health: &Health) {
        // So that the first request for `/livez` already finds a stall.
        self.watchdog.poll();
        // Authentication can be enabled at any time.
        if let Some(exposure) = self.exposure() {
            exposure.log();
        }
        let mut state = self.state();
        let (point, minute) = state.plots.note(health);
        state.first = None;
        state.followers.retain(|follower| !follower.is_closed());
        if state.followers.is_empty() {
            return;
        }
        let fields = json::fields(health);
        let is_new = |(name, value): &(&String, &Value)| state.fields.get(*name) != Some(*value);
        let changed = fields.iter().filter(is_new);
        let mut told: Map<_, _> = changed
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let Some(monitor) = self.monitor.upgrade() else {
            return;
        };
        let (count, events) = monitor.events_after(state.events);
        if !events.is_empty() {
            told.insert(
                "events".to_owned(),
                events.iter().map(json::event).collect(),
            );
        }
        told.insert("point".to_owned(), point.json());
        told.extend(minute.map(|minute| ("minute".to_owned(), minute.json())));
        (state.fields, state.events) = (fields, count);
        let line = line(told);
        state
            .followers
            .retain(|follower| follower.try_send(line.clone()).is_ok());
    }

    /// Adds the warnings about this member's configuration to `/health?detail`.
    pub(crate) fn show_warnings(&self, warnings: Warnings) {
        self.state().warnings = Some(warnings);
    }

    /// Adds the open listeners to `/health?detail`.
    pub(crate) fn show_exposure(&self, exposure: &Arc<Exposure>) {
        self.state().exposure = Arc::downgrade(exposure);
    }

    fn exposure(&self) -> Option<Arc<Exposure>> {
        self.state().exposure.upgrade()
    }

    /// Lets all followers go, and takes no more.
    pub(crate) fn close(&self) {
        let mut state = self.state();
        state.is_closed = true;
        state.followers.clear();
    }
}

impl HealthSource for Live {
    fn stall(&self) -> Option<String> {
        self.watchdog.poll()
    }

    fn detail(&self) -> Bytes {
        let fields = self
            .monitor
            .upgrade()
            .map(|monitor| json::fields(&monitor.health()));
        let mut fields = fields.unwrap_or_default();
        if let Some(warnings) = &self.state().warnings {
            fields.insert("configuration_warnings".to_owned(), warnings.get().into());
        }
        if let Some(exposure) = self.exposure() {
            fields.insert("open_listeners".to_owned(), exposure.open().into());
        }
        Value::Object(fields).to_string().into()
    }

    fn events(&self) -> Bytes {
        let monitor = self.monitor.upgrade();
        let events = monitor.map(|monitor| monitor.events(SystemTime::UNIX_EPOCH));
        let events = events.unwrap_or_default();
        let lines = events
            .iter()
            .map(|event| format!("{}\n", json::event(event)));
        lines.collect::<String>().into()
    }

    fn follow(&self) -> Option<Lines> {
        // Before the lock, which a look takes.
        let monitor = self.monitor.upgrade()?;
        let health = monitor.health();
        let mut state = self.state();
        if state.is_closed || state.followers.len() >= FOLLOWERS_MAX {
            return None;
        }
        if state.followers.is_empty() {
            state.fields = json::fields(&health);
            state.events = monitor.events_after(u64::MAX).0;
        }
        let first = state.first.clone().unwrap_or_else(|| {
            let mut all = state.fields.clone();
            let mut events = monitor.events(SystemTime::UNIX_EPOCH);
            // The next line has those that came since the last one.
            let (_, new) = monitor.events_after(state.events);
            events.retain(|event| !new.contains(event));
            let known = events.len().saturating_sub(EVENTS_TOLD);
            all.insert(
                "events".to_owned(),
                events[known..].iter().map(json::event).collect(),
            );
            all.insert("plots".to_owned(), state.plots.json());
            line(all)
        });
        state.first = Some(first.clone());
        let (follower, lines) = channel(WAITING_MAX);
        // It is new and has room.
        let _ = follower.try_send(first);
        state.followers.push(follower);
        Some(Box::pin(ReceiverStream::new(lines)))
    }

    fn alerts(&self) -> Vec<(&'static str, &'static str, bool)> {
        let Some(monitor) = self.monitor.upgrade() else {
            return Vec::new();
        };
        let health = monitor.health();
        let is_active = |name: &str, level: &str| {
            let mut active = health.active_alerts.iter();
            active.any(|alert| alert.name == name && alert.severity.name() == level)
        };
        let all = RULES.iter().flat_map(|rule| {
            let levels = rule.grades.iter().map(|grade| grade.severity.name());
            levels.map(move |level| (rule.name, level))
        });
        all.map(|(name, level)| (name, level, is_active(name, level)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn line_is_one_object_with_its_end() {
        let fields = match json!({"text": "two\nlines"}) {
            Value::Object(fields) => fields,
            _ => unreachable!("it is an object"),
        };
        assert_eq!(line(fields), "{\"text\":\"two\\nlines\"}\n");
    }
}
