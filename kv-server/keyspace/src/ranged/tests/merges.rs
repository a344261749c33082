//! The entries of a merge, with sources whose replicas have trimmed differently, and with late copies of each entry.

use super::*;
use flotilla_proto::range::Bounds;
use flotilla_proto::range::command::Step;

fn step(range: &mut Range, step: Step) -> bool {
    let outputs = range.apply_encoded(vec![merge::encode(range.term, step)]);
    matches!(outputs[..], [Ok(CommandResult::Range(true))])
}

fn seal(range: u64) -> Step {
    Step::Seal(Bounds {
        range,
        ..Bounds::default()
    })
}

fn write(rng: &mut StdRng, at: u64) -> Command {
    let mut keys = KEYS.to_vec();
    keys.retain(|key| *key == KEYS[at as usize % KEYS.len()] || rng.random_range(0..4) == 0);
    let change = |key| {
        let value = [None, Some("1"), Some("a value that is stored apart")][rng.random_range(0..3)];
        Change {
            key: Bytes::from_static(key),
            value: value.map(stretch).map(Bytes::from),
        }
    };
    Command::Write {
        at: Timestamp(at),
        changes: keys.into_iter().map(change).collect(),
        request: Some(([at as u8; 16], at)),
    }
}

fn trim(at: u64) -> Command {
    Command::Trim {
        floor: Timestamp(at),
        forgotten: Timestamp(at),
    }
}

fn check(seed: u64) {
    let (mut rng, term) = (StdRng::seed_from_u64(seed), Term(1));
    let [mut source, mut trimmed, mut merged] =
        [(); 3].map(|()| Range::open(Arc::new(MemoryEngine::new())));
    let mut commands = vec![Command::Begin(Span::default())];
    commands.extend((1..30).map(|at| write(&mut rng, at)));
    commands.push(trim(rng.random_range(1..30)));
    for replica in [&mut source, &mut trimmed] {
        replica.apply_all(term, commands.clone());
        let (at, changes) = (
            Timestamp(31),
            vec![Change {
                key: "s".into(),
                value: None,
            }],
        );
        replica.apply(
            term,
            Command::Stage {
                attempt: Attempt {
                    anchor: "s".into(),
                    at,
                },
                changes,
                record: None,
            },
        );
        assert!(!step(replica, seal(5)));
        replica.apply(
            term,
            Command::Settle {
                at,
                is_committed: true,
            },
        );
        assert!(!step(
            replica,
            Step::Seal(Bounds {
                range: 6,
                end: "x".into(),
                ..Bounds::default()
            })
        ));
        assert!(step(replica, seal(7)) && step(replica, Step::Unseal(7)) && step(replica, seal(8)));
        step(replica, seal(7));
        step(replica, Step::Unseal(7));
        assert!(!replica.apply(term, write(&mut rng, 32)));
        assert_eq!(
            copied(replica).store.view().unwrap().sealed_for(),
            Some(GroupId(8))
        );
    }
    trimmed.rest();
    let views = [&source, &trimmed].map(|replica| replica.store.view().unwrap());
    let (mut pages, mut from) = (Vec::new(), Bytes::new());
    while pages.is_empty() || !from.is_empty() {
        let page = views[rng.random_range(0..2)]
            .merged_rows()
            .page(&from, 2)
            .unwrap();
        from = page.next.clone();
        pages.push(page.clone());
        assert!(step(&mut merged, Step::Load(page)));
        if rng.random_range(0..4) == 0 {
            merged = copied(&merged);
        }
    }
    let summary = |view: &RangeView| view.merged_rows().summary(u64::MAX).unwrap();
    assert_eq!(
        summary(&merged.store.view().unwrap()).hash,
        summary(&views[0]).hash
    );
    assert!(step(&mut merged, Step::Loaded(summary(&views[1]))));
    assert_eq!(merged.hash(), source.hash());
    assert!(
        merged
            .store
            .view()
            .unwrap()
            .has(&"s".into(), Timestamp(31))
            .unwrap()
    );

    step(&mut source, Step::Unseal(8));
    let later = vec![write(&mut rng, 33), trim(40)];
    for range in [&mut source, &mut merged] {
        range.apply_all(term, later.clone());
        for page in &pages {
            step(range, Step::Load(page.clone()));
        }
        range.rest();
    }
    step(&mut trimmed, Step::Unseal(8));
    trimmed.apply_all(term, later);
    assert_eq!(
        (merged.hash(), merged.rows()),
        (trimmed.hash(), source.rows())
    );
}

#[test]
fn merged_range_equals_its_source_whichever_replicas_serve_the_pages() {
    (0..20).for_each(check);
}
