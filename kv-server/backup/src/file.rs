//! An archive in one file, which `snapshot save` and `Db::backup` write if there are several keyspaces.
//!
//! The file is a stream of the objects in the order in which the writer stored them, so writing it needs no disk and no known length. It
//! starts and ends like the backup of one keyspace: etcd's tools accept it, and older releases refuse its version.
//! `docs/internals/format.md` has the layout.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use flotilla_keyspace::mvcc::{ARCHIVE_HEADER as HEADER, is_archive_file};
use flotilla_keyspace::mvcc::{BackupInfo, BackupSource};
use flotilla_keyspace::sha256::Sha256;

use crate::archive::{MOMENTS, Storage};
use crate::pb::Report;
use crate::pb::request::Op;
use crate::{Archive, CallError, Cluster, Error, Plan, Result, Sink, Stored, When, WriteOptions};

/// The file without its checksum is a multiple of this, which tells etcd's tools that a checksum follows.
const BLOCK: u64 = 512;
const HASH_BYTES: u64 = 32;
/// Small, because the writer runs beside a database, and an object in a file costs no request.
const OBJECT_BYTES: usize = 1 << 20;
/// The bytes of the two lengths before each object.
const LENGTHS_BYTES: u64 = 5;

/// Counts and hashes the bytes that pass.
struct Hashed<T> {
    inner: T,
    hash: Sha256,
    len: u64,
}

impl<T> Hashed<T> {
    fn new(inner: T) -> Self {
        let (hash, len) = (Sha256::new(), 0);
        Self { inner, hash, len }
    }

    fn count(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.len += bytes.len() as u64;
    }
}

impl Hashed<&mut dyn Write> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.count(bytes);
        self.inner.write_all(bytes)
    }

    fn write_object(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.write(&[u8::try_from(name.len()).map_err(io::Error::other)?])?;
        let len = u32::try_from(content.len()).map_err(io::Error::other)?;
        self.write(&len.to_le_bytes())?;
        self.write(name.as_bytes())?;
        self.write(content)
    }

    /// Ends the file with an object without a name, and the checksum.
    fn finish(mut self) -> io::Result<()> {
        let len = self.len + LENGTHS_BYTES;
        let padding = len.next_multiple_of(BLOCK) - len;
        self.write_object("", &[0; BLOCK as usize][..padding as usize])?;
        self.inner.write_all(&self.hash.finalize())?;
        self.inner.flush()
    }
}

impl Read for Hashed<&mut dyn Read> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.inner.read(buffer)?;
        self.count(&buffer[..len]);
        Ok(len)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn names_in<T>(objects: &BTreeMap<String, T>, folder: &str, names: Range<&str>) -> Vec<String> {
    let all = objects.keys().filter_map(|name| name.split_once('/'));
    let wanted = all.filter(|(own, name)| *own == folder && names.contains(name));
    wanted.map(|(_, name)| name.to_owned()).collect()
}

/// Passes each new object on. It keeps only the content of moments, because the writer of a new archive reads nothing else.
struct Stream {
    sender: SyncSender<(String, Bytes)>,
    objects: Mutex<BTreeMap<String, Option<Bytes>>>,
}

impl Storage for Stream {
    fn location(&self) -> String {
        "the backup".to_owned()
    }

    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        Ok(lock(&self.objects).get(name).cloned().flatten())
    }

    fn put_new(&self, name: &str, content: Bytes) -> io::Result<bool> {
        let mut objects = lock(&self.objects);
        if objects.contains_key(name) {
            return Ok(false);
        }
        let kept = name.starts_with(MOMENTS).then(|| content.clone());
        let sent = self.sender.send((name.to_owned(), content));
        sent.map_err(|_| ErrorKind::BrokenPipe)?;
        objects.insert(name.to_owned(), kept);
        Ok(true)
    }

    fn list(&self, folder: &str, names: Range<&str>) -> io::Result<Vec<String>> {
        Ok(names_in(&lock(&self.objects), folder, names))
    }

    /// The objects stay in the file, where no moment lists them.
    fn delete(&self, names: &[String]) -> io::Result<()> {
        lock(&self.objects).retain(|name, _| !names.contains(name));
        Ok(())
    }
}

/// Withholds the writer's report, which would count the backup before the file is complete.
struct Unreported<'a>(&'a dyn Cluster);

impl Cluster for Unreported<'_> {
    fn call(&self, op: Op, sink: Sink<'_>) -> std::result::Result<(), CallError> {
        match op {
            Op::Report(_) => Ok(()),
            op => self.0.call(op, sink),
        }
    }
}

/// Writes all keyspaces as of one moment. Pass the result to [`report_file`] once the file has reached its destination.
///
/// # Errors
/// Of `out` and of [`crate::write`]. The file then has no checksum, so no restore accepts it.
pub fn write_file(
    cluster: &dyn Cluster,
    out: &mut dyn Write,
    is_stopped: &(dyn Fn() -> bool + Sync),
) -> Result<Stored> {
    let failed = || Error::io("write the backup");
    let mut out = Hashed::new(out);
    out.write(HEADER).map_err(failed())?;
    let (sender, objects) = sync_channel(0);
    let save = move || {
        let objects = Mutex::default();
        let archive = Archive::new(Arc::new(Stream { sender, objects }));
        let options = WriteOptions {
            object_bytes: OBJECT_BYTES,
            ..WriteOptions::default()
        };
        crate::write(&archive, &Unreported(cluster), options, is_stopped, &|_| ())
    };
    // `out` cannot leave this thread, so the writer of the archive gets another one.
    let newest = std::thread::scope(|scope| {
        let writer = std::thread::Builder::new().name("backup-file".to_owned());
        let writer = writer.spawn_scoped(scope, save);
        let writer = writer.map_err(Error::io("start a thread"))?;
        let written = (objects.into_iter())
            .try_for_each(|(name, content): (String, Bytes)| out.write_object(&name, &content));
        let newest = writer.join();
        let newest = newest.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        written.map_err(failed()).and(newest)
    })?;
    let complete = newest.filter(|moment| moment.defect.is_empty());
    let moment = complete.ok_or_else(|| Error::Unavailable("the backup was stopped".to_owned()))?;
    out.finish().map_err(failed())?;
    Ok(moment)
}

/// Lets the alert `backup-old` count a file.
///
/// # Errors
/// Of the cluster.
pub fn report_file(cluster: &dyn Cluster, moment: &Stored) -> Result<()> {
    let saved = moment.keyspaces.iter();
    let report = Report {
        keyspaces: saved.filter_map(|saved| saved.keyspace.clone()).collect(),
        is_quiet: false,
    };
    cluster.ask(Op::Report(report)).map(drop)
}

/// The layout of a file whose checksum matches.
#[derive(Debug)]
pub struct FileIndex {
    /// The bytes of the whole file.
    pub len: u64,
    hash: [u8; 32],
    /// The offset and the length of each object.
    objects: BTreeMap<String, (u64, usize)>,
}

impl FileIndex {
    /// Reads a whole file.
    ///
    /// # Errors
    /// Of the reader; `InvalidData` for a file that is damaged, truncated or no archive.
    pub fn read(from: &mut dyn Read) -> io::Result<Self> {
        let mut from = Hashed::new(from);
        let objects = read_objects(&mut from);
        let damaged = |what| {
            let text = format!("offset {}: {what}", from.len);
            io::Error::new(ErrorKind::InvalidData, text)
        };
        let objects = objects.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => damaged("the backup is truncated or damaged"),
            _ => error,
        })?;
        let (hash, mut end) = (from.hash.finalize(), Vec::new());
        from.inner.take(HASH_BYTES + 1).read_to_end(&mut end)?;
        if end != hash {
            return Err(damaged("expected the SHA-256 of the preceding bytes"));
        }
        let len = from.len + HASH_BYTES;
        Ok(Self { len, hash, objects })
    }
}

fn read_objects(from: &mut Hashed<&mut dyn Read>) -> io::Result<BTreeMap<String, (u64, usize)>> {
    let (mut header, mut objects) = ([0; HEADER.len()], BTreeMap::new());
    from.read_exact(&mut header)?;
    if !is_archive_file(&header) {
        let text = "offset 0: expected the start of a backup of several keyspaces";
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    loop {
        let mut lengths = [0; LENGTHS_BYTES as usize];
        from.read_exact(&mut lengths)?;
        let [name_len, len @ ..] = lengths;
        let (mut name, len) = (vec![0; name_len.into()], u32::from_le_bytes(len));
        from.read_exact(&mut name)?;
        let place = (from.len, len as usize);
        if io::copy(&mut from.by_ref().take(len.into()), &mut io::sink())? < len.into() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if name.is_empty() {
            return Ok(objects);
        }
        objects.insert(String::from_utf8_lossy(&name).into_owned(), place);
    }
}

/// An archive in a file. It cannot be changed.
#[derive(Debug)]
pub struct ArchiveFile {
    file: Mutex<File>,
    index: FileIndex,
    location: String,
}

impl ArchiveFile {
    /// Verifies the file from its start. `location` is its name in messages.
    ///
    /// # Errors
    /// It cannot be read, or is damaged.
    pub fn open(mut file: File, location: String) -> Result<Arc<Self>> {
        let index = file.rewind();
        let index = index.and_then(|()| FileIndex::read(&mut BufReader::new(&file)));
        let index = index.map_err(|error| match error.kind() {
            ErrorKind::InvalidData => Error::Damaged(format!("{location}: {error}")),
            _ => Error::Io(format!("read {location}"), error),
        })?;
        let file = Mutex::new(file);
        Ok(Arc::new(Self {
            file,
            index,
            location,
        }))
    }

    /// The restore of all its keyspaces.
    ///
    /// # Errors
    /// It cannot be read, or a newer version wrote it.
    pub fn plan(self: &Arc<Self>) -> Result<Plan> {
        let archive = Archive::new(Arc::<Self>::clone(self));
        Plan::of_all(&archive, archive.select(When::Latest, false, &|_| ())?)
    }

    /// Describes the file by its default keyspace, which it replays below `scratch`.
    ///
    /// # Errors
    /// As [`Self::plan`], and of the replay.
    pub fn inspect(self: &Arc<Self>, scratch: &Path) -> Result<(BackupInfo, Stored)> {
        let plan = self.plan()?;
        let default = plan.parts.first();
        let default = default.ok_or_else(|| plan.archive.lacks("no default keyspace"))?;
        let source = BackupSource {
            cluster: plan.moment.cluster().cluster,
            member: 0,
        };
        let mut info = plan.replay_log(default, scratch, &|_| (), |replay| {
            let info = replay.inspect(source);
            info.map_err(Error::io("read the replayed state"))
        })?;
        (info.file_len, info.hash) = (self.index.len, self.index.hash);
        Ok((info, plan.moment))
    }
}

fn read_only() -> io::Error {
    io::Error::other("a backup file cannot be changed; name a directory")
}

impl Storage for ArchiveFile {
    fn location(&self) -> String {
        self.location.clone()
    }

    fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        let Some(&(offset, len)) = self.index.objects.get(name) else {
            return Ok(None);
        };
        let (mut file, mut content) = (lock(&self.file), vec![0; len]);
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut content)?;
        Ok(Some(content.into()))
    }

    fn put_new(&self, _: &str, _: Bytes) -> io::Result<bool> {
        Err(read_only())
    }

    fn list(&self, folder: &str, names: Range<&str>) -> io::Result<Vec<String>> {
        Ok(names_in(&self.index.objects, folder, names))
    }

    fn delete(&self, _: &[String]) -> io::Result<()> {
        Err(read_only())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_with(content: &[u8]) -> Vec<u8> {
        let mut file = Vec::new();
        let mut out = Hashed::new(&mut file as &mut dyn Write);
        out.write(HEADER).unwrap();
        out.write_object("data/a", content).unwrap();
        out.finish().unwrap();
        file
    }

    #[test]
    fn file_of_any_length_ends_as_etcdctl_expects() {
        for len in 470..520 {
            let file = file_with(&vec![7; len]);
            assert_eq!(file.len() as u64 % BLOCK, HASH_BYTES);
            let index = FileIndex::read(&mut &file[..]).unwrap();
            assert_eq!(index.len, file.len() as u64);
            assert_eq!(index.objects["data/a"], (19, len));
        }
    }

    #[test]
    fn truncated_extended_or_changed_file_is_damaged() {
        let file = file_with(b"content");
        let kind = |mut file: &[u8]| FileIndex::read(&mut file).unwrap_err().kind();
        assert_eq!(kind(&[&file[..], &[0]].concat()), ErrorKind::InvalidData);
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1 << (at % 8);
            assert_eq!(kind(&changed), ErrorKind::InvalidData, "{at}");
            assert_eq!(kind(&file[..at]), ErrorKind::InvalidData, "{at}");
        }
    }
}
