//! A member under the CORRUPT alarm, as clients of ranged keyspaces see it.

use flotilla_etcd::pb::etcdserverpb::alarm_request::AlarmAction;
use flotilla_etcd::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use flotilla_etcd::pb::etcdserverpb::{AlarmRequest, AlarmType};
use flotilla_tests::process::PATIENCE;

use super::fleet::Fleet;
use super::{asked, create_bank, execute, get};

#[test]
fn client_of_a_member_under_the_alarm_fails_over() {
    let fleet = Fleet::start(3);
    let (suspect, other) = (fleet.cluster.client(0), fleet.cluster.client(1));
    create_bank(&suspect, 1);
    fleet.put(1, "a", "1");
    let request = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: fleet.ids[0],
        alarm: AlarmType::Corrupt.into(),
    };
    fleet.cluster.wait("the alarm", || {
        let raise = async |channel| MaintenanceClient::new(channel).alarm(request).await;
        other.run(raise).is_ok()
    });
    fleet.cluster.wait("a refusal", || {
        let read = execute(&suspect, asked([get("a")]));
        read.is_err_and(|status| status.message().contains("CORRUPT"))
    });

    fleet.put_through_client(0, PATIENCE, "a", "2");
}
