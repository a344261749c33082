//! Users, roles and whether they count, part of applied state: the rows behind [`AuthState`], and what is told of it once a
//! batch is visible.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use prost::Message;
use raft_log::Index;

use super::table::{Audience, Table};
use crate::Error;
use crate::auth::sql::Change;
use crate::auth::{AuthState, Identity, TokenNews, Touched};
use crate::mvcc::read::Read;
use crate::state::batch::Rows;
use crate::state::codec::{self, AUTH, Fields, Keys, Meta, PREFIX, ROLE, USER, damaged};
use flotilla_engine::EngineError;
use flotilla_proto::authpb;
use flotilla_proto::command::{AuthCommand, Caller};

/// The tables, as the state machine keeps them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Auth {
    state: Arc<AuthState>,
    changed: bool,
    /// What happened to tokens in the batch in progress.
    news: Vec<TokenNews>,
}

impl Auth {
    /// As it is.
    pub(crate) fn state(&self) -> &Arc<AuthState> {
        &self.state
    }

    /// Returns to the published users and roles. Unlike a load, this ends no login.
    pub(crate) fn roll_back(&mut self, published: Arc<AuthState>) {
        (self.state, self.changed) = (published, false);
        self.news.clear();
    }

    /// Executes a command; the token is that of who asked for one. An error has changed nothing.
    pub(crate) fn execute(
        &mut self,
        command: &AuthCommand,
        index: Index,
        rows: &mut Rows,
    ) -> Result<String, Error> {
        let Some(op) = &command.op else {
            return Ok(String::new());
        };
        self.change(rows, |state, touched, news| {
            state.execute(op, index, touched, news)
        })
    }

    /// Executes a change of SQL roles, which only root may ask for. An error has changed nothing.
    pub(crate) fn change_roles(
        &mut self,
        change: &Change,
        caller: Option<&Caller>,
        rows: &mut Rows,
    ) -> Result<(), Error> {
        if self.state.is_enabled() {
            (self.state).check_root(caller.and_then(Identity::of).as_ref())?;
        }
        self.change(rows, |state, touched, news| {
            state.change_sql(change, touched, news)
        })
    }

    /// Runs a change of the state, and writes the rows that it has touched.
    fn change<T>(
        &mut self,
        rows: &mut Rows,
        change: impl FnOnce(&mut AuthState, &mut Touched, &mut Vec<TokenNews>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut touched = Touched::default();
        let state = Arc::make_mut(&mut self.state);
        let output = change(state, &mut touched, &mut self.news)?;
        for name in &touched.users {
            write(USER, name, encode_user(state, name), rows);
        }
        for name in &touched.roles {
            write(ROLE, name, state.role(name).map(encode), rows);
        }
        for key in &touched.sql {
            write(AUTH, key, state.sql.get(key).map(encode), rows);
        }
        if touched.config {
            let record = encode_config(state.is_enabled(), state.revision());
            rows.put(rows.keys.first(AUTH), record);
        }
        self.changed |= touched != Touched::default();
        Ok(output)
    }
}

impl Table for Auth {
    fn load(&mut self, read: &dyn Read, keys: Keys, _: &Meta) -> Result<(), EngineError> {
        let config = read
            .get(&keys.first(AUTH))?
            .map(decode_config)
            .transpose()?;
        let (mut users, mut verifiers) = (Vec::new(), Vec::new());
        for pair in read.scan(&keys.first(USER), &keys.end(USER)) {
            let (key, record) = pair?;
            let fields = Fields::of(record)?.rest();
            let undecodable = |_| damaged("a user's record cannot be decoded");
            let user = authpb::User::decode(fields.clone()).map_err(undecodable)?;
            let extra = UserExtra::decode(fields).map_err(undecodable)?;
            users.push((name_in(&key)?, user));
            verifiers.push((name_in(&key)?, extra.verifier));
        }
        let mut roles = Vec::new();
        for pair in read.scan(&keys.first(ROLE), &keys.end(ROLE)) {
            let (key, record) = pair?;
            let role = authpb::Role::decode(Fields::of(record)?.rest());
            let role = role.map_err(|_| damaged("a role's record cannot be decoded"))?;
            roles.push((name_in(&key)?, role));
        }
        let mut state = AuthState::restore(config, users, roles);
        for (name, verifier) in verifiers {
            state.set_verifier(&name, &verifier);
        }
        for pair in read.scan(&keys.with_rest(AUTH, &[0]), &keys.end(AUTH)) {
            let (key, record) = pair?;
            let record = Message::decode(Fields::of(record)?.rest())
                .map_err(|_| damaged("the SQL record of a user or a database cannot be decoded"))?;
            state.sql.insert(name_in(&key)?, record);
        }
        self.state = Arc::new(state);
        self.changed = true;
        // What became of them in the entries between is not known.
        self.news.push(TokenNews::Cleared);
        Ok(())
    }

    fn publish(&mut self, audience: &Audience, _: Index) {
        if self.news.is_empty() && !self.changed {
            return;
        }
        for news in std::mem::take(&mut self.news) {
            let Some(tokens) = &audience.tokens else {
                continue;
            };
            match news {
                TokenNews::Assigned { token, user } => tokens.assigned(&token, &user),
                TokenNews::Invalidated(user) => tokens.invalidated(&user),
                TokenNews::Cleared => tokens.cleared(),
            }
        }
        if std::mem::take(&mut self.changed) {
            audience.store.publish_auth(Arc::clone(&self.state));
            audience.sinks.events.auth_changed();
        }
    }
}

/// Writes the record of a user or role, or removes it where there is none any more.
fn write(table: u8, name: &str, record: Option<Bytes>, rows: &mut Rows) {
    let key = rows.keys.with_rest(table, name.as_bytes());
    match record {
        Some(record) => rows.put(key, record),
        None => rows.delete(key),
    }
}

/// The fields that follow those of `authpb.User` in a user's record. Older versions skip them, and drop them when they change the user.
#[derive(Message)]
#[prost(skip_debug)]
struct UserExtra {
    #[prost(string, tag = "100")]
    verifier: String,
}

fn encode_user(state: &AuthState, name: &str) -> Option<Bytes> {
    let user = encode(state.user(name)?);
    let verifier = state.verifier(name).unwrap_or_default().to_owned();
    let extra = UserExtra { verifier }.encode_to_vec();
    Some([&user[..], &extra].concat().into())
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    let mut record = codec::record(message.encoded_len());
    record.put_slice(&message.encode_to_vec());
    record.freeze()
}

pub(crate) fn encode_config(is_enabled: bool, revision: u64) -> Bytes {
    let mut record = codec::record(9);
    record.put_u8(u8::from(is_enabled));
    record.put_u64_le(revision);
    record.freeze()
}

fn decode_config(record: Bytes) -> Result<(bool, u64), EngineError> {
    let mut fields = Fields::of(record)?;
    let enabled = fields.u8()? != 0;
    Ok((enabled, fields.u64()?))
}

fn name_in(key: &[u8]) -> Result<String, EngineError> {
    let name = std::str::from_utf8(&key[PREFIX..]);
    let name = name.map_err(|_| damaged("a user or role name is not valid UTF-8"))?;
    Ok(name.to_owned())
}
