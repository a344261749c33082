//! Where the server listens beside one port for everything: files of Unix sockets, and a port for HTTP.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_tests::http;
use flotilla_tests::pki::Authority;
use flotilla_tests::process::{PATIENCE, Setup, block_on, free_port};
use multiraft::tls::{ClientTls, ClientTlsOptions, connect_url};
use pb::kv_client::KvClient;
use tonic::{Code, Status};

use crate::binary;

/// Writes a key over gRPC.
fn put(url: &str) -> Result<(), Status> {
    put_over(url, None)
}

fn put_over(url: &str, tls: Option<&ClientTls>) -> Result<(), Status> {
    block_on(async {
        let channel = connect_url(url, tls, |endpoint| endpoint.timeout(PATIENCE));
        let put = pb::PutRequest {
            key: "key".into(),
            ..Default::default()
        };
        KvClient::new(channel.await.unwrap())
            .put(put)
            .await
            .map(drop)
    })
}

/// A member of a cluster whose members and clients use files in a directory.
fn of_files(dir: &Path, name: &str, members: &[&str]) -> Setup {
    let mut setup = Setup::new(binary(), &dir.join(format!("{name}.data")));
    let peer = |name: &str| format!("unix://{}/{name}.peer", dir.display());
    name.clone_into(&mut setup.name);
    setup.peer_url = Some(peer(name));
    let all = members.iter().map(|name| format!("{name}={}", peer(name)));
    setup.initial_cluster = Some(all.collect::<Vec<_>>().join(","));
    let client = format!("unix://{}/{name}", dir.display());
    setup.flags = vec![
        format!("--listen-peer-urls={}", peer(name)),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
    ];
    setup
}

#[test]
fn members_with_socket_files_form_a_cluster_and_a_dead_ones_file_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let setups = ["a", "b"].map(|name| of_files(dir.path(), name, &["a", "b"]));
    let [mut a, b] = setups.each_ref().map(Setup::spawn);
    for server in [&a, &b] {
        server.wait_for_line(flotilla_tests::process::READY);
    }
    let file = dir.path().join("b");
    let url = format!("unix://{}", file.display());
    // Both are needed for it.
    put(&url).unwrap();
    let health = http::get_over(UnixStream::connect(&file).unwrap(), "/health").unwrap();
    assert!(health.starts_with("HTTP/1.1 200 "), "{health}");
    b.kill_9();
    assert!(file.exists());
    let mut b = setups[1].start();
    put(&url).unwrap();
    for server in [&mut b, &mut a] {
        server.terminate();
        server.wait_exit();
    }
    assert!(!file.exists());
}

#[test]
fn protected_socket_file_serves_who_trusts_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let pair = authority.issue("server", 1, &["localhost"]);
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let url = format!("unixs://{}", dir.path().join("socket").display());
    setup.flags = vec![
        format!("--listen-client-urls={url}"),
        format!("--cert-file={}", pair.cert.display()),
        format!("--key-file={}", pair.key.display()),
    ];
    let _server = setup.start();
    let options = ClientTlsOptions {
        ca: Some(authority.file()),
        ..ClientTlsOptions::default()
    };
    put_over(&url, Some(&ClientTls::open(options).unwrap())).unwrap();
    let saved = Command::new(binary())
        .args(["snapshot", "save", "--endpoint", &url, "--cacert"])
        .args([authority.file(), dir.path().join("backup")])
        .output()
        .unwrap();
    assert!(saved.status.success(), "{saved:?}");
}

#[test]
fn http_with_a_port_of_its_own_is_nowhere_else() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let http = free_port();
    let url = format!("http://127.0.0.1:{http}");
    setup.flags = vec![format!("--listen-client-http-urls={url}")];
    let server = setup.start();
    put(server.url()).unwrap();
    let refused = put(&url).unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented, "{refused}");
    assert!(
        refused.message().contains("--listen-client-urls"),
        "{refused}"
    );
    for (port, status) in [(http, 200), (setup.port, 404)] {
        let page = http::get(port, "/health").unwrap();
        assert!(page.starts_with(&format!("HTTP/1.1 {status} ")), "{page}");
    }
}
