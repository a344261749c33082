//! The sessions of a member, and how other tasks cancel their statements or end them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;

use flotilla_keyspace::series::{Series, Value};
use flotilla_sql::Cancel;
use flotilla_sql_types::{Error, Result, code};

use crate::slow::SlowStatements;
use crate::users::Login;

/// The error codes whose counters exist from the start, so that an alert sees their first increase.
const WATCHED_CODES: [&str; 5] = ["28P01", "40001", "40P01", "53300", "XX000"];

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = getrandom::fill(&mut bytes);
    filled.map_err(|error| Error::internal(format!("cannot generate random bytes: {error}")))?;
    Ok(bytes)
}

/// The part of a connection that other tasks reach.
pub(crate) struct Handle {
    /// That of the connection's task.
    pub(crate) waker: Waker,
    cancel: OnceLock<Arc<Cancel>>,
    ending: OnceLock<Error>,
}

impl Handle {
    pub(crate) fn new(waker: Waker) -> Self {
        Self {
            waker,
            cancel: OnceLock::new(),
            ending: OnceLock::new(),
        }
    }

    /// Connects the session, once it exists. Call [`Self::check`] before its first statement.
    pub(crate) fn attach(self: &Arc<Self>, cancel: Arc<Cancel>) {
        let handle = Arc::downgrade(self);
        cancel.on_end(Box::new(move |reason| {
            drop(handle.upgrade().map(|handle| handle.end(reason)))
        }));
        self.cancel.get_or_init(|| cancel);
    }

    /// Interrupts the running statement and ends the connection. Returns the first reason that was given, which the client receives.
    pub(crate) fn end(&self, reason: Error) -> Error {
        let reason = self.ending.get_or_init(|| reason).clone();
        if let Some(cancel) = self.cancel.get() {
            cancel.terminate();
        }
        self.waker.wake_by_ref();
        reason
    }

    pub(crate) fn blocks_others(&self) -> bool {
        self.cancel
            .get()
            .is_some_and(|cancel| cancel.blocks_others())
    }

    /// Fails once the connection has to end.
    pub(crate) fn check(&self) -> Result<()> {
        self.ending
            .get()
            .map_or(Ok(()), |reason| Err(reason.clone()))
    }
}

struct Entry {
    key: u64,
    login: Login,
    handle: Arc<Handle>,
}

/// The sessions by process id, and their metrics.
pub(crate) struct Registry {
    sessions_max: usize,
    sessions: Mutex<BTreeMap<i32, Entry>>,
    pub(crate) simple_statements: AtomicU64,
    pub(crate) extended_statements: AtomicU64,
    errors: Mutex<BTreeMap<&'static str, u64>>,
    pub(crate) slow: SlowStatements,
}

/// A session's place in the registry, until it is dropped.
pub(crate) struct Registration<'a> {
    registry: &'a Registry,
    /// The process id and the secret of a cancel request. Both are random, so members need not agree on them.
    pub(crate) key: u64,
}

pub(crate) fn process_id(key: u64) -> i32 {
    (key >> 32) as i32
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.registry.sessions).remove(&process_id(self.key));
    }
}

impl Registry {
    pub(crate) fn new(sessions_max: usize) -> Self {
        Self {
            sessions_max,
            sessions: Mutex::default(),
            simple_statements: AtomicU64::new(0),
            extended_statements: AtomicU64::new(0),
            errors: Mutex::new(WATCHED_CODES.map(|code| (code, 0)).into()),
            slow: SlowStatements::default(),
        }
    }

    pub(crate) fn register(&self, login: Login, handle: Arc<Handle>) -> Result<Registration<'_>> {
        // The process id is positive, with room above it for the search below.
        let mut key = (u64::from_be_bytes(random()?) >> 2) + (1 << 32);
        let mut sessions = lock(&self.sessions);
        if sessions.len() >= self.sessions_max {
            let hint = format!(
                "This member allows {} sessions; see --max-sql-sessions.",
                self.sessions_max
            );
            return Err(Error::new(
                code::TOO_MANY_CONNECTIONS,
                "sorry, too many clients already",
            )
            .hint(hint));
        }
        while sessions.contains_key(&process_id(key)) {
            key += 1 << 32;
        }
        sessions.insert(process_id(key), Entry { key, login, handle });
        Ok(Registration {
            registry: self,
            key,
        })
    }

    /// Cancels the statement of the session with this key. False if there is no such session here.
    pub(crate) fn cancel(&self, key: u64) -> bool {
        let sessions = lock(&self.sessions);
        let entry = sessions
            .get(&process_id(key))
            .filter(|entry| entry.key == key);
        let cancel = entry.and_then(|entry| entry.handle.cancel.get());
        cancel.inspect(|cancel| cancel.cancel()).is_some()
    }

    /// Ends the sessions whose login `check` refuses.
    pub(crate) fn end_refused(&self, check: impl Fn(&Login) -> Result<()>) {
        for entry in lock(&self.sessions).values() {
            if let Err(reason) = check(&entry.login) {
                entry.handle.end(reason);
            }
        }
    }

    pub(crate) fn count_error(&self, error: &Error) {
        *lock(&self.errors).entry(error.code).or_default() += 1;
    }

    pub(crate) fn series(&self) -> Vec<Series> {
        let statements = vec![
            ("simple", self.simple_statements.load(Ordering::Relaxed)),
            ("extended", self.extended_statements.load(Ordering::Relaxed)),
        ];
        let errors = lock(&self.errors).clone().into_iter().collect();
        vec![
            Series {
                name: "flotilla_sql_sessions",
                help: "Open SQL sessions.",
                value: Value::Gauge(lock(&self.sessions).len() as i64),
            },
            Series {
                name: "flotilla_sql_sessions_max",
                help: "The limit of SQL sessions.",
                value: Value::Gauge(self.sessions_max as i64),
            },
            Series {
                name: "flotilla_sql_statements_total",
                help: "SQL statements that completed, by query protocol.",
                value: Value::Counters("protocol", statements),
            },
            Series {
                name: "flotilla_sql_errors_total",
                help: "Errors of SQL sessions and logins, by SQLSTATE.",
                value: Value::Counters("code", errors),
            },
        ]
    }
}
