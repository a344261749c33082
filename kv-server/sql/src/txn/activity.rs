//! The activity of sessions, for `pg_stat_activity`, `pg_cancel_backend` and `pg_terminate_backend`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flotilla_sql_types::{Error, Result, Value, code};

use super::cancel::Cancel;
use super::context::{Context, Severity};
use super::listed_sessions::Listed;
use super::settings::Settings;
use crate::schema::system::{Rows, row};

/// The part of a session that other sessions see.
pub(crate) struct Activity {
    connection: flotilla_sql_store::ConnectionId,
    process_id: i32,
    user: String,
    database: String,
    start_us: i64,
    cancel: Arc<Cancel>,
    current: Mutex<Current>,
    locks: Arc<super::listed_locks::ListedLocks>,
}

#[derive(Clone, Default)]
struct Current {
    state: &'static str,
    query: Option<Arc<str>>,
    settings: Option<Arc<Settings>>,
    statement_us: i64,
    transaction_us: i64,
}

impl Activity {
    pub(super) fn list(&self) -> Listed {
        let current = self.current().clone();
        let exported = self.locks.lists().exported.iter().copied().collect();
        Listed {
            connection: self.connection,
            process_id: self.process_id,
            start_us: self.start_us,
            transaction_us: current.transaction_us,
            statement_us: current.statement_us,
            user: self.user.clone(),
            database: self.database.clone(),
            application: current
                .settings
                .as_deref()
                .map_or("", Settings::application_name)
                .to_owned(),
            state: current.state.to_owned(),
            query: current.query.as_deref().unwrap_or("").to_owned(),
            locks: self.locks.list(),
            exported,
        }
    }

    /// Cancels the statement or ends the session, if this is the one with that connection and process id.
    pub(super) fn signal(&self, connection: u64, process_id: i32, ends: bool) -> bool {
        match ends {
            _ if (connection, process_id) != (self.connection.1, self.process_id) => return false,
            true => self.cancel.end_session(),
            false => self.cancel.cancel(),
        }
        true
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Context {
    /// Lists the session for as long as the result lives.
    pub(crate) fn publish(&self) -> Arc<Activity> {
        let (user, database, cancel) = (
            self.user.clone(),
            self.database_name.clone(),
            self.cancel.clone(),
        );
        let current = Mutex::new(Current {
            state: "idle",
            settings: Some(self.settings().clone()),
            ..Current::default()
        });
        let activity = Arc::new(Activity {
            connection: self.connection.id(),
            process_id: self.process_id,
            user,
            database,
            start_us: self.types.host.now_us(),
            cancel,
            current,
            locks: self.listed_locks.clone(),
        });
        let mut caches = self.shared.caches();
        caches.sessions.retain(|session| session.strong_count() > 0);
        caches.sessions.push(Arc::downgrade(&activity));
        activity
    }

    /// The text of the statement that the client has sent.
    pub(crate) fn current_query(&self) -> Option<Arc<str>> {
        let own = self
            .shared
            .caches()
            .sessions
            .iter()
            .filter_map(std::sync::Weak::upgrade)
            .find(|it| Arc::ptr_eq(&it.cancel, &self.cancel))?;
        own.current().query.clone()
    }

    /// Updates the session's entry. `query` is given when a statement starts.
    pub(crate) fn report(
        &self,
        activity: &Activity,
        state: &'static str,
        query: Option<&Arc<str>>,
    ) {
        let mut current = activity.current();
        (current.state, current.statement_us) = (state, self.types.statement_us);
        current.transaction_us = if state == "idle" {
            0
        } else if self.is_in_block {
            self.types.transaction_us
        } else {
            self.types.statement_us
        };
        if query.is_some() {
            current.query = query.cloned();
        } else if current
            .settings
            .as_ref()
            .is_none_or(|known| !Arc::ptr_eq(known, self.settings()))
        {
            current.settings = Some(self.settings().clone());
        }
    }

    /// The number of sessions that all members have in a database now. With `ends` it also tells them to end.
    pub(crate) async fn sessions_in(&mut self, database: &str, ends: bool) -> Result<usize> {
        let mut sessions = self.current_sessions().await?;
        sessions.retain(|session| session.database == database);
        if ends {
            (sessions.iter()).try_for_each(|session| self.check_may_signal(session))?;
            for session in &sessions {
                self.send_signal(session, true).await?;
            }
        }
        Ok(sessions.len())
    }

    fn check_may_signal(&self, session: &Listed) -> Result<()> {
        match self.may_signal(&session.user) {
            true => Ok(()),
            false => Err(Error::new(
                code::INSUFFICIENT_PRIVILEGE,
                "must be a member of the session's role, or of pg_signal_backend",
            )),
        }
    }

    /// The number of this member's sessions of a user.
    pub(super) fn sessions_of(&self, user: &str) -> usize {
        self.shared
            .sessions()
            .iter()
            .filter(|session| session.user == user)
            .count()
    }

    /// A user sees the locks in the databases that it may read.
    pub(super) async fn list_locks(&mut self, rows: &mut Rows) -> Result<()> {
        for session in self.all_sessions().await? {
            if self.may_inspect(&session.database) {
                session.describe_locks(super::system::database_oid(&session.database), rows)?;
            }
        }
        Ok(())
    }

    /// A role sees only the sessions that it may watch.
    pub(super) async fn list_sessions(&mut self, rows: &mut Rows) -> Result<()> {
        for session in self
            .all_sessions()
            .await?
            .iter()
            .filter(|other| self.may_watch(&other.user))
        {
            let wait = session
                .awaited()
                .map(|target| ("Lock", target.kind()))
                .or((session.state != "active").then_some(("Client", "ClientRead")));
            let time = |micros: i64| (micros != 0).then_some(Value::Timestamp(micros));
            row!(
                rows,
                pg_stat_activity,
                datid = super::system::database_oid(&session.database),
                datname = &session.database,
                pid = session.process_id,
                leader_pid = Value::Null,
                usename = &session.user,
                usesysid = self.catalog.role(&session.user).ok(),
                application_name = &session.application,
                wait_event_type = wait.map(|wait| wait.0),
                wait_event = wait.map(|wait| wait.1),
                backend_start = time(session.start_us),
                xact_start = time(session.transaction_us),
                query_start = time(session.statement_us),
                state = &session.state,
                query = &session.query,
                backend_type = "client backend"
            );
        }
        Ok(())
    }

    /// Cancels the statement of a session, or ends the session. False if there is none with this process id.
    pub(super) async fn signal(&mut self, process_id: i64, terminates: bool) -> Result<bool> {
        let Some(session) = self
            .all_sessions()
            .await?
            .into_iter()
            .find(|session| i64::from(session.process_id) == process_id)
        else {
            self.notice(
                Severity::Warning,
                code::WARNING,
                format!("PID {process_id} is not a PostgreSQL backend process"),
            );
            return Ok(false);
        };
        self.check_may_signal(&session)?;
        self.send_signal(&session, terminates).await
    }
}
