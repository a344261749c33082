//! The floor of protocol levels. The older member is a transport alone, which announces a level and understands nothing.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;

use flotilla_node::Level;
use flotilla_tests::cluster::Cluster;
use multiraft::forward::ForwardMessage;
use multiraft::liveness::Beat;
use multiraft::transport::{
    Inbound, Links, Me, Members, QueueLimits, SNAPSHOT_BYTES_PER_SECOND, StoreGate, Transport,
    TransportSetup,
};
use raft_log::{GroupId, NodeId, StoreId};
use raft_node::core::Message;

use super::{SERVED, level_of, served, until, write_and_read_back};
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
    let transport = start_member(cluster, boot, level);
    // The others do not wait for a founder that they have never met.
    until("hello", || {
        transport.watcher().status().iter().all(|link| link.linked)
    });
    transport
}

fn start_member(cluster: &Cluster, boot: u64, level: u32) -> Transport {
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
    let failed = Box::new(|error| panic!("{error}"));
    Transport::start(vec![listener.into()], links, setup, failed).unwrap()
}

#[test]
fn members_without_a_recorded_level_use_the_floor_and_refuse_a_member_below_it() {
    let flags = ["--heartbeat-interval", "50", "--election-timeout", "400"];
    let mut cluster = Cluster::new(binary(), 3, &flags);
    cluster.start_all_but(2);
    let older = start_member(&cluster, 1, Level::FLOOR.0 - 1);
    for at in [0, 1] {
        let refusal = "it has protocol version 15, and the cluster requires 16";
        cluster.server(at).wait_for_line(refusal);
    }
    older.stop();
    member(&cluster, 2, Level::FLOOR.0).stop();

    // The first datacenter does not wait for the third member, which is down.
    let mut ports = Vec::new();
    for at in [0, 1] {
        cluster.kill(at);
        assert_eq!(level_of(cluster.data_dir(at)), Level(0));
        let (port, flags) = served();
        cluster.setups[at].flags.extend(flags);
        ports.push(port);
    }
    cluster.start_all_but(2);
    for at in [0, 1] {
        cluster.server(at).wait_for_line(SERVED);
    }
    write_and_read_back(&ports, 0);
}
