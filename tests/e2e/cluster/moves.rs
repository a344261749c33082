//! Members that move to another address, as etcd's documentation has it: first their URL is changed, then they are started
//! there.

use flotilla_tests::cluster::{Cluster, Fault, Load};
use flotilla_tests::process::READY;

use super::{CLIENTS, QUICK, settle};
use crate::binary;

#[test]
fn members_that_are_told_to_move_serve_until_they_do_and_then_again() {
    let mut cluster = Cluster::start(binary(), 3, &QUICK);
    let load = Load::start(&cluster.urls(), CLIENTS);
    load.wait_for_writes(50);
    for member in 0..3 {
        let (id, client) = (cluster.id(member), cluster.client(member));
        let url = cluster.use_another_address_at(member);
        client.member_update(id, &url).unwrap();
        for number in 0..20 {
            client.put("told", &number.to_string()).unwrap();
        }
        load.wait_for_writes(50);
        cluster.stop(member);
        cluster.spawn(member);
        cluster.server(member).wait_for_line(READY);
        cluster.client(member).put("moved", "here").unwrap();
        load.wait_for_writes(50);
    }
    settle(&cluster, load);
}

#[test]
fn member_whose_links_break_before_it_moves_calls_the_others_and_serves() {
    let mut cluster = Cluster::start(binary(), 3, &QUICK);
    let moving = (cluster.leader() + 1) % 3;
    let (id, client) = (cluster.id(moving), cluster.client(moving));
    let url = cluster.use_another_address_at(moving);
    client.member_update(id, &url).unwrap();
    cluster.net.isolate(moving, 3, Some(Fault::Cut));
    cluster.net.isolate(moving, 3, None);
    cluster.wait("member that serves again", || {
        client.put("key", "value").is_ok()
    });
    for number in 0..20 {
        client.put("key", &number.to_string()).unwrap();
    }
    cluster.stop(moving);
    cluster.start_all();
    cluster.wait_for_equal_state();
}
