//! The sessions of all members, and the calls between members that list and signal them. The asking member checks the permissions.
//!
//! A request is empty for a list. For a signal it is the number of a connection, its process id, and 1 if the session is to end. Numbers
//! are 8 bytes big-endian. A text, and each session of a response, starts with its length, so a later version can append fields.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use flotilla_sql_store::{ConnectionId, Mode};
use flotilla_sql_types::{Result, Value, code};

use super::context::{Context, Severity};
use super::listed_locks::Target;
use super::shared::{Shared, store_error};

pub(super) type Sessions = Vec<Arc<Listed>>;

/// A session at one instant.
pub(super) struct Listed {
    pub(super) connection: ConnectionId,
    pub(super) process_id: i32,
    pub(super) start_us: i64,
    pub(super) transaction_us: i64,
    pub(super) statement_us: i64,
    pub(super) user: String,
    pub(super) database: String,
    pub(super) application: String,
    pub(super) state: String,
    pub(super) query: String,
    /// Each with whether it is granted. The awaited one is last.
    pub(super) locks: Vec<(Target, Mode, bool)>,
    /// The snapshots that its transaction has exported.
    pub(super) exported: Vec<u64>,
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u64(bytes.len() as u64);
    out.put_slice(bytes);
}

fn get_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(input.try_get_u64().ok()?).ok()?;
    input.split_off(..length)
}

impl Listed {
    pub(super) fn awaited(&self) -> Option<Target> {
        self.locks.last().filter(|lock| !lock.2).map(|lock| lock.0)
    }

    fn encode(&self) -> Vec<u8> {
        let (mut out, mut locks) = (Vec::new(), Vec::new());
        for number in [
            self.connection.1.cast_signed(),
            self.process_id.into(),
            self.start_us,
            self.transaction_us,
            self.statement_us,
        ] {
            out.put_i64(number);
        }
        for text in [
            &self.user,
            &self.database,
            &self.application,
            &self.state,
            &self.query,
        ] {
            put_bytes(&mut out, text.as_bytes());
        }
        for &(target, mode, is_granted) in &self.locks {
            let (kind, number) = match target {
                Target::Advisory(key, is_pair) => (is_pair.into(), key),
                Target::Relation(oid) => (2, oid.into()),
                Target::Row => (3, 0),
                Target::Name => (4, 0),
                Target::Descriptor(oid) => (5, oid.into()),
                Target::Transactions => (6, 0),
            };
            locks.put_slice(&[kind, mode as u8, is_granted.into()]);
            locks.put_i64(number);
        }
        put_bytes(&mut out, &locks);
        let exported = self.exported.iter().flat_map(|at| at.to_be_bytes());
        put_bytes(&mut out, &Vec::from_iter(exported));
        out
    }

    fn decode(member: u64, mut input: &[u8]) -> Option<Self> {
        let text = |input: &mut &[u8]| String::from_utf8(get_bytes(input)?.to_vec()).ok();
        let lock = |&[kind, mode, is_granted, number @ ..]: &[u8; 11]| {
            let target = match (kind, i64::from_be_bytes(number)) {
                (0 | 1, key) => Target::Advisory(key, kind == 1),
                (2, oid) => Target::Relation(oid.try_into().ok()?),
                (3, _) => Target::Row,
                (5, oid) => Target::Descriptor(oid.try_into().ok()?),
                (6, _) => Target::Transactions,
                _ => Target::Name,
            };
            Some((target, *Mode::ALL.get(usize::from(mode))?, is_granted == 1))
        };
        Some(Self {
            connection: (member, input.try_get_u64().ok()?),
            process_id: input.try_get_i64().ok()?.try_into().ok()?,
            start_us: input.try_get_i64().ok()?,
            transaction_us: input.try_get_i64().ok()?,
            statement_us: input.try_get_i64().ok()?,
            user: text(&mut input)?,
            database: text(&mut input)?,
            application: text(&mut input)?,
            state: text(&mut input)?,
            query: text(&mut input)?,
            locks: get_bytes(&mut input)?
                .as_chunks()
                .0
                .iter()
                .map(lock)
                .collect::<Option<_>>()?,
            // Older members do not send them.
            exported: (get_bytes(&mut input)
                .unwrap_or_default()
                .as_chunks()
                .0
                .iter())
            .map(|bytes| u64::from_be_bytes(*bytes))
            .collect(),
        })
    }
}

fn decode_all(member: u64, mut input: &[u8], sessions: &mut Sessions) -> Option<()> {
    while !input.is_empty() {
        sessions.push(Listed::decode(member, get_bytes(&mut input)?)?.into());
    }
    Some(())
}

/// The response to a signal is not empty if it has reached its session.
fn respond(shared: &Shared, request: &[u8]) -> Vec<u8> {
    let numbers: Vec<_> = request
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u64::from_be_bytes)
        .collect();
    let mut response = Vec::new();
    for session in shared.sessions() {
        match numbers[..] {
            [] => put_bytes(&mut response, &session.list().encode()),
            [number, process_id, ends] if session.signal(number, process_id as i32, ends == 1) => {
                response.push(1)
            }
            _ => {}
        }
    }
    response
}

/// Lets other members reach the sessions of an engine.
pub(crate) fn serve_members(shared: Shared) -> Arc<Shared> {
    let shared = Arc::new(shared);
    let weak = Arc::downgrade(&shared);
    shared.store.respond_with(Box::new(move |request| {
        weak.upgrade()
            .map_or_else(Vec::new, |shared| respond(&shared, request))
    }));
    shared
}

impl Context {
    /// The sessions of the cluster. Like PostgreSQL's statistics, they stay the same during a statement.
    pub(super) async fn all_sessions(&mut self) -> Result<Sessions> {
        let statement = (self.txn.statement, self.view.at);
        if let Some((_, known)) = self
            .listed_sessions
            .as_ref()
            .filter(|known| known.0 == statement)
        {
            return Ok(known.clone());
        }
        let sessions = self.current_sessions().await?;
        self.listed_sessions = Some((statement, sessions.clone()));
        Ok(sessions)
    }

    /// Asks all members for their sessions, and warns about those that do not respond.
    pub(super) async fn current_sessions(&mut self) -> Result<Sessions> {
        let responses = self
            .cancel
            .interruptible(self.store().ask_members(Bytes::new()), 0)
            .await?;
        let mut sessions: Sessions = self
            .shared
            .sessions()
            .iter()
            .map(|session| session.list().into())
            .collect();
        for (member, response) in responses {
            if response
                .and_then(|response| decode_all(member, &response, &mut sessions))
                .is_none()
            {
                let text =
                    format!("the sessions of member {member:x} are missing: it does not respond");
                if !self.notices.iter().any(|it| it.fields.message == text) {
                    self.notice(Severity::Warning, code::WARNING, text);
                }
            }
        }
        Ok(sessions)
    }

    /// Whether an open transaction in this database has exported a snapshot. It asks other members only if it must.
    pub(super) async fn is_exported(&mut self, at: u64) -> Result<bool> {
        let database = self.database_name.clone();
        let has = |session: &Listed| session.database == database && session.exported.contains(&at);
        Ok(self.shared.sessions().iter().any(|it| has(&it.list()))
            || self.current_sessions().await?.iter().any(|it| has(it)))
    }

    /// False if the session has ended, or its member does not respond.
    pub(super) async fn send_signal(&self, session: &Listed, ends: bool) -> Result<bool> {
        let request = [session.connection.1, session.process_id as u64, ends.into()]
            .map(u64::to_be_bytes)
            .concat();
        if session.connection.0 == self.connection.id().0 {
            return Ok(!respond(&self.shared, &request).is_empty());
        }
        let responses = self
            .cancel
            .interruptible(self.store().ask_members(request.into()), 0)
            .await?;
        Ok(responses
            .iter()
            .flat_map(|response| &response.1)
            .any(|response| !response.is_empty()))
    }

    /// `pg_blocking_pids`.
    pub(super) async fn blocking_pids(&mut self, process_id: i64) -> Result<Value> {
        let (sessions, mut pids) = (self.all_sessions().await?, Vec::new());
        if let Some(waiter) = sessions
            .iter()
            .find(|one| i64::from(one.process_id) == process_id && one.awaited().is_some())
        {
            let blockers = self
                .cancel
                .interruptible(self.store().blockers(waiter.connection), 0)
                .await?
                .map_err(store_error)?;
            pids.extend(
                sessions
                    .iter()
                    .filter(|one| blockers.contains(&one.connection))
                    .map(|one| Value::Int(one.process_id.into())),
            );
        }
        Ok(Value::Array(pids.into()))
    }
}
