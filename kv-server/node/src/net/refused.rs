//! Detects that the other members refuse this one permanently, so that it exits instead of pretending to serve.

use multiraft::transport::PeerStatus;
use raft_log::NodeId;

/// Parts of the refusals that no retry can overcome: a lost or outdated data directory, and an outdated binary. Peers send only a text, and
/// released versions use these words too.
const PERMANENT: [&str; 2] = ["remove the member and add it again", "is too old"];

/// The reason, if a peer refuses this member permanently.
fn permanent(me: NodeId, link: &PeerStatus) -> Option<&str> {
    let about_me = format!("it refused this member: member {:x} ", me.0);
    let reason = link.refusal.as_deref()?.strip_prefix(about_me.as_str())?;
    (!link.linked && PERMANENT.iter().any(|part| reason.contains(part))).then_some(reason)
}

fn failure(me: NodeId, reason: &str) -> String {
    format!(
        "the other members permanently refuse this member: member {:x} {reason}",
        me.0
    )
}

/// Fails if so many voters refuse this member permanently that the rest are no majority. A single peer is not enough, because its own data
/// directory may be the wrong one.
pub(super) fn check(me: NodeId, voters: &[NodeId], links: &[PeerStatus]) -> Result<(), String> {
    let of_voters = links.iter().filter(|link| voters.contains(&link.id));
    let reasons: Vec<&str> = of_voters.filter_map(|link| permanent(me, link)).collect();
    match reasons.first() {
        Some(reason) if voters.len() - reasons.len() <= voters.len() / 2 => {
            Err(failure(me, reason))
        }
        _ => Ok(()),
    }
}

/// Fails if any of these peers has known this member with another data directory.
pub(super) fn check_disk(me: NodeId, links: &[PeerStatus]) -> Result<(), String> {
    let mut reasons = links.iter().filter_map(|link| permanent(me, link));
    let reason = reasons.find(|reason| reason.contains(PERMANENT[0]));
    reason.map_or(Ok(()), |reason| Err(failure(me, reason)))
}

#[cfg(test)]
mod tests {
    use raft_log::StoreId;

    use super::super::book::other_disk;
    use super::*;

    /// Whether member 1 exits when the other voters report these refusals.
    fn exits(refusals: &[&str]) -> bool {
        let link = |(refusal, id): (&&str, u64)| PeerStatus {
            id: NodeId(id),
            linked: false,
            linked_for: None,
            links: 0,
            bytes_sent: 0,
            bytes_received: 0,
            messages_dropped: 0,
            messages_waiting: 0,
            bytes_waiting: 0,
            refusal: Some((*refusal).to_owned()),
        };
        let links: Vec<_> = refusals.iter().zip(2..).map(link).collect();
        let mut voters = vec![NodeId(1)];
        voters.extend(links.iter().map(|link| link.id));
        check(NodeId(1), &voters, &links).is_err()
    }

    #[test]
    fn member_exits_only_if_permanent_refusals_leave_it_no_majority() {
        let disk = |member| other_disk(NodeId(member), StoreId(7), StoreId(8));
        let refused: &str = &format!("it refused this member: {}", disk(1));
        let down = "transport error: Connection refused";
        assert!(exits(&[refused]) && exits(&[refused, refused]));
        assert!(exits(&[refused, refused, refused, down]));
        assert!(!exits(&[]) && !exits(&[refused, down]));
        assert!(!exits(&[refused, refused, down, down]));
        assert!(!exits(&[&format!("unauthenticated: {refused}")]));
        // This member is the one that refuses.
        assert!(!exits(&[&disk(2), &disk(3)]));
    }
}
