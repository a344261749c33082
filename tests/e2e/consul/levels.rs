//! A member of an older version keeps the others from having a datacenter, and from a protocol version that it lacks. That member is a
//! transport alone, which tells a level and understands nothing.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;

use flotilla_tests::cluster::Cluster;
use kv_server::node::Level;
use multiraft::forward::ForwardMessage;
use multiraft::liveness::Beat;
use multiraft::transport::{
    Inbound, Links, Me, Members, QueueLimits, SNAPSHOT_BYTES_PER_SECOND, StoreGate, Transport,
    TransportSetup,
};
use raft_log::{GroupId, NodeId, StoreId};
use raft_node::core::Message;

use super::{level_of, served, until};
use crate::binary;

struct Deaf;

impl Inbound for Deaf {
    fn deliver(&self, _: GroupId, _: NodeId, _: Message) {}
    fn forward(&self, _: GroupId, _: NodeId, _: ForwardMessage) {}
    fn beat(&self, _: NodeId, _: Beat) {}
}

struct Tells(u32);

impl StoreGate for Tells {
    fn admit(&self, _: NodeId, _: StoreId, _: Option<u64>) -> Result<(), String> {
        Ok(())
    }

    fn level(&self) -> u32 {
        self.0
    }
}

/// The last member of a cluster, in some run, once it has met the others.
pub(crate) fn member(cluster: &Cluster, boot: u64, level: u32) -> Transport {
    let client = cluster.client(0);
    let header = client.status().unwrap().header.unwrap();
    let members = client.members().unwrap();
    let id = |at: usize| {
        let url = cluster.setups[at].peer_url.clone().unwrap();
        let one = members.iter().find(|one| one.peer_ur_ls == [url.clone()]);
        (NodeId(one.unwrap().id), vec![url])
    };
    let members = Members {
        urls: BTreeMap::from([id(0), id(1)]),
        ..Members::default()
    };
    let setup = TransportSetup {
        me: Me {
            cluster: header.cluster_id,
            member: id(2).0,
            store: StoreId(7),
            boot,
            log_incarnation: 0,
        },
        inbound: Arc::new(Deaf),
        gate: Arc::new(Tells(level)),
        directory: None,
        snapshots: None,
        snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
        seed: boot,
        tls: None,
    };
    let listener = TcpListener::bind(("127.0.0.1", cluster.setups[2].peer_port)).unwrap();
    let links = Links::new(&members, QueueLimits::default());
    let failed = Box::new(|error: &str| panic!("{error}"));
    let transport = Transport::start(vec![listener.into()], links, setup, failed).unwrap();
    // The others do not wait for a founder that they have never met.
    until("hello", || {
        transport.watcher().status().iter().all(|link| link.linked)
    });
    transport
}

#[test]
fn datacenter_waits_for_a_member_of_an_older_version_which_is_named() {
    let flags = ["--heartbeat-interval", "50", "--election-timeout", "400"];
    let mut cluster = Cluster::new(binary(), 3, &flags);
    cluster.start_all_but(2);
    member(&cluster, 1, 1).stop();
    for at in [0, 1] {
        cluster.kill(at);
        cluster.setups[at].flags.extend(served().1);
    }
    cluster.start_all_but(2);
    let has_line = |part: &str| cluster.logs().iter().any(|log| log.contains(part));
    let levels = || [0, 1].map(|at| level_of(cluster.data_dir(at)));
    until("warning of a member that is down", || {
        has_line("has not been reachable since this member started")
    });
    let older = member(&cluster, 2, 1);
    until("warning of the older version", || {
        has_line("runs an older version: upgrade it")
    });
    assert!(levels().iter().all(|level| *level < Level::CONSUL));
    older.stop();
    let newer = member(&cluster, 3, 2);
    // It is asked now, and cannot answer.
    until("new protocol version", || levels() == [Level::CONSUL; 2]);
    until("warning of the silent member", || {
        has_line("it does not respond")
    });
    assert!(!has_line(super::SERVED));
    newer.stop();
}
