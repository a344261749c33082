//! Judges samples by the rules: which alerts are active, and what that means as a whole.
//!
//! A [`Judge`] remembers since when conditions hold. It reads no clock and knows no node: whoever asks it brings both, so that a test
//! can let a day pass.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use raft_log::NodeId;
use raft_log::sort::ColdSort;

use super::measures::{Look, Measured};
use super::report::ToldAlert;
use super::rules::{RULES, Rule, Scope, Severity, rule};
use super::sample::{Moment, Sample};
use super::sentences::{Blanks, fill, spell};
use super::window::Past;
use super::{Alert, Overall, verdict};

/// A condition that is false for so long, or for its own time if that is shorter, is no alert any more.
const ENDS_AFTER: Duration = Duration::from_secs(60);
/// After a longer pause between two looks it is not known what was meanwhile, and conditions begin anew.
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Subjects of one rule that are remembered; the first ones.
const SUBJECTS_MAX: usize = 256;

/// What was before the sample at hand.
pub(super) struct Memory {
    /// For rates of some minutes.
    pub(super) samples: Past<Arc<Sample>>,
    /// For rates of this moment.
    pub(super) recent: Past<Arc<Sample>>,
    /// Bytes of the keyspaces.
    pub(super) sizes: Past<BTreeMap<String, u64>>,
    /// Snapshots that each member had taken, and those that had not got to it, when it was last known to have what its leaders have.
    pub(super) caught_up: BTreeMap<NodeId, (u64, u64)>,
}

impl Default for Memory {
    fn default() -> Self {
        let past = |step, span| Past::new(Duration::from_secs(step), Duration::from_secs(span));
        Self {
            samples: past(15, 900),
            recent: Past::new(Duration::from_millis(900), Duration::from_secs(10)),
            sizes: Past::new(Duration::from_secs(300), Duration::from_secs(4 * 3_600)),
            caught_up: BTreeMap::new(),
        }
    }
}

impl Memory {
    fn keep(&mut self, now: Moment, sample: &Arc<Sample>) {
        self.samples.note(now.up, || Arc::clone(sample));
        self.recent.note(now.up, || Arc::clone(sample));
        self.sizes.note(now.up, || {
            let sizes = sample.keyspaces.iter();
            sizes.map(|one| (one.name.clone(), one.bytes)).collect()
        });
        for member in &sample.members {
            let has_all = member
                .behind
                .is_some_and(|behind| behind < crate::config::CATCH_UP_ENTRIES);
            let snapshots = self.caught_up.entry(member.id);
            let snapshots = snapshots.or_insert((member.snapshots_taken, 0));
            if has_all {
                *snapshots = (member.snapshots_taken, member.snapshots_failed);
            }
            // Those in a row begin anew with one that was taken.
            snapshots.1 = snapshots.1.min(member.snapshots_failed);
        }
        self.caught_up.retain(|id, _| sample.member(*id).is_some());
    }
}

/// One threshold of a rule for one subject.
#[derive(Clone, Copy, Debug, Default)]
struct Held {
    /// Since when the condition holds.
    since: Option<Moment>,
    /// Since when it is an alert.
    active: Option<Moment>,
    /// Since when the condition of an alert is false.
    over: Option<Duration>,
}

impl Held {
    fn look(&mut self, now: Moment, is_so: bool, hold: Duration) {
        if is_so {
            self.over = None;
            let since = *self.since.get_or_insert(now);
            if self.active.is_none() && now.up - since.up >= hold {
                self.active = Some(now);
            }
            return;
        }
        self.since = None;
        if self.active.is_some() {
            let over = *self.over.get_or_insert(now.up);
            if now.up - over >= hold.min(ENDS_AFTER) {
                *self = Self::default();
            }
        }
    }

    fn is_nothing(&self) -> bool {
        self.since.is_none() && self.active.is_none()
    }
}

/// A rule and a subject for which something holds.
struct Case {
    /// One for each of the rule's grades.
    held: Vec<Held>,
    /// Since when the condition held first.
    begun: Moment,
    detail: String,
    command: &'static str,
    lacks_space: bool,
    was: Option<Severity>,
}

impl Case {
    fn severity(&self, rule: &Rule) -> Option<Severity> {
        let grades = rule.grades.iter().zip(&self.held);
        let active = grades.filter(|(_, held)| held.active.is_some());
        active.map(|(grade, _)| grade.severity).max()
    }
}

/// An alert that began, became worse or ended.
pub(super) struct Change {
    pub(super) is_end: bool,
    pub(super) text: String,
}

/// The result of a look.
pub(super) struct Judged {
    /// The gravest first.
    pub(super) alerts: Vec<Alert>,
    pub(super) verdict: verdict::Verdict,
    /// For the other members.
    pub(super) told: Vec<ToldAlert>,
    pub(super) changes: Vec<Change>,
}

/// Remembers since when conditions hold. A test has one of its own, and lets time pass for it.
pub struct Judge {
    version: String,
    cases: BTreeMap<(usize, String), Case>,
    pub(super) memory: Memory,
    looked: Option<Duration>,
}

impl Judge {
    /// For a member of this version.
    #[must_use]
    pub fn new(version: &str) -> Self {
        Self {
            version: version.to_owned(),
            cases: BTreeMap::new(),
            memory: Memory::default(),
            looked: None,
        }
    }

    /// Judges a sample, which is newer than those before: the one word, and active alerts with the gravest first.
    pub fn look(&mut self, now: Moment, sample: Sample) -> (Overall, Vec<Alert>) {
        let judged = self.judge(now, &Arc::new(sample));
        (judged.verdict.overall, judged.alerts)
    }

    pub(super) fn judge(&mut self, now: Moment, sample: &Arc<Sample>) -> Judged {
        let looked = self.looked.replace(now.up);
        if looked.is_some_and(|before| now.up > before + PAUSE_MAX) {
            self.memory.samples.clear();
            for held in self.cases.values_mut().flat_map(|case| &mut case.held) {
                held.since = None;
            }
        }
        let look = Look {
            now,
            version: &self.version,
            sample,
            memory: &self.memory,
        };
        for (at, rule) in RULES.iter().enumerate() {
            let mut measured = (rule.measure)(&look);
            measured.truncate(SUBJECTS_MAX);
            follow(&mut self.cases, (at, rule), measured, now, sample.election);
        }
        self.memory.keep(now, sample);
        let spare = verdict::spare(sample);
        let (mut alerts, mut told, mut changes, mut early) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for ((at, subject), case) in &mut self.cases {
            let rule = &RULES[*at];
            let severity = case.severity(rule);
            let over = case.over();
            let mut alert = alert(
                rule,
                (subject, &case.detail),
                severity.unwrap_or(Severity::Warning),
                (
                    over.unwrap_or(now.up) - case.begun.up,
                    case.first_active(now),
                ),
                &spare,
            );
            (alert.command, alert.lacks_space) = (case.command, case.lacks_space);
            if let Some(over) = over {
                let ago = spell(now.up - over);
                alert.what.push_str(&format!(", until {ago} ago"));
            }
            if severity != case.was {
                changes.push(Change {
                    is_end: severity.is_none(),
                    text: change(&alert, severity, case.was),
                });
                case.was = severity;
            }
            match severity {
                Some(severity) => {
                    if rule.scope == Scope::Own {
                        told.push(ToldAlert {
                            rule: rule.name.to_owned(),
                            is_critical: severity == Severity::Critical,
                            since: case.first_active(now).as_secs(),
                            subject: subject.clone(),
                            detail: case.detail.clone(),
                        });
                    }
                    alerts.push(alert);
                }
                None if rule.is_told_early && case.held.iter().any(|held| held.since.is_some()) => {
                    early.push(alert);
                }
                None => {}
            }
        }
        self.cases
            .retain(|_, case| !case.held.iter().all(Held::is_nothing));
        alerts.extend(of_others(sample, now, &spare, &alerts));
        alerts.cold_sort_by_key(|one| {
            let is_stop = stops_writes(one);
            (!is_stop, std::cmp::Reverse(one.severity), one.since)
        });
        let verdict = verdict::of(sample, &alerts, &early, spare);
        Judged {
            alerts,
            verdict,
            told,
            changes,
        }
    }
}

impl Case {
    /// Since when nothing of it holds any more, while it is still an alert.
    fn over(&self) -> Option<Duration> {
        let holds = self.held.iter().any(|held| held.since.is_some());
        let over = self.held.iter().filter_map(|held| held.over).max();
        over.filter(|_| !holds)
    }

    /// When it became an alert.
    fn first_active(&self, now: Moment) -> Duration {
        let active = self.held.iter().filter_map(|held| held.active);
        active.map(|at| at.date).min().unwrap_or(now.date)
    }
}

/// Takes what was measured of the subjects of a rule; what holds of none any more is over.
fn follow(
    cases: &mut BTreeMap<(usize, String), Case>,
    (at, rule): (usize, &Rule),
    measured: Vec<Measured>,
    now: Moment,
    election: Duration,
) {
    let mut missing: Vec<String> = cases
        .range((at, String::new())..(at + 1, String::new()))
        .map(|((_, subject), _)| subject.clone())
        .collect();
    for one in measured {
        missing.retain(|subject| *subject != one.subject);
        let holds = rule.grades.iter().any(|grade| one.value > grade.above);
        let key = (at, one.subject);
        if !holds && !cases.contains_key(&key) {
            continue;
        }
        let case = cases.entry(key).or_insert_with(|| Case {
            held: vec![Held::default(); rule.grades.len()],
            begun: now,
            detail: String::new(),
            command: rule.command,
            lacks_space: one.lacks_space,
            was: None,
        });
        if holds {
            case.detail = one.detail;
            case.command = one.command.unwrap_or(rule.command);
        }
        for (held, grade) in case.held.iter_mut().zip(rule.grades) {
            held.look(now, one.value > grade.above, grade.hold.time(election));
        }
    }
    for subject in missing {
        let case = cases
            .get_mut(&(at, subject))
            .expect("it was listed just now");
        for (held, grade) in case.held.iter_mut().zip(rule.grades) {
            held.look(now, false, grade.hold.time(election));
        }
    }
}

fn alert(
    rule: &Rule,
    (subject, detail): (&str, &str),
    severity: Severity,
    (time, since): (Duration, Duration),
    spare: &str,
) -> Alert {
    let blanks = Blanks {
        subject,
        detail,
        time,
        spare,
    };
    Alert {
        name: rule.name,
        title: rule.title,
        severity,
        since: SystemTime::UNIX_EPOCH + since,
        subject: subject.to_owned(),
        what: fill(rule.what, &blanks),
        effect: fill(rule.effect, &blanks),
        advice: fill(rule.advice, &blanks),
        command: rule.command,
        lacks_space: false,
    }
}

fn change(alert: &Alert, severity: Option<Severity>, was: Option<Severity>) -> String {
    let Alert { title, what, .. } = alert;
    match (severity, was) {
        (None, _) => format!("resolved: {}", lower(title)),
        (Some(now), Some(_)) => format!("now {}: {what}", now.name()),
        (Some(_), None) => what.clone(),
    }
}

fn lower(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().map(|first| first.to_ascii_lowercase());
    first.into_iter().chain(chars).collect()
}

/// Alerts that only other members can know of, as they told them just now.
fn of_others(sample: &Sample, now: Moment, spare: &str, known: &[Alert]) -> Vec<Alert> {
    let members = sample
        .members
        .iter()
        .filter(|one| !one.is_silent(sample.me));
    let told = members.filter_map(|one| one.heard.as_ref());
    let mut alerts = Vec::<Alert>::new();
    for one in told.flat_map(|(_, report)| &report.alerts) {
        // A newer version may have more rules; it tells of them itself.
        let Some(rule) = rule(&one.rule) else {
            continue;
        };
        let is_same = |other: &Alert| other.name == rule.name && other.subject == one.subject;
        if known.iter().chain(&alerts).any(is_same) {
            continue;
        }
        let severity = match one.is_critical {
            true => Severity::Critical,
            false => Severity::Warning,
        };
        // Another member's clock may be any.
        let since = Duration::from_secs(one.since).min(now.date);
        let about = (one.subject.as_str(), one.detail.as_str());
        alerts.push(alert(
            rule,
            about,
            severity,
            (now.date - since, since),
            spare,
        ));
    }
    alerts
}

/// Whether a keyspace takes no writes because of it.
pub(super) fn stops_writes(alert: &Alert) -> bool {
    match alert.name {
        "majority-lost" | "no-leader" => true,
        "alarm" => alert.lacks_space,
        _ => false,
    }
}
