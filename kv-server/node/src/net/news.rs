//! News of a cluster for its operator: the leader and its voters, and members that are lost. One line for each, with
//! the names of members. The reconciler looks from time to time, so times are as exact as its looks are frequent.

use std::collections::BTreeMap;
use std::time::Duration;

use multiraft::GroupStatus;
use multiraft::transport::{PeerStatus, Refusal};
use raft_log::sort::ColdSort;
use raft_log::{NodeId, Term};

use crate::health::listed;
use crate::words::plain;
use flotilla_local::membership::roster::{Member, Roster};

/// How often the reconciler looks where there are other members.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A link that is made again within this time was never lost.
const LOST_AFTER: Duration = Duration::from_millis(300);
/// A longer gap between two looks means that this process did not run.
const PAUSED_AFTER: Duration = Duration::from_secs(2);

/// A kind of event, and a sentence.
pub(super) type Line = (&'static str, String);

/// The state that was told last.
#[derive(Debug, Default)]
pub(super) struct News {
    /// The leader that was told of last, and its term.
    led: Option<(Term, NodeId)>,
    /// Start of the time without a reachable leader.
    leaderless_since: Option<Duration>,
    /// Members whose links were up once.
    links: BTreeMap<NodeId, Link>,
    /// The time of the previous look.
    looked: Option<Duration>,
    /// This process was paused since it last saw a leader, so it cannot tell how long there was none.
    was_paused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Up,
    DownSince(Duration),
    /// And the log says so.
    Lost,
}

/// How things are at one moment.
pub(super) struct Look<'a> {
    /// Time since any moment.
    pub(super) now: Duration,
    pub(super) status: &'a GroupStatus,
    /// The members that elected this one, if it leads.
    pub(super) elected_by: &'a [NodeId],
    pub(super) links: &'a [PeerStatus],
    pub(super) name: &'a dyn Fn(NodeId) -> String,
}

/// The changes between two lists of members, as events.
pub(super) fn changes(before: &Roster, now: &Roster) -> Vec<String> {
    let name = |member: &Member| match member.is_started() {
        true => plain(&member.name).to_string(),
        false => format!("member {:x}", member.id.0),
    };
    let gone = before
        .members
        .iter()
        .filter(|one| now.get(one.id).is_none());
    let mut lines: Vec<_> = gone
        .map(|one| format!("{} was removed", name(one)))
        .collect();
    for member in &now.members {
        let (name, urls) = (name(member), member.peer_urls.join(","));
        let Some(old) = before.get(member.id) else {
            lines.push(format!("{name} was added at {urls}"));
            continue;
        };
        if member.is_started() && !old.is_started() {
            lines.push(format!("{name} joined as member {:x}", member.id.0));
        }
        if member.votes && !old.votes {
            lines.push(format!("{name} became a voter"));
        }
        if !old.is_at(&member.peer_urls) && !old.peer_urls.is_empty() {
            lines.push(format!("{name} moved to {urls}"));
        }
    }
    lines
}

impl News {
    /// Lines for the log and for the list of events.
    pub(super) fn look(&mut self, look: &Look<'_>) -> Vec<Line> {
        let mut lines = Vec::new();
        let previous = self.looked.replace(look.now).unwrap_or(look.now);
        let gap = look.now.saturating_sub(previous);
        if gap >= PAUSED_AFTER {
            let gap = gap.as_secs_f64();
            let line = format!("this member was paused or stalled for {gap:.1} s");
            self.was_paused = true;
            // The status in this look may be from before the pause.
            return vec![("pause", line)];
        }
        self.watch_links(look, &mut lines);
        self.watch_leader(look, &mut lines);
        lines
    }

    /// Call this instead of [`Self::look`] while the member has no peers, so that the gap does not count as a pause.
    pub(super) fn skip(&mut self) {
        self.looked = None;
    }

    fn watch_leader(&mut self, look: &Look<'_>, lines: &mut Vec<Line>) {
        let GroupStatus { node, term, .. } = *look.status;
        let Some(leader) = look.status.leader else {
            self.leaderless_since.get_or_insert(look.now);
            return;
        };
        let is_linked = |id| look.links.iter().any(|link| link.id == id && link.linked);
        if self.led == Some((term, leader)) {
            if leader == node || is_linked(leader) {
                self.leaderless_since = None;
                self.was_paused = false;
            } else {
                self.leaderless_since.get_or_insert(look.now);
            }
            return;
        }
        let mut line = format!("{} leads in term {term}", (look.name)(leader));
        if leader == node && !look.elected_by.is_empty() {
            let mut names: Vec<_> = look.elected_by.iter().map(|id| (look.name)(*id)).collect();
            names.cold_sort();
            line.push_str(&format!(", with the votes of {}", listed(&names, "and")));
        }
        // At a start nobody was missed.
        let was_paused = std::mem::take(&mut self.was_paused);
        if let (Some(since), Some(_), false) = (self.leaderless_since, self.led, was_paused) {
            let gap = look.now.saturating_sub(since).as_secs_f64();
            line.push_str(&format!("; for {gap:.1} s there was no leader"));
        }
        self.led = Some((term, leader));
        self.leaderless_since = None;
        lines.push(("leader", line));
    }

    fn watch_links(&mut self, look: &Look<'_>, lines: &mut Vec<Line>) {
        // One that left is not lost.
        self.links
            .retain(|id, _| look.links.iter().any(|link| link.id == *id));
        for link in look.links {
            let known = self.links.get(&link.id).copied();
            let next = match (known, link.linked) {
                (None, false) => continue,
                (Some(Link::Lost), true) => {
                    lines.push(("link", back(look, link.id)));
                    Link::Up
                }
                (_, true) => Link::Up,
                (Some(Link::Up), false) => Link::DownSince(look.now),
                (Some(Link::DownSince(since)), false) if look.now < since + LOST_AFTER => continue,
                (Some(Link::DownSince(_)), false) => {
                    // Its successor may be on its way already.
                    let led = self.led.map(|(_, leader)| leader);
                    let led = look.status.leader.or(led) == Some(link.id);
                    lines.push(("link", lost(look, link, led)));
                    Link::Lost
                }
                (Some(Link::Lost), false) => continue,
            };
            self.links.insert(link.id, next);
        }
    }
}

/// Says that a member is lost, why, and what that means for clients.
fn lost(look: &Look<'_>, link: &PeerStatus, led: bool) -> String {
    let (all, left) = voters(look);
    let effect = match (left > all / 2, led) {
        (true, false) => "writes continue",
        (true, true) => "they elect another leader",
        (false, _) => "writes are unavailable until a majority is back",
    };
    let led = if led { ", which was the leader" } else { "" };
    let are = if left == 1 { "is" } else { "are" };
    format!(
        "lost {}{led}: {}; {left} of {all} voters {are} left, {effect}",
        (look.name)(link.id),
        link.refusal.as_ref().map_or("no answer".to_owned(), cause),
    )
}

/// Says that a member that was lost is there again.
fn back(look: &Look<'_>, id: NodeId) -> String {
    let (all, here) = voters(look);
    let answer = if here == 1 { "answers" } else { "answer" };
    format!(
        "{} is back; {here} of {all} voters {answer}",
        (look.name)(id)
    )
}

/// All voters, and those that can be reached.
fn voters(look: &Look<'_>) -> (usize, usize) {
    let voters = &look.status.voters;
    let is_here = |id: &&NodeId| {
        **id == look.status.node || look.links.iter().any(|link| link.id == **id && link.linked)
    };
    (voters.len(), voters.iter().filter(is_here).count())
}

/// The innermost cause of an error with its sources, as people say it: `transport error: Connection refused (os error 111)` is a
/// refused connection.
pub(super) fn cause(refusal: &Refusal) -> String {
    let error = refusal.to_string();
    let Some(causes) = error.strip_prefix("transport error: ") else {
        return error;
    };
    plain(causes.rsplit(": ").next().unwrap_or(causes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    fn name(id: NodeId) -> String {
        ["a", "b", "c"][usize::try_from(id.0).unwrap() - 1].to_owned()
    }

    fn link(id: NodeId, linked: bool) -> PeerStatus {
        PeerStatus {
            id,
            linked,
            linked_for: None,
            links: 0,
            bytes_sent: 0,
            bytes_received: 0,
            messages_dropped: 0,
            messages_waiting: 0,
            bytes_waiting: 0,
            refusal: (!linked).then(|| {
                Refusal::Unreached("transport error: Connection refused (os error 111)".to_owned())
            }),
        }
    }

    /// The lines in the log of `a` about a moment; `b` and `c` are linked or not.
    fn look(news: &mut News, ms: u64, term: u64, leader: Option<NodeId>, up: [bool; 2]) -> String {
        let status = GroupStatus {
            node: A,
            term: Term(term),
            leader,
            voters: vec![A, B, C],
            ..GroupStatus::default()
        };
        let lines = news.look(&Look {
            now: Duration::from_millis(ms),
            status: &status,
            elected_by: &[A, C],
            links: &[link(B, up[0]), link(C, up[1])],
            name: &name,
        });
        let lines: Vec<_> = lines.into_iter().map(|(_, line)| line).collect();
        lines.join("\n")
    }

    #[test]
    fn leader_that_dies_is_two_lines_its_loss_and_the_next_one() {
        let news = &mut News::default();
        assert_eq!(look(news, 0, 0, None, [false, false]), "");
        assert_eq!(
            look(news, 100, 1, Some(B), [true, true]),
            "b leads in term 1"
        );
        assert_eq!(look(news, 200, 1, Some(B), [true, true]), "");
        assert_eq!(look(news, 1_000, 1, Some(B), [false, true]), "");
        assert_eq!(
            look(news, 1_300, 1, None, [false, true]),
            "lost b, which was the leader: connection refused; 2 of 3 voters are left, they elect another leader"
        );
        assert_eq!(look(news, 1_400, 1, None, [false, true]), "");
        assert_eq!(
            look(news, 2_300, 2, Some(A), [false, true]),
            "a leads in term 2, with the votes of a and c; for 1.3 s there was no leader"
        );
        assert_eq!(look(news, 2_400, 2, Some(A), [false, true]), "");
        let back = "b is back; 3 of 3 voters answer";
        assert_eq!(look(news, 2_500, 2, Some(A), [true, true]), back);
        assert_eq!(look(news, 2_600, 2, Some(A), [true, true]), "");
    }

    #[test]
    fn paused_member_reports_its_pause_and_not_a_time_without_a_leader() {
        let news = &mut News::default();
        look(news, 0, 1, Some(A), [true, true]);
        assert_eq!(look(news, 100, 1, None, [true, true]), "");
        let paused = "this member was paused or stalled for 40.0 s";
        assert_eq!(look(news, 40_100, 1, None, [true, true]), paused);
        let told = look(news, 40_200, 2, Some(B), [true, true]);
        assert_eq!(told, "b leads in term 2");
        news.skip();
        assert_eq!(look(news, 90_000, 2, Some(B), [true, true]), "");
    }

    #[test]
    fn majority_that_is_lost_is_told_and_a_short_break_is_not() {
        let news = &mut News::default();
        look(news, 0, 1, Some(A), [true, true]);
        assert_eq!(look(news, 100, 1, Some(A), [false, true]), "");
        assert_eq!(look(news, 300, 1, Some(A), [true, true]), "");
        assert_eq!(look(news, 1_000, 1, Some(A), [false, false]), "");
        let told = look(news, 1_300, 1, Some(A), [false, false]);
        let lines: Vec<_> = told.lines().collect();
        assert_eq!(lines.len(), 2, "{told}");
        let expected = "lost c: connection refused; 1 of 3 voters is left, writes are unavailable until a majority is back";
        assert_eq!(lines[1], expected);
        assert_eq!(look(news, 2_000, 1, Some(A), [false, false]), "");
    }
}
