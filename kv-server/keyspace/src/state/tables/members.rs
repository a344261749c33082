//! The members: their names and URLs, the disk behind each, and the ids that are never given out again; part of applied
//! state.
//!
//! Who is a member, and who votes, is the group's configuration. What the ids do not say comes in the same entry: the
//! context of a change ([`MemberChange`]), so that there is no moment between the two. A member that begins with the
//! cluster has no row until it publishes itself, which each does once it serves. A row goes with its member; the id stays
//! behind as removed.

use std::sync::Arc;

use bytes::BufMut;
use flotilla_machine::Membership;
use prost::Message;
use raft_log::{Index, NodeId};

use super::table::{Audience, MembersChange, Table};
use crate::Error;
use crate::mvcc::read::Read;
use crate::state::batch::Rows;
use crate::state::codec::{self, Fields, Keys, MEMBER, Meta, REMOVED, damaged};
use crate::state::types::MemberTable;
use flotilla_engine::EngineError;
use flotilla_proto::command::{PublishMember, UpdateMember};

/// The table, as the state machine keeps it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    table: Arc<MemberTable>,
    /// Something in it changed since it was told.
    changed: bool,
}

impl Members {
    /// Takes what a member tells of itself. Nothing from who is known to be no member, or comes with another disk than
    /// before. `membership` is the one in force, if applied entries have named one.
    pub(crate) fn publish_row(
        &mut self,
        mut row: PublishMember,
        membership: Option<&Membership>,
        rows: &mut Rows,
    ) {
        let id = NodeId(row.id);
        if membership.is_some_and(|membership| !membership.contains(id)) {
            return;
        }
        if let Some(known) = self.table.rows.get(&id) {
            if known.store != 0 && row.store != known.store {
                return;
            }
            if !known.peer_urls.is_empty() {
                row.peer_urls.clone_from(&known.peer_urls);
            }
        }
        let known = self.table.rows.get(&id);
        row.joins_as_voter = known.is_some_and(|known| known.joins_as_voter);
        row.request = known.map_or(0, |known| known.request);
        self.put(row, rows);
    }

    /// Gives a member other peer URLs.
    pub(crate) fn update(
        &mut self,
        update: UpdateMember,
        membership: Option<&Membership>,
        rows: &mut Rows,
    ) -> Result<(), Error> {
        let id = NodeId(update.id);
        if membership.is_some_and(|membership| !membership.contains(id)) {
            return Err(Error::MemberNotFound);
        }
        if self.table.is_taken(&update.peer_urls, id) {
            return Err(Error::PeerUrlExists);
        }
        let known = self.table.rows.get(&id).cloned();
        let row = PublishMember {
            id: update.id,
            peer_urls: update.peer_urls,
            ..known.unwrap_or_default()
        };
        self.put(row, rows);
        Ok(())
    }

    fn put(&mut self, row: PublishMember, rows: &mut Rows) {
        let id = NodeId(row.id);
        let mut record = codec::record(row.encoded_len());
        record.put_slice(&row.encode_to_vec());
        rows.put(rows.keys.member(id), record.freeze());
        Arc::make_mut(&mut self.table).rows.insert(id, row);
        self.changed = true;
    }
}

impl Table for Members {
    fn load(&mut self, read: &dyn Read, keys: Keys, meta: &Meta) -> Result<(), EngineError> {
        let membership = meta.membership.as_ref();
        let mut table = MemberTable {
            index: meta.index,
            membership: membership.map(|(_, membership)| membership.clone()),
            ..MemberTable::default()
        };
        for pair in read.scan(&keys.first(MEMBER), &keys.end(MEMBER)) {
            let record = Fields::of(pair?.1)?.rest();
            let row = PublishMember::decode(record);
            let row = row.map_err(|_| damaged("a member's record cannot be decoded"))?;
            table.rows.insert(NodeId(row.id), row);
        }
        for pair in read.scan(&keys.first(REMOVED), &keys.end(REMOVED)) {
            let (key, record) = pair?;
            let id = key.last_chunk::<8>();
            let id = id.ok_or_else(|| damaged("the key of a removed member is too short"))?;
            let request = Fields::of(record)?.u64()?;
            let id = NodeId(u64::from_be_bytes(*id));
            table.removed.insert(id, request);
        }
        (self.table, self.changed) = (Arc::new(table), true);
        Ok(())
    }

    fn change_members(&mut self, change: &MembersChange<'_>, rows: &mut Rows) {
        let MembersChange {
            context,
            before,
            after,
        } = *change;
        let request = context.request;
        for row in &context.added {
            if after.contains(NodeId(row.id)) {
                let row = row.clone();
                self.put(PublishMember { request, ..row }, rows);
            }
        }
        // A member that leaves does so in the last entry of a change, which knows nothing of the request.
        for id in context.promoted.iter().chain(&context.removed) {
            let known = self.table.rows.get(&NodeId(*id)).cloned();
            let row = PublishMember {
                id: *id,
                request,
                ..known.unwrap_or_default()
            };
            self.put(row, rows);
        }
        let votes = |row: &&PublishMember| row.joins_as_voter && after.is_voter(NodeId(row.id));
        let votes: Vec<_> = self.table.rows.values().filter(votes).cloned().collect();
        for row in votes {
            let joins_as_voter = false;
            let row = PublishMember {
                joins_as_voter,
                ..row
            };
            self.put(row, rows);
        }
        let before = before.map(Membership::members).unwrap_or_default();
        let known = self.table.rows.keys().copied();
        let mut gone: Vec<_> = before.into_iter().chain(known).collect();
        gone.retain(|id| !after.contains(*id));
        let table = Arc::make_mut(&mut self.table);
        for id in gone {
            let row = table.rows.remove(&id);
            if row.is_some() {
                rows.delete(rows.keys.member(id));
            }
            table.removed.entry(id).or_insert_with(|| {
                let request = row.map_or(0, |row| row.request);
                let mut record = codec::record(8);
                record.put_u64_le(request);
                rows.put(rows.keys.removed(id), record.freeze());
                request
            });
        }
        table.membership = Some(after.clone());
        self.changed = true;
    }

    fn publish(&mut self, audience: &Audience, index: Index) {
        if std::mem::take(&mut self.changed) {
            Arc::make_mut(&mut self.table).index = index;
            audience.store.publish_members(Arc::clone(&self.table));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use flotilla_proto::command::MemberChange;
    use raft_log::GroupId;

    use super::*;

    const KEYS: Keys = Keys {
        group: GroupId(1),
        generation: 0,
    };

    fn row(id: u64, url: &str) -> PublishMember {
        PublishMember {
            id,
            peer_urls: vec![url.to_owned()],
            ..PublishMember::default()
        }
    }

    fn of(voters: &[u64], outgoing: &[u64], learners: &[u64]) -> Membership {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        Membership {
            voters: ids(voters),
            voters_outgoing: ids(outgoing),
            learners: ids(learners),
        }
    }

    struct World {
        members: Members,
        rows: Rows,
        before: Option<Membership>,
    }

    impl World {
        fn new() -> Self {
            let (members, rows) = (Members::default(), Rows::new(KEYS));
            let before = None;
            Self {
                members,
                rows,
                before,
            }
        }

        fn change(&mut self, change: MemberChange, after: Membership) {
            let change = MembersChange {
                context: &change,
                before: self.before.as_ref(),
                after: &after,
            };
            self.members.change_members(&change, &mut self.rows);
            self.before = Some(after);
        }

        fn publish(&mut self, row: PublishMember) {
            let membership = self.before.as_ref();
            self.members.publish_row(row, membership, &mut self.rows);
        }

        fn table(&self) -> &MemberTable {
            &self.members.table
        }
    }

    #[test]
    fn member_that_was_added_keeps_its_urls_and_its_first_disk() {
        let mut world = World::new();
        let added = MemberChange {
            request: 7,
            added: vec![PublishMember {
                joins_as_voter: true,
                ..row(2, "http://two:1")
            }],
            ..MemberChange::default()
        };
        world.change(added, of(&[1], &[], &[2]));
        world.publish(PublishMember {
            name: "two".to_owned(),
            store: 20,
            ..row(2, "http://elsewhere:1")
        });
        let two = world.table().rows[&NodeId(2)].clone();
        assert_eq!((two.name.as_str(), two.store, two.request), ("two", 20, 7));
        assert_eq!(two.peer_urls, ["http://two:1"]);
        assert!(two.joins_as_voter);
        world.publish(PublishMember {
            name: "wiped".to_owned(),
            store: 21,
            ..row(2, "http://two:1")
        });
        assert_eq!(world.table().rows[&NodeId(2)], two, "another disk");

        let promoted = MemberChange {
            promoted: vec![2],
            ..MemberChange::default()
        };
        world.change(promoted, of(&[1, 2], &[1], &[]));
        assert!(!world.table().rows[&NodeId(2)].joins_as_voter);
    }

    #[test]
    fn member_that_leaves_is_removed_with_the_last_entry_and_for_ever() {
        let mut world = World::new();
        world.publish(row(1, "http://one:1"));
        let removed = MemberChange {
            request: 9,
            removed: vec![3],
            ..MemberChange::default()
        };
        world.change(removed, of(&[1, 2], &[1, 2, 3], &[]));
        assert_eq!(world.table().removed.len(), 0, "it may still decide");
        world.change(MemberChange::default(), of(&[1, 2], &[], &[]));
        assert_eq!(world.table().removed, BTreeMap::from([(NodeId(3), 9)]));
        world.publish(row(3, "http://three:1"));
        let ids: Vec<_> = world.table().rows.keys().copied().collect();
        assert_eq!(ids, [NodeId(1)]);
    }

    #[test]
    fn update_is_refused_for_urls_of_others_and_for_strangers() {
        let mut world = World::new();
        world.publish(row(1, "http://one:1"));
        world.publish(row(2, "http://two:1"));
        let mut update = |id, url: &str, membership: Option<&Membership>| {
            let peer_urls = vec![url.to_owned()];
            let update = UpdateMember { id, peer_urls };
            (world.members).update(update, membership, &mut world.rows)
        };
        let taken = Err(Error::PeerUrlExists);
        assert_eq!(update(1, "http://two:1", None), taken);
        assert_eq!(update(1, "http://one:1", None), Ok(()));
        let members = of(&[1, 2], &[], &[]);
        assert_eq!(update(1, "http://new:1", Some(&members)), Ok(()));
        let missing = Err(Error::MemberNotFound);
        assert_eq!(update(3, "http://three:1", Some(&members)), missing);
    }
}
