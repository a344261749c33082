//! `flotilla-client` against one member: the view of a transaction, its conflicts, and lost answers.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_client::{Bytes, Client, Error, ErrorKind, Options, Result, Txn, pb};
use flotilla_etcd::pb::etcdserverpb::{self as etcd, auth_client::AuthClient};
use flotilla_tests::process::{PATIENCE, Server, Setup, free_port};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::relay::Relay;
use super::{KEYSPACE, asked, decimal, put};
use crate::binary;

pub(super) const HASHED: &str = "hashed";
const OPTIONS: Options = Options {
    timeout: PATIENCE,
    patience: PATIENCE,
    tries: 32,
};

/// A member with an ordered keyspace and a hashed one, of three ranges each.
pub(super) async fn start() -> (TempDir, Server, Client) {
    let dir = tempfile::tempdir().unwrap();
    let server = Setup::new(binary(), &dir.path().join("data")).start();
    let client = Client::new([server.url()], OPTIONS).unwrap();
    for (name, split_keys) in [
        (KEYSPACE, vec!["f".into(), "m".into()]),
        (HASHED, Vec::new()),
    ] {
        let request = pb::CreateRequest {
            name: name.to_owned(),
            hashed: name == HASHED,
            ranges: 3,
            split_keys,
            ..pb::CreateRequest::default()
        };
        client.create(request).await.unwrap();
    }
    (dir, server, client)
}

async fn increment(txn: Txn) -> Result<()> {
    let (first, last) = tokio::try_join!(txn.get("a"), txn.get("z"))?;
    assert_eq!(first, last, "reads at the same time see one moment");
    let next = (decimal(first.as_deref()) + 1).to_string();
    txn.put("a", &next);
    txn.put("z", &next);
    Ok(())
}

async fn count(client: &Client) -> u64 {
    decimal(client.begin(KEYSPACE).get("a").await.unwrap().as_deref())
}

async fn pages(txn: &Txn, start: Bytes, end: &[u8], limit: u32) -> Vec<(Bytes, Bytes)> {
    let (mut all, mut next) = (Vec::new(), Some(start));
    while let Some(start) = next {
        let page = txn.scan(start, end, limit).await.unwrap();
        assert!(limit == 0 || page.pairs.len() <= limit as usize);
        all.extend(page.pairs);
        next = page.next;
    }
    all
}

#[tokio::test]
async fn random_transactions_see_what_a_map_has() {
    let (_dir, _server, client) = start().await;
    let mut random = StdRng::seed_from_u64(crate::seed());
    for keyspace in [KEYSPACE, HASHED] {
        let mut map = BTreeMap::<Bytes, Bytes>::new();
        for round in 0..12 {
            let (txn, mut saved) = (client.begin(keyspace), Vec::new());
            for step in 0..30 {
                let [key, end] =
                    [(); 2].map(|()| Bytes::from(vec![random.random_range(b'a'..=b't')]));
                let limit = random.random_range(0..5);
                match random.random_range(0..10) {
                    0..3 => {
                        let value = Bytes::from(format!("{round}.{step}"));
                        txn.put(&key, &value);
                        map.insert(key, value);
                    }
                    3 | 4 => {
                        txn.delete(&key);
                        map.remove(&key);
                    }
                    5 => saved.push((txn.savepoint(), map.clone())),
                    6 if !saved.is_empty() => {
                        let at = random.random_range(0..saved.len());
                        txn.roll_back_to(saved[at].0).unwrap();
                        map = saved[at].1.clone();
                        for (ended, _) in saved.drain(at + 1..) {
                            txn.roll_back_to(ended).unwrap_err();
                        }
                    }
                    7 | 8 if keyspace == KEYSPACE => {
                        let within = map
                            .clone()
                            .into_iter()
                            .filter(|(one, _)| (&key..&end).contains(&one));
                        let within: Vec<_> = within.collect();
                        assert_eq!(pages(&txn, key, &end, limit).await, within);
                    }
                    _ => {
                        let keys = [key, end];
                        assert_eq!(
                            txn.get_many(&keys).await.unwrap(),
                            keys.map(|key| map.get(&key).cloned())
                        );
                    }
                }
            }
            let mut seen = pages(&txn, Bytes::new(), b"", round % 4).await;
            txn.commit().await.unwrap();
            let stored = client.begin(keyspace).range("", "").await.unwrap();
            assert_eq!(seen, stored, "own writes lie in the member's order");
            seen.sort();
            assert_eq!(seen, Vec::from_iter(map.clone()));
        }
    }
}

#[tokio::test]
async fn commit_conflicts_with_changes_of_its_reads_and_no_others() {
    let (_dir, _server, client) = start().await;
    client
        .execute(asked([put("c", 0), put("g", 0), put("i", 0)]))
        .await
        .unwrap();
    // Behind the page, only written, in the page, absent, in an interval without an end, new in the page.
    for (changed, conflicts) in [
        ("j", false),
        ("n", false),
        ("g", true),
        ("a", true),
        ("y", true),
        ("d", true),
    ] {
        let txn = client.begin(KEYSPACE);
        let before = txn.savepoint();
        let read = txn.get("a").await.unwrap();
        assert_eq!(txn.scan("b", "l", 2).await.unwrap().next.unwrap(), "i");
        txn.range("x", "").await.unwrap();
        txn.roll_back_to(before).unwrap();
        txn.put("n", changed);
        client.execute(asked([put(changed, 1)])).await.unwrap();
        assert_eq!(txn.get("a").await.unwrap(), read);
        let past = client.begin_at(KEYSPACE, txn.timestamp().await.unwrap());
        assert_eq!(past.get("a").await.unwrap(), read);
        let refused = txn.commit().await.err().map(|error| error.kind());
        assert_eq!(
            refused,
            conflicts.then_some(ErrorKind::Conflict),
            "{changed}"
        );
    }
}

#[tokio::test]
async fn run_begins_again_after_conflicts_up_to_its_bound() {
    let (_dir, server, client) = start().await;
    let mut tasks = JoinSet::new();
    for client in vec![client.clone(); 12] {
        tasks.spawn(async move { client.run(KEYSPACE, increment).await.unwrap() });
    }
    assert!(
        tasks
            .join_all()
            .await
            .iter()
            .all(|done| done.affected.len() == 2)
    );
    assert_eq!(count(&client).await, 12);

    let client = &Client::new(
        [server.url()],
        Options {
            tries: 3,
            ..OPTIONS
        },
    )
    .unwrap();
    let overtaken = client.run(KEYSPACE, |txn| async move {
        increment(txn).await?;
        client.run(KEYSPACE, increment).await
    });
    assert_eq!(overtaken.await.unwrap_err().kind(), ErrorKind::Conflict);
    let given_up = client.run(KEYSPACE, |txn| async move {
        increment(txn).await?;
        Err::<(), _>(Error::other("no money"))
    });
    assert_eq!(given_up.await.unwrap_err().to_string(), "no money");
    assert_eq!(count(client).await, 12 + 3);
}

/// Increments through a relay that is cut once the commit has taken effect, without its answer.
async fn increment_unheard(client: &Client, relay: &Relay, direct: &Client) -> Result<()> {
    let before = count(direct).await;
    let run = client.run(KEYSPACE, |txn| async move {
        increment(txn).await?;
        relay.lose_answers();
        Ok(())
    });
    let cut = timeout(PATIENCE, async {
        while count(direct).await == before {
            sleep(Duration::from_millis(10)).await;
        }
        relay.cut();
    });
    let (done, cut) = tokio::join!(run, cut);
    cut.unwrap();
    done.map(drop)
}

#[tokio::test]
async fn commit_whose_answer_is_lost_takes_effect_once() {
    let (_dir, server, direct) = start().await;
    let relay = Relay::to(server.url()).await;
    let client = Client::new([relay.url.as_str(), server.url()], OPTIONS).unwrap();
    increment_unheard(&client, &relay, &direct).await.unwrap();
    assert_eq!(count(&direct).await, 1);

    // Later copies find nobody, which says nothing about the first.
    let (relay, patience) = (Relay::to(server.url()).await, Duration::from_millis(500));
    let client = Client::new(
        [&relay.url],
        Options {
            patience,
            ..OPTIONS
        },
    )
    .unwrap();
    let error = increment_unheard(&client, &relay, &direct)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::OutcomeUnknown, "{error}");
    let error = client
        .resend(error.unsettled().unwrap().clone())
        .await
        .unwrap_err();
    assert!(!error.is_retryable(), "{error}");
    assert!(
        direct
            .resend(error.unsettled().unwrap().clone())
            .await
            .unwrap()
            .replayed
    );
    assert_eq!(count(&direct).await, 2);
}

#[tokio::test]
async fn refusals_have_their_kinds() {
    let (_dir, server, client) = start().await;
    for urls in [&[][..], &["localhost:1"], &["https://localhost:1"]] {
        assert_eq!(
            Client::new(urls, OPTIONS).unwrap_err().kind(),
            ErrorKind::Invalid
        );
    }
    let (closed, patience) = (format!("http://127.0.0.1:{}", free_port()), Duration::ZERO);
    let nobody = Client::new(
        [closed],
        Options {
            patience,
            ..OPTIONS
        },
    )
    .unwrap();
    let write = |bytes| pb::ExecuteRequest {
        since: 1,
        ..asked([put("a", "x".repeat(bytes))])
    };
    for (error, kind) in [
        (nobody.execute(write(1)).await.err(), ErrorKind::Unavailable),
        (
            client.execute(write(3 << 19)).await.err(),
            ErrorKind::TooLarge,
        ),
        (
            client.execute(write(8 << 20)).await.err(),
            ErrorKind::TooLarge,
        ),
        (client.resend(write(1)).await.err(), ErrorKind::Invalid),
        (
            client.begin("other").get("a").await.err(),
            ErrorKind::NoKeyspace,
        ),
        (
            client.begin(HASHED).range("a", "b").await.err(),
            ErrorKind::Invalid,
        ),
    ] {
        assert_eq!(error.as_ref().map(Error::kind), Some(kind), "{error:?}");
    }

    let root = || "root".to_owned();
    let mut auth = AuthClient::new(server.channel().await);
    auth.user_add(etcd::AuthUserAddRequest {
        name: root(),
        password: root(),
        ..Default::default()
    })
    .await
    .unwrap();
    auth.user_grant_role(etcd::AuthUserGrantRoleRequest {
        user: root(),
        role: root(),
    })
    .await
    .unwrap();
    auth.auth_enable(etcd::AuthEnableRequest {}).await.unwrap();
    let login = auth.authenticate(etcd::AuthenticateRequest {
        name: root(),
        password: root(),
    });
    let token = login.await.unwrap().into_inner().token;
    for next in ["wrong.1", &token] {
        let error = client.run(KEYSPACE, increment).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        client.set_token(next).unwrap();
    }
    client.run(KEYSPACE, increment).await.unwrap();
}

#[tokio::test]
async fn connection_that_dies_silently_is_replaced() {
    let (_dir, server, _) = start().await;
    let member = server.url().trim_start_matches("http://").to_owned();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        // The first connection stays open and gets no response.
        let _dead = listener.accept().await.unwrap();
        while let Ok((mut client, _)) = listener.accept().await {
            let mut member = tokio::net::TcpStream::connect(&member).await.unwrap();
            drop(tokio::io::copy_bidirectional(&mut client, &mut member).await);
        }
    });
    let options = Options {
        timeout: Duration::from_secs(2),
        ..OPTIONS
    };
    let client = Client::new([url], options).unwrap();
    client.list(pb::ListRequest::default()).await.unwrap();
}
