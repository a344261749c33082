//! SQL in the dialect of PostgreSQL, without a server and without a runtime. [`Db::sql`] opens a [`Session`].

mod values;

use std::collections::VecDeque;
use std::error::Error as _;
use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_sql::{Access, Engine, Limits, Startup, Status};
use flotilla_sql_store::Event;
use flotilla_sql_syntax::ast::StatementKind;
use flotilla_sql_types::{self as types, code};
use multiraft::Proposer;

use crate::ranged::ranges;
use crate::shared::Shared;
use crate::wait::{block_on, block_within};
use crate::{Db, Error, ErrorKind, Result};
use values::Collector;
pub use values::{ColumnIndex, FromSql, Row, ToSql, Value};

/// Notifications that may wait for the program.
const NOTIFICATIONS_MAX: usize = 10_000;

/// Runs work that may recurse as deeply as SQL's limits allow. If the thread has too little stack left, the work gets one of its own.
fn with_stack<T>(work: impl FnOnce() -> T) -> T {
    // A little less than a new thread has, or in an unoptimised build the main thread, so that those need no other.
    match cfg!(debug_assertions) {
        true => stacker::maybe_grow(7680 << 10, 16 << 20, work),
        false => stacker::maybe_grow(1792 << 10, 4 << 20, work),
    }
}

/// A connection to one SQL database, with its own transaction, settings and locks. Its methods block.
///
/// Outside `BEGIN` each call is a transaction, which is on disk when the call returns. Dropping the session rolls back an open
/// transaction. The session keeps the directory open.
pub struct Session {
    /// The reason, once the session has ended.
    inner: types::Result<flotilla_sql::Session>,
    notifications: VecDeque<Notification>,
    /// The column names of the last result, which the next one often shares.
    columns: Arc<[String]>,
    proposer: Proposer<KvStateMachine>,
    _engine: Arc<Engine>,
    /// The last to go.
    shared: Arc<Shared>,
}

/// A message of `NOTIFY`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Notification {
    /// The channel.
    pub channel: String,
    /// The payload; empty if there is none.
    pub payload: String,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.end("it was dropped");
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Db {
    /// Opens a session in an SQL database, and creates the database if there is none of that name. From the first one on, versions
    /// without SQL refuse the directory. [`Db::backup`] does not hold its tables.
    ///
    /// ```
    /// # let db = flotilla::Db::temporary()?;
    /// let mut sql = db.sql("app")?;
    /// sql.execute("CREATE TABLE boats (id serial PRIMARY KEY, name text)", &[])?;
    /// sql.execute("INSERT INTO boats (name) VALUES ($1)", &[&"Hispaniola"])?;
    /// let rows = sql.query("SELECT name FROM boats WHERE id = $1", &[&1])?;
    /// assert_eq!(rows[0].get::<String>("name")?, "Hispaniola");
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a name that a database cannot have, and [`ErrorKind::Missing`] if the directory is open read-only and
    /// lacks the database.
    pub fn sql(&self, database: &str) -> Result<Session> {
        let shared = with_stack(|| self.with_ranges())?;
        let engine = engine(&shared)?;
        let startup = Startup {
            user: "root",
            database,
            process_id: (engine.store().random() >> 34) as i32 + 1,
            access: if shared.is_read_only {
                Access::Read
            } else {
                Access::Root
            },
            settings: &[],
        };
        let connected = with_stack(|| {
            block_on(async {
                if !shared.is_read_only {
                    engine.ensure_database(database).await?;
                }
                engine.connect(startup).await
            })
        });
        Ok(Session {
            inner: Ok(connected.map_err(|error| explain(&shared, error))?),
            notifications: VecDeque::new(),
            columns: Arc::default(),
            proposer: shared.with_node(|node| Ok(node.proposer()))?,
            _engine: engine,
            shared,
        })
    }
}

fn engine(shared: &Shared) -> Result<Arc<Engine>> {
    let store = ranges(shared)?.sql_store();
    let mut known = shared.sql.lock().unwrap_or_else(PoisonError::into_inner);
    let engine = known.upgrade().unwrap_or_else(|| {
        let directory = if shared.is_in_memory {
            std::env::temp_dir()
        } else {
            shared.dir.clone()
        };
        Arc::new(Engine::spilling(
            store,
            Limits::within(shared.memory, flotilla_node::memory_limit()),
            Box::new(move || Ok(Box::new(tempfile::tempfile_in(&directory)?))),
        ))
    });
    *known = Arc::downgrade(&engine);
    Ok(engine)
}

impl Error {
    /// PostgreSQL's error code (SQLSTATE), such as `23505` for a duplicate key, if SQL reported this error.
    #[must_use]
    pub fn sql_state(&self) -> Option<&'static str> {
        Some(self.source()?.downcast_ref::<types::Error>()?.code)
    }
}

fn explain(shared: &Shared, error: types::Error) -> Error {
    let kind = match (error.code, shared.check()) {
        (code::STATEMENT_COMPLETION_UNKNOWN, _) => ErrorKind::OutcomeUnknown,
        (_, Err(ended)) => return ended,
        (code::SERIALIZATION_FAILURE | code::DEADLOCK_DETECTED, _) => ErrorKind::Conflict,
        (code::LOCK_NOT_AVAILABLE, _) => ErrorKind::Busy,
        (code::CANNOT_CONNECT_NOW, _) => ErrorKind::NoLeader,
        (code::DISK_FULL, _) => ErrorKind::NoSpace,
        (code::PROGRAM_LIMIT_EXCEEDED | code::OUT_OF_MEMORY, _) => ErrorKind::TooLarge,
        (code::INVALID_CATALOG_NAME, _) => ErrorKind::Missing,
        (code::SNAPSHOT_TOO_OLD, _) => ErrorKind::Compacted,
        (code::DATA_CORRUPTED, _) => ErrorKind::Damaged,
        (code::ADMIN_SHUTDOWN, _) => ErrorKind::Closed,
        (code::INSUFFICIENT_PRIVILEGE, _) => match shared.check_writable() {
            Err(read_only) => return read_only,
            Ok(()) => ErrorKind::Invalid,
        },
        _ => ErrorKind::Invalid,
    };
    Error::caused(kind, error)
}

impl Session {
    /// Runs one statement with the parameters `$1`, `$2` and so on. Returns the number of rows that it changed or returned.
    ///
    /// # Errors
    /// [`Error::sql_state`] has PostgreSQL's code. After [`ErrorKind::Conflict`], roll back and run the transaction again. After any error
    /// within `BEGIN`, statements fail until `ROLLBACK`; `COMMIT` rolls back and fails too.
    pub fn execute(&mut self, statement: &str, parameters: &[&dyn ToSql]) -> Result<u64> {
        let mut results = Collector::new(false);
        self.run(statement, Some(parameters), &mut results)?;
        Ok(results.count)
    }

    /// As [`Self::execute`], and returns all rows. To read more than fits in memory, use `DECLARE CURSOR` and `FETCH`.
    ///
    /// # Errors
    /// As for [`Self::execute`].
    pub fn query(&mut self, statement: &str, parameters: &[&dyn ToSql]) -> Result<Vec<Row>> {
        let mut results = Collector::new(true);
        results.columns = std::mem::take(&mut self.columns);
        self.run(statement, Some(parameters), &mut results)?;
        self.columns = results.columns;
        Ok(results.rows.unwrap_or_default())
    }

    /// Runs statements that are separated by semicolons, as one transaction unless they contain `BEGIN` or `COMMIT`.
    ///
    /// # Errors
    /// That of the first statement that fails. The script may have committed earlier transactions.
    pub fn execute_script(&mut self, statements: &str) -> Result<()> {
        let mut results = Collector::new(false);
        let outcome = self.run(statements, None, &mut results);
        outcome.map_err(|error| match results.has_committed {
            true => error.after("an earlier COMMIT of the script took effect"),
            false => error,
        })
    }

    /// The next notification on the channels of `LISTEN`, or `None` if there is none within `timeout`.
    ///
    /// # Errors
    /// [`ErrorKind::Closed`] if notifications may have been lost. The session has ended then; open another.
    pub fn next_notification(&mut self, timeout: Duration) -> Result<Option<Notification>> {
        let arrival = poll_fn(|task| {
            self.collect_events(task);
            match self.notifications.is_empty() && self.inner.is_ok() {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        });
        block_within(arrival, timeout);
        self.shared.check()?;
        match (self.notifications.pop_front(), &self.inner) {
            (None, Err(reason)) => Err(explain(&self.shared, reason.clone())),
            (next, _) => Ok(next),
        }
    }

    fn collect_events(&mut self, task: &mut Context<'_>) {
        while let Ok(session) = &self.inner
            && session.takes_events()
            && let Poll::Ready(event) = session.poll_event(task)
        {
            let reason = match event {
                Event::Notification(one) if self.notifications.len() < NOTIFICATIONS_MAX => {
                    let (channel, payload) = (one.channel, one.payload);
                    self.notifications
                        .push_back(Notification { channel, payload });
                    continue;
                }
                Event::Notification(_) => {
                    format!("{NOTIFICATIONS_MAX} notifications were not read")
                }
                Event::Lost(reason) => reason,
            };
            self.end(&reason);
        }
    }

    /// Dropping a plan is as deep a recursion as running it.
    fn end(&mut self, reason: &str) {
        let text = format!("the session has ended: {reason}");
        with_stack(|| self.inner = Err(types::Error::new(code::ADMIN_SHUTDOWN, text)));
    }

    /// Without parameters, `text` is a script.
    fn run(
        &mut self,
        text: &str,
        parameters: Option<&[&dyn ToSql]>,
        results: &mut Collector,
    ) -> Result<()> {
        self.shared.check()?;
        self.collect_events(&mut Context::from_waker(Waker::noop()));
        let outcome = with_stack(|| {
            self.proposer.block_on(async {
                let session = self.inner.as_mut().map_err(|reason| reason.clone())?;
                // The server reports this case only in the command tag, which a caller here does not see.
                if matches!(session.status(), Status::Failed) && starts_with_commit(text) {
                    session.simple("ROLLBACK", results).await?;
                    let text =
                        "the transaction was rolled back, because one of its statements failed";
                    return Err(types::Error::new(code::IN_FAILED_SQL_TRANSACTION, text));
                }
                let outcome = match parameters {
                    Some(parameters) => run_one(session, text, parameters, results).await,
                    None => session.simple(text, results).await,
                };
                if outcome.is_err() {
                    session.fail().await;
                }
                outcome
            })
        });
        outcome.map_err(|error| explain(&self.shared, error))
    }
}

fn starts_with_commit(text: &str) -> bool {
    let statements = flotilla_sql_syntax::parse(text, || false).unwrap_or_default();
    (statements.first()).is_some_and(|first| matches!(first.kind, StatementKind::Commit { .. }))
}

async fn run_one(
    session: &mut flotilla_sql::Session,
    text: &str,
    parameters: &[&dyn ToSql],
    results: &mut Collector,
) -> types::Result<()> {
    session.parse("", text, &[]).await?;
    let values = values::bind(
        parameters,
        &session.statement("")?.parameters,
        session.context(),
    )?;
    session.bind("", "", values)?;
    session.execute("", 0, true, results).await?;
    session.sync(results).await
}
