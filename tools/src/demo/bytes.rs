//! One write as it lies on a member's disk, each field with its name; and a copy of that with a bit that flipped.
//!
//! The fields are those of `docs/internals/format.md`, from "Batches" on.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use flotilla_etcd::pb::command::{Command as Entry, command::Op};
use prost::Message;
use raft_log::log::inspect::{self, BatchInfo, DiskRecord};
use raft_log::vfs::RealFs;
use serde::Serialize;

/// Bytes before the payload of a record, and before the content of an entry.
const RECORD_HEAD: usize = 24;
const ENTRY_HEAD: usize = 24;
const BATCH_HEAD: usize = 64;
/// Name, first byte and length of the fields at the beginning of a batch that are shown.
const OF_BATCH: [(&str, usize, usize); 6] = [
    ("magic", 0, 4),
    ("batch sequence", 16, 8),
    ("synced sequence", 32, 8),
    ("length", 40, 4),
    ("body checksum", 52, 4),
    ("header checksum", 60, 4),
];
/// The same for an entry, from the beginning of its record on.
const OF_ENTRY: [(&str, usize, usize); 4] = [
    ("keyspace", 0, 8),
    ("record checksum", 16, 4),
    ("index", RECORD_HEAD, 8),
    ("term", RECORD_HEAD + 8, 8),
];

/// A field. The lesson about SQL has a statement in `value`, and its result in `hex`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) hex: String,
    pub(super) value: String,
}

/// A batch with the write of a key.
#[derive(Debug)]
pub(super) struct Found {
    path: PathBuf,
    /// Where the content of the entry is in the file.
    content_at: u64,
    pub(super) len: u64,
    pub(super) rows: Vec<Row>,
}

impl Found {
    /// The name of the file.
    pub(super) fn file(&self) -> String {
        self.path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }
}

/// Finds the newest write of a key in a data directory that may be in use.
pub(super) fn find(data_dir: &Path, key: &str) -> Result<Option<Found>, String> {
    let log = data_dir.join("log");
    let vfs = RealFs::new();
    let ids = inspect::segment_ids(&vfs, &log).map_err(|error| error.to_string())?;
    for id in ids.into_iter().rev() {
        let mut newest = None;
        let mut visit = |batch: BatchInfo| {
            if batch.records.iter().any(|(_, record)| writes(record, key)) {
                newest = Some(batch);
            }
        };
        let segment =
            inspect::segment(&vfs, &log, id, &mut visit).map_err(|error| error.to_string())?;
        if let Some(batch) = newest {
            return read(segment.path, &batch, key).map(Some);
        }
    }
    Ok(None)
}

fn writes(record: &DiskRecord, key: &str) -> bool {
    let DiskRecord::Entry(entry) = record else {
        return false;
    };
    let command = Entry::decode(entry.payload.clone());
    matches!(command.map(|command| command.op), Ok(Some(Op::Put(put))) if put.key == key.as_bytes())
}

fn read(path: PathBuf, batch: &BatchInfo, key: &str) -> Result<Found, String> {
    let mut bytes = vec![0; usize::try_from(batch.len).expect("a batch fits the address space")];
    let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, batch.offset));
    read.map_err(|error| format!("reading {}: {error}", path.display()))?;
    // Records are padded to a multiple of 8 bytes.
    let (mut at, mut length) = (BATCH_HEAD, 0);
    for (_, record) in &batch.records {
        length = number(&bytes[at + 12..at + 16]) as usize;
        if writes(record, key) {
            break;
        }
        at += RECORD_HEAD + length.next_multiple_of(8);
    }
    let content = at + RECORD_HEAD + ENTRY_HEAD..at + RECORD_HEAD + length;
    let field = |(name, from, len): &(&'static str, usize, usize), start| {
        let field = &bytes[start + from..start + from + len];
        let value = match *name {
            "magic" => field.escape_ascii().to_string(),
            name if name.starts_with("checksum") => format!("{:08x}", number(field)),
            _ => number(field).to_string(),
        };
        Row {
            name,
            hex: hex(field),
            value,
        }
    };
    let mut rows: Vec<_> = OF_BATCH.iter().map(|one| field(one, 0)).collect();
    rows.extend(OF_ENTRY.iter().map(|one| field(one, at)));
    rows.push(Row {
        name: "your data",
        hex: hex(&bytes[content.clone()]),
        value: bytes[content.clone()].escape_ascii().to_string(),
    });
    Ok(Found {
        path,
        content_at: batch.offset + content.start as u64,
        len: batch.len,
        rows,
    })
}

/// Integers are little-endian on disk.
fn number(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn hex(bytes: &[u8]) -> String {
    let bytes: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    bytes.join(" ")
}

/// Copies the log of a data directory, flips one bit in the write of a key there, and returns what `flotilla log verify` says; none while
/// it takes that for a write that a crash tore.
pub(super) fn flip(data_dir: &Path, key: &str) -> Result<Option<String>, String> {
    let copy = data_dir.with_extension("copy");
    let flipped = flip_in(data_dir, &copy, key);
    // It has served.
    drop(fs::remove_dir_all(&copy));
    flipped
}

fn flip_in(data_dir: &Path, copy: &Path, key: &str) -> Result<Option<String>, String> {
    let failed = |error: std::io::Error| format!("copying {}: {error}", data_dir.display());
    fs::create_dir_all(copy.join("log")).map_err(failed)?;
    fs::copy(data_dir.join("IDENTITY"), copy.join("IDENTITY")).map_err(failed)?;
    for entry in fs::read_dir(data_dir.join("log")).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        fs::copy(entry.path(), copy.join("log").join(entry.file_name())).map_err(failed)?;
    }
    let found = find(copy, key)?.ok_or_else(|| format!("the copy has no {key}"))?;
    let file = File::options()
        .read(true)
        .write(true)
        .open(&found.path)
        .map_err(failed)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, found.content_at)
        .map_err(failed)?;
    file.write_all_at(&[byte[0] ^ 1], found.content_at)
        .map_err(failed)?;
    let program = std::env::current_exe().map_err(failed)?;
    let output = Command::new(program)
        .args(["log", "verify"])
        .arg(copy)
        .output()
        .map_err(failed)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let damage = text.lines().find_map(|line| line.strip_prefix("damage: "));
    Ok(damage.map(|damage| {
        let (first, _) = damage.split_once("; ").unwrap_or((damage, ""));
        let (_, place) = first.rsplit_once("/log/").unwrap_or(("", first));
        place.to_owned()
    }))
}
