//! Members of a version that was released are replaced by today's, one after the other, while clients write; and the way back.

use std::path::Path;
use std::process::Command;

use flotilla_effort::skip;
use flotilla_tests::cluster::{Client, Cluster, Load};
use flotilla_tests::process::{PATIENCE, READY, Setup};

use super::{CLIENTS, FLOTILLA, QUICK, settle};

/// The program of a release.
fn release() -> Option<String> {
    let Ok(old) = std::env::var("FLOTILLA_OLD") else {
        skip("FLOTILLA_OLD names no program of a release; docs/TESTING.md says how to build one");
        return None;
    };
    assert!(Path::new(&old).is_file(), "FLOTILLA_OLD: there is no {old}");
    Some(old)
}

#[test]
fn release_opens_a_directory_until_it_has_a_ranged_keyspace_and_then_says_why_not() {
    let Some(old) = release() else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(FLOTILLA, &dir.path().join("data"));
    let mut run = |program: &str, value: &str, work: &dyn Fn(&str)| {
        setup.program[0] = program.to_owned();
        let mut server = setup.start();
        let before = Client::new(server.url(), PATIENCE).put("by", value);
        work(server.url());
        server.terminate();
        assert_eq!(server.wait_exit().code(), Some(0), "{server}");
        before.unwrap()
    };
    let create = |url: &str| {
        let line = ["ranges", "create", "bank", "--endpoint", url];
        assert!(
            Command::new(FLOTILLA)
                .args(line)
                .status()
                .unwrap()
                .success()
        );
    };
    run(FLOTILLA, "today", &|_| ());
    assert_eq!(run(&old, "release", &|_| ()).unwrap(), "today");
    assert_eq!(run(FLOTILLA, "ranges", &create).unwrap(), "release");

    setup.program[0] = old;
    let mut refusing = setup.spawn();
    refusing.wait_for_line("format version 2, but this version of flotilla reads up to 1");
    assert!(!refusing.wait_exit().success(), "{refusing}");
    setup.program[0] = FLOTILLA.to_owned();
    let server = setup.start();
    let before = Client::new(server.url(), PATIENCE).put("by", "today");
    assert_eq!(before.unwrap().unwrap(), "ranges");
}

#[test]
fn members_of_a_release_are_upgraded_one_after_the_other_and_nothing_is_lost() {
    let Some(old) = release() else { return };
    let mut cluster = Cluster::start(&old, 3, &QUICK);
    let load = Load::start(&cluster.urls(), CLIENTS);
    load.wait_for_writes(500);
    let lease = cluster.client(0).grant(600).unwrap();
    for member in 0..3 {
        cluster.stop(member);
        // Some of what it missed comes from members of the other version.
        load.wait_for_writes(100);
        cluster.setups[member].program[0] = FLOTILLA.to_owned();
        cluster.spawn(member);
        cluster.server(member).wait_for_line(READY);
        // Each of them answers, forwards, and leads in its turn.
        for each in 0..3 {
            let client = cluster.client(each);
            client.put("upgraded", &member.to_string()).unwrap();
            assert_eq!(client.keep_alive(lease).unwrap(), 600);
            assert_eq!(client.members().unwrap().len(), 3);
            let leader = cluster.leader();
            let to = cluster.id(each);
            cluster.client(leader).move_leader(to).unwrap();
            load.wait_for_writes(100);
            let status = client.status().unwrap();
            assert_eq!(status.errors, Vec::<String>::new());
        }
    }
    for log in cluster.logs() {
        assert!(!log.contains("refused a member"), "{log}");
    }
    settle(&cluster, load);
}
