//! Looks at a member once a second, or when it is asked, and keeps what was found.
//!
//! A member with links has a thread for that: others wait for its reports. A member that is alone in a program has none,
//! so that it stays idle: each question is a look, and conditions that have to hold for a while count from the first question on.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::backups;
use super::judge::{Judged, Memory};
use super::report::{Behind, Report};
use super::sources::Source;
use super::{
    Event, Events, Figures, Health, Judge, Keyspace, KeyspaceSample, Member, Moment, Performance,
    Role, Sample,
};
use crate::directory::DataDir;
use crate::support::clock::{now, today};
use flotilla_keyspace::durations::Spread;
use flotilla_keyspace::mvcc::Store;
use raft_log::Index;
use raft_log::sort::ColdSort;

/// The pause between two looks of a member that is looked after.
pub const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The look before is as old, even where this one came a little early.
const A_SECOND: Duration = Duration::from_millis(900);
/// The time for percentiles of this moment.
const MOMENT: Duration = Duration::from_secs(5);
/// Automatic compactions come by the second where few revisions are kept: one event tells of so many.
const COMPACTIONS: Duration = Duration::from_secs(600);

type Watcher = Box<dyn Fn(&Arc<Health>) + Send + Sync>;

/// The health of a member.
pub struct Monitor {
    dir: Arc<DataDir>,
    /// Of the default keyspace.
    store: Arc<Store>,
    source: Arc<dyn Source>,
    figures: OnceLock<Box<dyn Fn() -> Figures + Send + Sync>>,
    events: Arc<Events>,
    watchers: Mutex<Vec<Watcher>>,
    judge: Mutex<Judge>,
    /// With the index of the member list that it saw.
    newest: Mutex<Option<(Instant, Index, Arc<Health>)>>,
    is_kept: AtomicBool,
    compaction: Mutex<(i64, Option<Instant>)>,
    had_auth: AtomicBool,
}

impl Monitor {
    /// `store` is that of the default keyspace.
    #[must_use]
    pub fn new(dir: Arc<DataDir>, store: Arc<Store>, source: Arc<dyn Source>) -> Self {
        let compacted = store.compact_revision();
        Self {
            had_auth: AtomicBool::new(store.auth_enabled()),
            events: Arc::clone(&dir.events),
            dir,
            store,
            source,
            figures: OnceLock::new(),
            watchers: Mutex::default(),
            judge: Mutex::new(Judge::new(env!("CARGO_PKG_VERSION"))),
            newest: Mutex::default(),
            is_kept: AtomicBool::new(false),
            compaction: Mutex::new((compacted, None)),
        }
    }

    /// Says whether a thread calls [`Self::look`] every [`LOOK_EVERY`].
    pub fn set_kept(&self, is_kept: bool) {
        self.is_kept.store(is_kept, Ordering::Relaxed);
    }

    /// Asks for numbers of front ends at each look. There is one source: the first.
    pub fn take_figures_from(&self, figures: impl Fn() -> Figures + Send + Sync + 'static) {
        // A second one would count the same again.
        drop(self.figures.set(Box::new(figures)));
    }

    /// Tells `watcher` of each look from now on. It must not block.
    pub fn on_look(&self, watcher: impl Fn(&Arc<Health>) + Send + Sync + 'static) {
        lock(&self.watchers).push(Box::new(watcher));
    }

    /// Notes an event.
    pub fn note(&self, kind: &str, text: impl Into<String>) {
        self.events.note(kind, text);
    }

    /// A backup of the default keyspace was read to its end.
    pub fn backup_read(&self) {
        self.events.backup_read(backups::DEFAULT);
    }

    /// What happened after a moment, the oldest first.
    #[must_use]
    pub fn events(&self, since: SystemTime) -> Vec<Event> {
        self.events.since(since)
    }

    /// The events that came after so many of this run, and how many there are now.
    #[must_use]
    pub fn events_after(&self, count: u64) -> (u64, Vec<Event>) {
        self.events.after(count)
    }

    /// How the member and its cluster are, as of the last second and the last change of members.
    #[must_use]
    pub fn health(&self) -> Arc<Health> {
        let newest = lock(&self.newest).clone();
        let is_kept = self.is_kept.load(Ordering::Relaxed);
        match newest {
            Some((_, members, _)) if members != self.members_index() => self.look(),
            Some((at, _, health)) if is_kept || at.elapsed() < LOOK_EVERY => health,
            _ => self.look(),
        }
    }

    fn members_index(&self) -> Index {
        self.store.members().index
    }

    /// Looks now.
    pub fn look(&self) -> Arc<Health> {
        let mut judge = lock(&self.judge);
        let moment = Moment {
            up: self.dir.opened.elapsed(),
            date: today(),
        };
        let members = self.members_index();
        let sample = Arc::new(self.sample());
        let judged = judge.judge(moment, &sample);
        let own = own_report(&sample, &judge.memory, moment, &judged);
        for change in &judged.changes {
            let kind = if change.is_end { "alert-end" } else { "alert" };
            self.events.note(kind, &change.text);
        }
        self.watch_compaction(&sample);
        self.watch_access();
        self.dir.space.set_peers_free(free_of_peers(&sample));
        self.source.tell(own.clone().encode_within());
        let health = Arc::new(describe(&sample, &judge.memory, moment, judged, &own));
        *lock(&self.newest) = Some((now(), members, Arc::clone(&health)));
        drop(judge);
        lock(&self.watchers)
            .iter()
            .for_each(|watcher| watcher(&health));
        health
    }

    /// All that is known at this moment.
    #[must_use]
    pub fn sample(&self) -> Sample {
        let (mut sample, backups) = (self.source.sample(), self.events.backups());
        let labels = backups.labels(&self.store);
        backups.fill(&mut sample, &labels);
        sample.figures = self
            .figures
            .get()
            .map(|figures| figures())
            .unwrap_or_default();
        sample
    }

    fn watch_access(&self) {
        let has_auth = self.store.auth_enabled();
        if self.had_auth.swap(has_auth, Ordering::Relaxed) != has_auth {
            let state = if has_auth { "enabled" } else { "disabled" };
            (self.events).note("access", format!("authentication was {state}"));
        }
    }

    fn watch_compaction(&self, sample: &Sample) {
        let compacted = sample.keyspaces.first().map_or(0, |one| one.compacted);
        let mut told = lock(&self.compaction);
        if compacted > told.0 && told.1.is_none_or(|at| at.elapsed() >= COMPACTIONS) {
            *told = (compacted, Some(now()));
            self.events.note(
                "compaction",
                format!("history before revision {compacted} was compacted"),
            );
        }
    }
}

/// The free bytes of each other member that has reported lately.
fn free_of_peers(sample: &Sample) -> std::collections::BTreeMap<raft_log::NodeId, u64> {
    let peers = sample.members.iter().filter(|one| one.id != sample.me);
    peers
        .filter_map(|one| {
            let (_, report) = one.heard.as_ref().filter(|(age, _)| *age <= MOMENT)?;
            Some((one.id, report.disk_free_mib?.saturating_mul(1 << 20)))
        })
        .collect()
}

/// What is told to the other members, and of this one to everybody.
fn own_report(sample: &Sample, memory: &Memory, moment: Moment, judged: &Judged) -> Report {
    let earlier = memory
        .recent
        .ago(moment.up, MOMENT)
        .map(|(_, earlier)| &**earlier);
    let lately = |of: fn(&Sample) -> &Spread| {
        let counted = earlier.map(|earlier| of(sample).since(of(earlier)));
        move |part| {
            let took = counted.as_ref().and_then(|counted| counted.quantile(part));
            took.map_or(0, |took| {
                u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
            })
        }
    };
    let (syncs, puts) = (lately(|sample| &sample.syncs), lately(puts));
    let behind = sample.members.iter().filter_map(|one| {
        let (member, entries) = (one.id.0, one.behind.unwrap_or(0));
        (one.behind != Some(0)).then_some(Behind { member, entries })
    });
    let leads = sample
        .keyspaces
        .first()
        .is_some_and(|one| one.leader == Some(sample.me));
    Report {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        leads,
        sync_p99_us: syncs(0.99),
        // Some file systems report no sizes, which the peers must not take for a full disk.
        disk_free_mib: sample
            .disk
            .filter(|(_, all)| *all > 0)
            .map(|(free, _)| free >> 20),
        memory_mib: sample.figures.memory_bytes >> 20,
        up_seconds: moment.up.as_secs(),
        reads_per_second: rate(sample, memory, moment, |one| one.reads).round() as u64,
        put_p50_us: puts(0.5),
        put_p99_us: puts(0.99),
        behind: if leads { behind.collect() } else { Vec::new() },
        backups: backups::reported(sample, moment.up.as_secs()),
        alerts: judged.told.clone(),
        settings: Some(sample.settings),
        lagging: sample.lagging.iter().map(|id| id.0).collect(),
    }
}

/// Writes as clients see them: a server's, or the program's own.
fn puts(sample: &Sample) -> &Spread {
    match sample.figures.puts.count() {
        0 => &sample.puts,
        _ => &sample.figures.puts,
    }
}

fn rate(
    sample: &Sample,
    memory: &Memory,
    moment: Moment,
    of: impl Fn(&KeyspaceSample) -> u64,
) -> f64 {
    let sum = |sample: &Sample| sample.keyspaces.iter().map(&of).sum::<u64>();
    let earlier = memory.recent.ago(moment.up, A_SECOND);
    earlier.map_or(0.0, |(age, earlier)| {
        per_second(age, sum(sample), sum(earlier))
    })
}

fn per_second(age: Duration, now: u64, then: u64) -> f64 {
    let (count, seconds) = (now.saturating_sub(then) as f64, age.as_secs_f64());
    if seconds > 0.0 { count / seconds } else { 0.0 }
}

fn describe(
    sample: &Sample,
    memory: &Memory,
    moment: Moment,
    judged: Judged,
    own: &Report,
) -> Health {
    let default = sample.keyspaces.first();
    let leader = default.and_then(|one| one.leader);
    let micros = |micros: u64| (micros > 0).then(|| Duration::from_micros(micros));
    let members = sample.members.iter().map(|member| {
        let here = member.id == sample.me;
        let report = match &member.heard {
            _ if here => Some((Duration::ZERO, own)),
            heard => heard.as_ref().map(|(age, report)| (*age, report)),
        };
        Member {
            id: member.id,
            name: member.name.clone(),
            here,
            role: match () {
                () if member.is_silent(sample.me) => Role::Silent,
                () if leader == Some(member.id) => Role::Leader,
                () if member.votes => Role::Follower,
                () => Role::Learner,
            },
            age: report.map(|(age, _)| age),
            behind: member.behind,
            sync_p99: report.and_then(|(_, report)| micros(report.sync_p99_us)),
            round_trip: member.round_trip,
            disk_free: report.and_then(|(_, report)| Some(report.disk_free_mib? << 20)),
            memory: report
                .map(|(_, report)| report.memory_mib << 20)
                .filter(|bytes| *bytes > 0),
            version: report.map(|(_, report)| report.version.clone()),
            up: report.map(|(_, report)| Duration::from_secs(report.up_seconds)),
            endpoint: member.client_urls.first().cloned(),
            trouble: member.trouble.clone().filter(|_| !member.linked),
        }
    });
    let mut members: Vec<_> = members.collect();
    members.cold_sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    let answer = sample
        .members
        .iter()
        .filter(|one| !one.is_silent(sample.me));
    let reports: Vec<&Report> = (answer.filter_map(|one| one.heard.as_ref()))
        .map(|(_, report)| report)
        .chain([own])
        .collect();
    let worst =
        |of: fn(&Report) -> u64| micros(reports.iter().map(|report| of(report)).max().unwrap_or(0));
    let (voters, _) = sample.voters();
    let earlier = memory.recent.ago(moment.up, A_SECOND);
    let earlier = earlier.map(|(age, earlier)| (age, earlier.by_name()));
    let requests = |one: &KeyspaceSample| one.reads + one.writes;
    let keyspaces = sample.keyspaces.iter().map(|one| Keyspace {
        name: one.name.clone(),
        leader: one.leader.map(|leader| sample.name(leader)),
        bytes: one.bytes,
        quota_bytes: one.quota_bytes,
        requests_per_second: earlier.as_ref().map_or(0.0, |(age, earlier)| {
            let then = earlier.get(one.name.as_str());
            per_second(*age, requests(one), then.map_or(0, |then| requests(then)))
        }),
    });
    Health {
        overall: judged.verdict.overall,
        verdict: judged.verdict.reason,
        effect: judged.verdict.effect,
        may_fail: sample.weakest().0,
        voters,
        active_alerts: judged.alerts,
        performance: Performance {
            current_leader: leader.map(|leader| sample.name(leader)),
            term: default.map_or(0, |one| one.term),
            writes_per_second: rate(sample, memory, moment, |one| one.writes),
            reads_per_second: reports
                .iter()
                .map(|report| report.reads_per_second as f64)
                .sum(),
            put_p50: worst(|report| report.put_p50_us),
            put_p99: worst(|report| report.put_p99_us),
        },
        members,
        keyspaces: keyspaces.collect(),
        as_of: SystemTime::UNIX_EPOCH + moment.date,
    }
}

/// A panic of another holder leaves nothing half done.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
