//! The keyspaces beside the default one: which group holds each, and with what it begins. Part of the default keyspace's
//! applied state.
//!
//! Whatever a member needs to begin a group in its log is in the record, and the same for all, so that one that comes late
//! begins it as the first ones did. A keyspace stays: no command removes one.

use std::sync::Arc;

use bytes::BufMut;
use flotilla_machine::Membership;
use prost::Message;
use raft_log::{GroupId, Index, NodeId};

use super::table::{Audience, Table};
use crate::Error;
use crate::mvcc::read::Read;
use crate::state::batch::Rows;
use crate::state::codec::{self, Fields, KEYSPACE, Keys, Meta, damaged};
use crate::state::groups::MAP_GROUP;
use crate::state::types::KeyspaceTable;
use flotilla_engine::EngineError;
use flotilla_proto::command::{Keyspace, KeyspaceKind, RegisterKeyspace};

/// How many there may be beside the default one: each takes a group, which costs memory on every member.
pub const KEYSPACES_MAX: usize = 1_000;
/// Bytes of a name.
pub(crate) const KEYSPACE_NAME_MAX: usize = 63;
/// The default keyspace's group is the one before.
const FIRST_GROUP: u64 = 2;
/// The name of the map of ranged keyspaces, which no keyspace can have.
pub const MAP_NAME: &str = "@ranges";

/// No member has this id. At the start of `first_voters` it says that only the following member votes at first, because it has the state.
pub const ONLY_VOTER: u64 = 0;

/// The group that holds a keyspace.
#[must_use]
pub fn group_of(keyspace: &Keyspace) -> GroupId {
    GroupId(keyspace.group)
}

/// Under which members the group of a keyspace begins.
#[must_use]
pub fn first_members(keyspace: &Keyspace) -> Membership {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    Membership {
        learners: ids(&keyspace.learners),
        ..Membership::of_voters(ids(&keyspace.voters))
    }
}

/// The table, as the state machine keeps it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keyspaces {
    table: Arc<KeyspaceTable>,
    /// Something in it changed since it was told.
    changed: bool,
}

impl Keyspaces {
    /// Notes a keyspace, unless it is known. `membership` is the default keyspace's, if applied entries have named one: the
    /// members that its group begins with.
    pub(crate) fn register(
        &mut self,
        request: RegisterKeyspace,
        membership: Option<&Membership>,
        rows: &mut Rows,
    ) -> Result<(), Error> {
        let kind = KeyspaceKind::try_from(request.kind)
            .map_err(|_| Error::Invalid(format!("unknown keyspace kind {}", request.kind)))?;
        if let Some(known) = self.table.get(&request.name) {
            return check_kind(known, kind).map_err(Error::Refused);
        }
        check_name_of(kind, &request.name).map_err(Error::Invalid)?;
        if self.table.len() >= KEYSPACES_MAX {
            let text = format!("the limit of {KEYSPACES_MAX} keyspaces has been reached");
            return Err(Error::Full(text));
        }
        let ids = |ids: &[NodeId]| ids.iter().map(|id| id.0).collect();
        let (voters, learners) = match (&request.first_voters[..], membership) {
            ([ONLY_VOTER, voter, learners @ ..], _) => (vec![*voter], learners.to_vec()),
            (_, Some(membership)) => (ids(&membership.voters), ids(&membership.learners)),
            (_, None) => (request.first_voters, Vec::new()),
        };
        // None is ever removed, so the largest number is the newest.
        let newest = self.table.values().map(|known| known.group).max();
        let keyspace = Keyspace {
            name: request.name,
            group: match kind {
                KeyspaceKind::Map => MAP_GROUP.0,
                _ => newest.map_or(FIRST_GROUP, |newest| FIRST_GROUP.max(newest + 1)),
            },
            creation: request.creation,
            voters,
            learners,
            kind: request.kind,
        };
        let key = rows.keys.with_rest(KEYSPACE, keyspace.name.as_bytes());
        rows.put(key, record_of(&keyspace));
        Arc::make_mut(&mut self.table).insert(keyspace.name.clone(), keyspace);
        self.changed = true;
        Ok(())
    }
}

pub(crate) fn record_of(keyspace: &Keyspace) -> bytes::Bytes {
    let mut record = codec::record(keyspace.encoded_len());
    record.put_slice(&keyspace.encode_to_vec());
    record.freeze()
}

impl Table for Keyspaces {
    fn load(&mut self, read: &dyn Read, keys: Keys, _: &Meta) -> Result<(), EngineError> {
        let mut table = KeyspaceTable::new();
        for pair in read.scan(&keys.first(KEYSPACE), &keys.end(KEYSPACE)) {
            let record = Fields::of(pair?.1)?.rest();
            let keyspace = Keyspace::decode(record);
            let keyspace = keyspace.map_err(|_| damaged("a keyspace record cannot be decoded"))?;
            table.insert(keyspace.name.clone(), keyspace);
        }
        (self.table, self.changed) = (Arc::new(table), true);
        Ok(())
    }

    fn publish(&mut self, audience: &Audience, _: Index) {
        if std::mem::take(&mut self.changed) {
            audience.store.publish_keyspaces(Arc::clone(&self.table));
        }
    }
}

/// A name belongs to the kind that it was registered with.
///
/// # Errors
/// The keyspace is of the other kind.
pub fn check_kind(known: &Keyspace, kind: KeyspaceKind) -> Result<(), String> {
    if known.kind == kind as i32 {
        return Ok(());
    }
    let name = &known.name;
    Err(match kind {
        KeyspaceKind::Etcd => format!(
            "\"{name}\" is already a Consul datacenter, so an etcd keyspace cannot have that name; choose another one"
        ),
        KeyspaceKind::Consul => format!(
            "\"{name}\" is already an etcd keyspace, so a Consul datacenter cannot have that name; choose another one"
        ),
        KeyspaceKind::Map => format!("\"{name}\" is not the range directory"),
    })
}

/// Names of keyspaces are names in logs, metrics and flags. This is about those of etcd's kind.
///
/// # Errors
/// What is wrong with it.
pub fn check_keyspace_name(name: &str) -> Result<(), String> {
    check_name_of(KeyspaceKind::Etcd, name)
}

/// As [`check_keyspace_name`], of any kind: Consul's datacenters may have a `_` in their names.
///
/// # Errors
/// What is wrong with it.
pub fn check_name_of(kind: KeyspaceKind, name: &str) -> Result<(), String> {
    if kind == KeyspaceKind::Map {
        let is_map = name == MAP_NAME;
        return is_map
            .then_some(())
            .ok_or_else(|| format!("{name:?} is not the range directory"));
    }
    let is_consul = kind == KeyspaceKind::Consul;
    let is_plain = |byte: u8| {
        let is_mark = byte == b'-' || (byte == b'_' && is_consul);
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || is_mark
    };
    let is_sound = !name.is_empty()
        && name.len() <= KEYSPACE_NAME_MAX
        && name.bytes().all(is_plain)
        && !name.starts_with(['-', '_'])
        && name != "default";
    if is_sound {
        return Ok(());
    }
    let name = name.escape_default();
    Err(match kind {
        KeyspaceKind::Etcd | KeyspaceKind::Map => format!(
            "\"{name}\" is not a valid keyspace name: use 1 to {KEYSPACE_NAME_MAX} characters from a-z, 0-9 and \"-\"; it must not \
             start with \"-\" or be \"default\""
        ),
        KeyspaceKind::Consul => format!(
            "\"{name}\" is not a valid datacenter name: use 1 to {KEYSPACE_NAME_MAX} characters from a-z, 0-9, \"-\" and \"_\"; it \
             must not start with \"-\" or \"_\", or be \"default\""
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: Keys = Keys {
        group: GroupId(1),
        generation: 0,
    };

    fn request(name: &str) -> RegisterKeyspace {
        RegisterKeyspace {
            name: name.to_owned(),
            creation: 7,
            first_voters: vec![1, 2],
            ..RegisterKeyspace::default()
        }
    }

    #[test]
    fn keyspace_begins_with_the_members_of_its_entry_and_stays_as_it_is() {
        let (mut known, mut rows) = (Keyspaces::default(), Rows::new(KEYS));
        known.register(request("a"), None, &mut rows).unwrap();
        let joint = Membership {
            voters_outgoing: vec![NodeId(1)],
            learners: vec![NodeId(9)],
            ..Membership::of_voters([NodeId(3), NodeId(4)])
        };
        let later = Some(&joint);
        known.register(request("b"), later, &mut rows).unwrap();
        let first = Arc::clone(&known.table);
        assert!(std::mem::take(&mut known.changed), "two are new");
        known.register(request("a"), later, &mut rows).unwrap();
        assert!(!known.changed, "it is known");
        assert_eq!((rows.changes.len(), first.len()), (2, 2));
        let (a, b) = (&first["a"], &first["b"]);
        assert_eq!((group_of(a), group_of(b)), (GroupId(2), GroupId(3)));
        assert_eq!(
            first_members(a),
            Membership::of_voters([NodeId(1), NodeId(2)])
        );
        // Whoever begins it takes the members to come; a new group has nothing that the others have decided.
        assert_eq!(first_members(b).voters, joint.voters);
        assert_eq!(first_members(b).learners, joint.learners);
        assert!(first_members(b).voters_outgoing.is_empty());
    }

    #[test]
    fn more_keyspaces_than_there_may_be_and_wrong_names_are_refused() {
        let (mut known, mut rows) = (Keyspaces::default(), Rows::new(KEYS));
        for number in 0..KEYSPACES_MAX {
            let request = request(&format!("ks-{number}"));
            known.register(request, None, &mut rows).unwrap();
        }
        let many = known.register(request("more"), None, &mut rows);
        assert!(matches!(many, Err(Error::Full(_))));
        let long = "a".repeat(KEYSPACE_NAME_MAX + 1);
        for name in ["", "default", "A", "-a", "a b", "\u{e9}", &long] {
            let wrong = known.register(request(name), None, &mut rows);
            assert!(matches!(wrong, Err(Error::Invalid(_))), "{name}");
        }
        assert_eq!(known.table.len(), KEYSPACES_MAX);
    }

    /// Older members and older directories have records without a kind.
    #[test]
    fn keyspace_of_etcds_kind_is_written_as_before() {
        let (mut known, mut rows) = (Keyspaces::default(), Rows::new(KEYS));
        known.register(request("a"), None, &mut rows).unwrap();
        let expected = [[10, 1, b'a'].as_slice(), &[16, 2], &[24, 7], &[34, 2, 1, 2]];
        assert_eq!(known.table["a"].encode_to_vec(), expected.concat());
        let sent = [[10, 1, b'a'].as_slice(), &[16, 7], &[26, 2, 1, 2]];
        assert_eq!(request("a").encode_to_vec(), sent.concat());
    }

    #[test]
    fn name_belongs_to_the_kind_that_had_it_first() {
        let (mut known, mut rows) = (Keyspaces::default(), Rows::new(KEYS));
        let consul = |name: &str| RegisterKeyspace {
            kind: KeyspaceKind::Consul as i32,
            ..request(name)
        };
        known.register(request("a"), None, &mut rows).unwrap();
        known.register(consul("dc_1"), None, &mut rows).unwrap();
        known.register(consul("dc_1"), None, &mut rows).unwrap();
        assert_eq!(known.table["dc_1"].kind(), KeyspaceKind::Consul);
        for (other, text) in [
            (consul("a"), "\"a\" is already an etcd keyspace"),
            (request("dc_1"), "\"dc_1\" is already a Consul datacenter"),
        ] {
            let refused = known.register(other, None, &mut rows).unwrap_err();
            assert!(refused.to_string().starts_with(text), "{refused}");
        }
        for wrong in [request("b_c"), consul("_b"), consul("B"), consul("default")] {
            let refused = known.register(wrong, None, &mut rows);
            assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
        }
        let future = RegisterKeyspace {
            kind: 9,
            ..request("c")
        };
        assert!(known.register(future, None, &mut rows).is_err());
        assert_eq!((known.table.len(), rows.changes.len()), (2, 2));
    }
}
