//! A member under the CORRUPT alarm serves no data through any interface.

use std::net::UdpSocket;

use flotilla::{Db, ErrorKind};
use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_tests::cluster::Client;
use flotilla_tests::process::PATIENCE;
use pb::alarm_request::AlarmAction::{self, Activate, Deactivate};

use super::keyspaces::Mixed;
use super::{alarm, client_of};

fn set_alarm(client: &Client, action: AlarmAction) {
    let member = client.status().unwrap().header.unwrap().member_id;
    alarm(client, action, member, pb::AlarmType::Corrupt);
}

/// The response code of a DNS query for `consul.service.consul`.
fn response_code(port: u16) -> u8 {
    let query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x06consul\x07service\x06consul\0\0\x01\0\x01";
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.send_to(query, ("127.0.0.1", port)).unwrap();
    let mut response = [0; 512];
    socket.recv(&mut response).unwrap();
    response[3] & 0xf
}

#[test]
fn member_under_the_alarm_refuses_consul_dns_and_ranges_until_it_is_cleared() {
    const SERVFAIL: u8 = 2;
    let mixed = Mixed::start();
    let client = client_of(&mixed.server);
    let requests = [
        ("PUT /v1/kv/a", "1"),
        ("GET /v1/kv/a", ""),
        ("GET /v1/kv/a?stale", ""),
        ("GET /v1/catalog/nodes?stale", ""),
        ("GET /v1/health/service/consul?cached", ""),
        ("GET /v1/agent/services", ""),
        ("PUT /v1/agent/service/register", r#"{"Name": "web"}"#),
        ("PUT /v1/txn", r#"[{"KV": {"Verb": "get", "Key": "a"}}]"#),
        ("GET /v1/snapshot", ""),
        ("DELETE /v1/kv/a", ""),
    ];
    let url = mixed.server.url();
    let read_ranged = [
        "txn",
        "-k",
        "bank",
        "get a",
        "--timeout=1",
        "--endpoint",
        url,
    ];

    set_alarm(&client, Activate);
    for (request, body) in requests {
        let response = mixed.ask(request, body);
        assert_eq!(response.status, 500, "{request}");
        assert!(response.text().contains("damaged"), "{request}");
    }
    for request in ["GET /v1/status/leader", "GET /v1/snapshot?stale"] {
        assert_eq!(mixed.ask(request, "").status, 200, "{request}");
    }
    assert_eq!(response_code(mixed.dns), SERVFAIL);
    let refused = mixed.run(&read_ranged);
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(error.contains("CORRUPT"), "{refused:?}");

    set_alarm(&client, Deactivate);
    for (request, body) in requests {
        assert_eq!(mixed.ask(request, body).status, 200, "{request}");
    }
    assert_ne!(response_code(mixed.dns), SERVFAIL);
    mixed.fine(&["txn", "-k", "bank", "get a", "--endpoint", url]);
}

#[test]
fn library_under_the_alarm_refuses_reads_deletions_and_watches_until_it_is_cleared() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let mut watch = db.watch(..).unwrap();
    let revision = db.put("a", "1").unwrap();
    let server = db.serve("127.0.0.1:0").unwrap();
    let client = Client::new(&format!("http://{}", server.address()), PATIENCE);

    set_alarm(&client, Activate);
    let results = [
        db.get("a").map(drop),
        db.range(..).next().unwrap().map(drop),
        db.at(revision).map(drop),
        db.history(.., 1).next().unwrap().map(drop),
        db.watch(..).map(drop),
        watch.next().unwrap().map(drop),
        db.backup(Vec::new()).map(drop),
        db.put("b", "2").map(drop),
        db.delete("a").map(drop),
    ];
    for (call, result) in results.into_iter().enumerate() {
        let kind = result.map_err(|error| error.kind());
        assert_eq!(kind, Err(ErrorKind::Damaged), "call {call}");
    }
    assert!(watch.next().is_none());

    // A program that starts under the alarm can still open a port to clear it.
    let server = db.serve("127.0.0.1:0").unwrap();
    let client = Client::new(&format!("http://{}", server.address()), PATIENCE);
    set_alarm(&client, Deactivate);
    assert!(db.get("a").unwrap().is_some());
}
