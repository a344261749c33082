//! Members that talk https to each other: they come, are lost and replaced, and leave; and clusters that begin with http and
//! move on to it. Clients write meanwhile.

use std::fs;

use flotilla_tests::cluster::{Cluster, Load};
use flotilla_tests::pki::Authority;
use flotilla_tests::process::READY;
use tempfile::TempDir;

use super::members::{grow, when_healthy};
use super::{CLIENTS, QUICK, settle};
use crate::binary;

/// An authority, and the certificates that members got from it.
struct Keys {
    authority: Authority,
    issued: u64,
    _dir: TempDir,
}

impl Keys {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            authority: Authority::new(dir.path(), "authority"),
            issued: 0,
            _dir: dir,
        }
    }

    /// Gives a member a certificate, and lets it ask for those of others, from its next start on. Returns its new URL.
    fn protect(&mut self, cluster: &mut Cluster, member: usize) -> String {
        self.issued += 1;
        let name = format!("member-{}", self.issued);
        let files = self.authority.issue(&name, self.issued, &["127.0.0.1"]);
        let flags = [
            ("--peer-cert-file", files.cert),
            ("--peer-key-file", files.key),
            ("--peer-trusted-ca-file", self.authority.file()),
        ];
        let setup = &mut cluster.setups[member];
        for (flag, file) in flags {
            let file = file.to_str().unwrap().to_owned();
            setup.flags.extend([flag.to_owned(), file]);
        }
        setup.flags.push("--peer-client-cert-auth".to_owned());
        cluster.use_https_at(member)
    }
}

/// Members that talk https from the beginning, not started yet.
fn protected(members: usize) -> (Cluster, Keys) {
    let (mut cluster, mut keys) = (Cluster::new(binary(), members, &QUICK), Keys::new());
    for member in 0..members {
        keys.protect(&mut cluster, member);
    }
    cluster.use_https_between();
    (cluster, keys)
}

#[test]
fn one_member_over_https_grows_to_three_replaces_a_lost_one_and_is_alone_again() {
    let (mut cluster, mut keys) = protected(1);
    cluster.start_all();
    let load = Load::start(&cluster.urls(), CLIENTS);
    load.wait_for_writes(50);
    for _ in 0..2 {
        let new = cluster.add_setup(binary(), &QUICK);
        keys.protect(&mut cluster, new);
        grow(&mut cluster, 0, new);
    }
    load.wait_for_writes(50);

    let lost = cluster.id(1);
    cluster.kill(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    let client = cluster.client(0);
    when_healthy(&cluster, || client.member_remove(lost)).unwrap();
    let replaced = grow(&mut cluster, 2, 1);
    assert_ne!(replaced.id, lost);
    load.wait_for_writes(50);
    cluster.wait_for_equal_state();

    for member in [2, 1] {
        let id = cluster.id(member);
        when_healthy(&cluster, || client.member_remove(id)).unwrap();
        let mut server = cluster.take(member);
        assert_eq!(server.wait_exit().code(), Some(1), "{server}");
        cluster.net.is_process(member, None);
        load.wait_for_writes(50);
    }
    assert_eq!(client.members().unwrap().len(), 1);
    load.check(&cluster.urls()[..1]);
}

#[test]
fn five_members_over_https_get_a_sixth_while_one_is_lost() {
    let (mut cluster, mut keys) = protected(5);
    cluster.start_all();
    let load = Load::start(&cluster.urls(), CLIENTS);
    let leader = cluster.leader();
    let [lost, asked] = [(leader + 1) % 5, (leader + 2) % 5];
    let id = cluster.id(lost);
    cluster.kill(lost);
    // Its replacement comes before it leaves.
    let new = cluster.add_setup(binary(), &QUICK);
    keys.protect(&mut cluster, new);
    grow(&mut cluster, asked, new);
    let client = cluster.client(asked);
    let members = when_healthy(&cluster, || client.member_remove(id)).unwrap();
    assert_eq!(members.len(), 5, "{members:?}");
    load.wait_for_writes(50);
    let left: Vec<_> = (0..6).filter(|member| *member != lost).collect();
    let urls: Vec<_> = left.iter().map(|one| cluster.setups[*one].url()).collect();
    load.check(&urls);
    cluster.wait_for_equal_state_among(&left);
}

/// Waits until a member takes a write: on a busy machine there may be an election.
fn serves(cluster: &Cluster, member: usize, value: &str) {
    let client = cluster.client(member);
    let wanted = format!("write at member {member}");
    cluster.wait(&wanted, || client.put("serves", value).is_ok());
}

/// One after the other gets a new URL, and then a certificate and its start. The others have none meanwhile, and cannot call it.
fn moves_to_https(members: usize) {
    let (mut cluster, mut keys) = (Cluster::start(binary(), members, &QUICK), Keys::new());
    let load = Load::start(&cluster.urls(), CLIENTS);
    load.wait_for_writes(50);
    for member in 0..members {
        let id = cluster.id(member);
        let client = cluster.client((member + 1) % members);
        let url = keys.protect(&mut cluster, member);
        client.member_update(id, &url).unwrap();
        serves(&cluster, member, "told to move");
        cluster.stop(member);
        cluster.spawn(member);
        cluster.server(member).wait_for_line(READY);
        for each in 0..members {
            serves(&cluster, each, "moved");
        }
        load.wait_for_writes(50);
    }
    let listed = cluster.client(0).members().unwrap();
    let is_https = |url: &String| url.starts_with("https://");
    assert!(listed.iter().flat_map(|one| &one.peer_ur_ls).all(is_https));
    // Nothing of the old way is left: each reaches each.
    for member in 0..members {
        cluster.kill(member);
        cluster.start_all();
    }
    settle(&cluster, load);
}

#[test]
fn one_member_moves_from_http_to_https() {
    moves_to_https(1);
}

#[test]
fn three_members_move_from_http_to_https_and_serve_at_each_of_them() {
    moves_to_https(3);
}

#[test]
fn five_members_move_from_http_to_https_and_serve_at_each_of_them() {
    moves_to_https(5);
}
