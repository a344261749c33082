//! The file `current`, and the version file that it names.
//!
//! ```text
//! current           version id u64  XXH3-128 of the version file  00
//! section "tables"  levels u8, each: runs u8, each: tables u32, each: id u64  00  checksum u128  sequence offset u64
//! ```

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use raft_log::vfs::Vfs;

use super::archive::{FOOTER_BYTES, Footer};
use super::input::{Cursor, Decoded, File, damaged, verify};
use crate::EngineError;

pub(super) const CURRENT: &str = "current";
const CURRENT_BYTES: u64 = 25;

/// The table ids of each run, newest run first.
type Runs = Vec<Vec<u64>>;

/// Reads and verifies the current version.
pub(super) fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Runs, EngineError> {
    let (id, checksum) = read_current(vfs, &dir.join(CURRENT))?;
    let path = dir.join(format!("v{id}"));
    let file = File::open(vfs, &path)?;
    let bytes = file.read(0, file.size()?)?;
    verify(&bytes, checksum).map_err(|what| damaged(&path, 0, what))?;
    decode(&path, &bytes)
}

fn read_current(vfs: &dyn Vfs, path: &Path) -> Result<(u64, u128), EngineError> {
    let file = File::open(vfs, path)?;
    let size = file.size()?;
    if size != CURRENT_BYTES {
        let what = format!("expected {CURRENT_BYTES} bytes, found {size}");
        return Err(damaged(path, 0, what));
    }
    decode_current(&file.read(0, size)?).map_err(|what| damaged(path, 0, what))
}

fn decode_current(bytes: &[u8]) -> Decoded<(u64, u128)> {
    let mut input = Cursor::new(bytes);
    let current = (input.u64()?, input.u128()?);
    input.constant("checksum type", &[0])?;
    Ok(current)
}

/// Decodes a version file. The checksum in `current` covers all of it, so this verifies none.
pub(super) fn decode(path: &Path, bytes: &[u8]) -> Result<Runs, EngineError> {
    let part = |range: &Range<u64>| &bytes[range.start as usize..range.end as usize];
    let size = bytes.len() as u64;
    let offset = size.saturating_sub(FOOTER_BYTES);
    let footer = Footer::decode(part(&(offset..size)), offset)
        .map_err(|what| damaged(path, offset, what))?;
    let section = |name: &str| {
        let found = footer.section(part(&footer.contents), name);
        found.map_err(|what| damaged(path, footer.contents.start, what))
    };
    // Tree type 0 keeps its values in the tables.
    for (name, expected) in [("format_version", 3), ("tree_type", 0)] {
        let range = section(name)?;
        let checked = Cursor::new(part(&range)).constant(name, &[expected]);
        checked.map_err(|what| damaged(path, range.start, what))?;
    }
    let range = section("tables")?;
    decode_runs(part(&range)).map_err(|what| damaged(path, range.start, what))
}

fn decode_runs(bytes: &[u8]) -> Decoded<Runs> {
    let mut input = Cursor::new(bytes);
    let mut runs = Vec::new();
    let mut seen = BTreeSet::new();
    for _level in 0..input.u8()? {
        for _run in 0..input.u8()? {
            let mut ids = Vec::new();
            for _table in 0..input.u32()? {
                let id = input.u64()?;
                input.constant("checksum type", &[0])?;
                // An intact table may not match this checksum: after a short write, `lsm-tree` hashed the rest of its buffer twice.
                input.u128()?;
                // Only bulk ingestion sets an offset, and no release used it.
                input.constant("sequence offset", &[0; 8])?;
                if !seen.insert(id) {
                    return Err(format!("table {id} is listed twice"));
                }
                ids.push(id);
            }
            runs.push(ids);
        }
    }
    match input.remaining() {
        0 => Ok(runs),
        extra => Err(format!("{extra} bytes follow the last level")),
    }
}
