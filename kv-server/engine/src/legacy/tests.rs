//! The decoder against directories that `lsm-tree` wrote, intact and damaged.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use flotilla_effort::pick;
use lsm_tree::CompressionType;
use raft_log::vfs::sim::{BytewiseFs, CrashKind, Fault, Rng};
use raft_log::vfs::{OpenMode, SharedVfs, SimFs, Vfs};
use xxhash_rust::xxh3::xxh3_128;

use super::archive::{FOOTER_BYTES, Footer};
use super::table::READ_AHEAD_BYTES;
use super::testing::{Sample, sample, sample_with};
use super::{Source, block, decode_mark, fuzz, remove};
use crate::{EngineError, Mark, Pair, Trouble};

static TINY: LazyLock<Sample> = LazyLock::new(|| sample_with(1, 6, 600, CompressionType::None));
static PLAIN: LazyLock<Sample> = LazyLock::new(|| sample(2, 90));
static LZ4: LazyLock<Sample> = LazyLock::new(|| sample_with(2, 90, 5000, CompressionType::Lz4));

type Content = (Vec<Mark>, Vec<Pair>);

fn dir() -> &'static Path {
    Path::new("/engine")
}

fn installed(sample: &Sample) -> SimFs {
    let fs = SimFs::new(0);
    sample.install(&fs, dir());
    fs
}

fn source(fs: &SimFs) -> Source {
    Source::open(&fs.shared(), dir()).unwrap().unwrap()
}

fn read(vfs: &SharedVfs) -> Result<Content, EngineError> {
    let source = Source::open(vfs, dir())?.expect("the directory has an engine");
    let rows = source.rows().collect::<Result<Vec<_>, _>>()?;
    Ok((source.marks()?, rows))
}

fn content(sample: &Sample) -> Content {
    (
        sample.marks.clone(),
        sample.rows.clone().into_iter().collect(),
    )
}

#[track_caller]
fn assert_damage(fs: &SimFs, case: &str) -> String {
    let Err(error) = read(&fs.shared()) else {
        panic!("{case}: the damage was not noticed");
    };
    assert_eq!(error.trouble(), Trouble::Damage, "{case}: {error}");
    error.to_string()
}

fn table_paths(fs: &SimFs) -> Vec<PathBuf> {
    let tables = source(fs).runs.into_iter().flatten();
    tables.map(|table| table.path).collect()
}

fn version_path(fs: &SimFs) -> PathBuf {
    let current = fs.read_file(dir().join("current")).unwrap();
    let id = u64::from_le_bytes(current[..8].try_into().unwrap());
    dir().join(format!("v{id}"))
}

fn live_paths(fs: &SimFs) -> Vec<PathBuf> {
    let mut paths = table_paths(fs);
    paths.extend([dir().join("current"), version_path(fs)]);
    paths
}

/// The data blocks and the metadata block of a table.
fn split(table: &[u8]) -> (Vec<Vec<u8>>, Vec<u8>) {
    let offset = table.len() - FOOTER_BYTES as usize;
    let footer = Footer::decode(&table[offset..], offset as u64).unwrap();
    let contents = &table[footer.contents.start as usize..offset];
    let [mut data, meta] = ["data", "meta"].map(|name| {
        let range = footer.section(contents, name).unwrap();
        &table[range.start as usize..range.end as usize]
    });
    let mut blocks = Vec::new();
    while !data.is_empty() {
        let (first, rest) = data.split_at(block::length(data).unwrap() as usize);
        blocks.push(first.to_vec());
        data = rest;
    }
    (blocks, meta.to_vec())
}

/// A table of these blocks in which all checksums match.
fn join(blocks: &[Vec<u8>], meta: &[u8]) -> Vec<u8> {
    let data = blocks.concat();
    let mut table = Vec::new();
    let mut contents = b"TOC!\x02\0\0\0".to_vec();
    for (name, section) in [(b"data", data.as_slice()), (b"meta", meta)] {
        contents.extend((table.len() as u64).to_le_bytes());
        contents.extend((section.len() as u64).to_le_bytes());
        contents.extend(4_u16.to_le_bytes());
        contents.extend_from_slice(name);
        table.extend_from_slice(section);
    }
    let offset = table.len() as u64;
    table.extend_from_slice(&contents);
    table.extend_from_slice(b"SFA!\x01\0");
    table.extend(xxh3_128(&contents).to_le_bytes());
    table.extend(offset.to_le_bytes());
    table.extend((contents.len() as u64).to_le_bytes());
    table
}

#[test]
fn intact_directory_read_twice_equals_the_model_and_is_unchanged() {
    for seed in 0..pick(2_u64, 5, 100) {
        let sample = sample(seed, seed as usize * 37 % 400);
        let fs = installed(&sample);
        let operations = fs.op_count();
        let source = source(&fs);
        for _ in 0..2 {
            let rows: Vec<Pair> = source.rows().map(Result::unwrap).collect();
            assert_eq!(
                (source.marks().unwrap(), rows),
                content(&sample),
                "seed {seed}"
            );
        }
        let sizes = table_paths(&fs)
            .into_iter()
            .map(|path| fs.file_len(path).unwrap());
        assert_eq!(source.bytes(), sizes.sum::<u64>());
        assert_eq!(fs.op_count(), operations);
    }
}

#[test]
fn sample_after_power_loss_has_several_runs_and_a_run_of_several_tables() {
    let fs = installed(&PLAIN);
    fs.crash(CrashKind::Power);
    let runs = source(&fs).runs;
    assert_eq!(runs.len(), 4);
    assert!(runs.iter().any(|run| run.len() > 1));
    assert_eq!(read(&fs.shared()).unwrap(), content(&PLAIN));
}

#[test]
fn bytewise_file_system_read_equals_the_model() {
    let vfs: SharedVfs = Arc::new(BytewiseFs::new(SimFs::new(0).shared()));
    vfs.create_dir_all(&dir().join("tables")).unwrap();
    for (path, bytes) in &TINY.files {
        let file = vfs.open(&dir().join(path), OpenMode::CreateNew).unwrap();
        file.write_all_at(bytes, 0).unwrap();
    }
    assert_eq!(read(&vfs).unwrap(), content(&TINY));
}

#[test]
fn lz4_blocks_read_equals_the_model() {
    let fs = installed(&LZ4);
    assert!(source(&fs).bytes() < source(&installed(&PLAIN)).bytes());
    assert_eq!(read(&fs.shared()).unwrap(), content(&LZ4));
}

#[test]
fn lz4_block_with_an_impossible_length_is_refused_before_allocation() {
    let fs = installed(&LZ4);
    let (mut blocks, _) = split(&fs.read_file(&table_paths(&fs)[0]).unwrap());
    let mut stored = blocks.remove(0);
    stored[25..29].fill(0xff);
    let result = block::decode(&Bytes::from(stored), block::DATA, true);
    assert!(result.is_err_and(|what| what.contains("cannot expand")));
}

#[test]
fn block_and_table_larger_than_the_read_buffer_read_equals_the_model() {
    let sample = sample_with(3, 120, 2 * READ_AHEAD_BYTES, CompressionType::None);
    assert_eq!(
        read(&installed(&sample).shared()).unwrap(),
        content(&sample)
    );
}

#[test]
fn flipped_byte_is_damage_or_changes_nothing() {
    let fs = installed(&TINY);
    let (vfs, expected) = (fs.shared(), content(&TINY));
    for path in live_paths(&fs) {
        for offset in (0..fs.file_len(&path).unwrap()).step_by(pick(7, 1, 1)) {
            let mask = 1_u8 << (offset % 8);
            let case = format!("{} at {offset}", path.display());
            fs.corrupt(&path, offset, mask).unwrap();
            match read(&vfs) {
                Ok(found) => assert_eq!(found, expected, "{case}"),
                Err(error) => assert_eq!(error.trouble(), Trouble::Damage, "{case}: {error}"),
            }
            fs.corrupt(&path, offset, mask).unwrap();
        }
    }
}

#[test]
fn damaged_block_ends_the_rows_with_an_error_that_names_file_and_offset() {
    let fs = installed(&PLAIN);
    let path = table_paths(&fs).remove(0);
    let offset = split(&fs.read_file(&path).unwrap()).0[0].len() as u64;
    fs.corrupt(&path, offset + block::HEADER_BYTES, 1).unwrap();
    let source = source(&fs);
    let mut rows = source.rows().skip_while(Result::is_ok);
    let text = rows.next().unwrap().unwrap_err().to_string();
    assert!(
        text.contains(&format!("{} at offset {offset}:", path.display())),
        "{text}"
    );
    assert!(rows.next().is_none());
}

#[test]
fn truncated_or_missing_file_is_damage_that_names_it() {
    let fs = installed(&TINY);
    for path in live_paths(&fs) {
        let name = path.display().to_string();
        let bytes = fs.read_file(&path).unwrap();
        for length in (0..bytes.len()).step_by(pick(23, 3, 1)) {
            fs.write_file(&path, &bytes[..length]).unwrap();
            assert!(assert_damage(&fs, &format!("{name} cut to {length}")).contains(&name));
        }
        fs.remove(&path).unwrap();
        assert!(assert_damage(&fs, &name).contains(&name));
        fs.write_file(&path, &bytes).unwrap();
    }
}

#[test]
fn swapped_files_are_damage() {
    let paths = live_paths(&installed(&TINY));
    for (index, one) in paths.iter().enumerate() {
        for other in &paths[..index] {
            let fs = installed(&TINY);
            let (first, second) = (fs.read_file(one).unwrap(), fs.read_file(other).unwrap());
            fs.write_file(one, &second).unwrap();
            fs.write_file(other, &first).unwrap();
            assert_damage(&fs, &format!("{} and {}", one.display(), other.display()));
        }
    }
}

#[test]
fn lost_repeated_or_reordered_block_is_damage() {
    let fs = installed(&PLAIN);
    for path in table_paths(&fs) {
        let (blocks, meta) = split(&fs.read_file(&path).unwrap());
        for index in 0..blocks.len() {
            let mut cases = vec![blocks.clone()];
            cases[0].remove(index);
            if index > 0 {
                cases.extend([blocks.clone(), blocks.clone()]);
                cases[1].swap(index - 1, index);
                cases[2][index].clone_from(&blocks[index - 1]);
            }
            for (case, changed) in cases.iter().enumerate() {
                fs.write_file(&path, &join(changed, &meta)).unwrap();
                assert_damage(
                    &fs,
                    &format!("{}, block {index}, case {case}", path.display()),
                );
            }
        }
        fs.write_file(&path, &join(&blocks, &meta)).unwrap();
        assert_eq!(read(&fs.shared()).unwrap(), content(&PLAIN));
    }
}

#[test]
fn failed_read_keeps_its_io_error_and_is_not_damage() {
    for pass in 0..1000 {
        let fs = installed(&TINY);
        fs.fail_nth(Fault::Read, pass);
        let result = read(&fs.shared());
        if fs.planned(Fault::Read) > 0 {
            assert_eq!(result.unwrap(), content(&TINY));
            return;
        }
        let error = result.unwrap_err();
        assert!(error.source.is::<io::Error>(), "{error}");
        assert_ne!(error.trouble(), Trouble::Damage, "{error}");
    }
    panic!("the sample needs too many reads");
}

#[test]
fn directory_without_current_is_no_engine_unless_it_has_a_table_or_a_later_version() {
    let fs = SimFs::new(0);
    let is_none = || Source::open(&fs.shared(), dir()).unwrap().is_none();
    fs.create_dir_all(dir()).unwrap();
    assert!(is_none());
    fs.create_dir_all(&dir().join("tables")).unwrap();
    fs.create_dir_all(&dir().join("4")).unwrap();
    for name in [
        "v0",
        ".tmpAbCdEf",
        "version",
        "version.new",
        "reserve",
        "v01",
        "tables/7~",
    ] {
        fs.write_file(dir().join(name), b"x").unwrap();
        assert!(is_none(), "{name}");
    }
    for name in ["v1", "tables/0"] {
        fs.write_file(dir().join(name), b"x").unwrap();
        assert!(assert_damage(&fs, name).contains(name));
        fs.remove(&dir().join(name)).unwrap();
    }
}

#[test]
fn own_record_of_another_shape_is_no_mark() {
    let (key, value) = (b"\0\x01\0\0\0\0\0\0\0\x07", b"\x02\x09\0\0\0\0\0\0\0");
    let mark = decode_mark(key, value).unwrap();
    assert_eq!((mark.group.0, mark.index.0, mark.record.len()), (7, 9, 0));
    assert!(decode_mark(&key[..9], value).is_none());
    assert!(decode_mark(key, &value[..8]).is_none());
    assert!(decode_mark(b"\0\x02\0\0\0\0\0\0\0\x07", value).is_none());
    assert!(decode_mark(key, b"\x01\x09\0\0\0\0\0\0\0").is_none());
}

#[test]
fn remove_after_a_crash_at_any_step_finishes_and_then_changes_nothing() {
    for step in 0..TINY.files.len() as u64 + 3 {
        let fs = installed(&TINY);
        for name in [".tmpAbCdEf", "reserve", "v01", "version"] {
            fs.write_file(dir().join(name), b"x").unwrap();
        }
        fs.fail_after(step);
        let _ = remove(&fs, dir());
        fs.crash(CrashKind::Power);
        remove(&fs, dir()).unwrap();
        assert_eq!(fs.list(dir()).unwrap(), ["reserve", "v01", "version"]);
        let operations = fs.op_count();
        remove(&fs, dir()).unwrap();
        assert_eq!(fs.op_count(), operations);
    }
}

#[test]
fn foreign_files_among_the_tables_are_ignored_and_survive_remove() {
    let fs = installed(&TINY);
    let tables = dir().join("tables");
    fs.write_file(tables.join("7~"), b"x").unwrap();
    fs.create_dir_all(&tables.join("999")).unwrap();
    assert_eq!(read(&fs.shared()).unwrap(), content(&TINY));
    remove(&fs, dir()).unwrap();
    assert_eq!(fs.list(dir()).unwrap(), ["tables"]);
    assert_eq!(fs.list(&tables).unwrap(), ["7~", "999"]);
}

#[test]
fn mutated_input_without_checksums_does_not_panic() {
    let mut inputs: Vec<Vec<u8>> = Vec::new();
    for fs in [installed(&PLAIN), installed(&LZ4)] {
        let (mut blocks, meta) = split(&fs.read_file(&table_paths(&fs)[0]).unwrap());
        let version = fs.read_file(version_path(&fs)).unwrap();
        inputs.extend([blocks.remove(0), meta, version]);
    }
    for seed in 0..pick(5_000, 50_000, 5_000_000) {
        let mut rng = Rng::new(seed);
        let mut data = inputs[seed as usize % inputs.len()].clone();
        for _ in 0..=rng.below(3) {
            let at = rng.below(data.len() as u64) as usize;
            match rng.below(8) {
                0 => data.truncate(at + 1),
                1 => data
                    .iter_mut()
                    .skip(at)
                    .take(12)
                    .for_each(|byte| *byte = 0xff),
                2 => data[at] = 0,
                _ => data[at] = rng.next_u64() as u8,
            }
        }
        let outcome = std::panic::catch_unwind(|| fuzz(&data));
        assert!(outcome.is_ok(), "seed {seed}");
    }
}
