//! The removal of one of two members, with crashes.

use std::fs;

use flotilla_tests::cluster::{Client, Cluster};
use flotilla_tests::process::{PATIENCE, free_port};

use super::{create_bank, write_and_read_back};
use crate::binary;
use crate::cluster::members::when_healthy;

/// Two members with a further keyspace and four ranges, and the URLs of that keyspace.
fn pair() -> (Cluster, Vec<String>) {
    let flags = ["--heartbeat-interval", "50", "--election-timeout", "500"];
    let mut cluster = Cluster::new(binary(), 2, &flags);
    let urls = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
    for (setup, url) in cluster.setups.iter_mut().zip(&urls) {
        (setup.flags).extend(["--keyspace".to_owned(), format!("staging={url}")]);
    }
    cluster.start_all();
    create_bank(&cluster.client(0), 4);
    write_and_read_back(&cluster.urls()[..1], 0);
    (cluster, urls.into())
}

/// Kills the removed member as soon as the member list lacks it. The other one has to serve everything.
fn switch_off(cluster: &mut Cluster, keyspace: &[String], leaving: usize) {
    let staying = 1 - leaving;
    let client = cluster.client(staying);
    cluster.wait("one member", || {
        client.members().is_ok_and(|all| all.len() == 1)
    });
    // It may have stopped by itself, which `kill` does not expect.
    drop(cluster.take(leaving));
    write_and_read_back(&cluster.urls()[staying..=staying], 1);
    let staging = Client::new(&keyspace[staying], PATIENCE);
    cluster.wait("a write to the further keyspace", || {
        staging.put("key", "value").is_ok()
    });
    let peers = cluster.data_dir(staying).join("PEERS");
    cluster.wait("the end of the record", || {
        !fs::read_to_string(&peers).unwrap().contains("departing")
    });
}

#[test]
fn removed_leader_that_is_switched_off_at_once_leaves_all_groups_serving() {
    let (mut cluster, keyspace) = pair();
    let leaving = cluster.leader();
    let (client, id) = (cluster.client(1 - leaving), cluster.id(leaving));
    // On a slow machine the request times out, and the removal continues.
    drop(when_healthy(&cluster, || client.member_remove(id)));
    switch_off(&mut cluster, &keyspace, leaving);
}

#[test]
fn crash_of_both_members_during_a_removal_heals_when_they_start() {
    let (mut cluster, keyspace) = pair();
    let staying = cluster.leader();
    let leaving = 1 - staying;
    let (url, id) = (cluster.urls().remove(staying), cluster.id(leaving));
    let peers = cluster.data_dir(staying).join("PEERS");
    let impatient = Client::new(&url, std::time::Duration::from_millis(100));
    cluster.wait("the start of the removal", || {
        let is_done = impatient.member_remove(id).is_ok();
        is_done || fs::read_to_string(&peers).unwrap().contains("departing")
    });
    drop([leaving, staying].map(|member| cluster.take(member)));
    cluster.spawn(staying);
    cluster.spawn(leaving);
    switch_off(&mut cluster, &keyspace, leaving);
}
