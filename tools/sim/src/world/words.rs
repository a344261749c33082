//! Faults in words, for people who look at a run.

use std::fmt;

use super::fault::{ChangeKind, CutOff, DiskError, Fault, Moment, Net, SECOND};
use super::film::name;
use super::what_if::Deed;

/// Ticks as milliseconds or seconds.
struct Time(u64);

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ticks @ 0..SECOND => write!(f, "{} ms", ticks * 1_000 / SECOND),
            ticks => write!(f, "{:.1} s", ticks as f64 / SECOND as f64),
        }
    }
}

/// Who does not hear whom.
pub(super) fn partition(cut: &[(usize, usize)]) -> String {
    let Some(&(from, to)) = cut.first() else {
        return "the network is partitioned, with all members on one side".to_owned();
    };
    let all = |is_so: &dyn Fn(usize, usize) -> bool| cut.iter().all(|(from, to)| is_so(*from, *to));
    let (one, other) = (name(from), name(to));
    if cut.len() == 2 && cut.contains(&(to, from)) {
        return format!("{one} and {other} cannot reach each other");
    }
    if all(&|a, _| a == from) {
        return format!("all messages from {one} are lost");
    }
    if all(&|_, b| b == to) {
        return format!("all messages to {other} are lost");
    }
    for alone in [from, to] {
        if all(&|a, b| a == alone || b == alone) {
            return format!("{} is cut off", name(alone));
        }
    }
    // Those on the same side hear each other.
    let members = cut.iter().map(|(_, to)| *to).max().unwrap_or(0).max(from) + 1;
    let side = (0..members).filter(|at| *at == from || !cut.contains(&(from, *at)));
    let side: Vec<String> = side.map(name).collect();
    format!(
        "the network is partitioned, with {} on one side",
        side.join(", ")
    )
}

fn network(net: Net) -> String {
    let mut does = Vec::new();
    if net.loss > 0 {
        does.push(format!("loses {} % of the messages", net.loss));
    }
    if net.duplicates > 0 {
        does.push(format!("duplicates {} %", net.duplicates));
    }
    if net.strays > 0 {
        does.push(format!("delivers {} % very late", net.strays));
    }
    if net.delay > 0 {
        does.push(format!("adds up to {} of delay", Time(net.delay)));
    }
    match does.is_empty() {
        true => "the network behaves normally".to_owned(),
        false => format!("the network {}", does.join(", ")),
    }
}

fn cut_off(who: &str, how: CutOff) -> String {
    match how {
        CutOff::Mute => format!("all messages from {who} are lost"),
        CutOff::Deaf => format!("all messages to {who} are lost"),
        CutOff::Alone => format!("{who} is cut off"),
        CutOff::With(other) => format!("{who} is cut off together with {}", name(other)),
        CutOff::From(other) => format!("{who} and {} cannot reach each other", name(other)),
        CutOff::MuteAndDeafTo(other) => {
            format!(
                "all messages from {who} are lost, as are those to it from {}",
                name(other)
            )
        }
    }
}

fn ends(power: bool) -> &'static str {
    if power { "loses power" } else { "crashes" }
}

impl fmt::Display for Deed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(node) => write!(f, "{} is killed", name(*node)),
            Self::CutOff(node) => write!(f, "{} is cut off", name(*node)),
            Self::Lose { from, to, .. } => {
                write!(f, "a message from {} to {} is lost", name(*from), name(*to))
            }
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::WhatIf(deed) => deed.to_string(),
            Self::Crash { node, power, .. } => {
                format!("{} {} at one of its next writes", name(*node), ends(*power))
            }
            Self::PowerLossOfAll { .. } => "all members lose power".to_owned(),
            Self::SlowDisk {
                node, sync_ticks, ..
            } => format!(
                "the disk of {} takes {} per sync",
                name(*node),
                Time(*sync_ticks)
            ),
            Self::DiskError { node, kind, .. } => {
                let what = match kind {
                    DiskError::Read => "read",
                    DiskError::Write => "write",
                    DiskError::Sync => "sync",
                    DiskError::SyncDir => "directory sync",
                };
                format!("a {what} on {} will fail", name(*node))
            }
            Self::DiskFull { node, room, .. } => {
                format!("the disk of {} has {} KB left", name(*node), room / 1_000)
            }
            Self::BitRot { node, .. } => format!("a bit flips on the disk of {}", name(*node)),
            Self::LoseLog { node, .. } => format!(
                "{} is left with a bare majority, and then loses the end of its log",
                name(*node)
            ),
            Self::ClockRate { node, percent, .. } => {
                format!("the clock of {} runs at {percent} % speed", name(*node))
            }
            Self::ClockJump { node, ticks } => {
                format!(
                    "the clock of {} jumps {} forward",
                    name(*node),
                    Time(*ticks)
                )
            }
            Self::Pause { node, .. } => format!("{} is paused", name(*node)),
            Self::SlowApply {
                node, apply_ticks, ..
            } => format!(
                "{} takes {} to apply entries",
                name(*node),
                Time(*apply_ticks)
            ),
            Self::Partition { cut, .. } => partition(cut),
            Self::Network { net, .. } => network(*net),
            Self::Persist { node } => format!("{} flushes its state to disk", name(*node)),
            Self::Transfer { to } => format!("the leader transfers leadership to {}", name(*to)),
            Self::Depose {
                to: Some(to), how, ..
            } => {
                let then = cut_off("the old leader", *how);
                format!(
                    "the leader transfers leadership to {}, and {then}",
                    name(*to)
                )
            }
            Self::Depose { how, .. } => cut_off("the leader", *how),
            Self::OldMail { to, late, .. } => format!(
                "messages to the leader arrive up to {} late; then it transfers leadership to {}",
                Time(*late),
                name(*to)
            ),
            Self::Flap { node, times, .. } => {
                format!("{} crashes {times} times in a row", name(*node))
            }
            Self::Compact { node, .. } => {
                format!("a client of {} compacts the history", name(*node))
            }
            Self::SlowWatcher { watcher, .. } => format!("watcher {} stops reading", watcher + 1),
            Self::Lag { node, .. } => format!("{} is cut off", name(*node)),
            Self::Snapshot { node } => format!("{} creates a snapshot", name(*node)),
            Self::Change { kind, alone, .. } => {
                let what = match kind {
                    ChangeKind::Learner => "request to add a learner",
                    ChangeKind::Voter => "request to add a voter",
                    ChangeKind::Promote => "request to promote a learner",
                    ChangeKind::Remove => "request to remove a member",
                    ChangeKind::Replace => "request to replace a member",
                    ChangeKind::Several => "request to change several members",
                };
                let then = if *alone > 0 {
                    ", and the leader is cut off"
                } else {
                    ""
                };
                format!("{what}{then}")
            }
            Self::SnapshotCrash {
                moment,
                sender,
                power,
                ..
            } => {
                let does = match (moment, sender) {
                    (Moment::Making, _) => "creates",
                    (_, true) => "sends",
                    (Moment::Receiving, _) => "receives",
                    (Moment::Taking, _) => "installs",
                };
                format!("the next member that {does} a snapshot {}", ends(*power))
            }
        };
        f.write_str(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_says_who_does_not_hear_whom() {
        for (cut, text) in [
            (&[(0, 1), (1, 0)][..], "m1 and m2 cannot reach each other"),
            (&[(0, 1), (0, 2)], "all messages from m1 are lost"),
            (&[(0, 2), (1, 2)], "all messages to m3 are lost"),
            (&[(0, 1), (1, 0), (1, 2), (2, 1)], "m2 is cut off"),
            (
                &[
                    (0, 1),
                    (0, 3),
                    (2, 1),
                    (2, 3),
                    (1, 0),
                    (1, 2),
                    (3, 0),
                    (3, 2),
                ],
                "the network is partitioned, with m1, m3 on one side",
            ),
        ] {
            assert_eq!(partition(cut), text);
        }
    }
}
