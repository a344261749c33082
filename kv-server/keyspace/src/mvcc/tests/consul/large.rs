//! Consul's commands that touch many keys, under the checks of `../large.rs`.

use super::super::large::{Case, KEYS};
use super::*;
use crate::consul::Behavior;

fn cases() -> Vec<Case> {
    let releases = Session {
        ttl_nanos: 10_000_000_000,
        lock_delay: 1_000_000_000,
        node_checks: vec!["up".to_owned()],
        ..session("releases", "n")
    };
    let deletes = Session {
        behavior: Behavior::Delete.into(),
        ..session("deletes", "n")
    };
    let mut setup = vec![list([
        node("n"),
        node("busy"),
        check("n", "up", "", PASSING),
        Do::CreateSession(releases),
        Do::CreateSession(deletes),
    ])];
    for n in 0..KEYS {
        let name = format!("k/{n:02}");
        let lock = by(KeyVerb::Lock, &name, ["releases", "deletes"][n % 2]);
        setup.push(list([lock, service("busy", &name, "web", &[])]));
    }
    let mut rig = Rig::consul();
    rig.apply(&setup);
    let (id, granted_index) = (rig.store.leases()[0].id, 1);
    let items = vec![lease_expire::Item { id, granted_index }];
    let tree = || key(KeyVerb::DeleteTree, "k/");
    let rewrite = [
        set("k/a", "1"),
        tree(),
        set("k/05", "2"),
        key(KeyVerb::GetTree, "k"),
    ];
    let commands = [
        ("delete-tree", true, list([tree()])),
        ("transaction", true, list(rewrite)),
        (
            "refused transaction",
            false,
            list([tree(), key(KeyVerb::Get, "k/01")]),
        ),
        (
            "get-tree",
            false,
            list([
                set("a", "1"),
                key(KeyVerb::GetTree, "k/0"),
                key(KeyVerb::GetTree, "k/1"),
            ]),
        ),
        (
            "session",
            true,
            list([Do::DestroySession("deletes".to_owned())]),
        ),
        (
            "critical check",
            true,
            list([check("n", "up", "", CRITICAL)]),
        ),
        (
            "node with sessions",
            true,
            list([node_op(Verb::Delete, "n", "")]),
        ),
        (
            "node with services",
            true,
            list([node_op(Verb::Delete, "busy", "")]),
        ),
        ("revoke", true, Op::LeaseRevoke(LeaseRevokeRequest { id })),
        ("expiry", true, Op::LeaseExpire(LeaseExpire { items })),
    ];
    let case = |(name, spills, command)| Case {
        name,
        kind: KeyspaceKind::Consul,
        setup: setup.clone(),
        command,
        spills,
    };
    commands.map(case).into()
}

#[test]
fn large_command_runs_off_the_host_thread_with_the_result_of_one_batch() {
    cases().iter().for_each(Case::check_result);
}

#[test]
fn large_command_survives_crashes_and_a_full_disk() {
    for case in cases().iter().filter(|case| case.spills) {
        case.check_crashes();
        case.check_full_disk();
    }
}
