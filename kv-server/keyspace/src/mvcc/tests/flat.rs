//! Transactions that stay encoded, compared with the same ones in their decoded form.

use super::*;
use crate::state::flat_txn::DECODED_ITEMS_MAX;
use crate::state::log_entry::{Action, Proposed};
use flotilla_proto::command::{Caller, SetAlarm};
use flotilla_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};

/// An unknown field. A payload that ends with it is decoded as a whole.
const UNKNOWN: &[u8] = b"\xf8\x07\x00";

fn encoded(txn: &TxnRequest) -> Bytes {
    let op = Op::Txn(txn.clone());
    Command::from(op).encode_to_vec().into()
}

fn is_flat(payload: &Bytes) -> bool {
    let action = Proposed::decode(payload.clone()).unwrap().action;
    matches!(action, Action::FlatTxn(_))
}

fn removal(key: &str, end: &str) -> RequestOp {
    op(Request::RequestDeleteRange(DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        prev_kv: false,
    }))
}

/// Most are valid. The keys `b...` and `c...` are those of alice.
fn random_txn(rng: &mut StdRng) -> TxnRequest {
    let mut txn = TxnRequest::default();
    let (has_puts, first) = (rng.random_ratio(4, 5), rng.random_range(0..40));
    for n in first..first + DECODED_ITEMS_MAX + 20 {
        let (key, after) = (format!("b{n:03}"), format!("b{n:03}~"));
        match rng.random_range(0..8) {
            0 => txn.compare.push(Compare {
                range_end: bytes(if rng.random() { &after } else { "" }),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(1_000)),
                ..value_compare(&key, CompareResult::Less, "")
            }),
            1 => txn.success.push(removal(&key, &after)),
            2..6 if has_puts => txn.success.push(op(Request::RequestPut(PutRequest {
                lease: [0, 0, 1, -5][rng.random_range(0..4)],
                ..put_request(&key, &stretch(&"v".repeat(rng.random_range(0..4))))
            }))),
            _ => txn.success.push(removal(&key, "")),
        }
    }
    for _ in 0..rng.random_range(0..3) {
        let key = format!("b{:03}", rng.random_range(0..DECODED_ITEMS_MAX));
        let at = rng.random_range(0..txn.success.len());
        let extra = match rng.random_range(0..8) {
            0 => op(Request::RequestPut(put_request(&key, "again"))),
            1 => op(Request::RequestPut(put_request("z", "forbidden"))),
            2 => op(Request::RequestPut(PutRequest {
                lease: 99,
                ..put_request("c", "")
            })),
            3 => removal(&key, ["", "\0", "a", "c"][rng.random_range(0..4)]),
            4 => {
                (txn.compare).push(value_compare(&key, CompareResult::Equal, "other"));
                continue;
            }
            _ => txn.success.remove(0),
        };
        txn.success.insert(at.min(txn.success.len()), extra);
    }
    txn
}

fn alarm(action: AlarmAction, alarm: AlarmType) -> Op {
    let request = AlarmRequest {
        action: action.into(),
        alarm: alarm.into(),
        member_id: 0,
    };
    Op::SetAlarm(SetAlarm {
        request: Some(request),
        ..SetAlarm::default()
    })
}

#[test]
fn encoded_and_decoded_transactions_have_the_same_outputs_events_and_state() {
    let mut outcomes = std::collections::BTreeSet::new();
    for seed in 0..flotilla_effort::pick(12, 40, 2_000) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut rigs = [(); 2].map(|()| match seed % 6 {
            0 => Rig::of(KeyspaceKind::Consul, Arc::default(), KvOptions::default()),
            1 | 2 => Rig::with_users(),
            _ => Rig::new(),
        });
        for rig in &mut rigs {
            (rig.by("root", grant(1)).and(rig.by("root", grant(-5)))).unwrap();
        }
        for round in 0..8 {
            let kind = [AlarmType::Nospace, AlarmType::Corrupt][seed as usize % 2];
            for rig in rigs.iter_mut().filter(|_| round == 6) {
                rig.one(alarm(AlarmAction::Activate, kind)).unwrap();
            }
            let (user, revision) = ("alice".to_owned(), rigs[0].store.auth().revision());
            let op = Op::Txn(random_txn(&mut rng));
            let flat = call(Caller { user, revision }, &Command::from(op));
            let flat = stamp(&origin(2, round + 1), &flat);
            let whole = Bytes::from([&flat, UNKNOWN].concat());
            assert!(is_flat(&flat) && !is_flat(&whole), "seed {seed}");
            assert_eq!(passes_full_disk(&flat), passes_full_disk(&whole));
            assert_eq!(gives_space(&flat), gives_space(&whole));
            let space = |payload: &Bytes| {
                let needed = rigs[0].store.space_for(payload.clone());
                needed.map(|bytes| bytes - 3 * payload.len() as u64)
            };
            assert_eq!(space(&flat), space(&whole), "seed {seed}");
            let [found, wanted] = [(0, flat), (1, whole)].map(|(at, payload)| {
                let rig: &mut Rig = &mut rigs[at];
                let output = rig.payload(payload);
                let heard = rig.heard.0.lock().unwrap().clone();
                (output, heard, rig.store.state_hash().unwrap())
            });
            assert!(found == wanted, "seed {seed}, round {round}");
            outcomes.insert(match found.0 {
                Ok(CommandResult::Txn(response)) => response.succeeded.to_string(),
                other => format!("{other:?}"),
            });
        }
    }
    // Both branches, and the errors of duplicates, leases, permissions, two alarms and the keyspace's kind.
    assert_eq!(outcomes.len(), 8, "{outcomes:?}");
}

fn many_deletes() -> TxnRequest {
    let keys = (0..=DECODED_ITEMS_MAX).map(|n| removal(&format!("k{n:03}"), ""));
    TxnRequest {
        success: keys.collect(),
        ..TxnRequest::default()
    }
}

#[test]
fn encoded_transaction_agrees_with_prost_after_any_change_of_one_byte() {
    let mut txn = many_deletes();
    txn.compare = vec![value_compare("a", CompareResult::Equal, "b")];
    txn.success[0] = op(Request::RequestPut(PutRequest {
        lease: 7,
        ..put_request("k", "v")
    }));
    let (valid, mut accepted) = (encoded(&txn), 0);
    let bytes = [0, 1, 2, 3, 8, 10, 18, 24, 26, 32, 34, 128, 255];
    for (at, byte) in (0..45).flat_map(|at| bytes.map(|byte| (at, byte))) {
        let payload = Bytes::from([&valid[..at], &[byte], &valid[at + 1..]].concat());
        if let Ok(Action::FlatTxn(flat)) = Proposed::decode(payload.clone()).map(|it| it.action) {
            let joined = TxnRequest {
                compare: flat.compares().flatten().collect(),
                success: flat.writes().flat_map(|part| part.success).collect(),
                failure: Vec::new(),
            };
            assert_eq!(flat.check_duplicates(), check_txn(&joined, usize::MAX));
            assert_eq!(Command::decode(payload).unwrap().op, Some(Op::Txn(joined)));
            accepted += 1;
        }
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
fn responses_of_a_large_transaction_are_built_only_for_a_caller_that_awaits_them() {
    let (mut rig, txn) = (Rig::new(), many_deletes());
    rig.store.limit_responses();
    for wanted in [0, txn.success.len()] {
        rig.store.await_responses(wanted);
        let Ok(CommandResult::Txn(response)) = rig.payload(encoded(&txn)) else {
            panic!("it is a transaction");
        };
        assert_eq!(
            (response.succeeded, response.responses.len()),
            (true, wanted)
        );
    }
}

#[test]
fn footprint_and_salvage_cover_each_key_of_an_encoded_transaction() {
    let (rig, mut txn) = (Rig::new(), many_deletes());
    txn.compare = vec![value_compare("a", CompareResult::Equal, "b")];
    // The second one is short enough to be decoded, and has too many writes to list each.
    for (count, losses) in [(DECODED_ITEMS_MAX + 1, DECODED_ITEMS_MAX + 1), (150, 1)] {
        txn.success.truncate(count);
        let entry = &rig.entries(&[Op::Txn(txn.clone())])[0];
        let (mut footprint, mut lost) = (Footprint::default(), Vec::new());
        footprint.add(entry, &rig.store).unwrap();
        crate::salvage::list_conditional_writes(entry, &mut lost);
        assert_eq!(lost.len(), losses);
        for key in (0..count).map(|n| bytes(&format!("k{n:03}"))) {
            assert!(footprint.overlaps(&key, Some(&[&key[..], &[0]].concat())));
            let mut intervals = lost.iter().filter_map(|loss| loss.keys.as_ref());
            assert!(intervals.any(|(from, to)| *from <= key && key < to));
        }
    }
}
