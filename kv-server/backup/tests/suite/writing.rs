//! The writer: failures of the storage, other writers, retention, and archives that it must refuse.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla_backup::{Error, News, When, WriteOptions};
use flotilla_proto::command::command::Op;
use flotilla_proto::command::{AssignToken, AuthCommand, Command, auth_command};
use prost::Message;

use crate::fixtures::{Member, Memory, assert_sound, new_base};

#[test]
fn save_with_any_failed_call_of_the_storage_fails_and_the_next_one_is_whole() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    member.put("a", "1");
    member.save(&archive);
    member.save_with(&archive, new_base()).unwrap();
    member.put("b", "2");
    let pruning = WriteOptions {
        keep: Some(Duration::from_nanos(1)),
        ..new_base()
    };
    for fails_late in [false, true] {
        for call in 1.. {
            let (copy, archive) = memory.copy();
            copy.fails_late.store(fails_late, Relaxed);
            copy.countdown.store(call, Relaxed);
            let saved = member.save_with(&archive, pruning);
            if copy.countdown.swap(0, Relaxed) > 0 {
                assert!(call > 10 && saved.unwrap().first == 2, "{call}");
                break;
            }
            assert!(matches!(saved, Err(Error::Io(..))), "{call}: {saved:?}");
            member.save(&archive);
            let found = crate::fixtures::verify(&archive).unwrap();
            assert!(found.damage.is_empty(), "{call}: {found:?}");
            let restored = Member::restored(&archive, When::Latest).unwrap();
            assert_eq!(restored.default_keys(), ["a=1", "b=2"], "{call}");
        }
    }
}

#[test]
fn writer_removes_the_objects_of_one_that_crashed() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    let failing = Arc::clone(&memory);
    *memory.before_moment.lock().unwrap() =
        Some(Box::new(move || failing.countdown.store(1, Relaxed)));
    member
        .save_with(&archive, WriteOptions::default())
        .unwrap_err();
    let left = memory.all();
    assert_eq!(left.len(), 1);
    member.save(&archive);
    assert!(left.keys().all(|name| !memory.all().contains_key(name)));
    assert_sound(&archive);
}

#[test]
fn writer_that_loses_the_race_takes_the_winners_moment_and_leaves_nothing() {
    let (member, (memory, archive)) = (Member::with_bank(), Memory::new());
    member.step(1);
    let (winner, same) = (member.node.backups(), archive.clone());
    *memory.before_moment.lock().unwrap() = Some(Box::new(move || {
        flotilla_backup::write(&same, &winner, WriteOptions::default(), &|| false, &|_| ())
            .unwrap();
    }));
    assert_eq!(member.save(&archive).number, 1);
    assert_sound(&archive);
    Member::restored(&archive, When::Latest)
        .unwrap()
        .assert_step(1);
}

#[test]
fn stalled_writer_does_not_fill_the_hole_that_retention_has_left() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    member.save(&archive);
    let (other, same) = (member.node.backups(), archive.clone());
    let keep = Some(Duration::from_nanos(1));
    *memory.before_moment.lock().unwrap() = Some(Box::new(move || {
        for _ in 0..3 {
            flotilla_backup::write(
                &same,
                &other,
                WriteOptions { keep, ..new_base() },
                &|| false,
                &|_| (),
            )
            .unwrap();
        }
    }));
    assert_eq!(member.save(&archive).number, 4);
    let moments: Vec<_> = memory
        .all()
        .into_keys()
        .filter(|name| name.starts_with("moments"))
        .collect();
    assert_eq!(
        moments,
        [3, 4].map(|number| format!("moments/{number:020}"))
    );
    assert_sound(&archive);
}

#[test]
fn write_that_was_retried_after_it_had_succeeded_counts() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    memory.repeats.store(true, Relaxed);
    assert_eq!(member.save(&archive).number, 1);
    assert_sound(&archive);
}

#[test]
fn storage_without_conditional_writes_and_archive_of_another_cluster_are_refused() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    memory.overwrites.store(true, Relaxed);
    let refusal = member
        .save_with(&archive, WriteOptions::default())
        .unwrap_err();
    assert!(
        refusal.to_string().contains("ignores conditional writes") && memory.all().is_empty(),
        "{refusal}"
    );
    memory.overwrites.store(false, Relaxed);
    member.save(&archive);
    let (twin, before) = (Member::new(), memory.all());
    assert_eq!(twin.node.identity.cluster, member.node.identity.cluster);
    let refusal = twin
        .save_with(&archive, WriteOptions::default())
        .unwrap_err();
    assert!(refusal.to_string().contains("another cluster"), "{refusal}");
    assert_eq!(memory.all(), before);
}

#[test]
fn cluster_that_was_set_back_gets_new_bases() {
    let (dirs, (_, archive)) = (tempfile::tempdir().unwrap(), Memory::new());
    let (first, copy) = (dirs.path().join("first"), dirs.path().join("copy"));
    Member::open(&first).put("old", "1");
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&first, &copy])
            .status()
            .unwrap()
            .success()
    );
    let member = Member::open(&first);
    member.save(&archive);
    member.put("lost", "1");
    member.save(&archive);
    // The copy writes another entry with the same index and term.
    let member = Member::open(&copy);
    member.put("new", "1");
    member.save(&archive);
    assert_eq!(
        Member::restored(&archive, When::Latest)
            .unwrap()
            .default_keys(),
        ["new=1", "old=1"]
    );
}

#[test]
fn archive_has_no_login_token() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    member.save(&archive);
    let assign = AssignToken {
        user: "Q8w3Zr5u".to_owned(),
        prefix: "x7Kp2mV9".to_owned(),
        revision: 1,
    };
    let op = Op::Auth(AuthCommand {
        op: Some(auth_command::Op::AssignToken(assign)),
    });
    // It is in the log even though it is refused.
    let command = Command::from(op).encode_to_vec();
    drop(
        member
            .node
            .proposer()
            .propose(flotilla_node::DATA_GROUP, command.into())
            .unwrap(),
    );
    member.save(&archive);
    let has = |text: &[u8; 8]| {
        memory
            .all()
            .values()
            .any(|object| object.windows(8).any(|part| part == text))
    };
    assert!(has(b"Q8w3Zr5u") && !has(b"x7Kp2mV9"));
    // The checksum of the last entry still matches, so the tail continues.
    let moment = member.save(&archive);
    assert_eq!(moment.keyspaces[0].base.unwrap().first, 1);
    assert_sound(&archive);
}

#[test]
fn follower_stores_each_change_and_nothing_while_the_cluster_is_idle() {
    let (member, (_, archive)) = (Member::with_bank(), Memory::new());
    let options = WriteOptions {
        follows: true,
        every: Duration::from_millis(10),
        ..WriteOptions::default()
    };
    let (rounds, stored) = (Mutex::new(0), Mutex::new(Vec::new()));
    let is_stopped = || {
        let mut rounds = rounds.lock().unwrap();
        *rounds += 1;
        if *rounds <= 6 {
            member.step(*rounds);
        }
        *rounds == 20
    };
    let observer = |news: News<'_>| {
        if let News::Stored(_) = news {
            stored.lock().unwrap().push(*rounds.lock().unwrap());
        }
    };
    flotilla_backup::write(
        &archive,
        &member.node.backups(),
        options,
        &is_stopped,
        &observer,
    )
    .unwrap();
    let stored = stored.into_inner().unwrap();
    assert!(
        stored.len() > 1 && stored.iter().all(|round| *round < 16),
        "{stored:?}"
    );
    Member::restored(&archive, When::Latest)
        .unwrap()
        .assert_step(6);
}
