//! Three members as real processes on a network that goes wrong on command. After each fault the history that clients
//! saw is linearizable, and all members have the same content.
//!
//! Clients write and read a few keys at all members meanwhile, and a watcher at each member resumes every 1.5 s. In the end each watcher
//! must have been sent the whole history of these keys, in order and once, with every acknowledged write at its revision.
//!
//! Changes of the members wait for etcd's five seconds of health between two of them. What a crash within a change leaves is tested without
//! processes, in `kv-server/node/src/net/change_crashes.rs` and `keyspaces/keyspace_crashes.rs`.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

mod begin;
mod fail_over;
mod faults;
mod full_disk;
mod hand_over;
mod https;
mod idle;
mod leases;
mod majority;
pub(crate) mod members;
mod moves;
mod recover;
pub(crate) mod repair;
mod replace;
mod status;
mod upgrade;
mod upkeep;

use std::time::Duration;

use flotilla_effort::pick;
use flotilla_etcd::pb::etcdserverpb::PutRequest;
use flotilla_etcd::pb::etcdserverpb::kv_client::KvClient;
use flotilla_tests::cluster::{Cluster, Load};
use tokio::task::JoinSet;

use crate::binary;

/// etcd's defaults are 100 and 1,000; tests wait for many elections.
const QUICK: [&str; 4] = ["--heartbeat-interval", "50", "--election-timeout", "400"];
const ELECTION: Duration = Duration::from_millis(400);
const CLIENTS: usize = 6;

/// Three members that serve, and clients of them that have begun.
fn under_load() -> (Cluster, Load) {
    let cluster = Cluster::start(binary(), 3, &QUICK);
    let load = Load::start(&cluster.urls(), CLIENTS);
    load.wait_for_writes(50);
    (cluster, load)
}

/// Writes through `member` until a member that is down needs a snapshot. The log keeps 5,000 entries, and compaction runs once a
/// second. The clients of `load` write one key at a time, so below the long tier most of the entries are concurrent puts.
fn outrun_the_log(cluster: &Cluster, load: &Load, member: usize) {
    const ENTRIES: u64 = 8_000;
    let checked = pick(500, 500, ENTRIES);
    let client = cluster.client(member);
    let (mut written, mut failures) = (0, 0);
    while written < ENTRIES - checked {
        let round = client.run(async |channel| {
            let mut puts = JoinSet::new();
            for number in written..written + 100 {
                let mut kv = KvClient::new(channel.clone());
                let request = PutRequest {
                    key: format!("filler-{number}").into(),
                    value: vec![b'v'; 50].into(),
                    ..PutRequest::default()
                };
                puts.spawn(async move { kv.put(request).await.map(drop) });
            }
            puts.join_all().await.into_iter().collect()
        });
        match round {
            Ok(()) => written += 100,
            // An election fails the puts that are in flight.
            Err(error) => {
                failures += 1;
                assert!(failures < 50, "{error}");
                load.wait_for_writes(1);
            }
        }
    }
    load.wait_for_writes(checked);
}

/// What must hold in the end.
fn settle(cluster: &Cluster, load: Load) {
    load.wait_for_writes(50);
    load.check(&cluster.urls());
    cluster.wait_for_equal_state();
}
