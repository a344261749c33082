//! `flotilla ranges move`, `drain` and `drop`. The members do the work, so it goes on when a command that waits for it is ended.

use std::time::Duration;

use flotilla_client::{Client, ErrorKind};
use flotilla_ranges::pb;
use pb::change_request::Change;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::ask::{ServerArgs, refused};
use crate::failure::{Failure, print};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A move or a drain that makes no progress for so long says what it needs.
const STALL: Duration = Duration::from_secs(30);

/// The ranges that can move. Those of a keyspace from a version without placement lie on all members.
fn ranges(answer: &pb::RangesResponse) -> impl Iterator<Item = &pb::Range> {
    let keyspaces = answer.keyspaces.iter();
    let placed = keyspaces.filter(|keyspace| keyspace.replicas != 0);
    placed.flat_map(|keyspace| &keyspace.ranges)
}

/// Moves a replica, and returns the keyspace once the move has ended.
pub(super) fn move_replica(
    server: &ServerArgs,
    name: &str,
    replica: pb::MoveReplica,
) -> Result<pb::RangesResponse, Failure> {
    let request = pb::ChangeRequest {
        keyspace: name.to_owned(),
        change: Some(Change::Move(replica)),
    };
    server.connected(async |client: Client| {
        let mut told_at = Instant::now();
        loop {
            let error = match client.change(request.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if !matches!(
                error.kind(),
                ErrorKind::NotReady | ErrorKind::OutcomeUnknown
            ) {
                return Err(refused(error));
            }
            // A member waits for a move only for some seconds. The map tells a refusal from a wait, also for an earlier move of the range.
            let keyspace = name.to_owned();
            let Ok(listed) = client.list(pb::ListRequest { keyspace }).await else {
                return Err(refused(error));
            };
            let pb::MoveReplica { range, from, to } = replica;
            let range = ranges(&listed).find(|one| one.number == range).cloned();
            let range = range.unwrap_or_default();
            if (range.moving_from, range.moving_to) == (0, 0) {
                let has_ended = range.replicas.contains(&to) && !range.replicas.contains(&from);
                return has_ended.then_some(listed).ok_or_else(|| refused(error));
            }
            if !server.json && told_at.elapsed() >= STALL {
                let number = range.number;
                print(&format!(
                    "range {number} is still moving; that needs a majority of its replicas\n"
                ))?;
                told_at = Instant::now();
            }
            sleep(LOOK_EVERY).await;
        }
    })
}

/// Marks a member as drained, and waits until it holds no range.
pub(super) fn drain(server: &ServerArgs, member: u64, label: &str) -> Result<(), Failure> {
    let holds = |range: &&pb::Range| {
        range.replicas.contains(&member) || [range.moving_from, range.moving_to].contains(&member)
    };
    let tell = |text: String| if server.json { Ok(()) } else { print(&text) };
    let goes_on = |error| {
        Failure::Failed(format!(
            "{error}; the drain continues: run this command again to wait for it to finish"
        ))
    };
    let mut listed = server.change("", Change::Drain(member))?;
    server.connected(async |client: Client| {
        let (mut told, mut told_at) = (0, Instant::now());
        loop {
            let held = ranges(&listed).filter(holds).count();
            if held == 0 {
                return Ok(());
            }
            if !listed.drained.contains(&member) {
                return Err(Failure::Failed(format!(
                    "the drain of member {label} was cancelled; ranges left on it: {held}"
                )));
            }
            if held != told || told_at.elapsed() >= STALL {
                let mut hint = String::new();
                if held == told {
                    // A repeated request fails with the obstacle, if the member knows one.
                    let again = pb::ChangeRequest { keyspace: String::new(), change: Some(Change::Drain(member)) };
                    hint = match client.change(again).await {
                        Ok(_) => "; a move needs a majority of the range's replicas, and another member that runs and has free space".to_owned(),
                        Err(error) => format!("; {error}"),
                    };
                }
                tell(format!("ranges left on member {label}: {held}{hint}\n"))?;
                (told, told_at) = (held, Instant::now());
            }
            sleep(LOOK_EVERY).await;
            listed = client.list(pb::ListRequest::default()).await.map_err(goes_on)?;
        }
    })?;
    print(&match server.json {
        true => format!(
            "{}\n",
            json!({"member": format!("{member:x}"), "drained": true})
        ),
        false => format!("member {label} holds no ranges, and can be removed\n"),
    })
}

/// Takes the mark of a drain back.
pub(super) fn undrain(server: &ServerArgs, member: u64, label: &str) -> Result<(), Failure> {
    server.change("", Change::Undrain(member))?;
    print(&match server.json {
        true => format!(
            "{}\n",
            json!({"member": format!("{member:x}"), "drained": false})
        ),
        false => format!("member {label} may hold ranges again\n"),
    })
}

/// Removes a keyspace, if the user has confirmed that.
pub(super) fn drop_keyspace(server: &ServerArgs, name: &str, yes: bool) -> Result<(), Failure> {
    if !yes {
        return Err(Failure::Usage(format!(
            "this destroys all keys of {name:?} on all members; add --yes to confirm, and run `flotilla ranges backup` first if you need \
             them"
        )));
    }
    let keyspace = server.keyspace(name)?;
    server.change(&keyspace, Change::Drop(keyspace.clone()))?;
    print(&match server.json {
        true => format!("{}\n", json!({"dropped": name})),
        false => format!("dropped {name}\n"),
    })
}
