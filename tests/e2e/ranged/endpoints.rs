//! How client commands name servers and members, and how `txn` reads quotes.

use std::net::TcpListener;
use std::process::Command;

use flotilla_tests::process::free_port;

use super::fleet::{Ended, Fleet, flotilla};
use crate::binary;

/// Runs `flotilla` with the words of a line, and with no endpoints in its environment but the given ones.
fn run(line: &str, variables: &[(&str, &str)]) -> Ended {
    let mut command = Command::new(binary());
    command
        .env_remove("FLOTILLA_ENDPOINTS")
        .env_remove("ETCDCTL_ENDPOINTS");
    command.envs(variables.iter().copied());
    let output = command.args(line.split(' ')).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat());
    Ended(output.status.code().unwrap(), text.unwrap())
}

#[test]
fn every_client_command_accepts_the_same_endpoints_and_explains_bad_ones() {
    let fleet = Fleet::start(1);
    fleet.ranges(0, "create bank").with(0, "bank: range");
    let dir = tempfile::tempdir().unwrap();
    let url = fleet.cluster.urls().remove(0);
    let bare = url.trim_start_matches("http://");
    let closed = format!("127.0.0.1:{}", free_port());
    let peer = format!("127.0.0.1:{}", fleet.cluster.setups[0].peer_port);
    let save = format!("snapshot save {}", dir.path().join("backup").display());
    let bench = "bench put --total 1 --clients 1 --conns 1";
    let (ours, etcdctl) = ("FLOTILLA_ENDPOINTS", "ETCDCTL_ENDPOINTS");

    for line in ["status", &save, "ranges list", "txn -k bank scan", bench] {
        let text = run(line, &[(ours, bare), (etcdctl, &url)]).with(0, "");
        assert!(!text.contains(etcdctl), "{line}: {text}");
        let variables = [(ours, closed.as_str()), (etcdctl, closed.as_str())];
        run(&format!("{line} --endpoints {bare},{url}/"), &variables).with(0, etcdctl);
        let advice = format!("nobody answers at http://{closed}; check the address");
        run(line, &[(ours, &closed), (etcdctl, &url)]).with(1, &advice);
        let code = if line == "status" { 1 } else { 2 };
        run(&format!("{line} --endpoint="), &[(ours, bare)]).with(code, "names no server");
        run(line, &[(ours, &format!("ftp://{bare}"))]).with(2, "unknown scheme");
    }
    for line in [save.as_str(), "ranges list", "txn -k bank scan"] {
        run(line, &[(ours, &format!("{closed},{peer},{bare}"))]).with(0, "");
        run(line, &[(ours, &peer)]).with(1, "does not serve clients");
    }

    for command in ["lead bank 1", "move bank 1 ff", "drain"] {
        for (member, code) in [("zz", 2), ("0", 2), ("ff", 1)] {
            let line = format!("ranges {command} {member}");
            run(&line, &[(ours, &closed)]).with(code, "nobody answers");
        }
    }

    // The kernel accepts connections for this listener, and nothing ever responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let list = format!("{},{bare}", silent.local_addr().unwrap());
    run("ranges list --timeout 600", &[(ours, &list)]).with(0, "bank: range");
    run("ranges list --insecure-skip-tls-verify", &[(ours, bare)]).with(0, "not encrypted");
}

#[test]
fn server_with_a_port_flag_names_the_flag_for_its_address() {
    run("server --port 1", &[]).with(2, "--listen-client-urls");
}

#[test]
fn ranged_commands_accept_member_names_and_quoted_keys() {
    let fleet = Fleet::start(1);
    let created = fleet.ranges(0, "create bank --hashed --ranges 2");
    created.with(0, "to hash 0x8000, ");
    fleet.ranges(0, "list").with(0, ", on m0\n");
    let number = fleet.settled(0, "leaders", |_| true)[0].number;
    for member in ["m0".to_owned(), format!("{:x}", fleet.ids[0])] {
        let lead = format!("lead bank {number} {member}");
        fleet.ranges(0, &lead).with(0, "led by m0");
        let drain = format!("drain {member}");
        fleet.ranges(0, &drain).with(1, "no other member");
    }
    fleet.ranges(0, "drain m7").with(2, "the members are m0 (");

    let url = fleet.cluster.urls().remove(0);
    let txn = |flags: &str, operation: &str| {
        flotilla(&format!("txn --endpoints {url} {flags}"), operation)
    };
    let (plain, quoted) = ("-k bank", "-k bank --quoted");
    let put = r#"put "my key" "hello world""#;
    assert!(!txn(quoted, put).with(0, "committed").contains("warning"));
    txn(quoted, "get 'my key'").with(0, "my key = hello world\n");
    txn(quoted, "put 'my key' two words").with(2, "not a valid operation");
    txn(plain, put).with(0, "--quoted");
    txn(plain, "get \"my").with(0, "\"my = key\" \"hello world\"\n");
    let refused = txn("-k default", "put a b").with(1, "flotilla put");
    assert!(!refused.contains("ranges create default"), "{refused}");
}
