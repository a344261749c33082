//! Change feeds through the client, JSON, the command line and the library.

use std::time::Duration;

use flotilla::{Db, Spread};
use flotilla_client::{Client, ErrorKind, Options, Watch, pb};
use flotilla_etcd::pb::authpb::{Permission, permission::Type};
use flotilla_etcd::pb::etcdserverpb::{self as etcd, auth_client::AuthClient};
use flotilla_ranges::pb::ranged_client::RangedClient;
use flotilla_tests::process::{PATIENCE, block_on};
use pb::operation::Op;
use serde_json::json;

use super::client::{HASHED, start};
use super::fleet::{Fleet, flotilla};
use super::{KEYSPACE, asked, put, reason};
use crate::gateway::http::{Exchange, post};

fn request(start: &'static str, end: &'static str, from: u64) -> pb::WatchRequest {
    pb::WatchRequest {
        keyspace: KEYSPACE.to_owned(),
        start: start.into(),
        end: end.into(),
        from,
    }
}

/// The timestamps and keys of the next transactions.
async fn take(watch: &mut Watch, count: usize) -> Vec<(u64, String)> {
    let (mut all, mut idle) = (Vec::new(), 0);
    while all.len() < count {
        let response = watch.next().await.unwrap();
        idle += u64::from(response.transactions.is_empty());
        assert!(idle < PATIENCE.as_secs(), "only {all:?}");
        for transaction in response.transactions {
            let keys = transaction.changes.iter().flat_map(|one| one.key.to_vec());
            let keys = String::from_utf8(keys.collect()).unwrap();
            all.push((transaction.timestamp, keys));
        }
    }
    all
}

/// The kind of the error that ends a feed.
async fn end_of(watch: &mut Watch) -> ErrorKind {
    for _ in 0..PATIENCE.as_secs() {
        if let Err(error) = watch.next().await {
            return error.kind();
        }
    }
    panic!("the feed does not end");
}

#[test]
fn feed_survives_a_split_and_the_kill_of_its_member() {
    let mut fleet = Fleet::start(3);
    fleet.ranges(0, "create bank --split m").with(0, "bank");
    let mut urls = fleet.cluster.urls();
    urls.reverse();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let client = runtime.block_on(async { Client::new(&urls, Options::default()).unwrap() });
    let write = |keys: [&str; 2]| {
        let done = runtime.block_on(client.execute(asked(keys.map(|key| put(key, 1)))));
        (done.unwrap().timestamp, keys.concat())
    };
    write(["b", "x"]);
    let mut watch = runtime.block_on(client.watch(request("", "", 0))).unwrap();
    let mut written = vec![write(["a", "z"])];
    fleet.ranges(0, "split bank c").with(0, "");
    written.push(write(["a", "d"]));
    assert_eq!(runtime.block_on(take(&mut watch, 2)), written);
    fleet.cluster.kill(2);
    written.push(write(["d", "z"]));
    assert_eq!(runtime.block_on(take(&mut watch, 1)), written[2..]);

    let line = format!(
        "watch -k bank --from {} --count 3 --json --endpoint",
        written[1].0
    );
    let printed = flotilla(&line, &urls[1]).with(0, "watching from timestamp");
    let lines = [(1, false, "a"), (1, true, "d"), (2, false, "d")].map(|(at, last, key)| {
        let at = written[at].0;
        format!(r#"{{"timestamp":"{at}","last":{last},"event":"put","key":"{key}","value":"1"}}"#)
    });
    assert!(printed.starts_with(&lines.join("\n")), "{printed}");
}

#[test]
fn server_sends_fragments_and_progress_and_says_why_a_feed_ends() {
    block_on(async {
        let (_dir, mut server, client) = start().await;
        let large = "x".repeat(360_000);
        let puts = ["a", "b", "g", "n"].map(|key| put(key, &large));
        let first = client.execute(asked(puts)).await.unwrap().timestamp;
        let delete = |key: &'static str| Op::Delete(pb::Delete { key: key.into() });
        let second = client.execute(asked([delete("a"), delete("aa"), delete("n")]));
        let second = second.await.unwrap().timestamp;

        let mut raw = RangedClient::new(server.channel().await);
        let mut stream = raw
            .watch(request("", "", first))
            .await
            .unwrap()
            .into_inner();
        let response = stream.message().await.unwrap().unwrap();
        assert!(response.fragment && response.next == first);
        let mut watch = client.watch(request("", "", first)).await.unwrap();
        let expected = [(first, "abgn".to_owned()), (second, "an".to_owned())];
        assert_eq!(take(&mut watch, 2).await, expected);

        let body =
            json!({"keyspace": KEYSPACE, "end": "Yg==", "from": second.to_string()}).to_string();
        let length = format!("Content-Length: {}", body.len());
        let mut lines = Exchange::begin(&server, "POST", "/v1/ranged/watch", &[&length]);
        lines.raw(&body);
        lines.head();
        let changes = json!([{"key": "YQ==", "deleted": true}]);
        let expected = json!([{"timestamp": second.to_string(), "changes": changes}]);
        let (line, idle) = (lines.line().unwrap(), lines.line().unwrap());
        assert_eq!(line["result"]["transactions"], expected);
        assert!(idle["result"]["next"].as_str() > line["result"]["next"].as_str());
        for (body, expected) in [
            (json!({"keyspace": KEYSPACE, "from": "1"}), "HISTORY"),
            (
                json!({"keyspace": KEYSPACE, "from": u64::MAX.to_string()}),
                "INVALID",
            ),
            (
                json!({"keyspace": KEYSPACE, "start": "Yg==", "end": "YQ=="}),
                "INVALID",
            ),
            (json!({"keyspace": HASHED, "start": "YQ=="}), "INVALID"),
            (json!({"keyspace": "nil"}), "NO_KEYSPACE"),
        ] {
            let (_, refused) = post(&server, "/v1/ranged/watch", &body.to_string());
            assert_eq!(refused["reason"], expected, "{body}: {refused}");
        }

        // A keyspace of the same name is another one.
        let (keyspace, name) = (KEYSPACE.to_owned(), KEYSPACE.to_owned());
        let change = Some(pb::change_request::Change::Drop(name.clone()));
        client
            .change(pb::ChangeRequest { keyspace, change })
            .await
            .unwrap();
        client
            .create(pb::CreateRequest {
                name,
                ..Default::default()
            })
            .await
            .unwrap();
        assert_eq!(end_of(&mut watch).await, ErrorKind::NoKeyspace);
        assert_eq!(end_of(&mut watch).await, ErrorKind::History);
        let last = std::iter::from_fn(|| lines.line()).last().unwrap();
        assert_eq!(last["error"]["reason"], "NO_KEYSPACE", "{last}");

        let mut stream = raw.watch(request("", "", 0)).await.unwrap().into_inner();
        stream.message().await.unwrap();
        server.terminate();
        let status = loop {
            if let Err(status) = stream.message().await {
                break status;
            }
        };
        assert_eq!(reason(&status), "NO_LEADER", "{status}");
        drop((lines, stream, raw, watch, client));
        tokio::task::spawn_blocking(move || assert!(server.wait_exit().success()))
            .await
            .unwrap();
    });
}

#[test]
fn feed_needs_the_permission_to_read_for_as_long_as_it_runs() {
    block_on(async {
        let (_dir, server, client) = start().await;
        let mut anonymous = client.watch(request("", "", 0)).await.unwrap();
        let mut auth = AuthClient::new(server.channel().await);
        let text = |text: &str| text.to_owned();
        for user in ["root", "ann"] {
            let (name, password, role) = (text(user), text(user), text(user));
            let add = etcd::AuthUserAddRequest {
                name,
                password,
                ..Default::default()
            };
            auth.user_add(add).await.unwrap();
            auth.role_add(etcd::AuthRoleAddRequest { name: text(user) })
                .await
                .unwrap();
            let user = text(user);
            auth.user_grant_role(etcd::AuthUserGrantRoleRequest { user, role })
                .await
                .unwrap();
        }
        let perm = Some(Permission {
            perm_type: Type::Read.into(),
            key: "@bank/a".into(),
            range_end: "@bank/b".into(),
        });
        let grant = etcd::AuthRoleGrantPermissionRequest {
            name: text("ann"),
            perm,
        };
        auth.role_grant_permission(grant).await.unwrap();
        auth.auth_enable(etcd::AuthEnableRequest {}).await.unwrap();
        let mut tokens = Vec::new();
        for user in ["root", "ann"] {
            let (name, password) = (text(user), text(user));
            let login = auth.authenticate(etcd::AuthenticateRequest { name, password });
            tokens.push(login.await.unwrap().into_inner().token);
        }
        assert_eq!(end_of(&mut anonymous).await, ErrorKind::Denied);

        client.set_token(&tokens[1]).unwrap();
        let wider = client.watch(request("a", "c", 0)).await;
        assert_eq!(wider.unwrap_err().kind(), ErrorKind::Denied);
        let mut watch = client.watch(request("a", "b", 0)).await.unwrap();
        let mut revoke = tonic::Request::new(etcd::AuthRoleDeleteRequest { role: text("ann") });
        revoke
            .metadata_mut()
            .insert("token", tokens[0].parse().unwrap());
        auth.role_delete(revoke).await.unwrap();
        client.set_token(&tokens[0]).unwrap();
        let secret = client
            .execute(asked([put("a", 1)]))
            .await
            .unwrap()
            .timestamp;
        let error = loop {
            match watch.next().await {
                Ok(response) => assert!(response.next <= secret, "{response:?}"),
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), ErrorKind::Denied);
        // The next call resumes with root's token.
        assert_eq!(take(&mut watch, 1).await, [(secret, text("a"))]);
    });
}

#[test]
fn library_resumes_a_feed_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let db = Db::open(dir.path()).unwrap();
        let bank = db.ranged(KEYSPACE, Spread::Hashed(4)).unwrap();
        (db, bank)
    };
    let write = |bank: &flotilla::Ranged, value: &str| {
        let mut txn = bank.begin().unwrap();
        for key in ["a", "b", "c", "d"] {
            txn.put(key, value);
        }
        txn.commit().unwrap()
    };
    let (db, bank) = open();
    let mut watch = bank.watch(..).unwrap();
    let first = write(&bank, &"x".repeat(360_000));
    let mut changes = watch.next().unwrap().unwrap();
    changes.changes.sort();
    let keys: Vec<_> = changes.changes.iter().map(|(key, _)| key).collect();
    assert!(changes.timestamp == first && keys == ["a", "b", "c", "d"]);
    assert!(watch.next_within(Duration::from_millis(1)).is_none());
    let (position, second) = (watch.resume_from(), write(&bank, "2"));
    db.close().unwrap();

    // The old watch does not keep the directory open.
    let (_db, bank) = open();
    assert!(watch.next().is_none());
    let mut watch = bank.watch_from(.., position).unwrap();
    assert_eq!(watch.next().unwrap().unwrap().timestamp, second);
    let expired = bank.watch_from(.., 1).unwrap_err();
    assert_eq!(expired.kind(), flotilla::ErrorKind::Compacted);
}
