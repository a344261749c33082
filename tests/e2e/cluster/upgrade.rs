//! Members of a version that was released are replaced by today's, one after the other, while clients write. A release
//! refuses a directory that today's version has used.
//!
//! `FLOTILLA_OLD` names the binary of a release. If that release reads format 2, the tests also use Consul and ranged keyspaces.

use std::path::Path;
use std::process::Command;

use flotilla_effort::skip;
use flotilla_tests::cluster::{Client, Cluster, Load};
use flotilla_tests::process::{PATIENCE, READY, Setup};

use super::{CLIENTS, QUICK, settle};
use crate::binary;
use crate::{consul, ranged};

/// The program of a release.
fn release() -> Option<String> {
    let Ok(old) = std::env::var("FLOTILLA_OLD") else {
        skip("FLOTILLA_OLD names no binary of a release; `.ci/long release` builds them");
        return None;
    };
    assert!(Path::new(&old).is_file(), "FLOTILLA_OLD: there is no {old}");
    Some(old)
}

/// Whether a release reads format 2. The command `ranges` came with that format.
fn reads_format_2(program: &str) -> bool {
    let help = Command::new(program).args(["ranges", "--help"]).output();
    help.unwrap().status.success()
}

#[test]
fn release_refuses_a_new_or_migrated_directory_by_its_format() {
    let Some(old) = release() else { return };
    for first in [old.as_str(), binary()] {
        let dir = tempfile::tempdir().unwrap();
        let mut setup = Setup::new(first, &dir.path().join("data"));
        let has_ranges = reads_format_2(first);
        // Returns the value that the run before has written.
        let run = |setup: &Setup, round: usize| {
            let mut server = setup.start();
            let client = Client::new(server.url(), PATIENCE);
            let before = client.put("round", &round.to_string()).unwrap();
            if has_ranges {
                if round == 0 {
                    ranged::create_bank(&client, 1);
                }
                ranged::write_and_read_back(&[server.url().to_owned()], round);
            }
            server.terminate();
            assert_eq!(server.wait_exit().code(), Some(0), "{server}");
            before
        };
        assert_eq!(run(&setup, 0), None);
        setup.program[0] = binary().to_owned();
        assert_eq!(run(&setup, 1).unwrap(), "0");

        setup.program[0].clone_from(&old);
        let mut refusing = setup.spawn();
        refusing.wait_for_line("format version 5, but this version of flotilla reads up to");
        assert!(!refusing.wait_exit().success(), "{refusing}");
        setup.program[0] = binary().to_owned();
        assert_eq!(run(&setup, 2).unwrap(), "1");
    }
}

#[test]
fn members_of_a_release_are_upgraded_one_after_the_other_and_nothing_is_lost() {
    let Some(old) = release() else { return };
    let has_all_kinds = reads_format_2(&old);
    let mut cluster = Cluster::new(&old, 3, &QUICK);
    let mut consul_ports = Vec::new();
    if has_all_kinds {
        for setup in &mut cluster.setups {
            let (port, flags) = consul::served();
            setup.flags.extend(flags);
            consul_ports.push(port);
        }
    }
    cluster.start_all();
    if has_all_kinds {
        ranged::create_bank(&cluster.client(0), 4);
    }
    let urls = cluster.urls();
    let use_other_kinds = |round| {
        if has_all_kinds {
            consul::write_and_read_back(&consul_ports, round);
            ranged::write_and_read_back(&urls, round);
        }
    };
    use_other_kinds(0);
    let load = Load::start(&cluster.urls(), CLIENTS);
    load.wait_for_writes(500);
    let lease = cluster.client(0).grant(600).unwrap();
    for member in 0..3 {
        cluster.stop(member);
        // Some of what it missed comes from members of the other version.
        load.wait_for_writes(100);
        cluster.setups[member].program[0] = binary().to_owned();
        cluster.spawn(member);
        cluster.server(member).wait_for_line(READY);
        use_other_kinds(member + 1);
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
