//! `RangedTransactions` on a single node, used as a front end would use it: without `flotilla-db` and without a runtime.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use flotilla_keyspace::ranged::{self, RangedError, RangedKeyspaces, RangedTransactions};
use flotilla_machine::wait::block_on;
use flotilla_node::{Node, NodeConfig, Observers, Ranges};
use flotilla_proto::txn::traits::{
    PageLimit, RequestId, Span, Transaction, Transactions, TxnError, TxnErrorKind,
};
use flotilla_proto::v1::{self, AffectedRange, CreateRequest, RangedKeyspace};
use multiraft::ranged::{Done, Refusal, Timestamp};
use raft_log::{GroupId, NodeId};

const KEYSPACE: &str = "jobs";

/// Runs `test` on a new node. Its keyspace has two ranges, split at "m".
fn on_node(test: impl AsyncFnOnce(Ranges) -> Result<(), TxnError>) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let failed = || Box::new(|error: &str| panic!("{error}"));
    let config = NodeConfig::from(flotilla_node::Config {
        alone: true,
        ..flotilla_node::Config::new(dir.path())
    });
    let mut node = Node::start(&config, failed(), Observers::default()).expect("the node starts");
    assert!(node.wait_until_serving().expect("the node serves"));
    node.keep_keyspaces(Vec::new(), Box::new(|_: &str, _| Ok(())), failed())
        .expect("the reconciler starts");
    let request = CreateRequest {
        name: KEYSPACE.to_owned(),
        split_keys: vec!["m".into()],
        ..CreateRequest::default()
    };
    block_on(node.ranges().create(request)).expect("the keyspace is created");
    block_on(test(node.ranges().clone())).expect("the transactions succeed");
    node.stop().expect("the node stops");
}

async fn get(txn: &mut impl Transaction, key: &'static str) -> Result<Option<Bytes>, TxnError> {
    Ok(txn.get(&[key.into()]).await?.remove(0))
}

/// Commits one write under the request id `id`, and returns its timestamp.
async fn put(
    db: &impl Transactions,
    id: u8,
    key: &'static str,
    value: &'static str,
) -> Result<u64, TxnError> {
    let mut txn = db.begin(KEYSPACE, None).await?;
    txn.put(key.into(), value.into());
    Ok(txn.commit(RequestId([id; 16])).await?.timestamp)
}

fn error_kind<T>(result: Result<T, TxnError>) -> Option<TxnErrorKind> {
    result.err().map(|error| error.kind())
}

#[test]
fn commit_across_ranges_is_visible_to_later_transactions_only() {
    on_node(async |ranges| {
        let db = RangedTransactions::new(ranges);
        let mut earlier = db.begin(KEYSPACE, None).await?;
        let mut txn = db.begin(KEYSPACE, None).await?;
        let pairs: Vec<(Bytes, Bytes)> = vec![("a".into(), "1".into()), ("z".into(), "2".into())];
        for (key, value) in pairs.clone() {
            txn.put(key, value);
        }
        let own = txn.scan(Span::default(), PageLimit(1)).await?;
        assert_eq!(own.pairs[0], pairs[0]);
        assert_eq!(txn.commit(RequestId([1; 16])).await?.affected.len(), 2);

        assert_eq!(get(&mut earlier, "a").await?, None);
        let mut later = db.begin(KEYSPACE, None).await?;
        assert_eq!(get(&mut later, "a").await?, Some("1".into()));
        assert_eq!(get(&mut later, "z").await?, Some("2".into()));
        Ok(())
    });
}

#[test]
fn commit_after_a_read_key_changed_conflicts_and_writes_nothing() {
    on_node(async |ranges| {
        let db = RangedTransactions::new(ranges);
        let mut txn = db.begin(KEYSPACE, None).await?;
        assert_eq!(get(&mut txn, "a").await?, None);
        txn.put("z".into(), "lost".into());
        put(&db, 1, "a", "1").await?;

        let result = txn.commit(RequestId([2; 16])).await;
        assert_eq!(error_kind(result), Some(TxnErrorKind::Conflict));
        assert_eq!(get(&mut db.begin(KEYSPACE, None).await?, "z").await?, None);
        Ok(())
    });
}

#[test]
fn read_at_an_earlier_timestamp_sees_the_state_just_before_it() {
    on_node(async |ranges| {
        let db = RangedTransactions::new(ranges);
        let first = put(&db, 1, "a", "1").await?;
        let second = put(&db, 2, "a", "2").await?;
        for (at, expected) in [(first, None), (second, Some("1".into()))] {
            let mut txn = db.begin(KEYSPACE, Some(at)).await?;
            assert_eq!(txn.timestamp(), at);
            assert_eq!(get(&mut txn, "a").await?, expected);
        }
        let future = db.begin(KEYSPACE, Some(u64::MAX)).await;
        assert_eq!(error_kind(future), Some(TxnErrorKind::Invalid));
        Ok(())
    });
}

#[test]
fn missing_keyspace_and_invalid_keys_are_refused() {
    on_node(async |ranges| {
        let db = RangedTransactions::new(ranges);
        let missing = db.begin("missing", None).await;
        assert_eq!(error_kind(missing), Some(TxnErrorKind::NoKeyspace));
        for (id, key_bytes, expected) in [
            (1, 0, Some(TxnErrorKind::Invalid)),
            (2, 4096, None),
            (3, 4097, Some(TxnErrorKind::TooLarge)),
        ] {
            let mut txn = db.begin(KEYSPACE, None).await?;
            txn.put(vec![b'k'; key_bytes].into(), Bytes::new());
            assert_eq!(error_kind(txn.commit(RequestId([id; 16])).await), expected);
        }
        Ok(())
    });
}

/// Executes every request, but replaces the responses to the next commits with `refusals`.
#[derive(Clone)]
struct Lossy {
    ranges: Ranges,
    refusals: Arc<Mutex<Vec<Refusal>>>,
}

impl RangedKeyspaces for Lossy {
    async fn execute(
        &self,
        transaction: ranged::Transaction,
    ) -> Result<(Done, Vec<AffectedRange>), RangedError> {
        let is_commit = transaction.id.is_some();
        let response = self.ranges.execute(transaction).await;
        let mut refusals = self.refusals.lock().expect("no thread panicked");
        match is_commit && !refusals.is_empty() {
            true => Err(RangedError::Refused(GroupId(1), refusals.remove(0))),
            false => response,
        }
    }

    async fn list(&self, name: &str) -> Result<Vec<RangedKeyspace>, RangedError> {
        self.ranges.list(name).await
    }

    async fn create(&self, _: CreateRequest) -> Result<RangedKeyspace, RangedError> {
        unreachable!()
    }

    async fn split(&self, _: &str, _: Bytes) -> Result<(), RangedError> {
        unreachable!()
    }

    async fn lead(&self, _: &str, _: GroupId, _: NodeId) -> Result<(), RangedError> {
        unreachable!()
    }

    async fn move_replica(
        &self,
        _: &str,
        _: GroupId,
        _: NodeId,
        _: NodeId,
    ) -> Result<(), RangedError> {
        unreachable!()
    }

    async fn drain(&self, _: NodeId, _: bool) -> Result<(), RangedError> {
        unreachable!()
    }

    fn drained(&self) -> Vec<NodeId> {
        unreachable!()
    }

    async fn drop_keyspace(&self, _: &str) -> Result<(), RangedError> {
        unreachable!()
    }

    fn watch(&self, _: &str, _: multiraft::ranged::Span, _: Timestamp) -> ranged::Feed {
        unreachable!()
    }

    fn backup_read(&self, _: &str) {
        unreachable!()
    }

    fn database_of(&self, _: &str) -> Option<String> {
        unreachable!()
    }

    async fn begin_restore(&self, _: CreateRequest) -> Result<v1::RestoreResponse, RangedError> {
        unreachable!()
    }

    async fn fill(&self, _: u64, _: ranged::Transaction) -> Result<(), RangedError> {
        unreachable!()
    }

    async fn finish_restore(&self, _: &str, _: u64, _: Option<&str>) -> Result<(), RangedError> {
        unreachable!()
    }

    fn restoring(&self) -> Vec<String> {
        unreachable!()
    }

    async fn databases(&self) -> Result<Vec<v1::Database>, RangedError> {
        unreachable!()
    }

    async fn overview(&self) -> Result<v1::OverviewResponse, RangedError> {
        unreachable!()
    }

    async fn configure(&self, _: v1::ConfigureRequest) -> Result<(), RangedError> {
        unreachable!()
    }

    async fn measure(&self, _: GroupId) -> Result<u64, RangedError> {
        unreachable!()
    }

    async fn merge(&self, _: &str, _: multiraft::ranged::Span) -> Result<GroupId, RangedError> {
        unreachable!()
    }

    async fn finish_upgrade(&self) -> Result<u32, RangedError> {
        unreachable!()
    }
}

#[test]
fn commit_with_unknown_outcome_is_retried_twice_and_applied_once() {
    use Refusal::{NoLeader, Unknown};
    on_node(async |ranges| {
        for (id, key, refusals, expected) in [
            (1, "a", vec![Unknown, NoLeader], None),
            (
                2,
                "b",
                vec![Unknown, NoLeader, NoLeader],
                Some(TxnErrorKind::OutcomeUnknown),
            ),
            (3, "c", vec![NoLeader], Some(TxnErrorKind::Unavailable)),
        ] {
            let db = RangedTransactions::new(Lossy {
                ranges: ranges.clone(),
                refusals: Arc::new(Mutex::new(refusals)),
            });
            let mut txn = db.begin(KEYSPACE, None).await?;
            // A second execution would conflict with the first one, because of this read.
            assert_eq!(get(&mut txn, key).await?, None);
            txn.put(key.into(), "1".into());
            assert_eq!(error_kind(txn.commit(RequestId([id; 16])).await), expected);
        }
        Ok(())
    });
}
