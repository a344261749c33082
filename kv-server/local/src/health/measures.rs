//! What the rules measure: functions of a [`Sample`], and of those before it. Nothing here keeps a state or reads a clock.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_keyspace::MAP_GROUP;

use super::judge::Memory;
use super::sample::{CallFigures, Moment, Sample};
use super::sentences::{bytes, count, listed, spell};
use super::window::predict;

/// The time over which rates and percentiles are told.
const LATELY: Duration = Duration::from_secs(300);
const QUARTER: Duration = Duration::from_secs(900);
/// How far ahead the growth of a keyspace is looked at, and how much of its past has to be known for that.
const GROWTH: Duration = Duration::from_secs(4 * 3_600);
const GROWTH_KNOWN: Duration = Duration::from_secs(1_800);
/// A follower that lacks more entries is behind: what the log keeps for it.
const BEHIND: u64 = crate::config::CATCH_UP_ENTRIES;
/// Snapshots in a row that are one too many.
const SNAPSHOTS: u64 = 3;
const SPACE_MIN: u64 = 100 << 20;
const DISK_MIN: u64 = 1 << 30;

/// A sample, and what was before.
pub(super) struct Look<'a> {
    pub(super) now: Moment,
    /// The version of this member.
    pub(super) version: &'a str,
    pub(super) sample: &'a Sample,
    pub(super) memory: &'a Memory,
}

/// What was measured of one subject.
pub(super) struct Measured {
    pub(super) subject: String,
    pub(super) value: f64,
    pub(super) detail: String,
    /// Replaces the command of the rule.
    pub(super) command: Option<&'static str>,
    /// It is the alarm NOSPACE.
    pub(super) lacks_space: bool,
}

impl Measured {
    fn new(subject: impl Into<String>, value: f64, detail: impl Into<String>) -> Self {
        Self {
            subject: subject.into(),
            value,
            detail: detail.into(),
            command: None,
            lacks_space: false,
        }
    }

    fn is(subject: impl Into<String>, is_so: bool, detail: impl Into<String>) -> Self {
        Self::new(subject, f64::from(u8::from(is_so)), detail)
    }
}

impl Look<'_> {
    fn me(&self) -> String {
        self.sample.name(self.sample.me)
    }

    /// The sample of so long ago, or the oldest, and the seconds since then; none within the first one.
    fn earlier(&self, span: Duration) -> Option<(f64, &Sample)> {
        let (age, sample) = self.memory.samples.ago(self.now.up, span)?;
        (age >= Duration::from_secs(1)).then(|| (age.as_secs_f64(), &**sample))
    }

    /// The share of the calls of each method that `of` counts, where there is a call a second.
    fn calls(&self, of: fn(&CallFigures) -> u64) -> Vec<Measured> {
        let Some((seconds, earlier)) = self.earlier(LATELY) else {
            return Vec::new();
        };
        let share = |now: &CallFigures| {
            let before = earlier.figures.calls.iter();
            let before = before.copied().find(|then| then.method == now.method);
            let before = before.unwrap_or_default();
            let all = now.all.saturating_sub(before.all) as f64;
            let share = 100.0 * of(now).saturating_sub(of(&before)) as f64 / all;
            (all >= seconds).then(|| {
                let subject = format!("{} at {}", now.method, self.me());
                Measured::new(subject, share, percent(share))
            })
        };
        self.sample.figures.calls.iter().filter_map(share).collect()
    }
}

fn percent(share: f64) -> String {
    format!("{share:.*} %", usize::from(share < 10.0))
}

pub(super) fn silent(look: &Look<'_>) -> Vec<Measured> {
    let me = look.sample.me;
    let others = look.sample.members.iter().filter(|member| member.id != me);
    others
        .map(|member| {
            let trouble = member.trouble.as_deref().unwrap_or_default();
            Measured::is(&member.name, member.is_silent(me), trouble)
        })
        .collect()
}

pub(super) fn minority(look: &Look<'_>) -> Vec<Measured> {
    let (all, here) = look.sample.voters();
    let answer = if here == 1 { "answers" } else { "answer" };
    let detail = format!("{here} of {all} voters {answer}");
    vec![Measured::is("", here < all / 2 + 1, detail)]
}

pub(super) fn leaderless(look: &Look<'_>) -> Vec<Measured> {
    let sample = look.sample;
    // A member knows its leader for a moment longer than that one lives.
    let leads = |id| {
        sample
            .member(id)
            .is_some_and(|one| !one.is_silent(sample.me))
    };
    let keyspaces = sample.keyspaces.iter().map(|one| {
        let is_so = !one.leader.is_some_and(leads);
        Measured::is(&one.name, is_so, format!("the keyspace {}", one.name))
    });
    let ranges = sample.leaderless_ranges.iter().map(|range| {
        let name = match *range == MAP_GROUP {
            true => "the map of ranges".to_owned(),
            false => format!("range {}", range.0),
        };
        Measured::is(&name, true, &name)
    });
    keyspaces.chain(ranges).collect()
}

pub(super) fn leader_changes(look: &Look<'_>) -> Vec<Measured> {
    let Some((_, earlier)) = look.earlier(QUARTER) else {
        return Vec::new();
    };
    let earlier = earlier.by_name();
    let keyspaces = look.sample.keyspaces.iter().map(|now| {
        let before = earlier.get(now.name.as_str());
        let before = before.map_or(0, |then| then.leader_changes);
        let changes = now.leader_changes.saturating_sub(before);
        Measured::new(&now.name, changes as f64, changes.to_string())
    });
    keyspaces.collect()
}

pub(super) fn failed_calls(look: &Look<'_>) -> Vec<Measured> {
    look.calls(|calls| calls.failed)
}

pub(super) fn slow_calls(look: &Look<'_>) -> Vec<Measured> {
    look.calls(|calls| calls.slow)
}

pub(super) fn far(look: &Look<'_>) -> Vec<Measured> {
    let Some((_, earlier)) = look.earlier(LATELY) else {
        return Vec::new();
    };
    let members = look.sample.members.iter().filter_map(|member| {
        let (all, slow) = member.trips;
        let (all_then, slow_then) = earlier.member(member.id)?.trips;
        let all = all.saturating_sub(all_then);
        let share = 100.0 * slow.saturating_sub(slow_then) as f64 / all as f64;
        // Both ends see it, and tell the same.
        let mut pair = [look.me(), member.name.clone()];
        pair.sort_unstable();
        (all > 0).then(|| Measured::new(listed(&pair, "and"), share, percent(share)))
    });
    members.collect()
}

pub(super) fn bad_links(look: &Look<'_>) -> Vec<Measured> {
    let links = look.sample.bad_links.iter().map(|(ends, is_down)| {
        let mut names = ends.map(|id| look.sample.name(id));
        names.sort_unstable();
        let state = if *is_down { "down" } else { "unreliable" };
        Measured::is(listed(&names, "and"), true, state)
    });
    links.collect()
}

pub(super) fn failed_proposals(look: &Look<'_>) -> Vec<Measured> {
    let Some((seconds, earlier)) = look.earlier(QUARTER) else {
        return Vec::new();
    };
    let (now, then) = (&look.sample.figures, &earlier.figures);
    let failed = now.proposals_failed.saturating_sub(then.proposals_failed);
    let rate = failed as f64 / seconds;
    vec![Measured::new(look.me(), rate, format!("{rate:.0}"))]
}

pub(super) fn slow_syncs(look: &Look<'_>) -> Vec<Measured> {
    slow(look, |sample| &sample.syncs)
}

pub(super) fn slow_flushes(look: &Look<'_>) -> Vec<Measured> {
    slow(look, |sample| &sample.flushes)
}

fn slow(
    look: &Look<'_>,
    of: fn(&Sample) -> &flotilla_keyspace::durations::Spread,
) -> Vec<Measured> {
    let lately = look
        .earlier(LATELY)
        .and_then(|(_, earlier)| of(look.sample).since(of(earlier)).quantile(0.99));
    let measured = lately.map(|took| Measured::new(look.me(), took.as_secs_f64(), spell(took)));
    measured.into_iter().collect()
}

pub(super) fn quota(look: &Look<'_>) -> Vec<Measured> {
    let bounded = look
        .sample
        .keyspaces
        .iter()
        .filter(|one| one.quota_bytes > 0);
    let share = |bytes: u64, quota: u64| 100.0 * bytes as f64 / quota as f64;
    bounded
        .map(|one| {
            let share = share(one.bytes, one.quota_bytes);
            Measured::new(&one.name, share, percent(share))
        })
        .collect()
}

pub(super) fn quota_soon(look: &Look<'_>) -> Vec<Measured> {
    let bounded = look
        .sample
        .keyspaces
        .iter()
        .filter(|one| one.quota_bytes > 0);
    let soon = |name: &str, quota: u64| {
        let past: Vec<_> = (look.memory.sizes.iter())
            .filter_map(|(at, sizes)| Some((*at, *sizes.get(name)? as f64)))
            .collect();
        let known = look.now.up.saturating_sub(past.first()?.0);
        let bytes = (known >= GROWTH_KNOWN).then(|| predict(&past, GROWTH))??;
        Some(bytes > quota as f64)
    };
    bounded
        .map(|one| {
            let is_soon = soon(&one.name, one.quota_bytes).unwrap_or(false);
            Measured::is(&one.name, is_soon, "")
        })
        .collect()
}

pub(super) fn unused(look: &Look<'_>) -> Vec<Measured> {
    let keyspaces = look.sample.keyspaces.iter();
    keyspaces
        .map(|one| {
            let share = 100.0 * one.bytes_in_use as f64 / one.bytes.max(1) as f64;
            let is_so = share < 50.0 && one.bytes_in_use > SPACE_MIN;
            Measured::is(&one.name, is_so, percent(share))
        })
        .collect()
}

pub(super) fn alarms(look: &Look<'_>) -> Vec<Measured> {
    let keyspaces = look.sample.keyspaces.iter();
    let alarms = keyspaces.flat_map(|one| one.alarms.iter().map(move |alarm| (one, alarm)));
    alarms
        .map(|(keyspace, (alarm, of))| {
            let of = of.map_or("the cluster".to_owned(), |id| look.sample.name(id));
            let subject = format!(
                "{} of {of} in the keyspace {}",
                alarm.as_str_name(),
                keyspace.name
            );
            let lacks_space = *alarm == flotilla_proto::etcdserverpb::AlarmType::Nospace;
            let effect = match lacks_space {
                true => "writes that add data are refused; reads continue",
                false => "damaged data is not served",
            };
            Measured {
                lacks_space,
                ..Measured::is(subject, true, effect)
            }
        })
        .collect()
}

pub(super) fn behind(look: &Look<'_>) -> Vec<Measured> {
    let (sample, before) = (look.sample, look.earlier(Duration::from_secs(15)));
    // One that is silent has its own alert.
    let members = sample
        .members
        .iter()
        .filter(|one| !one.is_silent(sample.me));
    members
        .map(|member| {
            let now = member.behind.unwrap_or(0);
            let then = before.and_then(|(_, before)| before.member(member.id)?.behind);
            let catches_up = then.is_some_and(|then| now < then);
            Measured::is(&member.name, now >= BEHIND && !catches_up, count(now))
        })
        .collect()
}

pub(super) fn missing_replicas(look: &Look<'_>) -> Vec<Measured> {
    let all = look.sample.redundancy.iter();
    all.filter_map(|one| Some(Measured::is(&one.subject, true, one.shortage.as_ref()?)))
        .collect()
}

pub(super) fn restores(look: &Look<'_>) -> Vec<Measured> {
    let names = look.sample.restoring.iter();
    let names = names.map(|name| crate::support::restored_name::shown(name));
    names.map(|name| Measured::is(name, true, "")).collect()
}

pub(super) fn cluster_restore(look: &Look<'_>) -> Vec<Measured> {
    vec![Measured::is("", look.sample.lacks_restored_keyspaces, "")]
}

pub(super) fn full_keyspaces(look: &Look<'_>) -> Vec<Measured> {
    let names = look.sample.ranged.full.iter();
    names.map(|name| Measured::is(name, true, "")).collect()
}

pub(super) fn damage(look: &Look<'_>) -> Vec<Measured> {
    let damage = look.sample.damage.iter();
    damage.map(|text| Measured::is("", true, text)).collect()
}

pub(super) fn mismatches(look: &Look<'_>) -> Vec<Measured> {
    let all = look.sample.ranged.mismatches.iter();
    all.map(|(range, corrupt)| {
        let names: Vec<_> = corrupt.iter().map(|id| look.sample.name(*id)).collect();
        let detail = match names.is_empty() {
            true => {
                "no majority of them is equal, so none is repaired, and reads may return wrong data"
                    .to_owned()
            }
            false => format!(
                "the data on {} is corrupt; the majority serves the range, and repairs it",
                listed(&names, "and")
            ),
        };
        Measured::is(range, true, detail)
    })
    .collect()
}

pub(super) fn vital_zones(look: &Look<'_>) -> Vec<Measured> {
    let zones = look.sample.vital_zones.iter();
    zones
        .map(|(zone, stopped)| Measured::is(zone, true, stopped))
        .collect()
}

pub(super) fn snapshots(look: &Look<'_>) -> Vec<Measured> {
    let members = look.sample.members.iter();
    members
        .map(|member| {
            let known = look.memory.caught_up.get(&member.id).copied();
            let (taken, failed) = known.unwrap_or_default();
            let taken = member.snapshots_taken.saturating_sub(taken);
            let failed = member.snapshots_failed.saturating_sub(failed);
            let detail = match failed >= SNAPSHOTS {
                true => format!("{failed} transfers in a row failed"),
                false => {
                    format!("it installed {taken}, and each time the log had already moved on")
                }
            };
            Measured::is(&member.name, failed.max(taken) >= SNAPSHOTS, detail)
        })
        .collect()
}

pub(super) fn certificates(look: &Look<'_>) -> Vec<Measured> {
    let certificates = look.sample.figures.certificates.iter();
    certificates
        .map(|(address, ends)| {
            let left = ends.as_secs_f64() - look.now.date.as_secs_f64();
            let detail = match ends.checked_sub(look.now.date) {
                Some(left) => format!("expires in {}", spell(left)),
                None => "has expired".to_owned(),
            };
            let subject = match address.strip_suffix("-ca") {
                Some(side) => format!("the {side} CA of {}", look.me()),
                None => format!("the {address} address of {}", look.me()),
            };
            Measured::new(subject, -left / 86_400.0, detail)
        })
        .collect()
}

pub(super) fn backup(look: &Look<'_>) -> Vec<Measured> {
    let measured = look.sample.figures.backup_every.map(|every| {
        let overdue = super::backups::overdue(look.sample, look.now.date, every);
        Measured::is("", overdue.is_some(), overdue.unwrap_or_default())
    });
    measured.into_iter().collect()
}

pub(super) fn watchers(look: &Look<'_>) -> Vec<Measured> {
    let behind = look.sample.figures.watcher_behind;
    vec![Measured::new(look.me(), behind as f64, count(behind))]
}

pub(super) fn disk(look: &Look<'_>) -> Vec<Measured> {
    let measured = look.sample.disk.map(|(free, all)| {
        let free = free.saturating_sub(look.sample.ranged.fold_bytes);
        let is_so = free < DISK_MIN || free < all / 10;
        Measured::is(look.me(), is_so, bytes(free))
    });
    measured.into_iter().collect()
}

pub(super) fn repairs(look: &Look<'_>) -> Vec<Measured> {
    let is_so = look.sample.keyspaces.iter().any(|one| one.repairs);
    vec![Measured::is(look.me(), is_so, "")]
}

pub(super) fn versions(look: &Look<'_>) -> Vec<Measured> {
    let others = look
        .sample
        .members
        .iter()
        .filter(|one| one.id != look.sample.me && one.linked);
    let versions = others.map(|one| match &one.heard {
        Some((_, report)) => report.version.as_str(),
        // Each version that has reports tells its own.
        None => "an older one",
    });
    let versions: BTreeSet<_> = versions.chain([look.version]).collect();
    let names: Vec<_> = versions
        .iter()
        .map(|version| (*version).to_owned())
        .collect();
    vec![Measured::is("", names.len() > 1, listed(&names, "and"))]
}

pub(super) fn moved(look: &Look<'_>) -> Vec<Measured> {
    let moved = look.sample.moved.iter().map(|[listed, own]| {
        Measured::is(look.me(), true, format!("{own}, but is listed at {listed}"))
    });
    moved.collect()
}

pub(super) fn settings(look: &Look<'_>) -> Vec<Measured> {
    let sample = look.sample;
    let others = sample
        .members
        .iter()
        .filter(|one| !one.is_silent(sample.me));
    let others = others.filter_map(|one| Some((&one.name, one.heard.as_ref()?.1.settings?)));
    let mut differences = Vec::<Measured>::new();
    for (member, settings) in others.filter(|(_, settings)| *settings != sample.settings) {
        for ((name, own), (_, other)) in sample.settings.named().into_iter().zip(settings.named()) {
            if own != other && differences.iter().all(|known| known.subject != name) {
                let detail = format!("{own} on {}, and {other} on {member}", look.me());
                differences.push(Measured::is(name, true, detail));
            }
        }
    }
    differences
}
