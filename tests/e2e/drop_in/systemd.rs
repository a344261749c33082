//! Units of systemd: this test reads one as systemd does, as far as it matters here, starts what it says, and listens on the
//! socket that the service talks to.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;

use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, free_port};
use rustix::process::{Pid, Signal, kill_process};

use super::Etcd;
use crate::binary;

/// The settings of the unit that etcd's packages install; the program alone is another one.
const OF_ETCD: &str = "
[Service]
Type=notify
User=etcd
Environment=ETCD_DATA_DIR=/var/lib/etcd
Environment=ETCD_NAME=%m
ExecStart=/usr/bin/flotilla server
Restart=always
RestartSec=10s
LimitNOFILE=40000
";

/// The unit that Flotilla's packages install.
const OF_OURS: &str = include_str!("../../../tools/dist/flotilla.service");

/// All values of a key of a unit.
fn values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    let value = |line: &'a str| line.strip_prefix(key)?.strip_prefix('=');
    unit.lines().filter_map(value).collect()
}

/// The process of a unit, with a data directory and ports of this test's own.
fn start(unit: &str, data_dir: &Path, socket: &str) -> (Etcd, String) {
    assert_eq!(values(unit, "Type"), ["notify"]);
    let line = values(unit, "ExecStart")[0];
    let mut words = line.split(' ');
    assert!(words.next().unwrap().ends_with("/flotilla"), "{line}");
    let mut command = Command::new(binary());
    command.args(words).env("NOTIFY_SOCKET", socket);
    for variable in values(unit, "Environment") {
        let (name, value) = variable.split_once('=').unwrap();
        if name.ends_with("_DATA_DIR") {
            command.env(name, data_dir);
        } else {
            command.env(name, value.replace("%m", "4e1f").replace("%H", "db-1"));
        }
    }
    let url = format!("http://127.0.0.1:{}", free_port());
    command.env("ETCD_LISTEN_CLIENT_URLS", &url);
    let peer_url = format!("http://127.0.0.1:{}", free_port());
    command.env("ETCD_LISTEN_PEER_URLS", peer_url);
    (Etcd::spawn(command), url)
}

#[test]
fn unit_of_type_notify_hears_when_the_server_serves_reloads_and_stops() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify").display().to_string();
    let name = format!("flotilla-test-notify-{}", std::process::id());
    let by_path = UnixDatagram::bind(&path).unwrap();
    let by_name = SocketAddr::from_abstract_name(&name).unwrap();
    let by_name = UnixDatagram::bind_addr(&by_name).unwrap();
    for (unit, manager, socket) in [
        (OF_ETCD, by_path, path),
        (OF_OURS, by_name, format!("@{name}")),
    ] {
        manager.set_read_timeout(Some(PATIENCE)).unwrap();
        let heard = || {
            let mut text = [0; 1024];
            let len = manager.recv(&mut text).unwrap();
            String::from_utf8(text[..len].to_vec()).unwrap()
        };
        let data_dir = dir.path().join(socket[..1].replace('/', "etcd"));
        let (mut server, url) = start(unit, &data_dir, &socket);
        assert_eq!(heard(), "EXTEND_TIMEOUT_USEC=3600000000");
        assert_eq!(heard(), "READY=1");
        // At this moment clients are served, not a moment later.
        assert_eq!(Client::new(&url, PATIENCE).put("k", "v").unwrap(), None);
        assert!(data_dir.is_dir());

        let pid = Pid::from_child(&server.child);
        kill_process(pid, Signal::HUP).unwrap();
        let reloading = heard();
        let (state, at) = reloading.split_once("\nMONOTONIC_USEC=").unwrap();
        assert_eq!(state, "RELOADING=1");
        assert!(at.parse::<u64>().unwrap() > 0);
        assert_eq!(heard(), "READY=1");

        kill_process(pid, Signal::TERM).unwrap();
        assert_eq!(heard(), "STOPPING=1");
        assert_eq!(server.child.wait().unwrap().code(), Some(0));
    }
}

#[test]
fn our_unit_does_not_restart_a_server_that_has_left_its_cluster() {
    assert_eq!(values(OF_OURS, "Restart"), ["on-failure"]);
}
