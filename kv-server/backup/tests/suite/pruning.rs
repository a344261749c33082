//! Pruning without a writer, and archives that are full.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use flotilla_backup::{Keep, When, WriteOptions, prune};

use crate::fixtures::{Member, Memory, assert_sound, listed, new_base};

fn four_bases() -> (Member, Arc<Memory>) {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    for value in ["1", "2", "3", "4"] {
        member.put("a", value);
        member.save_with(&archive, new_base()).unwrap();
    }
    (member, memory)
}

#[test]
fn save_into_a_full_archive_prunes_it_and_succeeds() {
    let (member, memory) = four_bases();
    member.put("a", "new");
    let (roomy, archive) = memory.copy();
    member.save_with(&archive, new_base()).unwrap();
    // The probe fails, then a data object, then the moment.
    for capacity in [memory.bytes(), memory.bytes() + 20, roomy.bytes() - 100] {
        let (copy, archive) = memory.copy();
        *copy.capacity.lock().unwrap() = Some(capacity);
        let refusal = member
            .save_with(&archive, new_base())
            .unwrap_err()
            .to_string();
        assert!(
            refusal.contains("backup prune") && copy.all() == memory.all(),
            "{refusal}"
        );
        let keep = Some(Duration::from_nanos(1));
        member
            .save_with(&archive, WriteOptions { keep, ..new_base() })
            .unwrap();
        assert_eq!(listed(&archive), [4, 5]);
        assert_eq!(
            copy.all()
                .keys()
                .filter(|name| name.starts_with("moments"))
                .count(),
            2
        );
        assert_sound(&archive);
        assert_eq!(
            Member::restored(&archive, When::Latest)
                .unwrap()
                .default_keys(),
            ["a=new"]
        );
    }
}

#[test]
fn prune_with_any_failed_call_keeps_the_retained_moments_and_can_be_run_again() {
    let (_member, memory) = four_bases();
    for (is_full, fails_late) in [(false, false), (false, true), (true, false), (true, true)] {
        for call in 1.. {
            let (copy, archive) = memory.copy();
            *copy.capacity.lock().unwrap() = is_full.then(|| memory.bytes());
            copy.fails_late.store(fails_late, Relaxed);
            copy.countdown.store(call, Relaxed);
            let pruned = prune(&archive, Keep::From(3), &|_| ());
            assert_eq!(
                pruned.is_ok(),
                copy.countdown.swap(0, Relaxed) > 0,
                "{call}"
            );
            assert!(listed(&archive).ends_with(&[3, 4]), "{call}");
            prune(&archive, Keep::From(3), &|_| ()).unwrap();
            assert_eq!(listed(&archive), [3, 4], "{call}");
            assert!(
                copy.all()
                    .keys()
                    .all(|name| name.split_once('/').unwrap().1 >= format!("{:020}", 3).as_str())
            );
            if pruned.is_ok() {
                assert_sound(&archive);
                break;
            }
        }
    }
}

#[test]
fn save_that_can_read_no_moment_removes_nothing() {
    let (member, memory) = four_bases();
    let (copy, archive) = memory.copy();
    for content in copy.objects.lock().unwrap().values_mut() {
        content.clear();
    }
    member.save(&archive);
    let left = copy.all();
    assert!(memory.all().keys().all(|name| left.contains_key(name)));
    assert_eq!(listed(&archive), [5]);
}

#[test]
fn repeated_prune_removes_nothing_if_the_retained_moments_are_damaged() {
    let (_member, memory) = four_bases();
    let (copy, archive) = memory.copy();
    prune(&archive, Keep::From(4), &|_| ()).unwrap();
    // The start is recorded, nothing is removed yet, and the newest base is lost.
    let (mut objects, lost) = (copy.all(), format!("data/{:020}", 4));
    objects.extend(memory.all());
    objects.retain(|name, _| !name.starts_with(&lost));
    copy.objects.lock().unwrap().clone_from(&objects);
    prune(&archive, Keep::From(4), &|_| ()).unwrap_err();
    assert_eq!(copy.all(), objects);
}

#[test]
fn save_keeps_an_expired_base_while_the_newer_ones_are_damaged() {
    let (member, memory) = four_bases();
    let (copy, archive) = memory.copy();
    for (name, content) in copy.objects.lock().unwrap().iter_mut() {
        if name.starts_with(&format!("data/{:020}", 4)) {
            *content = content.iter().map(|byte| !byte).collect();
        }
    }
    member.put("a", "5");
    let keep = Some(Duration::from_nanos(1));
    let options = WriteOptions {
        keep,
        ..WriteOptions::default()
    };
    member.save_with(&archive, options).unwrap();
    assert_eq!(listed(&archive), [3, 4, 5]);
    member
        .save_with(&archive, WriteOptions { keep, ..new_base() })
        .unwrap();
    assert_eq!(listed(&archive), [5, 6]);
}
