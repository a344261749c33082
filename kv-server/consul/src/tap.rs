//! Log lines of this process for clients that follow them.
//!
//! A process has one subscriber for what it logs, and so one tap. It costs nothing while nobody follows: its filter is shut then.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::reload;

/// Lines that wait for one client at most.
const LINES_MAX: usize = 512;
/// Clients that follow at a time at most.
const FOLLOWERS_MAX: usize = 16;
/// The crates whose lines are told. What carries the lines to a client must not make new ones.
const TOLD: [&str; 6] = [
    "flotilla",
    "flotilla_consul",
    "flotilla_keyspace",
    "flotilla_node",
    "multiraft",
    "raft_log",
];

type Open = Box<dyn Fn(Targets) + Send + Sync>;

/// Lets the lines of some targets through.
static FILTER: OnceLock<Open> = OnceLock::new();
static FOLLOWERS: Mutex<Followers> = Mutex::new(Followers {
    next: 0,
    all: BTreeMap::new(),
});

struct Followers {
    next: u64,
    all: BTreeMap<u64, Follower>,
}

struct Follower {
    /// The server that the client asked.
    server: usize,
    level: Level,
    is_json: bool,
    lines: mpsc::Sender<Bytes>,
    /// Lines that found no room since the last one that did.
    lost: u64,
}

/// No call leaves them half changed.
fn followers() -> MutexGuard<'static, Followers> {
    FOLLOWERS.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Followers {
    /// Opens the filter as far as somebody wants.
    fn adjust(&self) {
        let levels = self.all.values().map(|follower| follower.level);
        let targets = match levels.max() {
            Some(level) => Targets::new().with_targets(TOLD.map(|target| (target, level))),
            None => Targets::new(),
        };
        if let Some(open) = FILTER.get() {
            open(targets);
        }
    }
}

/// Gives log lines to the clients of `/v1/agent/monitor`. To be added to the subscriber of the process; without it there are no lines.
pub fn layer<S>() -> impl Layer<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let (filter, handle) = reload::Layer::new(Targets::new());
    let open: Open = Box::new(move |targets| {
        // It fails only once the subscriber is gone.
        let _ = handle.reload(targets);
    });
    let _ = FILTER.set(open);
    Tap.with_filter(filter)
}

/// A client that follows. It ends with the value.
pub(crate) struct Following {
    id: u64,
    pub(crate) lines: mpsc::Receiver<Bytes>,
}

/// Follows lines from a level on. None if too many follow already.
pub(crate) fn follow(server: usize, level: Level, is_json: bool) -> Option<Following> {
    let (sender, lines) = mpsc::channel(LINES_MAX);
    let mut followers = followers();
    if followers.all.len() >= FOLLOWERS_MAX {
        return None;
    }
    let mut follower = Follower {
        server,
        level,
        is_json,
        lines: sender,
        lost: 0,
    };
    let text = format!(
        "streaming log lines at level {} and above",
        word(level).to_lowercase()
    );
    follower.tell(&Line::own(Level::INFO, text));
    let id = followers.next;
    followers.next += 1;
    followers.all.insert(id, follower);
    followers.adjust();
    Some(Following { id, lines })
}

impl Drop for Following {
    fn drop(&mut self) {
        let mut followers = followers();
        if followers.all.remove(&self.id).is_some() {
            followers.adjust();
        }
    }
}

/// Ends the streams of a server, which stops.
pub(crate) fn close(server: usize) {
    let mut followers = followers();
    followers
        .all
        .retain(|_, follower| follower.server != server);
    followers.adjust();
}

/// The time as RFC 3339 has it, in UTC.
pub(crate) fn now() -> String {
    let mut text = String::new();
    // It fails only if the text does, which has no bound.
    let _ = SystemTime.format_time(&mut Writer::new(&mut text));
    text
}

/// As in Consul's log.
fn word(level: Level) -> &'static str {
    match level {
        Level::TRACE => "TRACE",
        Level::DEBUG => "DEBUG",
        Level::INFO => "INFO",
        Level::WARN => "WARN",
        Level::ERROR => "ERROR",
    }
}

struct Line {
    level: Level,
    time: String,
    target: &'static str,
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Line {
    fn own(level: Level, message: String) -> Self {
        Self {
            level,
            time: now(),
            target: "flotilla",
            message,
            fields: Vec::new(),
        }
    }

    /// As Consul's: `2026-01-01T00:00:00Z [INFO]  agent: message: field=value`.
    fn text(&self) -> Bytes {
        let level = format!("[{}]", word(self.level));
        let mut text = format!("{} {level:<7} {}: {}", self.time, self.target, self.message);
        for (at, (name, value)) in self.fields.iter().enumerate() {
            let before = if at == 0 { ":" } else { "" };
            let _ = write!(text, "{before} {name}={value}");
        }
        // A line for each, whatever a message holds.
        let mut text = text.replace(['\n', '\r'], " ");
        text.push('\n');
        text.into()
    }

    fn json(&self) -> Bytes {
        let level = word(self.level).to_lowercase();
        let named = [
            ("@level", &level),
            ("@message", &self.message),
            ("@module", &self.target.to_owned()),
            ("@timestamp", &self.time),
        ];
        let named = named.map(|(name, text)| (name.to_owned(), Value::from(text.as_str())));
        let mut fields = Map::new();
        fields.extend(named);
        let own = self.fields.iter();
        fields.extend(own.map(|(name, value)| ((*name).to_owned(), Value::from(value.as_str()))));
        let mut text = Value::Object(fields).to_string();
        text.push('\n');
        text.into()
    }
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            value.clone_into(&mut self.message);
        } else {
            self.fields.push((field.name(), value.to_owned()));
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

impl Follower {
    /// Never waits: who logs has other work.
    fn tell(&mut self, line: &Line) {
        if self.lost > 0 {
            let text = format!(
                "{} lines were dropped here: the client read them too slowly",
                self.lost
            );
            let notice = self.form(&Line::own(Level::WARN, text));
            if self.lines.try_send(notice).is_err() {
                self.lost += 1;
                return;
            }
            self.lost = 0;
        }
        if self.lines.try_send(self.form(line)).is_err() {
            self.lost += 1;
        }
    }

    fn form(&self, line: &Line) -> Bytes {
        if self.is_json {
            line.json()
        } else {
            line.text()
        }
    }
}

struct Tap;

impl<S: Subscriber> Layer<S> for Tap {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let mut line = Line::own(*metadata.level(), String::new());
        line.target = metadata.target();
        event.record(&mut line);
        for follower in followers().all.values_mut() {
            if line.level <= follower.level {
                follower.tell(&line);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    fn next(following: &mut Following) -> String {
        let line = following.lines.try_recv().unwrap();
        String::from_utf8(line.to_vec()).unwrap()
    }

    /// One test: the tap is that of the process.
    #[test]
    fn lines_are_told_from_a_level_on_and_lost_ones_are_counted() {
        let subscriber = tracing_subscriber::registry().with(layer());
        let _logs = tracing::subscriber::set_default(subscriber);
        tracing::info!(target: "flotilla", "nobody follows");
        let mut plain = follow(1, Level::INFO, false).unwrap();
        let mut json = follow(1, Level::DEBUG, true).unwrap();
        assert!(next(&mut plain).contains("[INFO]  flotilla: streaming log lines"));
        assert!(next(&mut json).contains(r#""@level":"info""#));
        tracing::debug!(target: "flotilla", "a");
        tracing::warn!(target: "hyper", "not told");
        tracing::warn!(target: "flotilla", n = 5, "b\nc");
        assert!(next(&mut plain).ends_with("[WARN]  flotilla: b c: n=5\n"));
        let told: Value = serde_json::from_str(&next(&mut json)).unwrap();
        assert_eq!(
            (&told["@message"], &told["@level"]),
            (&"a".into(), &"debug".into())
        );
        let told: Value = serde_json::from_str(&next(&mut json)).unwrap();
        assert_eq!(
            (&told["@message"], &told["n"]),
            (&"b\nc".into(), &"5".into())
        );

        for _ in 0..LINES_MAX + 7 {
            tracing::info!(target: "flotilla", "many");
        }
        for _ in 0..LINES_MAX {
            assert!(next(&mut plain).ends_with("many\n"));
        }
        tracing::info!(target: "flotilla", "after");
        assert!(next(&mut plain).contains("[WARN]  flotilla: 7 lines were dropped here"));
        assert!(next(&mut plain).ends_with("after\n"));

        close(2);
        assert_eq!(
            plain.lines.try_recv(),
            Err(mpsc::error::TryRecvError::Empty)
        );
        close(1);
        assert_eq!(
            plain.lines.try_recv(),
            Err(mpsc::error::TryRecvError::Disconnected)
        );
        let many: Vec<_> = (0..FOLLOWERS_MAX)
            .map(|_| follow(1, Level::INFO, false))
            .collect();
        assert!(many.iter().all(Option::is_some) && follow(1, Level::INFO, false).is_none());
        drop(many);
        assert!(follow(1, Level::INFO, false).is_some());
    }
}
