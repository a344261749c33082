//! Several members in one process: data that all have, members that go and come back, and what is refused.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use flotilla::{Db, ErrorKind, Keep};

use super::{all, child_dir, run_limited, until};

fn free_url() -> String {
    let free = TcpListener::bind("127.0.0.1:0").unwrap();
    format!("http://{}", free.local_addr().unwrap())
}

/// Members, each with its URL.
pub(super) fn members(dir: &Path, count: usize) -> Vec<(Db, String)> {
    let first = Db::open(dir.join("0")).unwrap();
    first.put("before", "1").unwrap();
    let at = first.cluster().listen("http://127.0.0.1:0").unwrap();
    let mut all = vec![(first, at.clone())];
    for n in 1..count {
        let url = free_url();
        let added = all[0].0.cluster().add(&url).unwrap();
        assert_eq!(added.peer_urls[0], url);
        let options = Db::options().listen(&url).join(&at);
        let db = options.open(dir.join(n.to_string())).unwrap();
        assert_eq!(db.cluster().id(), added.id);
        all.push((db, url));
    }
    all
}

#[test]
fn all_members_have_the_data_and_two_of_three_go_on() {
    // This test waits for timeouts of the product in real time.
    if flotilla_effort::effort() < flotilla_effort::Effort::Ci {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut all_three = members(dir.path(), 3);
    let expected = |value: &str| [("before".to_owned(), value.to_owned())];
    for (n, (db, _)) in all_three.iter().enumerate() {
        let value = format!("by {n}");
        db.put("before", &value).unwrap();
        for (other, _) in &all_three {
            assert_eq!(
                all(other),
                expected(&value),
                "reads see writes that returned"
            );
        }
        let lease = db.lease(Duration::from_secs(60)).unwrap();
        lease.renew().unwrap();
        assert!(lease.left().unwrap().unwrap() > Duration::from_secs(50));
        lease.revoke().unwrap();
        assert_eq!(db.cluster().members().len(), 3);
    }
    let staging = all_three[1].0.keyspace("staging").unwrap();
    staging.put("a", "1").unwrap();
    drop(staging);
    let votes = |db: &Db| {
        db.cluster()
            .members()
            .iter()
            .all(|member| !member.name.is_empty())
    };
    until("all have told their names", || votes(&all_three[0].0));
    let names = |db: &Db| -> Vec<_> {
        let members = db.cluster().members();
        members.into_iter().map(|member| member.name).collect()
    };
    let named = names(&all_three[0].0);

    let (first, url) = all_three.remove(0);
    first.close().unwrap();
    let (second, third) = (&all_three[0].0, &all_three[1].0);
    let mut tried = 0;
    // An election is under way at most.
    until("the two go on", || {
        tried += 1;
        second.put("before", format!("{tried}")).is_ok()
    });
    assert_eq!(all(third), expected(&tried.to_string()));

    let refused = Db::open(dir.path().join("0")).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid);
    assert!(refused.to_string().contains("Options::listen"), "{refused}");
    let first = Db::options()
        .listen(&url)
        .open(dir.path().join("0"))
        .unwrap();
    assert_eq!(all(&first), expected(&tried.to_string()));
    assert_eq!(
        first
            .keyspace("staging")
            .unwrap()
            .get("a")
            .unwrap()
            .as_deref(),
        Some(&b"1"[..])
    );

    assert_eq!(names(&first), named, "a member keeps its name");
    let gone = first.cluster().id();
    second.cluster().remove(gone).unwrap();
    until("a member that was removed stops", || {
        first
            .put("before", "x")
            .is_err_and(|error| error.kind() == ErrorKind::Failed)
    });
    assert_eq!(second.cluster().members().len(), 2);
}

#[test]
fn learner_has_the_data_and_is_not_needed() {
    let dir = tempfile::tempdir().unwrap();
    let one = members(dir.path(), 1);
    let (first, at) = &one[0];
    let url = free_url();
    let learner = first.cluster().add_learner(&url).unwrap();
    assert!(learner.is_learner);
    first.put("a", "1").unwrap();
    let options = Db::options().listen(&url).join(at);
    let second = options.open(dir.path().join("1")).unwrap();
    assert_eq!(second.get("a").unwrap().as_deref(), Some(&b"1"[..]));
    second.close().unwrap();
    first.put("a", "2").unwrap();

    let second = Db::options()
        .listen(&url)
        .open(dir.path().join("1"))
        .unwrap();
    first.cluster().promote(learner.id).unwrap();
    assert!(
        first
            .cluster()
            .members()
            .iter()
            .all(|member| !member.is_learner)
    );
    assert_eq!(second.get("a").unwrap().as_deref(), Some(&b"2"[..]));
}

#[test]
fn member_that_does_not_lead_removes_no_history() {
    let dir = tempfile::tempdir().unwrap();
    let options = Db::options().history(Keep::All);
    let leader = options.open(dir.path().join("0")).unwrap();
    let at = leader.cluster().listen("http://127.0.0.1:0").unwrap();
    let url = free_url();
    // It never leads.
    leader.cluster().add_learner(&url).unwrap();
    let options = Db::options().history(Keep::Revisions(1));
    let options = options.listen(&url).join(at);
    let other = options.open(dir.path().join("1")).unwrap();
    super::history::fill(&leader, 1_100);
    for value in ["1", "2", "3"] {
        other.put("a", value).unwrap();
    }
    assert_eq!(leader.stats().unwrap().compacted, 0);
}

#[test]
fn member_that_joins_keeps_no_history_by_default() {
    let dir = tempfile::tempdir().unwrap();
    let leader = Db::open(dir.path().join("0")).unwrap();
    let (at, url) = (leader.cluster().listen("http://127.0.0.1:0"), free_url());
    leader.cluster().add_learner(&url).unwrap();
    let options = Db::options().listen(&url).join(at.unwrap());
    let _joined = options.open(dir.path().join("1")).unwrap();
    for name in ["0", "1"] {
        let setting = std::fs::read_to_string(dir.path().join(name).join("HISTORY")).unwrap();
        assert!(setting.contains("bytes 0\n"), "{setting}");
    }
}

#[test]
fn cluster_calls_that_cannot_work_say_what_is_missing() {
    // This test waits for timeouts of the product in real time.
    if flotilla_effort::effort() < flotilla_effort::Effort::Ci {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path().join("0")).unwrap();
    let refused = |error: flotilla::Error, expected: &str| {
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    };
    let cluster = db.cluster();
    refused(
        cluster.add("http://127.0.0.1:1").unwrap_err(),
        "`Cluster::listen` first",
    );
    refused(
        cluster.listen("127.0.0.1:0").unwrap_err(),
        "must be http or https",
    );
    refused(
        cluster.listen("https://127.0.0.1:0").unwrap_err(),
        "certificates",
    );
    let at = cluster.listen("http://127.0.0.1:0").unwrap();
    refused(cluster.listen("http://127.0.0.1:0").unwrap_err(), "already");
    refused(cluster.add(&at).unwrap_err(), "already");
    refused(cluster.remove(1).unwrap_err(), "not found");
    let alone = Db::options().join(&at).open(dir.path().join("1"));
    refused(alone.unwrap_err(), "`Options::listen`");
    for text in ["10.0.0.2:2380", "http://10.0.0.2:2380/", "http://10.0.0.2"] {
        refused(cluster.add(text).unwrap_err(), "is not a valid peer URL");
    }
    let anywhere = Db::options()
        .listen("http://0.0.0.0:0")
        .open(dir.path().join("2"));
    refused(anywhere.unwrap_err(), "wildcard address");
    // One with data of its own would count a majority by itself.
    Db::open(dir.path().join("3")).unwrap().close().unwrap();
    let own = Db::options().listen(free_url()).join(&at);
    refused(
        own.open(dir.path().join("3")).unwrap_err(),
        "a standalone database",
    );
    let taken = Db::options().listen(&at).open(dir.path().join("4"));
    assert_eq!(taken.unwrap_err().kind(), ErrorKind::InUse);
    // Nobody has told the cluster of it.
    let stranger = Db::options().listen(free_url()).join(&at);
    refused(
        stranger.open(dir.path().join("1")).unwrap_err(),
        "add it first",
    );
    db.put("a", "1").unwrap();
}

#[test]
fn member_without_a_descriptor_for_its_socket_can_listen_later() {
    if let Some(dir) = child_dir() {
        let db = Db::open(dir).unwrap();
        let taken: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
        let error = db.cluster().listen("http://127.0.0.1:0").unwrap_err();
        drop(taken);
        assert_eq!(error.kind(), ErrorKind::Failed, "{error}");
        assert!(error.to_string().contains("open files"), "{error}");
        let url = db.cluster().listen("http://127.0.0.1:0").unwrap();
        assert_eq!(db.cluster().members()[0].peer_urls, [url]);
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let test = "clusters::member_without_a_descriptor_for_its_socket_can_listen_later";
    run_limited("ulimit -n 256", test, dir.path());
}
