//! Queries that wait for a change. Time is the runtime's own, and stands still while there is work.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::{JoinHandle, yield_now};
use tokio::time::Instant;

use super::{Client, Reply};

fn ask(client: &Arc<Client>, path: String) -> JoinHandle<Reply> {
    let client = Arc::clone(client);
    tokio::spawn(async move { client.get(&path).await })
}

/// Waits until so many queries wait.
async fn parked(client: &Client, many: usize) {
    while client.server.waiting.load(Ordering::Relaxed) != many {
        yield_now().await;
    }
    // They look once more after they have registered.
    for _ in 0..10 {
        yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn list_of_a_large_folder_waits_for_a_change_of_any_key_in_it() {
    let client = Arc::new(Client::new().await);
    for n in 0..40 {
        client.put(&format!("/v1/kv/a/big/{n:02}"), "1").await;
    }
    let path = "/v1/kv/a/?keys&separator=/";
    let index = client.get(path).await.index();
    client.put("/v1/kv/b", "1").await;
    let names = ask(&client, format!("{path}&index={index}"));
    parked(&client, 1).await;
    client.put("/v1/kv/b", "2").await;
    parked(&client, 1).await;
    client.put("/v1/kv/a/big/39", "2").await;
    let begun = Instant::now();
    let names = names.await.unwrap();
    assert_eq!(begun.elapsed(), Duration::ZERO);
    assert_eq!(names.text(), r#"["a/big/"]"#);
    assert_eq!(names.index(), client.get("/v1/kv/a/big/39").await.index());
}

#[tokio::test(start_paused = true)]
async fn query_waits_for_a_change_of_its_own_subject() {
    let client = Arc::new(Client::new().await);
    client.put("/v1/kv/a/1", "1").await;
    let index = client.get("/v1/kv/a/1").await.index();
    let begun = Instant::now();
    let key = ask(&client, format!("/v1/kv/a/1?index={index}"));
    let tree = ask(&client, format!("/v1/kv/a/?recurse&index={index}"));
    parked(&client, 2).await;
    client.put("/v1/kv/b", "1").await;
    client.put("/v1/kv/a/1", "1").await;
    parked(&client, 2).await;
    client.put("/v1/kv/a/2", "2").await;
    let tree = tree.await.unwrap();
    assert_eq!(tree.json().as_array().unwrap().len(), 2);
    assert!(tree.index() > index);
    parked(&client, 1).await;
    client.put("/v1/kv/a/1", "3").await;
    let key = key.await.unwrap();
    assert_eq!(key.json()[0]["Value"], "Mw==");
    assert_eq!(begun.elapsed(), Duration::ZERO);
    parked(&client, 0).await;
}

#[tokio::test(start_paused = true)]
async fn absent_key_is_waited_for_and_its_removal_is_told() {
    let client = Arc::new(Client::new().await);
    let index = client.get("/v1/kv/a").await.index();
    let comes = ask(&client, format!("/v1/kv/a?index={index}"));
    parked(&client, 1).await;
    client.put("/v1/kv/a", "1").await;
    let comes = comes.await.unwrap();
    assert_eq!(comes.status, 200);
    let goes = ask(&client, format!("/v1/kv/a?index={}", comes.index()));
    parked(&client, 1).await;
    client.delete("/v1/kv/a").await;
    let goes = goes.await.unwrap();
    assert_eq!(goes.status, 404);
    assert!(goes.index() > comes.index());
}

#[tokio::test(start_paused = true)]
async fn query_without_a_change_ends_with_the_present_state() {
    let client = Arc::new(Client::new().await);
    client.put("/v1/kv/a", "1").await;
    let index = client.get("/v1/kv/a").await.index();
    for (wait, seconds) in [
        ("&wait=16000ms", 16),
        ("", 300),
        ("&wait=1h", 600),
        ("&wait=0", 300),
    ] {
        let begun = Instant::now();
        let reply = client.get(&format!("/v1/kv/a?index={index}{wait}")).await;
        assert_eq!((reply.status, reply.index()), (200, index));
        let (least, took) = (Duration::from_secs(seconds), begun.elapsed());
        assert!(
            took >= least && took <= least + least / 16 + Duration::from_millis(2),
            "{took:?}"
        );
    }
    // Neither has something to wait for.
    let begun = Instant::now();
    client.get("/v1/kv/a?index=0&wait=5s").await;
    client
        .get(&format!("/v1/kv/a?index={}", index + 1_000))
        .await;
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn equal_queries_share_one_body() {
    let client = Arc::new(Client::new().await);
    let index = client.get("/v1/session/list").await.index();
    let asked: Vec<_> = (0..100)
        .map(|n| {
            ask(
                &client,
                format!("/v1/session/list?index={index}&wait={}s", 60 + n),
            )
        })
        .collect();
    parked(&client, 100).await;
    client.put("/v1/session/create", "").await;
    let mut bodies = Vec::new();
    for asked in asked {
        bodies.push(asked.await.unwrap().body);
    }
    let first = bodies[0].clone();
    assert!(first.len() > 2);
    assert!(bodies.iter().all(|body| body.as_ptr() == first.as_ptr()));
}

#[tokio::test(start_paused = true)]
async fn clients_that_hang_up_are_forgotten() {
    let client = Arc::new(Client::new().await);
    let index = client.get("/v1/kv/a").await.index();
    let asked = ask(&client, format!("/v1/kv/a?index={index}"));
    parked(&client, 1).await;
    asked.abort();
    assert!(asked.await.unwrap_err().is_cancelled());
    assert_eq!(client.server.waiting.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn too_many_queries_are_refused() {
    let mut agent = crate::Agent::default();
    agent.limits.waiting_max = 1;
    let client = Arc::new(Client::of(agent).await);
    let index = client.get("/v1/kv/a").await.index();
    let path = format!("/v1/kv/a?index={index}");
    let first = ask(&client, path.clone());
    parked(&client, 1).await;
    assert_eq!(client.get(&path).await.status, 429);
    client.put("/v1/kv/a", "1").await;
    assert_eq!(first.await.unwrap().status, 200);
}

/// A lock may pass to somebody else soon, so its holder hears of it. Others go on with what this member has.
#[tokio::test(start_paused = true)]
async fn queries_that_need_a_leader_end_ten_seconds_after_it() {
    let client = Arc::new(Client::new().await);
    let index = client.get("/v1/kv/a").await.index();
    let fresh = ask(&client, format!("/v1/kv/a?consistent&index={index}"));
    let stale = ask(&client, format!("/v1/kv/a?stale&index={index}"));
    parked(&client, 2).await;
    let begun = Instant::now();
    client.member.lose_leader(true);
    let fresh = fresh.await.unwrap();
    assert_eq!((fresh.status, fresh.text()), (500, "No cluster leader"));
    let took = begun.elapsed().as_secs();
    assert!((9..=12).contains(&took), "{took}");
    assert_eq!(client.server.waiting.load(Ordering::Relaxed), 1);
    client.member.lose_leader(false);
    client.put("/v1/kv/a", "1").await;
    assert_eq!(stale.await.unwrap().status, 200);
}

#[tokio::test(start_paused = true)]
async fn all_queries_are_answered_at_a_stop_and_connections_end() {
    let client = Arc::new(Client::new().await);
    let index = client.get("/v1/kv/a").await.index();
    let path = format!("/v1/kv/a?index={index}");
    let asked: Vec<_> = (0..3).map(|_| ask(&client, path.clone())).collect();
    parked(&client, 3).await;
    client.server.datacenters[0].keyspace.changes().close();
    for asked in asked {
        let reply = asked.await.unwrap();
        assert_eq!((reply.status, reply.header("connection")), (404, "close"));
    }
    assert_eq!(client.get(&path).await.header("connection"), "close");
}
