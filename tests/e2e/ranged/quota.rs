//! Ranged data and the quota of the other keyspaces.

use flotilla_tests::cluster::Cluster;

use super::{asked, create_bank, execute, put};
use crate::binary;

#[test]
fn ranged_data_above_the_quota_leaves_other_keyspaces_writable() {
    const QUOTA: i64 = 1_000_000;
    let flags = ["--quota-backend-bytes", &QUOTA.to_string()];
    let mut cluster = Cluster::start(binary(), 1, &flags);
    let client = cluster.client(0);
    create_bank(&client, 1);
    // The engine cannot compress these digits much.
    let mut state = 1_u64;
    for key in ["a", "b", "c", "d"] {
        let value = (0..50_000).map(|_| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            state.to_string()
        });
        execute(&client, asked([put(key, value.collect::<String>())])).unwrap();
    }
    let is_writable = |cluster: &Cluster| {
        let client = cluster.client(0);
        client.put("key", "value").unwrap();
        let status = client.status().unwrap();
        assert!(
            status.errors.is_empty() && status.db_size < QUOTA,
            "{status:?}"
        );
    };
    is_writable(&cluster);
    // The restart moves the data from memory into tables.
    cluster.stop(0);
    cluster.start_all();
    is_writable(&cluster);
}
