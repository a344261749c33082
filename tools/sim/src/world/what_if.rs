//! What if one thing had been different? Changes of a run that begin at a moment: everything before it stays as it was.
//!
//! A change is written as `kill-m2@18.42`, `cut-m2@18.42`, `lose-m1-m2-0@18.42` or `spare-5`, in a flag of `flotilla sim` and in the address
//! of its page. The members of a run are `m1` and on, and its time is in seconds.

use std::fmt;
use std::str::FromStr;

use super::World;
use super::fault::{Fault, SECOND, Scheduled};
use super::film::name;
use super::plan::Plan;

/// Ticks for which a member that is killed stays down, and one that is cut off stays alone.
pub(super) const DEED_TICKS: u64 = 3 * SECOND;

/// Something else than the seed has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// This happens at a tick.
    Do(Deed, u64),
    /// The fault with this number does not happen.
    Spare(usize),
}

/// What somebody wants to happen. Members are named by their place, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Deed {
    /// The process of a member ends, and starts again later.
    Kill(usize),
    /// A member hears nobody and is not heard, for a while.
    CutOff(usize),
    /// A message of this tick is lost: the one that `from` sends to `to` after so many others.
    Lose {
        /// The member that sends it.
        from: usize,
        /// The member that it is for.
        to: usize,
        /// How many it sends there before, in the same tick.
        nth: u64,
    },
}

impl Deed {
    /// The members that must be there for it.
    pub(super) fn members(self) -> Vec<usize> {
        match self {
            Self::Kill(node) | Self::CutOff(node) => vec![node],
            Self::Lose { from, to, .. } => vec![from, to],
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = match self {
            Self::Spare(number) => return write!(f, "spare-{number}"),
            Self::Do(Deed::Kill(node), at) => {
                write!(f, "kill-{}", name(*node))?;
                at
            }
            Self::Do(Deed::CutOff(node), at) => {
                write!(f, "cut-{}", name(*node))?;
                at
            }
            Self::Do(Deed::Lose { from, to, nth }, at) => {
                write!(f, "lose-{}-{}-{nth}", name(*from), name(*to))?;
                at
            }
        };
        write!(f, "@{}.{:02}", at / SECOND, at % SECOND)
    }
}

impl FromStr for Change {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).ok_or_else(|| {
            format!(
                "{text:?} is not a valid change: expected one like kill-m2@18.42, cut-m2@18.42, lose-m1-m2-0@18.42 or spare-5"
            )
        })
    }
}

fn parse(text: &str) -> Option<Change> {
    let member = |name: &str| -> Option<usize> {
        let number: usize = name.strip_prefix('m')?.parse().ok()?;
        number.checked_sub(1)
    };
    let Some((what, at)) = text.split_once('@') else {
        let number = text.strip_prefix("spare-")?;
        return Some(Change::Spare(number.parse().ok()?));
    };
    let seconds: f64 = at.parse().ok()?;
    if !(0.0..1e9).contains(&seconds) {
        return None;
    }
    let parts: Vec<&str> = what.split('-').collect();
    let deed = match parts[..] {
        ["kill", one] => Deed::Kill(member(one)?),
        ["cut", one] => Deed::CutOff(member(one)?),
        ["lose", from, to, nth] => Deed::Lose {
            from: member(from)?,
            to: member(to)?,
            nth: nth.parse().ok()?,
        },
        _ => return None,
    };
    Some(Change::Do(deed, (seconds * SECOND as f64).round() as u64))
}

impl Plan {
    /// The same run, with these changes.
    #[must_use]
    pub fn what_if(mut self, changes: &[Change]) -> Self {
        for change in changes {
            match *change {
                Change::Spare(number) => self.spared.push(number),
                Change::Do(deed, at) => {
                    let numbers = self.faults.iter().map(|scheduled| scheduled.number + 1);
                    let number = numbers.max().unwrap_or(0);
                    let fault = Fault::WhatIf(deed);
                    self.faults.push(Scheduled { number, at, fault });
                }
            }
        }
        self
    }

    /// What was changed of the seed's run.
    #[must_use]
    pub fn changes(&self) -> Vec<Change> {
        let done = self
            .faults
            .iter()
            .filter_map(|scheduled| match scheduled.fault {
                Fault::WhatIf(deed) => Some(Change::Do(deed, scheduled.at)),
                _ => None,
            });
        let spared = self.spared.iter().copied().map(Change::Spare);
        spared.chain(done).collect()
    }
}

/// A message that is going to be lost.
pub(super) struct Losing {
    link: (usize, usize),
    at: u64,
    /// So many go before it; none once it is gone.
    before: Option<u64>,
}

impl World {
    /// Does what somebody wants to see. Returns how it is counted.
    pub(super) fn do_deed(&mut self, deed: Deed) -> &'static str {
        match deed {
            Deed::Kill(node) if self.members[node].node.is_up() => {
                self.crash(node, false, 16, DEED_TICKS);
                "members killed"
            }
            Deed::Kill(_) => "members killed in vain",
            Deed::CutOff(_) => "members cut off",
            Deed::Lose { from, to, nth } => {
                self.losing.push(Losing {
                    link: (from, to),
                    at: self.now,
                    before: Some(nth),
                });
                "messages taken"
            }
        }
    }

    /// Whether a message that is being sent is one of those.
    pub(super) fn is_taken(&mut self, from: usize, to: usize) -> bool {
        let now = self.now;
        self.losing.retain(|losing| losing.at == now);
        let mut is_taken = false;
        for losing in &mut self.losing {
            if losing.link == (from, to) {
                is_taken |= losing.before == Some(0);
                losing.before = losing.before.and_then(|before| before.checked_sub(1));
            }
        }
        is_taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_is_read_as_it_is_written() {
        for text in [
            "kill-m2@18.42",
            "cut-m1@0.05",
            "lose-m1-m3-2@7.00",
            "spare-12",
        ] {
            assert_eq!(text.parse::<Change>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "spare",
            "spare-x",
            "kill-2@1",
            "kill-m0@1",
            "kill-m2",
            "kill-m2@",
            "kill-m2@-1",
            "kill-m2@nan",
            "kill-m2@1e300",
            "lose-m1-m2@1",
            "kill-m1-m2@1",
            "burn-m1@1",
        ] {
            let error = text.parse::<Change>().unwrap_err();
            assert!(error.contains("expected one like"), "{error}");
        }
    }
}
