//! The traits for a layer above: the same cases for the client of a server, and for the library.

use std::collections::BTreeMap;

use flotilla::{Db, Spread};
use flotilla_client::Bytes;
use flotilla_client::traits::Direction::{Backward, Forward};
use flotilla_client::traits::{
    Direction, PageLimit, RequestId, Span, Transaction, Transactions, TxnError, TxnErrorKind,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::KEYSPACE;
use super::client::{HASHED, start};

type Pairs = Vec<(Bytes, Bytes)>;

fn id() -> RequestId {
    RequestId(rand::random())
}

fn span(start: &str, end: &str, direction: Direction) -> Span {
    Span {
        start: start.to_owned().into(),
        end: (!end.is_empty()).then(|| end.to_owned().into()),
        direction,
    }
}

fn kind<T>(result: Result<T, TxnError>) -> Option<TxnErrorKind> {
    result.err().map(|error| error.kind())
}

async fn pages(txn: &mut impl Transaction, span: Span, limit: u32) -> Pairs {
    let (mut all, mut rest) = (Vec::new(), Some(span));
    while let Some(span) = rest {
        let page = txn.scan(span.clone(), PageLimit(limit)).await.unwrap();
        assert!(limit == 0 || page.pairs.len() <= limit as usize);
        rest = span.after(&page);
        all.extend(page.pairs);
    }
    all
}

/// Returns the timestamp of the commit.
async fn write(store: &impl Transactions, pairs: Pairs) -> u64 {
    let mut txn = store.begin(KEYSPACE, None).await.unwrap();
    for (key, value) in pairs {
        txn.put(key, value);
    }
    txn.commit(id()).await.unwrap().timestamp
}

async fn random_transactions_see_what_a_map_has(store: &impl Transactions, keyspace: &str) {
    let mut random = StdRng::seed_from_u64(crate::seed());
    // The zero byte is the first key, and also stands for "no end" in requests.
    let keys: Vec<_> = (b'a'..=b't').chain([0]).map(|byte| vec![byte]).collect();
    let mut map = BTreeMap::<Bytes, Bytes>::new();
    for round in 0..12 {
        let (mut txn, mut saved) = (store.begin(keyspace, None).await.unwrap(), Vec::new());
        for step in 0..40 {
            let [key, end] =
                [(); 2].map(|()| Bytes::from(keys[random.random_range(0..keys.len())].clone()));
            match random.random_range(0..11) {
                0..3 => {
                    let value = Bytes::from(format!("{round}.{step}"));
                    txn.put(key.clone(), value.clone());
                    map.insert(key, value);
                }
                3 | 4 => {
                    map.remove(&key);
                    txn.delete(key);
                }
                5 => saved.push((txn.savepoint(), map.clone())),
                6 if !saved.is_empty() => {
                    let at = random.random_range(0..saved.len());
                    txn.roll_back_to(saved[at].0).unwrap();
                    map = saved[at].1.clone();
                    for (ended, _) in saved.drain(at + 1..) {
                        assert_eq!(kind(txn.roll_back_to(ended)), Some(TxnErrorKind::Invalid));
                    }
                }
                7..10 if keyspace == KEYSPACE => {
                    let span = Span {
                        start: if random.random() { key } else { Bytes::new() },
                        end: random.random_ratio(2, 3).then_some(end),
                        direction: if random.random() { Forward } else { Backward },
                    };
                    let mut within = Vec::from_iter(map.clone());
                    within.retain(|(key, _)| {
                        *key >= span.start && span.end.as_ref().is_none_or(|end| key < end)
                    });
                    if span.direction == Backward {
                        within.reverse();
                    }
                    let seen = pages(&mut txn, span.clone(), random.random_range(0..5)).await;
                    assert_eq!(seen, within, "{span:?}");
                }
                _ => {
                    let keys = [key, end];
                    let values = txn.get(&keys).await.unwrap();
                    assert_eq!(values, keys.map(|key| map.get(&key).cloned()));
                }
            }
        }
        let mut seen = pages(&mut txn, Span::default(), round % 4).await;
        seen.sort();
        assert_eq!(seen, Vec::from_iter(map.clone()));
        txn.commit(id()).await.unwrap();
    }
}

async fn commit_conflicts_with_changes_of_its_reads_and_no_others(store: &impl Transactions) {
    let pair = |key: &'static str| (Bytes::from(key), Bytes::new());
    write(store, ["u2", "u4", "u6"].map(pair).into()).await;
    // Stored before the backward page, new there, behind the span, only written; in the page, new in it, held.
    let harmless = ["u2", "u3", "u9", "written"].map(|key| (key, false));
    let harmful = ["u4", "u7", "v"].map(|key| (key, true));
    for (changed, conflicts) in harmless.into_iter().chain(harmful) {
        let mut txn = store.begin(KEYSPACE, None).await.unwrap();
        let page = txn.scan(span("u", "u8", Backward), PageLimit(2)).await;
        assert_eq!(page.unwrap().pairs.len(), 2);
        txn.hold(&["v".into()]).await.unwrap();
        txn.put("written".into(), changed.into());
        write(store, vec![pair(changed)]).await;
        let refused = txn.commit(id()).await.err();
        let refused = refused.map(|error| (error.kind(), error.is_retryable()));
        let expected = conflicts.then_some((TxnErrorKind::Conflict, true));
        assert_eq!(refused, expected, "{changed}");
    }
}

async fn many_keys_and_long_values_take_several_answers(store: &impl Transactions) {
    let pair = |number: usize, bytes| (format!("x{number:04}").into(), vec![7; bytes].into());
    let mut all: Pairs = (0..700).map(|number| pair(number, 1)).collect();
    write(store, all.clone()).await;
    for number in [3, 300, 301, 302, 699] {
        all[number] = pair(number, 600_000);
        write(store, vec![all[number].clone()]).await;
    }
    let mut txn = store.begin(KEYSPACE, None).await.unwrap();
    let (keys, values): (Vec<_>, Vec<_>) = all.iter().cloned().unzip();
    let found = txn.get(&keys).await.unwrap();
    assert!(found.into_iter().eq(values.into_iter().map(Some)));
    all.reverse();
    for limit in [100, 0] {
        assert!(pages(&mut txn, span("x", "y", Backward), limit).await == all);
    }
    txn.put("y".into(), Bytes::new());
    txn.commit(id()).await.unwrap();
}

async fn id_takes_effect_once_and_the_past_stays(store: &impl Transactions) {
    let (id, keys) = (id(), [Bytes::from("z")]);
    let commit = async |value: &'static str| {
        let mut txn = store.begin(KEYSPACE, None).await.unwrap();
        txn.put(keys[0].clone(), value.into());
        txn.commit(id).await
    };
    let first = commit("first").await.unwrap();
    assert_eq!(first.affected.len(), 1);
    let second = write(store, vec![(keys[0].clone(), "second".into())]).await;
    assert_eq!(commit("first").await.unwrap().timestamp, first.timestamp);
    assert_eq!(kind(commit("other").await), Some(TxnErrorKind::Invalid));
    for (at, expected) in [
        (Some(first.timestamp), None),
        (Some(second), Some("first".into())),
        (None, Some("second".into())),
    ] {
        let mut txn = store.begin(KEYSPACE, at).await.unwrap();
        assert_eq!(txn.get(&keys).await.unwrap(), [expected]);
        let moment = txn.timestamp();
        assert_eq!(at.unwrap_or(moment), moment);
        assert_eq!(txn.commit(id).await.unwrap().timestamp, moment);
    }
}

async fn refusals_have_their_kinds(store: &impl Transactions) {
    use TxnErrorKind::{Invalid, NoKeyspace, TooLarge};
    assert_eq!(kind(store.begin("other", None).await), Some(NoKeyspace));
    for at in [0, u64::MAX] {
        assert_eq!(kind(store.begin(KEYSPACE, Some(at)).await), Some(Invalid));
    }
    let mut txn = store.begin(HASHED, None).await.unwrap();
    for span in [span("", "", Backward), span("a", "b", Forward)] {
        assert_eq!(kind(txn.scan(span, PageLimit(0)).await), Some(Invalid));
    }
    let keys = ["a".into(), vec![1; 4_097].into()];
    assert_eq!(kind(txn.get(&keys).await), Some(TooLarge));
    assert_eq!(kind(txn.get(&[Bytes::new()]).await), Some(Invalid));
    txn.put("a".into(), vec![0; 3 << 19].into());
    let error = txn.commit(id()).await.unwrap_err();
    assert_eq!((error.kind(), error.is_retryable()), (TooLarge, false));
}

/// The store has an ordered keyspace and a hashed one, both empty.
async fn all_cases(store: impl Transactions) {
    for keyspace in [KEYSPACE, HASHED] {
        random_transactions_see_what_a_map_has(&store, keyspace).await;
    }
    commit_conflicts_with_changes_of_its_reads_and_no_others(&store).await;
    many_keys_and_long_values_take_several_answers(&store).await;
    id_takes_effect_once_and_the_past_stays(&store).await;
    refusals_have_their_kinds(&store).await;
}

#[tokio::test]
async fn client_keeps_the_contract() {
    let (_dir, _server, client) = start().await;
    all_cases(client).await;
}

#[tokio::test]
async fn library_keeps_the_contract() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let starts = vec!["f".into(), "m".into()];
    db.ranged(KEYSPACE, Spread::Ordered(starts)).unwrap();
    db.ranged(HASHED, Spread::Hashed(3)).unwrap();
    db.close().unwrap();
    // The first transaction after a start finds the keyspaces by itself.
    all_cases(Db::open(dir.path()).unwrap()).await;
}
