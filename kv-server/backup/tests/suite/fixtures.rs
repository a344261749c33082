//! A storage that fails on command, and a member with an etcd keyspace and a ranged one.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use flotilla_backup::{Archive, Plan, Result, Storage, Stored, When, WriteOptions};
use flotilla_keyspace::mvcc::{CommandResult, Store};
use flotilla_keyspace::ranged::{RangedKeyspaces, Transaction};
use flotilla_machine::wait::block_on;
use flotilla_node::{DATA_GROUP, Node, NodeConfig, Observers, RestoreOptions};
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::{PutRequest, RangeRequest};
use flotilla_proto::v1::CreateRequest;
use multiraft::ranged::{Operation, Outcome, Span, Timestamp};
use prost::Message;

type Hook = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) objects: Mutex<BTreeMap<String, Bytes>>,
    /// The call that brings this to zero fails.
    pub(crate) countdown: AtomicI64,
    /// That call takes effect all the same.
    pub(crate) fails_late: AtomicBool,
    pub(crate) overwrites: AtomicBool,
    /// Each write reports a conflict with itself, as after a retry whose first attempt succeeded.
    pub(crate) repeats: AtomicBool,
    /// The bytes that fit. Once they are used, not even an empty object does.
    pub(crate) capacity: Mutex<Option<usize>>,
    /// Runs once, before the next moment is written.
    pub(crate) before_moment: Mutex<Option<Hook>>,
}

impl Memory {
    pub(crate) fn new() -> (Arc<Self>, Archive) {
        let memory = Arc::<Self>::default();
        (memory.clone(), Archive::new(memory))
    }

    pub(crate) fn copy(&self) -> (Arc<Self>, Archive) {
        let (copy, archive) = Self::new();
        *copy.objects.lock().unwrap() = self.all();
        (copy, archive)
    }

    pub(crate) fn all(&self) -> BTreeMap<String, Bytes> {
        self.objects.lock().unwrap().clone()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.all().values().map(Bytes::len).sum()
    }

    fn call<T>(&self, work: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T) -> io::Result<T> {
        let fails = self.countdown.fetch_sub(1, Ordering::Relaxed) == 1;
        let result = (!fails || self.fails_late.load(Ordering::Relaxed))
            .then(|| work(&mut self.objects.lock().unwrap()));
        result
            .filter(|_| !fails)
            .ok_or_else(|| io::Error::other("injected"))
    }
}

impl Storage for Memory {
    fn location(&self) -> String {
        "memory".to_owned()
    }

    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.call(|objects| objects.get(name).cloned())
    }

    fn put_new(&self, name: &str, content: Bytes) -> io::Result<bool> {
        let hook = self
            .before_moment
            .lock()
            .unwrap()
            .take_if(|_| name.starts_with("moments/"));
        hook.into_iter().for_each(|hook| hook());
        if self
            .capacity
            .lock()
            .unwrap()
            .is_some_and(|capacity| self.bytes() + content.len() >= capacity)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.call(|objects| {
            let is_free = !objects.contains_key(name) || self.overwrites.load(Ordering::Relaxed);
            objects.extend(is_free.then(|| (name.to_owned(), content)));
            is_free && !self.repeats.load(Ordering::Relaxed)
        })
    }

    fn list(&self, folder: &str, names: Range<&str>) -> io::Result<Vec<String>> {
        self.call(|objects| {
            let inside = objects
                .keys()
                .filter_map(|name| name.strip_prefix(folder)?.strip_prefix('/'));
            inside
                .filter(|name| names.contains(name))
                .map(str::to_owned)
                .collect()
        })
    }

    fn list_sizes(&self, folder: &str, names: Range<&str>) -> io::Result<flotilla_backup::Sizes> {
        let (names, all) = (self.list(folder, names)?, self.all());
        let size = |name: &String| Some(all.get(&format!("{folder}/{name}"))?.len() as u64);
        Ok(names
            .iter()
            .map(|name| (name.clone(), size(name)))
            .collect())
    }

    fn delete(&self, names: &[String]) -> io::Result<()> {
        self.call(|objects| objects.retain(|name, _| !names.contains(name)))
    }
}

pub(crate) struct Member {
    pub(crate) node: Node,
    _dir: Option<tempfile::TempDir>,
}

/// The keys of a keyspace, as `KEY=VALUE`.
pub(crate) type Keys = Vec<String>;

fn pair(key: &[u8], value: &[u8]) -> String {
    format!("{}={}", key.escape_ascii(), value.escape_ascii())
}

pub(crate) fn keys_of(store: &Store, revision: i64) -> Keys {
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        ..RangeRequest::default()
    };
    let found = store.range(&all).unwrap().kvs;
    found.iter().map(|one| pair(&one.key, &one.value)).collect()
}

impl Member {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            node: Self::open(dir.path()).node,
            _dir: Some(dir),
        }
    }

    pub(crate) fn with_bank() -> Self {
        let member = Self::new();
        let bank = CreateRequest {
            name: "bank".to_owned(),
            split_keys: vec!["m".into()],
            ..CreateRequest::default()
        };
        block_on(member.node.ranges().create(bank)).unwrap();
        member
    }

    pub(crate) fn open(dir: &Path) -> Self {
        let fail = || Box::new(|cause: &str| panic!("{cause}"));
        let mut node = Node::start(
            &NodeConfig::from(flotilla_node::Config {
                alone: true,
                ..flotilla_node::Config::new(dir)
            }),
            fail(),
            Observers::default(),
        )
        .unwrap();
        assert!(node.wait_until_serving().unwrap());
        node.keep_keyspaces(Vec::new(), Box::new(|_, _| Ok(())), fail())
            .unwrap();
        Self { node, _dir: None }
    }

    /// Restores a moment into a new directory, with its revisions.
    pub(crate) fn restored(archive: &Archive, when: When) -> Result<Self> {
        let dir = tempfile::tempdir().unwrap();
        let plan = Plan::of_all(archive, archive.select(when, false, &|_| ())?)?;
        let restored =
            flotilla_backup::restore_directory(&plan, (&options(dir.path()), 0), &|_| ());
        if let Err(error) = restored {
            assert!(!dir.path().join("IDENTITY").exists(), "{error}");
            return Err(error);
        }
        Ok(Self {
            node: Self::open(dir.path()).node,
            _dir: Some(dir),
        })
    }

    pub(crate) fn propose(&self, op: Op) -> CommandResult {
        let command = Command::from(op).encode_to_vec();
        self.node
            .proposer()
            .propose(DATA_GROUP, command.into())
            .unwrap()
            .unwrap()
    }

    pub(crate) fn put(&self, key: &str, value: &str) {
        self.propose(Op::Put(PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        }));
    }

    pub(crate) fn execute(
        &self,
        keyspace: &str,
        operations: Vec<Operation>,
    ) -> multiraft::ranged::Done {
        let transaction = Transaction {
            keyspace: keyspace.to_owned(),
            operations: operations.into(),
            id: None,
            at: Timestamp::ZERO,
            may_use_all: true,
        };
        block_on(self.node.ranges().execute(transaction)).unwrap().0
    }

    /// Changes both keyspaces: it sets keys in both ranges, and deletes the key of the previous step.
    pub(crate) fn step(&self, step: u32) -> Timestamp {
        self.put("step", &step.to_string());
        let put = |key: String| Operation::Put(key.into(), step.to_string().into());
        let delete = Operation::Delete(format!("z{}", step - 1).into());
        self.execute(
            "bank",
            vec![put("a".to_owned()), put(format!("z{step}")), delete],
        )
        .at
    }

    pub(crate) fn ranged(&self, keyspace: &str) -> Keys {
        let (span, keys_max) = (Span::default(), 1_000);
        let Some(Outcome::Found(found)) = self
            .execute(keyspace, vec![Operation::Scan { span, keys_max }])
            .outcomes
            .pop()
        else {
            panic!("a scan finds");
        };
        found
            .pairs
            .iter()
            .map(|(key, value)| pair(key, value))
            .collect()
    }

    pub(crate) fn default_keys(&self) -> Keys {
        keys_of(&self.node.keyspace.store, 0)
    }

    pub(crate) fn assert_step(&self, step: u32) {
        assert_eq!(self.default_keys(), [format!("step={step}")]);
        assert_eq!(self.ranged("bank"), bank_at(step));
    }

    pub(crate) fn save_with(&self, archive: &Archive, options: WriteOptions) -> Result<Stored> {
        Ok(
            flotilla_backup::write(archive, &self.node.backups(), options, &|| false, &|_| ())?
                .unwrap(),
        )
    }

    pub(crate) fn save(&self, archive: &Archive) -> Stored {
        self.save_with(archive, WriteOptions::default()).unwrap()
    }
}

pub(crate) fn bank_at(step: u32) -> Keys {
    vec![format!("a={step}"), format!("z{step}={step}")]
}

pub(crate) fn options(dir: &Path) -> RestoreOptions {
    let alone = NodeConfig::new(dir).local;
    RestoreOptions {
        data_dir: alone.data_dir,
        name: alone.name,
        initial: alone.initial,
        initial_token: alone.initial_token,
        peer_urls: alone.peer_urls,
        check_hash: true,
        bump_revision: 0,
        mark_compacted: false,
    }
}

pub(crate) fn new_base() -> WriteOptions {
    WriteOptions {
        new_base: true,
        ..WriteOptions::default()
    }
}

pub(crate) fn verify(archive: &Archive) -> Result<flotilla_backup::Verified> {
    flotilla_backup::verify(archive, &std::env::temp_dir(), &|_| ())
}

pub(crate) fn numbers(spans: &[flotilla_backup::pb::Span]) -> Vec<u64> {
    spans
        .iter()
        .flat_map(|span| span.first..=span.last)
        .collect()
}

/// The moments that `list` shows.
pub(crate) fn listed(archive: &Archive) -> Vec<u64> {
    numbers(&flotilla_backup::list(archive).unwrap().head.spans)
}

#[track_caller]
pub(crate) fn assert_sound(archive: &Archive) {
    let found = verify(archive).unwrap();
    assert!(
        found.damage.is_empty() && found.strays.is_empty() && found.bases > 0,
        "{found:?}"
    );
}
