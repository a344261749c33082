//! Members of the newest release are replaced by this version, one after the other, while clients write. The release refuses a directory
//! that this version has opened.
//!
//! `FLOTILLA_OLD` names the binary of the release.

use std::fs;
use std::path::Path;
use std::thread;

use flotilla_effort::skip;
use flotilla_etcd::pb::etcdserverpb::kv_client::KvClient;
use flotilla_etcd::pb::etcdserverpb::{CompactionRequest, DeleteRangeRequest};
use flotilla_node::Level;
use flotilla_tests::cluster::{Client, Cluster, Load};
use flotilla_tests::process::{PATIENCE, READY, Setup, free_port};

use super::{CLIENTS, QUICK, outrun_the_log, settle};
use crate::binary;
use crate::ranged::splits::{outrun_the_log_of_b, pairs_of};
use crate::sql::client::Client as SqlClient;
use crate::{consul, ranged};

/// The program of a release.
fn release() -> Option<String> {
    let Ok(old) = std::env::var("FLOTILLA_OLD") else {
        skip("FLOTILLA_OLD names no binary of a release; `.ci/long release` builds it");
        return None;
    };
    assert!(Path::new(&old).is_file(), "FLOTILLA_OLD: there is no {old}");
    Some(old)
}

/// Downgrades are not supported, but only the format stops one.
#[test]
fn release_refuses_a_directory_that_this_version_has_opened() {
    let Some(old) = release() else { return };
    for first in [old.as_str(), binary()] {
        let dir = tempfile::tempdir().unwrap();
        let mut setup = Setup::new(first, &dir.path().join("data"));
        // Returns the value that the run before has written.
        let run = |setup: &Setup, round: usize| {
            let mut server = setup.start();
            let client = Client::new(server.url(), PATIENCE);
            let before = client.put("round", &round.to_string()).unwrap();
            if round == 0 {
                ranged::create_bank(&client, 1);
            }
            ranged::write_and_read_back(&[server.url().to_owned()], round);
            server.terminate();
            assert_eq!(server.wait_exit().code(), Some(0), "{server}");
            before
        };
        assert_eq!(run(&setup, 0), None);
        setup.program[0] = binary().to_owned();
        assert_eq!(run(&setup, 1).unwrap(), "0");

        setup.program[0].clone_from(&old);
        let mut refusing = setup.spawn();
        refusing.wait_for_line(&format!(
            "format version {}, but this version of flotilla reads up to",
            flotilla_node::FORMAT_VERSION
        ));
        assert!(!refusing.wait_exit().success(), "{refusing}");
        setup.program[0] = binary().to_owned();
        assert_eq!(run(&setup, 2).unwrap(), "1");
    }
}

/// The level of a cluster that has had Consul and ranged keyspaces since an early release, and has never finished an upgrade.
const LOW_LEVEL: Level = Level(4);

/// Rewrites the `PEERS` of a stopped member, because a new cluster records its version's level by itself.
fn record_low_level(data_dir: &Path) {
    let peers = fs::read_to_string(data_dir.join("PEERS")).unwrap();
    let is_kept = |line: &&str| !line.starts_with("level ") && !line.starts_with("crc32 ");
    let kept: Vec<_> = peers.lines().filter(is_kept).collect();
    let body = format!("{}\nlevel {:08x}\n", kept.join("\n"), LOW_LEVEL.0);
    let sealed = format!("{body}crc32 {:08x}\n", crc32fast::hash(body.as_bytes()));
    fs::write(data_dir.join("PEERS"), sealed).unwrap();
}

/// Three members of a release that shorten their logs early, and often compare the hashes of their states.
fn cluster_of(old: &str) -> Cluster {
    let more = "--snapshot-count 100 --corrupt-check-time 500ms --log-level debug".split(' ');
    Cluster::new(old, 3, &QUICK.into_iter().chain(more).collect::<Vec<_>>())
}

fn start_with(cluster: &mut Cluster, member: usize, program: &str) {
    program.clone_into(&mut cluster.setups[member].program[0]);
    cluster.spawn(member);
    cluster.server(member).wait_for_line(READY);
}

/// Waits until a member has received so many snapshots, and the leader has then found all states equal.
fn wait_for_snapshots(cluster: &Cluster, member: usize, count: usize) {
    cluster.wait("snapshots", || {
        let log = cluster.server(member).log();
        log.matches("receiving a snapshot from a member").count() >= count
    });
    cluster.wait_for_equal_state();
    let comparisons = || {
        let logs = cluster.logs().concat();
        assert!(!logs.contains("differs from the majority"), "{logs}");
        logs.matches("all members have the same state").count()
    };
    let (before, client) = (comparisons(), cluster.client(member));
    // The first of them may have begun earlier. A leader compares only after a write.
    cluster.wait("two comparisons", || {
        drop(client.put("compared", "x"));
        comparisons() >= before + 2
    });
}

/// Overwrites and deletes short and long values through `member` until the log has passed the third member. Compacts some of them.
fn churn_and_compact(cluster: &Cluster, member: usize) {
    thread::scope(|scope| {
        for writer in 0..32 {
            let client = cluster.client(member);
            scope.spawn(move || {
                for number in 0..250 {
                    let key = format!("churn/{writer}/{}", number % 7);
                    let value = number.to_string().repeat(1 + 500 * (number % 3));
                    let delete = async |channel| {
                        let request = DeleteRangeRequest {
                            key: key.clone().into(),
                            ..Default::default()
                        };
                        KvClient::new(channel).delete_range(request).await
                    };
                    cluster.wait("a write", || match number % 5 {
                        0 => client.run(delete).is_ok(),
                        _ => client.put(&key, &value).is_ok(),
                    });
                }
            });
        }
    });
    let client = cluster.client(member);
    let request = CompactionRequest {
        revision: client.put_at("churned", "x").unwrap().1 - 500,
        physical: true,
    };
    let compact = async |channel| KvClient::new(channel).compact(request).await;
    client.run(compact).unwrap();
}

/// The checked load of the next test needs the whole history, so compactions have a test of their own.
#[test]
fn members_of_both_versions_hash_alike_after_compactions_and_snapshots_in_both_directions() {
    let Some(old) = release() else { return };
    let mut cluster = cluster_of(&old);
    cluster.start_all();
    churn_and_compact(&cluster, 0);
    for (member, program) in [(0, binary()), (1, binary()), (2, old.as_str())] {
        cluster.stop(member);
        // The second member must not need a snapshot: its sender would keep the log for a minute, and the third would get none.
        let lags = member != 1;
        if lags {
            churn_and_compact(&cluster, (member + 1) % 3);
        }
        start_with(&mut cluster, member, program);
        wait_for_snapshots(&cluster, member, usize::from(lags));
    }
}

#[test]
fn members_of_a_release_are_upgraded_one_after_the_other_and_nothing_is_lost() {
    let Some(old) = release() else { return };
    let mut cluster = cluster_of(&old);
    let mut consul_ports = Vec::new();
    for setup in &mut cluster.setups {
        let (port, flags) = consul::served();
        setup.flags.extend(flags);
        consul_ports.push(port);
    }
    cluster.start_all();
    for member in 0..3 {
        cluster.stop(member);
        record_low_level(cluster.data_dir(member));
    }
    cluster.start_all();
    ranged::create_bank(&cluster.client(0), 4);
    let urls = cluster.urls();
    let use_other_kinds = |round| {
        consul::write_and_read_back(&consul_ports, round);
        ranged::write_and_read_back(&urls, round);
    };
    use_other_kinds(0);
    let load = Load::start(&cluster.urls(), CLIENTS);
    load.wait_for_writes(500);
    let lease = cluster.client(0).grant(600).unwrap();
    // The two other members run the other version, so the snapshots come from it.
    let restart_by_snapshots = |cluster: &mut Cluster, member: usize, program: &str| {
        cluster.stop(member);
        // The range comes first: it outruns its log narrowly, and needs the time for a compaction.
        outrun_the_log_of_b(cluster, 1);
        outrun_the_log(cluster, &load, 1);
        start_with(cluster, member, program);
        wait_for_snapshots(cluster, member, 2);
        assert_eq!(pairs_of(cluster, member), pairs_of(cluster, 1));
    };
    let levels = |cluster: &Cluster| [0, 1, 2].map(|at| consul::level_of(cluster.data_dir(at)));
    assert_eq!(levels(&cluster), [LOW_LEVEL; 3]);
    for member in 0..3 {
        if member == 2 {
            restart_by_snapshots(&mut cluster, member, &old);
        }
        if member == 0 {
            restart_by_snapshots(&mut cluster, member, binary());
        } else {
            cluster.stop(member);
            // Some of what it missed comes from members of the other version.
            load.wait_for_writes(100);
            start_with(&mut cluster, member, binary());
        }
        if member == 0 {
            // The release has adopted the floor from the hello, and accepts what needed higher levels than it had recorded.
            assert_eq!(levels(&cluster), [LOW_LEVEL, Level::FLOOR, Level::FLOOR]);
            let mut sql = SqlClient::connect(cluster.setups[0].port);
            sql.run("CREATE ROLE reader");
            sql.run("CREATE TABLE t (id int PRIMARY KEY, bits bit(2))");
            sql.run("INSERT INTO t SELECT i, B'10' FROM generate_series(1, 2000) i");
        }
        use_other_kinds(member + 1);
        // Each of them answers, forwards, and leads in its turn.
        for each in 0..3 {
            let client = cluster.client(each);
            client.put("upgraded", &member.to_string()).unwrap();
            assert_eq!(client.keep_alive(lease).unwrap(), 600);
            assert_eq!(client.members().unwrap().len(), 3);
            let mut sql = SqlClient::connect(cluster.setups[each].port);
            let counted = "SELECT count(*) FROM t, pg_roles WHERE rolname = 'reader'";
            assert_eq!(sql.value(counted), "2000");
            let leader = cluster.leader();
            let to = cluster.id(each);
            cluster.client(leader).move_leader(to).unwrap();
            load.wait_for_writes(100);
            let status = client.status().unwrap();
            assert_eq!(status.errors, Vec::<String>::new());
        }
    }
    for log in cluster.logs() {
        assert!(!log.contains("refused a member"), "{log}");
    }
    settle(&cluster, load);
}

#[test]
fn library_uses_its_entries_at_once_beside_a_release_that_has_recorded_no_level() {
    let Some(old) = release() else { return };
    // The proxies of `Cluster` serve only its own processes.
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::new(&old, &dir.path().join("server"));
    let [theirs, ours] =
        [setup.peer_port, free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    // In its first run, the server would record its level as soon as it has a peer.
    setup.start().kill_9();
    let server = setup.start();
    assert_eq!(consul::level_of(&setup.data_dir), Level(0));
    Client::new(server.url(), PATIENCE)
        .member_add(&ours, true)
        .unwrap();
    let options = flotilla::Db::options().listen(&ours).join(&theirs);
    let db = options.open(dir.path().join("library")).unwrap();
    let write = |txn: &mut flotilla::Txn| {
        txn.range(..).for_each(drop);
        (0..300).for_each(|number| _ = txn.put(number.to_string(), [7; 20_000]));
        Ok(())
    };
    db.update(write).unwrap();
    db.transact(write).unwrap();
    let value = Client::new(server.url(), PATIENCE).get("299", false);
    assert_eq!(value.unwrap().unwrap().len(), 20_000);
}
