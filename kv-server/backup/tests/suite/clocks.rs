//! Wrong clocks of the server and of the writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use flotilla_backup::pb::record::Is;
use flotilla_backup::pb::request::Op;
use flotilla_backup::pb::{Moment, Span};
use flotilla_backup::{Archive, CallError, Cluster, Plan, Sink, Stored, When, WriteOptions};
use flotilla_keyspace::sha256::Sha256;
use flotilla_node::backup::Backups;
use multiraft::ranged::Timestamp;
use prost::Message;

use crate::fixtures::{Member, Memory, assert_sound, listed, options};

const DAY: u64 = 86_400_000;
const YEAR: u64 = 365 * DAY;
const START: u64 = 50 * YEAR;

/// A member whose cuts have this date.
struct Dated(Backups, Arc<AtomicU64>);

impl Cluster for Dated {
    fn call(&self, op: Op, sink: Sink<'_>) -> Result<(), CallError> {
        self.0.call(op, &mut |mut record| {
            if let Some(Is::Cut(cut)) = &mut record.is {
                cut.time_ms = self.1.load(Relaxed);
            }
            sink(record)
        })
    }
}

fn keep_four_days() -> WriteOptions {
    WriteOptions {
        keep: Some(Duration::from_millis(4 * DAY)),
        base_every: Duration::from_millis(DAY / 2),
        ..WriteOptions::default()
    }
}

fn save(member: &Member, archive: &Archive, [server, local]: [u64; 2]) -> Stored {
    let cluster = Dated(member.node.backups(), Arc::new(server.into()));
    let archive = archive.clone().with_clock(Arc::new(move || local));
    flotilla_backup::write(&archive, &cluster, keep_four_days(), &|| false, &|_| ())
        .unwrap()
        .unwrap()
}

fn at(archive: &Archive, time_ms: u64) -> u64 {
    archive
        .select(When::Time(time_ms), false, &|_| ())
        .unwrap()
        .number
}

/// Changes the newest moment.
fn rewrite(memory: &Memory, archive: &Archive, change: impl FnOnce(&mut Moment)) {
    let (mut moment, mut hash) = (archive.head().unwrap().moment, Sha256::new());
    change(&mut moment);
    let mut content = [&b"FLOTMOM\x01"[..], &moment.encode_to_vec()].concat();
    hash.update(&content);
    content.extend(hash.finalize());
    memory
        .objects
        .lock()
        .unwrap()
        .insert(format!("moments/{:020}", moment.number), content.into());
}

#[test]
fn jump_of_any_clock_removes_no_retained_moment_and_stops_neither_bases_nor_expiry() {
    let member = Member::new();
    for signs in [[1, 0], [0, 1], [1, 1], [-1, 0], [0, -1], [-1, -1]] {
        for wrong_days in [6..7, 6..99] {
            let (_, archive) = Memory::new();
            for day in 1..=13 {
                let what = format!("{signs:?} on {wrong_days:?}, day {day}");
                let error = YEAR.cast_signed() * i64::from(wrong_days.contains(&day));
                let saved = save(
                    &member,
                    &archive,
                    signs.map(|sign| (START + day * DAY).saturating_add_signed(sign * error)),
                );
                assert_eq!(saved.keyspaces[0].base.unwrap().first, day, "{what}");
                let kept = listed(&archive);
                for past in day.saturating_sub(4).max(1)..=day {
                    assert!(kept.contains(&past), "{what}: {kept:?}");
                    if signs.contains(&0) || !wrong_days.contains(&past) {
                        assert_eq!(at(&archive, START + past * DAY + DAY / 2), past, "{what}");
                    }
                }
            }
            assert_eq!(
                listed(&archive),
                [9, 10, 11, 12, 13],
                "{signs:?} on {wrong_days:?}"
            );
        }
    }
}

#[test]
fn archive_whose_dates_are_stuck_in_the_future_gets_right_dates_bases_and_expiry_again() {
    let (member, (_, archive)) = (Member::new(), Memory::new());
    // As `cafe73a3` dates the moments after a jump.
    for date in [START, START + YEAR, START + YEAR + 1, START + YEAR + 2] {
        save(&member, &archive, [date; 2]);
    }
    let today = archive.clone().with_clock(Arc::new(|| START + 4 * DAY));
    assert_eq!(
        [
            at(&today, START + 1_000),
            at(&today, START + 4 * DAY - 1_000)
        ],
        [1, 4]
    );
    for day in 5..=10 {
        let saved = save(&member, &archive, [START + day * DAY; 2]);
        assert_eq!(saved.keyspaces[0].base.unwrap().first, day);
        assert_eq!(at(&archive, START + day * DAY + 1_000), day);
        assert!(listed(&archive).contains(&(day - 4)));
    }
    assert_eq!(listed(&archive)[0], 6);
    assert_sound(&archive);
}

#[test]
fn jump_within_a_span_of_an_older_writer_removes_nothing() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    for date in [START, START + DAY, START + YEAR] {
        save(&member, &archive, [date; 2]);
    }
    rewrite(&memory, &archive, |moment| {
        moment.spans = vec![Span {
            first: 1,
            last: 3,
            first_ms: START,
            last_ms: START + YEAR,
        }];
    });
    save(&member, &archive, [START + YEAR + 1_000; 2]);
    assert_eq!(listed(&archive), [1, 2, 3, 4]);
}

#[test]
fn idle_follower_starts_a_span_at_each_jump() {
    let (member, (_, archive), date) = (
        Member::new(),
        Memory::new(),
        Arc::new(AtomicU64::new(START)),
    );
    let (cluster, local) = (
        Dated(member.node.backups(), Arc::clone(&date)),
        Arc::clone(&date),
    );
    let archive = archive.with_clock(Arc::new(move || local.load(Relaxed)));
    let options = WriteOptions {
        follows: true,
        every: Duration::from_millis(5),
        ..keep_four_days()
    };
    let (dates, rounds) = ([START, START + DAY / 4, START + DAY / 8], AtomicU64::new(0));
    let is_stopped = || {
        assert!(rounds.fetch_add(1, Relaxed) < 10_000);
        let Some(head) = archive.head().ok().filter(|head| head.objects.is_empty()) else {
            return false;
        };
        dates
            .get(head.spans.len())
            .map(|next| date.store(*next, Relaxed))
            .is_none()
    };
    let head = flotilla_backup::write(&archive, &cluster, options, &is_stopped, &|_| ());
    assert_eq!(head.unwrap().unwrap().spans.len(), 3);
}

#[test]
fn backup_with_timestamps_from_the_future_is_restored_and_later_ones_are_above_them() {
    let (member, (memory, archive)) = (Member::with_bank(), Memory::new());
    let future = Timestamp::at_ms(member.step(1).ms() + 10 * YEAR);
    member.save(&archive);
    rewrite(&memory, &archive, |moment| {
        moment.keyspaces[1]
            .keyspace
            .as_mut()
            .unwrap()
            .at
            .as_mut()
            .unwrap()
            .index = future.0;
    });
    assert_sound(&archive);
    let (dir, head) = (tempfile::tempdir().unwrap(), archive.head().unwrap());
    let plan = Plan::of_all(&archive, head.clone()).unwrap();
    flotilla_backup::restore_directory(&plan, (&options(dir.path()), 0), &|_| ()).unwrap();
    let restored = Member::open(dir.path());
    restored.assert_step(1);
    assert!(restored.step(2) > future);

    let plan = Plan::of_keyspace(&archive, head, "bank").unwrap();
    flotilla_backup::restore_keyspace(
        &plan,
        &member.node.backups(),
        Some("copy"),
        dir.path(),
        &|_| (),
    )
    .unwrap();
    assert_eq!(member.ranged("copy"), member.ranged("bank"));
    assert!(member.step(2) > future);
}

#[test]
fn archive_that_restore_refuses_does_not_pass_verify() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    member.save(&archive);
    let changes: [fn(&mut Moment); 2] = [
        |moment| moment.cut.as_mut().unwrap().level += 1,
        |moment| (moment.defect, moment.spans) = ("no leader".to_owned(), Vec::new()),
    ];
    for change in changes {
        let (copy, archive) = memory.copy();
        rewrite(&copy, &archive, change);
        assert!(Member::restored(&archive, When::Latest).is_err());
        assert!(crate::fixtures::verify(&archive).is_err());
    }
}
