//! Archives, and what takes the place of the state.

use super::*;
use crate::consul::{Follower, News, RestoreOperation, RestoreStep as Step, archive};

fn step(id: &str, step: Step) -> Do {
    Do::Restore(RestoreOperation {
        id: id.to_owned(),
        step: Some(step),
    })
}

fn archived(rig: &Rig) -> (u64, Vec<Bytes>) {
    let archive = rig.store.archive().unwrap();
    let mut stream = Vec::new();
    archive.write(&mut stream).unwrap();
    let chunks = archive::chunks(&stream[..]).map(Result::unwrap);
    (archive.index(), chunks.collect())
}

/// Restores an archive up to its last step.
fn load(rig: &mut Rig, id: &str, (index, chunks): &(u64, Vec<Bytes>)) {
    rig.done([step(id, Step::Begin(*index))]);
    for chunk in chunks {
        rig.done([step(id, Step::Rows(chunk.clone()))]);
    }
}

/// Removes what is no state any more. Returns after how many entries there was nothing left.
fn sweep(rig: &mut Rig) -> usize {
    let mut entries = 0;
    while rig.run([step("", Step::Sweep(true))]).is_ok() {
        entries += 1;
    }
    entries
}

fn timed(id: &str) -> Do {
    Do::CreateSession(Session {
        ttl_nanos: 10_000_000_000,
        ..session(id, "n")
    })
}

#[test]
fn archive_takes_the_place_of_the_state_and_no_index_falls() {
    let mut rig = Rig::consul();
    rig.done([node("n"), service("n", "web", "web", &["a"]), timed("s")]);
    rig.done([
        check("n", "c", "web", PASSING),
        set("a", "1"),
        set("b", "1"),
    ]);
    rig.done([
        by(KeyVerb::Lock, "held", "s"),
        document_op(Verb::Set, Kind::Event, "e", "x", ""),
    ]);
    let archive = archived(&rig);
    let former = rig.store.catalog();
    let first = former.session("s").unwrap().lease;

    rig.done([
        key(KeyVerb::Delete, "a"),
        set("b", "2"),
        set("new", "1"),
        node("m"),
        timed("t"),
    ]);
    rig.done([Do::DestroySession("s".into())]);
    // More rows than one entry sweeps.
    rig.done((0..8_200).map(|n| set(&format!("many/{n}"), "")));
    let second = rig.store.catalog().session("t").unwrap().lease;
    let before = ["a", "b", "new", "none"].map(|key| rig.get(key).index);
    let newest = rig.store.catalog().index();
    let mut follower: Follower = rig.store.changes().follow();

    load(&mut rig, "r", &archive);
    assert_eq!(
        rig.get("b").entries[0].1.value,
        "2",
        "it is not in force yet"
    );
    assert_eq!(rig.store.catalog().index(), newest);
    rig.done([set("late", "1")]);
    rig.done([step("r", Step::Finish(true))]);

    let catalog = rig.store.catalog();
    assert!(catalog.index() > newest && catalog.node("m").is_none());
    for (key, before) in ["a", "b", "new", "none"].into_iter().zip(before) {
        assert!(rig.get(key).index > before, "{key}");
    }
    for subject in [
        Subject::Nodes,
        Subject::Node("m".into()),
        Subject::Service("web".into()),
    ] {
        assert_eq!(rig.index_of(&subject), catalog.index());
    }
    let values = rig.tree("").entries.into_iter();
    let values: Vec<_> = values.map(|(key, entry)| (key, entry.value)).collect();
    let expected = [("a", "1"), ("b", "1"), ("held", "s")];
    assert_eq!(
        values,
        expected.map(|(key, value)| (bytes(key), bytes(value)))
    );
    assert_eq!(catalog.check("n", "c"), former.check("n", "c"));
    let waits = std::pin::pin!(follower.next());
    let told = waits.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
    let std::task::Poll::Ready(News::Changes(told)) = told else {
        panic!("nobody was told");
    };
    assert_eq!(told.last().unwrap().topics, None, "it concerns everybody");

    // The session counts its time anew, and its end releases the lock.
    let lease = catalog.session("s").unwrap().lease;
    assert!(lease != first && rig.store.lease(lease).is_some());
    assert!(rig.store.lease(second).is_none());
    rig.expire(&[lease]);
    assert_eq!(rig.get("held").entries[0].1.session, "");

    let bytes_before = rig.store.bytes();
    assert!(sweep(&mut rig) > 1);
    assert!(rig.store.bytes() < bytes_before);
    assert_eq!(rig.tree("").entries.len(), 3);
}

#[test]
fn restore_that_was_given_up_leaves_nothing_and_goes_on_after_a_start() {
    let mut rig = Rig::consul();
    rig.done([node("n"), set("a", "1")]);
    let archive = archived(&rig);
    rig.done([set("a", "2")]);
    load(&mut rig, "first", &archive);
    load(&mut rig, "second", &archive);
    let refused = rig.refused(step("first", Step::Finish(true)));
    assert_eq!(refused, Why::OtherRestore);
    assert!(sweep(&mut rig) > 0);
    let mut again = Rig::consul_on(rig.engine.clone());
    again.done([step("second", Step::Finish(true))]);
    assert_eq!(again.get("a").entries[0].1.value, "1");
    assert_eq!(
        again.refused(step("second", Step::Finish(true))),
        Why::OtherRestore
    );
}

#[test]
fn rows_that_are_no_state_are_refused() {
    let mut rig = Rig::consul();
    rig.done([node("n"), service("n", "web", "web", &[]), set("a", "1")]);
    let (index, chunks) = archived(&rig);
    let high = rig.refused(step("r", Step::Begin(u64::MAX)));
    assert!(matches!(high, Why::Damaged(_)));
    let whole = &chunks[0];
    rig.done([step("old", Step::Begin(index - 1))]);
    let newer = rig.refused(step("old", Step::Rows(whole.clone())));
    assert_eq!(newer, Why::Damaged("a row is newer than the archive"));
    rig.done([step("r", Step::Begin(index))]);
    let length = |at: usize| u32::from_le_bytes(whole[at..at + 4].try_into().unwrap()) as usize;
    let first = 9 + length(1) + length(5);
    for part in (1..first)
        .map(|end| whole.slice(..end))
        .chain([whole.slice(first..)])
    {
        // A row that is cut, and a service whose node did not come before it.
        let why = rig.refused(step("r", Step::Rows(part)));
        assert!(matches!(why, Why::Damaged(_)));
    }
    rig.done([step("r", Step::Rows(whole.clone()))]);
    let twice = rig.refused(step("r", Step::Rows(whole.clone())));
    assert_eq!(twice, Why::Damaged("it contains a duplicate key"));
    let beside = rig.run([set("a", "3"), step("r", Step::Finish(true))]);
    assert!(beside.is_err());
    rig.done([step("r", Step::Finish(true))]);
    assert_eq!(rig.get("a").entries[0].1.value, "1");
}

#[test]
fn what_restores_leave_is_known_until_it_is_gone_and_after_a_start() {
    // Of a member that goes on, and of one that starts.
    let state = |rig: &Rig| {
        let again = Rig::consul_on(rig.engine.clone());
        [rig, &again].map(|rig| {
            let store = &rig.store;
            (store.unfinished_restore().is_some(), store.has_leftovers())
        })
    };
    let mut rig = Rig::consul();
    rig.done([node("n"), set("a", "1")]);
    assert_eq!(state(&rig), [(false, false); 2]);
    let archive = archived(&rig);
    load(&mut rig, "r", &archive);
    assert_eq!(state(&rig).map(|(unfinished, _)| unfinished), [true; 2]);
    // It is given up.
    rig.done([step("", Step::Begin(0))]);
    assert_eq!(state(&rig), [(false, true); 2]);
    sweep(&mut rig);
    assert_eq!(state(&rig), [(false, false); 2]);
}
