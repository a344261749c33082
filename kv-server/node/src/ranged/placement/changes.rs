//! The changes that operators ask for: another leader, another replica, a member without ranges, a keyspace less.

use flotilla_sql_store::Pending;
use raft_log::{GroupId, NodeId};

use multiraft::ranged::{Refusal, Surroundings as _};

use super::{Placement, Places};
use crate::ranged::keyspaces::names::backup_name;
use crate::ranged::map::{self, Map};
use crate::ranged::routing::client::Client;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::RangedError;
use flotilla_proto::peer::range_call::Op;
use flotilla_proto::range::{Move, Range};

fn invalid<T>(text: String) -> Result<T, RangedError> {
    Err(RangedError::Invalid(text))
}

fn see_list(name: &str) -> String {
    format!("\"flotilla ranges list {name}\" lists them")
}

fn range_of<'a>(map: &'a Map, name: &str, range: GroupId) -> Result<&'a Range, RangedError> {
    let row = map.keyspaces.get(name);
    let row = row.ok_or_else(|| RangedError::NoKeyspace(name.to_owned()))?;
    match row.range(range) {
        Some((_, found)) => Ok(found),
        None => invalid(format!(
            "{} is not a range of {name:?}; {}",
            range.0,
            see_list(name)
        )),
    }
}

fn silent(member: NodeId) -> RangedError {
    let text = format!("member {:x} does not respond; start it first", member.0);
    RangedError::NotReady(text)
}

fn no_member<T>(member: NodeId) -> Result<T, RangedError> {
    invalid(format!(
        "{:x} is not a member, or has never started; \"flotilla member list\" lists the members",
        member.0
    ))
}

impl Placement {
    #[inline(never)]
    pub(in crate::ranged) fn hand_over<'a>(
        &'a self,
        name: &'a str,
        group: GroupId,
        to: NodeId,
    ) -> Pending<'a, Result<(), RangedError>> {
        Box::pin(async move {
            let map = self.shared.fresh().await?;
            let voters = match self.shared.handle.status(MAP_GROUP) {
                Some(directory) if group == MAP_GROUP && map.keyspaces.contains_key(name) => {
                    directory.voters
                }
                _ => self.shared.holders(range_of(&map, name, group)?),
            };
            if !voters.contains(&to) {
                let list = see_list(name);
                return invalid(format!("{:x} is not a voter of the range; {list}", to.0));
            }
            let client = self.shared.client(None);
            loop {
                self.shared.doubt_leader(group);
                if !client.reach(group).await {
                    break;
                }
                if self.shared.leader(group) == Some(to) {
                    return Ok(());
                }
                // The range takes no writes while it waits for the member, so one that is silent is not tried.
                if !self.shared.is_heard(to) {
                    return Err(silent(to));
                }
                self.shared.call(group, Op::Lead(to.0)).await;
                if !client.pause().await {
                    break;
                }
            }
            Err(RangedError::Refused(group, Refusal::NoLeader))
        })
    }

    #[inline(never)]
    pub(in crate::ranged) fn move_range<'a>(
        &'a self,
        name: &'a str,
        group: GroupId,
        (from, to): (NodeId, NodeId),
    ) -> Pending<'a, Result<(), RangedError>> {
        Box::pin(async move {
            let wish = Move {
                from: from.0,
                to: to.0,
                called_off: false,
            };
            let (client, mut is_ordered) = (self.shared.client(None), false);
            loop {
                let map = self.shared.fresh().await?;
                let range = range_of(&map, name, group)?;
                let holds = |member| map::replica(range, member).is_some();
                match range.r#move {
                    Some(known) => is_ordered |= known == wish,
                    None if holds(to) && !holds(from) && self.shared.is_member(from) => {
                        return Ok(());
                    }
                    None if is_ordered => {
                        return Err(RangedError::NotReady(format!(
                            "the move was cancelled: member {:x} was unreachable, had a full disk, or took too long",
                            to.0
                        )));
                    }
                    None if map.is_merging(group) => {}
                    None => {
                        check_move(name, range, &self.places(&client, &map).await?, (from, to))?;
                        let operations = map.set_move(group, wish).unwrap_or_default();
                        is_ordered = self.shared.commit(&client, operations).await?;
                    }
                }
                if !client.pause().await {
                    let text = format!("range {} is still moving; try again", group.0);
                    return Err(RangedError::NotReady(text));
                }
            }
        })
    }

    #[inline(never)]
    pub(in crate::ranged) fn set_drained(
        &self,
        member: NodeId,
        is_drained: bool,
    ) -> Pending<'_, Result<(), RangedError>> {
        Box::pin(async move {
            let client = self.shared.client(None);
            loop {
                let map = self.shared.fresh().await?;
                let places = self.places(&client, &map).await?;
                if !places.has(member) {
                    return no_member(member);
                }
                let mut held = (map.placed().map(|(_, range)| range))
                    .filter(|range| map::replica(range, member).is_some());
                if is_drained
                    && map.drained.contains(&member)
                    && let Some(full) = held.find_map(|range| places.full_target(range))
                {
                    return Err(RangedError::NotReady(format!(
                        "the drain is waiting, because the disk of member {:x} is full; free some space there, or add a member",
                        full.0
                    )));
                }
                drop(held);
                if map.drained.contains(&member) == is_drained || !self.shared.handle.has(MAP_GROUP)
                {
                    return Ok(());
                }
                if is_drained && let Some((wanted, range)) = places.obstacle_to_drain(member, &map)
                {
                    return Err(RangedError::NotReady(format!(
                        "no other member can host range {}, which should have {wanted} replicas, and the stores that would stay number {}: add members first, \
                         lower its keyspace's replicas, or remove this member without draining it",
                        range.number,
                        places.open().filter(|(id, _)| *id != member).count()
                    )));
                }
                // Two drains must not count on each other's stores.
                let mut operations: Vec<_> = places
                    .open()
                    .map(|(id, _)| map::is_not_drained(id))
                    .collect();
                operations.extend(map::drain(member, is_drained));
                if self.shared.commit(&client, operations).await? {
                    return self.shared.fresh().await.map(drop);
                }
                client.pause_for_map().await?;
            }
        })
    }

    /// With a creation, a later keyspace of that name stays.
    #[inline(never)]
    pub(in crate::ranged) fn remove_keyspace<'a>(
        &'a self,
        name: &'a str,
        creation: Option<u64>,
    ) -> Pending<'a, Result<(), RangedError>> {
        Box::pin(async move {
            let (client, mut has_revoked) = (self.shared.client(None), false);
            let removed: Result<(), RangedError> = async {
                loop {
                    let map = self.shared.fresh().await?;
                    let is_meant = creation.is_none_or(|creation| map.created(creation).is_some());
                    let operations = map.drop_keyspace(name).filter(|_| is_meant);
                    let operations =
                        operations.ok_or_else(|| RangedError::NoKeyspace(name.to_owned()))?;
                    // The grants wait for the restore that replaces an unfinished one.
                    if let Some(row) = map.keyspaces.get(name).filter(|row| !row.is_closed()) {
                        let granted = backup_name(name, row.database.as_deref());
                        has_revoked |= self.shared.revoke_grants(&granted).await?;
                    }
                    if self.shared.commit(&client, operations).await? {
                        return self.shared.fresh().await.map(drop);
                    }
                    // A range was split or moved meanwhile.
                    client.pause_for_map().await?;
                }
            }
            .await;
            // The drop may still take effect, so grants that came back could open the next keyspace of this name.
            removed.map_err(|error| match has_revoked {
                true => RangedError::NotReady(format!(
                    "the drop has revoked the grants of roles, and then failed: {error}; drop again, or run \"flotilla role grant\" again"
                )),
                false => error,
            })
        })
    }

    /// Whether a member may be removed from the cluster as far as ranges go. A range that all other stores hold has nowhere to move,
    /// so it only has to keep a majority.
    pub(in crate::ranged) fn check_removal(&self, member: NodeId) -> Result<(), String> {
        let map = self.shared.map();
        let Some(places) = Places::current(&self.shared, &map) else {
            return Ok(());
        };
        let all = map.placed().map(|(_, range)| range);
        let needed: Vec<&Range> = all.filter(|one| places.is_needed(member, one)).collect();
        if let Some(stuck) = needed.iter().find(|range| !places.has_majority(range)) {
            return Err(format!(
                "the member holds range {}, which has no majority: start the range's members, or drop its keyspace and restore a \
                 backup; \"flotilla ranges list\" lists the members",
                stuck.number
            ));
        }
        match needed.len() {
            0 => Ok(()),
            count => Err(format!(
                "the member holds {count} ranges; move them away first with \"flotilla ranges drain {:x}\"",
                member.0
            )),
        }
    }

    /// The members as a majority has them, once they are not changing.
    pub(in crate::ranged) async fn places(
        &self,
        client: &Client<'_>,
        map: &Map,
    ) -> Result<Places, RangedError> {
        loop {
            if self.shared.catch_up_with_members().await.is_some()
                && let Some(places) = Places::current(&self.shared, map)
            {
                return Ok(places);
            }
            if !client.pause().await {
                let text = "the membership is changing, or the cluster has no leader; try again";
                return Err(RangedError::NotReady(text.to_owned()));
            }
        }
    }
}

fn check_move(
    name: &str,
    range: &Range,
    places: &Places,
    (from, to): (NodeId, NodeId),
) -> Result<(), RangedError> {
    let holds = |member| map::replica(range, member).is_some();
    let (list, number) = (see_list(name), range.number);
    if range.replicas.is_empty() {
        invalid(format!(
            "the ranges of {name:?} are replicated on every member; to use fewer replicas, restore a backup of the keyspace"
        ))
    } else if !holds(from) {
        invalid(format!(
            "{:x} does not hold a replica of range {number}; {list}",
            from.0
        ))
    } else if holds(to) {
        invalid(format!(
            "{:x} already holds a replica of range {number}; {list}",
            to.0
        ))
    } else if !places.has(to) {
        no_member(to)
    } else if !places.is_open(to) {
        invalid(format!(
            "member {:x} cannot accept ranges: it is drained, or it is a learner in a cluster with fewer than three voters",
            to.0
        ))
    } else if !places.is_heard(to) {
        Err(silent(to))
    } else if places.is_full(to) {
        Err(RangedError::NotReady(format!(
            "the disk of member {:x} is full; free some space there, or choose another member",
            to.0
        )))
    } else if !places.has_majority(range) {
        Err(RangedError::NotReady(format!(
            "range {number} has no majority, and cannot move: start its members; {list}"
        )))
    } else {
        Ok(())
    }
}
