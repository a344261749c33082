//! The store of SQL sessions, on one member and on three.

mod batches;
mod locks;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use bytes::Bytes;
use flotilla_keyspace::ranged::{RangedError, RangedKeyspaces, RangedTransactions};
use flotilla_machine::wait::block_on;
use flotilla_node::{InitialCluster, Node, NodeConfig, Observers};
use flotilla_proto::txn::traits::{RequestId, Transaction, Transactions};
use flotilla_proto::v1::CreateRequest;
use flotilla_sql_store::StoreErrorKind as Kind;
use flotilla_sql_store::{
    COMMIT_BYTES_MAX, COMMIT_KEYS_MAX, Check, Commit, Connection, DatabaseId, Direction,
    KEY_BYTES_MAX, LockRequest, Mode, Scope, Span, Store, StoreError, Wait,
};

type Writes = Vec<(Bytes, Option<Bytes>)>;

/// A cluster in this process.
struct Members {
    nodes: Vec<Node>,
    stores: Vec<Arc<dyn Store>>,
    _dir: tempfile::TempDir,
}

impl Members {
    fn start(count: usize) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let bind = |_| std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let sockets: Vec<_> = (0..count).map(bind).collect();
        let url = |n: usize| format!("http://{}", sockets[n].local_addr().expect("an address"));
        let urls: Vec<_> = (0..count).map(url).collect();
        let initial: Vec<_> = (0..count).map(|n| format!("{n}={}", urls[n])).collect();
        let failed = |error: &str| panic!("{error}");
        let mut nodes = Vec::new();
        for (n, socket) in sockets.into_iter().enumerate() {
            let config = NodeConfig::from(flotilla_node::Config {
                name: n.to_string(),
                initial: InitialCluster::parse(&initial.join(",")).expect("the list is valid"),
                peer_urls: vec![urls[n].clone()],
                ..flotilla_node::Config::new(dir.path().join(n.to_string()))
            });
            let node = Node::start(&config, Box::new(failed), Observers::default());
            nodes.push(node.expect("the node starts"));
            #[cfg(feature = "net")]
            if count > 1 {
                nodes[n]
                    .connect(vec![socket.into()], |error| panic!("{error}"))
                    .expect("the node connects");
            }
            #[cfg(not(feature = "net"))]
            drop(socket);
        }
        for node in &mut nodes {
            assert!(node.wait_until_serving().expect("the node serves"));
            node.keep_keyspaces(Vec::new(), Box::new(|_: &str, _| Ok(())), Box::new(failed))
                .expect("the reconciler starts");
            let published = node.publish(Vec::new()).expect("the publisher starts");
            published.recv().expect("the member is published");
        }
        let stores = nodes.iter().map(|node| node.ranges().sql_store()).collect();
        Self {
            nodes,
            stores,
            _dir: dir,
        }
    }

    /// A new database, with a session on each member.
    fn database(&self, name: &str, splits: &[Bytes]) -> Vec<Session> {
        let database = block_on(self.stores[0].create_database(name)).expect("the database is new");
        for key in splits {
            block_on(self.stores[0].split(database, key.clone())).expect("the range splits");
        }
        let session = |store: &Arc<dyn Store>| {
            let known = block_on(store.databases()).expect("the databases are listed");
            assert!(known.contains(&(name.to_owned(), database)));
            Session(store.connect(), database)
        };
        self.stores.iter().map(session).collect()
    }
}

impl Drop for Members {
    /// Stops all nodes at once, so that none waits for a successor.
    fn drop(&mut self) {
        thread::scope(|scope| {
            for node in self.nodes.drain(..) {
                scope.spawn(|| drop(node));
            }
        });
    }
}

/// Runs a test on one member, and on three if there are links.
fn on_clusters(test: impl Fn(&Members)) {
    test(&Members::start(1));
    if cfg!(feature = "net") {
        test(&Members::start(3));
    }
}

struct Session(Box<dyn Connection>, DatabaseId);

impl Session {
    fn now(&self) -> u64 {
        block_on(self.0.now())
            .expect("the oracle responds")
            .timestamp
    }

    fn commit(&self, writes: Writes, checks: Vec<Check>) -> Result<u64, Kind> {
        let commit = Commit {
            writes,
            checks,
            changes_schema: false,
        };
        let committed = block_on(self.0.commit(self.1, commit));
        committed.map(|done| done.timestamp).map_err(kind)
    }

    fn write(&self, writes: Writes) -> u64 {
        self.commit(writes, Vec::new())
            .expect("the commit succeeds")
    }

    fn get(&self, keys: &[Bytes], at: u64) -> Result<Vec<Option<Bytes>>, Kind> {
        let found = block_on(self.0.get(self.1, keys, at, usize::MAX)).map_err(kind)?;
        Ok(found.into_iter().map(|found| found.value).collect())
    }

    /// The pairs of all pages, and their checks.
    fn scan(
        &self,
        span: Span,
        direction: Direction,
        keys_max: usize,
        at: u64,
    ) -> (Writes, Vec<Check>) {
        let (mut pairs, mut checks, mut rest) = (Vec::new(), Vec::new(), Some(span));
        while let Some(span) = rest {
            let page = block_on(
                self.0
                    .scan(self.1, span, direction, keys_max, at, Bytes::new()),
            );
            let page = page.expect("the page is read");
            assert!(page.pairs.len() <= keys_max);
            pairs.extend(
                page.pairs
                    .into_iter()
                    .map(|(key, value)| (key, Some(value))),
            );
            checks.push(page.check);
            rest = page.rest;
        }
        (pairs, checks)
    }
}

fn kind(error: StoreError) -> Kind {
    error.kind
}

#[test]
fn erase_spans_ranges_and_ends_the_reads_that_would_miss_the_keys() {
    on_clusters(|members| {
        let keys: Vec<Bytes> = (0..3_000_u32).map(|n| format!("k{n:04}").into()).collect();
        let sessions = members.database("erased", &[keys[1_500].clone()]);
        let (session, store) = (&sessions[0], &members.stores[members.stores.len() - 1]);
        session.write(
            keys.iter()
                .map(|key| (key.clone(), Some(key.clone())))
                .collect(),
        );
        let floor = session.now();
        let erased = Span {
            start: keys[1].clone(),
            end: keys[2_999].clone(),
        };
        block_on(store.erase(session.1, erased, floor)).unwrap();
        assert_eq!(session.get(&keys[1..2], floor), Err(Kind::History));
        let all = Span {
            start: "k".into(),
            end: "l".into(),
        };
        let (pairs, _) = session.scan(all, Direction::Forward, 100, session.now());
        assert_eq!(
            pairs.iter().map(|pair| &pair.0).collect::<Vec<_>>(),
            [&keys[0], &keys[2_999]]
        );

        let is_alone = members.stores.len() == 1;
        assert_eq!(
            session.0.get_now(session.1, &keys[0]),
            is_alone.then(|| Some(keys[0].clone()))
        );
        assert_eq!(session.0.stamp_now().is_some(), is_alone);

        let history = |seconds| block_on(store.set_history(session.1, seconds)).map_err(kind);
        assert_eq!(
            [Some(3_600), Some(0), None].map(history),
            [Ok(()), Err(Kind::Invalid), Ok(())]
        );
    });
}

fn key(number: usize) -> Bytes {
    format!("k{number:06}").into()
}

fn span(start: usize, end: usize) -> Span {
    let (start, end) = (key(start), key(end));
    Span { start, end }
}

fn puts(numbers: impl IntoIterator<Item = usize>, value: &'static str) -> Writes {
    let put = |number| (key(number), Some(value.into()));
    numbers.into_iter().map(put).collect()
}

fn deletes(numbers: impl IntoIterator<Item = usize>) -> Writes {
    numbers
        .into_iter()
        .map(|number| (key(number), None))
        .collect()
}

#[test]
fn database_is_a_marked_keyspace_from_its_creation_to_its_drop() {
    on_clusters(|members| {
        let (store, ranges) = (&members.stores[0], members.nodes[0].ranges());
        assert_eq!(block_on(store.databases()), Ok(Vec::new()));
        let name = "sql-1".to_owned();
        let plain = CreateRequest {
            name,
            ..CreateRequest::default()
        };
        block_on(ranges.create(plain)).unwrap();
        assert_eq!(block_on(store.databases()), Ok(Vec::new()));

        let sessions = members.database("My App", &[]);
        let session = sessions.last().unwrap();
        assert_eq!(block_on(ranges.databases()).unwrap()[0].keyspace, "sql-2");
        let create = |name| block_on(store.create_database(name)).map_err(kind);
        assert_eq!(create("My App"), Err(Kind::Exists));
        assert_eq!(create("a/b"), Err(Kind::Invalid));
        let name = "sql-2".to_owned();
        let again = block_on(ranges.create(CreateRequest {
            name,
            ..CreateRequest::default()
        }));
        assert!(matches!(again, Err(RangedError::Exists(_))), "{again:?}");

        session.write(puts([1], "row"));
        block_on(async {
            let outside = RangedTransactions::new(ranges.clone());
            let mut txn = outside.begin("sql-2", None).await.unwrap();
            assert_eq!(txn.get(&[key(1)]).await.unwrap(), [Some("row".into())]);
            txn.put(key(1), "other".into());
            let refused = txn.commit(RequestId([1; 16])).await.unwrap_err();
            assert!(
                refused.to_string().contains("write to it with SQL"),
                "{refused}"
            );
        });

        block_on(store.drop_database(session.1)).unwrap();
        let successor = members.database("My App", &[]).remove(0);
        assert_ne!(successor.1, session.1);
        assert_eq!(
            session.commit(puts([1], "late"), Vec::new()),
            Err(Kind::NoDatabase)
        );
        assert_eq!(session.get(&[key(1)], session.now()), Err(Kind::NoDatabase));
        let dropped = block_on(store.drop_database(session.1));
        assert_eq!(dropped.map_err(kind), Err(Kind::NoDatabase));
        assert_eq!(successor.get(&[key(1)], successor.now()), Ok(vec![None]));
    });
}

#[test]
fn reads_see_their_timestamp_in_both_directions_across_ranges() {
    on_clusters(|members| {
        let sessions = members.database("app", &[key(700), key(10), key(700), key(1_400)]);
        let (writer, store) = (&sessions[0], &members.stores[0]);
        let ranges = block_on(store.ranges(writer.1)).unwrap();
        let starts: Vec<_> = ranges.iter().map(|range| range.start.clone()).collect();
        assert_eq!(starts, [Bytes::new(), key(10), key(700), key(1_400)]);
        assert_eq!((&ranges[0].end, &ranges[3].end), (&Some(key(10)), &None));
        assert!((ranges.iter()).all(|range| range.replicas.len() == sessions.len()));

        let first = writer.write(puts(0..1_300, "old"));
        let before = writer.now();
        writer.write(deletes((0..1_300).filter(|number| number % 3 != 0)));
        writer.write(puts((0..1_300).step_by(3), "new"));
        let states = [
            (first, Vec::new()),
            (before, puts(2..1_300, "old")),
            (writer.now(), puts((3..1_300).step_by(3), "new")),
        ];
        for (session, (at, expected)) in sessions
            .iter()
            .flat_map(|one| states.iter().map(move |state| (one, state)))
        {
            for keys_max in [97, usize::MAX] {
                let scan = |direction| session.scan(span(2, 2_000), direction, keys_max, *at).0;
                assert_eq!(scan(Direction::Forward), *expected);
                assert!(scan(Direction::Backward).iter().eq(expected.iter().rev()));
            }
            let keys: Vec<_> = (2..1_500).rev().map(key).collect();
            let values = session.get(&keys, *at).unwrap();
            let present = keys
                .into_iter()
                .zip(values)
                .filter(|(_, value)| value.is_some());
            assert!(present.eq(expected.iter().rev().cloned()));
        }
        for session in &sessions {
            assert_eq!(session.get(&[], before), Ok(Vec::new()));
            assert_eq!(session.get(&[key(1)], before), Ok(vec![Some("old".into())]));
            assert_eq!(session.get(&[key(1)], u64::MAX), Err(Kind::Invalid));
            assert_eq!(session.get(&[key(1)], 0), Err(Kind::History));
        }
    });
}

#[test]
fn commit_takes_effect_only_if_its_checks_hold() {
    on_clusters(|members| {
        let sessions = members.database("app", &[key(5)]);
        let (one, other) = (&sessions[0], sessions.last().unwrap());
        one.write(puts([2, 4, 6, 8], "a"));
        for (direction, changed) in [(Direction::Forward, 3), (Direction::Backward, 7)] {
            let (_, checks) = one.scan(span(1, 9), direction, 1, one.now());
            other.write(puts([0, 9], "outside"));
            assert!(one.commit(Vec::new(), checks.clone()).is_ok());
            assert!(one.commit(puts([0, 20], "b"), checks.clone()).is_ok());
            other.write(puts([changed], "phantom"));
            assert_eq!(one.commit(Vec::new(), checks.clone()), Err(Kind::Conflict));
            assert_eq!(
                one.commit(puts([0, 20], "lost"), checks),
                Err(Kind::Conflict)
            );
            let written = other.get(&[key(0), key(20)], other.now());
            assert_eq!(written, Ok(vec![Some("b".into()); 2]));
        }
        for number in [1, 2] {
            let found = block_on(one.0.get(one.1, &[key(number)], one.now(), usize::MAX)).unwrap();
            let checks = vec![Check::Key(key(number), found[0].digest)];
            assert!(one.commit(puts([number], "c"), checks.clone()).is_ok());
            assert_eq!(one.commit(puts([number], "d"), checks), Err(Kind::Conflict));
        }

        let stamp = block_on(other.0.now()).unwrap().stamp;
        let schema = Commit {
            writes: puts([1, 6], "schema"),
            checks: Vec::new(),
            changes_schema: true,
        };
        let committed = block_on(one.0.commit(one.1, schema)).unwrap();
        assert!(block_on(other.0.now()).unwrap().stamp > stamp);
        let ranges = block_on(members.stores[0].ranges(one.1)).unwrap();
        let ids = committed.ranges.iter().map(|(id, _)| *id);
        assert!(ids.eq(ranges.iter().map(|range| range.id)), "{committed:?}");
    });
}

#[test]
fn limits_of_a_commit_are_enforced_and_the_longest_row_is_read() {
    let members = Members::start(1);
    let session = members.database("app", &[]).remove(0);
    let long = |bytes| Bytes::from(vec![7; bytes]);
    let rows = |count, bytes| (0..count).map(|n| (key(n), Some(long(bytes)))).collect();
    for (writes, expected) in [
        (puts([2, 1], ""), Kind::Invalid),
        (puts([1, 1], ""), Kind::Invalid),
        (vec![(Bytes::new(), None)], Kind::Invalid),
        (vec![(long(KEY_BYTES_MAX + 1), None)], Kind::TooLarge),
        (rows(1, (8 << 20) + 1), Kind::TooLarge),
        (rows(4, COMMIT_BYTES_MAX / 4), Kind::TooLarge),
        (deletes(0..=COMMIT_KEYS_MAX), Kind::TooLarge),
    ] {
        assert_eq!(session.commit(writes, Vec::new()), Err(expected));
    }
    let mut expected: Writes = rows(3, 1 << 20);
    expected[1].1 = Some(long(8 << 20));
    session.write(expected.clone());
    let values = session.get(&[key(0), key(1), key(2)], session.now());
    assert!(
        values
            .unwrap()
            .iter()
            .eq(expected.iter().map(|(_, value)| value))
    );
    assert!(
        session
            .scan(span(0, 9), Direction::Forward, 9, session.now())
            .0
            == expected
    );
}

#[test]
fn counter_under_a_lock_loses_no_update_while_its_range_splits() {
    on_clusters(|members| {
        let first = members.database("app", &[]).remove(0);
        first.write(puts([1, 9], ""));
        let increment = |session: &Session| {
            let request = LockRequest {
                locks: vec![(1, Mode::Exclusive)],
                scope: Scope::Transaction(0),
                wait: Wait::Queue,
                is_advisory: false,
            };
            let at = block_on(session.0.lock(Arc::new(request.into())))
                .unwrap()
                .moment
                .timestamp;
            let values = session.get(&[key(1), key(9)], at).unwrap();
            assert_eq!(values[0], values[1]);
            let next = Some(Bytes::from(vec![0; values[0].as_ref().unwrap().len() + 1]));
            session.write(vec![(key(1), next.clone()), (key(9), next)]);
            block_on(session.0.finish(Some(Vec::new())));
        };
        thread::scope(|scope| {
            for store in members.stores.iter().cycle().take(4) {
                let session = Session(store.connect(), first.1);
                scope.spawn(move || (0..15).for_each(|_| increment(&session)));
            }
            block_on(members.stores[0].split(first.1, key(5))).unwrap();
        });
        let count = first.get(&[key(9)], first.now()).unwrap().remove(0);
        assert_eq!(count.unwrap().len(), 60);
    });
}

#[test]
fn largest_commit_is_atomic_and_does_not_starve_beside_readers() {
    let largest = (COMMIT_KEYS_MAX, COMMIT_BYTES_MAX);
    let (keys, bytes) = flotilla_effort::pick((10_000, 2 << 20), largest, largest);
    on_clusters(|members| {
        let sessions = members.database("app", &[]);
        let database = sessions[0].1;
        // In a cluster, the commit travels to the leader as a call.
        let leader = block_on(members.stores[0].ranges(database)).unwrap()[0].leader;
        let follower = (members.nodes.iter()).position(|node| node.identity.member.0 != leader);
        let writer = follower.unwrap_or(0);
        let value = Bytes::from(vec![1; bytes / keys - key(0).len()]);
        let (is_done, reads) = (AtomicBool::new(false), AtomicUsize::new(0));
        thread::scope(|scope| {
            // One reader has keys of the commit, and the other one has keys that only share their read marks.
            for (store, first) in members.stores.iter().cycle().zip([0, keys]) {
                let (session, is_done, reads) =
                    (Session(store.connect(), database), &is_done, &reads);
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        let step = reads.fetch_add(1, Ordering::Relaxed) % keys;
                        let values = session
                            .get(&[key(first), key(first + step)], session.now())
                            .unwrap();
                        assert_eq!(values[0].is_some(), values[1].is_some());
                    }
                });
            }
            let writes = (0..keys).map(|n| (key(n), Some(value.clone()))).collect();
            let committed = sessions[writer].commit(writes, Vec::new());
            is_done.store(true, Ordering::Relaxed);
            committed.unwrap();
        });
        assert!(reads.into_inner() > 2);
        let (last, _) = sessions[0].scan(
            span(keys - 9, keys + 9),
            Direction::Backward,
            9,
            sessions[0].now(),
        );
        assert_eq!((last.len(), &last[0]), (9, &(key(keys - 1), Some(value))));
        let counts = members.nodes[writer].ranges().counter()();
        let is_starved = |(answer, count): &(&str, u64)| *answer == "overtaken" && *count > 2;
        // In a cluster on a busy machine, elections may refuse further attempts.
        assert!(
            follower.is_some() || !counts.parts.iter().any(is_starved),
            "{counts:?}"
        );
    });
}

#[test]
fn renamed_database_keeps_its_id_and_can_be_dropped() {
    on_clusters(|members| {
        let [a, b] = ["a", "b"].map(|name| members.database(name, &[])[0].1);
        let (first, last) = (&members.stores[0], members.stores.last().unwrap());
        let rename = |from, to| block_on(first.rename_database(a, from, to)).map_err(kind);
        assert_eq!(rename("a", "b"), Err(Kind::Exists));
        assert_eq!(rename("a", "c"), Ok(()));
        assert_eq!(rename("a", "d"), Err(Kind::NoDatabase));
        assert_eq!(
            block_on(last.databases()).unwrap(),
            [("b".to_owned(), b), ("c".to_owned(), a)]
        );
        block_on(last.drop_database(a)).unwrap();
        members.database("c", &[]);
    });
}
