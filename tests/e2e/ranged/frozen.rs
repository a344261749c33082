//! A member that is frozen: the kernel accepts its connections, and it never responds.

use std::time::Duration;

use super::fleet::{Fleet, flotilla};
use super::{asked, create_bank, execute, put};

#[test]
fn frozen_leader_is_replaced_and_clients_fail_over_or_name_it() {
    let fleet = Fleet::start(3);
    create_bank(&fleet.cluster.client(0), 4);
    let ranges = fleet.settled(0, "leaders", |_| true);
    let frozen = fleet.member(ranges[0].leader);
    fleet.cluster.server(frozen).pause(true);

    // The member stays frozen, so no write can be waiting for it to continue.
    let client = fleet.cluster.client((frozen + 1) % 3);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    fleet.cluster.wait("a write to all ranges", || {
        execute(&client, asked(keys.map(|key| put(key, 1)))).is_ok()
    });

    // A client whose first endpoint is the frozen member moves on after one timeout.
    fleet.put_through_client(frozen, Duration::from_secs(2), "a", "3");

    let url = &fleet.cluster.urls()[frozen];
    let line = format!("txn -k bank --timeout 1 --endpoint {url}");
    let expected = format!("{url}: no answer in 1 s");
    flotilla(&line, "put a 2").with(1, &expected);
}
