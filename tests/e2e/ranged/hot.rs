//! The clients of a hot key take turns, through any member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flotilla_client::{Client, ErrorKind, Options, Result, Txn, pb};
use flotilla_tests::process::{PATIENCE, block_on};
use tokio::task::JoinSet;

use super::client::{HASHED, start};
use super::fleet::Fleet;
use super::{KEYSPACE, decimal};

const CLIENTS: u64 = 16;
const COMMITS: u64 = 25;

fn connect(url: &str) -> Client {
    let options = Options {
        timeout: PATIENCE,
        ..Options::default()
    };
    Client::new([url], options).unwrap()
}

async fn increment(txn: &Txn) -> Result<()> {
    let count = decimal(txn.get("hot").await?.as_deref());
    txn.put("hot", (count + 1).to_string());
    Ok(())
}

/// Lets 16 clients increment one key, and checks their tries. Half of them read other keys first.
async fn contend(urls: &[String], keyspace: &'static str) {
    let (tries, mut tasks) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
    for (number, url) in (0..CLIENTS).zip(urls.iter().cycle()) {
        let (client, tries) = (connect(url), Arc::clone(&tries));
        tasks.spawn(async move {
            for _ in 0..COMMITS {
                let done = client.run(keyspace, |txn| {
                    tries.fetch_add(1, Ordering::Relaxed);
                    async move {
                        if number % 2 == 1 {
                            txn.get("cold").await?;
                        }
                        if number % 4 == 1 && keyspace != HASHED {
                            txn.range("x", "").await?;
                        }
                        increment(&txn).await
                    }
                });
                done.await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    let count = connect(&urls[0]).begin(keyspace).get("hot").await.unwrap();
    assert_eq!(decimal(count.as_deref()), CLIENTS * COMMITS);
    let per_commit = tries.load(Ordering::Relaxed) as f64 / (CLIENTS * COMMITS) as f64;
    eprintln!("{} members: {per_commit} tries per commit", urls.len());
    assert!(per_commit <= 1.5, "{per_commit} tries per commit");
}

/// Makes the key hot for a client.
async fn heat(client: &Client) {
    let [first, second] = [(); 2].map(|()| client.begin(KEYSPACE));
    increment(&first).await.unwrap();
    increment(&second).await.unwrap();
    first.commit().await.unwrap();
    assert_eq!(
        second.commit().await.unwrap_err().kind(),
        ErrorKind::Conflict
    );
}

#[tokio::test]
async fn hot_counter_needs_about_one_try_on_one_member() {
    let (_dir, server, _client) = start().await;
    for keyspace in [KEYSPACE, HASHED] {
        contend(&[server.url().to_owned()], keyspace).await;
    }
}

#[test]
fn hot_counter_needs_about_one_try_on_three_members() {
    let fleet = Fleet::start(3);
    let urls = fleet.cluster.urls();
    block_on(async {
        let request = pb::CreateRequest {
            name: KEYSPACE.to_owned(),
            ..pb::CreateRequest::default()
        };
        connect(&urls[0]).create(request).await.unwrap();
        contend(&urls, KEYSPACE).await;
    });
}

#[tokio::test]
async fn transaction_moves_to_its_turn_only_if_its_earlier_reads_hold() {
    let (_dir, server, client) = start().await;
    let other = &connect(server.url());
    for (changed, pins, moves) in [
        ("b", false, true),
        ("a", false, false),
        ("y", false, false),
        ("b", true, false),
    ] {
        heat(&client).await;
        let done = client.run(KEYSPACE, |txn| async move {
            txn.get("a").await?;
            txn.range("x", "").await?;
            if pins {
                txn.timestamp().await?;
            }
            let change = other.begin(KEYSPACE);
            change.put(changed, "new");
            change.put("hot", "1000");
            let at = change.commit().await?.timestamp;
            Ok((at, txn.get("hot").await?))
        });
        let done = done.await.unwrap();
        let (changed_at, hot) = done.value;
        assert_eq!(hot.unwrap() == "1000", moves, "{changed}");
        assert_eq!(done.timestamp > changed_at, moves, "{changed}");
    }
}

#[tokio::test]
async fn turn_of_a_stalled_transaction_expires_and_its_commit_conflicts() {
    let (_dir, _server, client) = start().await;
    heat(&client).await;
    let (client, mut tries) = (&client, 0);
    let done = client.run(KEYSPACE, |txn| {
        tries += 1;
        async move {
            increment(&txn).await?;
            if tries == 1 {
                let inner = client.run(KEYSPACE, |txn| async move { increment(&txn).await });
                inner.await?;
            }
            Ok(())
        }
    });
    done.await.unwrap();
    let count = client.begin(KEYSPACE).get("hot").await.unwrap();
    assert_eq!((tries, decimal(count.as_deref())), (2, 3));
}
