//! Files that are not as the engine wrote them. Each read gives the right answer, or an error that names the file.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::LazyLock;

use raft_log::vfs::sim::CrashKind;

use super::crash::{Runner, Stored, assert_keeps_working, calls, crashed, last_state, sampled};
use super::*;
use crate::conformance::{GROUP, batch, mark, put};
use crate::lsm::parity::WIDTH_MAX;
use crate::lsm::table::MAGIC;
use crate::lsm::tree::tables;

/// A disk after the workload and a close.
fn closed() -> SimFs {
    static DISK: LazyLock<SimFs> = LazyLock::new(|| {
        let fs = SimFs::new(1);
        let mut runner = Runner::open(fs.shared()).unwrap();
        runner.run_to(calls()).unwrap();
        runner.engine.close().unwrap();
        fs
    });
    crashed(&DISK, CrashKind::Process, 0)
}

pub(super) fn version_path() -> PathBuf {
    Path::new(DIR).join("version")
}

/// The path of a table, a manifest or `ROOT`.
pub(super) fn path_of(name: &str) -> PathBuf {
    Path::new(DIR).join(FORMAT.to_string()).join(name)
}

fn all_files(fs: &SimFs) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = names(fs)
        .into_iter()
        .map(|name| path_of(&name))
        .chain([version_path()]);
    paths
        .filter_map(|path| fs.read_file(&path).ok().map(|bytes| (path, bytes)))
        .collect()
}

/// Opens the engine and reads everything. Returns whether that gave an error, which must be damage in one of the files.
fn is_noticed(fs: &SimFs, damaged: &[&PathBuf], case: &str) -> bool {
    let read = open(fs, small()).and_then(|engine| {
        for (key, value) in last_state().rows.iter().step_by(5) {
            assert_eq!(
                engine.get(key)?.as_ref(),
                Some(value),
                "{damaged:?}, {case}"
            );
        }
        assert_eq!(&Stored::of(&engine)?, last_state(), "{damaged:?}, {case}");
        Ok(())
    });
    let Err(error) = read else {
        return false;
    };
    let is_named = damaged
        .iter()
        .any(|path| error.to_string().contains(path.to_str().unwrap()));
    assert!(
        is_named && error.trouble() == Trouble::Damage,
        "{damaged:?}, {case}: {error}"
    );
    true
}

#[test]
fn flipped_byte_gives_an_error_or_the_right_answer() {
    let mut noticed = 0;
    for (path, bytes) in all_files(&closed()) {
        for offset in sampled(bytes.len(), 8, 150) {
            let fs = closed();
            // Flips in the low bits could turn `version` into that of a newer format.
            fs.corrupt(&path, offset as u64, 0x10 << (offset % 4))
                .unwrap();
            noticed += usize::from(is_noticed(&fs, &[&path], &format!("offset {offset}")));
        }
    }
    assert!(noticed > 0);
}

#[test]
fn truncated_file_gives_an_error_or_the_right_answer() {
    for (path, bytes) in all_files(&closed()) {
        for len in sampled(bytes.len(), 3, 40).chain([bytes.len() - 1]) {
            let fs = closed();
            fs.write_file(&path, &bytes[..len]).unwrap();
            let is_noticed = is_noticed(&fs, &[&path], &format!("length {len}"));
            // `ROOT` has a second block, and the manifest ends with spare zeros.
            let has_slack =
                path.ends_with("ROOT") || path.extension().is_some_and(|suffix| suffix == "edits");
            assert!(
                is_noticed || (has_slack && len > 0),
                "{path:?}, length {len}"
            );
        }
    }
}

#[test]
fn missing_file_fails_the_open_which_changes_nothing() {
    for (path, _) in all_files(&closed()) {
        let fs = closed();
        fs.remove(&path).unwrap();
        let before = all_files(&fs);
        assert!(open(&fs, small()).is_err(), "{path:?}");
        assert!(is_noticed(&fs, &[&path], "missing"));
        assert!(all_files(&fs) == before, "{path:?}");
    }
}

/// Pairs of different items.
fn pairs<T>(items: &[T]) -> impl Iterator<Item = (&T, &T)> {
    let all: Vec<_> = (0..items.len())
        .flat_map(|a| (0..a).map(move |b| (a, b)))
        .collect();
    sampled(all.len(), 12, 200).map(move |at| (&items[all[at].0], &items[all[at].1]))
}

#[test]
fn swapped_files_give_an_error() {
    for ((a, a_bytes), (b, b_bytes)) in pairs(&all_files(&closed())) {
        let fs = closed();
        fs.write_file(a, b_bytes).unwrap();
        fs.write_file(b, a_bytes).unwrap();
        assert!(is_noticed(&fs, &[a, b], "swapped"), "{a:?} and {b:?}");
    }
}

#[test]
fn swapped_pages_give_an_error_or_the_right_answer() {
    let whole = closed();
    let engine = open(&whole, small()).unwrap();
    let mut pages = Vec::new();
    for table in tables(&engine.shared.view.load_full().base.runs).values() {
        for at in 0..table.directory().unwrap().sections.len() {
            let section = table.section(at).unwrap();
            pages.extend(section.get().pages.iter().map(|page| (table.path(), *page)));
        }
    }
    let mut noticed = 0;
    for (a, b) in pairs(&pages) {
        let (fs, len) = (closed(), a.1.len.min(b.1.len) as usize);
        for ((from, source), (to, target)) in [(a, b), (b, a)] {
            let mut bytes = fs.read_file(to).unwrap();
            bytes[target.offset as usize..][..len]
                .copy_from_slice(&whole.read_file(from).unwrap()[source.offset as usize..][..len]);
            fs.write_file(to, &bytes).unwrap();
        }
        noticed += usize::from(is_noticed(
            &fs,
            &[&a.0, &b.0],
            &format!("{:?} and {:?}", a.1, b.1),
        ));
    }
    assert!(noticed > 0);
}

/// Where a table has its parity.
fn parity(table: &[u8]) -> Range<usize> {
    let directory = table.windows(MAGIC.len()).rposition(|part| part == MAGIC);
    let end = directory.unwrap();
    end - WIDTH_MAX.min(table.len() / 2)..end
}

/// Leaves only the search for one wrong byte, as in the tables of earlier releases.
fn erase_parity(fs: &SimFs, path: &Path) {
    let mut bytes = fs.read_file(path).unwrap();
    let place = parity(&bytes);
    bytes[place].fill(0);
    fs.write_file(path, &bytes).unwrap();
}

#[test]
fn damaged_sector_anywhere_in_a_table_costs_no_row() {
    // Tables below and above the full width, and one whose long values bypass the buffer.
    for (rows, value_bytes) in [(1, 1), (20, 100), (30, 100), (300, 100), (3, 20_000)] {
        let (whole, options) = (SimFs::new(1), LsmOptions::default);
        let engine = open(&whole, options()).unwrap();
        let row = |at: usize| put(&format!("key-{at}"), &at.to_string().repeat(value_bytes));
        engine.write(batch(1, (0..rows).map(row))).unwrap();
        engine.persist().unwrap();
        let path = engine.shared.lock().base.runs[0].extents[0].table.path();
        let expected = contents(&*engine.snapshot()).unwrap();
        engine.close().unwrap();
        let findings = |fs: &SimFs| {
            let report = inspect::verify(&fs.shared(), Path::new(DIR));
            report.unwrap().unwrap().findings.len()
        };
        assert_eq!(findings(&whole), 0);
        let bytes = whole.read_file(&path).unwrap();
        let sector = (bytes.len() / 4).min(4096);
        let anywhere = sampled(bytes.len() - sector, 10, 200).chain([0, bytes.len() - sector]);
        // A file of two sectors survives the loss of either.
        let aligned = (0..bytes.len() / 4096).filter(|_| bytes.len() >= 8192);
        let aligned = aligned.take(4).map(|at| (at * 4096, 4096));
        for (start, sector) in anywhere.map(|start| (start, sector)).chain(aligned) {
            let (fs, mut wrong) = (crashed(&whole, CrashKind::Process, 0), bytes.clone());
            wrong[start..][..sector].fill(0xa5);
            fs.write_file(&path, &wrong).unwrap();
            assert_eq!(findings(&fs), 1, "{rows} rows, at {start}");
            let engine = open(&fs, options()).unwrap();
            engine.correct_pages();
            let found = contents(&*engine.snapshot());
            assert!(found.unwrap() == expected, "{rows} rows, at {start}");
        }
    }
}

#[test]
fn merge_corrects_one_wrong_byte_and_avoids_wider_damage_while_writes_continue() {
    for wrong_bytes in [1, 2] {
        let (fs, engine, path, _) = with_damaged_table(false);
        if wrong_bytes == 2 {
            fs.corrupt(&path, 11, 1).unwrap();
        }
        erase_parity(&fs, &path);
        for index in 3..80 {
            let rows = [put("0", "1"), put("b", &index.to_string())];
            engine.write(batch(index, rows)).unwrap();
            engine.persist().unwrap();
            settle(&engine, Duration::ZERO);
        }
        engine.request_reclaim().unwrap();
        settle(&engine, Duration::ZERO);
        assert_eq!(
            engine.is_reclaiming().ok(),
            (wrong_bytes == 1).then_some(false)
        );
        assert!(engine.shared.lock().base.runs.len() <= 2);
        assert_eq!(engine.damage().is_some(), wrong_bytes == 2);
        engine.close().unwrap();

        let engine = open(&fs, small()).unwrap();
        assert_eq!(engine.get(b"b").unwrap().unwrap(), "79");
        assert_eq!(engine.verify_suspects().is_ok(), wrong_bytes == 1);
        match engine.get(b"a") {
            Ok(value) => assert_eq!((wrong_bytes, value), (1, Some("1".into()))),
            Err(error) => {
                assert!(wrong_bytes == 2 && error.to_string().contains(path.to_str().unwrap()));
            }
        }
    }
}

#[test]
fn wrong_byte_anywhere_in_a_table_is_corrected() {
    let (fs, engine, path, whole) = with_damaged_table(false);
    drop(engine);
    for offset in (0..whole.len()).filter(|offset| !parity(&whole).contains(offset)) {
        fs.write_file(&path, &whole).unwrap();
        erase_parity(&fs, &path);
        fs.corrupt(&path, offset as u64, [1, 0x80, 3][offset % 3])
            .unwrap();
        let engine = open(&fs, small()).unwrap();
        if let Err(error) = engine.get(b"a") {
            assert!(error.to_string().contains("the page"), "{error}");
            engine.correct_pages();
        }
        assert_eq!(engine.get(b"a").unwrap().unwrap(), "1", "offset {offset}");
        assert!(engine.verify_suspects().is_err(), "offset {offset}");
    }
}

#[test]
fn salvage_copies_exactly_the_rows_that_lookups_return_and_reports_the_others() {
    let (mut lost, copy) = (0, Path::new("/data/copy"));
    for (path, bytes) in all_files(&closed()) {
        if path.extension() != Some("tab".as_ref()) {
            continue;
        }
        for offset in sampled(bytes.len() - 1, 2, 40).chain([bytes.len() - 2]) {
            let fs = closed();
            erase_parity(&fs, &path);
            for at in [offset, offset + 1] {
                fs.corrupt(&path, at as u64, 1).unwrap();
            }
            let holes = salvage::copy(&fs.shared(), Path::new(DIR), copy).unwrap();
            let old = open(&fs, small()).unwrap();
            old.correct_pages();
            let new = LsmEngine::open_stepped(fs.shared(), copy, small()).unwrap();
            assert_eq!(new.marks(), old.marks());
            let mut rows = contents(&*new.snapshot()).unwrap();
            for (key, value) in &last_state().rows {
                match rows.remove(key) {
                    Some(found) => assert_eq!(found, value, "{path:?} at {offset}"),
                    None => {
                        let is_listed = holes.iter().any(|hole| hole.from <= key && hole.to > key);
                        assert!(is_listed && old.get(key).is_err(), "{path:?} at {offset}");
                        lost += 1;
                    }
                }
            }
            assert!(
                rows.is_empty(),
                "{path:?} at {offset}: deleted rows are back"
            );
        }
    }
    assert!(lost > 0);
}

/// An engine with two tables. The one with the key `a` is damaged; its path and former bytes come along.
fn with_damaged_table(is_truncated: bool) -> (SimFs, LsmEngine, PathBuf, Vec<u8>) {
    let fs = SimFs::new(1);
    let engine = open(&fs, small()).unwrap();
    for (index, key) in [(1, "a"), (2, "z")] {
        engine.write(batch(index, [put(key, "1")])).unwrap();
        engine.persist().unwrap();
    }
    let path = engine.shared.lock().base.runs[1].extents[0].table.path();
    let whole = fs.read_file(&path).unwrap();
    match is_truncated {
        true => fs.write_file(&path, &whole[..10]).unwrap(),
        false => fs.corrupt(&path, 10, 1).unwrap(),
    }
    (fs, engine, path, whole)
}

fn has_suspect(fs: &SimFs) -> bool {
    names(fs).iter().any(|name| name.ends_with(".suspect"))
}

#[test]
fn damage_that_a_read_found_is_reported_after_each_start_and_other_keys_are_served() {
    for is_truncated in [false, true] {
        let (fs, engine, path, _) = with_damaged_table(is_truncated);
        assert_eq!(engine.verify_suspects().is_err(), is_truncated);
        assert!(engine.get(b"a").is_err());
        drop(engine);
        for index in 3..5 {
            fs.crash(CrashKind::Process);
            let engine = open(&fs, small()).unwrap();
            let error = engine.verify_suspects().unwrap_err();
            assert_eq!(error.trouble(), Trouble::Damage);
            assert!(error.to_string().contains(path.to_str().unwrap()));
            assert!(engine.get(b"z").unwrap().is_some());
            engine.write(batch(index, [])).unwrap();
            engine.close().unwrap();
        }
    }
}

#[test]
fn suspect_table_that_is_whole_again_or_dropped_is_forgotten() {
    for is_dropped in [false, true] {
        let (fs, engine, path, whole) = with_damaged_table(false);
        assert!(engine.get(b"a").is_err() && has_suspect(&fs));
        match is_dropped {
            true => engine.drop_range(b"", b"\xff").unwrap(),
            false => fs.write_file(&path, &whole).unwrap(),
        }
        drop(engine);
        let engine = open(&fs, small()).unwrap();
        engine.verify_suspects().unwrap();
        engine.write(batch(3, [])).unwrap();
        engine.persist().unwrap();
        assert!(!has_suspect(&fs));
    }
}

#[test]
fn damage_found_without_a_running_engine_creates_no_file() {
    let (fs, engine, ..) = with_damaged_table(false);
    let snapshot = engine.snapshot();
    drop(engine);
    assert!(snapshot.get(b"a").is_err());
    let report = inspect::verify(&fs.shared(), Path::new(DIR)).unwrap();
    assert_eq!(report.unwrap().findings.len(), 1);
    assert!(!has_suspect(&fs));
}

#[test]
fn one_bad_root_block_is_healed_and_two_are_damage() {
    let (fs, path) = (closed(), path_of("ROOT"));
    let (whole, offsets) = (fs.read_file(&path).unwrap(), [10, 4096 + 10]);
    for offset in offsets {
        fs.corrupt(&path, offset, 1).unwrap();
        assert!(!is_noticed(&fs, &[&path], "one block"));
        fs.crash(CrashKind::Power);
        assert!(fs.read_file(&path).unwrap() == whole, "offset {offset}");
    }
    for offset in offsets {
        fs.corrupt(&path, offset, 1).unwrap();
    }
    assert!(is_noticed(&fs, &[&path], "both blocks"));
}

#[test]
fn lost_version_of_an_engine_without_tables_is_damage() {
    let fs = SimFs::new(1);
    let engine = open(&fs, small()).unwrap();
    engine
        .write(EngineBatch {
            mark: Some(mark(GROUP, 1)),
            ..EngineBatch::default()
        })
        .unwrap();
    engine.close().unwrap();
    fs.remove(&version_path()).unwrap();
    assert!(is_noticed(&fs, &[&version_path()], "marks only"));
}

#[test]
fn newer_format_is_refused_and_is_not_damage() {
    let (fs, newer) = (closed(), FORMAT + 1);
    fs.write_file(
        version_path(),
        format!("flotilla-engine {newer}\n").as_bytes(),
    )
    .unwrap();
    let before = all_files(&fs);
    let error = open(&fs, small()).map(drop).unwrap_err();
    assert!(
        error.to_string().contains(&format!("format {newer}")),
        "{error}"
    );
    assert_eq!(error.trouble(), Trouble::Final);
    assert!(all_files(&fs) == before);
}

#[test]
fn foreign_files_are_ignored_and_survive() {
    let inside = [
        "notes",
        "007.tab",
        "+7.tab",
        "3.tab.bak",
        ".tab",
        "x.edits",
        "ROOT.old",
    ]
    .map(path_of);
    let beside = ["notes", "3.tab", "version.old"].map(|name| Path::new(DIR).join(name));
    let empty = SimFs::new(1);
    empty
        .create_dir_all(path_of("ROOT").parent().unwrap())
        .unwrap();
    for (fs, expected) in [(closed(), last_state().clone()), (empty, Stored::default())] {
        for path in inside.iter().chain(&beside) {
            fs.write_file(path, b"foreign").unwrap();
        }
        let engine = open(&fs, small()).unwrap();
        engine.request_reclaim().unwrap();
        settle(&engine, Duration::ZERO);
        assert_eq!(Stored::of(&engine).unwrap(), expected);
        engine.close().unwrap();
        for path in inside.iter().chain(&beside) {
            assert_eq!(fs.read_file(path).unwrap(), b"foreign", "{path:?}");
        }
    }
}

#[test]
fn leftovers_stay_until_the_first_write() {
    let fs = closed();
    for name in ["9000.tab", "9001.edits", "18446744073709551615.tab"] {
        fs.write_file(path_of(name), b"unfinished").unwrap();
    }
    let before = all_files(&fs);
    let engine = open(&fs, small()).unwrap();
    settle(&engine, Duration::from_secs(60));
    engine.close().unwrap();
    assert!(all_files(&fs) == before);
    assert_keeps_working(&fs, last_state().clone(), "leftovers");
}
