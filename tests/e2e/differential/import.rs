//! The import from etcd: a server that is restored from etcd's files gives etcd's own answers. `tests/interop/import` runs this with
//! etcd 3.4 to 3.7.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_etcd::pb::{authpb, mvccpb};
use flotilla_tests::process::{PATIENCE, Server, Setup, block_on};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio_stream::StreamExt;
use tonic::Request;

use super::calls::{Answer, Call, Clients, forgive_time};
use super::generate::{self, Known};
use super::{Plan, auth};
use crate::binary;

/// Sends a request that must succeed.
async fn ask(clients: &mut Clients, call: Call) -> Answer {
    let answer = clients.call(call.clone()).await;
    assert!(
        !matches!(answer, Answer::Refused(..)),
        "{call:?}: {answer:?}"
    );
    answer
}

/// Every user's password is its name.
async fn log_in(clients: &mut Clients, name: &str) {
    let (name, password) = (name.to_owned(), name.to_owned());
    clients.token = None;
    let (answer, token) = clients
        .log_in(pb::AuthenticateRequest { name, password })
        .await;
    clients.token = Some(token.unwrap_or_else(|| panic!("{answer:?}")));
}

fn put(key: &'static str, lease: i64) -> Call {
    Call::Put(pb::PutRequest {
        key: key.into(),
        // Longer than a page of etcd's file.
        value: key.repeat(5_000).into(),
        lease,
        ..Default::default()
    })
}

/// Writes a random history, of which at least the second half is not compacted, and enables authentication.
async fn fill(etcd: &mut Clients, plan: &Plan) -> Known {
    let mut known = Known {
        revision: 1,
        floor: -1,
        leases: Vec::new(),
    };
    let mut rng = SmallRng::seed_from_u64(plan.seed);
    for number in 0..plan.requests {
        let call = match number % 8 {
            _ if number == plan.requests / 2 => Call::Compact(pb::CompactionRequest {
                revision: known.revision / 2,
                physical: true,
            }),
            0 => generate::leases(&mut rng, &known),
            _ => generate::kv(&mut rng, &known),
        };
        if matches!(call, Call::Compact(_)) && number > plan.requests / 2 {
            continue;
        }
        let answer = etcd.call(call.clone()).await;
        let revision = answer.header().map_or(0, |header| header.revision);
        known.revision = known.revision.max(revision);
        match (call, answer) {
            (Call::Compact(request), Answer::Compact(_)) => known.floor = request.revision,
            (_, Answer::Grant(granted)) => known.leases.push(granted.id),
            _ => {}
        }
    }
    for name in ["root", "alice"].map(str::to_owned) {
        let user = pb::AuthUserAddRequest {
            name: name.clone(),
            password: name.clone(),
            ..Default::default()
        };
        ask(etcd, Call::UserAdd(user)).await;
        ask(
            etcd,
            Call::RoleAdd(pb::AuthRoleAddRequest { name: name.clone() }),
        )
        .await;
        let (user, role) = (name.clone(), name);
        ask(
            etcd,
            Call::GrantRole(pb::AuthUserGrantRoleRequest { user, role }),
        )
        .await;
    }
    let perm = Some(authpb::Permission {
        perm_type: authpb::permission::Type::Read.into(),
        key: "leased".into(),
        ..Default::default()
    });
    let name = "alice".to_owned();
    ask(
        etcd,
        Call::GrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm }),
    )
    .await;
    ask(etcd, Call::AuthEnable(pb::AuthEnableRequest {})).await;
    log_in(etcd, "root").await;
    ask(
        etcd,
        Call::Grant(pb::LeaseGrantRequest { id: 99, ttl: 3_600 }),
    )
    .await;
    known.revision = ask(etcd, put("leased", 99))
        .await
        .header()
        .unwrap()
        .revision;
    known.leases.push(99);
    known
}

fn signed<T>(clients: &Clients, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("token", clients.token.clone().unwrap());
    request
}

/// The events above the floor. Of several changes of a key in one revision, it keeps the last.
async fn events(clients: &Clients, known: &Known) -> Vec<mvccpb::Event> {
    let create = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: known.floor.max(0) + 1,
        prev_kv: true,
        ..Default::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let requests = tokio_stream::once(pb::WatchRequest { request_union });
    let requests = signed(clients, requests.chain(tokio_stream::pending()));
    let watch = pb::watch_client::WatchClient::new(clients.channel.clone());
    let mut watch = watch.max_decoding_message_size(usize::MAX);
    let mut responses = watch.watch(requests).await.unwrap().into_inner();
    let change = |event: &mvccpb::Event| {
        event
            .kv
            .as_ref()
            .map(|kv| (kv.mod_revision, kv.key.clone()))
            .unwrap()
    };
    let mut events = Vec::new();
    while events
        .last()
        .is_none_or(|last| change(last).0 < known.revision)
    {
        let response = tokio::time::timeout(PATIENCE, responses.message()).await;
        for event in response.unwrap().unwrap().unwrap().events {
            events.retain(|earlier| change(earlier) != change(&event));
            events.push(event);
        }
    }
    events
}

/// Reads every key at every revision, the leases, the users and the roles, and tries what others than root may do.
async fn answers(clients: &mut Clients, known: &Known) -> Vec<(Call, Answer)> {
    let range = |key: &'static str, range_end: &'static str, revision| {
        Call::Range(pb::RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            revision,
            ..Default::default()
        })
    };
    let revisions = known.floor.max(1) - 1..=known.revision + 1;
    let mut all: Vec<_> = revisions
        .map(|revision| range("\0", "\0", revision))
        .collect();
    let lease = |id: &i64| {
        Call::TimeToLive(pb::LeaseTimeToLiveRequest {
            id: *id,
            keys: true,
        })
    };
    all.extend(known.leases.iter().map(lease));
    all.extend([
        Call::Leases(pb::LeaseLeasesRequest {}),
        Call::UserList(pb::AuthUserListRequest {}),
        Call::RoleList(pb::AuthRoleListRequest {}),
        Call::UserGet(pb::AuthUserGetRequest {
            name: "alice".into(),
        }),
        Call::RoleGet(pb::AuthRoleGetRequest {
            role: "alice".into(),
        }),
    ]);
    let few = [range("leased", "", 0), range("a", "", 0)];
    let mut answers = Vec::new();
    for (user, calls) in [("", &few[..]), ("alice", &few), ("root", &all)] {
        clients.token = None;
        if !user.is_empty() {
            log_in(clients, user).await;
        }
        for call in calls {
            answers.push((call.clone(), clients.call(call.clone()).await));
        }
    }
    answers
}

async fn save(etcd: &Clients, file: &Path) {
    let mut client = pb::maintenance_client::MaintenanceClient::new(etcd.channel.clone());
    let parts = client.snapshot(signed(etcd, pb::SnapshotRequest {})).await;
    let (mut parts, mut bytes) = (parts.unwrap().into_inner(), Vec::new());
    while let Some(part) = parts.message().await.unwrap() {
        bytes.extend(part.blob);
    }
    fs::write(file, bytes).unwrap();
}

/// Runs `flotilla snapshot`, and checks its exit code and a part of its output.
#[track_caller]
fn snapshot(command: &str, file: &Path, flags: &[&str], code: i32, expected: &str) {
    let mut flotilla = Command::new(binary());
    let output = flotilla
        .args(["snapshot", command])
        .arg(file)
        .args(flags)
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        output.status.code() == Some(code) && text.contains(expected),
        "{}: {text}",
        output.status
    );
}

/// Checks that a restore fails, and leaves nothing in the directory that would hold the member's.
#[track_caller]
fn refused(file: &Path, flags: &[&str], code: i32, expected: &str) {
    let parent = tempfile::tempdir().unwrap();
    let data_dir = format!("--data-dir={}/data", parent.path().display());
    snapshot(
        "restore",
        file,
        &[&[&*data_dir], flags].concat(),
        code,
        expected,
    );
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
}

fn restored(file: &Path, data_dir: PathBuf, flags: &[&str]) -> Server {
    let flags = [&["--data-dir", data_dir.to_str().unwrap()], flags].concat();
    snapshot(
        "restore",
        file,
        &flags,
        0,
        "2 users, 2 roles, authentication enabled",
    );
    Setup::new(binary(), &data_dir).start()
}

#[test]
fn server_restored_from_etcds_snapshot_or_directory_answers_as_etcd_did() {
    let Some(plan) = Plan::of(|all| all / 25) else {
        return;
    };
    eprintln!(
        "reproduce with FLOTILLA_ETCD={} FLOTILLA_DIFF_SEED={}",
        plan.etcd, plan.seed
    );
    let [mut setup, _] = plan.setups(&auth::FLAGS.map(str::to_owned));
    setup
        .flags
        .extend(["--heartbeat-interval=10", "--election-timeout=100"].map(str::to_owned));
    let at = |name: &str| plan.dir.path().join(name);
    let (saved, database) = (at("etcd.db"), setup.data_dir.join("member/snap/db"));
    let mut etcd = setup.start();
    let (known, expected, history) = block_on(async {
        let mut clients = Clients::connect(&etcd, 0).await;
        let known = fill(&mut clients, &plan).await;
        let expected = answers(&mut clients, &known).await;
        let history = events(&clients, &known).await;
        save(&clients, &saved).await;
        (known, expected, history)
    });
    eprintln!(
        "revisions {} to {}, {} events",
        known.floor,
        known.revision,
        history.len()
    );
    refused(&database, &["--skip-hash-check"], 1, "the file is locked");
    etcd.terminate();
    etcd.wait_exit();

    for (file, name) in [(&saved, "from-snapshot"), (&database, "from-directory")] {
        snapshot(
            "status",
            file,
            &["--json"],
            0,
            &format!("\"revision\":{},", known.revision),
        );
        let server = restored(file, at(name), &[]);
        block_on(async {
            let mut clients = Clients::connect(&server, 0).await;
            let found = answers(&mut clients, &known).await;
            for ((call, etcd), (_, mut ours)) in expected.iter().zip(found) {
                forgive_time(etcd, &mut ours, &known.leases.iter().copied().collect());
                if let (Answer::TimeToLive(etcd), Answer::TimeToLive(ours)) = (etcd, &mut ours) {
                    // A lease starts again with its whole TTL, as after a restart of etcd.
                    ours.ttl = ours.ttl.min(etcd.ttl);
                }
                assert_eq!(*etcd, ours, "{name}: {call:?}");
            }
            assert!(events(&clients, &known).await == history, "{name}");
            // The lease deletes its key, in the revision after etcd's last.
            let revoked = ask(
                &mut clients,
                Call::Revoke(pb::LeaseRevokeRequest { id: 99 }),
            )
            .await;
            assert_eq!(revoked.header().unwrap().revision, known.revision + 1);
        });
    }

    let (mut bytes, bad) = (fs::read(&saved).unwrap(), at("bad.db"));
    fs::write(&bad, &bytes[..bytes.len() / 2]).unwrap();
    refused(&bad, &["--skip-hash-check"], 3, "the file is truncated");
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&bad, &bytes).unwrap();
    refused(&bad, &[], 3, "expected the SHA-256");
    snapshot("status", &bad, &[], 3, "expected the SHA-256");
    refused(&setup.data_dir, &[], 1, "member/snap/db");

    // A crash can leave the database behind its WAL; an older copy in its place does so for certain.
    fs::copy(&database, &bad).unwrap();
    refused(&bad, &[], 3, "does not end with a SHA-256");
    let etcd = setup.start();
    block_on(async {
        let mut clients = Clients::connect(&etcd, 0).await;
        log_in(&mut clients, "root").await;
        ask(&mut clients, put("later", 0)).await;
        // A single etcd before 3.5.5 can acknowledge a put before it writes its WAL (etcd-io/etcd#14370).
        ask(&mut clients, put("last", 0)).await;
    });
    etcd.kill_9();
    fs::copy(&bad, &database).unwrap();
    refused(&database, &[], 3, "may be a write that the database");
    restored(&database, at("forced"), &["--skip-hash-check"]);
}
