//! Damaged, truncated, missing and foreign objects.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use flotilla_backup::{Error, Keep, Plan, When, WriteOptions};

use crate::fixtures::{Member, Memory, assert_sound, listed, new_base, numbers, verify};

#[test]
fn any_wrong_object_is_named_by_verify_and_by_restore() {
    let write = || {
        let (member, (memory, archive)) = (Member::with_bank(), Memory::new());
        for step in 1..=3 {
            member.step(step);
            member.save(&archive);
        }
        memory
    };
    let (ours, theirs) = (write(), write().all());
    assert_eq!(
        ours.all().len(),
        7,
        "two bases, two tails and three moments"
    );
    for ((name, content), foreign) in ours.all().into_iter().zip(theirs.into_values()) {
        let mut flipped = content.to_vec();
        flipped[content.len() / 2] ^= 1;
        let wrong = [
            Some(flipped.into()),
            Some(content.slice(..content.len() - 1)),
            Some(Bytes::new()),
            Some(foreign),
            None,
        ];
        for (case, wrong) in wrong.into_iter().enumerate() {
            let (copy, archive) = ours.copy();
            match wrong {
                Some(wrong) => copy.objects.lock().unwrap().insert(name.clone(), wrong),
                // Nothing refers to the newest moment.
                None if name == format!("moments/{:020}", 3) => continue,
                None => copy.objects.lock().unwrap().remove(&name),
            };
            let found = verify(&archive)
                .map_or_else(|error| error.to_string(), |found| found.damage.concat());
            assert!(found.contains(&name), "{name} {case}: {found}");
            match Member::restored(&archive, When::Latest).err() {
                Some(Error::Damaged(text)) => {
                    assert!(text.contains(&name), "{name} {case}: {text}")
                }
                other => panic!("{name} {case}: {other:?}"),
            }
        }
    }
}

#[test]
fn writer_does_not_build_on_a_missing_object() {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    for value in ["1", "2", "3"] {
        member.put("a", value);
        member.save(&archive);
    }
    for name in memory.all().into_keys() {
        let (copy, archive) = memory.copy();
        copy.objects.lock().unwrap().remove(&name);
        let is_listed = archive.check_listing(&archive.head().unwrap()).is_ok();
        assert_eq!(
            is_listed,
            name.starts_with("data") || name == format!("moments/{:020}", 3),
            "{name}"
        );
        member.save(&archive);
        assert_eq!(
            Member::restored(&archive, When::Latest)
                .unwrap()
                .default_keys(),
            ["a=3"],
            "{name}"
        );
    }
}

/// Six moments, with new bases at 1, 3 and 5.
fn three_generations() -> (Member, std::sync::Arc<Memory>, Vec<u64>) {
    let (member, (memory, archive)) = (Member::new(), Memory::new());
    let save = |number: u64| {
        member.put("a", &number.to_string());
        let options = WriteOptions {
            new_base: number % 2 == 1,
            ..WriteOptions::default()
        };
        member.save_with(&archive, options).unwrap().time_ms()
    };
    let times = (1..=6).map(save).collect();
    (member, memory, times)
}

#[test]
fn wrong_object_affects_only_the_moments_that_need_it_in_every_command() {
    let ((member, memory, times), foreign) = (three_generations(), three_generations().1.all());
    for name in memory.all().into_keys() {
        let number: u64 = name.split_once('/').unwrap().1[..20].parse().unwrap();
        let intact: Vec<_> = (1..=6)
            .filter(|one| !(number..=number + number % 2).contains(one))
            .collect();
        // A foreign newest moment makes it the archive of another cluster.
        let foreign = foreign.get(&name).filter(|_| number < 6).cloned().map(Some);
        for wrong in [Some(Bytes::new()), None].into_iter().chain(foreign) {
            let what = format!("{name} with {:?} bytes", wrong.as_ref().map(Bytes::len));
            let (damaged, archive) = memory.copy();
            damaged.objects.lock().unwrap().remove(&name);
            damaged
                .objects
                .lock()
                .unwrap()
                .extend(wrong.map(|wrong| (name.clone(), wrong)));

            let verified =
                flotilla_backup::verify_and_list(&archive, &std::env::temp_dir(), &|_| ());
            assert_eq!(numbers(&verified.unwrap().1), intact, "{what}");
            assert_eq!(listed(&archive), intact, "{what}");
            for (one, time) in (1..).zip(&times).filter(|(one, _)| intact.contains(one)) {
                let plan = archive
                    .select(When::Time(*time), false, &|_| ())
                    .and_then(|found| Plan::of_all(&archive, found));
                assert_eq!(plan.expect(&what).moment.number, one, "{what}");
                assert_eq!(
                    Plan::of_point(&archive, "default", one + 1)
                        .expect(&what)
                        .moment
                        .number,
                    one,
                    "{what}"
                );
            }

            let (_, pruned) = damaged.copy();
            flotilla_backup::prune(&pruned, Keep::Age(Duration::ZERO), &|_| ()).expect(&what);
            let kept = listed(&pruned);
            assert!(
                kept[0] > 2 && kept.contains(intact.last().unwrap()),
                "{what}: {kept:?}"
            );

            let (_, continued) = damaged.copy();
            let saved = member.save(&continued);
            assert_eq!(listed(&continued).last(), Some(&saved.number), "{what}");
            for keep in [Duration::from_secs(86_400), Duration::ZERO].map(Some) {
                let saved = member
                    .save_with(&archive, WriteOptions { keep, ..new_base() })
                    .expect(&what);
                assert_eq!(listed(&archive).last(), Some(&saved.number), "{what}");
            }
            assert_sound(&archive);
        }
    }
}

#[test]
fn follower_notices_lost_objects_and_saves_new_bases() {
    let member = Member::new();
    let first = format!("moments/{:020}", 1);
    for (lost, is_emptied) in [
        ("data/", false),
        ("data/", true),
        ("moments/", false),
        ("", false),
        (&first, false),
        (&first, true),
        ("moments/", true),
    ] {
        let ((memory, archive), rounds, is_lost) = (Memory::new(), Cell::new(0), Cell::new(false));
        let is_stopped = || {
            assert!(rounds.replace(rounds.get() + 1) < 5_000, "{lost}");
            member.put("a", &rounds.get().to_string());
            let found =
                flotilla_backup::list(&archive).map(|found| numbers(&found.head.spans).len());
            if found.unwrap_or(0) < 2 {
                return false;
            }
            if !is_lost.get() {
                let mut objects = memory.objects.lock().unwrap();
                objects.retain(|name, _| is_emptied || !name.starts_with(lost));
                objects
                    .iter_mut()
                    .filter(|(name, _)| name.starts_with(lost))
                    .for_each(|(_, content)| content.clear());
            }
            is_lost.replace(true)
        };
        let options = WriteOptions {
            follows: true,
            every: Duration::from_millis(10),
            ..WriteOptions::default()
        };
        flotilla_backup::write(
            &archive,
            &member.node.backups(),
            options,
            &is_stopped,
            &|_| (),
        )
        .unwrap();
        assert_eq!(
            Member::restored(&archive, When::Latest)
                .unwrap()
                .default_keys(),
            member.default_keys(),
            "{lost}"
        );
    }
}
