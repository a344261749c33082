//! The durable list of runs and marks, and the commit of a change to it.
//!
//! ```text
//! ROOT:       two blocks of 4 KiB, each: magic | generation | manifest id | its length | its checksum | checksum of these 40 bytes
//! <id>.edits: edit ..., each: length u32 | removed extents | added extents | marks | numbers of history | zeros up to a multiple of 4 KiB
//! ```
//!
//! The first edit adds the whole state. The checksum of an edit is seeded with that of the edit before it, and `ROOT` has the last one.
//!
//! A commit has two phases. [`Manifest::stage`] appends an edit and syncs it; a failure there changes nothing. [`Manifest::publish`] writes
//! and syncs one block of `ROOT`, then the other. A crash may leave either state from the first of these writes on, so the caller can only
//! repeat that phase until it succeeds. Files of the former state may be removed afterwards: then no valid block names them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use raft_log::vfs::{OpenMode, Vfs, VfsFile};
use raft_log::{GroupId, Index};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::bugs::{Bug, bug};
use super::codec::{Reader, put_bytes, put_checksum, put_number};
use super::files::{Files, MANIFEST_SUFFIX, damaged, failed, remove, sync_dir};
use super::table::{Block, Table};
use super::tree::{Extent, Run, Size, missing};
use crate::{EngineError, Mark, Trouble};

pub(super) const ROOT: &str = "ROOT";
const MAGIC: &[u8; 8] = b"FLOTROT4";
/// No write shares a unit of this size with committed bytes, so a torn write damages none.
const BLOCK_BYTES: usize = 4096;
/// The manifest is rewritten when it has this size, and twice the size of its first edit.
const REWRITE_BYTES_MIN: u64 = if cfg!(test) { 32 << 10 } else { 1 << 20 };
/// The bounds of the zeros after the last edit. They let a commit drop tables on a full disk.
const SPARE_BYTES: (u64, u64) = (16 << 10, 1 << 20);

pub(super) type Marks = BTreeMap<GroupId, Mark>;

/// The content of a block of `ROOT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Root {
    /// Counts commits from 1.
    pub(super) generation: u64,
    pub(super) manifest: u64,
    pub(super) len: u64,
    checksum: u64,
}

impl Root {
    fn encode(self) -> Vec<u8> {
        let mut block = MAGIC.to_vec();
        for field in [self.generation, self.manifest, self.len, self.checksum] {
            block.extend_from_slice(&field.to_le_bytes());
        }
        let checksum = xxh3_64(&block);
        put_checksum(&mut block, checksum);
        block.resize(BLOCK_BYTES, 0);
        block
    }

    pub(super) fn decode(block: &[u8]) -> Option<Self> {
        let mut reader = Reader(block.strip_prefix(MAGIC)?);
        let root = Self {
            generation: reader.fixed()?,
            manifest: reader.fixed()?,
            len: reader.fixed()?,
            checksum: reader.fixed()?,
        };
        (reader.fixed()? == xxh3_64(&block[..40])).then_some(root)
    }

    /// Both blocks of `ROOT`; none for one that is damaged.
    pub(super) fn read(vfs: &dyn Vfs, dir: &Path) -> Result<[Option<Self>; 2], EngineError> {
        let path = dir.join(ROOT);
        let mut bytes = vec![0; 2 * BLOCK_BYTES];
        let file = vfs.open(&path, OpenMode::Read);
        let read = file.and_then(|file| match file.read_exact_at(&mut bytes, 0) {
            // The missing blocks count as damaged.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                let len = file.len()?.min(bytes.len() as u64);
                file.read_exact_at(&mut bytes[..len as usize], 0)
            }
            read => read,
        });
        read.map_err(failed("read", &path))?;
        Ok([0, BLOCK_BYTES].map(|start| Self::decode(&bytes[start..])))
    }
}

/// What the manifest says.
#[derive(Clone, Default)]
pub(super) struct Contents {
    pub(super) runs: Vec<Arc<Run>>,
    pub(super) marks: Marks,
}

/// The padded edit that leads from one state to the next.
pub(super) fn encode_edit(old: &Contents, new: &Contents) -> Vec<u8> {
    let mut out = vec![0; 4];
    let removed = missing(&old.runs, &new.runs);
    put_number(&mut out, removed.len() as u64);
    for (run, extent) in removed {
        put_number(&mut out, run);
        put_bytes(&mut out, &extent.from);
    }
    let added = missing(&new.runs, &old.runs);
    put_number(&mut out, added.len() as u64);
    for &(run, extent) in &added {
        put_number(&mut out, run);
        put_bytes(&mut out, &extent.from);
        put_bytes(&mut out, &extent.to);
        let (size, block) = (extent.size, extent.table.directory_block);
        let table = [extent.table.id, block.offset, block.len.into()];
        for number in [size.bytes, size.rows, size.tombstones]
            .into_iter()
            .chain(table)
        {
            put_number(&mut out, number);
        }
        put_checksum(&mut out, block.checksum);
    }
    let is_new = |mark: &&Mark| old.marks.get(&mark.group) != Some(mark);
    let marks: Vec<_> = new.marks.values().filter(is_new).collect();
    put_number(&mut out, marks.len() as u64);
    for mark in marks {
        put_number(&mut out, mark.group.0);
        put_number(&mut out, mark.index.0);
        put_bytes(&mut out, &mark.record);
    }
    for (at, (_, extent)) in (0..).zip(added) {
        if let Some((least, greatest)) = extent.numbers {
            for number in [at, least, greatest] {
                put_number(&mut out, number);
            }
        }
    }
    let len = u32::try_from(out.len() - 4).expect("the state fits in memory many times");
    out[..4].copy_from_slice(&len.to_le_bytes());
    out.resize(out.len().next_multiple_of(BLOCK_BYTES), 0);
    out
}

/// The payloads of the edits, and the checksum of the last one.
pub(super) fn split_edits(mut bytes: &[u8]) -> Option<(Vec<&[u8]>, u64)> {
    let (mut edits, mut checksum) = (Vec::new(), 0);
    while !bytes.is_empty() {
        let len = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
        let padded =
            bytes.split_off(..len.checked_add(4)?.checked_next_multiple_of(BLOCK_BYTES)?)?;
        checksum = xxh3_64_with_seed(padded, checksum);
        edits.push(&padded[4..][..len]);
    }
    Some((edits, checksum))
}

/// Applies the payloads of edits to an empty state.
pub(super) fn decode_edits(edits: &[&[u8]], files: &Arc<Files>) -> Option<Contents> {
    let mut extents: BTreeMap<(u64, &[u8]), _> = BTreeMap::new();
    let mut marks = Marks::new();
    for edit in edits {
        let (mut reader, mut added) = (Reader(edit), Vec::new());
        for _ in 0..reader.count()? {
            extents.remove(&(reader.number()?, reader.bytes()?))?;
        }
        for _ in 0..reader.count()? {
            let (run, from, to) = (reader.number()?, reader.bytes()?, reader.bytes()?);
            let size = Size {
                bytes: reader.number()?,
                rows: reader.number()?,
                tombstones: reader.number()?,
            };
            let table = (reader.number()?, Block::decode(&mut reader, 0, u64::MAX)?);
            if from >= to
                || extents
                    .insert((run, from), (to, size, table, None))
                    .is_some()
            {
                return None;
            }
            added.push((run, from));
        }
        for _ in 0..reader.count()? {
            let mark = Mark {
                group: GroupId(reader.number()?),
                index: Index(reader.number()?),
                record: Bytes::copy_from_slice(reader.bytes()?),
            };
            marks.insert(mark.group, mark);
        }
        while !reader.0.is_empty() {
            let name = added.get(usize::try_from(reader.number()?).ok()?)?;
            extents.get_mut(name)?.3 = Some((reader.number()?, reader.number()?));
        }
    }
    let mut tables = BTreeMap::new();
    let mut runs: BTreeMap<u64, Vec<Arc<Extent>>> = BTreeMap::new();
    for ((run, from), (to, size, (id, block), numbers)) in extents {
        let table = tables
            .entry(id)
            .or_insert_with(|| Table::new(files, id, block));
        let run = runs.entry(run).or_default();
        let conflicts =
            |last: &Arc<Extent>| last.to > from || last.numbers.is_some() != numbers.is_some();
        if table.directory_block != block || run.last().is_some_and(conflicts) {
            return None;
        }
        let (from, to) = (Bytes::copy_from_slice(from), Bytes::copy_from_slice(to));
        run.push(Extent::new(Arc::clone(table), from, to, size, numbers));
    }
    let runs = runs.into_iter().rev();
    let (history, mut runs): (Vec<_>, Vec<_>) = runs
        .filter_map(|(id, extents)| Run::new(id, extents))
        .partition(|run| run.is_history());
    runs.extend(history);
    Some(Contents { runs, marks })
}

/// The committed state, as it is found on disk.
pub(super) struct Found {
    pub(super) contents: Contents,
    pub(super) root: Root,
    /// The block of `ROOT` that counts.
    block: usize,
    /// Both blocks are whole, and name this state.
    pub(super) are_blocks_equal: bool,
    first_edit_bytes: u64,
}

/// Reads and verifies `ROOT` and the manifest. It changes nothing.
pub(super) fn read(files: &Arc<Files>) -> Result<Found, EngineError> {
    let roots = Root::read(&*files.vfs, &files.dir)?;
    let valid = (0..2).filter_map(|block| Some((block, roots[block]?)));
    let Some((block, root)) = valid.max_by_key(|(_, root)| root.generation) else {
        return Err(damaged(
            &files.dir.join(ROOT),
            "both blocks, at offsets 0 and 4096, are damaged",
        ));
    };
    let path = files.path(root.manifest, MANIFEST_SUFFIX);
    let file = files.vfs.open(&path, OpenMode::Read);
    let file = file.map_err(failed("open", &path))?;
    let (expected, len) = (root.len, file.len().map_err(failed("read", &path))?);
    if len < expected {
        return Err(damaged(
            &path,
            format!("expected at least {expected} bytes, found {len}"),
        ));
    }
    let mut bytes = vec![0; expected as usize];
    file.read_exact_at(&mut bytes, 0)
        .map_err(failed("read", &path))?;
    let Some((edits, _)) = split_edits(&bytes).filter(|(_, checksum)| *checksum == root.checksum)
    else {
        let text =
            format!("the bytes from offset 0 to {expected} do not match the checksum in {ROOT}");
        return Err(damaged(&path, text));
    };
    Ok(Found {
        contents: decode_edits(&edits, files)
            .ok_or_else(|| damaged(&path, "an edit is malformed"))?,
        root,
        block,
        are_blocks_equal: roots[0] == roots[1],
        first_edit_bytes: edits.first().map_or(0, |edit| edit.len() as u64),
    })
}

/// An open file with its name.
struct Named {
    path: PathBuf,
    file: Box<dyn VfsFile>,
}

impl Named {
    fn open(vfs: &dyn Vfs, path: PathBuf, mode: OpenMode) -> Result<Self, EngineError> {
        let file = vfs.open(&path, mode).map_err(failed("open", &path))?;
        Ok(Self { path, file })
    }

    fn write(&self, bytes: &[u8], offset: u64) -> Result<(), EngineError> {
        let written = self.file.write_all_at(bytes, offset);
        written.map_err(failed("write", &self.path))
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.file.sync_data().map_err(failed("sync", &self.path))
    }

    /// Writes zeros after `end` when less than half of the wanted ones are left. A full disk may refuse them.
    fn keep_spare(&self, end: u64, wanted: u64) -> Result<(), EngineError> {
        let len = self.file.len().map_err(failed("read", &self.path))?;
        if len >= end + wanted / 2 {
            return Ok(());
        }
        match self.write(&vec![0; (end + wanted - len) as usize], len) {
            // The log needs the last free bytes more.
            Err(error) if error.trouble() == Trouble::Full => self
                .file
                .set_len(len)
                .map_err(failed("truncate", &self.path)),
            written => written,
        }
    }
}

/// Commits changes. One thread at a time uses it. It opens its files for the first commit after [`Manifest::close`].
pub(super) struct Manifest {
    files: Arc<Files>,
    /// What the last successful [`Manifest::stage`] wrote.
    pub(super) contents: Contents,
    root: Root,
    root_file: Option<Named>,
    /// The blocks of `ROOT` that do not have `root` durably yet; the last one is written first.
    unpublished: Vec<usize>,
    edits: Option<Named>,
    /// False after a failed sync: the kernel may have dropped the pages, so the next edit starts a new file.
    may_append: bool,
    first_edit_bytes: u64,
}

impl Manifest {
    /// Commits the first state of a directory that has no `ROOT`. The caller syncs the directory.
    pub(super) fn create(
        files: &Arc<Files>,
        contents: Contents,
        next_id: &mut u64,
    ) -> Result<(), EngineError> {
        let root_file = Named::open(&*files.vfs, files.dir.join(ROOT), OpenMode::CreateNew)?;
        let mut manifest = Self {
            files: Arc::clone(files),
            contents: Contents::default(),
            root: Root::default(),
            root_file: Some(root_file),
            unpublished: Vec::new(),
            edits: None,
            may_append: false,
            first_edit_bytes: 0,
        };
        manifest.stage(contents, next_id)?;
        // The directory does not count yet, so the blocks may tear together.
        let blocks = manifest.root.encode().repeat(2);
        let root_file = manifest.root_file()?;
        root_file.write(&blocks, 0)?;
        root_file.sync()
    }

    /// Takes over a state that was read. Unless that `is_durable`, it writes both blocks of `ROOT` again, the worse one first. After a failed
    /// sync a block can be readable although it is not on the disk.
    pub(super) fn open(
        files: &Arc<Files>,
        found: Found,
        is_durable: bool,
    ) -> Result<Self, EngineError> {
        let mut manifest = Self {
            files: Arc::clone(files),
            contents: found.contents,
            root: found.root,
            root_file: None,
            unpublished: vec![found.block, 1 - found.block],
            edits: None,
            may_append: true,
            first_edit_bytes: found.first_edit_bytes,
        };
        if is_durable || bug(Bug::OpenTrustsRoot) {
            manifest.unpublished.clear();
        }
        manifest.publish()?;
        manifest.close();
        Ok(manifest)
    }

    /// Gives up its descriptors.
    pub(super) fn close(&mut self) {
        (self.root_file, self.edits) = (None, None);
    }

    fn root_file(&mut self) -> Result<&Named, EngineError> {
        let open = || {
            Named::open(
                &*self.files.vfs,
                self.files.dir.join(ROOT),
                OpenMode::ReadWrite,
            )
        };
        let file = self.root_file.take().map_or_else(open, Ok)?;
        Ok(self.root_file.insert(file))
    }

    /// Opens the file of edits, unless another program has truncated it since the last commit.
    fn open_edits(&mut self) -> Result<(), EngineError> {
        let path = self.files.path(self.root.manifest, MANIFEST_SUFFIX);
        let edits = Named::open(&*self.files.vfs, path, OpenMode::ReadWrite)?;
        self.may_append = edits.file.len().map_err(failed("read", &edits.path))? >= self.root.len;
        self.edits = self.may_append.then_some(edits);
        Ok(())
    }

    /// The id of the manifest file that the staged state is in.
    pub(super) fn id(&self) -> u64 {
        self.root.manifest
    }

    /// Makes the edit to a new state durable, whose tables are durable already. After an error the former state still counts.
    /// `new` has all runs, but only the marks that have changed.
    pub(super) fn stage(&mut self, new: Contents, next_id: &mut u64) -> Result<(), EngineError> {
        assert!(self.unpublished.is_empty(), "one commit at a time");
        // A lack of descriptors must not interrupt the second phase.
        self.root_file()?;
        if self.may_append && self.edits.is_none() {
            self.open_edits()?;
        }
        let table_bytes = Size::sum(new.runs.iter().map(|run| run.size)).bytes;
        let spare = (table_bytes / 32).clamp(SPARE_BYTES.0, SPARE_BYTES.1);
        let is_long = self.root.len >= REWRITE_BYTES_MIN.max(2 * self.first_edit_bytes);
        let root = if is_long || self.edits.is_none() {
            match self.rewrite(&new, spare, next_id) {
                Err(error) if error.trouble() == Trouble::Full && self.edits.is_some() => {
                    self.append(&new, spare)?
                }
                rewritten => rewritten?,
            }
        } else {
            self.append(&new, spare)?
        };
        self.contents.marks.extend(new.marks);
        (self.root, self.contents.runs, self.unpublished) = (root, new.runs, vec![1, 0]);
        Ok(())
    }

    fn append(&mut self, new: &Contents, spare: u64) -> Result<Root, EngineError> {
        let edits = self.edits.as_ref().expect("the caller has checked");
        let edit = encode_edit(&self.contents, new);
        let len = self.root.len + edit.len() as u64;
        edits.write(&edit, self.root.len)?;
        edits.keep_spare(len, spare)?;
        if !bug(Bug::ManifestNotSynced) {
            edits
                .sync()
                .inspect_err(|_| (self.edits, self.may_append) = (None, false))?;
        }
        Ok(Root {
            generation: self.root.generation + 1,
            manifest: self.root.manifest,
            len,
            checksum: xxh3_64_with_seed(&edit, self.root.checksum),
        })
    }

    fn rewrite(
        &mut self,
        new: &Contents,
        spare: u64,
        next_id: &mut u64,
    ) -> Result<Root, EngineError> {
        let (id, vfs) = (*next_id, &*self.files.vfs);
        *next_id += 1;
        let edits = Named::open(
            vfs,
            self.files.path(id, MANIFEST_SUFFIX),
            OpenMode::CreateNew,
        )?;
        let mut whole = Contents {
            runs: new.runs.clone(),
            marks: self.contents.marks.clone(),
        };
        whole.marks.extend(new.marks.clone());
        let edit = encode_edit(&Contents::default(), &whole);
        let len = edit.len() as u64;
        let written = (edits.write(&edit, 0))
            .and_then(|()| edits.keep_spare(len, spare))
            .and_then(|()| edits.sync())
            .and_then(|()| sync_dir(vfs, &self.files.dir));
        if let Err(error) = written {
            // Nothing names the file. If it stays, the next start removes it.
            let _ = remove(vfs, &edits.path);
            return Err(error);
        }
        (self.edits, self.may_append, self.first_edit_bytes) = (Some(edits), true, len);
        Ok(Root {
            generation: self.root.generation + 1,
            manifest: id,
            len,
            checksum: xxh3_64_with_seed(&edit, 0),
        })
    }

    /// Completes the commit. After an error a further call goes on with the same block. It writes that block again, so no sync is
    /// repeated over pages that the kernel may have dropped.
    pub(super) fn publish(&mut self) -> Result<(), EngineError> {
        while !self.unpublished.is_empty() {
            self.publish_block()?;
        }
        Ok(())
    }

    /// Writes and syncs the next block of `ROOT`.
    pub(super) fn publish_block(&mut self) -> Result<(), EngineError> {
        if let Some(&block) = self.unpublished.last() {
            let bytes = self.root.encode();
            let root_file = self.root_file()?;
            root_file.write(&bytes, (block * BLOCK_BYTES) as u64)?;
            root_file.sync()?;
            self.unpublished.pop();
        }
        Ok(())
    }
}
