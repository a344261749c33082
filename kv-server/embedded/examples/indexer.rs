//! Indexes a directory tree, with one map of files and two secondary indexes. A database holds one tree: another `scan` reads only the
//! files that have changed, and forgets those that it does not find.
//!
//! ```text
//! $ cargo run -p flotilla-db --features postcard --example indexer -- index.data scan photos
//! 1204 files: 3 read, 1 removed
//! $ cargo run -p flotilla-db --features postcard --example indexer -- index.data duplicates
//! ```
#![expect(clippy::print_stdout, reason = "an example shows what it does")]
#![expect(clippy::disallowed_methods, reason = "it indexes the real file system")]

use std::io::{self, BufRead, BufReader};
use std::{collections::BTreeSet, fs, path::Path, time::SystemTime};

use flotilla::{Db, Map, Postcard, Txn};
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Serialize, Deserialize)]
struct File {
    size: u64,
    modified: Option<std::time::Duration>,
    hash: u128,
}

// Paths are bytes, because a file's name need not be UTF-8.
const FILES: Map<'_, Vec<u8>, Postcard<File>> = Map::new("files").schema("File 1");
const BY_HASH: Map<'_, (u128, Vec<u8>), ()> = Map::new("files by hash");
const BY_SIZE: Map<'_, (u64, Vec<u8>), ()> = Map::new("files by size");

/// FNV-1a, which needs no dependency. Compare two files before you delete one as a duplicate.
fn hash(path: &Path) -> io::Result<u128> {
    let mut reader = BufReader::new(fs::File::open(path)?);
    let mut hash = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128;
    while let chunk @ [_, ..] = reader.fill_buf()? {
        for &byte in chunk {
            hash = (hash ^ u128::from(byte)).wrapping_mul(1 << 88 | 0x13b);
        }
        let length = chunk.len();
        reader.consume(length);
    }
    Ok(hash)
}

/// Replaces or removes a file's row, together with its rows in the indexes.
fn set(txn: &Txn, path: &[u8], file: Option<&File>) -> flotilla::Result<()> {
    let (files, by_hash, by_size) = (txn.map(FILES)?, txn.map(BY_HASH)?, txn.map(BY_SIZE)?);
    if let Some(former) = files.take(path)? {
        by_hash.delete((former.hash, path))?;
        by_size.delete((former.size, path))?;
    }
    let Some(file) = file else { return Ok(()) };
    by_hash.put((file.hash, path), ())?;
    by_size.put((file.size, path), ())?;
    files.put(path, file)
}

/// After an error, such as an unreadable file, the transaction leaves the former index as it was.
fn scan(txn: &Txn, root: &Path) -> Result<String> {
    let files = txn.map(FILES)?;
    let (mut found, mut read, mut removed) = (BTreeSet::new(), 0, 0);
    let mut todo = vec![std::path::absolute(root)?.join("")];
    while let Some(path) = todo.pop() {
        let named = |error: io::Error| format!("{}: {error}", path.display());
        let metadata = path.symlink_metadata().map_err(named)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path).map_err(named)? {
                todo.push(entry.map_err(named)?.path());
            }
        } else if metadata.is_file() {
            let key = path.as_os_str().as_encoded_bytes();
            let modified = metadata.modified()?.duration_since(SystemTime::UNIX_EPOCH);
            let (size, modified) = (metadata.len(), modified.ok());
            if files.get(key)?.map(|file| (file.size, file.modified)) != Some((size, modified)) {
                let hash = hash(&path).map_err(named)?;
                set(
                    txn,
                    key,
                    Some(&File {
                        size,
                        modified,
                        hash,
                    }),
                )?;
                read += 1;
            }
            found.insert(key.to_vec());
        }
    }
    for path in files.iter().keys() {
        let path = path?;
        if !found.contains(&path) {
            set(txn, &path, None)?;
            removed += 1;
        }
    }
    Ok(format!(
        "{} files: {read} read, {removed} removed",
        files.len()?
    ))
}

fn duplicates(db: &Db) -> Result<()> {
    let by_hash = db.snapshot()?.map(BY_HASH)?;
    for key in by_hash.iter().keys() {
        let (hash, path) = key?;
        if by_hash.under(hash).keys().nth(1).transpose()?.is_some() {
            println!("{hash:032x} {:?}", String::from_utf8_lossy(&path));
        }
    }
    Ok(())
}

fn largest(db: &Db) -> Result<()> {
    for key in db.map(BY_SIZE)?.iter().keys().rev().take(10) {
        let (size, path) = key?;
        println!("{size:>12} {:?}", String::from_utf8_lossy(&path));
    }
    Ok(())
}

fn main() -> Result<()> {
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    let read_only = Db::options().read_only(true);
    match &args[..] {
        [dir, command, root] if command == "scan" => {
            let db = Db::open(dir)?;
            println!("{}", db.try_update(|txn| scan(txn, root.as_ref()))?);
            Ok(db.close()?)
        }
        [dir, command] if command == "duplicates" => duplicates(&read_only.open(dir)?),
        [dir, command] if command == "largest" => largest(&read_only.open(dir)?),
        _ => Err("usage: indexer DIR (scan TREE | duplicates | largest)".into()),
    }
}
