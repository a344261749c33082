//! Turns samples of the members into a state that Raft allows.
//!
//! Each member reports on its own schedule, so one sample can be ahead of another: a follower has committed an entry that the leader's
//! older sample does not contain. Where a newer sample proves what another member has done, that member is moved forward. Where it does
//! not say which member did it, the newer sample is held back. Only the terminal and the page see the result; lessons check the samples.

use super::picture::Member;

/// See the module.
pub(super) fn reconcile(members: &mut [Member]) {
    members.iter_mut().for_each(match_own_log);
    for follower in 0..members.len() {
        advance_leader_of(members, follower);
    }
    for at in 0..members.len() {
        let member = &members[at];
        let stored = of_majority(members, member, |other| shared(member, other));
        let term = of_majority(members, member, |other| other.status.term);
        let is_unelected = member.leads() && term < member.status.term;
        let status = &mut members[at].status;
        status.commit = status.commit.min(stored).min(status.last);
        if is_unelected {
            status.leader = None;
        }
    }
}

/// The first index at which the ends of two logs have different terms.
pub(super) fn first_conflict(one: &Member, other: &Member) -> Option<u64> {
    let mut cells = one.tail.iter();
    let conflict = cells.find(|cell| {
        let theirs = other.entry(cell.index);
        theirs.is_some_and(|theirs| theirs.term != cell.term)
    });
    conflict.map(|cell| cell.index)
}

/// A member reports its status and the end of its log in two messages.
fn match_own_log(member: &mut Member) {
    if let Some((index, term)) = member.tail.last().map(|cell| (cell.index, cell.term)) {
        member.status.last = index;
        enter(member, term);
    }
}

fn enter(member: &mut Member, term: u64) {
    if member.status.term < term {
        member.status.term = term;
        member.status.leader = None;
    }
}

/// A follower got its term, the entries of that term, and its commit index from the member that it follows.
fn advance_leader_of(members: &mut [Member], follower: usize) {
    let (status, tail) = (&members[follower].status, members[follower].tail.clone());
    let (name, term, commit) = (status.leader.clone(), status.term, status.commit);
    let mut all = members.iter_mut();
    let Some(leader) = all.find(|member| Some(&member.name) == name.as_ref()) else {
        return;
    };
    if leader.has_lost_disk || leader.status.term > term {
        return;
    }
    enter(leader, term);
    if let Some(last) = tail.last().filter(|cell| cell.term == term) {
        let is_older = leader.tail.last().is_some_and(|cell| cell.term < term);
        if is_older || leader.status.last < last.index {
            // Logs with the same entry are equal up to that entry.
            leader.status.last = last.index;
            leader.tail = tail;
        }
    }
    leader.status.commit = leader.status.commit.max(commit);
}

/// The index up to which two logs are equal, as far as their ends show.
fn shared(one: &Member, other: &Member) -> u64 {
    let shorter = one.status.last.min(other.status.last);
    first_conflict(one, other).map_or(shorter, |index| index.saturating_sub(1))
}

/// The highest value that a majority of a member's voters has reached. A voter that is no longer shown holds nothing back.
fn of_majority(members: &[Member], member: &Member, value: impl Fn(&Member) -> u64) -> u64 {
    let of_voter = |name: &String| {
        let voter = members.iter().find(|voter| voter.name == *name);
        voter.map_or(u64::MAX, &value)
    };
    let mut values: Vec<u64> = member.status.voters.iter().map(of_voter).collect();
    values.sort_unstable();
    let middle = values.len().saturating_sub(1) / 2;
    values.get(middle).copied().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::picture::Phase;
    use crate::demo::protocol::Cell;

    /// `log` has the term of each entry, from index 1.
    fn member(name: &str, term: u64, leader: &str, log: &[u64], commit: u64) -> Member {
        let mut member = Member::new(name.to_owned(), (1, 2), false);
        member.phase = Phase::Serves;
        let cell = |(index, term): (u64, &u64)| Cell {
            index,
            term: *term,
            text: String::new(),
        };
        member.tail = (1..).zip(log).map(cell).collect();
        member.status.term = term;
        member.status.leader = Some(leader.to_owned());
        member.status.last = log.len() as u64;
        member.status.commit = commit;
        member.status.voters = ["a", "b", "c"].map(str::to_owned).to_vec();
        member
    }

    /// The term, last index and commit index of each member.
    fn reconciled(members: &mut [Member; 3]) -> [(u64, u64, u64); 3] {
        reconcile(members);
        let all = members.each_ref();
        all.map(|one| (one.status.term, one.status.last, one.status.commit))
    }

    #[test]
    fn follower_sampled_after_its_leader_moves_the_leader_forward() {
        let mut members = [
            member("a", 1, "a", &[1, 1], 1),
            member("b", 1, "a", &[1, 1, 1], 3),
            member("c", 1, "a", &[1], 1),
        ];
        assert_eq!(reconciled(&mut members), [(1, 3, 3), (1, 3, 3), (1, 1, 1)]);
        assert_eq!(members[0].tail, members[1].tail);
    }

    #[test]
    fn entry_on_no_majority_of_the_samples_is_not_shown_as_committed() {
        // The third entry of c is a different one.
        let mut members = [
            member("a", 2, "a", &[1, 2, 2], 3),
            member("b", 2, "a", &[1, 2], 2),
            member("c", 1, "c", &[1, 1, 1], 1),
        ];
        assert_eq!(reconciled(&mut members), [(2, 3, 2), (2, 2, 2), (1, 3, 1)]);
        // A leader of an old term that has not heard of the new one is a real state.
        assert!(members[0].leads() && members[2].leads());
    }

    #[test]
    fn leader_sampled_before_its_voters_is_not_shown_as_elected_yet() {
        let mut members = [
            member("a", 1, "a", &[1], 1),
            member("b", 2, "b", &[1, 2], 1),
            member("c", 1, "a", &[1], 1),
        ];
        reconcile(&mut members);
        assert!(!members[1].leads());
    }

    #[test]
    fn leader_sampled_before_its_election_enters_the_term_of_its_follower() {
        let mut members = [
            member("a", 1, "a", &[1], 1),
            member("b", 1, "a", &[1], 1),
            member("c", 2, "b", &[1, 2], 2),
        ];
        assert_eq!(reconciled(&mut members), [(1, 1, 1), (2, 2, 2), (2, 2, 2)]);
    }

    #[test]
    fn wiped_leader_gets_no_entries_from_its_followers() {
        let mut members = [
            member("a", 0, "", &[], 0),
            member("b", 1, "a", &[1, 1], 2),
            member("c", 1, "a", &[1, 1], 2),
        ];
        members[0].has_lost_disk = true;
        assert_eq!(reconciled(&mut members), [(0, 0, 0), (1, 2, 2), (1, 2, 2)]);
    }
}
