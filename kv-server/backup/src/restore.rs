//! Restores a moment as a member of a new cluster, or one of its keyspaces into a running cluster.
//!
//! A new data directory gets the etcd and Consul keyspaces offline. The ranged ones may not fit one disk, so they are filled once the new
//! cluster runs; for a single member that happens here, in process.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::replay::Replay;
use flotilla_keyspace::sha256::Sha256;
use flotilla_node::{
    Node, NodeConfig, NodeError, Observers, RestoreOptions, RestoredKeyspace, check_restore,
    end_restore, known_members, restore_keyspaces, unfinished_restore,
};
use flotilla_proto::v1::{CreateRequest, KeyChange};
use raft_log::vfs::{RealFs, SharedVfs};
use raft_log::{Index, Term};

use crate::archive::{Archive, MOMENTS};
use crate::directory::{clear_interrupted_restore, create};
use crate::pb::record::Is;
use crate::pb::request::Op;
use crate::pb::{Fill, Keyspace, Kind, Unfinished, Upload};
use crate::plan::{Part, Plan, label};
use crate::replay::{RangedTarget, kind_of, write_unchanged};
use crate::{Cluster, Error, News, Observer, Result, cut_in, now, random, sha256, sleep};

/// A restore adds this to all revisions, so that it never repeats one that a client of the old cluster has seen.
pub const BUMP: i64 = 1_000_000_000_000;
/// How long a request is retried.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The limits of one transaction that fills a ranged keyspace, unless a single key has more bytes.
const FILL_KEYS: usize = 5_000;
const FILL_BYTES: usize = 1 << 20;
/// Bytes of one piece of an upload.
const PIECE_BYTES: usize = 4 << 20;

/// The outcome of a restore.
#[derive(Debug, Default)]
pub struct Restored {
    /// The keyspaces under their new names, with the revisions of those that have one.
    pub keyspaces: Vec<(Keyspace, Option<i64>)>,
    /// The ranged keyspaces that [`finish`] has yet to fill.
    pub pending: Vec<Keyspace>,
}

fn retry(cluster: &dyn Cluster, op: &Op) -> Result<Option<Is>> {
    let began = now();
    loop {
        match cluster.ask(op.clone()) {
            Err(Error::Unavailable(_)) if now() - began < PATIENCE => sleep(RETRY_PAUSE),
            response => return response,
        }
    }
}

/// Creates the data directory of one member. No revision in it is below `floor`. It replaces or continues an interrupted restore.
///
/// # Errors
/// The archive is damaged, or the directory holds data or cannot be written.
pub fn restore_directory(
    plan: &Plan,
    (options, floor): (&RestoreOptions, i64),
    observer: Observer<'_>,
) -> Result<Restored> {
    let (vfs, dir): (SharedVfs, _) = (Arc::new(RealFs::new()), &options.data_dir);
    let (ranged, linear): (Vec<_>, Vec<_>) = plan
        .parts
        .iter()
        .partition(|part| part.keyspace.kind() == Kind::Ranged);
    if plan
        .moment
        .keyspaces
        .first()
        .is_none_or(|default| default.base.is_none())
    {
        let number = plan.moment.number;
        return Err(Error::Refused(format!(
            "moment {number} has no base of the default keyspace"
        )));
    }
    let unfinished = Unfinished {
        moment: plan.moment.number,
        sha256: plan.moment.sha256.clone(),
    };
    if dir.join(MOMENTS).exists() {
        return Err(Error::Refused(format!(
            "{} is an archive; restore into another directory",
            dir.display()
        )));
    }
    clear_interrupted_restore(dir).map_err(Error::io(format!(
        "replace the interrupted restore in {}",
        dir.display()
    )))?;
    let is_single = || known_members(&vfs, dir).is_ok_and(|members| members == 1);
    let mut restored = Restored::default();
    match check_restore(&vfs, options) {
        Ok(()) => {
            plan.check(observer)?;
            // In an existing directory a marker keeps servers from starting until the restore is complete.
            create(dir).map_err(Error::io(format!("create {}", dir.display())))?;
            restored.keyspaces = write_directory(
                plan,
                (&vfs, options, floor),
                &linear,
                (!ranged.is_empty()).then_some(&unfinished),
                observer,
            )?;
        }
        Err(_)
            if is_single()
                && unfinished_restore(vfs.as_ref(), dir)
                    .is_ok_and(|found| found == Some(unfinished)) =>
        {
            observer(News::Warning(
                "continuing an interrupted restore, which lacks only ranged keyspaces",
            ));
            plan.check(observer)?;
        }
        Err(error) => return Err(error.into()),
    }
    if !ranged.is_empty() && is_single() {
        restored
            .keyspaces
            .extend(fill_in_process(plan, options, observer)?.keyspaces);
        end_restore(&vfs, dir)?;
    } else {
        restored.pending = ranged.iter().map(|part| part.keyspace.clone()).collect();
    }
    Ok(restored)
}

fn write_directory(
    plan: &Plan,
    (vfs, options, floor): (&SharedVfs, &RestoreOptions, i64),
    parts: &[&Part],
    unfinished: Option<&Unfinished>,
    observer: Observer<'_>,
) -> Result<Vec<(Keyspace, Option<i64>)>> {
    let describe = |part: &&Part| RestoredKeyspace {
        name: part.keyspace.name.clone(),
        kind: kind_of(&part.keyspace),
        applied: (Index(part.at().index), Term(part.at().term)),
    };
    let keyspaces: Vec<_> = parts.iter().map(describe).collect();
    // The replayed bytes may differ between members, by how far compaction came.
    let hash = sha256(
        &[
            &plan.moment.sha256[..],
            &options.bump_revision.to_be_bytes(),
        ]
        .concat(),
    );
    let restored = std::cell::RefCell::new(Vec::new());
    let mut former = plan.moment.cluster();
    former.keyspaces.extend(
        plan.moment
            .keyspaces
            .first()
            .and_then(|default| default.keyspace.clone()),
    );
    let source = (&hash[..], &former, unfinished);
    restore_keyspaces(
        vfs,
        options,
        source,
        &keyspaces,
        &|place, new, scratch, out| {
            let part = parts[place];
            let written = plan.replay_log(part, scratch, observer, |replay| {
                let mut new = new.clone();
                new.change.bump_revision = options.bump_revision.max(floor - replay.revision());
                let revision = replay.revision() + new.change.bump_revision;
                restored
                    .borrow_mut()
                    .push((part.keyspace.clone(), Some(revision)));
                replay
                    .write_restored(&new, out)
                    .map_err(Error::io("write the restored state"))
            });
            Ok(written?)
        },
    )?;
    Ok(restored.into_inner())
}

fn fill_in_process(
    plan: &Plan,
    options: &RestoreOptions,
    observer: Observer<'_>,
) -> Result<Restored> {
    let config = NodeConfig::from(flotilla_node::Config {
        name: options.name.clone(),
        initial: options.initial.clone(),
        initial_token: options.initial_token.clone(),
        peer_urls: options.peer_urls.clone(),
        memory: Some(crate::share_of_memory(12, 144 << 20)),
        alone: true,
        frozen: true,
        ..flotilla_node::Config::new(&options.data_dir)
    });
    let failure = Arc::new(Mutex::new(None));
    let report = || {
        let failure = Arc::clone(&failure);
        Box::new(move |cause: &str| {
            failure
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .get_or_insert(cause.to_owned());
        })
    };
    let mut node = Node::start(&config, report(), Observers::default())?;
    node.wait_until_serving()?;
    node.keep_keyspaces(Vec::new(), Box::new(|_, _| Ok(())), report())?;
    let filled = fill_missing(plan, &node.backups(), observer);
    node.close_watches();
    let stopped = node.stop();
    if let Some(cause) = failure
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .take()
    {
        return Err(NodeError::Initial(format!("{cause}; run the restore again")).into());
    }
    let filled = filled?;
    stopped?;
    Ok(filled)
}

/// Fills the ranged keyspaces of a cluster whose members were restored from this archive. It can be run again after a crash.
///
/// # Errors
/// The cluster has no such restore, the archive is damaged, or the cluster is unavailable.
pub fn finish(
    archive: &Archive,
    cluster: &dyn Cluster,
    observer: Observer<'_>,
) -> Result<(Plan, Restored)> {
    let unfinished = cut_in(retry(cluster, &Op::Describe(true))?)?
        .unfinished
        .ok_or_else(nothing_to_finish)?;
    let moment = archive.select(crate::When::Moment(unfinished.moment), true, &|_| ())?;
    if moment.sha256 != unfinished.sha256 {
        return Err(Error::Refused(format!(
            "the cluster was not restored from {}, but from another archive",
            archive.location()
        )));
    }
    let parts = moment.keyspaces.iter().filter_map(Part::of);
    let parts = parts
        .filter(|part| part.keyspace.kind() == Kind::Ranged)
        .collect();
    let plan = Plan::load(archive, moment, parts)?;
    plan.check(observer)?;
    let restored = fill_missing(&plan, cluster, observer)?;
    Ok((plan, restored))
}

fn nothing_to_finish() -> Error {
    Error::Refused("there is no unfinished restore: it has finished already, or its backup had no ranged keyspace".to_owned())
}

fn fill_missing(plan: &Plan, cluster: &dyn Cluster, observer: Observer<'_>) -> Result<Restored> {
    let present = cut_in(retry(cluster, &Op::Describe(true))?)?;
    present.unfinished.ok_or_else(nothing_to_finish)?;
    let mut restored = Restored::default();
    for part in plan
        .parts
        .iter()
        .filter(|part| part.keyspace.kind() == Kind::Ranged)
    {
        let name = label(&part.keyspace);
        if present
            .keyspaces
            .iter()
            .any(|one| one.kind() == Kind::Ranged && label(one) == name)
        {
            observer(News::Warning(&format!(
                "{name} was restored before, and stays as it is"
            )));
            continue;
        }
        fill(plan, part, cluster, part.keyspace.clone(), observer)?;
        restored.keyspaces.push((part.keyspace.clone(), None));
    }
    retry(cluster, &Op::Finish(true))?;
    Ok(restored)
}

/// Restores the only keyspace of a plan into a running cluster, under a name that is free. Revisions stay, since it has no clients yet.
///
/// # Errors
/// The name is taken or invalid, the archive is damaged, or the cluster is unavailable.
pub fn restore_keyspace(
    plan: &Plan,
    cluster: &dyn Cluster,
    name: Option<&str>,
    scratch: &Path,
    observer: Observer<'_>,
) -> Result<Restored> {
    let part = &plan.parts[0];
    let mut keyspace = part.keyspace.clone();
    let name = name.map_or_else(|| label(&keyspace), str::to_owned);
    match keyspace.database.is_empty() {
        true => keyspace.name = name,
        false => {
            keyspace.database = name.strip_prefix("sql:").unwrap_or(&name).to_owned();
            if !(1..=63).contains(&keyspace.database.len()) || keyspace.database.contains('/') {
                return Err(Error::Refused(
                    "the name of a database must have 1 to 63 bytes, and no \"/\"".to_owned(),
                ));
            }
            keyspace.name = flotilla_node::restored_name::of_database(&keyspace.database);
        }
    }
    let (name, present) = (
        label(&keyspace),
        cut_in(retry(cluster, &Op::Describe(true))?)?,
    );
    if present.keyspaces.iter().any(|one| label(one) == name) {
        return Err(Error::Refused(format!(
            "the cluster has a keyspace {name:?}; choose a free name with --as"
        )));
    }
    if keyspace.kind() == Kind::Ranged {
        flotilla_keyspace::mvcc::check_keyspace_name(&keyspace.name)
    } else {
        flotilla_keyspace::mvcc::check_name_of(kind_of(&keyspace), &keyspace.name)
    }
    .map_err(Error::Refused)?;
    plan.check(observer)?;
    let revision = match keyspace.kind() {
        Kind::Ranged => fill(plan, part, cluster, keyspace.clone(), observer).map(|()| None)?,
        _ => Some(plan.replay_log(part, scratch, observer, |replay| {
            upload(replay, cluster, &keyspace, observer)
        })?),
    };
    Ok(Restored {
        keyspaces: vec![(keyspace, revision)],
        pending: Vec::new(),
    })
}

fn fill(
    plan: &Plan,
    part: &Part,
    cluster: &dyn Cluster,
    keyspace: Keyspace,
    observer: Observer<'_>,
) -> Result<()> {
    let name = label(&keyspace);
    let mut filler = Filler {
        cluster,
        keyspace,
        since: 0,
        changes: BTreeMap::new(),
        bytes: 0,
    };
    let filled = plan
        .replay_ranged(part, &mut filler, observer)
        .and_then(|()| filler.flush());
    match filled.and_then(|()| retry(cluster, &Op::Open(filler.keyspace.clone()))) {
        Err(Error::Unavailable(why)) if filler.since != 0 => Err(Error::Unavailable(format!(
            "{why}; {name} refuses requests until you run the restore again"
        ))),
        result => result.map(drop),
    }
}

/// Writes changes to a closed keyspace, one transaction at a time.
struct Filler<'a> {
    cluster: &'a dyn Cluster,
    keyspace: Keyspace,
    since: u64,
    changes: BTreeMap<Bytes, KeyChange>,
    bytes: usize,
}

impl Filler<'_> {
    fn send(&mut self, op: &Op) -> Result<()> {
        let Some(Is::Done(done)) = retry(self.cluster, op)? else {
            return Err(Error::Unavailable(
                "the member's response has no timestamp".to_owned(),
            ));
        };
        self.since = done.index;
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        if self.changes.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        let fill = Fill {
            keyspace: Some(self.keyspace.clone()),
            changes: std::mem::take(&mut self.changes).into_values().collect(),
            request_id: [random()?, random()?]
                .iter()
                .flat_map(|half| half.to_be_bytes())
                .collect(),
            since: self.since,
        };
        self.send(&Op::Fill(fill))
    }
}

impl RangedTarget for Filler<'_> {
    fn begin(&mut self, settings: CreateRequest) -> Result<()> {
        let name = self.keyspace.name.clone();
        self.send(&Op::Create(CreateRequest { name, ..settings }))?;
        self.keyspace.id = self.since;
        Ok(())
    }

    fn change(&mut self, change: KeyChange) -> Result<()> {
        let bytes = change.key.len() + change.value.len();
        if self.bytes + bytes > FILL_BYTES || self.changes.len() >= FILL_KEYS {
            self.flush()?;
        }
        self.bytes += bytes;
        self.changes.insert(change.key.clone(), change);
        Ok(())
    }
}

/// Sends the state of an etcd or Consul keyspace to one member, and returns its revision.
fn upload(
    replay: &Replay,
    cluster: &dyn Cluster,
    keyspace: &Keyspace,
    observer: Observer<'_>,
) -> Result<i64> {
    let uploader = Uploader {
        cluster,
        observer,
        keyspace,
        offset: 0,
        hash: Sha256::new(),
    };
    let mut out = BufWriter::with_capacity(PIECE_BYTES, uploader);
    // The member replaces the membership.
    let written = write_unchanged(replay, &mut out);
    let (uploader, _) = out.into_parts();
    written?;
    uploader.send(
        Bytes::new(),
        Bytes::copy_from_slice(&uploader.hash.clone().finalize()),
    )?;
    Ok(replay.revision())
}

struct Uploader<'a> {
    cluster: &'a dyn Cluster,
    observer: Observer<'a>,
    keyspace: &'a Keyspace,
    offset: u64,
    hash: Sha256,
}

impl Uploader<'_> {
    /// It does not retry, because the retry might reach another member.
    fn send(&self, state: Bytes, sha256: Bytes) -> Result<()> {
        let (keyspace, offset) = (Some(self.keyspace.clone()), self.offset);
        (self.observer)(News::Progress(
            &format!("uploading {}", self.keyspace.name),
            offset,
            None,
        ));
        match self.cluster.ask(Op::Upload(Upload {
            keyspace,
            offset,
            state,
            sha256,
        })) {
            Err(Error::Unavailable(why)) => {
                Err(Error::Unavailable(format!("{why}; run the restore again")))
            }
            result => result.map(drop),
        }
    }
}

impl Write for Uploader<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        self.send(Bytes::copy_from_slice(piece), Bytes::new())?;
        self.hash.update(piece);
        self.offset += piece.len() as u64;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
