//! The stored rows and the canonical ones: each form gives the other back, and both count, hash and read alike.

use flotilla_machine::SnapshotState;
use raft_log::SnapshotRef;

use super::*;
use crate::mvcc::read::Read;
use crate::state::canonical;
use crate::state::codec::{Keys, LATEST, LIVE, Latest, TABLES, VERSION};
use crate::state::snapshot::{Content, Pairs};

const KEYS: Keys = Keys {
    group: GroupId(1),
    generation: 0,
};

fn random(seed: u64) -> Rig {
    let (mut rng, mut rig) = (StdRng::seed_from_u64(seed), Rig::new());
    for _ in 0..30 {
        let revision = rig.store.revision();
        let ops: Vec<_> = (0..4).map(|_| random_op(&mut rng, revision)).collect();
        rig.apply(&ops);
        rig.tick();
    }
    let more = (0..20).map(|n| put(&format!("k{n}"), &stretch(&"v".repeat(n % 5))));
    rig.apply(&more.collect::<Vec<_>>());
    rig
}

pub(super) fn content(rig: &Rig) -> Vec<u8> {
    let mut content = Vec::new();
    rig.machine.cut().write(&mut content).unwrap();
    content
}

pub(super) fn stored(rig: &Rig) -> (Arc<Tree>, Option<Mark>) {
    rig.engine.0.lock().unwrap().clone()
}

pub(super) fn engine_with(tree: Tree, mark: Option<Mark>) -> Arc<MapEngine> {
    let state = Mutex::new((Arc::new(tree), mark));
    Arc::new(MapEngine(state, Mutex::default(), AtomicBool::default()))
}

/// The rows as an earlier release stored them.
pub(super) fn canonical_rows(rig: &Rig) -> Tree {
    let snapshot = rig.engine.snapshot();
    let rows = TABLES
        .iter()
        .flat_map(|(table, _)| canonical::rows(&snapshot, KEYS, 0, *table));
    rows.map(Result::unwrap).collect()
}

fn install(from: &Rig, content: Vec<u8>) -> Result<Rig, String> {
    install_in(Rig::new(), from, content)
}

pub(super) fn install_in(mut rig: Rig, from: &Rig, content: Vec<u8>) -> Result<Rig, String> {
    let applied = from.machine.applied();
    let snapshot = SnapshotRef {
        index: applied.index,
        term: applied.term,
        number: 1,
        content_len: content.len() as u64,
        content_crc: 0,
        membership: Bytes::new(),
    };
    rig.machine.install_in_steps_of(1);
    let content = Box::new(std::io::Cursor::new(content));
    rig.machine.begin_install(&snapshot, content).unwrap();
    while !rig
        .machine
        .install_step()
        .map_err(|error| format!("{error:?}"))?
    {}
    Ok(rig)
}

fn assert_same(one: &Rig, other: &Rig) {
    assert_eq!(content(one), content(other));
    assert_eq!(one.store.state_hash(), other.store.state_hash());
    assert_eq!(one.store.count_bytes(), other.store.count_bytes());
    for revision in one.store.compact_revision().max(1)..=one.store.revision() {
        let request = RangeRequest { revision, ..all() };
        assert_eq!(one.store.range(&request), other.store.range(&request));
    }
}

#[test]
fn snapshot_installed_in_steps_gives_the_same_state_and_the_same_snapshot() {
    for seed in seeds(30) {
        let rig = random(seed);
        let (counted, walked) = rig.store.count_bytes().unwrap();
        assert_eq!(counted, walked, "seed {seed}");
        assert_same(&install(&rig, content(&rig)).unwrap(), &rig);
    }
}

#[test]
fn install_that_an_earlier_release_began_leaves_nothing_for_a_later_conversion() {
    let mut rig = random(3);
    let begun = Keys {
        generation: 1,
        ..KEYS
    };
    let moved = |(at, record): Pair| (begun.with_rest(at[0], &at[codec::PREFIX..]), record);
    let written = canonical_rows(&rig).into_iter().map(moved).collect();
    let other = Rig::on(engine_with(written, None));
    let mut other = install_in(other, &rig, content(&rig)).unwrap();
    assert_same(&other, &rig);
    for rig in [&mut rig, &mut other] {
        rig.apply(&[put("k1", "x"), put("k4", "x"), delete("k2", "")]);
    }
    assert_same(&Rig::on(other.engine), &rig);
}

#[test]
fn snapshot_whose_live_keys_differ_from_its_versions_is_refused() {
    let rig = random(0);
    for table in [VERSION, LATEST] {
        let whole = content(&rig);
        let (mut rows, meta) = Content::open(&whole[..]).unwrap();
        let mut changed = Vec::new();
        let mut pairs = Pairs::begin(&meta, &mut changed).unwrap();
        while let Some((of, key, record)) = rows.next().unwrap() {
            if of != table || !key.starts_with(b"k7") {
                pairs.add(of, &key, &record).unwrap();
            }
        }
        pairs.end().unwrap();
        let error = install(&rig, changed).err().unwrap();
        assert!(error.contains("do not match its versions"), "{error}");
    }
}

/// A crash leaves the first keys converted, since the engine keeps whole batches in their order.
#[test]
fn rows_of_an_earlier_release_are_converted_at_open_wherever_a_crash_stopped_that() {
    for seed in seeds(12) {
        let rig = random(seed);
        let (new, mark) = stored(&rig);
        let mut mixed = canonical_rows(&rig);
        let live = new.range(KEYS.first(LIVE)..KEYS.end(LIVE));
        assert!(live.clone().count() >= 20);
        for (at, record) in live {
            let opened = Rig::on(engine_with(mixed.clone(), mark.clone()));
            assert_eq!(stored(&opened).0, new, "seed {seed}");
            let key = &at[codec::PREFIX..];
            let latest = mixed.remove(&KEYS.with_rest(LATEST, key)).unwrap();
            let version = KEYS.version(key, Latest::decode(latest).unwrap().modified);
            if !new.contains_key(&version) {
                mixed.remove(&version).unwrap();
            }
            mixed.insert(at.clone(), record.clone());
        }
        assert_eq!(mixed, *new);
    }
}

#[test]
fn conversion_of_a_key_without_its_version_fails_and_keeps_the_row() {
    let mut rig = Rig::new();
    rig.apply(&[put("a", "1")]);
    let mut old = canonical_rows(&rig);
    old.remove(&KEYS.version(b"a", 2)).unwrap();
    let engine = engine_with(old.clone(), stored(&rig).1);
    let error = canonical::convert(engine.as_ref(), KEYS).unwrap_err();
    assert!(error.to_string().contains("no matching version"), "{error}");
    assert_eq!(*engine.0.lock().unwrap().0, old);
}

#[test]
fn conversion_that_meets_a_full_disk_says_what_to_do_and_continues_later() {
    let rig = random(0);
    let (new, mark) = stored(&rig);
    let engine = engine_with(canonical_rows(&rig), mark);
    *engine.1.lock().unwrap() = Some(std::io::ErrorKind::StorageFull);
    let error = canonical::convert(engine.as_ref(), KEYS).unwrap_err();
    assert_eq!(error.trouble(), flotilla_engine::Trouble::Full);
    assert!(error.to_string().contains("free disk space"), "{error}");
    assert_eq!(stored(&Rig::on(engine)).0, new);
}

#[test]
fn versions_written_ahead_of_a_batch_that_is_lost_change_nothing() {
    let mut rig = random(1);
    let (before, mark) = stored(&rig);
    let reference = Rig::on(engine_with((*before).clone(), mark.clone()));
    let revision = rig.store.revision();
    let wipe = [delete("\0", "\0"), put("k1", "x")];
    let outputs = rig.apply(&wipe);

    let mut ahead = (*before).clone();
    for pair in rig
        .engine
        .snapshot()
        .scan(&KEYS.first(VERSION), &KEYS.end(VERSION))
    {
        let (at, record) = pair.unwrap();
        if codec::split_version(&at).unwrap().1 <= revision {
            ahead.insert(at, record);
        }
    }
    assert!(ahead.len() > before.len() + 10);
    let mut crashed = Rig::on(engine_with(ahead, mark));
    assert_same(&crashed, &reference);
    assert_eq!(crashed.apply(&wipe), outputs);
    assert_eq!(stored(&crashed), stored(&rig));
}

#[test]
fn transaction_reads_old_versions_that_its_batch_has_written_ahead() {
    let mut rig = random(2);
    let old = RangeRequest {
        revision: rig.store.revision(),
        ..all()
    };
    let wanted = rig.store.range(&old).unwrap().kvs;
    let read = Op::Txn(TxnRequest {
        success: vec![op(Request::RequestRange(old))],
        ..TxnRequest::default()
    });
    let Ok(CommandResult::Txn(mut txn)) = rig.apply(&[delete("\0", "\0"), read]).remove(1) else {
        panic!("the transaction failed")
    };
    let Some(Response::ResponseRange(range)) = txn.responses.remove(0).response else {
        panic!("it has one range")
    };
    assert_eq!(range.kvs, wanted);
}
