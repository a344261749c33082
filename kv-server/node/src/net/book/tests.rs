use std::sync::{Arc, Mutex};

use multiraft::transport::{ClusterView, ListedMember};
use raft_log::vfs::sim::{CrashKind, Fault};
use raft_log::vfs::{RealFs, SimFs};

use super::*;
use crate::net::join::Joining;
use flotilla_keyspace::mvcc::MemberTable;
use flotilla_local::membership::bootstrap::GroupBootstrap;
use flotilla_local::membership::initial::InitialMember;
use flotilla_local::membership::levels::LevelError;
use flotilla_local::membership::roster::{Member, Roster};
use flotilla_machine::Membership;
use flotilla_proto::command::KeyspaceKind;
use raft_log::{GroupId, Index};

fn member(id: u64, name: &str, urls: &[&str]) -> InitialMember {
    InitialMember {
        id: NodeId(id),
        name: name.to_owned(),
        peer_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
    }
}

#[test]
fn book_remembers_with_what_groups_begin() {
    let dir = tempfile::tempdir().unwrap();
    let vfs: SharedVfs = Arc::new(RealFs::default());
    let book = PeerBook::create(&vfs, dir.path(), &[member(7, "a", &[])]).unwrap();
    let of = |ids: &[u64]| Membership::of_voters(ids.iter().copied().map(NodeId));
    let [one, other] = [of(&[7]), of(&[7, 8])].map(|first| GroupBootstrap {
        creation: 5,
        first,
        kind: KeyspaceKind::Etcd,
    });
    let other = GroupBootstrap {
        first: Membership {
            learners: vec![NodeId(9)],
            ..other.first
        },
        kind: KeyspaceKind::Consul,
        ..other
    };
    book.note_groups([(GroupId(2), Some(one.clone()))]).unwrap();
    book.note_groups([(GroupId(3), Some(other.clone()))])
        .unwrap();
    // Members that are kept later leave them as they are.
    book.admit(NodeId(7), StoreId(80), Some(0)).unwrap();
    let again = PeerBook::open(&vfs, dir.path()).unwrap().unwrap();
    assert_eq!(again.beginning(GroupId(2)), Some(one));
    assert_eq!(again.beginning(GroupId(3)), Some(other.clone()));
    assert_eq!(again.beginning(GroupId(4)), None);
    // One that is recovered decides alone; what its groups hold does not change.
    let seven = member(7, "a", &[]);
    PeerBook::keep_alone(&vfs, dir.path(), &seven, (1, Index(9))).unwrap();
    let alone = PeerBook::open(&vfs, dir.path()).unwrap().unwrap();
    let first = of(&[7]);
    let expected = GroupBootstrap { first, ..other };
    assert_eq!(alone.beginning(GroupId(3)), Some(expected));
}

#[test]
fn book_remembers_members_and_the_first_disk_of_each() {
    let dir = tempfile::tempdir().unwrap();
    let vfs: SharedVfs = Arc::new(RealFs::default());
    assert!(PeerBook::open(&vfs, dir.path()).unwrap().is_none());
    let members = [
        member(7, "a name", &["http://a:1", "http://b:1"]),
        member(8, "", &["http://c:1"]),
    ];
    let book = PeerBook::create(&vfs, dir.path(), &members).unwrap();
    book.admit(NodeId(8), StoreId(80), Some(0)).unwrap();
    book.admit(NodeId(8), StoreId(80), None).unwrap();
    for book in [book, PeerBook::open(&vfs, dir.path()).unwrap().unwrap()] {
        let seven = book.get(NodeId(7)).unwrap();
        assert_eq!(seven.name, "a name");
        assert_eq!(seven.peer_urls, ["http://a:1", "http://b:1"]);
        assert_eq!(book.get(NodeId(8)).unwrap().peer_urls, ["http://c:1"]);
        let refused = book.admit(NodeId(8), StoreId(81), Some(9)).unwrap_err();
        assert!(refused.contains("remove the member and add it again"));
        assert!(book.admit(NodeId(8), StoreId(80), Some(0)).is_ok());
    }
}

#[test]
fn book_remembers_the_newest_log_of_each_member_and_refuses_older_ones() {
    let dir = tempfile::tempdir().unwrap();
    let vfs: SharedVfs = Arc::new(RealFs::default());
    let members = [member(7, "", &["http://a:1"]), member(8, "", &[])];
    let book = PeerBook::create(&vfs, dir.path(), &members).unwrap();
    let open = || PeerBook::open(&vfs, dir.path()).unwrap().unwrap();
    let comes = |book: &PeerBook, number| book.admit(NodeId(7), StoreId(70), number);
    // Repaired twice, and started again in between.
    for number in [0, 1, 1, 3] {
        comes(&book, Some(number)).unwrap();
        comes(&open(), Some(number)).unwrap();
        comes(&open(), None).unwrap();
    }
    for book in [book, open()] {
        for older in [0, 1, 2] {
            let refused = comes(&book, Some(older)).unwrap_err();
            assert!(
                refused.contains("an old copy") && refused.contains("add it again"),
                "{refused}"
            );
        }
        // A version that does not tell is not judged, and nothing is forgotten for it.
        comes(&book, None).unwrap();
        assert!(comes(&book, Some(2)).is_err());
        let roster = Roster {
            members: vec![Member {
                id: NodeId(7),
                peer_urls: vec!["http://moved:1".to_owned()],
                ..Member::default()
            }],
            ..Roster::default()
        };
        book.keep(&roster).unwrap();
        assert_eq!(open().get(NodeId(7)).unwrap().incarnation, 3);
    }
}

/// Nobody is admitted whose log is not noted, and a crash in the middle leaves what was known or what was seen.
#[test]
fn log_that_is_seen_is_noted_before_its_member_is_admitted() {
    let members = [member(7, "one", &["http://a:1"])];
    let dir = Path::new("data");
    let mut outcomes = [0, 0];
    for (at, kind) in (0..).flat_map(|at| [(at, CrashKind::Power), (at, CrashKind::Process)]) {
        let fs = SimFs::new(at);
        let vfs: SharedVfs = Arc::new(fs.clone());
        vfs.create_dir_all(dir).unwrap();
        let book = PeerBook::create(&vfs, dir, &members).unwrap();
        book.admit(NodeId(7), StoreId(70), Some(1)).unwrap();
        fs.fail_after(at);
        let admitted = book.admit(NodeId(7), StoreId(70), Some(2)).is_ok();
        fs.crash(kind);
        let book = PeerBook::open(&vfs, dir).unwrap().unwrap();
        let known = book.get(NodeId(7)).unwrap().incarnation;
        assert!(known == 2 || (known == 1 && !admitted), "{known} at {at}");
        outcomes[usize::from(known == 2)] += 1;
        assert_eq!(
            book.admit(NodeId(7), StoreId(70), Some(1)).is_ok(),
            known == 1
        );
        if admitted && kind == CrashKind::Process {
            break;
        }
    }
    assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}

/// A full disk is temporary. After a failed sync the content of the disk is unknown.
#[test]
fn book_that_cannot_be_written_stays_as_it_was_and_a_failed_sync_is_told_of() {
    let fs = SimFs::new(1);
    let vfs = fs.shared();
    let book = PeerBook::create(&vfs, Path::new(""), &[member(7, "a", &[])]).unwrap();
    let told = Arc::new(Mutex::new(Vec::new()));
    let observer = Arc::clone(&told);
    book.on_failed_sync(Box::new(move |reason| {
        observer.lock().unwrap().push(reason)
    }));
    let comes = || book.admit(NodeId(7), StoreId(70), Some(1));
    fs.set_capacity(Some(0));
    assert!(comes().unwrap_err().contains("cannot record"));
    assert_eq!(book.get(NodeId(7)).unwrap().store, None);
    assert!(told.lock().unwrap().is_empty());
    fs.set_capacity(None);
    for (fault, times) in [(Fault::Sync, 1), (Fault::SyncDir, 2)] {
        fs.fail_next(fault);
        assert!(comes().is_err());
        assert_eq!(told.lock().unwrap().len(), times);
    }
    assert!(told.lock().unwrap()[0].contains("cannot sync PEERS"));
    comes().unwrap();
}

#[test]
fn failed_record_of_a_departure_is_reported_and_leaves_the_old_book_or_the_new_one() {
    let (dir, departing) = (Path::new(""), Some(NodeId(8)));
    let members = [member(7, "a", &[]), member(8, "b", &[])];
    for (old, new) in [(None, departing), (departing, None)] {
        for fault in [Fault::Write, Fault::Sync, Fault::SyncDir] {
            let fs = SimFs::new(1);
            let book = PeerBook::create(&fs.shared(), dir, &members).unwrap();
            book.note_departing(old).unwrap();
            let stops = Arc::new(Mutex::new(0));
            let observer = Arc::clone(&stops);
            book.on_failed_sync(Box::new(move |_| *observer.lock().unwrap() += 1));

            fs.fail_next(fault);
            let error = book.note_departing(new).unwrap_err();
            assert!(error.to_string().contains("PEERS"), "{error}");
            assert_eq!(book.departing(), old);
            // After a failed sync the content of the disk is unknown, so the member stops.
            assert_eq!(*stops.lock().unwrap(), i32::from(fault != Fault::Write));
            assert_eq!(book.check_synced().is_ok(), fault == Fault::Write);
            for kind in [CrashKind::Process, CrashKind::Power] {
                let crashed = fs.fork(1);
                crashed.crash(kind);
                let found = PeerBook::open(&crashed.shared(), dir).unwrap().unwrap();
                assert_eq!(found.ids(), [NodeId(7), NodeId(8)]);
                // Only the sync of the directory comes after the rename.
                assert!(found.departing() == old || fault == Fault::SyncDir);
            }
            book.note_departing(new).unwrap();
            assert_eq!(book.departing(), new);
        }
    }
}

#[test]
fn book_of_a_member_that_joined_knows_with_what_its_group_begins_and_follows_the_members() {
    let dir = tempfile::tempdir().unwrap();
    let vfs: SharedVfs = Arc::new(RealFs::default());
    let listed = |id: u64, votes, store: Option<u64>| ListedMember {
        id: NodeId(id),
        name: format!("m{id}"),
        peer_urls: vec![format!("http://{id}:1")],
        votes,
        store: store.map(StoreId),
        log_incarnation: id - 7,
    };
    let joining = Joining {
        me: NodeId(9),
        view: ClusterView {
            cluster: 5,
            creation: 6,
            index: Index(40),
            members: vec![
                listed(7, true, Some(70)),
                listed(8, true, None),
                listed(9, false, None),
            ],
        },
    };
    let book = PeerBook::join(&vfs, dir.path(), &joining).unwrap();
    book.admit(NodeId(8), StoreId(80), Some(1)).unwrap();
    assert!(book.admit(NodeId(8), StoreId(80), Some(0)).is_err());
    let first = Membership::of_voters([NodeId(7), NodeId(8)]);
    let as_of = |index| {
        Arc::new(MemberTable {
            index: Index(index),
            ..MemberTable::default()
        })
    };
    let member = |id: u64, url: &str| Member {
        id: NodeId(id),
        peer_urls: vec![url.to_owned()],
        ..Member::default()
    };
    for book in [book, PeerBook::open(&vfs, dir.path()).unwrap().unwrap()] {
        assert_eq!((book.first(), book.creation()), (first.clone(), Some(6)));
        assert!(book.admit(NodeId(7), StoreId(71), None).is_err());
        assert!(book.is_ahead_of(Index(39)) && !book.is_ahead_of(Index(40)));
        let roster = Roster {
            table: as_of(50),
            members: vec![member(8, "http://moved:1"), member(9, "http://9:1")],
            leaving: [NodeId(7)].into(),
        };
        book.keep(&roster).unwrap();
    }
    let book = PeerBook::open(&vfs, dir.path()).unwrap().unwrap();
    assert_eq!(book.ids(), [NodeId(7), NodeId(8), NodeId(9)]);
    assert_eq!(book.get(NodeId(8)).unwrap().peer_urls, ["http://moved:1"]);
    assert!(book.admit(NodeId(8), StoreId(81), None).is_err());
    assert!(
        book.admit(NodeId(7), StoreId(71), None).is_err(),
        "it may decide yet"
    );
    book.keep(&Roster {
        table: as_of(60),
        members: vec![member(9, "http://9:1")],
        ..Roster::default()
    })
    .unwrap();
    assert_eq!(book.ids(), [NodeId(9)]);
    assert_eq!(book.first(), first);
}

/// Once all have it new things may be in the log, which an older version would misread.
#[test]
fn level_that_all_members_told_is_noted_and_lower_ones_are_refused_for_ever() {
    let fs = SimFs::new(1);
    let vfs = fs.shared();
    let me = NodeId(7);
    let members = [member(7, "a", &[]), member(8, "b", &[])];
    let book = PeerBook::create(&vfs, Path::new(""), &members).unwrap();
    let roster = Roster {
        members: [7, 8]
            .map(|id| Member {
                id: NodeId(id),
                ..Member::default()
            })
            .into(),
        leaving: [NodeId(9)].into(),
        ..Roster::default()
    };
    let all_have = |book: &PeerBook| book.settle_level(Level::NEWEST, &roster, me).is_ok();
    assert!(!all_have(&book));
    // One of the release, which is upgraded then; and one that is on its way out.
    for (id, level) in [(8, 16), (9, 17)] {
        book.admit_level(NodeId(id), level).unwrap();
        assert!(!all_have(&book));
    }
    book.admit_level(NodeId(8), 20).unwrap();
    // A level that is not durable does not count.
    fs.set_capacity(Some(0));
    let full = book.settle_level(Level::NEWEST, &roster, me);
    assert!(matches!(full, Err(LevelError::NoSpace(_))), "{full:?}");
    book.admit_level(NodeId(8), 16).unwrap();
    book.admit_level(NodeId(8), 17).unwrap();
    fs.set_capacity(None);
    assert!(all_have(&book));
    fs.crash(CrashKind::Power);
    let again = PeerBook::open(&vfs, Path::new("")).unwrap().unwrap();
    assert!(all_have(&again));
    let refused = again.admit_level(NodeId(8), 16).unwrap_err();
    assert!(refused.contains("or a newer one"), "{refused}");
    again.admit_level(NodeId(8), 17).unwrap();
}

fn roster(ids: &[u64]) -> Roster {
    let member = |id: &u64| Member {
        id: NodeId(*id),
        name: format!("m{id}"),
        client_urls: vec!["http://localhost:2379".to_owned()],
        ..Member::default()
    };
    Roster {
        members: ids.iter().map(member).collect(),
        ..Roster::default()
    }
}

#[test]
fn level_that_lacks_a_member_names_it_and_changes_nothing() {
    let members = [member(7, "a", &[]), member(8, "b", &[])];
    let book = PeerBook::create(&SimFs::new(1).shared(), Path::new(""), &members).unwrap();
    let settle = |ids: &[u64]| book.settle_level(Level::NEWEST, &roster(ids), NodeId(7));
    let down = "m8 has not been reachable since this member started".to_owned();
    assert_eq!(settle(&[7, 8]), Err(LevelError::Unavailable(down)));
    book.admit_level(NodeId(8), Level::FLOOR.0).unwrap();
    let older = "m8 runs an older version: upgrade it".to_owned();
    assert_eq!(settle(&[7, 8]), Err(LevelError::OlderMember(older)));
    // Added and linked, while a look at the members that lacks it was under way.
    assert!(settle(&[7]).is_err());
    assert_eq!(book.level(), Level::FLOOR);
    book.admit_level(NodeId(8), Level::NEWEST.0).unwrap();
    settle(&[7, 8]).unwrap();
    assert!(book.admit_level(NodeId(8), Level::FLOOR.0).is_err());
}

#[test]
fn book_with_a_low_level_has_the_floor_and_keeps_its_file() {
    for recorded in [0, 2, 15, 16].map(Level) {
        let (fs, dir) = (SimFs::new(1), Path::new(""));
        let content = Content {
            level: recorded,
            ..Content::default()
        };
        PeerBook::begin(&fs.shared(), dir, content).unwrap();
        let written = fs.read_file("PEERS").unwrap();
        let book = PeerBook::open(&fs.shared(), dir).unwrap().unwrap();
        assert_eq!(book.level(), Level::FLOOR);
        let refused = book.admit_level(NodeId(8), 15).unwrap_err();
        assert!(refused.contains("the cluster requires 16"), "{refused}");
        // A member of the release asks for low levels, and announces them. They need neither the others nor the disk.
        for level in [Level(2), Level::FLOOR] {
            book.settle_level(level, &roster(&[7, 8]), NodeId(7))
                .unwrap();
            book.adopt_level(level).unwrap();
        }
        assert_eq!(fs.read_file("PEERS").unwrap(), written);
    }
}
