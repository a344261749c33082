//! Ranged keyspaces of real servers: transactions by gRPC, JSON and the commands of the manual, over kills, and members of older versions.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

mod alone;
mod backup;
mod bench;
mod client;
mod corrupt;
mod databases;
mod endpoints;
mod feeds;
mod fields;
pub(crate) mod fleet;
mod frozen;
mod hot;
mod library;
mod limits;
mod manual;
mod merges;
mod moves;
mod placement;
mod quota;
mod relay;
mod removal;
pub(crate) mod restore;
pub(crate) mod splits;
mod teller;
mod traits;
mod transfers;
mod zones;

use flotilla_ranges::pb;
use flotilla_tests::cluster::Client;
use flotilla_tests::process::PATIENCE;
use pb::operation::Op;
use pb::ranged_client::RangedClient;
use pb::result::Is as Told;
use tonic::Status;

use crate::consul::until;

const KEYSPACE: &str = "bank";

fn create(client: &Client, request: pb::CreateRequest) -> Result<pb::RangesResponse, Status> {
    client.run(async |channel| {
        let created = RangedClient::new(channel).create(request).await;
        created.map(tonic::Response::into_inner)
    })
}

pub(crate) fn create_bank(client: &Client, ranges: u32) {
    let name = KEYSPACE.to_owned();
    let request = pb::CreateRequest {
        name,
        hashed: ranges > 1,
        ranges,
        ..pb::CreateRequest::default()
    };
    create(client, request).unwrap();
}

fn execute(client: &Client, request: pb::ExecuteRequest) -> Result<pb::ExecuteResponse, Status> {
    client.run(async |channel| {
        let done = RangedClient::new(channel).execute(request).await;
        done.map(tonic::Response::into_inner)
    })
}

/// A request without an id.
fn asked<const N: usize>(operations: [Op; N]) -> pb::ExecuteRequest {
    let operation = |op| pb::Operation { op: Some(op) };
    pb::ExecuteRequest {
        keyspace: KEYSPACE.to_owned(),
        operations: operations.into_iter().map(operation).collect(),
        ..pb::ExecuteRequest::default()
    }
}

fn get(key: &str) -> Op {
    let key = key.to_owned().into();
    Op::Get(pb::Get { key })
}

fn put(key: &str, value: impl ToString) -> Op {
    let (key, value) = (key.to_owned().into(), value.to_string().into());
    Op::Put(pb::Put { key, value })
}

/// What the reads of a request found.
fn found(answer: &pb::ExecuteResponse) -> Vec<pb::Found> {
    let results = answer.results.iter();
    let found = results.filter_map(|result| match &result.is {
        Some(Told::Found(found)) => Some(found.clone()),
        _ => None,
    });
    found.collect()
}

/// The number in a value; 0 for an absent key.
fn decimal(value: Option<&[u8]>) -> u64 {
    value.map_or(0, |value| str::from_utf8(value).unwrap().parse().unwrap())
}

fn reason(status: &Status) -> &str {
    let reason = status.metadata().get("flotilla-reason");
    reason.map_or("", |reason| reason.to_str().unwrap())
}

/// The number that a get found; 0 for an absent key.
fn number(found: &pb::Found) -> u64 {
    decimal(found.pairs.first().map(|pair| &pair.value[..]))
}

/// Writes two keys of this round in one transaction through each member. Then reads the keys of all rounds so far at each member.
pub(crate) fn write_and_read_back(urls: &[String], round: usize) {
    let keys =
        |round: usize, writer: usize| ["a", "z"].map(|key| format!("{key}/{round}/{writer}"));
    let retry = |client: &Client, operations: [Op; 2]| {
        let mut response = None;
        until("committed transaction", || {
            let result = execute(client, asked(operations.clone()));
            response = result.inspect_err(|error| eprintln!("{error}")).ok();
            response.is_some()
        });
        response.unwrap()
    };
    let clients: Vec<_> = urls.iter().map(|url| Client::new(url, PATIENCE)).collect();
    for (writer, client) in clients.iter().enumerate() {
        retry(client, keys(round, writer).map(|key| put(&key, round + 1)));
    }
    for (member, client) in clients.iter().enumerate() {
        for round in 0..=round {
            for writer in 0..urls.len() {
                let response = retry(client, keys(round, writer).map(|key| get(&key)));
                let values: Vec<_> = found(&response).iter().map(number).collect();
                assert_eq!(values, [round as u64 + 1; 2], "member {member}");
            }
        }
    }
}
