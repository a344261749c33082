//! Batches whose keys are looked up together, against the same changes with one lookup each; and the limits of history.

use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::state::retention::WATCHED_BYTES;

fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        success,
        ..TxnRequest::default()
    }
}

/// Mostly valid. Some name a key twice, an empty key or an unknown lease.
fn random_batch(rng: &mut StdRng) -> Vec<RequestOp> {
    let mut keys: Vec<_> = ('a'..='p')
        .filter(|_| rng.random())
        .map(String::from)
        .collect();
    match rng.random_range(0..16) {
        0 => keys.push("c".to_owned()),
        1 => keys.push(String::new()),
        2..6 => keys.reverse(),
        _ => {}
    }
    let change = |key: &String| match rng.random_range(0..60) {
        kind @ 0..18 => Request::RequestDeleteRange(DeleteRangeRequest {
            key: bytes(key),
            range_end: bytes(["f", "\0"].get(kind).unwrap_or(&"")),
            prev_kv: kind == 2,
        }),
        18 => Request::RequestRange(all()),
        kind => Request::RequestPut(PutRequest {
            lease: [9, 7, 7, 7, 8].get(kind - 19).copied().unwrap_or(0),
            prev_kv: kind == 30,
            ..put_request(key, &stretch(&"value"[..kind % 5]))
        }),
    };
    keys.iter().map(change).map(op).collect()
}

fn flat_responses(output: CommandOutput) -> Result<Vec<Response>, Error> {
    let CommandResult::Txn(response) = output? else {
        panic!("a transaction has its own response");
    };
    let flat = response
        .responses
        .into_iter()
        .map(|one| match one.response.unwrap() {
            Response::ResponseTxn(mut inner) => inner.responses.remove(0).response.unwrap(),
            other => other,
        });
    Ok(flat.collect())
}

fn check_batches(seed: u64) {
    println!("seed {seed}");
    let rng = &mut StdRng::seed_from_u64(seed);
    let options = KvOptions {
        count_worth_keys: 1,
        ..KvOptions::default()
    };
    let (mut rig, mut plain) = (Rig::with(Arc::default(), options), Rig::new());
    rig.machine
        .run_tasks_on(Arc::new(flotilla_machine::InlineTasks));
    (rig.machine).read_keys_with(Arc::new(KeyReaders::start("lookups").unwrap()));
    for one in [&mut rig, &mut plain] {
        one.apply(&[grant(7), grant(8)]);
    }
    for round in 0..16 {
        let batches: Vec<_> = (0..rng.random_range(1..4))
            .map(|_| random_batch(rng))
            .collect();
        let ops: Vec<_> = batches.iter().cloned().map(txn).map(Op::Txn).collect();
        if rng.random() {
            rig.machine.prepare(&rig.entries(&ops));
        }
        rig.tick();
        let first = rig.store.revision() + 1;
        for (batch, output) in batches.into_iter().zip(rig.apply(&ops)) {
            // A nested transaction with one operation takes none of the shortcuts for batches.
            let nested = batch
                .into_iter()
                .map(|one| op(Request::RequestTxn(txn(vec![one]))));
            let expected = plain.one(Op::Txn(txn(nested.collect())));
            assert_eq!(flat_responses(output), flat_responses(expected));
        }
        assert_eq!(rig.store.state_hash(), plain.store.state_hash());
        assert_eq!(rig.store.range(&all()), plain.store.range(&all()));
        let heard = std::mem::take(&mut *rig.heard.0.lock().unwrap());
        for one in [&rig, &plain] {
            assert_eq!(heard, one.store.history(first, 1 << 20).unwrap().revisions);
        }
        let (counted, walked) = rig.store.count_bytes().unwrap();
        assert_eq!(counted, walked);
        if round % 4 == 3 {
            assert_eq!(rig.one(compact(first - 1)), plain.one(compact(first - 1)));
        }
    }
}

#[test]
fn batches_equal_single_changes_in_responses_events_and_hashes() {
    seeds(60).for_each(check_batches);
}

#[test]
fn event_of_a_deletion_does_not_keep_its_command_in_memory() {
    let mut rig = Rig::new();
    rig.one(put("a", "1")).unwrap();
    let entries = rig.entries(&[delete("a", "")]);
    rig.machine.apply(&entries, None, &mut Vec::new()).unwrap();
    assert_eq!(rig.heard.0.lock().unwrap().len(), 2);
    assert!(entries[0].payload.is_unique());
}

/// The history that an overwrite in [`check_retention`] adds.
const CHANGE_BYTES: u64 = 100;

fn check_retention(seed: u64) {
    println!("seed {seed}");
    let rng = &mut StdRng::seed_from_u64(seed);
    let (kept, is_watched) = (rng.random_range(0..4_u64) * 8, rng.random());
    let (retention, kept, surplus) = match (rng.random(), Retention::Bytes(kept * CHANGE_BYTES)) {
        (true, _) => (Retention::Revisions(kept as i64 + 1), kept + 1, 20),
        (false, bytes) if is_watched => (bytes, WATCHED_BYTES / CHANGE_BYTES, 8),
        (false, bytes) => (bytes, kept, kept / 4),
    };
    // The follower's own setting must not matter.
    let (mut leader, mut follower) = (Rig::new(), Rig::new());
    leader.store.retain(retention);
    follower.store.retain(Retention::Bytes(0));
    leader.heard.1.store(is_watched, Relaxed);
    let run = |rig: &mut Rig, leading| {
        let mut proposals = Vec::new();
        while let Some(tick) = rig.machine.next_deadline() {
            rig.machine
                .tick(TickContext { tick, leading }, &mut proposals);
        }
        proposals
    };
    for _ in 0..40 {
        let write = put_request("k", &"v".repeat(36));
        let mut ops = vec![Op::Put(write.clone()); rng.random_range(1..4)];
        let old = RangeRequest {
            revision: leader.store.revision() - rng.random_range(0..2),
            ..point("k")
        };
        ops.push(Op::Txn(txn(vec![
            op(Request::RequestRange(old)),
            op(Request::RequestPut(write)),
        ])));
        assert_eq!(leader.apply(&ops), follower.apply(&ops));
        assert!(run(&mut follower, None).is_empty());
        let proposals = run(&mut leader, Some(Term(1)));
        for rig in [&mut leader, &mut follower] {
            assert!(
                apply_payloads(&mut rig.machine, &proposals)
                    .iter()
                    .all(Result::is_ok)
            );
        }
        assert_eq!(leader.store.state_hash(), follower.store.state_hash());
        let retained = leader.store.revision() - leader.store.compact_revision().max(0);
        assert!(
            retained as u64 <= kept + surplus + 2,
            "{retained}, {retention:?}"
        );
        assert!(
            proposals.is_empty() || retained as u64 == kept,
            "{retained}, {retention:?}"
        );
    }
}

#[test]
fn history_stays_within_its_limit_and_replay_ignores_the_setting() {
    (0..16).for_each(check_retention);
}
