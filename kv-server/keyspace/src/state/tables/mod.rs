//! The tables that every linear keyspace has beside what its clients write, and the commands that change only them.

pub(crate) mod alarms;
pub(crate) mod auth;
pub(crate) mod deadlines;
pub(crate) mod duplicates;
pub(crate) mod keyspaces;
pub(crate) mod leases;
pub(crate) mod lock;
pub(crate) mod members;
pub(crate) mod table;

use flotilla_machine::Membership;
use raft_log::Index;

use super::batch::{Batch, Rows};
use super::codec::{Keys, Meta};
use super::log_entry::{Action, Content, Decoded};
use super::store::Store;
use super::types::CommandResult;
use crate::Error;
use crate::consul::apply::Consul;
use crate::mvcc::read::{Fail, Read, header};
use alarms::Alarms;
use auth::Auth;
use deadlines::Deadlines;
use duplicates::Duplicates;
use flotilla_engine::EngineError;
use flotilla_proto::command::{CheckState, MemberChange, command::Op};
use flotilla_proto::etcdserverpb::{AlarmResponse, AuthenticateResponse};
use keyspaces::Keyspaces;
use leases::Leases;
use lock::LockTable;
use members::Members;
use table::{Audience, MembersChange, Table};

#[derive(Clone, Default)]
pub(crate) struct Tables {
    pub(crate) leases: Leases,
    pub(crate) duplicates: Duplicates,
    pub(crate) members: Members,
    pub(crate) keyspaces: Keyspaces,
    pub(crate) alarms: Alarms,
    pub(crate) auth: Auth,
    pub(crate) consul: Consul,
    pub(crate) deadlines: Deadlines,
    pub(crate) lock: LockTable,
}

impl Tables {
    /// All of them, in the order in which their changes are told.
    fn all(&mut self) -> [&mut dyn Table; 9] {
        let Self {
            leases,
            duplicates,
            members,
            keyspaces,
            alarms,
            auth,
            consul,
            deadlines,
            lock,
        } = self;
        [
            leases, duplicates, members, keyspaces, alarms, auth, consul, deadlines, lock,
        ]
    }

    /// Reads all of them anew.
    pub(crate) fn load(
        &mut self,
        read: &dyn Read,
        keys: Keys,
        meta: &Meta,
    ) -> Result<(), EngineError> {
        let mut all = self.all().into_iter();
        all.try_for_each(|table| table.load(read, keys, meta))
    }

    /// Returns to the published state after the batch of these entries has failed. A table is loaded again only if an entry may have
    /// changed it, because its own pages may be damaged.
    pub(crate) fn roll_back(
        &mut self,
        entries: &[Decoded],
        store: &Store,
    ) -> Result<(), EngineError> {
        let state = store.open()?;
        let load = |table: &mut dyn Table| table.load(&state.snapshot, state.keys, &state.meta);
        self.leases.roll_back(store.leases());
        self.auth.roll_back(store.auth());
        self.consul.roll_back(&state, store)?;
        for entry in entries {
            let command = match &entry.content {
                Content::Nothing => continue,
                Content::Members(_) => return self.load(&state.snapshot, state.keys, &state.meta),
                Content::Command(command) => command,
            };
            if command.origin.is_some() {
                load(&mut self.duplicates)?;
            }
            let op = match &command.action {
                Action::Op(op) => op,
                Action::FlatTxn(_) | Action::Roles(_) => continue,
                Action::Txn(..) => {
                    load(&mut self.deadlines)?;
                    load(&mut self.lock)?;
                    continue;
                }
            };
            match op {
                Op::SetAlarm(_) => load(&mut self.alarms)?,
                Op::RegisterKeyspace(_) => load(&mut self.keyspaces)?,
                Op::PublishMember(_) | Op::UpdateMember(_) => load(&mut self.members)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether no row of a map has a long value, a lease or a deadline in another row.
    #[inline]
    pub(crate) fn map_rows_stand_alone(&self, meta: &Meta) -> bool {
        meta.has_inline_maps && self.leases.is_empty() && self.deadlines.first.is_none()
    }

    /// Adds the rows that a batch has once to it.
    pub(crate) fn flush(&mut self, rows: &mut Rows) {
        self.all().into_iter().for_each(|table| table.flush(rows));
    }

    /// Tells of all changes since the last call, once they are visible.
    pub(crate) fn publish(&mut self, audience: &Audience, index: Index) {
        let all = self.all().into_iter();
        all.for_each(|table| table.publish(audience, index));
    }

    /// The entry at `index` made others the members of the group.
    pub(crate) fn change_members(
        &mut self,
        context: &MemberChange,
        after: &Membership,
        index: Index,
        batch: &mut Batch<'_>,
    ) {
        let before = batch.meta.membership.replace((index, after.clone()));
        let change = MembersChange {
            context,
            before: before.as_ref().map(|(_, before)| before),
            after,
        };
        for table in self.all() {
            table.change_members(&change, &mut batch.rows);
        }
    }

    /// Executes a command that means the same in every linear keyspace. An error has changed nothing.
    pub(crate) fn execute(
        &mut self,
        op: Op,
        index: Index,
        batch: &mut Batch<'_>,
    ) -> Result<CommandResult, Fail> {
        let members = batch.meta.membership.as_ref().map(|(_, members)| members);
        let (rows, header) = (&mut batch.rows, header(batch.meta.revision));
        match op {
            Op::SetAlarm(command) => {
                let alarms = self.alarms.set(&command, rows);
                return Ok(CommandResult::Alarm(AlarmResponse { header, alarms }));
            }
            Op::Auth(command) => {
                let token = self.auth.execute(&command, index, rows)?;
                return Ok(CommandResult::Auth(AuthenticateResponse { header, token }));
            }
            Op::RegisterKeyspace(request) => self.keyspaces.register(request, members, rows)?,
            Op::PublishMember(member) => self.members.publish_row(member, members, rows),
            Op::UpdateMember(update) => self.members.update(update, members, rows)?,
            Op::CheckState(CheckState {}) => batch.is_cut = true,
            Op::Put(_)
            | Op::DeleteRange(_)
            | Op::Txn(_)
            | Op::Compact(_)
            | Op::LeaseGrant(_)
            | Op::LeaseRevoke(_)
            | Op::LeaseExpire(_)
            | Op::LeaseCheckpoint(_)
            | Op::Consul(_) => {
                let text = "this kind of keyspace does not support the command".to_owned();
                return Err(Error::Invalid(text).into());
            }
        }
        Ok(CommandResult::None)
    }
}
