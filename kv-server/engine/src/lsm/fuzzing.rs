//! Entry points for the fuzz targets in `tests/fuzz`. They skip the checksums, which a fuzzer cannot guess. No input may cause a panic, in
//! a decoder or in the use of what it has accepted.

use std::path::PathBuf;
use std::sync::Arc;

use raft_log::vfs::RealFs;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{Reader, put_checksum};
use super::compression::{decompress, decompressed_len};
use super::files::Files;
use super::manifest::{Contents, Root, decode_edits, encode_edit, split_edits};
use super::options::LsmOptions;
use super::page::Page;
use super::section::{Section, SectionFilter};
use super::table::{Directory, MAGIC};
use super::tree::file_bytes;

/// The offset of the index or directory: all blocks that it lists must end before it.
const LIMIT: u64 = 1 << 32;
const TABLE_ID: u64 = 1;

/// Feeds the input to the decoders of pages, indexes, directories, `ROOT` and manifests.
pub fn decoders(data: &[u8]) {
    accepted(data);
}

/// Feeds the input to the decoders of the former engine's files.
pub fn legacy(data: &[u8]) {
    crate::legacy::fuzz(data);
}

/// Which decoders accept the input.
fn accepted(data: &[u8]) -> [bool; 5] {
    let _ = split_edits(data);
    if let Some(len) = decompressed_len(data) {
        let mut bytes = vec![0; len];
        std::hint::black_box(decompress(data, &mut bytes) && page(&bytes));
    }
    // Nothing here opens a file.
    let files = Files::new(
        Arc::new(RealFs::new()),
        PathBuf::new(),
        LsmOptions::default(),
    );
    [
        page(data),
        index(data, &files),
        directory(data),
        root(data),
        manifest(data, &files),
    ]
}

/// Keys to search for. Those that the input ends with often resemble the stored ones.
fn probes(data: &[u8]) -> impl Iterator<Item = &[u8]> {
    let extremes: [&[u8]; 3] = [&[], &[0], &[0xff; 9]];
    extremes.into_iter().chain(data.rchunks(7).take(16))
}

fn page(data: &[u8]) -> bool {
    if !Page::is_valid(data) {
        return false;
    }
    let page = Page::new(data);
    let key_of = |row: usize| [page.prefix(), page.row(row).0].concat();
    let search = |key: &[u8]| match page.search(key) {
        Ok(row) => assert_eq!(key_of(row), key),
        Err(below) => assert!(below <= page.rows),
    };
    for row in 0..page.rows {
        assert!(
            page.row(row)
                .1
                .is_none_or(|value| data.get(value).is_some())
        );
        search(&key_of(row));
    }
    probes(data).for_each(search);
    true
}

fn index(data: &[u8], files: &Files) -> bool {
    let section = Section::decode(data, LIMIT, &files.cache);
    let Some((section, filter)) = section.zip(SectionFilter::decode(data, &files.cache)) else {
        return false;
    };
    assert!(section.pages.is_sorted_by(|a, b| a.end() <= b.offset));
    for key in probes(data) {
        assert!(section.pages[section.fences.interval(key)].end() <= LIMIT);
        std::hint::black_box(filter.bits.may_contain(xxh3_64(key)));
    }
    drop((section, filter));
    assert_eq!(files.cache.bytes(), 0);
    true
}

/// The input follows the magic.
fn directory(data: &[u8]) -> bool {
    let Some(directory) = Directory::decode(&[&MAGIC[..], data].concat(), TABLE_ID, LIMIT) else {
        return false;
    };
    for key in probes(data) {
        assert!(
            directory.sections[directory.fences.interval(key)]
                .block
                .end()
                <= LIMIT
        );
    }
    true
}

fn root(data: &[u8]) -> bool {
    let mut block = data[..data.len().min(40)].to_vec();
    let checksum = xxh3_64(&block);
    put_checksum(&mut block, checksum);
    Root::decode(data).or(Root::decode(&block)).is_some()
}

/// An edit without its length and padding.
fn payload(old: &Contents, new: &Contents) -> Vec<u8> {
    let edit = encode_edit(old, new);
    let (len, rest) = edit.split_first_chunk().expect("an edit has a length");
    rest[..u32::from_le_bytes(*len) as usize].to_vec()
}

/// The input is a list of edits, each after its length as a varint.
fn manifest(data: &[u8], files: &Arc<Files>) -> bool {
    let mut reader = Reader(data);
    let edits: Vec<_> = std::iter::from_fn(|| reader.bytes()).collect();
    let Some(contents) = decode_edits(&edits, files) else {
        return false;
    };
    std::hint::black_box(file_bytes(&contents.runs));
    for run in &contents.runs {
        for extent in &run.extents {
            assert!(
                run.find(&extent.from)
                    .is_some_and(|found| Arc::ptr_eq(found, extent))
            );
            assert_eq!(run.overlapping(&extent.from, &extent.to).len(), 1);
        }
        for key in probes(data) {
            assert!(
                run.find(key)
                    .is_none_or(|found| found.from <= key && found.to > key)
            );
        }
    }
    let whole = payload(&Contents::default(), &contents);
    let again = decode_edits(&[&whole[..]], files).expect("the encoder's output is valid");
    assert_eq!(payload(&Contents::default(), &again), whole);
    !edits.is_empty()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raft_log::vfs::SimFs;
    use raft_log::vfs::sim::Rng;

    use super::*;
    use crate::Engine;
    use crate::conformance::{batch, put};
    use crate::lsm::LsmEngine;
    use crate::lsm::codec::put_bytes;
    use crate::lsm::manifest::{ROOT, read};
    use crate::lsm::table::Block;

    /// One encoding from a real engine for each decoder, in the order of [`accepted`].
    fn valid_encodings() -> [Vec<u8>; 5] {
        let fs = SimFs::new(1);
        let options = LsmOptions {
            block_bytes: 512,
            ..LsmOptions::default()
        };
        let engine = LsmEngine::open_stepped(fs.shared(), Path::new("/engine"), options).unwrap();
        let files = &engine.shared.files;
        let rows = (0..200).map(|n| put(&format!("k{n:03}"), &"v".repeat(n % 50)));
        engine.write(batch(1, rows)).unwrap();
        engine.persist().unwrap();
        let first = read(files).unwrap().contents;
        engine.write(batch(2, [put("a", "1")])).unwrap();
        engine.drop_range(b"k050", b"k100").unwrap();
        let second = read(files).unwrap().contents;
        let mut edits = Vec::new();
        put_bytes(&mut edits, &payload(&Contents::default(), &first));
        put_bytes(&mut edits, &payload(&first, &second));

        let table = &first.runs[0].extents[0].table;
        let file = fs.read_file(table.path()).unwrap();
        let bytes = |block: Block| file[block.offset as usize..block.end() as usize].to_vec();
        // The directory follows the magic and a table id of one byte.
        let directory = [
            &[TABLE_ID as u8][..],
            &bytes(table.directory_block)[MAGIC.len() + 1..],
        ]
        .concat();
        [
            bytes(table.page_of(b"k000").unwrap()),
            bytes(table.directory().unwrap().sections[0].block),
            directory,
            fs.read_file(files.dir.join(ROOT)).unwrap()[..48].to_vec(),
            edits,
        ]
    }

    fn mutate(data: &mut Vec<u8>, rng: &mut Rng) {
        // Most lengths and counts are near the start.
        let len = if rng.chance(1, 2) {
            data.len().min(24)
        } else {
            data.len()
        };
        let at = rng.below(len as u64 + 1) as usize;
        match rng.below(6) {
            0 => data.truncate(at),
            1 => data.insert(at, rng.next_u64() as u8),
            2 => drop(data.splice(at..at, [0xff; 9])),
            _ if at == data.len() => data.push(0),
            3 => data[at] = [0, 1, 0x7f, 0x80, 0xff][rng.below(5) as usize],
            _ => data[at] ^= 1 << rng.below(8),
        }
    }

    #[test]
    fn mutated_encodings_cause_no_panic() {
        let seed = flotilla_effort::number("FLOTILLA_SEED").unwrap_or(1);
        let mut rng = Rng::new(seed);
        for (decoder, valid) in valid_encodings().iter().enumerate() {
            assert!(accepted(valid)[decoder], "decoder {decoder}");
            for _ in 0..flotilla_effort::pick(300, 3_000, 200_000) {
                let mut data = valid.clone();
                (0..=rng.below(3)).for_each(|_| mutate(&mut data, &mut rng));
                let outcome = std::panic::catch_unwind(|| {
                    decoders(&data);
                    legacy(&data);
                });
                assert!(outcome.is_ok(), "FLOTILLA_SEED={seed}, input {data:02x?}");
            }
        }
    }
}
