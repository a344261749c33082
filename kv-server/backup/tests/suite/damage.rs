//! Damaged, truncated, missing and foreign objects.

use bytes::Bytes;
use flotilla_backup::{Error, When};

use crate::fixtures::{Member, Memory, verify};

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
