//! The message loop of a session: the simple and the extended query protocol, and notifications between transactions.
//!
//! Responses collect in a buffer. Sync, Flush, Query and an error make them *due*, and due responses are sent before the loop waits for
//! anything. So a batch of messages costs one read and one write.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use flotilla_sql::{Access, Progress, Session, Status};
use flotilla_sql_types::calendar::UNIX_EPOCH_US;
use flotilla_sql_types::{self as types, Error, Result, Type, Value, code};
use tokio::time::{Instant, sleep};

use crate::decode::{self, Bind, MESSAGE_BYTES_MAX, Message, Target, violation};
use crate::encode::Output;
use crate::events::Events;
use crate::lookahead;
use crate::registry::Registry;
use crate::results::{OUTPUT_BYTES_MAX, Results};
use crate::slow::{SLOW, Texts};
use crate::socket::Socket;
use crate::users::{self, Users};

const SYNC: &[u8] = b"S\0\0\0\x04";

/// The owner of a session.
pub(crate) struct Owner<'a> {
    pub(crate) users: &'a dyn Users,
    pub(crate) login: users::Login,
    pub(crate) database: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// ReadyForQuery was the last response.
    Ready,
    /// Messages of the extended protocol have arrived, and no Sync yet.
    Extended,
    /// One of them has failed: all messages up to Sync are skipped.
    Skipping,
}

pub(crate) struct Queries<'a> {
    session: Session,
    socket: &'a Socket,
    output: &'a mut Output,
    registry: &'a Registry,
    owner: Owner<'a>,
    /// The value of [`Users::changes`] that the session knows.
    changes: Option<u64>,
    phase: Phase,
    is_due: bool,
    /// Whether the next message describes the statement that was just parsed.
    is_describe_next: bool,
    /// Which result columns are binary, for the portals that have such columns.
    formats: BTreeMap<String, Vec<bool>>,
    texts: Texts,
    /// The settings that the socket has.
    tcp: [u32; 4],
    events: Arc<Events>,
}

impl<'a> Queries<'a> {
    pub(crate) fn new(
        session: Session,
        socket: &'a Socket,
        output: &'a mut Output,
        registry: &'a Registry,
        owner: Owner<'a>,
        events: Arc<Events>,
    ) -> Self {
        Self {
            session,
            socket,
            output,
            registry,
            owner,
            changes: None,
            phase: Phase::Ready,
            is_due: false,
            is_describe_next: false,
            formats: BTreeMap::new(),
            texts: Texts::default(),
            tcp: [0; 4],
            events,
        }
    }

    /// Serves messages until Terminate. An error is fatal.
    pub(crate) async fn run(&mut self) -> Result<()> {
        let (events, socket) = (Arc::clone(&self.events), self.socket);
        let mut served = pin!(self.serve());
        poll_fn(|task| {
            if let Err(reason) = events.collect_if_woken() {
                socket.handle.end(reason);
            }
            served.as_mut().poll(task)
        })
        .await
    }

    async fn serve(&mut self) -> Result<()> {
        self.refresh_access()?;
        self.ready().await?;
        loop {
            let frame = self.next_frame().await?;
            let kind = frame[0];
            if self.phase == Phase::Skipping && b"QPBDECHFdcf".contains(&kind) {
                continue;
            }
            self.refresh_access()?;
            let mut text = "";
            let outcome = match self
                .socket
                .body(&frame)
                .and_then(|body| decode::message(kind, body))
            {
                Ok(None) => return Err(violation(format!("invalid frontend message type {kind}"))),
                Ok(Some(Message::Terminate)) => return Ok(()),
                Ok(Some(message)) => {
                    if let Message::Query(statement)
                    | Message::Parse {
                        text: statement, ..
                    } = message
                    {
                        text = statement;
                    }
                    let socket = self.socket;
                    socket.watch(pin!(self.execute(message))).await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = outcome {
                self.socket.handle.check()?;
                self.session.fail().await;
                self.registry.count_error(&error);
                self.output.report(b'E', "ERROR", &error, text);
                (self.phase, self.is_due) = (Phase::Skipping, true);
            }
            if matches!(kind, b'Q' | b'S' | b'F') {
                self.ready().await?;
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    fn refresh_access(&mut self) -> Result<()> {
        let Owner {
            users,
            login,
            database,
        } = &self.owner;
        let changes = Some(users.changes());
        if changes != self.changes {
            let state = users.state();
            users::check_session(&state, login)?;
            self.session
                .set_access(users::access(&state, login.user.as_ref(), database));
            self.changes = changes;
        }
        Ok(())
    }

    /// Sends what is due, and waits for a message. Meanwhile it delivers notifications.
    async fn next_frame(&mut self) -> Result<Bytes> {
        let timeout = self
            .session
            .idle_timeout()
            .filter(|_| self.phase == Phase::Ready);
        let mut timeout = timeout.map(|(duration, error)| (Box::pin(sleep(duration)), error));
        loop {
            if self.is_due || self.output.bytes.len() >= OUTPUT_BYTES_MAX {
                self.socket.send(self.output).await?;
                self.output.shrink();
                self.is_due = false;
            }
            let next = poll_fn(|task| {
                if self.phase == Phase::Ready && self.deliver_notifications()? {
                    return Poll::Ready(Ok(None));
                }
                let frame = self.socket.poll_frame(task, true, MESSAGE_BYTES_MAX);
                match &mut timeout {
                    Some((timer, error)) if frame.is_pending() => {
                        timer.as_mut().poll(task).map(|()| Err(error.clone()))
                    }
                    _ => frame.map_ok(Some),
                }
            });
            if let Some(frame) = next.await? {
                return Ok(frame);
            }
        }
    }

    /// Moves notifications to the output, unless a transaction is open. True if there were any.
    fn deliver_notifications(&mut self) -> Result<bool> {
        if !matches!(self.session.status(), Status::Idle) {
            return Ok(false);
        }
        let notifications = self.events.take_notifications();
        if notifications.is_empty() {
            return Ok(false);
        }
        self.refresh_access()?;
        if self.session.access() == Access::None {
            let text =
                "terminating connection because its user may no longer listen in this database";
            return Err(Error::new(code::ADMIN_SHUTDOWN, text));
        }
        self.output.bytes.extend(notifications);
        self.is_due = true;
        Ok(true)
    }

    /// Ends a batch with ReadyForQuery.
    async fn ready(&mut self) -> Result<()> {
        // The session's own notifications come before ReadyForQuery.
        if self.session.takes_events() {
            self.events.collect()?;
        }
        self.deliver_notifications()?;
        for (name, value) in self.session.changed_settings() {
            self.output.texts(b'S', &[name, &value]);
        }
        let status = match self.session.status() {
            Status::Idle => b"I",
            Status::InTransaction => b"T",
            Status::Failed => b"E",
        };
        self.output.raw(b'Z', status);
        if std::mem::replace(&mut self.tcp, self.session.tcp_settings()) != self.tcp {
            self.socket.keep_alive(self.tcp);
        }
        self.prune_formats();
        (self.phase, self.is_due) = (Phase::Ready, true);
        Ok(())
    }

    fn prune_formats(&mut self) {
        self.formats
            .retain(|portal, _| self.session.has_portal(portal));
    }

    /// Handles one message. After an error the session continues.
    async fn execute(&mut self, message: Message<'_>) -> Result<()> {
        if !matches!(message, Message::Copy | Message::Flush) {
            self.phase = Phase::Extended;
        }
        let mut results = Results {
            socket: self.socket,
            output: self.output,
            formats: &[],
            completed: &self.registry.extended_statements,
        };
        match message {
            Message::Query(text) => {
                results.completed = &self.registry.simple_statements;
                let start = Instant::now();
                let outcome = self.session.simple(text, &mut results).await;
                self.record_if_slow(start, || text);
                outcome?;
            }
            Message::Parse { name, text, types } => {
                if self.socket.peek(lookahead::binds_and_executes) {
                    self.session.expect_execute();
                }
                self.session.parse(name, text, &types).await?;
                let exists = |name: &str| self.session.statement(name).is_ok();
                self.texts.parsed(name, text, exists);
                self.is_describe_next = self.socket.peek(|input| lookahead::describes(input, name));
                self.output.raw(b'1', &[]);
            }
            Message::Bind(bind) => {
                self.bind(&bind).await?;
                if !self
                    .socket
                    .peek(|input| lookahead::executes(input, bind.portal))
                {
                    self.session.take_snapshot(bind.portal).await?;
                }
                self.output.raw(b'2', &[]);
            }
            Message::Describe(Target::Statement, name) => {
                if !std::mem::take(&mut self.is_describe_next) {
                    self.session.revalidate(name).await?;
                }
                let description = self.session.statement(name)?;
                self.output.parameter_description(&description.parameters);
                self.output
                    .row_description(description.columns.as_deref(), &[]);
            }
            Message::Describe(Target::Portal, name) => {
                let formats = self.formats.get(name).map_or(&[][..], Vec::as_slice);
                self.output
                    .row_description(self.session.portal_columns(name)?.as_deref(), formats);
            }
            Message::Execute { portal, rows_max } => {
                results.formats = self.formats.get(portal).map_or(&[], Vec::as_slice);
                let is_last = self.socket.peek(|input| input.starts_with(SYNC));
                let progress =
                    self.session
                        .execute(portal, rows_max as usize, is_last, &mut results);
                let start = Instant::now();
                let progress = progress.await;
                self.record_if_slow(start, || self.texts.of_portal(portal));
                if let Progress::Suspended = progress? {
                    self.output.raw(b's', &[]);
                }
            }
            Message::Close(target, name) => {
                match target {
                    Target::Statement => self.session.close_statement(name),
                    Target::Portal => self.session.close_portal(name),
                }
                self.prune_formats();
                self.output.raw(b'3', &[]);
            }
            Message::Sync => self.session.sync(&mut results).await?,
            Message::Flush => self.is_due = true,
            Message::FunctionCall => return Err(Error::unsupported("the function call protocol")),
            // The rest of a COPY that has failed.
            Message::Copy | Message::Terminate => {}
        }
        Ok(())
    }

    fn record_if_slow<'t>(&self, start: Instant, text: impl FnOnce() -> &'t str) {
        let took = start.elapsed();
        if took >= SLOW {
            let now_us = self.session.context().host.now_us() - UNIX_EPOCH_US;
            self.registry
                .slow
                .record(now_us, took, &self.owner.database, text());
        }
    }

    async fn bind(&mut self, bind: &Bind<'_>) -> Result<()> {
        let description = self.session.statement(bind.statement)?;
        let (given, required) = (bind.parameters.len(), description.parameters.len());
        if given != required {
            return Err(violation(format!(
                "bind message supplies {given} parameters, but prepared statement \"{}\" requires {required}",
                bind.statement
            )));
        }
        let formats = bind.result_formats;
        if let Some(columns) = &description.columns
            && formats.len() > 1
            && formats.len() != columns.len()
        {
            let (formats, columns) = (formats.len(), columns.len());
            return Err(violation(format!(
                "bind message has {formats} result formats but query has {columns} columns"
            )));
        }
        let mut values = Vec::with_capacity(given);
        for (at, (bytes, ty)) in bind
            .parameters
            .iter()
            .zip(&description.parameters)
            .enumerate()
        {
            let is_binary = bind.parameter_formats.is_binary(at);
            let decode = |context: &types::Context| parameter(*ty, *bytes, is_binary, context);
            let value = match may_be_large(*ty, bytes.unwrap_or_default()) {
                true => self.session.decode(&decode).await,
                false => decode(self.session.context()),
            };
            values.push(value.map_err(|error| match bind.portal {
                "" => error.context(format!("unnamed portal parameter ${}", at + 1)),
                name => error.context(format!("portal \"{name}\" parameter ${}", at + 1)),
            })?);
        }
        self.session.bind(bind.portal, bind.statement, values)?;
        self.texts.bound(bind.portal, bind.statement);
        let formats = (0..formats.len()).map(|at| formats.is_binary(at));
        if formats.clone().any(|is_binary| is_binary) {
            // A pipeline can end many transactions, with their portals, before its Sync.
            if self.formats.len() % 64 == 63 {
                self.prune_formats();
            }
            self.formats
                .insert(bind.portal.to_owned(), formats.collect());
        } else {
            self.formats.remove(bind.portal);
        }
        Ok(())
    }
}

/// A short number such as `1e99999` is large, also within an array or a document.
fn may_be_large(ty: Type, bytes: &[u8]) -> bool {
    const SHORT_BYTES_MAX: usize = 1 << 10;
    bytes.len() > SHORT_BYTES_MAX
        || matches!(ty.element().unwrap_or(ty), Type::NUMERIC | Type::JSONB)
}

fn parameter(
    ty: Type,
    bytes: Option<&[u8]>,
    is_binary: bool,
    context: &types::Context,
) -> Result<Value> {
    match bytes {
        None => Ok(Value::Null),
        Some(bytes) if is_binary => types::from_binary(ty, bytes),
        Some(bytes) => types::from_text(ty.without_names(), types::utf8(bytes)?, context),
    }
}
