//! Replicas follow the zones of their members.

use flotilla_ranges::pb;
use flotilla_tests::cluster::Cluster;

use super::fleet::{Fleet, QUICK};
use crate::binary;

#[test]
fn new_ranges_use_both_zones_and_move_when_a_member_changes_its_zone() {
    let mut cluster = Cluster::new(binary(), 3, &QUICK);
    for (setup, zone) in cluster.setups.iter_mut().zip(["a", "a", "b"]) {
        setup.flags.push(format!("--zone={zone}"));
    }
    cluster.start_all();
    let ids = (0..3).map(|member| cluster.id(member)).collect();
    let mut fleet = Fleet { cluster, ids };
    fleet.cluster.wait("the zones", || {
        fleet.ranges(0, "list").1.matches("is in the zone").count() == 3
    });
    fleet
        .ranges(0, "create bank --hashed --ranges 3 --replicas 2")
        .with(0, "bank");
    let all_on =
        |id: u64, ranges: &[pb::Range]| ranges.iter().all(|range| range.replicas.contains(&id));
    assert!(all_on(fleet.ids[2], &fleet.list(0)));

    fleet.cluster.stop(1);
    *fleet.cluster.setups[1].flags.last_mut().unwrap() = "--zone=b".to_owned();
    fleet.cluster.start_all();
    fleet.settled(0, "a replica of each range in the zone a", |ranges| {
        all_on(fleet.ids[0], ranges)
    });
}
