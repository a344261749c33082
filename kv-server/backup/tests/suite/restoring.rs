//! Restores of whole directories, and of single keyspaces into a member that runs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use flotilla_backup::{Archive, BUMP, Directory, News, Plan, When};
use flotilla_keyspace::mvcc::group_of;
use flotilla_keyspace::ranged::RangedKeyspaces;
use flotilla_machine::wait::block_on;
use flotilla_proto::v1::{ConfigureRequest, CreateRequest};

use crate::fixtures::{Member, Memory, assert_sound, bank_at, keys_of, new_base, options};

#[test]
fn each_moment_is_restored_by_number_and_by_time_across_bases() {
    let (member, (_, archive)) = (Member::with_bank(), Memory::new());
    let quota = ConfigureRequest {
        keyspace: "bank".to_owned(),
        quota_bytes: Some(1 << 30),
        ..ConfigureRequest::default()
    };
    block_on(member.node.ranges().configure(quota)).unwrap();
    let save = |step| {
        member.step(step);
        match step {
            3 => member.save_with(&archive, new_base()).unwrap(),
            _ => member.save(&archive),
        }
    };
    let moments = [1, 2, 3, 4].map(save);
    assert_eq!(
        moments
            .each_ref()
            .map(|moment| moment.keyspaces[1].base.unwrap().first),
        [1, 1, 3, 3]
    );
    assert_sound(&archive);
    for (step, moment) in (1..).zip(&moments) {
        let restored = Member::restored(&archive, When::Moment(moment.number)).unwrap();
        restored.assert_step(step);
        assert_eq!(keys_of(&restored.node.keyspace.store, 2), ["step=1"]);
        assert_eq!(
            block_on(restored.node.ranges().list("bank")).unwrap()[0]
                .ranges
                .len(),
            2
        );
        let quotas = block_on(restored.node.ranges().overview()).unwrap().quotas;
        assert_eq!(quotas[0].bytes, 1 << 30);
        let at = |time| {
            archive
                .select(When::Time(time), false, &|_| ())
                .ok()
                .map(|found| found.number)
        };
        assert_eq!(at(moment.time_ms()), Some(moment.number));
        assert_eq!(
            at(moment.time_ms() - 1),
            (step > 1).then(|| moment.number - 1)
        );
    }
}

#[test]
fn keyspace_is_restored_at_each_revision_and_timestamp_under_a_new_name() {
    let (member, (_, archive)) = (Member::with_bank(), Memory::new());
    member.save(&archive);
    let mut timestamps = vec![member.step(1), member.step(2)];
    member.save_with(&archive, new_base()).unwrap();
    timestamps.extend([member.step(3), member.step(4)]);
    member.save(&archive);
    let restore = |from, point, to: &str| {
        let plan = Plan::of_point(&archive, from, point)?;
        flotilla_backup::restore_keyspace(
            &plan,
            &member.node.backups(),
            Some(to),
            &std::env::temp_dir(),
            &|_| (),
        )
    };
    for (step, timestamp) in (1..).zip(timestamps) {
        let (ranged, etcd) = (format!("bank-{step}"), format!("etcd-{step}"));
        restore("bank", timestamp.0, &ranged).unwrap();
        assert_eq!(member.ranged(&ranged), bank_at(step));
        restore("default", u64::from(step) + 1, &etcd).unwrap();
        let store = member
            .node
            .store_of(group_of(&member.node.keyspace.store.keyspaces()[&etcd]))
            .unwrap();
        assert_eq!(
            (keys_of(&store, 0), store.revision()),
            (vec![format!("step={step}")], i64::from(step) + 1)
        );
    }
    for (from, point, to, expected) in [
        ("default", 6, "free", "does not have"),
        ("bank", 5, "free", "does not have"),
        ("bank", u64::MAX, "free", "does not have"),
        ("default", 3, "etcd-1", "free name"),
        ("default", 3, "Capital", "not a valid"),
        ("nothing", 3, "free", "only default, bank"),
    ] {
        let refusal = restore(from, point, to).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{from} {point} {to}: {refusal}");
    }
    // The restored keyspaces are saved like any other.
    assert_eq!(member.save(&archive).keyspaces.len(), 10);
    assert_eq!(
        Member::restored(&archive, When::Latest)
            .unwrap()
            .node
            .keyspace
            .store
            .keyspaces()
            .len(),
        5
    );
}

#[test]
fn interrupted_restore_refuses_new_keyspaces_and_continues_only_once() {
    let (member, (memory, archive)) = (Member::with_bank(), Memory::new());
    member.step(1);
    let plan = Plan::of_all(&archive, member.save(&archive)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(&dir.path().join("new"));
    (options.bump_revision, options.mark_compacted) = (BUMP, true);
    // The storage fails after the base of the default keyspace, at that of the ranged one.
    let fail = |news: News<'_>| {
        if let News::Progress("loading default", ..) = news {
            memory.countdown.store(2, Relaxed);
        }
    };
    flotilla_backup::restore_directory(&plan, (&options, 0), &fail).unwrap_err();
    let partial = Member::open(&options.data_dir);
    let name = "bank".to_owned();
    let refusal = block_on(partial.node.ranges().create(CreateRequest {
        name,
        ..CreateRequest::default()
    }))
    .unwrap_err();
    assert!(refusal.to_string().contains("--finish"), "{refusal}");
    assert!(
        partial
            .node
            .health()
            .active_alerts
            .iter()
            .any(|alert| alert.name == "restore-incomplete")
    );
    drop(partial);
    flotilla_backup::restore_directory(&plan, (&options, 0), &|_| ()).unwrap();
    flotilla_backup::restore_directory(&plan, (&options, 0), &|_| ()).unwrap_err();
    let restored = Member::open(&options.data_dir);
    restored.assert_step(1);
    let store = &restored.node.keyspace.store;
    assert_eq!(
        (store.revision(), store.compact_revision()),
        (BUMP + 2, BUMP + 2)
    );
}

#[test]
fn restore_with_any_failed_read_leaves_no_empty_store_and_can_be_run_again() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    member.save(&archive);
    member.put("a", "1");
    let (plan, mut written) = (Plan::of_all(&archive, member.save(&archive)).unwrap(), 0);
    for call in 1.. {
        let dir = tempfile::tempdir().unwrap();
        let options = options(&dir.path().join("new"));
        let restore = || flotilla_backup::restore_directory(&plan, (&options, 70), &|_| ());
        memory.countdown.store(call, Relaxed);
        if restore().is_ok() {
            break;
        }
        assert_eq!(
            options.data_dir.exists(),
            options.data_dir.join("RESTORING").exists(),
            "{call}"
        );
        written += u32::from(options.data_dir.exists());
        assert_eq!(restore().unwrap().keyspaces[0].1, Some(70));
        assert_eq!(Member::open(&options.data_dir).default_keys(), ["a=1"]);
    }
    assert!(written > 0);
}

/// `tests/golden` has version 1 of the format, with a base and a tail of each kind of keyspace. Never rewrite it.
#[test]
fn golden_archive_is_restored_at_both_moments() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
    let archive = Archive::new(Arc::new(Directory::new(dir)));
    assert_sound(&archive);
    for step in [1, 2] {
        let restored = Member::restored(&archive, When::Moment(step.into())).unwrap();
        restored.assert_step(step);
        let keyspaces = restored.node.keyspace.store.keyspaces();
        let store = |name| restored.node.store_of(group_of(&keyspaces[name])).unwrap();
        assert_eq!(keys_of(&store("extra"), 0), [format!("step={step}")]);
        assert!(store("dc1").catalog().node("golden").is_some());
        // The schema has two keys, and each step has inserted a row.
        assert_eq!(restored.ranged("sql-1").len(), 2 + step as usize);
    }
}
