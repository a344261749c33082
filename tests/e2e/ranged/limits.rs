//! Long answers and long intervals at their limits, and a full disk.

use std::fs;

use bytes::Bytes;
use flotilla_ranges::pb;
use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, Server, Setup, SmallDisk};
use pb::operation::Op;
use tonic::Status;

use super::fleet::flotilla;
use super::{KEYSPACE, asked, create, execute, found, get, put, reason};
use crate::binary;
use crate::consul::until;

const MIB: usize = 1 << 20;

/// A server whose keyspace has ranges that begin at these keys.
fn start(setup: &Setup, splits: &[&'static str]) -> (Server, Client) {
    let server = setup.start();
    let client = Client::new(server.url(), PATIENCE);
    let request = pb::CreateRequest {
        name: KEYSPACE.to_owned(),
        split_keys: splits.iter().map(|key| (*key).into()).collect(),
        ..pb::CreateRequest::default()
    };
    create(&client, request).unwrap();
    (server, client)
}

fn put_all(client: &Client, keys: impl Iterator<Item = String>, value: &str) {
    let operation = |key: String| pb::Operation {
        op: Some(put(&key, value)),
    };
    let request = pb::ExecuteRequest {
        operations: keys.map(operation).collect(),
        ..asked([])
    };
    execute(client, request).unwrap();
}

/// One page from a key on, and its timestamp.
fn page(client: &Client, start: &Bytes, at: u64) -> (pb::Found, u64) {
    let scan = Op::Scan(pb::Scan {
        start: start.clone(),
        ..pb::Scan::default()
    });
    let answer = execute(
        client,
        pb::ExecuteRequest {
            at,
            ..asked([scan])
        },
    )
    .unwrap();
    (found(&answer).remove(0), answer.timestamp)
}

/// All keys from one on, as of a timestamp.
fn scan(client: &Client, mut start: Bytes, mut at: u64) -> Vec<pb::KeyValue> {
    let mut all = Vec::new();
    loop {
        let (found, told) = page(client, &start, at);
        all.extend(found.pairs);
        if found.next.is_empty() {
            return all;
        }
        (start, at) = (found.next, told);
    }
}

fn delete(client: &Client, start: &'static str, end: &'static str) -> Result<u64, Status> {
    let (start, end) = (start.into(), end.into());
    let done = execute(
        client,
        asked([Op::DeleteSpan(pb::DeleteSpan { start, end })]),
    )?;
    match done.results[0].is {
        Some(pb::result::Is::Deleted(count)) => Ok(count),
        _ => panic!("{done:?}"),
    }
}

#[test]
fn answers_and_deleted_intervals_hold_at_their_edges() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, client) = start(&Setup::new(binary(), &dir.path().join("data")), &[]);
    // With its key of one byte, `a` leaves one byte of the answer, and `b` none.
    for (key, bytes) in [("a", MIB - 2), ("b", MIB - 1)] {
        execute(&client, asked([put(key, "x".repeat(bytes))])).unwrap();
    }
    execute(&client, asked([get("a"), get("c")])).unwrap();
    let refused = execute(&client, asked([get("b"), get("c")])).unwrap_err();
    assert_eq!(reason(&refused), "LIMIT", "{refused}");

    let short = |number| format!("k{number:05}");
    let long = |number| format!("l{number:04095}");
    for (key, fitting, (start, end)) in [
        (short as fn(usize) -> String, 10_000, ("k", "l")),
        (long, MIB / 4_096, ("l", "m")),
    ] {
        put_all(&client, (0..fitting).map(key), "");
        put_all(&client, std::iter::once(key(fitting)), "");
        let refused = delete(&client, start, end).unwrap_err();
        assert_eq!(reason(&refused), "LIMIT", "{refused}");
        let key = key(fitting).into();
        execute(&client, asked([Op::Delete(pb::Delete { key })])).unwrap();
        assert_eq!(delete(&client, start, end).unwrap(), fitting as u64);
    }
}

/// The member has read the second page ahead by the time that it is asked for.
#[test]
fn pages_of_a_scan_are_of_the_moment_that_is_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::new(binary(), &dir.path().join("data"));
    let (_server, client) = start(&setup, &["k20"]);
    let fill = |letter: &str| {
        for tens in 0..5 {
            let keys = (0..10).map(|ones| format!("k{tens}{ones}"));
            put_all(&client, keys, &letter.repeat(100_000));
        }
    };
    let letters = |pairs: Vec<pb::KeyValue>| -> String {
        assert!(pairs.is_sorted_by(|one, next| one.key < next.key));
        pairs.iter().map(|pair| char::from(pair.value[0])).collect()
    };
    fill("a");
    let (first, at) = page(&client, &Bytes::new(), 0);
    assert_eq!(first.next, "k11");
    execute(&client, asked([put("k11", "b")])).unwrap();
    let now = format!("b{}", "a".repeat(38));
    assert_eq!(letters(scan(&client, first.next.clone(), 0)), now);
    assert_eq!(
        letters(scan(&client, first.next.clone(), at)),
        "a".repeat(39)
    );
    fill("c");
    assert_eq!(letters(scan(&client, first.next, at)), "a".repeat(39));
    assert_eq!(letters(scan(&client, Bytes::new(), 0)), "c".repeat(50));
}

#[test]
fn full_disk_keeps_acknowledged_keys_readable_and_a_drop_makes_room() {
    let Some(disk) = SmallDisk::mount(128) else {
        return;
    };
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![0; 44 << 20]).unwrap();
    let setup = Setup::new(binary(), &disk.path().join("data"));
    // No request reaches the last range before the disk is full.
    let (server, client) = start(&setup, &["m", "z"]);
    let (value, mut written) = ("x".repeat(200_000), 0);
    until("refusal", || {
        let both = ["a", "n"].map(|range| put(&format!("{range}{written:04}"), &value));
        let refused = execute(&client, asked(both)).err();
        written += usize::from(refused.is_none());
        refused.is_some_and(|refused| {
            assert_eq!(reason(&refused), "NO_SPACE", "{refused}");
            true
        })
    });
    let has_all = |client: &Client| {
        let all = scan(client, Bytes::new(), 0);
        assert_eq!(all.len(), 2 * written);
        assert!(all.iter().all(|pair| pair.value == value));
    };
    has_all(&client);
    server.kill_9();
    let server = setup.start();
    let client = Client::new(server.url(), PATIENCE);
    has_all(&client);
    flotilla("ranges drop bank --yes --endpoint", server.url()).with(0, "dropped bank");
    until("room", || client.put("after", &value).is_ok());
}
