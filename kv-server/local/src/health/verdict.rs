//! The one word for a cluster, and the sentences around it.

use super::judge::stops_writes;
use super::sample::Sample;
use super::sentences::listed;
use super::{Alert, Overall};
use raft_log::sort::ColdSort;

/// Members that are named one by one.
const NAMED_MAX: usize = 4;

/// A word with its reasons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) overall: Overall,
    /// Why, and what it means for clients now.
    pub(super) reason: String,
    /// What it would mean if one more member failed.
    pub(super) effect: String,
}

/// What the loss of one more member would mean.
pub(super) fn spare(sample: &Sample) -> String {
    let (all, here) = sample.voters();
    let quorum = all / 2 + 1;
    let (may_fail, weakest) = sample.weakest();
    match here.checked_sub(quorum) {
        Some(1..) if may_fail == 0 => {
            format!("if one more member fails, {weakest} may become unavailable")
        }
        None => "nothing can be written until more members are back".to_owned(),
        Some(_) if all <= 1 => "when this member stops, so does the database".to_owned(),
        Some(0) if here <= NAMED_MAX => {
            let left = sample.members.iter();
            let left = left.filter(|one| one.votes && !one.is_silent(sample.me));
            let mut names: Vec<_> = left.map(|one| one.name.clone()).collect();
            names.cold_sort();
            let more = if here == all { "" } else { " as well" };
            format!(
                "if {} fails{more}, nothing can be written",
                listed(&names, "or")
            )
        }
        Some(0) => "if one more fails, nothing can be written".to_owned(),
        Some(_) if may_fail == 1 => "one more may fail".to_owned(),
        Some(_) => format!("{may_fail} more may fail"),
    }
}

/// Judges by active alerts, the gravest first, and by conditions that somebody should know of before their time is over.
pub(super) fn of(sample: &Sample, alerts: &[Alert], early: &[Alert], spare: String) -> Verdict {
    let (all, here) = sample.voters();
    let stop = alerts.iter().find(|alert| stops_writes(alert));
    if let Some(stop) = stop {
        return Verdict {
            overall: Overall::Unavailable,
            reason: format!("{}; {}", stop.what, stop.effect),
            effect: String::new(),
        };
    }
    // The newest matters most: a member that stopped just now more than a certificate that ends next week.
    let waits = early.iter().find(|alert| stops_writes(alert));
    // A member that is gone explains most other warnings.
    let silent = early
        .iter()
        .chain(alerts)
        .find(|alert| alert.name == "member-silent");
    let silent =
        silent.filter(|silent| alerts.iter().all(|alert| alert.severity <= silent.severity));
    let first = waits.or(silent).or(early.first()).or(alerts.first());
    let mut voters = sample.members.iter().filter(|member| member.votes);
    let reports = voters.clone().filter_map(|member| member.heard.as_ref());
    let full_voters = reports
        .filter(|(_, report)| report.disk_free_mib == Some(0))
        .count();
    let lagging = voters.find(|member| member.is_catching_up);
    let (overall, reason) = match first {
        None if all <= 1 => (Overall::Healthy, "a single member".to_owned()),
        None => match lagging {
            Some(member) => {
                let reason = format!("{} is catching up; reads and writes go on", member.name);
                (Overall::Degraded, reason)
            }
            None => {
                let (may_fail, _) = sample.weakest();
                let reason = format!("{here} of {all} voters answer, {may_fail} may fail");
                (Overall::Healthy, reason)
            }
        },
        Some(first) if first.name == "no-leader" => {
            let reason = "electing a leader; writes wait for it".to_owned();
            (Overall::Degraded, reason)
        }
        Some(first)
            if waits.is_some()
                || matches!(
                    first.name,
                    "alarm" | "quota-full" | "replica-corrupt" | "table-damaged"
                ) =>
        {
            (
                Overall::Degraded,
                format!("{}; {}", first.what, first.effect),
            )
        }
        Some(first) if 2 * full_voters >= all.max(1) => {
            let reason = format!(
                "{}; writes may wait, because no majority has disk space",
                first.what
            );
            (Overall::Degraded, reason)
        }
        Some(first) => {
            let reason = format!("{}; reads and writes go on", first.what);
            (Overall::Degraded, reason)
        }
    };
    Verdict {
        overall,
        reason,
        effect: spare,
    }
}
