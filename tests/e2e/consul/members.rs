//! Three members, each of which serves Consul's clients.

use flotilla_tests::cluster::Cluster;

use super::{SERVED, ask, get, put, read, served, until, wait_for_node};
use crate::binary;

const QUICK: [&str; 4] = ["--heartbeat-interval", "50", "--election-timeout", "400"];

/// Three members that have registered themselves, and the ports of their API.
pub(super) fn three() -> (Cluster, Vec<u16>) {
    let mut cluster = Cluster::new(binary(), 3, &QUICK);
    let mut ports = Vec::new();
    for setup in &mut cluster.setups {
        let (port, flags) = served();
        setup.flags.extend(flags);
        ports.push(port);
    }
    cluster.start_all();
    for (member, port) in ports.iter().enumerate() {
        cluster.server(member).wait_for_line(SERVED);
        wait_for_node(*port);
    }
    (cluster, ports)
}

/// The member that leads the datacenter, as the one at a port sees it.
pub(super) fn leader(cluster: &Cluster, port: u16) -> usize {
    let mut found = None;
    until("leader of the datacenter", || {
        let all = read(port, "/v1/operator/raft/configuration").json();
        let mut servers = all["Servers"].as_array().unwrap().iter();
        let node = servers.find(|server| server["Leader"] == true);
        let mut setups = cluster.setups.iter();
        found = node.and_then(|node| setups.position(|setup| node["Node"] == setup.name));
        found.is_some()
    });
    found.unwrap()
}

#[test]
fn peer_that_an_operator_removes_leaves_the_cluster_and_the_catalog() {
    let (mut cluster, ports) = three();
    let id = read(ports[2], "/v1/agent/self").json()["Config"]["NodeID"].clone();
    cluster.kill(2);
    let path = format!("/v1/operator/raft/peer?id={}", id.as_str().unwrap());
    // Members are changed by the leader of the default keyspace, which need not lead the datacenter.
    cluster.wait("two different leaders", || {
        let (of_members, wanted) = (
            cluster.leader_among(&[0, 1]),
            1 - leader(&cluster, ports[0]).min(1),
        );
        of_members == wanted
            || cluster
                .client(of_members)
                .move_leader(cluster.id(wanted))
                .is_ok()
    });
    cluster.wait("catalog without the node", || {
        // A cluster that has just lost a member may refuse at first.
        ask(ports[0], "DELETE", &path, "");
        read(ports[1], "/v1/catalog/nodes")
            .json()
            .as_array()
            .unwrap()
            .len()
            == 2
    });
    cluster.wait("two members", || {
        cluster.client(0).members().is_ok_and(|all| all.len() == 2)
    });
}

#[test]
fn members_serve_one_datacenter_and_go_on_without_the_leader() {
    let (mut cluster, ports) = three();
    for (member, port) in ports.iter().enumerate() {
        put(*port, &format!("of-{member}"), "here");
    }
    for port in &ports {
        for member in 0..3 {
            assert_eq!(
                get(*port, &format!("of-{member}")),
                (200, "here".to_owned())
            );
        }
    }
    let leader = leader(&cluster, ports[0]);
    cluster.kill(leader);
    let others: Vec<_> = (0..3).filter(|member| *member != leader).collect();
    let port = ports[others[0]];
    until("another leader", || {
        ask(port, "PUT", "/v1/kv/after", "it") == (200, "true".to_owned())
    });
    assert_eq!(get(ports[others[1]], "after"), (200, "it".to_owned()));
    cluster.spawn(leader);
    cluster.server(leader).wait_for_line(SERVED);
    assert_eq!(get(ports[leader], "after"), (200, "it".to_owned()));
}

#[test]
fn force_leave_removes_only_a_failed_member() {
    let (mut cluster, ports) = three();
    let name = cluster.setups[2].name.clone();
    let force_leave = format!("/v1/agent/force-leave/{name}");
    let (status, text) = ask(ports[0], "PUT", &force_leave, "");
    assert!(status == 500 && text.contains("remove-peer"), "{text}");
    cluster.kill(2);
    // The leader would mark the member only after ten seconds.
    let failed = format!(
        r#"{{"Node": "{name}", "SkipNodeUpdate": true, "Check": {{"CheckID": "serfHealth", "Status": "critical"}}}}"#
    );
    cluster.wait("two members", || {
        ask(ports[0], "PUT", "/v1/catalog/register", &failed);
        ask(ports[0], "PUT", &force_leave, "");
        cluster.client(0).members().is_ok_and(|all| all.len() == 2)
    });
}

#[test]
fn member_that_is_killed_while_it_leaves_joins_again_with_the_same_options() {
    let (mut cluster, ports) = three();
    put(ports[2], "before", "it");
    let former = cluster.id(2);
    assert_eq!(ask(ports[2], "PUT", "/v1/agent/leave", "").0, 200);
    cluster.kill(2);
    cluster.spawn(2);
    cluster.server(2).wait_for_line("its former data is now in");
    cluster.server(2).wait_for_line(SERVED);
    assert_eq!(read(ports[2], "/v1/kv/before?raw").text(), "it");
    let members = cluster.client(0).members().unwrap();
    assert!(
        members.len() == 3 && members.iter().all(|one| one.id != former),
        "{members:?}"
    );
}
