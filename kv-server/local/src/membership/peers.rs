//! A member's memory of the others: the file `PEERS`.
//!
//! Their names and peer URLs, so that a restart finds the others before it has applied anything: those of the first
//! configuration, and later those of applied state, written before anybody is linked to them. The disk behind each member,
//! from the first handshake on, and the newest of the logs that it had there: a member that comes with another disk, or an
//! older log, has lost what it voted and acknowledged, and is refused until it is removed and added again. And of a member
//! that joined, with what its group begins; and with what the groups of the keyspaces beside the default one do, since a log
//! that is lost takes that along.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use flotilla_machine::Membership;
use raft_log::vfs::{SharedVfs, is_out_of_space};
use raft_log::{GroupId, Index, NodeId, StoreId};

use crate::error::NodeError;
use crate::files::identity::IdentityError;
use crate::files::text;
use crate::membership::bootstrap::GroupBootstrap;
use crate::membership::initial::InitialMember;
use crate::membership::levels::{Level, LevelError};
use crate::membership::roster::Roster;
use flotilla_keyspace::FIRST_RANGE;
use flotilla_proto::command::KeyspaceKind;

const FILE_NAME: &str = "PEERS";
const KIND: &str = "flotilla-peers";
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The end of a line about a group of Consul's kind.
const CONSUL: &str = " kind consul";
/// Of a line about a range, or the map of all.
const RANGE: &str = " kind range";

/// One member, as far as it is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Where it is reached.
    pub peer_urls: Vec<String>,
    /// Its disk, once it was met.
    pub store: Option<StoreId>,
    /// The newest incarnation of its log that was seen.
    pub incarnation: u64,
}

/// By id.
pub type Peers = BTreeMap<NodeId, Peer>;

/// With what the group of a member begins that did not begin it together with its cluster: it joined one, or was recovered
/// from one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The creation of the group.
    pub creation: u64,
    /// The voters until the log says otherwise: without a member that joined, and a recovered one alone.
    pub voters: Vec<NodeId>,
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// Set for a member that joined or was recovered.
    pub joined: Option<Joined>,
    /// Applied state as of an index below this one may be older than this file.
    pub index: Index,
    /// All members, this one included.
    pub peers: Peers,
    /// The recorded level. It may be below [`Level::FLOOR`]: see [`Self::effective_level`].
    pub level: Level,
    /// The member that this one is removing from the other groups before the default one.
    pub departing: Option<NodeId>,
    /// The groups of keyspaces beside the default one that were begun here.
    pub groups: BTreeMap<GroupId, GroupBootstrap>,
    /// The seed of this member's Ed25519 key, from its first connection on.
    pub private_key: Option<[u8; 32]>,
    /// The public keys that the other members have proved.
    pub keys: BTreeMap<NodeId, [u8; 32]>,
}

impl Content {
    /// The level that all members have, and new ones need. The floor is not written, so that a release can still use its directory
    /// after a start that failed before the migration.
    pub fn effective_level(&self) -> Level {
        self.level.max(Level::FLOOR)
    }
}

/// Is told why this process must end.
pub type FailureObserver = Box<dyn Fn(String) + Send + Sync>;

/// The file and its content.
pub struct PeerBook {
    vfs: SharedVfs,
    dir: PathBuf,
    content: Mutex<Content>,
    /// The levels that members told this process. Locked after the content.
    pub told: Mutex<BTreeMap<NodeId, Level>>,
    /// Is told when a sync of the file fails.
    pub on_failed_sync: OnceLock<FailureObserver>,
    /// The text of the first failed sync.
    failed_sync: OnceLock<String>,
}

impl fmt::Debug for PeerBook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerBook")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

impl PeerBook {
    /// Begins the book of a new data directory, durably.
    pub fn create(
        vfs: &SharedVfs,
        dir: &Path,
        members: &[InitialMember],
    ) -> Result<Self, IdentityError> {
        Self::create_at(vfs, dir, members, Level::default())
    }

    /// The same with a level that all members are known to have.
    pub(crate) fn create_at(
        vfs: &SharedVfs,
        dir: &Path,
        members: &[InitialMember],
        level: Level,
    ) -> Result<Self, IdentityError> {
        let peer = |member: &InitialMember| {
            let peer = Peer {
                name: member.name.clone(),
                peer_urls: member.peer_urls.clone(),
                ..Peer::default()
            };
            (member.id, peer)
        };
        let content = Content {
            peers: members.iter().map(peer).collect(),
            level,
            ..Content::default()
        };
        Self::begin(vfs, dir, content)
    }

    /// Makes a member the only one in the book, durably. What applied state says as of an index below this one is older; its
    /// group keeps its creation, under whatever cluster.
    pub fn keep_alone(
        vfs: &SharedVfs,
        dir: &Path,
        member: &InitialMember,
        (creation, index): (u64, Index),
    ) -> Result<(), IdentityError> {
        let peer = Peer {
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            ..Peer::default()
        };
        let voters = vec![member.id];
        let known = read(vfs, dir)?.unwrap_or_default();
        // The other groups keep creation and kind, too.
        overflow::set_first(vfs.as_ref(), dir, &Membership::of_voters([member.id]))?;
        let alone = |(group, beginning): (GroupId, GroupBootstrap)| {
            let first = Membership::of_voters([member.id]);
            (group, GroupBootstrap { first, ..beginning })
        };
        let content = Content {
            // Its log may have what the others understood too, so those that are added have to.
            level: known.level,
            groups: known.groups.into_iter().map(alone).collect(),
            joined: Some(Joined { creation, voters }),
            index,
            peers: Peers::from([(member.id, peer)]),
            ..Content::default()
        };
        Self::begin(vfs, dir, content).map(drop)
    }

    /// Opens the book of a data directory, and writes it again: what was merely readable may not be on disk. None when
    /// there is none.
    pub fn open(vfs: &SharedVfs, dir: &Path) -> Result<Option<Self>, IdentityError> {
        (read(vfs, dir)?.map(|content| Self::begin(vfs, dir, content))).transpose()
    }

    /// The same for a file that is known to be synced.
    pub(crate) fn resume(vfs: &SharedVfs, dir: &Path) -> Result<Option<Self>, IdentityError> {
        Ok(read(vfs, dir)?.map(|content| Self::of(vfs, dir, content)))
    }

    /// Writes a book with this content, durably.
    pub fn begin(vfs: &SharedVfs, dir: &Path, content: Content) -> Result<Self, IdentityError> {
        text::write(vfs.as_ref(), dir, FILE_NAME, &encode(&content))?;
        Ok(Self::of(vfs, dir, content))
    }

    fn of(vfs: &SharedVfs, dir: &Path, content: Content) -> Self {
        Self {
            vfs: SharedVfs::clone(vfs),
            dir: dir.to_owned(),
            content: Mutex::new(content),
            told: Mutex::default(),
            on_failed_sync: OnceLock::new(),
            failed_sync: OnceLock::new(),
        }
    }

    /// The data directory.
    pub fn directory(&self) -> (&SharedVfs, &Path) {
        (&self.vfs, &self.dir)
    }

    /// Everybody in the book.
    pub fn ids(&self) -> Vec<NodeId> {
        self.lock().peers.keys().copied().collect()
    }

    /// The configuration under which this member's group begins.
    pub fn first(&self) -> Membership {
        let content = self.lock();
        match &content.joined {
            Some(joined) => Membership::of_voters(joined.voters.iter().copied()),
            None => Membership::of_voters(content.peers.keys().copied()),
        }
    }

    /// The creation of the group of a member that joined or was recovered; none for one that began with its cluster.
    pub fn creation(&self) -> Option<u64> {
        self.lock().joined.as_ref().map(|joined| joined.creation)
    }

    /// True while applied state as of an index may be older than the book: a log that is replayed, or comes from a leader,
    /// names members that are gone, where they were. Who follows it then loses those that are there.
    pub fn is_ahead_of(&self, index: Index) -> bool {
        self.lock().index > index
    }

    /// Notes how groups begin, durably, before their logs do; none for a group whose log is gone.
    pub fn note_groups(
        &self,
        groups: impl IntoIterator<Item = (GroupId, Option<GroupBootstrap>)>,
    ) -> Result<(), IdentityError> {
        let mut content = self.lock();
        let (mut changed, mut overflowing) = (content.clone(), Vec::new());
        for (group, beginning) in groups {
            let is_here = changed.groups.remove(&group).is_some() || group < FIRST_RANGE;
            match beginning {
                Some(beginning) if is_here || changed.groups.len() < overflow::LINES => {
                    changed.groups.insert(group, beginning);
                }
                None if is_here => {}
                beginning => overflowing.push((group, beginning)),
            }
        }
        self.observed(overflow::note(self.vfs.as_ref(), &self.dir, overflowing))?;
        if changed == *content {
            return Ok(());
        }
        self.change(&mut content, changed)
    }

    /// With what the group of a keyspace began here, if it did.
    pub fn beginning(&self, group: GroupId) -> Option<GroupBootstrap> {
        self.lock().groups.get(&group).cloned()
    }

    /// The same for any group. It may read a file.
    pub(crate) fn find_beginning(
        &self,
        group: GroupId,
    ) -> Result<Option<GroupBootstrap>, IdentityError> {
        match self.beginning(group) {
            None if group >= FIRST_RANGE => overflow::get(self.vfs.as_ref(), &self.dir, group),
            known => Ok(known),
        }
    }

    /// Writes the changed content durably, and then keeps it.
    pub fn change(&self, content: &mut Content, changed: Content) -> Result<(), IdentityError> {
        let written = text::write(self.vfs.as_ref(), &self.dir, FILE_NAME, &encode(&changed));
        self.observed(written)?;
        *content = changed;
        Ok(())
    }

    /// Lets the observer know when a sync failed.
    fn observed(&self, written: Result<(), IdentityError>) -> Result<(), IdentityError> {
        if let Err(error @ IdentityError::Unsynced { source, .. }) = &written {
            self.failed_sync.get_or_init(|| source.to_string());
            if let Some(observer) = self.on_failed_sync.get() {
                observer(error.to_string());
            }
        }
        written
    }

    /// Fails if a sync of the book has failed. A node that is stopping no longer listens to the observer.
    pub fn check_synced(&self) -> Result<(), IdentityError> {
        self.failed_sync.get().map_or(Ok(()), |cause| {
            Err(IdentityError::Unsynced {
                file: self.dir.join(FILE_NAME),
                source: std::io::Error::other(cause.clone()),
            })
        })
    }

    /// The level that all members have.
    pub fn level(&self) -> Level {
        self.lock().effective_level()
    }

    /// Whether a member has announced a level to this process.
    pub fn has_told(&self, member: NodeId, level: Level) -> bool {
        let told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        told.get(&member).is_some_and(|told| *told >= level)
    }

    /// Notes, durably, that all members have a level: lower ones are refused from then on.
    ///
    /// # Errors
    /// The members that have not told it, or why it cannot be noted. It can be tried again.
    pub fn settle_level(
        &self,
        level: Level,
        roster: &Roster,
        me: NodeId,
    ) -> Result<(), LevelError> {
        let mut content = self.lock();
        if content.effective_level() >= level {
            return Ok(());
        }
        if content.index > roster.table.index {
            // An older state may lack members.
            let text = "this member is catching up with the others";
            return Err(LevelError::Unavailable(text.to_owned()));
        }
        let told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let ids = roster.members.iter().map(|member| &member.id);
        // A member that was just added may be linked already: then it is in the book.
        let all: BTreeSet<_> = ids
            .chain(&roster.leaving)
            .chain(content.peers.keys())
            .collect();
        let others = all.into_iter().filter(|id| **id != me);
        let mut has_older = false;
        let lacking = others.filter_map(|id| {
            let named = roster.get(*id).filter(|member| !member.name.is_empty());
            let name = named.map_or_else(|| id.to_string(), |member| member.name.clone());
            match told.get(id) {
                Some(told) if *told >= level => None,
                Some(_) => {
                    has_older = true;
                    Some(format!("{name} {}", LevelError::OLDER))
                }
                // A founder that has never run holds no log. If it starts with an older version, the others refuse it.
                None if named
                    .is_some_and(|one| one.store.is_none() && one.client_urls.is_empty()) =>
                {
                    None
                }
                None => Some(format!(
                    "{name} has not been reachable since this member started"
                )),
            }
        });
        let lacking: Vec<_> = lacking.collect();
        drop(told);
        if !lacking.is_empty() {
            return Err(match has_older {
                true => LevelError::OlderMember(lacking.join("; ")),
                false => LevelError::Unavailable(lacking.join("; ")),
            });
        }
        let noted = self.note_level(&mut content, level);
        noted.map_err(|error| match &error {
            IdentityError::Io { source, .. } if is_out_of_space(source) => {
                LevelError::NoSpace(error.to_string())
            }
            _ => LevelError::Unavailable(error.to_string()),
        })
    }

    /// Notes a level that another member has noted as that of all.
    pub fn adopt_level(&self, level: Level) -> Result<(), IdentityError> {
        let mut content = self.lock();
        if content.effective_level() >= level {
            return Ok(());
        }
        self.note_level(&mut content, level)
    }

    fn note_level(&self, content: &mut Content, level: Level) -> Result<(), IdentityError> {
        let changed = Content {
            level,
            ..content.clone()
        };
        self.change(content, changed)
    }

    /// The member whose removal this one has begun and not finished.
    pub fn departing(&self) -> Option<NodeId> {
        self.lock().departing
    }

    /// A member, as far as it is known.
    pub fn get(&self, id: NodeId) -> Option<Peer> {
        self.lock().peers.get(&id).cloned()
    }

    /// A change is written first and kept then, so what a panicked thread left can be used.
    pub fn lock(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The members in the book of a data directory, a line for each; none when there is no book.
pub fn lines(vfs: &SharedVfs, dir: &Path) -> Result<Vec<String>, IdentityError> {
    let path = dir.join(FILE_NAME);
    let Some(content) = text::read(vfs.as_ref(), &path, FILE_BYTES_MAX)? else {
        return Ok(Vec::new());
    };
    let lines = text::unseal(&content, KIND, &path)?.lines();
    let members = lines.filter(|line| line.starts_with("member "));
    Ok(members.map(str::to_owned).collect())
}

/// How many members a data directory knows, itself among them; one without a book is of a member alone.
///
/// # Errors
/// The book cannot be read, or is damaged.
pub fn known_members(vfs: &SharedVfs, dir: &Path) -> Result<usize, IdentityError> {
    Ok(read(vfs, dir)?.map_or(1, |content| content.peers.len()))
}

fn read(vfs: &SharedVfs, dir: &Path) -> Result<Option<Content>, IdentityError> {
    let path = dir.join(FILE_NAME);
    let content = text::read(vfs.as_ref(), &path, FILE_BYTES_MAX)?;
    content.map(|content| decode(&content, &path)).transpose()
}

/// Refuses a directory with peers, ranges or Consul datacenters.
pub(crate) fn check_alone(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    let (content, dir) = (read(vfs, dir)?.unwrap_or_default(), dir.to_owned());
    if content.peers.len() > 1 {
        return Err(NodeError::NotAlone { dir });
    }
    match content
        .groups
        .values()
        .all(|group| group.kind == KeyspaceKind::Etcd)
    {
        true => Ok(()),
        false => Err(NodeError::NeedsNode { dir }),
    }
}

fn encode(content: &Content) -> String {
    let mut lines = String::new();
    if content.index > Index::ZERO {
        writeln!(lines, "index {:016x}", content.index.0)
            .expect("writing to a string does not fail");
    }
    if content.level > Level(0) {
        writeln!(lines, "level {:08x}", content.level.0)
            .expect("writing to a string does not fail");
    }
    if let Some(member) = content.departing {
        writeln!(lines, "departing {:016x}", member.0).expect("writing to a string does not fail");
    }
    if let Some(Joined { creation, voters }) = &content.joined {
        let voters: Vec<_> = voters.iter().map(|id| format!("{:016x}", id.0)).collect();
        writeln!(
            lines,
            "joined creation {creation:016x} voters {}",
            voters.join(",")
        )
        .expect("writing to a string does not fail");
    }
    for (id, peer) in &content.peers {
        let store = peer
            .store
            .map_or_else(|| "-".to_owned(), |store| format!("{:016x}", store.0));
        writeln!(
            lines,
            "member {:016x} store {store} urls {} name {}",
            id.0,
            text::in_line(&peer.peer_urls.join(",")),
            text::in_line(&peer.name)
        )
        .expect("writing to a string does not fail");
        if peer.incarnation > 0 {
            writeln!(
                lines,
                "log {:016x} incarnation {:016x}",
                id.0, peer.incarnation
            )
            .expect("writing to a string does not fail");
        }
    }
    let digits = |key: &[u8; 32]| key.map(|byte| format!("{byte:02x}")).concat();
    if let Some(key) = &content.private_key {
        writeln!(lines, "private-key {}", digits(key)).expect("writing to a string does not fail");
    }
    for (id, key) in &content.keys {
        writeln!(lines, "key {:016x} {}", id.0, digits(key))
            .expect("writing to a string does not fail");
    }
    for (group, beginning) in &content.groups {
        let GroupBootstrap {
            creation,
            first,
            kind,
        } = beginning;
        let ids = |ids: &[NodeId]| {
            let ids: Vec<_> = ids.iter().map(|id| format!("{:016x}", id.0)).collect();
            if ids.is_empty() {
                "-".to_owned()
            } else {
                ids.join(",")
            }
        };
        let kind = match kind {
            KeyspaceKind::Etcd => "",
            KeyspaceKind::Consul => CONSUL,
            KeyspaceKind::Map => RANGE,
        };
        writeln!(
            lines,
            "group {:016x} creation {creation:016x} voters {} learners {}{kind}",
            group.0,
            ids(&first.voters),
            ids(&first.learners)
        )
        .expect("writing to a string does not fail");
    }
    text::seal(KIND, &lines)
}

fn decode(content: &[u8], path: &Path) -> Result<Content, IdentityError> {
    let mut found = Content::default();
    for line in text::unseal(content, KIND, path)?.lines() {
        let understood = match line.split(' ').next() {
            Some("index") => decode_index(line).map(|index| found.index = index),
            Some("level") => decode_level(line).map(|level| found.level = level),
            Some("departing") => decode_departing(line).map(|id| found.departing = Some(id)),
            Some("joined") => decode_joined(line).map(|joined| found.joined = Some(joined)),
            Some("member") => decode_member(line).map(|(id, peer)| {
                found.peers.insert(id, peer);
            }),
            Some("log") => decode_log(line, &mut found.peers),
            Some("private-key") => decode_key(line).map(|key| found.private_key = Some(key)),
            Some("key") => (line.split(' ').nth(1).and_then(hex))
                .zip(decode_key(line))
                .map(|(id, key)| {
                    found.keys.insert(NodeId(id), key);
                }),
            Some("group") => decode_group(line).map(|(group, beginning)| {
                found.groups.insert(group, beginning);
            }),
            _ => Some(()),
        };
        understood
            .ok_or_else(|| text::damaged(path, format!("the line `{line}` cannot be read")))?;
    }
    Ok(found)
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// The key at the end of `private-key KEY` or `key ID KEY`.
fn decode_key(line: &str) -> Option<[u8; 32]> {
    let digits = line.rsplit(' ').next()?;
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
    bytes?.try_into().ok()
}

/// `index INDEX`.
fn decode_index(line: &str) -> Option<Index> {
    let number = line.strip_prefix("index ")?;
    hex(number).map(Index)
}

/// `level LEVEL`.
fn decode_level(line: &str) -> Option<Level> {
    let number = line.strip_prefix("level ")?;
    u32::from_str_radix(number, 16).ok().map(Level)
}

/// `departing ID`.
fn decode_departing(line: &str) -> Option<NodeId> {
    let id = line.strip_prefix("departing ")?;
    hex(id).map(NodeId)
}

/// `joined creation CREATION voters ID,ID`.
fn decode_joined(line: &str) -> Option<Joined> {
    let words: Vec<_> = line.split(' ').collect();
    let ["joined", "creation", creation, "voters", voters] = words[..] else {
        return None;
    };
    let voters = voters.split(',').map(|id| hex(id).map(NodeId));
    Some(Joined {
        creation: hex(creation)?,
        voters: voters.collect::<Option<_>>()?,
    })
}

/// `member ID store STORE urls URL,URL name NAME`. No URL that is accepted today has a blank, but older versions wrote such ones.
/// Of a line with more than one ` name ` the first counts; written again it is the same.
fn decode_member(line: &str) -> Option<(NodeId, Peer)> {
    let (id, rest) = line.strip_prefix("member ")?.split_once(" store ")?;
    let (store, rest) = rest.split_once(" urls ")?;
    let (urls, name) = rest.split_once(" name ")?;
    let store = match store {
        "-" => None,
        store => Some(StoreId(hex(store)?)),
    };
    let urls = urls.split(',').filter(|url| !url.is_empty());
    let peer = Peer {
        name: name.to_owned(),
        peer_urls: urls.map(str::to_owned).collect(),
        store,
        incarnation: 0,
    };
    Some((NodeId(hex(id)?), peer))
}

/// `group GROUP creation CREATION voters ID,ID learners ID,ID`, with `-` for nobody, and the kind behind it for others than etcd's.
fn decode_group(line: &str) -> Option<(GroupId, GroupBootstrap)> {
    let kinds = [(CONSUL, KeyspaceKind::Consul), (RANGE, KeyspaceKind::Map)];
    let mut known = kinds.into_iter();
    let kind = known.find_map(|(end, kind)| Some((line.strip_suffix(end)?, kind)));
    let (line, kind) = kind.unwrap_or((line, KeyspaceKind::Etcd));
    let words: Vec<_> = line.split(' ').collect();
    let [
        "group",
        group,
        "creation",
        creation,
        "voters",
        voters,
        "learners",
        learners,
    ] = words[..]
    else {
        return None;
    };
    let ids = |text: &str| {
        let ids = text.split(',').filter(|id| *id != "-");
        ids.map(|id| hex(id).map(NodeId))
            .collect::<Option<Vec<_>>>()
    };
    let first = Membership {
        learners: ids(learners)?,
        ..Membership::of_voters(ids(voters)?)
    };
    let beginning = GroupBootstrap {
        creation: hex(creation)?,
        first,
        kind,
    };
    Some((GroupId(hex(group)?), beginning))
}

/// `log ID incarnation NUMBER`, behind the line of that member.
fn decode_log(line: &str, peers: &mut Peers) -> Option<()> {
    let words: Vec<_> = line.split(' ').collect();
    let ["log", id, "incarnation", number] = words[..] else {
        return None;
    };
    peers.get_mut(&NodeId(hex(id)?))?.incarnation = hex(number)?;
    Some(())
}

#[cfg(test)]
mod tests;

/// The `group` lines of ranges that do not fit into `PEERS`. They are in the files `ranges/NUMBER`, each for a fixed interval of range
/// numbers, so that starting or removing a replica rewrites a bounded number of lines. Only the repair of a damaged log needs them.
pub(crate) mod overflow {
    use std::collections::BTreeMap;
    use std::io;
    use std::path::Path;

    use flotilla_machine::Membership;
    use raft_log::GroupId;
    use raft_log::vfs::Vfs;

    use super::{Content, FILE_BYTES_MAX, GroupBootstrap, IdentityError, decode, encode};
    use crate::files::text;

    pub(crate) const DIRECTORY: &str = "ranges";
    /// The lines in `PEERS` above which ranges overflow, and the range numbers per file.
    pub(crate) const LINES: usize = 128;

    fn file_of(group: GroupId) -> String {
        format!("{:016x}", group.0 - group.0 % LINES as u64)
    }

    fn read(vfs: &dyn Vfs, path: &Path) -> Result<Content, IdentityError> {
        let content = text::read(vfs, path, FILE_BYTES_MAX)?;
        content.map_or(Ok(Content::default()), |content| decode(&content, path))
    }

    fn failed(path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
        move |source| IdentityError::Io {
            context: format!("cannot access {}", path.display()),
            source,
        }
    }

    pub(crate) fn get(
        vfs: &dyn Vfs,
        data: &Path,
        group: GroupId,
    ) -> Result<Option<GroupBootstrap>, IdentityError> {
        Ok(read(vfs, &data.join(DIRECTORY).join(file_of(group)))?
            .groups
            .remove(&group))
    }

    /// Writes or removes lines, durably.
    pub(crate) fn note(
        vfs: &dyn Vfs,
        data: &Path,
        lines: Vec<(GroupId, Option<GroupBootstrap>)>,
    ) -> Result<(), IdentityError> {
        let (dir, mut files) = (data.join(DIRECTORY), BTreeMap::<_, Vec<_>>::new());
        for line in lines {
            files.entry(file_of(line.0)).or_default().push(line);
        }
        for (name, lines) in files {
            let path = dir.join(&name);
            let mut content = read(vfs, &path)?;
            let (is_new, mut is_changed) = (content.groups.is_empty(), false);
            for (group, line) in lines {
                is_changed |= content.groups.remove(&group).is_some() || line.is_some();
                content.groups.extend(line.map(|line| (group, line)));
            }
            if !is_changed {
                continue;
            }
            if is_new {
                vfs.create_dir_all(&dir)
                    .and_then(|()| vfs.sync_dir(data))
                    .map_err(failed(&dir))?;
            }
            match content.groups.is_empty() {
                // A line that returns after a crash matches no log.
                true => vfs.remove(&path).map_err(failed(&path))?,
                false => text::write(vfs, &dir, &name, &encode(&content))?,
            }
        }
        Ok(())
    }

    /// The names of all files.
    fn files(vfs: &dyn Vfs, data: &Path) -> Result<Vec<String>, IdentityError> {
        let dir = data.join(DIRECTORY);
        let mut names = match vfs.list(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(failed(&dir))?,
        };
        names.retain(|name| u64::from_str_radix(name, 16).is_ok());
        Ok(names)
    }

    /// Gives all groups the same first members.
    pub(crate) fn set_first(
        vfs: &dyn Vfs,
        data: &Path,
        first: &Membership,
    ) -> Result<(), IdentityError> {
        let dir = data.join(DIRECTORY);
        for name in files(vfs, data)? {
            let mut content = read(vfs, &dir.join(&name))?;
            content
                .groups
                .values_mut()
                .for_each(|line| line.first = first.clone());
            text::write(vfs, &dir, &name, &encode(&content))?;
        }
        Ok(())
    }

    #[cfg(test)]
    mod tests {
        use raft_log::NodeId;
        use raft_log::vfs::SimFs;
        use raft_log::vfs::sim::CrashKind;

        use super::super::{FIRST_RANGE, KeyspaceKind, PeerBook};
        use super::*;

        #[test]
        fn lines_beyond_the_limit_survive_a_power_loss_and_go_with_their_ranges() {
            let (fs, dir) = (SimFs::new(1), Path::new("/"));
            let groups = || (0..1_000).map(|nth| GroupId(FIRST_RANGE.0 + nth));
            let line = |group: GroupId| {
                Some(GroupBootstrap {
                    creation: group.0,
                    first: Membership::of_voters([NodeId(group.0)]),
                    kind: KeyspaceKind::Map,
                })
            };
            let book = PeerBook::create(&fs.shared(), dir, &[]).unwrap();
            book.note_groups(groups().map(|group| (group, line(group))))
                .unwrap();
            fs.crash(CrashKind::Power);
            let book = PeerBook::open(&fs.shared(), dir).unwrap().unwrap();
            assert_eq!(book.lock().groups.len(), LINES);
            for group in groups().step_by(37) {
                assert_eq!(book.find_beginning(group).unwrap(), line(group));
            }
            book.note_groups(groups().map(|group| (group, None)))
                .unwrap();
            assert!(
                files(fs.shared().as_ref(), dir).unwrap().is_empty()
                    && book.lock().groups.is_empty()
            );
        }
    }
}
