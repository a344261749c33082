//! Detects that the other members refuse this one permanently, so that it exits instead of pretending to serve.

use multiraft::Fatal;
use multiraft::transport::{PeerStatus, Refusal};
use raft_log::NodeId;

/// A refusal that no retry can overcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Permanent {
    /// This member's data directory is lost or outdated.
    Directory,
    /// Its version is too old.
    Version,
}

/// The kind and the reason, if a peer refuses this member permanently. Peers send only a text, and `f57ce735` has these words too.
fn permanent(me: NodeId, link: &PeerStatus) -> Option<(Permanent, &str)> {
    let Some(Refusal::ByPeer(text)) = link.refusal.as_ref().filter(|_| !link.linked) else {
        return None;
    };
    let reason = text.strip_prefix(&format!("member {:x} ", me.0))?;
    if reason.contains("remove the member and add it again") {
        return Some((Permanent::Directory, reason));
    }
    reason
        .contains("is too old")
        .then_some((Permanent::Version, reason))
}

fn failure(me: NodeId, reason: &str) -> String {
    format!(
        "the other members permanently refuse this member: member {:x} {reason}",
        me.0
    )
}

/// Fails if so many voters refuse this member permanently that the rest are no majority. A single peer is not enough, because its own data
/// directory may be the wrong one.
pub(super) fn check(me: NodeId, voters: &[NodeId], links: &[PeerStatus]) -> Result<(), Fatal> {
    let of_voters = links.iter().filter(|link| voters.contains(&link.id));
    let reasons: Vec<_> = of_voters.filter_map(|link| permanent(me, link)).collect();
    match reasons.first() {
        Some(&(kind, reason)) if voters.len() - reasons.len() <= voters.len() / 2 => {
            let (refusal, text) = (reason.to_owned(), failure(me, reason));
            Err(match kind {
                Permanent::Directory => Fatal::WrongDirectory { refusal, text },
                Permanent::Version => Fatal::Other(text),
            })
        }
        _ => Ok(()),
    }
}

/// Fails if any of these peers has known this member with another data directory. `record` stores that, and completes the message.
pub(super) fn check_disk(
    me: NodeId,
    links: &[PeerStatus],
    record: impl FnOnce(&str) -> String,
) -> Result<(), Fatal> {
    let mut reasons = links.iter().filter_map(|link| permanent(me, link));
    let reason = reasons.find(|(kind, _)| *kind == Permanent::Directory);
    reason.map_or(Ok(()), |(_, reason)| {
        Err(Fatal::WrongDirectory {
            refusal: reason.to_owned(),
            text: record(&failure(me, reason)),
        })
    })
}

#[cfg(test)]
mod tests {
    use raft_log::StoreId;

    use super::super::book::other_disk;
    use super::*;

    /// Whether member 1 exits when the other voters report these refusals.
    fn exits(refusals: &[&Refusal]) -> bool {
        let link = |(refusal, id): (&&Refusal, u64)| PeerStatus {
            id: NodeId(id),
            linked: false,
            linked_for: None,
            links: 0,
            bytes_sent: 0,
            bytes_received: 0,
            messages_dropped: 0,
            messages_waiting: 0,
            bytes_waiting: 0,
            refusal: Some((*refusal).clone()),
        };
        let links: Vec<_> = refusals.iter().zip(2..).map(link).collect();
        let mut voters = vec![NodeId(1)];
        voters.extend(links.iter().map(|link| link.id));
        check(NodeId(1), &voters, &links).is_err()
    }

    #[test]
    fn member_exits_only_if_permanent_refusals_leave_it_no_majority() {
        let disk = |member| other_disk(NodeId(member), StoreId(7), StoreId(8));
        let refused = &Refusal::ByPeer(disk(1));
        let down = &Refusal::Unreached("connection refused".to_owned());
        assert!(exits(&[refused]) && exits(&[refused, refused]));
        assert!(exits(&[refused, refused, refused, down]));
        assert!(!exits(&[]) && !exits(&[refused, down]));
        assert!(!exits(&[refused, refused, down, down]));
        assert!(!exits(&[&Refusal::Other(refused.to_string())]));
        // This member is the one that refuses.
        assert!(!exits(&[
            &Refusal::Other(disk(2)),
            &Refusal::Other(disk(3))
        ]));
    }
}
