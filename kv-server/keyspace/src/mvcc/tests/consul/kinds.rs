//! What a keyspace of Consul's kind shares with one of etcd's, and what it does not.

use std::io::Cursor;

use flotilla_machine::SnapshotState;
use raft_log::SnapshotRef;

use super::*;
use crate::consul::{Follower, News};
use crate::mvcc::{BackupReader, BackupSource, RestoreChange, check_txn};
use flotilla_proto::command::{AuthCommand, CheckState, RegisterKeyspace, SetAlarm};
use flotilla_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};

/// Lets a rig take over the state of another one.
pub(super) fn install(from: &Rig, to: &mut Rig, number: u64) {
    let mut content = Vec::new();
    from.machine.cut().write(&mut content).unwrap();
    let applied = from.machine.applied();
    let snapshot = SnapshotRef {
        index: applied.index,
        term: applied.term,
        number,
        content_len: content.len() as u64,
        content_crc: 0,
        membership: Bytes::new(),
    };
    let content = Box::new(Cursor::new(content));
    to.machine.begin_install(&snapshot, content).unwrap();
    while !to.machine.install_step().unwrap() {}
}

fn alarm(action: AlarmAction) -> Op {
    let request = AlarmRequest {
        action: action.into(),
        member_id: 7,
        alarm: AlarmType::Nospace.into(),
    };
    Op::SetAlarm(SetAlarm {
        request: Some(request),
        automatic: false,
    })
}

#[test]
fn each_kind_takes_its_own_commands_beside_the_shared_ones() {
    let mut consul = Rig::consul();
    let mut etcd = Rig::new();
    let txn = TxnRequest::default();
    assert_eq!(check_txn(&txn, 1), Ok(()));
    for op in [
        put("a", "1"),
        delete("a", ""),
        Op::Txn(txn),
        compact(1),
        Op::Auth(AuthCommand::default()),
        Op::RegisterKeyspace(RegisterKeyspace::default()),
    ] {
        let refused = consul.one(op);
        assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
    }
    let refused = etcd.one(list([set("a", "1")]));
    assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
    for rig in [&mut consul, &mut etcd] {
        rig.one(grant(7)).unwrap();
        rig.one(alarm(AlarmAction::Activate)).unwrap();
        rig.one(Op::CheckState(CheckState {})).unwrap();
        let member = PublishMember::default();
        rig.one(Op::PublishMember(member)).unwrap();
    }
    assert_eq!(consul.store.revision(), 1);
}

#[test]
fn keyspace_does_not_open_as_one_of_another_kind() {
    let mut rig = Rig::consul();
    rig.done([set("a", "1")]);
    let sinks = || Sinks {
        events: Arc::<Heard>::default(),
        leases: Arc::new(NoLessor),
    };
    let opened = KvStateMachine::open(
        KeyspaceKind::Etcd,
        rig.engine,
        KvOptions::default(),
        sinks(),
    );
    assert!(opened.unwrap_err().to_string().contains("different kind"));
    let mut rig = Rig::new();
    rig.one(put("a", "1")).unwrap();
    let (kind, options) = (KeyspaceKind::Consul, KvOptions::default());
    let opened = KvStateMachine::open(kind, rig.engine, options, sinks());
    assert!(opened.unwrap_err().to_string().contains("different kind"));
}

#[test]
fn no_history_is_written() {
    let mut rig = Rig::consul();
    rig.done([set("a", "1")]);
    let bytes = rig.store.bytes();
    for value in ["2", "3", "4"] {
        rig.done([set("a", value)]);
    }
    assert_eq!(rig.store.bytes(), bytes);
    assert!(rig.heard.0.lock().unwrap().is_empty());
    rig.done([key(KeyVerb::Delete, "a")]);
    assert_eq!(rig.store.bytes(), 0);
}

#[test]
fn full_quota_refuses_what_grows_while_ends_and_health_go_on() {
    let mut rig = Rig::consul();
    rig.done([node("n"), check("n", "up", "", PASSING), set("a", "12")]);
    let held = Session {
        lock_delay: 1_000_000_000,
        ..session("s", "n")
    };
    rig.done([Do::CreateSession(held), by(KeyVerb::Lock, "l", "s")]);
    rig.one(alarm(AlarmAction::Activate)).unwrap();
    for grows in [
        set("b", "1"),
        set("a", "123"),
        by(KeyVerb::Lock, "m", "s"),
        node("m"),
        service("n", "w", "w", &[]),
        check("n", "new", "", PASSING),
        Do::CreateSession(session("t", "n")),
        document_op(Verb::Set, Kind::Event, "e", "1", ""),
    ] {
        let what = format!("{grows:?}");
        assert_eq!(rig.one(list([grows])), Err(Error::NoSpace), "{what}");
    }
    let revision = rig.store.revision();
    rig.done([set("a", "21"), by(KeyVerb::Lock, "l", "s")]);
    rig.done([check("n", "up", "", CRITICAL), key(KeyVerb::Delete, "a")]);
    rig.done([Do::DestroySession("s".to_owned())]);
    assert_eq!(rig.store.revision(), revision + 3);
    rig.one(alarm(AlarmAction::Deactivate)).unwrap();
    rig.done([set("b", "1")]);
}

fn next(follower: &mut Follower) -> News {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(follower.next())
}

#[test]
fn installed_snapshot_takes_everything_and_wakes_everybody() {
    let mut rig = Rig::consul();
    let bound = Session {
        ttl_nanos: 1,
        ..session("s", "n")
    };
    rig.done([
        node("n"),
        Do::CreateSession(bound),
        by(KeyVerb::Lock, "a", "s"),
    ]);
    rig.done([set("b", "1"), key(KeyVerb::Delete, "b")]);
    let mut taken = Rig::consul();
    taken.done([set("x", "gone")]);
    let mut follower = taken.store.changes().follow();
    install(&rig, &mut taken, 1);
    let News::Changes(news) = next(&mut follower) else {
        panic!("no changes");
    };
    assert_eq!((news.len(), news[0].index), (1, 3));
    assert!(news[0].concerns(&Subject::Sessions));
    assert_eq!(taken.store.state_hash(), rig.store.state_hash());
    assert_eq!(taken.tree(""), rig.tree(""));
    assert_eq!(taken.get("x").index, 3, "the last removal");
    assert_eq!(taken.store.bytes(), rig.store.bytes());
    let leases = taken.store.leases();
    taken.expire(&[leases[0].id]);
    assert_eq!(taken.get("a").entries[0].1.session, "");

    let mut etcd = Rig::new();
    let applied = rig.machine.applied();
    let snapshot = SnapshotRef {
        index: applied.index,
        term: applied.term,
        number: 2,
        content_len: 0,
        content_crc: 0,
        membership: Bytes::new(),
    };
    let mut content = Vec::new();
    rig.machine.cut().write(&mut content).unwrap();
    let begun = (etcd.machine).begin_install(&snapshot, Box::new(Cursor::new(content)));
    assert!(format!("{:?}", begun.unwrap_err()).contains("different kind"));
}

#[test]
fn backup_can_be_restored_by_other_members() {
    let mut rig = Rig::consul();
    rig.done([node("n"), set("a", "1"), set("b", "1")]);
    rig.done([key(KeyVerb::Delete, "b")]);
    let source = BackupSource {
        cluster: 1,
        member: 2,
    };
    let mut file = Vec::new();
    let backup = rig.store.backup().unwrap();
    let length = backup.content_len().unwrap();
    backup.write(source, length, &mut file).unwrap();
    let membership = Membership {
        voters: vec![NodeId(9)],
        ..Membership::default()
    };
    let change = RestoreChange {
        membership,
        bump_revision: 0,
        mark_compacted: false,
    };
    let mut content = Vec::new();
    let reader = BackupReader::open(Box::new(Cursor::new(file))).unwrap();
    reader.write_restored(&change, &mut content).unwrap();
    let applied = rig.machine.applied();
    let snapshot = SnapshotRef {
        index: applied.index,
        term: applied.term,
        number: 1,
        content_len: content.len() as u64,
        content_crc: 0,
        membership: Bytes::new(),
    };
    let mut taken = Rig::consul();
    let content = Box::new(Cursor::new(content));
    taken.machine.begin_install(&snapshot, content).unwrap();
    while !taken.machine.install_step().unwrap() {}
    assert_eq!(taken.tree(""), rig.tree(""));
    assert!(taken.store.catalog().node("n").is_some());
}

/// What is read ahead of a batch changes nothing.
#[test]
fn keys_that_are_read_ahead_are_the_ones_that_are_changed() {
    let states = [false, true].map(|are_slow| {
        let mut rig = Rig::consul();
        rig.done([set("a", "1"), set("b", "1")]);
        let readers = KeyReaders::start("ahead").unwrap();
        if are_slow {
            readers.slow_down();
            rig.machine.read_keys_with(Arc::new(readers));
        }
        let ops = [set("a", "2"), at(KeyVerb::Cas, "b", 2)];
        let ops = ops.map(|op| list([op, key(KeyVerb::GetTree, "")]));
        (rig.apply(&ops), rig.store.state_hash())
    });
    assert_eq!(states[0], states[1]);
}
