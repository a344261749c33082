//! The judge over samples that are made by hand: times, ends, words. Real causes are in the package `flotilla-tests`.

use std::time::Duration;

use raft_log::{GroupId, NodeId};

use super::redundancy::Census;
use super::report::{Report, ToldAlert};
use super::*;
use crate::health::quorum::{KeyspaceQuorums, Quorum};

const DATE: Duration = Duration::from_secs(1_766_400_000);

fn member(id: u64, linked: bool) -> MemberSample {
    let heard = Report {
        version: "1.0.0".to_owned(),
        ..Report::default()
    };
    MemberSample {
        id: NodeId(id),
        name: format!("db-{id}"),
        votes: true,
        linked,
        heard: Some((Duration::ZERO, heard)),
        ..MemberSample::default()
    }
}

/// As member 1 sees a cluster of which these others can be reached.
fn sample(others: &[bool]) -> Sample {
    let others = others
        .iter()
        .zip(2..)
        .map(|(linked, id)| member(id, *linked));
    Sample {
        me: NodeId(1),
        election: Duration::from_secs(1),
        members: [member(1, false)].into_iter().chain(others).collect(),
        keyspaces: vec![KeyspaceSample {
            name: "default".to_owned(),
            leader: Some(NodeId(1)),
            ..KeyspaceSample::default()
        }],
        backup_at: DATE,
        ..Sample::default()
    }
}

struct Clock {
    judge: Judge,
    now: Moment,
}

impl Clock {
    fn new() -> Self {
        let now = Moment {
            up: Duration::from_secs(5),
            date: DATE,
        };
        Self {
            judge: Judge::new("1.0.0"),
            now,
        }
    }

    /// Looks so many seconds later; gives the word, its reasons and the names of alerts.
    fn after(&mut self, seconds: f64, sample: &Sample) -> (Overall, String, Vec<&'static str>) {
        self.now = self.now.after(Duration::from_secs_f64(seconds));
        let judged = self
            .judge
            .judge(self.now, &std::sync::Arc::new(sample.clone()));
        let text = [judged.verdict.reason, judged.verdict.effect].join(" | ");
        let names = judged.alerts.iter().map(|alert| alert.name).collect();
        (judged.verdict.overall, text, names)
    }
}

#[test]
fn silent_member_is_a_reason_at_once_an_alert_after_its_time_and_over_after_it_as_well() {
    let clock = &mut Clock::new();
    let (well, lost) = (sample(&[true, true]), sample(&[true, false]));
    let healthy = "3 of 3 voters answer, 1 may fail | one more may fail";
    assert_eq!(
        clock.after(1.0, &well),
        (Overall::Healthy, healthy.to_owned(), vec![])
    );
    let told = clock.after(1.0, &lost);
    let spare = "if db-1 or db-2 fails as well, nothing can be written";
    let reason = format!("db-3 has not answered for 0.1 s; reads and writes go on | {spare}");
    assert_eq!(told, (Overall::Degraded, reason, vec![]));
    assert_eq!(clock.after(29.0, &lost).2, [""; 0]);
    assert_eq!(clock.after(1.0, &lost).2, ["member-silent"]);
    let told = clock.after(210.0, &lost).1;
    assert!(
        told.starts_with("db-3 has not answered for 4 minutes; "),
        "{told}"
    );
    assert_eq!(
        clock.after(1.0, &well).2,
        ["member-silent"],
        "it may be a moment"
    );
    let told = clock.after(29.0, &well).1;
    let expected = "db-3 has not answered for 4 minutes, until 29 s ago; ";
    assert!(told.starts_with(expected), "{told}");
    assert_eq!(clock.after(1.0, &well).0, Overall::Healthy);
}

#[test]
fn election_is_told_at_once_and_unavailable_begins_after_three_timeouts() {
    let clock = &mut Clock::new();
    let mut electing = sample(&[true, true]);
    electing.keyspaces[0].leader = None;
    clock.after(1.0, &electing);
    let (overall, text, alerts) = clock.after(0.8, &electing);
    assert_eq!((overall, alerts.len()), (Overall::Degraded, 0));
    assert!(
        text.starts_with("electing a leader; writes wait for it"),
        "{text}"
    );
    let (overall, text, alerts) = clock.after(2.2, &electing);
    assert_eq!((overall, alerts), (Overall::Unavailable, vec!["no-leader"]));
    let expected = "the keyspace default has had no leader for 3.0 s; nothing can be written to it";
    assert!(text.starts_with(expected), "{text}");
    assert_eq!(
        clock.after(3.0, &sample(&[true, true])).0,
        Overall::Unavailable
    );
    assert_eq!(clock.after(3.0, &sample(&[true, true])).0, Overall::Healthy);
}

/// A keyspace that wants three replicas, with one range on each of these sets of members.
fn bank(ranges: &[&[u64]]) -> KeyspaceQuorums {
    let quorum = |(number, voters): (u64, &&[u64])| Quorum {
        range: GroupId(number),
        voters: [(); 2].map(|()| voters.iter().copied().map(NodeId).collect()),
    };
    KeyspaceQuorums {
        name: "bank".to_owned(),
        wanted: Some(3),
        ranges: (1..).zip(ranges).map(quorum).collect(),
    }
}

fn census(sample: &Sample) -> Census<'_> {
    Census {
        me: sample.me,
        members: &sample.members,
    }
}

#[test]
fn weakest_range_decides_how_many_members_may_fail() {
    let verdict = |others: &[bool], ranges: &[&[u64]]| {
        let mut sample = sample(others);
        sample.redundancy = vec![census(&sample).of_ranges(&bank(ranges))];
        let (overall, text, _) = Clock::new().after(1.0, &sample);
        format!("{}: {text}", overall.name())
    };
    assert_eq!(
        verdict(&[true; 4], &[&[1, 2, 3], &[3, 4, 5]]),
        "healthy: 5 of 5 voters answer, 1 may fail | one more may fail"
    );
    // The second range has not been copied to member 3 yet, or still names a member that was removed.
    for short in [&[1, 2][..], &[1, 2, 9]] {
        assert_eq!(
            verdict(&[true; 2], &[&[1, 2, 3], short]),
            "degraded: 1 of 2 ranges of the keyspace bank lacks a replica; reads and writes go on | if one more member fails, a range \
             of the keyspace bank may become unavailable"
        );
    }
}

#[test]
fn range_on_unreachable_members_is_lost_although_the_cluster_has_a_majority() {
    let sample = sample(&[true, true, false, false]);
    let lost = census(&sample).lost(&bank(&[&[1, 2, 4], &[3, 4, 5]]));
    assert_eq!(lost, [GroupId(2)]);
}

#[test]
fn voter_that_a_group_lacks_or_that_catches_up_degrades_health() {
    let mut short = sample(&[true, true]);
    let (title, voters) = ("the keyspace dc1".to_owned(), [1, 2].map(NodeId));
    short.redundancy = vec![census(&short).of_group("dc1", title, &voters)];
    let mut lagging = sample(&[true, true]);
    lagging.members[2].is_catching_up = true;
    for (sample, reason) in [
        (short, "the keyspace dc1 lacks a replica"),
        (lagging, "db-3 is catching up"),
    ] {
        let (overall, text, _) = Clock::new().after(1.0, &sample);
        assert_eq!((overall, sample.weakest().0), (Overall::Degraded, 0));
        assert!(text.starts_with(reason), "{text}");
    }
}

#[test]
fn lost_majority_matters_more_than_who_is_lost() {
    let clock = &mut Clock::new();
    let lost = sample(&[false, false]);
    clock.after(1.0, &lost);
    let (overall, text, alerts) = clock.after(40.0, &lost);
    assert_eq!(overall, Overall::Unavailable);
    assert_eq!(alerts, ["majority-lost", "member-silent", "member-silent"]);
    assert!(
        text.starts_with("1 of 3 voters answers, fewer than a majority; nothing can be written"),
        "{text}"
    );
}

#[test]
fn alerts_of_other_members_are_told_while_they_answer() {
    let clock = &mut Clock::new();
    let mut told = sample(&[true, true]);
    let alert = |rule: &str| ToldAlert {
        rule: rule.to_owned(),
        is_critical: true,
        since: u64::MAX,
        subject: "db-2".to_owned(),
        detail: "900 MiB".to_owned(),
    };
    let (_, report) = told.members[1].heard.as_mut().unwrap();
    report.alerts = vec![alert("disk-near-full"), alert("of-a-newer-version")];
    let (overall, text, alerts) = clock.after(1.0, &told);
    assert_eq!(
        (overall, alerts),
        (Overall::Degraded, vec!["disk-near-full"])
    );
    assert!(
        text.starts_with("the disk of db-2 has only 900 MiB left; reads and writes go on"),
        "{text}"
    );
    told.members[1].linked = false;
    assert_eq!(clock.after(1.0, &told).2, [""; 0]);
}

#[test]
fn condition_is_not_taken_to_have_held_while_nobody_looked() {
    let clock = &mut Clock::new();
    let lost = sample(&[true, false]);
    clock.after(1.0, &lost);
    assert_eq!(clock.after(3_600.0, &lost).2, [""; 0]);
    assert_eq!(clock.after(30.0, &lost).2, ["member-silent"]);
}

#[test]
fn rules_have_names_of_their_own_and_sentences() {
    let mut names: Vec<_> = RULES.iter().map(|rule| rule.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), RULES.len());
    for rule in RULES {
        let texts = [rule.title, rule.what, rule.effect, rule.advice];
        assert!(
            texts
                .iter()
                .all(|text| !text.is_empty() && !text.ends_with('.')),
            "{}",
            rule.name
        );
        let grades: Vec<_> = rule.grades.iter().map(|grade| grade.severity).collect();
        assert!(!grades.is_empty() && grades.is_sorted(), "{}", rule.name);
    }
}

#[test]
fn snapshots_that_failed_count_until_the_member_has_caught_up_by_whomever() {
    let clock = &mut Clock::new();
    let mut now = sample(&[true, true]);
    let mut told = |behind, failed| {
        now.members[1].behind = Some(behind);
        now.members[1].snapshots_failed = failed;
        clock.after(1.0, &now).2
    };
    assert_eq!(told(0, 0), [""; 0]);
    assert_eq!(told(9_000, 2), [""; 0]);
    assert_eq!(told(9_000, 3), ["snapshot-fails"]);
    // Another leader gave it one.
    told(10, 3);
    assert_eq!(told(10, 3), [""; 0]);
    assert_eq!(told(9_000, 5), [""; 0]);
    assert_eq!(told(9_000, 6), ["snapshot-fails"]);
    assert_eq!(told(9_000, 0), [""; 0], "one was taken");
    assert_eq!(told(9_000, 3), ["snapshot-fails"]);
}

#[test]
fn slow_flushes_and_unused_space_are_told_of_after_ten_minutes() {
    let clock = &mut Clock::new();
    let flushes = flotilla_keyspace::durations::Durations::default();
    let mut now = sample(&[true, true]);
    (now.keyspaces[0].bytes, now.keyspaces[0].bytes_in_use) = (300 << 20, 120 << 20);
    for minutes in [0, 4, 4] {
        flushes.observe(Duration::from_millis(300));
        now.flushes = flushes.read();
        assert_eq!(clock.after(f64::from(minutes * 60), &now).2, [""; 0]);
    }
    flushes.observe(Duration::from_millis(300));
    now.flushes = flushes.read();
    assert_eq!(clock.after(240.0, &now).2, ["space-unused"]);
    flushes.observe(Duration::from_millis(300));
    now.flushes = flushes.read();
    let mut told = clock.after(180.0, &now).2;
    told.sort_unstable();
    assert_eq!(told, ["flush-slow", "space-unused"]);
    now.keyspaces[0].bytes = 200 << 20;
    clock.after(299.0, &now);
    clock.after(299.0, &now);
    assert_eq!(clock.after(60.0, &now).2, [""; 0]);
}
