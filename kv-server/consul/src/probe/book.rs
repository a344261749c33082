//! Decides which checks are due, and which results are news.
//!
//! Times are counted from the start of the runner, and come as arguments: whoever calls it reads the clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{Definition, Kind, Outcome, Probe, Status, Thresholds};

/// A changed output alone is told so long after the last news of its check. Many answers have a time in them, and each news is an entry
/// in the log.
const OUTPUT_PAUSE: Duration = Duration::from_secs(300);
/// How soon the end of a service is asked for again, while its check is still there.
const OVERDUE_PAUSE: Duration = Duration::from_secs(30);

/// A check: the number of its agent, and its id there.
pub(super) type Key = (u32, Arc<str>);

/// A probe to do now.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) key: Key,
    /// Of the definition.
    version: u64,
    pub(super) probe: Arc<Probe>,
    pub(super) timeout: Duration,
    pub(super) output_max: usize,
}

/// Something that the agent of a check has to hear.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum News {
    Changed(Key, Outcome),
    Overdue(Key),
}

/// Results in a row.
#[derive(Clone, Copy, Debug, Default)]
struct Streak {
    good: u32,
    bad: u32,
}

impl Streak {
    /// Counts a result, and returns the status that the check has now; none if it stays.
    fn count(&mut self, found: Status, current: Status, thresholds: &Thresholds) -> Option<Status> {
        if found == Status::Passing {
            (self.good, self.bad) = (self.good.saturating_add(1), 0);
            return (self.good >= thresholds.passing).then_some(found);
        }
        (self.good, self.bad) = (0, self.bad.saturating_add(1));
        let reached = if self.bad >= thresholds.critical {
            found
        } else if self.bad >= thresholds.warning {
            Status::Warning
        } else {
            return None;
        };
        // Held back by a threshold, it does not make a check better than it is.
        (reached == found || reached > current).then_some(reached)
    }
}

struct Entry {
    definition: Definition,
    version: u64,
    current: Outcome,
    told: Outcome,
    told_at: Duration,
    streak: Streak,
    /// When it is probed; none while it is, and for checks that are heard.
    probe_at: Option<Duration>,
    /// When it is critical because nothing was heard.
    silent_at: Option<Duration>,
    /// When its service has been critical for too long.
    overdue_at: Option<Duration>,
    /// The first of its deadlines, as it stands in the book.
    deadline: Option<Duration>,
}

impl Entry {
    fn set(&mut self, outcome: Outcome, now: Duration) {
        let critical = |outcome: &Outcome| outcome.status == Status::Critical;
        if !critical(&outcome) {
            self.overdue_at = None;
        } else if self.overdue_at.is_none() {
            self.overdue_at = self.definition.deregister_after.map(|after| now + after);
        }
        if self.current != outcome {
            self.current = outcome;
        }
    }

    /// The news that there is now, if any.
    fn tell(&mut self, now: Duration) -> Option<Outcome> {
        let is_due = self.current.status != self.told.status
            || self.output_due().is_some_and(|due| due <= now);
        is_due.then(|| {
            self.told_at = now;
            self.told = self.current.clone();
            self.told.clone()
        })
    }

    fn output_due(&self) -> Option<Duration> {
        (self.current.output != self.told.output).then_some(self.told_at + OUTPUT_PAUSE)
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Book {
    entries: BTreeMap<Key, Entry>,
    /// By the time at which they are due.
    probes: BTreeSet<(Duration, Key)>,
    deadlines: BTreeSet<(Duration, Key)>,
    versions: u64,
}

impl Book {
    /// Takes a check up as the catalog has it, or its new definition. The first probe comes after a time that the caller draws, so that
    /// not all come at once. For a check that it has already, the catalog may say something else than was told: then it is told again.
    pub(super) fn put(
        &mut self,
        key: Key,
        definition: Definition,
        known: Outcome,
        first: Duration,
        now: Duration,
        news: &mut Vec<News>,
    ) {
        let old = self.entries.get_mut(&key);
        if let Some(old) = old.filter(|old| old.definition == definition) {
            if old.told != known {
                old.told = known;
                self.settle(&key, now, news);
            }
            return;
        }
        let told_at = self.entries.get(&key).map_or(now, |old| old.told_at);
        self.remove(&key);
        self.versions += 1;
        let (probe_at, silent_at) = match &definition.kind {
            Kind::Heard { ttl } => (None, ttl.map(|ttl| now + ttl)),
            Kind::Probed { .. } => (Some(now + first), None),
        };
        let mut entry = Entry {
            version: self.versions,
            current: known.clone(),
            told: known.clone(),
            told_at,
            streak: Streak::default(),
            probe_at,
            silent_at,
            overdue_at: None,
            deadline: None,
            definition,
        };
        entry.set(known, now);
        self.probes.extend(probe_at.map(|at| (at, key.clone())));
        self.entries.insert(key.clone(), entry);
        self.plan(&key);
    }

    /// Forgets a check.
    pub(super) fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.entries.remove(key) {
            let at = |time: Option<Duration>| time.map(|time| (time, key.clone()));
            at(entry.probe_at).map(|at| self.probes.remove(&at));
            at(entry.deadline).map(|at| self.deadlines.remove(&at));
        }
    }

    /// What is known of a check now, told or not.
    pub(super) fn current(&self, key: &Key) -> Option<&Outcome> {
        self.entries.get(key).map(|entry| &entry.current)
    }

    /// When a TTL check expires; none if it has expired, or has no TTL.
    pub(super) fn expiry(&self, key: &Key) -> Option<Duration> {
        self.entries.get(key)?.silent_at
    }

    /// Makes a TTL check expire earlier.
    pub(super) fn expire_by(&mut self, key: &Key, at: Duration) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.silent_at = entry.silent_at.map(|own| own.min(at));
            self.plan(key);
        }
    }

    /// Takes a result from elsewhere; false if there is no such check, or if it is probed.
    pub(super) fn hear(
        &mut self,
        key: &Key,
        outcome: Outcome,
        now: Duration,
        news: &mut Vec<News>,
    ) -> bool {
        let Some(entry) = self.entries.get_mut(key) else {
            return false;
        };
        let Kind::Heard { ttl } = entry.definition.kind else {
            return false;
        };
        entry.silent_at = ttl.map(|ttl| now + ttl);
        entry.set(outcome, now);
        self.settle(key, now, news);
        true
    }

    /// Takes the result of a probe, unless the check has changed meanwhile.
    pub(super) fn finish(
        &mut self,
        job: &Job,
        outcome: Outcome,
        now: Duration,
        news: &mut Vec<News>,
    ) {
        let entry = self.entries.get_mut(&job.key);
        let Some(entry) = entry.filter(|entry| entry.version == job.version) else {
            return;
        };
        let Kind::Probed {
            interval,
            thresholds,
            ..
        } = &entry.definition.kind
        else {
            unreachable!("a check with a job is probed, and its definition is that of the job");
        };
        let status = entry
            .streak
            .count(outcome.status, entry.current.status, thresholds);
        let next = now + *interval;
        entry.probe_at = Some(next);
        if let Some(status) = status {
            entry.set(Outcome { status, ..outcome }, now);
        }
        self.probes.insert((next, job.key.clone()));
        self.settle(&job.key, now, news);
    }

    /// When something is due next; probes only if there is room for one.
    pub(super) fn next(&self, has_room: bool) -> Option<Duration> {
        let probe = self.probes.first().filter(|_| has_room);
        let first = |due: Option<&(Duration, Key)>| due.map(|(at, _)| *at);
        first(probe)
            .into_iter()
            .chain(first(self.deadlines.first()))
            .min()
    }

    /// Begins the next probe that is due.
    pub(super) fn begin(&mut self, now: Duration) -> Option<Job> {
        let (at, _) = self.probes.first()?;
        if *at > now {
            return None;
        }
        let (_, key) = self.probes.pop_first()?;
        let entry = self.entries.get_mut(&key)?;
        entry.probe_at = None;
        let Kind::Probed {
            probe,
            timeout,
            output_max,
            ..
        } = &entry.definition.kind
        else {
            unreachable!("only checks that are probed are due for it");
        };
        Some(Job {
            version: entry.version,
            probe: Arc::clone(probe),
            timeout: *timeout,
            output_max: *output_max,
            key,
        })
    }

    /// Does what is due beside probes.
    pub(super) fn pass(&mut self, now: Duration, news: &mut Vec<News>) {
        while let Some((at, key)) = self.deadlines.first()
            && *at <= now
        {
            let key = key.clone();
            let entry = self.entries.get_mut(&key).expect("it has a deadline");
            if entry.silent_at.is_some_and(|at| at <= now) {
                entry.silent_at = None;
                let last = &entry.current.output;
                let output = format!("TTL expired (last output before timeout follows): {last}");
                // A client that comes and goes would make it longer each time.
                let output = super::text(output.as_bytes(), super::OUTPUT_MAX);
                entry.set(Outcome::new(Status::Critical, output), now);
            }
            if entry.overdue_at.is_some_and(|at| at <= now) {
                entry.overdue_at = Some(now + OVERDUE_PAUSE);
                news.push(News::Overdue(key.clone()));
            }
            self.settle(&key, now, news);
        }
    }

    /// Tells what is news of a check, and notes its next deadline.
    fn settle(&mut self, key: &Key, now: Duration, news: &mut Vec<News>) {
        let entry = self.entries.get_mut(key).expect("the caller has found it");
        let changed = entry.tell(now);
        news.extend(changed.map(|outcome| News::Changed(key.clone(), outcome)));
        self.plan(key);
    }

    fn plan(&mut self, key: &Key) {
        let entry = self.entries.get_mut(key).expect("the caller has found it");
        let all = [entry.silent_at, entry.overdue_at, entry.output_due()];
        let next = all.into_iter().flatten().min();
        if entry.deadline != next {
            let old = entry.deadline.map(|at| (at, key.clone()));
            old.map(|old| self.deadlines.remove(&old));
            self.deadlines.extend(next.map(|at| (at, key.clone())));
            entry.deadline = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::super::TcpProbe;
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn key(id: &str) -> Key {
        (0, id.into())
    }

    fn outcome(status: Status, output: &str) -> Outcome {
        Outcome::new(status, output)
    }

    fn probed(thresholds: Thresholds) -> Definition {
        let (host, port, tls) = ("localhost".to_owned(), 1, None);
        Definition {
            kind: Kind::Probed {
                probe: Arc::new(Probe::Tcp(TcpProbe { host, port, tls })),
                interval: secs(10),
                timeout: secs(1),
                thresholds,
                output_max: 10,
            },
            deregister_after: Some(5 * MINUTE),
        }
    }

    fn heard(ttl: Option<Duration>) -> Definition {
        Definition {
            kind: Kind::Heard { ttl },
            deregister_after: None,
        }
    }

    fn finish(book: &mut Book, result: Outcome, now: Duration) -> Vec<News> {
        let mut news = Vec::new();
        let job = book.begin(now).expect("a probe is due");
        book.finish(&job, result, now, &mut news);
        news
    }

    #[test]
    fn probes_are_due_in_order_and_again_after_the_interval() {
        let mut book = Book::default();
        let known = outcome(Status::Critical, "");
        for (id, first) in [("a", 3), ("b", 1), ("c", 2)] {
            let definition = probed(Thresholds::default());
            book.put(
                key(id),
                definition,
                known.clone(),
                secs(first),
                secs(0),
                &mut Vec::new(),
            );
        }
        assert_eq!(book.next(true), Some(secs(1)));
        assert!(book.begin(Duration::ZERO).is_none());
        let mut news = Vec::new();
        for id in ["b", "c"] {
            let job = book.begin(secs(2)).unwrap();
            assert_eq!(job.key, key(id));
            book.finish(&job, known.clone(), secs(4), &mut news);
        }
        assert_eq!(book.begin(secs(3)).unwrap().key, key("a"));
        assert_eq!(book.next(true), Some(secs(14)));
        // Without room, only other deadlines count.
        assert_eq!(book.next(false), Some(5 * MINUTE));
        assert_eq!(news, []);
    }

    #[test]
    fn changed_status_is_told_at_once_and_changed_output_after_a_while() {
        let mut book = Book::default();
        let definition = probed(Thresholds::default());
        book.put(
            key("a"),
            definition,
            outcome(Status::Critical, ""),
            secs(0),
            secs(0),
            &mut Vec::new(),
        );
        let first = outcome(Status::Passing, "1");
        let told = finish(&mut book, first.clone(), secs(1));
        assert_eq!(told, [News::Changed(key("a"), first)]);
        let mut now = secs(11);
        while now < secs(1) + OUTPUT_PAUSE {
            let output = format!("at {now:?}");
            assert_eq!(
                finish(&mut book, outcome(Status::Passing, &output), now),
                []
            );
            assert_eq!(*book.current(&key("a")).unwrap().output, *output);
            now += secs(10);
        }
        // Also when nothing comes any more.
        let last = book.current(&key("a")).unwrap().clone();
        let mut news = Vec::new();
        book.pass(OUTPUT_PAUSE, &mut news);
        assert_eq!(news, []);
        book.pass(secs(1) + OUTPUT_PAUSE, &mut news);
        assert_eq!(news, [News::Changed(key("a"), last)]);
    }

    #[test]
    fn thresholds_hold_a_status_back() {
        let thresholds = Thresholds {
            passing: 2,
            warning: 2,
            critical: 3,
        };
        use Status::{Critical, Passing, Warning};
        let found = [
            Passing, Passing, Critical, Critical, Critical, Passing, Critical, Critical, Warning,
            Passing, Passing, Warning, Warning, Warning, Warning,
        ];
        let expected = [
            Critical, Passing, Passing, Warning, Critical, Critical, Critical, Critical, Warning,
            Warning, Passing, Passing, Warning, Warning, Warning,
        ];
        let (mut streak, mut current) = (Streak::default(), Critical);
        for (n, (found, expected)) in iter::zip(found, expected).enumerate() {
            current = streak.count(found, current, &thresholds).unwrap_or(current);
            assert_eq!(current, expected, "after {n}");
        }
        // Without thresholds each result counts.
        for found in found {
            let none = Thresholds::default();
            assert_eq!(Streak::default().count(found, Critical, &none), Some(found));
        }
    }

    #[test]
    fn silent_check_is_critical_until_it_is_heard_again() {
        let mut book = Book::default();
        let known = outcome(Status::Passing, "well");
        book.put(
            key("a"),
            heard(Some(secs(10))),
            known,
            secs(0),
            secs(0),
            &mut Vec::new(),
        );
        let mut news = Vec::new();
        let well = outcome(Status::Passing, "well");
        assert!(book.hear(&key("a"), well.clone(), secs(9), &mut news));
        book.pass(secs(18), &mut news);
        assert_eq!((news.len(), book.next(true)), (0, Some(secs(19))));
        book.pass(secs(19), &mut news);
        let [News::Changed(_, told)] = &news[..] else {
            panic!("{news:?}");
        };
        assert_eq!(told.status, Status::Critical);
        assert!(told.output.contains("well"), "{told:?}");
        assert_eq!(book.next(true), None);
        news.clear();
        book.hear(&key("a"), well.clone(), secs(99), &mut news);
        assert_eq!(news, [News::Changed(key("a"), well.clone())]);
        assert!(!book.hear(&key("b"), well, secs(99), &mut news));
    }

    #[test]
    fn service_is_overdue_after_a_critical_time_without_a_break() {
        let mut book = Book::default();
        let bad = outcome(Status::Critical, "");
        let definition = probed(Thresholds::default());
        book.put(
            key("a"),
            definition,
            bad.clone(),
            secs(0),
            secs(0),
            &mut Vec::new(),
        );
        finish(&mut book, outcome(Status::Passing, ""), 4 * MINUTE);
        finish(&mut book, bad.clone(), 5 * MINUTE);
        finish(&mut book, bad, 9 * MINUTE);
        let mut news = Vec::new();
        book.pass(10 * MINUTE - secs(1), &mut news);
        assert_eq!(news, []);
        book.pass(10 * MINUTE, &mut news);
        book.pass(10 * MINUTE + OVERDUE_PAUSE, &mut news);
        assert_eq!(news, vec![News::Overdue(key("a")); 2]);
    }

    #[test]
    fn result_of_an_earlier_definition_is_dropped() {
        let mut book = Book::default();
        let known = outcome(Status::Critical, "");
        let definition = probed(Thresholds::default());
        let put = |book: &mut Book, definition: &Definition| {
            let definition = definition.clone();
            book.put(
                key("a"),
                definition,
                known.clone(),
                secs(0),
                secs(0),
                &mut Vec::new(),
            );
        };
        put(&mut book, &definition);
        let job = book.begin(secs(0)).unwrap();
        // The same definition changes nothing: the probe goes on.
        put(&mut book, &definition);
        assert!(book.begin(secs(0)).is_none());
        let other = Thresholds {
            critical: 2,
            ..Thresholds::default()
        };
        put(&mut book, &probed(other));
        let mut news = Vec::new();
        book.finish(&job, outcome(Status::Passing, ""), secs(1), &mut news);
        assert_eq!(news, []);
        assert!(book.begin(secs(1)).is_some());
        book.remove(&key("a"));
        assert_eq!(book.next(true), None);
        assert_eq!(book.current(&key("a")), None);
    }

    #[test]
    fn catalog_that_says_something_else_is_told_again() {
        let mut book = Book::default();
        let (good, bad) = (outcome(Status::Passing, "a"), outcome(Status::Critical, ""));
        let put = |book: &mut Book, known: &Outcome| {
            let (definition, mut news) = (heard(None), Vec::new());
            let known = known.clone();
            book.put(key("a"), definition, known, secs(0), secs(1), &mut news);
            news
        };
        assert_eq!(put(&mut book, &good), []);
        assert_eq!(put(&mut book, &good), []);
        assert_eq!(put(&mut book, &bad), [News::Changed(key("a"), good)]);
    }
}
