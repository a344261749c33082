//! The beginning of a keyspace beside the default one, with a crash at every operation of the file system: from the first
//! start of a member that is alone, over the registration, to what is written in the new keyspace.
//!
//! A restored one starts from an uploaded state.
//!
//! The member is a node as a start makes it, in its order, on a simulated disk and the engine in memory. After each crash it
//! starts again, and is never refused. It finds the group whole or begins it again, and all that was acknowledged.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use multiraft::{HostCore, HostError, HostHandle, HostOptions};
use prost::Message;
use raft_log::vfs::sim::CrashKind;
use raft_log::vfs::{SharedVfs, SimFs};
use raft_log::{GroupId, Log};
use raft_node::core::Membership;

use crate::keyspaces::keyspace::NodeContext;
use crate::keyspaces::reconciler::other_groups;
use crate::net::change_crashes::{config, dir};
use flotilla_engine::memory::MemoryEngine;
use flotilla_keyspace::mvcc::{self, KvStateMachine, Store, group_of};
use flotilla_local::DataDir;
use flotilla_local::config::{DATA_GROUP, Observers};
use flotilla_local::error::NodeError;
use flotilla_local::files::identity::Identity;
use flotilla_local::membership::bootstrap::{GroupBootstrap, cluster_of};
use flotilla_local::membership::peers::PeerBook;
use flotilla_proto::command::{Command, KeyspaceKind, RegisterKeyspace, command::Op};
use flotilla_proto::etcdserverpb::{PutRequest, RangeRequest};

const NAME: &str = "one";
const GROUP: GroupId = GroupId(2);
/// Values that are written in the keyspace, one after the other.
const PUTS: u64 = 3;
/// A key of the uploaded state.
const UPLOADED: &str = "uploaded";
const TURNS_MAX: u64 = 4_000;

/// The group as a start found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    Nothing,
    /// In `PEERS` alone.
    Noted,
    /// In the log too.
    Begun,
}

/// A member that runs.
struct Running {
    identity: Identity,
    peers: Arc<PeerBook>,
    context: Arc<NodeContext>,
    /// Of each group that is opened.
    stores: BTreeMap<GroupId, Arc<Store>>,
    core: HostCore<KvStateMachine>,
    handle: HostHandle<KvStateMachine>,
    found: Found,
}

impl Running {
    /// The steps of `Node::start`, in its order.
    fn start(vfs: &SharedVfs, engine: &MemoryEngine) -> Result<Self, NodeError> {
        let mut config = config(0);
        config.simulated = Some((Arc::clone(vfs), Arc::new(engine.clone())));
        let dir = DataDir::open(&config, Some(&config), &Observers::default(), &Ok)?;
        let (boot, identity, peers, log) = (
            dir.next_boot(),
            dir.identity.clone(),
            Arc::clone(&dir.peers),
            dir.log.clone(),
        );
        let context = NodeContext::new(dir, config.clone(), boot)?;
        let found = found(&log, &peers, identity.cluster);
        let default = context.join(context.open_default()?)?;
        let store = Arc::clone(&default.keyspace.store);
        let mut stores = BTreeMap::from([(DATA_GROUP, Arc::clone(&store))]);
        let mut groups = vec![default.group];
        for (group, beginning) in other_groups(&log, &store) {
            let opened = context.open_noted(&peers, group, beginning, None)?;
            stores.insert(group, opened.keyspace.local.store);
            groups.push(opened.group);
        }
        context.record_boot(boot)?;
        let options = HostOptions {
            snapshot_entries: config.snapshot_entries,
            ..HostOptions::default()
        };
        let (outbox, wake) = (Box::new(()), Box::new(|| {}));
        let (core, handle) = HostCore::new(log, groups, options, outbox, wake);
        Ok(Self {
            identity,
            peers,
            context,
            stores,
            core,
            handle,
            found,
        })
    }

    /// One turn of the host, of the log, and of the thread that keeps keyspaces.
    fn turn(&mut self, now: u64) -> Result<(), String> {
        self.core.turn(now).map_err(|error| error.to_string())?;
        let log = &self.context.log;
        log.drive().map_err(|error| error.to_string())?;
        for known in self.stores[&DATA_GROUP].keyspaces().values() {
            let group = group_of(known);
            if self.stores.contains_key(&group) {
                continue;
            }
            let beginning = Some(GroupBootstrap::of(known));
            let opened = self.context.open_noted(&self.peers, group, beginning, None);
            let opened = opened.map_err(|error| error.to_string())?;
            self.stores.insert(group, opened.keyspace.local.store);
            self.handle.join(opened.group, Box::new(drop));
        }
        Ok(())
    }
}

/// The group begins as every member begins it, and is noted before it does.
fn found(log: &Log, peers: &PeerBook, cluster: u64) -> Found {
    let noted = peers.beginning(GROUP);
    let kind = (noted.as_ref()).map_or(KeyspaceKind::Etcd, |noted| noted.kind);
    let whole = GroupBootstrap {
        creation: cluster_of(cluster, NAME),
        first: peers.first(),
        kind,
    };
    if let Some(noted) = &noted {
        assert_eq!(*noted, whole);
    }
    let Some(info) = log.group(GROUP) else {
        return noted.map_or(Found::Nothing, |_| Found::Noted);
    };
    assert!(noted.is_some(), "the log has what is not noted");
    assert_eq!(info.base.creation, whole.creation);
    let first = Membership::decode(&info.base.membership).unwrap();
    assert_eq!(first, whole.first);
    Found::Begun
}

struct World {
    what: String,
    kind: CrashKind,
    /// The keyspace's.
    holds: KeyspaceKind,
    /// It starts from an upload.
    is_restored: bool,
    disk: SimFs,
    engine: MemoryEngine,
    seed: u64,
    member: Option<Running>,
    /// The request to the member that runs, until it answers; then whether it was done.
    asked: Option<Arc<Mutex<Option<bool>>>>,
    now: u64,
    crashes: u64,
    found: BTreeMap<Found, u64>,
}

impl World {
    fn new(
        (holds, is_restored): (KeyspaceKind, bool),
        kind: CrashKind,
        operation: u64,
        seed: u64,
    ) -> Self {
        let disk = SimFs::new(seed);
        disk.fail_after(operation);
        Self {
            what: format!(
                "{holds:?}, restored: {is_restored}, {kind:?}, operation {operation}, seed {seed}"
            ),
            kind,
            holds,
            is_restored,
            disk,
            engine: MemoryEngine::new(),
            seed,
            member: None,
            asked: None,
            now: 0,
            crashes: 0,
            found: BTreeMap::new(),
        }
    }

    fn cut(&mut self) {
        self.crashes += 1;
        (self.member, self.asked) = (None, None);
        self.disk.crash(self.kind);
        let keep = (self.seed + self.crashes) as usize % (self.engine.unpersisted() + 1);
        self.engine = self.engine.crash(keep);
        if self.crashes == 1 && self.seed == 1 {
            // In the middle of the start, mostly.
            self.disk.fail_after(self.now % 60);
        }
    }

    fn turn(&mut self) {
        self.now += 1;
        assert!(self.now < TURNS_MAX, "{}: it does not end", self.what);
        let done = match &mut self.member {
            Some(member) => member.turn(self.now),
            None => match Running::start(&self.disk.shared(), &self.engine) {
                Ok(running) => {
                    if self.crashes > 0 {
                        *self.found.entry(running.found).or_default() += 1;
                    }
                    self.member = Some(running);
                    Ok(())
                }
                Err(error) => Err(error.to_string()),
            },
        };
        match done {
            Ok(()) => {}
            Err(_) if self.disk.is_down() => self.cut(),
            Err(error) => panic!("{}: {error}", self.what),
        }
    }

    /// Asks for something, again and again, until it is done.
    fn until_done(&mut self, group: GroupId, op: impl Fn(&Running) -> Op) {
        loop {
            let answered = self.asked.as_ref().map(|asked| *asked.lock().unwrap());
            match (answered, &self.member) {
                (Some(Some(true)), _) => break self.asked = None,
                (None | Some(Some(false)), Some(member)) if member.handle.has(group) => {
                    let answer = Arc::<Mutex<Option<bool>>>::default();
                    self.asked = Some(Arc::clone(&answer));
                    let payload = Command::from(op(member)).encode_to_vec();
                    let reply = Box::new(move |output: Result<mvcc::CommandOutput, HostError>| {
                        *answer.lock().unwrap() = Some(output.is_ok_and(|output| output.is_ok()));
                    });
                    member.handle.propose(group, payload.into(), reply);
                }
                _ => {}
            }
            self.turn();
        }
    }

    /// Stores a copy of the default keyspace as the upload of the new one.
    fn upload(&mut self) {
        let put = PutRequest {
            key: UPLOADED.into(),
            ..PutRequest::default()
        };
        self.until_done(DATA_GROUP, |_| Op::Put(put.clone()));
        loop {
            if let Some(member) = self
                .member
                .as_ref()
                .filter(|member| has(&member.stores[&DATA_GROUP], UPLOADED, ""))
            {
                let (vfs, mut state) = (self.disk.shared(), Vec::new());
                member.stores[&DATA_GROUP]
                    .backup()
                    .unwrap()
                    .write_content(&mut state)
                    .unwrap();
                let path = member
                    .context
                    .upload_path(cluster_of(member.identity.cluster, NAME));
                let write = || {
                    drop(vfs.remove(&path));
                    let file = vfs.open(&path, raft_log::vfs::OpenMode::CreateNew)?;
                    file.write_all_at(&state, 0)?;
                    file.sync_data()?;
                    vfs.sync_dir(dir())
                };
                match write() {
                    Ok(()) => return,
                    Err(_) => self.cut(),
                }
            }
            self.turn();
        }
    }

    /// Registers the keyspace, and writes in it and beside it; true when nothing was cut short until all was done.
    fn run(&mut self) -> bool {
        if self.is_restored {
            self.upload();
        }
        let kind = self.holds as i32;
        self.until_done(DATA_GROUP, |member| {
            Op::RegisterKeyspace(RegisterKeyspace {
                name: NAME.to_owned(),
                creation: cluster_of(member.identity.cluster, NAME),
                first_voters: vec![member.identity.member.0],
                kind,
            })
        });
        for value in 1..=PUTS {
            for group in self.written() {
                self.until_done(group, |_| {
                    Op::Put(PutRequest {
                        key: "key".into(),
                        value: value.to_string().into(),
                        ..PutRequest::default()
                    })
                });
            }
        }
        let is_whole = self.crashes == 0;
        // All of it is on the disk.
        self.cut();
        while !self.has_all() {
            self.turn();
        }
        is_whole
    }

    /// The groups that take the commands of etcd's kind.
    fn written(&self) -> Vec<GroupId> {
        match self.holds {
            KeyspaceKind::Etcd => vec![GROUP, DATA_GROUP],
            KeyspaceKind::Consul | KeyspaceKind::Map => vec![DATA_GROUP],
        }
    }

    fn has_all(&self) -> bool {
        let read = |store: &Arc<Store>| {
            has(store, "key", &PUTS.to_string()) && has(store, UPLOADED, "") == self.is_restored
        };
        self.member.as_ref().is_some_and(|member| {
            let written = self.written();
            let mut stores = written.iter().map(|group| member.stores.get(group));
            member.stores.len() == 2 && stores.all(|store| store.is_some_and(read))
        })
    }
}

fn has(store: &Store, key: &'static str, value: &str) -> bool {
    let request = RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    };
    let found = store.range(&request).unwrap().kvs;
    found.first().is_some_and(|kv| kv.value == value)
}

#[test]
fn crash_while_a_keyspace_begins_leaves_none_or_one_that_is_whole() {
    let kinds = [
        (KeyspaceKind::Etcd, false),
        (KeyspaceKind::Etcd, true),
        (KeyspaceKind::Consul, false),
    ];
    let crashes = [CrashKind::Power, CrashKind::Process];
    for (holds, kind) in kinds
        .into_iter()
        .flat_map(|holds| crashes.map(|kind| (holds, kind)))
    {
        let mut found = BTreeMap::<Found, u64>::new();
        for operation in (0..).step_by(flotilla_effort::pick(5, 1, 1)) {
            let mut finished = false;
            for seed in 0..flotilla_effort::pick(1, 1, 2) {
                let mut world = World::new(holds, kind, operation, seed);
                finished = world.run();
                for (what, count) in world.found {
                    *found.entry(what).or_default() += count;
                }
            }
            if finished {
                eprintln!("{holds:?}, {kind:?}: {operation} operations, {found:?}");
                assert!(operation > 60, "only {operation} operations were cut short");
                break;
            }
        }
        // Few operations lead to `Noted`, and the quick tier skips them.
        let noted = flotilla_effort::pick(Found::Begun, Found::Noted, Found::Noted);
        for what in [Found::Nothing, noted, Found::Begun] {
            assert!(
                found
                    .get(&what)
                    .is_some_and(|count| *count > flotilla_effort::pick(0, 0, 2)),
                "{found:?}"
            );
        }
    }
}

#[test]
fn keyspace_begins_after_a_shortage_of_descriptors_or_space() {
    let shortages: [fn(&SimFs, bool); 2] = [SimFs::set_out_of_files, |disk, is_short| {
        disk.set_capacity(is_short.then_some(0))
    }];
    for set_shortage in shortages {
        let mut world = World::new((KeyspaceKind::Etcd, true), CrashKind::Power, 1 << 40, 0);
        world.upload();
        let member = world.member.as_ref().unwrap();
        let beginning = GroupBootstrap {
            creation: cluster_of(member.identity.cluster, NAME),
            first: member.peers.first(),
            kind: KeyspaceKind::Etcd,
        };
        set_shortage(&world.disk, true);
        let error = (member.context.adopt_upload(GROUP, &beginning, None)).unwrap_err();
        assert!(error.is_shortage(), "{error:?}");
        set_shortage(&world.disk, false);
        assert!(world.run());
    }
}
