//! Makes a ranged keyspace: one transaction on the map, by which members begin its ranges.

use bytes::Bytes;
use flotilla_sql_store::Pending;
use multiraft::ranged::{Refusal, Surroundings as _};
use raft_log::GroupId;

use super::backup::UNFINISHED;
use crate::ranged::map::being_restored;
use crate::ranged::placement::split::KEY_BYTES_MAX;
use crate::ranged::routing::hashed;
use crate::ranged::upgrade::Confirmers;
use crate::ranged::{Ranges, history, map};
use flotilla_keyspace::mvcc::check_keyspace_name;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::RangedError;
use flotilla_local::membership::levels::Level;
use flotilla_proto::range::Keyspace;
use flotilla_proto::v1::{CreateRequest, RangedKeyspace};

const HISTORY_SECONDS_MAX: u32 = 30 * 24 * 3_600;
/// Ranges that a keyspace begins with.
const NEW_RANGES_MAX: usize = 1_024;
/// Bytes above which a range is split unless its keyspace says otherwise, and at least.
const SPLIT_BYTES: u64 = 256 << 20;
const SPLIT_BYTES_MIN: u64 = 1 << 20;
/// Requests a second above which it is.
const SPLIT_REQUESTS: u32 = 10_000;
/// The stored number of replicas by default, and the most: the line of a range in `PEERS` names them.
const REPLICAS: u32 = *map::DEFAULT_REPLICAS.start() as u32;
const REPLICAS_MAX: u32 = 7;

/// The purpose of a new keyspace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::ranged) enum Purpose<'a> {
    /// Clients of `Ranged`. An equal keyspace may exist already.
    Plain,
    /// It has to be new, and starts closed.
    Restore,
    /// The SQL database of this name. Keyspace and database have to be new.
    Database(&'a str),
}

impl Ranges {
    /// Returns the keyspace and its creation.
    #[inline(never)]
    pub(in crate::ranged) fn add_keyspace<'a>(
        &'a self,
        request: CreateRequest,
        purpose: Purpose<'a>,
    ) -> Pending<'a, Result<(RangedKeyspace, u64), RangedError>> {
        Box::pin(async move {
            let (starts, settings) = (starts(&request)?, settings(&request)?);
            let (name, is_restore) = (&request.name, purpose == Purpose::Restore);
            let database = match purpose {
                Purpose::Database(database) => Some(database),
                Purpose::Plain | Purpose::Restore => None,
            };
            let client = self.shared.client(None);
            self.shared.begin_map(&client).await?;
            let refused = |refusal| RangedError::Refused(MAP_GROUP, refusal);
            let mut proposed = None;
            loop {
                let looked = client.change_map(map::look_at_next()).await;
                let (looked, map) = (looked.map_err(refused)?, self.shared.fresh().await?);
                if let Some(row) = map.keyspaces.get(name) {
                    let creation = row.keyspace.creation;
                    if proposed != Some(creation) && (database.is_some() || row.database.is_some())
                    {
                        return Err(RangedError::Exists(name.clone()));
                    }
                    if proposed != Some(creation) && row.is_closed() {
                        return Err(being_restored(name));
                    }
                    if proposed != Some(creation) && is_restore {
                        return Err(RangedError::Invalid(format!(
                            "another client created {name:?} just now; restore under another name"
                        )));
                    }
                    let known = Keyspace {
                        creation: 0,
                        has_fixed_replicas: false,
                        ..row.keyspace
                    };
                    let first = row
                        .ranges
                        .iter()
                        .filter(|(_, range)| [0, range.number].contains(&range.parent));
                    if known != settings || !first.map(|(start, _)| start).eq(&starts) {
                        return Err(RangedError::Exists(name.clone()));
                    }
                    // Their groups begin as soon as their stores have the row.
                    let groups = row.ranges.values().map(|range| GroupId(range.number));
                    let mut leaderless: Vec<_> = groups.collect();
                    loop {
                        self.shared.learn_leaders(&map, Some(row)).await;
                        leaderless.retain(|range| self.shared.leader(*range).is_none());
                        // A new database is fastest at the member of its first client.
                        if let ([range], Some(_)) = (&leaderless[..], database) {
                            self.shared.handle.hasten_election(*range);
                        }
                        match leaderless.first() {
                            None => return Ok((self.describe(name, row), creation)),
                            Some(_) if client.pause().await => {}
                            Some(_) => return Err(still_starting(name, leaderless.len())),
                        }
                    }
                }
                if database.is_some_and(|database| map.has_database(database)) {
                    return Err(RangedError::Exists(name.clone()));
                }
                if !is_restore && self.shared.lacks_restored_keyspaces() {
                    return Err(RangedError::Invalid(UNFINISHED.to_owned()));
                }
                map.check_room(starts.len())?;
                let mut places = self.placement.places(&client, &map).await?;
                if places.clone().choose(1).is_empty() {
                    let text =
                        "all members are drained; undo that with \"flotilla ranges drain --undo\"";
                    return Err(RangedError::NotReady(text.to_owned()));
                }
                let default = places.default_replicas();
                // A backup has the same number for the default.
                let asked = if is_restore { 0 } else { request.replicas };
                let has_fixed_replicas = match self.fixes_replicas(asked).await {
                    // During an upgrade, the default meets the request for now.
                    Err(_) if default == REPLICAS as usize => false,
                    fixes => fixes?,
                };
                let keyspace = Keyspace {
                    // Drawn once, so no other group has it.
                    creation: looked.at.0,
                    has_fixed_replicas,
                    ..settings
                };
                let wanted = map::wanted_replicas(&keyspace, default);
                let choose = || places.choose(wanted);
                let numbers = (self.shared.unused_number(), &looked);
                let mut added = map::add((name, &keyspace), &starts, numbers, choose);
                added.extend(is_restore.then(|| map::close(&keyspace)));
                if let Some(database) = database {
                    added.extend(map::mark_database(&keyspace, database));
                }
                proposed = Some(keyspace.creation);
                match client.change_map(added).await {
                    // Another one was added meanwhile, perhaps this one.
                    Ok(_) | Err(Refusal::Conflict(_)) => {}
                    Err(refusal) => return Err(refused(refusal)),
                }
            }
        })
    }

    /// Whether a request for so many replicas needs `has_fixed_replicas`. Older members would drop that field, so all must know it.
    pub(super) async fn fixes_replicas(&self, asked: u32) -> Result<bool, RangedError> {
        if asked != REPLICAS {
            return Ok(false);
        }
        let settled = (self.shared).settle_level(Level::SAFE_DEFAULTS, Confirmers::Reachable);
        settled.await.map(|()| true).map_err(|reason| {
            RangedError::NotReady(format!(
                "all members must support a fixed number of {REPLICAS} replicas: {reason}"
            ))
        })
    }
}

fn still_starting(name: &str, ranges: usize) -> RangedError {
    RangedError::NotReady(format!(
        "the keyspace {name:?} was created, but {ranges} of its ranges are still starting; repeat the request to wait for them"
    ))
}

/// Refuses a request that no keyspace can be created from.
pub(super) fn validate(request: &CreateRequest) -> Result<(), RangedError> {
    starts(request).and(settings(request)).map(drop)
}

/// Where the ranges of a new keyspace begin.
fn starts(request: &CreateRequest) -> Result<Vec<Bytes>, RangedError> {
    check_keyspace_name(&request.name).map_err(RangedError::Invalid)?;
    let invalid = |text: String| Err(RangedError::Invalid(text));
    let splits = &request.split_keys;
    let starts = if request.hashed {
        if !splits.is_empty() {
            return invalid("split_keys cannot be used with a hashed keyspace".to_owned());
        }
        hashed::starts(request.ranges.clamp(1, hashed::BUCKETS))
    } else {
        let is_ascending = splits.is_sorted_by(|one, next| one < next);
        if !is_ascending || splits.first().is_some_and(Bytes::is_empty) {
            return invalid(
                "split_keys must be in ascending order, and none may be empty".to_owned(),
            );
        }
        if request.ranges > 1 && request.ranges as usize != splits.len() + 1 {
            return invalid(
                "ranges applies only to a hashed keyspace; use split_keys to split an ordered one"
                    .to_owned(),
            );
        }
        let first = std::iter::once(Bytes::new());
        first.chain(splits.iter().cloned()).collect()
    };
    let too_long = starts.iter().any(|start| start.len() > KEY_BYTES_MAX);
    if too_long || starts.len() > NEW_RANGES_MAX {
        return Err(RangedError::Beyond(format!(
            "a new keyspace may have at most {NEW_RANGES_MAX} ranges, and split keys of at most {KEY_BYTES_MAX} bytes"
        )));
    }
    Ok(starts)
}

/// Those of a new keyspace, with the defaults filled in.
pub(super) fn settings(request: &CreateRequest) -> Result<Keyspace, RangedError> {
    let invalid = |text: String| Err(RangedError::Invalid(text));
    let history_seconds = match request.history_seconds {
        0 => history::HISTORY_SECONDS,
        seconds @ history::HISTORY_SECONDS_MIN..=HISTORY_SECONDS_MAX => seconds,
        _ => {
            return invalid(format!(
                "history_seconds must be between {} and {HISTORY_SECONDS_MAX}",
                history::HISTORY_SECONDS_MIN
            ));
        }
    };
    let split_bytes = match request.split_bytes {
        0 => SPLIT_BYTES,
        bytes @ SPLIT_BYTES_MIN.. => bytes,
        _ => return invalid(format!("split_bytes must be at least {SPLIT_BYTES_MIN}")),
    };
    let replicas = match request.replicas {
        0 => REPLICAS,
        replicas @ ..=REPLICAS_MAX => replicas,
        _ => return invalid(format!("replicas must be at most {REPLICAS_MAX}")),
    };
    Ok(Keyspace {
        creation: 0,
        replicas,
        has_fixed_replicas: false,
        history_seconds,
        hashed: request.hashed,
        split_bytes,
        split_requests: match request.split_requests {
            0 => SPLIT_REQUESTS,
            requests => requests,
        },
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use flotilla_proto::range::Range;

    #[test]
    fn numbers_of_ranges_hold_at_their_edges() {
        let hashed = |ranges| CreateRequest {
            name: "bank".to_owned(),
            hashed: true,
            ranges,
            ..CreateRequest::default()
        };
        assert_eq!(starts(&hashed(1_024)).unwrap().len(), 1_024);
        let refused = starts(&hashed(1_025));
        assert!(matches!(refused, Err(RangedError::Beyond(_))));
        let range = |number| Range {
            number,
            ..Range::default()
        };
        let ranges: Vec<_> = (0..99_999).map(range).collect();
        let map = map::Map::of_ranges(3, &ranges, &BTreeSet::new());
        assert_eq!(map.check_room(1), Ok(()));
        assert!(matches!(map.check_room(2), Err(RangedError::Beyond(_))));
    }

    #[test]
    fn settings_hold_at_their_edges() {
        const DAYS_30: u32 = 30 * 24 * 3_600;
        let is_taken = |history_seconds, split_bytes, replicas| {
            let request = CreateRequest {
                history_seconds,
                split_bytes,
                replicas,
                ..CreateRequest::default()
            };
            settings(&request).is_ok()
        };
        assert!(is_taken(180, 1 << 20, 1) && is_taken(DAYS_30, u64::MAX, 7));
        assert!(!is_taken(179, 0, 0) && !is_taken(DAYS_30 + 1, 0, 0));
        assert!(!is_taken(0, (1 << 20) - 1, 0) && !is_taken(0, 0, 8));
    }
}
