//! Ranges are split by hand, by size and by load; while members die, and for members that come later.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use flotilla_ranges::pb;
use flotilla_tests::cluster::{Client, Cluster};
use flotilla_tests::process::PATIENCE;
use pb::change_request::Change;
use pb::operation::Op;
use pb::ranged_client::RangedClient;
use tonic::Status;

use super::{KEYSPACE, asked, create, create_bank, execute, found, get, number, put, reason};
use crate::binary;

const QUICK: [&str; 4] = ["--heartbeat-interval", "50", "--election-timeout", "500"];

fn change(client: &Client, change: Change) -> Result<Vec<pb::Range>, Status> {
    let (keyspace, change) = (KEYSPACE.to_owned(), Some(change));
    let request = pb::ChangeRequest { keyspace, change };
    let changed = client.run(async |channel| RangedClient::new(channel).change(request).await)?;
    Ok(changed.into_inner().keyspaces.remove(0).ranges)
}

fn split(client: &Client, key: &str) -> Result<Vec<pb::Range>, Status> {
    change(client, Change::Split(key.to_owned().into()))
}

/// Empty while the member cannot tell.
fn ranges(client: &Client) -> Vec<pb::Range> {
    let request = pb::ListRequest::default();
    let listed = client.run(async |channel| RangedClient::new(channel).list(request).await);
    listed.map_or_else(
        |_| Vec::new(),
        |listed| listed.into_inner().keyspaces.remove(0).ranges,
    )
}

/// Asks until there is an answer: leaders may change.
pub(super) fn until<T>(cluster: &Cluster, what: &str, ask: impl Fn() -> Result<T, Status>) -> T {
    let mut answer = None;
    cluster.wait(what, || {
        answer = ask().inspect_err(|error| eprintln!("{what}: {error}")).ok();
        answer.is_some()
    });
    answer.unwrap()
}

/// All keys, as a member has them on its own disk: it is made to lead each range.
fn keys_of(cluster: &Cluster, member: usize) -> String {
    let pairs = pairs_of(cluster, member).into_iter();
    String::from_utf8(pairs.flat_map(|pair| pair.key).collect()).unwrap()
}

/// As [`keys_of`], with the values.
pub(crate) fn pairs_of(cluster: &Cluster, member: usize) -> Vec<pb::KeyValue> {
    let (client, to) = (cluster.client(member), cluster.id(member));
    let scan = || execute(&client, asked([Op::Scan(pb::Scan::default())]));
    for pb::AffectedRange { range, .. } in until(cluster, "the ranges", scan).affected {
        until(cluster, "a lead", || {
            change(&client, Change::Lead(pb::Lead { range, to }))
        });
    }
    found(&until(cluster, "the keys", scan)).remove(0).pairs
}

/// Overwrites the key `b` through `member` until a member that is down needs a snapshot of its range. The log keeps 5,000 entries.
pub(crate) fn outrun_the_log_of_b(cluster: &Cluster, member: usize) {
    let written = &AtomicU64::new(0);
    thread::scope(|scope| {
        for client in (0..32).map(|_| cluster.client(member)) {
            scope.spawn(move || {
                while let number @ ..5_200 = written.fetch_add(1, Ordering::Relaxed) {
                    until(cluster, "a put", || {
                        execute(&client, asked([put("b", number)]))
                    });
                }
            });
        }
    });
}

#[test]
fn split_keeps_keys_their_past_and_requests_over_kill_9() {
    let mut cluster = Cluster::start(binary(), 1, &[]);
    let client = cluster.client(0);
    create_bank(&client, 1);
    let first = execute(&client, asked([put("a", 1), put("n", 1), put("x", 1)])).unwrap();
    assert!(
        first.timestamp >> 18 > 1 << 40,
        "timestamps begin at the clock"
    );
    let named = pb::ExecuteRequest {
        request_id: vec![7; 16].into(),
        since: first.timestamp,
        ..asked([put("n", 2), put("x", 2)])
    };
    let at = execute(&client, named.clone()).unwrap().timestamp;
    for (key, count) in [("m", 2), ("m", 2), ("x", 3), ("c", 4)] {
        assert_eq!(
            until(&cluster, "a split", || split(&client, key)).len(),
            count
        );
    }
    cluster.kill(0);
    cluster.start_all();
    let client = cluster.client(0);
    create_bank(&client, 1);
    let all = ranges(&client);
    assert!(
        all.iter()
            .map(|range| &range.start)
            .eq(&["", "c", "m", "x"])
    );
    assert!(all.iter().map(|range| &range.end).eq(&["c", "m", "x", ""]));
    let again = execute(&client, named).unwrap();
    assert_eq!(
        (again.replayed, again.timestamp, again.affected.len()),
        (true, at, 2)
    );
    for (at, expected) in [(at, [1, 1, 1]), (0, [1, 2, 2])] {
        let read = pb::ExecuteRequest {
            at,
            ..asked([get("a"), get("n"), get("x")])
        };
        assert!(
            found(&execute(&client, read).unwrap())
                .iter()
                .map(number)
                .eq(expected)
        );
    }

    until(&cluster, "a split at the longest key", || {
        split(&client, &"k".repeat(1_024))
    });
    let lead = |range, to| change(&client, Change::Lead(pb::Lead { range, to }));
    for refused in [
        split(&client, ""),
        split(&client, &"k".repeat(1_025)),
        lead(1, cluster.id(0)),
        lead(all[0].number, 5),
    ] {
        assert_eq!(reason(&refused.unwrap_err()), "INVALID");
    }
}

#[test]
fn splits_that_lose_their_leader_or_all_members_end_with_all_keys_everywhere() {
    let mut cluster = Cluster::start(binary(), 3, &QUICK);
    create_bank(&cluster.client(0), 1);
    let all = asked(["a", "b", "c", "d", "e"].map(|key| put(key, 1)));
    until(&cluster, "the keys", || {
        execute(&cluster.client(0), all.clone())
    });
    for (key, killed) in [("b", 1), ("c", 3), ("d", 1), ("e", 3)] {
        assert_eq!(keys_of(&cluster, 0), "abcde");
        let begun =
            |cluster: &Cluster| cluster.server(0).log().matches("started a replica").count();
        let (before, client) = (begun(&cluster), cluster.client(0));
        thread::scope(|scope| {
            let asking = scope.spawn(|| split(&client, key));
            while begun(&cluster) == before && !asking.is_finished() {
                thread::yield_now();
            }
            (0..killed).for_each(|member| cluster.kill(member));
        });
        if killed == 1 {
            assert_eq!(keys_of(&cluster, 1), "abcde");
        }
        cluster.start_all();
        until(&cluster, "the split", || split(&cluster.client(2), key));
    }
    for member in 0..3 {
        assert_eq!(keys_of(&cluster, member), "abcde");
    }
}

#[test]
fn member_that_missed_a_split_and_the_log_gets_both_halves_by_snapshots() {
    let flags = [&QUICK[..], &["--snapshot-count", "100"]].concat();
    let mut cluster = Cluster::start(binary(), 3, &flags);
    let client = cluster.client(0);
    create_bank(&client, 1);
    until(&cluster, "the keys", || {
        execute(&client, asked([put("a", 1), put("x", 1)]))
    });
    assert_eq!(keys_of(&cluster, 2), "ax");
    cluster.stop(2);
    until(&cluster, "the split", || split(&client, "m"));
    outrun_the_log_of_b(&cluster, 0);
    cluster.wait("a split that is refused for the member", || {
        split(&client, "b")
            .unwrap_err()
            .message()
            .contains("start or remove that member")
    });
    cluster.start_all();
    assert_eq!(keys_of(&cluster, 2), "abx");
    let log = cluster.server(2).log();
    assert!(
        log.matches("receiving a snapshot from a member").count() >= 2,
        "{log}"
    );
    cluster.kill(2);
    cluster.start_all();
    assert_eq!(keys_of(&cluster, 2), "abx");
}

#[test]
fn range_that_grows_is_split_in_the_middle() {
    let cluster = Cluster::start(binary(), 1, &[]);
    let client = cluster.client(0);
    let limited = |split_bytes| pb::CreateRequest {
        name: KEYSPACE.to_owned(),
        split_bytes,
        ..pb::CreateRequest::default()
    };
    assert_eq!(
        reason(&create(&client, limited((1 << 20) - 1)).unwrap_err()),
        "INVALID"
    );
    create(&client, limited(1 << 20)).unwrap();
    let puts = ["a", "b", "c", "d", "e", "f"].map(|key| put(key, "v".repeat(200_000)));
    execute(&client, asked(puts)).unwrap();
    cluster.wait("a split", || ranges(&client).len() == 2);
    assert_eq!(ranges(&client)[1].start, "d");
    let (_, metrics) = crate::gateway::http::ask(cluster.server(0), "GET", "/metrics", "");
    for line in ["ranges 2", r#"transactions_total{outcome="committed"} 1"#] {
        assert!(
            metrics.contains(&format!("\nflotilla_ranged_{line}\n")),
            "{metrics}"
        );
    }
}

#[test]
fn busy_range_is_split_and_another_member_leads_a_half() {
    let cluster = Cluster::start(binary(), 3, &[]);
    let client = cluster.client(0);
    let limited = pb::CreateRequest {
        name: KEYSPACE.to_owned(),
        split_requests: 1,
        ..pb::CreateRequest::default()
    };
    create(&client, limited).unwrap();
    // It takes two looks of the leader, ten seconds apart.
    let began = Instant::now();
    let is_spread = || {
        // One that fails is no load.
        let _ = ["a", "x", "a", "x", "x"].map(|key| execute(&client, asked([get(key)])));
        matches!(&ranges(&client)[..], [left, right]
            if right.start == "x" && left.leader.min(right.leader) != 0 && left.leader != right.leader)
    };
    while !is_spread() {
        assert!(began.elapsed() < 3 * PATIENCE, "{:?}", ranges(&client));
        thread::park_timeout(Duration::from_millis(100));
    }
}
