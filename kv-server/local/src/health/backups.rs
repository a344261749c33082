//! The time of the latest backup of each keyspace, for the alert `backup-old`.
//!
//! A backup can be taken from any member, so members exchange these times in their health reports. After a restart, a member reads its own
//! from the file `EVENTS`, and learns the rest from the others again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use flotilla_keyspace::mvcc::Store;
use flotilla_keyspace::sha256::Sha256;
use flotilla_proto::command::{Keyspace, KeyspaceKind};

use super::events::Event;
use super::report::BackupTime;
use super::sample::Sample;
use super::sentences::{listed, spell};
use crate::config::DATA_GROUP;
use crate::support::clock::today;
use raft_log::GroupId;

/// The kind of the event that records a backup.
pub(super) const EVENT: &str = "backup";
/// The label of the default keyspace.
pub const DEFAULT: &str = "default";
/// The suffixes of the labels of datacenters, ranged keyspaces and SQL databases.
const CONSUL: &str = " (Consul)";
const RANGED: &str = " (ranged)";
const SQL: &str = " (SQL)";
/// The most times that a member remembers, including those of dropped keyspaces. It forgets the oldest first.
const TIMES_MAX: usize = 8_192;
/// The most times in one report. Consecutive reports cover all keyspaces.
const REPORTED_MAX: usize = 16;
/// The most keyspaces that the alert names.
const NAMED_MAX: usize = 5;

type RangedNames = Box<dyn Fn() -> Vec<String> + Send + Sync>;

/// What a member knows about backups. Times are seconds since 1970.
pub struct Backups {
    /// The member's first event. The age of a keyspace without a backup counts from here.
    since: AtomicU64,
    /// By the hash of the keyspace's label.
    times: Mutex<BTreeMap<u64, u64>>,
    ranged: OnceLock<RangedNames>,
}

/// The latest backup of one keyspace.
#[derive(Clone, Debug)]
pub struct BackupSample {
    label: String,
    /// None if no backup is known.
    pub(super) at: Option<u64>,
    /// The age counts from here.
    since: Duration,
}

/// The label of the keyspace that a group holds.
pub fn label_of_group(registry: &Store, group: GroupId) -> Option<String> {
    if group == DATA_GROUP {
        return Some(DEFAULT.to_owned());
    }
    let keyspaces = registry.keyspaces();
    let mut rows = keyspaces.values();
    rows.find(|row| row.group == group.0).and_then(label)
}

impl Backups {
    fn times(&self) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the times from the events of earlier runs, oldest first.
    pub(super) fn of_events<'a>(events: impl Iterator<Item = &'a Event> + Clone) -> Self {
        let date = |event: &Event| event.at.duration_since(SystemTime::UNIX_EPOCH).ok();
        let first = events.clone().next().and_then(date);
        let backups = Self {
            since: AtomicU64::new(first.unwrap_or_else(today).as_secs()),
            times: Mutex::default(),
            ranged: OnceLock::new(),
        };
        for event in events.filter(|event| event.kind == EVENT) {
            let label = event.text.strip_prefix("a backup of ");
            let label = label.and_then(|rest| rest.strip_suffix(" was completed"));
            // Events of older versions name no keyspace.
            let at = date(event).unwrap_or_default();
            if at <= today() {
                let label = label.unwrap_or(DEFAULT);
                let database = label
                    .strip_prefix("sql:")
                    .map(|name| format!("{name}{SQL}"));
                backups.raise(hash(database.as_deref().unwrap_or(label)), at.as_secs());
            }
        }
        backups
    }

    /// Sets the source of the names of ranged keyspaces.
    pub fn list_ranged_by(&self, names: RangedNames) {
        // A node has one range directory.
        drop(self.ranged.set(names));
    }

    /// The labels of all keyspaces, the default one first. `registry` is the store of the default keyspace.
    pub fn labels(&self, registry: &Store) -> Vec<String> {
        let mut labels = vec![DEFAULT.to_owned()];
        labels.extend(registry.keyspaces().values().filter_map(label));
        let ranged = self.ranged.get().map(|names| names()).unwrap_or_default();
        labels.extend(ranged.iter().map(|name| ranged_label(name)));
        labels
    }

    /// Records a backup that has just completed. Returns the text of its event.
    pub fn complete(&self, label: &str) -> String {
        self.raise(hash(label), today().as_secs());
        format!("a backup of {} was completed", shown(label))
    }

    fn raise(&self, keyspace: u64, at: u64) {
        let mut times = self.times();
        let known = times.entry(keyspace).or_default();
        *known = at.max(*known);
        if times.len() > TIMES_MAX {
            let oldest = times.iter().min_by_key(|(_, at)| **at);
            if let Some(oldest) = oldest.map(|(keyspace, _)| *keyspace) {
                times.remove(&oldest);
            }
        }
    }

    /// The latest backup of one keyspace.
    pub(super) fn of(&self, label: &str) -> BackupSample {
        let at = self.times().get(&hash(label)).copied();
        BackupSample {
            label: label.to_owned(),
            at,
            since: Duration::from_secs(at.unwrap_or(self.since.load(Ordering::Relaxed))),
        }
    }

    /// Merges the times that other members reported in a sample, and adds the result for these keyspaces to it.
    pub(super) fn fill(&self, sample: &mut Sample, labels: &[String]) {
        let reports = sample.members.iter().filter_map(|one| one.heard.as_ref());
        let now = today().as_secs();
        // A clock that is ahead, here or on another member, must not silence the alert for longer than it is wrong.
        self.since.fetch_min(now, Ordering::Relaxed);
        self.times().values_mut().for_each(|at| *at = now.min(*at));
        for time in reports.flat_map(|(_, report)| &report.backups) {
            if time.at > 0 {
                self.raise(time.keyspace, time.at.min(now));
            }
        }
        sample.backups = labels.iter().map(|label| self.of(label)).collect();
        sample.backup_at = self.of(DEFAULT).since;
    }
}

/// The name by which messages refer to an etcd or Consul keyspace. None for the range directory.
pub fn label(keyspace: &Keyspace) -> Option<String> {
    match keyspace.kind() {
        KeyspaceKind::Map => None,
        KeyspaceKind::Consul => Some(format!("{}{CONSUL}", keyspace.name)),
        KeyspaceKind::Etcd => Some(keyspace.name.clone()),
    }
}

/// The label of a ranged keyspace, or of the database `sql:NAME`. It is printable ASCII, because it goes into metadata and `EVENTS`.
pub fn ranged_label(name: &str) -> String {
    match name.strip_prefix("sql:") {
        Some(database) => format!("{}{SQL}", database.escape_default()),
        None => format!("{name}{RANGED}"),
    }
}

/// A label for people, who know a database as `sql:NAME`.
pub fn shown(label: &str) -> String {
    (label.strip_suffix(SQL)).map_or_else(|| label.to_owned(), |name| format!("sql:{name}"))
}

/// Identifies a keyspace in reports, so it must be the same in all versions.
fn hash(label: &str) -> u64 {
    let mut hasher = Sha256::new();
    hasher.update(label.as_bytes());
    let digest = hasher.finalize();
    u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// The times for the report of one second.
pub(super) fn reported(sample: &Sample, second: u64) -> Vec<BackupTime> {
    let mut parts = sample.backups.chunks(REPORTED_MAX);
    let turn = second % parts.len().max(1) as u64;
    let part = parts.nth(usize::try_from(turn).unwrap_or(0));
    let time = |one: &BackupSample| BackupTime {
        keyspace: hash(&one.label),
        at: one.at.unwrap_or(0),
    };
    part.unwrap_or_default().iter().map(time).collect()
}

/// Describes the keyspaces whose latest backup is older than `every`. None if there are none.
pub(super) fn overdue(sample: &Sample, now: Duration, every: Duration) -> Option<String> {
    let others = sample.backups.iter().filter(|one| one.label != DEFAULT);
    let others = others.map(|one| (one.label.as_str(), one.since));
    let late: Vec<_> = [(DEFAULT, sample.backup_at)]
        .into_iter()
        .chain(others)
        .filter(|(_, at)| now.saturating_sub(*at) > every)
        .collect();
    let newest = late.iter().map(|(_, at)| *at).max()?;
    let named = late.iter().take(NAMED_MAX);
    let mut names: Vec<_> = named.map(|(label, _)| shown(label)).collect();
    if late.len() > NAMED_MAX {
        names.push(format!("{} more", late.len() - NAMED_MAX));
    }
    let age = spell(now.saturating_sub(newest));
    Some(format!("{} for {age}", listed(&names, "and")))
}

#[cfg(test)]
mod tests {
    use super::super::report::Report;
    use super::super::sample::MemberSample;
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn event(age: Duration, kind: &str, text: &str) -> Event {
        Event {
            at: SystemTime::UNIX_EPOCH + (today() - age),
            kind: kind.to_owned(),
            text: text.to_owned(),
        }
    }

    /// Of a member that first started five hours ago.
    fn old_member() -> Backups {
        Backups::of_events([event(5 * HOUR, "start", "")].iter())
    }

    fn sample(backups: &Backups, labels: &[String], heard: Option<Report>) -> Sample {
        let other = MemberSample {
            heard: heard.map(|report| (Duration::ZERO, report)),
            ..MemberSample::default()
        };
        let mut sample = Sample {
            members: vec![other],
            ..Sample::default()
        };
        backups.fill(&mut sample, labels);
        sample
    }

    fn report(sample: &Sample, second: u64) -> Option<Report> {
        Some(Report {
            backups: reported(sample, second),
            ..Report::default()
        })
    }

    #[test]
    fn backups_of_many_keyspaces_reach_another_member_in_consecutive_reports() {
        let mut labels = vec![DEFAULT.to_owned()];
        labels.extend((1..40).map(|number| format!("k{number}")));
        let (here, there) = (old_member(), old_member());
        for label in &labels {
            there.complete(label);
        }
        let of_there = sample(&there, &labels, None);
        let after = |second| {
            let sample = sample(&here, &labels, report(&of_there, second));
            overdue(&sample, today(), HOUR)
        };
        let expected = "k16, k17, k18, k19, k20 and 19 more for 5 hours";
        assert_eq!(after(0).as_deref(), Some(expected));
        assert!(after(1).is_some());
        assert_eq!(after(2), None);
    }

    #[test]
    fn backup_or_start_with_a_date_in_the_future_does_not_silence_the_alert() {
        let (mut start, running) = (event(Duration::ZERO, "start", ""), old_member());
        start.at += 9_000 * HOUR;
        running.raise(hash(DEFAULT), (today() + 9_000 * HOUR).as_secs());
        for backups in [running, Backups::of_events([start].iter())] {
            let sample = sample(&backups, &[DEFAULT.to_owned()], None);
            assert!(overdue(&sample, today() + 2 * HOUR, HOUR).is_some());
        }
    }

    #[test]
    fn new_member_without_a_backup_does_not_resolve_the_alert() {
        let labels = [DEFAULT.to_owned()];
        let of_new = sample(&Backups::of_events([].iter()), &labels, None);
        let sample = sample(&old_member(), &labels, report(&of_new, 0));
        assert!(overdue(&sample, today(), HOUR).is_some());
    }

    #[test]
    fn event_of_an_older_version_counts_for_the_default_keyspace_only() {
        let labels = [DEFAULT.to_owned(), ranged_label("bank")];
        let events = [
            event(5 * HOUR, "start", ""),
            event(Duration::ZERO, EVENT, "a backup was completed"),
        ];
        let sample = sample(&Backups::of_events(events.iter()), &labels, None);
        let late = overdue(&sample, today(), HOUR);
        assert_eq!(late.as_deref(), Some("bank (ranged) for 5 hours"));
    }
}
