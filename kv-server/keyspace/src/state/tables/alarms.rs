//! The alarms, part of applied state: which member raised which, and what applying refuses because of them.
//!
//! NOSPACE of any member refuses what grows, on all of them, as in etcd. CORRUPT of a member is for that member's front end:
//! it serves nobody. CORRUPT of member 0 is of the whole cluster, where nobody can say who is right: then commands of
//! clients are refused where they are applied, too.

use std::collections::BTreeMap;

use bytes::BufMut;
use raft_log::{Index, NodeId};

use super::table::{Audience, MembersChange, Table};
use crate::Error;
use crate::mvcc::read::Read;
use crate::state::batch::Rows;
use crate::state::codec::{self, ALARM, Fields, Keys, Meta, damaged};
use flotilla_engine::EngineError;
use flotilla_proto::command::{SetAlarm, command::Op};
use flotilla_proto::etcdserverpb::{AlarmMember, AlarmType, alarm_request::AlarmAction};

/// Alarm and member; members of one alarm lie together.
type Raised = (i32, NodeId);

/// The table, as the state machine keeps it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarms {
    /// Whether a member raised it by itself.
    rows: BTreeMap<Raised, bool>,
    /// Something in it changed since it was told.
    changed: bool,
}

impl Alarms {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// All of them, those of one kind together, and whether a member raised each by itself.
    fn list(&self) -> Vec<(AlarmMember, bool)> {
        let rows = self.rows.iter();
        rows.map(|((alarm, member), automatic)| (member_of(*alarm, *member), *automatic))
            .collect()
    }

    /// Raises or clears what the command names; answers with what it is about, or with nothing where nothing is cleared,
    /// as etcd does.
    pub(crate) fn set(&mut self, command: &SetAlarm, rows: &mut Rows) -> Vec<AlarmMember> {
        let Some(request) = &command.request else {
            return Vec::new();
        };
        let raised = (request.alarm, NodeId(request.member_id));
        let key = rows.keys.alarm(raised);
        let held = self.rows.get(&raised).copied();
        let is_an_alarm =
            AlarmType::try_from(request.alarm).is_ok_and(|kind| kind != AlarmType::None);
        let is_about = match AlarmAction::try_from(request.action) {
            _ if !is_an_alarm => false,
            // One that somebody raised by hand stays theirs.
            Ok(AlarmAction::Activate) => {
                let automatic = command.automatic && held.unwrap_or(true);
                if held != Some(automatic) {
                    let mut record = codec::record(1);
                    record.put_u8(u8::from(automatic));
                    rows.put(key, record.freeze());
                    self.rows.insert(raised, automatic);
                    self.changed = true;
                }
                true
            }
            Ok(AlarmAction::Deactivate) if held.is_some_and(|held| held || !command.automatic) => {
                rows.delete(key);
                self.rows.remove(&raised);
                self.changed = true;
                true
            }
            _ => false,
        };
        let about = is_about.then(|| member_of(request.alarm, raised.1));
        about.into_iter().collect()
    }

    /// Refuses a command of a client that may not be applied now. What the server itself proposes always is.
    pub(crate) fn check(&self, op: &Op) -> Result<(), Error> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let grows = match op {
            Op::Put(_) | Op::LeaseGrant(_) => true,
            Op::Txn(txn) => crate::mvcc::check::may_put(txn),
            // Consul's operations are refused as they are applied, because their growth depends on the state.
            _ => false,
        };
        let corrupt = (AlarmType::Corrupt.into(), NodeId(0));
        if changes_data(op) && self.rows.contains_key(&corrupt) {
            return Err(Error::Corrupt);
        }
        if grows && self.is_full() {
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    /// True while a member has no space left.
    pub(crate) fn is_full(&self) -> bool {
        let no_space = i32::from(AlarmType::Nospace);
        self.rows.keys().any(|(alarm, _)| *alarm == no_space)
    }
}

impl Table for Alarms {
    fn load(&mut self, read: &dyn Read, keys: Keys, _: &Meta) -> Result<(), EngineError> {
        self.rows.clear();
        for pair in read.scan(&keys.first(ALARM), &keys.end(ALARM)) {
            let (key, record) = pair?;
            let raised = codec::split_alarm(&key)?;
            let automatic = match *Fields::of(record)?.rest() {
                [automatic] => automatic != 0,
                _ => return Err(damaged("an alarm record has the wrong length")),
            };
            self.rows.insert(raised, automatic);
        }
        self.changed = true;
        Ok(())
    }

    /// Forgets the alarms of those that left.
    fn change_members(&mut self, change: &MembersChange<'_>, rows: &mut Rows) {
        let members = change.after.members();
        let stays = |member: NodeId| member == NodeId(0) || members.contains(&member);
        let raised = self.rows.keys();
        let gone: Vec<_> = raised
            .filter(|(_, member)| !stays(*member))
            .copied()
            .collect();
        for raised in gone {
            self.rows.remove(&raised);
            rows.delete(rows.keys.alarm(raised));
            self.changed = true;
        }
    }

    fn publish(&mut self, audience: &Audience, _: Index) {
        if std::mem::take(&mut self.changed) {
            audience.store.publish_alarms(self.list());
        }
    }
}

/// Whether a command is a client's change of keys, leases or a catalog. The CORRUPT alarm refuses these, both before they are proposed and
/// when they are applied. The second use makes the result part of the protocol, so it must not change for an existing operation.
pub(crate) fn changes_data(op: &Op) -> bool {
    match op {
        Op::Put(_)
        | Op::DeleteRange(_)
        | Op::Txn(_)
        | Op::Compact(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_)
        | Op::Consul(_) => true,
        // The server proposes these itself, or an operator needs them for the repair.
        Op::LeaseExpire(_)
        | Op::LeaseCheckpoint(_)
        | Op::PublishMember(_)
        | Op::UpdateMember(_)
        | Op::SetAlarm(_)
        | Op::CheckState(_)
        | Op::Auth(_)
        | Op::RegisterKeyspace(_) => false,
    }
}

fn member_of(alarm: i32, member: NodeId) -> AlarmMember {
    AlarmMember {
        member_id: member.0,
        alarm,
    }
}
