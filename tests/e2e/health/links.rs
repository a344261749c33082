//! A link that is cut while all members run. `.ci/long partitions` has the other kinds of request and of fault.

use flotilla_node::health::Overall;
use flotilla_tests::cluster::Fault;

use super::{Watched, cluster};
use crate::ranged::fleet::flotilla;
use crate::sql::client::{Client, query};

#[test]
fn cut_link_is_relayed_and_reported_until_it_heals() {
    let (_dir, cluster, mut watched) = cluster(|_| ());
    let urls = cluster.urls();
    let mut sessions = [0, 1, 2].map(|member| Client::connect(cluster.setups[member].port));
    sessions[0].run("CREATE TABLE t (id int PRIMARY KEY, n int)");
    sessions[0].run("INSERT INTO t VALUES (0, 0), (1, 0), (2, 0)");
    sessions[0].run("ALTER TABLE t SPLIT AT VALUES (1), (2)");
    for member in 0..3 {
        let range = format!("SELECT range_id FROM flotilla_ranges('t') OFFSET {member} LIMIT 1");
        let range = sessions[0].value(&range);
        let lead = format!("ranges lead sql:postgres {range} m{member} --endpoint");
        cluster.wait("leader of the range", || flotilla(&lead, &urls[0]).0 == 0);
    }

    cluster.net.set(1, 2, Some(Fault::Hold));
    let update = query("UPDATE t SET n = n + 1");
    for (member, session) in sessions.iter_mut().enumerate() {
        cluster.wait("commit", || session.ask(&update).code().is_none());
        cluster.wait("put", || cluster.client(member).put("key", "value").is_ok());
    }
    for url in &urls {
        cluster.wait("status that names the link", || {
            let status = flotilla("status --strict --endpoint", url);
            status.0 == 1
                && status
                    .1
                    .starts_with("degraded: the link between m1 and m2 is down")
        });
    }
    assert_eq!(
        watched.begins("link-broken", Watched::sample).overall,
        Overall::Degraded
    );
    // The monitor's result may be a second older than the reports of the other members.
    cluster.wait("health without a spare member", || {
        watched.server.monitor().health().may_fail == 0
    });

    cluster.net.set(1, 2, None);
    cluster.wait("healthy cluster", || {
        watched.server.monitor().health().overall == Overall::Healthy
    });
    watched.ends("link-broken", Watched::sample);
    drop(sessions);
    watched.server.stop().unwrap();
}
