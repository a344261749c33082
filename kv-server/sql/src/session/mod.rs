//! Sessions: the calls of the simple and the extended query protocol, without their encoding.
//!
//! Each public `async fn` awaits a boxed future, so that its callers do not compile the executor again.

mod block;
mod call;
mod commands;
mod cursors;
mod early;
mod engine;
mod explain;
mod lookups;
mod nested;
mod portal;
mod prepared;
mod recent;
mod routine;
mod run;
mod view;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use flotilla_sql_store::{Connection, Event, Pending};
use flotilla_sql_syntax::ast::StatementKind;
use flotilla_sql_types::{self as types, Error, Result, Type, Value, code};

pub use engine::{Engine, Startup};
pub use prepared::Description;
use recent::Recent;

use self::block::Block;
use self::portal::{Portal, PortalState, add_portal, end_portals, find_portal, state};
use self::prepared::{Prepared, parse_statements};
use crate::client::{Client, Column};
use crate::txn::settings::{REPORTED, Settings};
use crate::txn::{Access, Activity, Cancel, Context, Savepoint, Severity};

/// The most prepared statements of one session, and the most bytes of their texts.
const STATEMENTS_MAX: usize = 10_000;
const STATEMENTS_BYTES_MAX: usize = 64 << 20;

/// The state of a session's transaction, as `ReadyForQuery` reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// No transaction block is open.
    Idle,
    /// A block is open.
    InTransaction,
    /// A statement of the open block has failed.
    Failed,
}

/// The outcome of [`Session::execute`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The statement has completed, and the client has its tag.
    Complete,
    /// The row limit was reached.
    Suspended,
}

/// The SQL state of one client. Dropping it rolls its transaction back and releases its locks.
///
/// After any error the caller must call [`Self::fail`]. It must not drop a future of this type and then use the session: [`Cancel`]
/// ends a statement.
pub struct Session {
    activity: Arc<Activity>,
    cx: Context,
    block: Block,
    savepoints: Vec<(String, Savepoint)>,
    statements: BTreeMap<String, Arc<Prepared>>,
    /// The length of the texts of the named statements.
    statement_bytes: usize,

    /// The values of [`REPORTED`] that the client knows, and the state from which they come.
    reported: Vec<String>,
    reported_state: Option<(Arc<Settings>, Access)>,
    has_swept: bool,
    recent: Recent,
    lookups: lookups::Lookups,
}

impl Session {
    /// Runs the statements of a text, and stops at the first error. Unless they control transactions themselves, they are one transaction.
    pub async fn simple(&mut self, text: &str, client: &mut dyn Client) -> Result<()> {
        let cancel = self.cx.start_call();
        cancel.run(self.simple_boxed(text, client).as_mut()).await
    }

    #[inline(never)]
    fn simple_boxed<'a>(
        &'a mut self,
        text: &'a str,
        client: &'a mut dyn Client,
    ) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            self.close_statement("");
            self.close_portal("");
            if self.look_up_again(text, client)? {
                if client.is_full() {
                    client.flush().await?;
                }
                self.report_idle();
                return Ok(());
            }
            let (statements, memory) = parse_statements(text, &self.cx).await?;
            let count = statements.len();
            if count == 0 {
                self.sync(client).await?;
                client.complete("");
            }
            for (statement, number) in statements.into_iter().zip(1..) {
                let prepared = Arc::new(Prepared::unplanned(statement, text, memory.clone()));
                let mut portal = Portal::new(prepared, Vec::new());
                let call = run::Call {
                    rows_max: usize::MAX,
                    is_last: number == count,
                    is_simple: true,
                    has_others: count > 1,
                };
                let result = self.run(&mut portal, call, client).await;
                self.send_notices(client);
                result.map_err(|error| self.with_names(error))?;
                if count == 1 && self.block == Block::None {
                    self.lookups.add(&portal.prepared, text, &self.cx);
                }
            }
            self.report_idle();
            Ok(())
        })
    }

    /// Prepares a statement. An oid of 0 leaves the type of that parameter to the statement. The empty name is reused.
    pub async fn parse(&mut self, name: &str, text: &str, parameter_oids: &[u32]) -> Result<()> {
        let cancel = self.cx.start_call();
        cancel
            .run(self.parse_boxed(name, text, parameter_oids).as_mut())
            .await
    }

    #[inline(never)]
    fn parse_boxed<'a>(
        &'a mut self,
        name: &'a str,
        text: &'a str,
        parameter_oids: &'a [u32],
    ) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            if name.is_empty() {
                self.close_statement("");
            }
            if let Some(known) = self.recent.find(text, parameter_oids) {
                self.check_block(known.kind())?;
                self.cx.start_statement();
                if known.is_current(&mut self.cx).await? {
                    return self.add_statement(name, known, false);
                }
            }
            let (mut statements, memory) = parse_statements(text, &self.cx).await?;
            if statements.len() > 1 {
                let text = "cannot insert multiple commands into a prepared statement";
                return Err(Error::new(code::SYNTAX_ERROR, text));
            }
            let statement = statements.pop();
            self.check_block(statement.as_ref().map(|statement| &statement.kind))?;
            let types = parameter_oids.iter().map(|&oid| match Type::from_oid(oid) {
                None if oid != 0 => {
                    Err(Error::unsupported(format_args!("the type with oid {oid}")))
                }
                ty => Ok(ty.filter(|ty| *ty != Type::UNKNOWN)),
            });
            let types = types.collect::<Result<_>>()?;
            self.cx.start_statement();
            let mut prepared = Prepared::new(statement, text, memory, types, &mut self.cx)
                .await
                .map_err(|error| self.with_names(error))?;
            match prepared.kind() {
                Some(StatementKind::Execute { name, .. }) => {
                    let columns = self
                        .statements
                        .get(&name.text)
                        .and_then(|p| p.description.columns.clone());
                    prepared.describe(columns, &self.cx)?;
                }
                Some(StatementKind::Fetch {
                    cursor,
                    is_move: false,
                    ..
                }) => {
                    let columns = self.portal_columns(&cursor.text).ok().flatten();
                    prepared.describe(columns, &self.cx)?;
                }
                _ => {}
            }
            let prepared = Arc::new(prepared);
            if name.is_empty() {
                self.recent.add(text, parameter_oids, &prepared);
            }
            self.add_statement(name, prepared, false)
        })
    }

    fn add_statement(
        &mut self,
        name: &str,
        prepared: Arc<Prepared>,
        is_from_sql: bool,
    ) -> Result<()> {
        if self.statements.contains_key(name) {
            let text = format!("prepared statement \"{name}\" already exists");
            return Err(Error::new(code::DUPLICATE_PREPARED_STATEMENT, text));
        }
        let bytes = self.statement_bytes + name.len() + prepared.text_bytes();
        if !name.is_empty()
            && (self.statements.len() >= STATEMENTS_MAX || bytes > STATEMENTS_BYTES_MAX)
        {
            let mib = STATEMENTS_BYTES_MAX >> 20;
            return Err(
                Error::new(code::PROGRAM_LIMIT_EXCEEDED, "too many prepared statements")
                    .detail(format!(
                        "A session can have {STATEMENTS_MAX} of them, with {mib} MiB of text."
                    ))
                    .hint("Close statements that are no longer needed, or run DEALLOCATE ALL."),
            );
        }
        self.statement_bytes = bytes;
        if !name.is_empty() {
            let parameters = prepared.description.parameters.iter();
            let listed = crate::txn::ListedStatement {
                text: prepared.text.clone(),
                parameters: Value::Array(parameters.map(|ty| Value::Int(ty.0.into())).collect()),
                is_from_sql,
                created_us: self.cx.types.host.now_us(),
            };
            self.cx.statements.insert(name.to_owned(), listed);
        }
        self.statements.insert(name.to_owned(), prepared);
        Ok(())
    }

    fn prepared(&self, name: &str) -> Result<&Arc<Prepared>> {
        self.statements.get(name).ok_or_else(|| {
            let text = match name {
                "" => "unnamed prepared statement does not exist".to_owned(),
                _ => format!("prepared statement \"{name}\" does not exist"),
            };
            Error::new(code::INVALID_SQL_STATEMENT_NAME, text)
        })
    }

    /// The parameters and the result columns of a prepared statement.
    pub fn statement(&self, name: &str) -> Result<Arc<Description>> {
        Ok(self.prepared(name)?.description.clone())
    }

    /// Creates a portal. The values must have the types of [`Description::parameters`].
    pub fn bind(&mut self, portal: &str, statement: &str, parameters: Vec<Value>) -> Result<()> {
        let prepared = self.prepared(statement)?.clone();
        self.check_block(prepared.kind())?;
        let (given, required) = (parameters.len(), prepared.description.parameters.len());
        if given != required {
            let text =
                format!("the statement has {required} parameters, but {given} values were given");
            return Err(Error::new(code::PROTOCOL_VIOLATION, text));
        }
        add_portal(
            &mut self.cx,
            portal,
            Portal::new(prepared, parameters),
            false,
        )
    }

    /// Decodes a parameter that may take much time or memory, within the limits of the session.
    pub async fn decode(
        &mut self,
        decode: &(dyn Fn(&types::Context) -> Result<Value> + Sync),
    ) -> Result<Value> {
        let cx = &mut self.cx;
        let value = cx
            .start_call()
            .run(pin!(cx.cancel.compute(|| decode(&cx.types))))
            .await?;
        cx.ledger.count(&value).map(|()| value)
    }

    /// The result columns of a portal or a cursor.
    pub fn portal_columns(&self, portal: &str) -> Result<Option<Arc<[Column]>>> {
        let portal =
            find_portal(&self.cx, portal).ok_or_else(|| portal::missing("portal", portal))?;
        Ok(portal.columns())
    }

    /// Whether a portal exists. Portals end with their transaction.
    pub fn has_portal(&self, name: &str) -> bool {
        find_portal(&self.cx, name).is_some()
    }

    /// Runs a portal, or continues it. A `rows_max` of 0 is no limit.
    ///
    /// `is_last` promises that [`Self::sync`] follows. An implicit transaction then commits before its result is sent, and is run again
    /// after a conflict.
    pub async fn execute(
        &mut self,
        portal: &str,
        rows_max: usize,
        is_last: bool,
        client: &mut dyn Client,
    ) -> Result<Progress> {
        let cancel = self.cx.start_call();
        cancel
            .run(
                self.execute_boxed(portal, rows_max, is_last, client)
                    .as_mut(),
            )
            .await
    }

    #[inline(never)]
    fn execute_boxed<'a>(
        &'a mut self,
        portal: &'a str,
        rows_max: usize,
        is_last: bool,
        client: &'a mut dyn Client,
    ) -> Pending<'a, Result<Progress>> {
        Box::pin(async move {
            let missing = || portal::missing("portal", portal);
            let (name, mut portal) = state(&mut self.cx)
                .portals
                .remove_entry(portal)
                .ok_or_else(missing)?;
            let rows_max = if rows_max == 0 { usize::MAX } else { rows_max };
            let call = run::Call {
                rows_max,
                is_last,
                is_simple: false,
                has_others: false,
            };
            let result = self.run(&mut portal, call, client).await;
            self.cx.expect_execute(false);
            self.send_notices(client);
            if result.is_err() {
                portal.state = PortalState::Failed;
            }
            if self.block != Block::None || portal.is_held {
                state(&mut self.cx).portals.insert(name, portal);
            }
            // The client has not sent a text with this call.
            result.map_err(|error| self.with_names(error).without_position())
        })
    }

    /// Removes a prepared statement, if it exists. Its portals remain.
    pub fn close_statement(&mut self, name: &str) {
        if let Some(prepared) = self.statements.remove(name) {
            self.cx.statements.remove(name);
            self.statement_bytes -= name.len() + prepared.text_bytes();
        }
    }

    /// Removes a portal, if it exists.
    pub fn close_portal(&mut self, name: &str) {
        state(&mut self.cx).portals.remove(name);
    }

    /// Commits the implicit transaction, if there is one.
    pub async fn sync(&mut self, client: &mut dyn Client) -> Result<()> {
        let cancel = self.cx.start_call();
        cancel.run(self.sync_boxed(client).as_mut()).await
    }

    #[inline(never)]
    fn sync_boxed<'a>(&'a mut self, client: &'a mut dyn Client) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            let result = match self.block {
                Block::Implicit => self.commit().await,
                Block::None => {
                    end_portals(&mut self.cx, true);
                    Ok(())
                }
                Block::Explicit | Block::Failed => Ok(()),
            };
            self.send_notices(client);
            self.report_idle();
            result
        })
    }

    fn with_names(&self, mut error: Error) -> Error {
        let fields = &mut *error;
        for text in [&mut fields.message]
            .into_iter()
            .chain(&mut fields.detail)
            .chain(&mut fields.hint)
        {
            self.cx.catalog().name_types(text);
        }
        error
    }

    fn report_idle(&mut self) {
        self.cx.ledger.sweep();
        let state = [
            "idle",
            "idle in transaction",
            "idle in transaction (aborted)",
        ][self.status() as usize];
        self.cx.report(&self.activity, state, None);
    }

    fn send_notices(&mut self, client: &mut dyn Client) {
        for notice in std::mem::take(&mut self.cx.notices) {
            let is_shown = match notice.severity {
                // `RAISE` has looked at the settings of its routine.
                _ if notice.fields.routine.is_some() => true,
                Severity::Notice => self.cx.settings().shows_notices,
                Severity::Warning => self.cx.settings().shows_warnings,
            };
            if is_shown {
                client.notice(&notice);
            }
        }
        self.cx.routines.raised_memory = None;
    }

    /// The state of the transaction.
    pub fn status(&self) -> Status {
        match self.block {
            Block::None | Block::Implicit => Status::Idle,
            Block::Explicit => Status::InTransaction,
            Block::Failed => Status::Failed,
        }
    }

    /// The settings with which to decode parameters.
    pub fn context(&self) -> &types::Context {
        &self.cx.types
    }

    /// The handle that interrupts this session's statements.
    pub fn cancel(&self) -> Arc<Cancel> {
        self.cx.cancel.clone()
    }

    /// Changes the user's permissions, from the next statement on.
    pub fn set_access(&mut self, access: Access) {
        self.cx.set_access(access);
    }

    /// What the current role may do, apart from its privileges on objects.
    pub fn access(&self) -> Access {
        self.cx.access
    }

    /// Sets the results of `inet_client_addr`, `inet_server_addr`, and the functions for their ports.
    pub fn set_addresses(&mut self, addresses: [Option<std::net::SocketAddr>; 2]) {
        self.cx.addresses = addresses;
    }

    /// Makes `pg_stat_ssl` and the setting `ssl` report TLS.
    pub fn set_encrypted(&mut self, is_encrypted: bool) {
        self.cx.is_encrypted = is_encrypted;
    }

    /// The settings that `ParameterStatus` reports and that have changed since the last call; all of them at the first.
    pub fn changed_settings(&mut self) -> Vec<(&'static str, String)> {
        let (settings, access) = (self.cx.settings(), self.cx.access);
        if matches!(&self.reported_state, Some((s, a)) if Arc::ptr_eq(s, settings) && *a == access)
        {
            return Vec::new();
        }
        self.reported_state = Some((settings.clone(), access));
        let values = REPORTED
            .iter()
            .map(|name| self.cx.show(name).unwrap_or_default());
        let known = std::mem::replace(&mut self.reported, values.collect());
        let all = REPORTED.iter().zip(&self.reported).enumerate();
        let changed = all.filter(|(at, (_, value))| known.get(*at) != Some(value));
        changed
            .map(|(_, (name, value))| (*name, value.clone()))
            .collect()
    }

    /// Says before a `Parse` that `Bind` and `Execute` have arrived behind it, and come next.
    pub fn expect_execute(&mut self) {
        self.cx.expect_execute(true);
    }

    /// The values of `tcp_keepalives_idle`, `tcp_keepalives_interval`, `tcp_keepalives_count` and `tcp_user_timeout`.
    pub fn tcp_settings(&self) -> [u32; 4] {
        self.cx.settings().tcp
    }

    /// How long the client may now stay silent, and the error that then ends the session.
    pub fn idle_timeout(&self) -> Option<(Duration, Error)> {
        let settings = self.cx.settings();
        let (timeout_ms, code, name) = match self.status() {
            Status::Idle => (
                settings.idle_session_timeout_ms,
                code::IDLE_SESSION_TIMEOUT,
                "idle-session",
            ),
            _ => (
                settings.idle_in_transaction_timeout_ms,
                code::IDLE_IN_TRANSACTION_SESSION_TIMEOUT,
                "idle-in-transaction",
            ),
        };
        (timeout_ms > 0).then(|| {
            let text = format!("terminating connection due to {name} timeout");
            (
                Duration::from_millis(timeout_ms.into()),
                Error::new(code, text),
            )
        })
    }

    /// The next notification, or the news that the session must end.
    pub fn poll_event(&self, task: &mut task::Context<'_>) -> Poll<Event> {
        self.cx.connection.poll_event(task)
    }

    /// The source of [`Self::poll_event`], for polling it while a statement runs. The session's locks last until it is dropped too.
    pub fn events(&self) -> Arc<dyn Connection> {
        self.cx.connection.clone()
    }

    /// Whether [`Self::poll_event`] can return anything.
    pub fn takes_events(&self) -> bool {
        self.cx.takes_events()
    }
}
