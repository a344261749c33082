//! A writer of etcd's files for tests, and the entry point of the fuzz target.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use flotilla_machine::Membership;
use prost::Message;
use raft_log::vfs::{OpenMode, SimFs, Vfs};
use raft_log::{GroupId, NodeId};

use super::bolt::{self, BRANCH, BUCKET, CHECKSUM_AT, ELEMENT_BYTES, HEADER_BYTES, LEAF};
use super::buckets::Lease;
use super::{Import, Spill, wal};
use crate::sha256::Sha256;
use crate::state::backup::{BOLT_MAGIC, RestoreChange};
use crate::state::canonical::Installer;
use crate::state::codec::{Keys, REVISION};
use crate::state::revisions::decode_revisions;
use crate::state::snapshot::Content;
use flotilla_proto::authpb::{Role, User};
use flotilla_proto::mvccpb::KeyValue;

pub(crate) const PAGE_BYTES: usize = 256;
/// Elements in a node.
const FAN_OUT: usize = 3;

type Items = BTreeMap<Vec<u8>, Vec<u8>>;

/// The buckets of an etcd.
pub(crate) struct Database(pub(crate) BTreeMap<&'static str, Items>);

pub(crate) fn revision(main: i64, sub: usize) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &(sub as u64).to_be_bytes()].concat()
}

impl Database {
    pub(crate) fn new() -> Self {
        let names = ["auth", "authRoles", "authUsers", "key", "lease", "meta"];
        Self(names.map(|name| (name, Items::new())).into())
    }

    pub(crate) fn set(
        &mut self,
        bucket: &'static str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) {
        let items = self.0.entry(bucket).or_default();
        items.insert(key.as_ref().to_vec(), value.as_ref().to_vec());
    }

    /// Adds a change; version 0 is a deletion.
    pub(crate) fn change(&mut self, sub: usize, kv: &KeyValue) {
        let mut at = revision(kv.mod_revision, sub);
        at.extend((kv.version == 0).then_some(b't'));
        self.set("key", at, kv.encode_to_vec());
    }

    pub(crate) fn lease(&mut self, id: i64, ttl: i64) {
        let remaining_ttl = 0;
        let lease = Lease {
            id,
            ttl,
            remaining_ttl,
        };
        self.set("lease", id.to_be_bytes(), lease.encode_to_vec());
    }

    /// Four keys with revisions 2 to 13, compacted at 4, at index 20; a lease, a user and a role.
    pub(crate) fn sample() -> Self {
        let mut database = Self::new();
        for number in 0..12 {
            let is_deletion = number == 9;
            let kv = KeyValue {
                key: vec![b'k', number % 4].into(),
                create_revision: 2 + i64::from(number % 4),
                mod_revision: 2 + i64::from(number),
                version: if is_deletion {
                    0
                } else {
                    1 + i64::from(number / 4)
                },
                value: vec![
                    number;
                    if is_deletion {
                        0
                    } else {
                        9 * usize::from(number)
                    }
                ]
                .into(),
                lease: i64::from(number == 10),
            };
            database.change(0, &kv);
        }
        database.lease(1, 60);
        database.set("meta", "consistent_index", 20_u64.to_be_bytes());
        database.set("meta", "scheduledCompactRev", revision(4, 0));
        database.set("auth", "authEnabled", [1]);
        database.set("cluster", "clusterVersion", "3.6.0");
        let (mut user, mut role) = (User::default(), Role::default());
        (user.name, role.name) = ("root".into(), "root".into());
        database.set("authUsers", "root", user.encode_to_vec());
        database.set("authRoles", "root", role.encode_to_vec());
        database
    }

    /// The file, as `member/snap/db`. Buckets of one item or none are inline.
    pub(crate) fn file(&self) -> Vec<u8> {
        let mut file = vec![0; 2 * PAGE_BYTES];
        let mut buckets = Items::new();
        for (name, items) in &self.0 {
            let mut value = vec![0; 16];
            match items.len() {
                0 | 1 => value.extend(node(
                    LEAF,
                    0,
                    &items.clone().into_iter().collect::<Vec<_>>(),
                )),
                _ => value[..8].copy_from_slice(&tree(&mut file, 0, items)),
            }
            buckets.insert(name.as_bytes().to_vec(), value);
        }
        let root = tree(&mut file, BUCKET, &buckets);
        let pages = (file.len() / PAGE_BYTES) as u64;
        // The older meta page has no root.
        for (meta, transaction) in file.chunks_mut(PAGE_BYTES).zip([1_u64, 2]) {
            let start = [BOLT_MAGIC, 2, PAGE_BYTES as u32].map(u32::to_le_bytes);
            meta[16..28].copy_from_slice(start.as_flattened());
            meta[56..72].copy_from_slice([pages, transaction].map(u64::to_le_bytes).as_flattened());
        }
        file[PAGE_BYTES + 32..][..8].copy_from_slice(&root);
        file.resize(file.len().next_multiple_of(512), 0);
        seal(&mut file);
        file
    }
}

/// Recomputes the checksums of the meta pages.
pub(crate) fn seal(file: &mut [u8]) {
    for meta in file.chunks_exact_mut(PAGE_BYTES).take(2) {
        let checksum = bolt::checksum(meta);
        meta[CHECKSUM_AT..][..8].copy_from_slice(&checksum.to_le_bytes());
    }
}

/// Turns a file into a snapshot.
pub(crate) fn with_hash(mut file: Vec<u8>) -> Vec<u8> {
    let mut hash = Sha256::new();
    hash.update(&file);
    file.extend(hash.finalize());
    file
}

/// A page without its id. A branch's values are page ids.
pub(crate) fn node(kind: u16, flags: u32, items: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut page = vec![0; HEADER_BYTES];
    page[8..12].copy_from_slice(
        [kind, items.len() as u16]
            .map(u16::to_le_bytes)
            .as_flattened(),
    );
    let mut data = Vec::<u8>::new();
    for (number, (key, value)) in items.iter().enumerate() {
        let position = (items.len() - number) * ELEMENT_BYTES + data.len();
        let place = [position, key.len(), value.len()].map(|number| (number as u32).to_le_bytes());
        data.extend(key);
        if kind == LEAF {
            page.extend([&flags.to_le_bytes(), place.as_flattened()].concat());
            data.extend(value);
        } else {
            page.extend([place[..2].as_flattened(), value].concat());
        }
    }
    [page, data].concat()
}

/// Appends a tree to the file, and returns the id of its root.
fn tree(file: &mut Vec<u8>, flags: u32, items: &Items) -> [u8; 8] {
    let (mut level, mut kind): (Vec<_>, _) = (items.clone().into_iter().collect(), LEAF);
    loop {
        let mut parents = Vec::new();
        for items in level.chunks(FAN_OUT) {
            let id = ((file.len() / PAGE_BYTES) as u64).to_le_bytes();
            let mut page = node(kind, flags, items);
            let pages = page.len().div_ceil(PAGE_BYTES);
            page.resize(pages * PAGE_BYTES, 0);
            page[..8].copy_from_slice(&id);
            page[12..16].copy_from_slice(&(pages as u32 - 1).to_le_bytes());
            file.extend(page);
            if level.len() <= FAN_OUT {
                return id;
            }
            parents.push((items[0].0.clone(), id.to_vec()));
        }
        (level, kind) = (parents, BRANCH);
    }
}

/// Reads a file, under a name that has no WAL beside it.
pub(crate) fn read(file: &[u8], spill: Spill<'_>) -> io::Result<Import> {
    let fs = SimFs::new(0);
    fs.write_file("etcd.db", file)?;
    Import::read(&fs, Path::new("etcd.db"), spill)
}

/// The content of an import. Panics if a member could not install it.
pub(crate) fn content(import: &Import) -> io::Result<Vec<u8>> {
    let change = RestoreChange {
        membership: Membership::of_voters([NodeId(1)]),
        bump_revision: 0,
        mark_compacted: false,
    };
    let mut written = Vec::new();
    import.write_restored(&change, &mut written)?;
    let (mut content, _) = Content::open(&written[..]).expect("a header");
    let (group, generation) = (GroupId(1), 1);
    let (keys, mut installer) = (Keys { group, generation }, Installer::default());
    let (mut changes, mut last) = (BTreeMap::new(), bytes::Bytes::new());
    while let Some((table, key, record)) = content.next().expect("a row") {
        if table == REVISION {
            let revisions = decode_revisions(record.clone()).expect("revisions");
            assert_eq!(key[..], revisions[revisions.len() - 1].0.to_be_bytes());
        }
        let key = keys.with_rest(table, &key);
        assert!(std::mem::replace(&mut last, key.clone()) < key);
        installer
            .add(keys, (key, record), &mut changes)
            .expect("a valid row");
    }
    installer.finish().expect("the live keys of the versions");
    Ok(written)
}

/// Reads the input as a file of the WAL, and as patches to a valid database: each has an offset u16, a length u8 and the bytes.
pub fn fuzz(data: &[u8], spill: Spill<'_>) {
    let fs = SimFs::new(0);
    fs.write_file("wal", data).expect("a simulated file");
    let log = fs.open(Path::new("wal"), OpenMode::Read);
    let mut tail = wal::Tail::default();
    // An error is as good as a result.
    let _ = tail.read(&*log.expect("it was just written"));

    let (mut file, mut patches) = (Database::sample().file(), data);
    while let [low, high, len, rest @ ..] = patches {
        let at = usize::from(u16::from_le_bytes([*low, *high])) % file.len();
        let len = usize::from(len % 16 + 1)
            .min(rest.len())
            .min(file.len() - at);
        file[at..at + len].copy_from_slice(&rest[..len]);
        patches = &rest[len..];
    }
    seal(&mut file);
    if let Ok(import) = read(&with_hash(file), spill) {
        content(&import).expect("a file that was verified");
    }
}
