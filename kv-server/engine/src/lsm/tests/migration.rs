//! The migration of an old directory. Whatever interrupts it, either the old files are unchanged or the copy counts.

use std::io;
use std::sync::LazyLock;

use flotilla_effort::pick;
use raft_log::vfs::sim::{CrashKind, Fault, Lie, LyingFs};

use super::crash::{KINDS, Stored, assert_keeps_working, crashed, sampled};
use super::damage::{path_of, version_path};
use super::faults::{ERRORS, FAULTS, leave_room};
use super::*;
use crate::legacy::testing::{Sample, sample};

static OLD: LazyLock<Sample> = LazyLock::new(|| sample(1, 24));

fn installed(old: &Sample) -> SimFs {
    let fs = SimFs::new(1);
    old.install(&fs, Path::new(DIR));
    fs
}

fn stored(old: &Sample) -> Stored {
    Stored {
        marks: old.marks.clone(),
        rows: old.rows.clone(),
    }
}

fn has_version(fs: &SimFs) -> bool {
    fs.file_len(version_path()).is_ok()
}

/// Asserts that an older binary would find the directory as it left it.
fn assert_unchanged(fs: &SimFs, old: &Sample, case: &str) {
    assert!(!has_version(fs), "{case}");
    for (path, bytes) in &old.files {
        let found = fs.read_file(Path::new(DIR).join(path));
        assert!(found.is_ok_and(|found| found == *bytes), "{case}: {path:?}");
    }
}

/// Asserts that the next start finds all rows and marks, and leaves none of the old files.
fn assert_migrates(fs: &SimFs, old: &Sample, case: &str) {
    if !has_version(fs) {
        assert_unchanged(fs, old, case);
    }
    let engine = open(fs, small()).expect(case);
    assert_eq!(Stored::of(&engine).expect(case), stored(old), "{case}");
    for mark in &old.marks {
        assert_eq!(engine.durable_index(mark.group), mark.index, "{case}");
    }
    assert_eq!(
        fs.list(Path::new(DIR)).unwrap(),
        [FORMAT.to_string(), "version".to_owned()],
        "{case}"
    );
    let engine = open(&crashed(fs, CrashKind::Power, 0), small()).expect(case);
    assert_eq!(
        Stored::of(&engine).expect(case),
        stored(old),
        "{case}, after a power loss"
    );
}

fn open_claiming(
    fs: &SimFs,
    mut claim: impl FnMut() -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    LsmEngine::open_in(fs.shared(), Path::new(DIR), small(), &mut claim).map(drop)
}

fn refuse() -> Result<(), EngineError> {
    Err(EngineError::new(
        "claim the directory",
        io::Error::other("refused"),
    ))
}

#[test]
fn old_directory_opens_with_equal_rows_and_marks_and_takes_writes() {
    let others = (2_u64..pick(2, 4, 40)).map(|seed| sample(seed, 6 * seed as usize));
    for (nth, old) in others.chain([Sample::clone(&OLD)]).enumerate() {
        let (fs, case) = (installed(&old), format!("sample {nth}"));
        assert_migrates(&fs, &old, &case);
        assert_keeps_working(&fs, stored(&old), &case);
    }
}

#[test]
fn crash_at_any_moment_leaves_the_old_files_or_the_copy() {
    let fs = installed(&OLD);
    fs.keep_images();
    open(&fs, small()).unwrap();
    let images = fs.take_images();
    for at in sampled(images.len(), 8, 100) {
        assert_migrates(
            &crashed(&images[at], CrashKind::Process, 0),
            &OLD,
            &format!("image {at}"),
        );
        for seed in (16 * at as u64..).take(pick(1, 2, 16)) {
            assert_migrates(
                &crashed(&images[at], CrashKind::Power, seed),
                &OLD,
                &format!("image {at}, seed {seed}"),
            );
        }
    }
}

#[test]
fn disk_that_fills_at_any_write_leaves_the_old_files_and_is_not_damage() {
    for is_late in [false, true] {
        let is_enough = |room: &u64| {
            let (fs, case) = (
                installed(&OLD),
                format!("{room} bytes left, reported at the sync: {is_late}"),
            );
            leave_room(&fs, *room);
            fs.set_full_at_sync(is_late);
            let Err(error) = open(&fs, small()) else {
                assert_migrates(&crashed(&fs, CrashKind::Power, *room), &OLD, &case);
                return true;
            };
            assert_eq!(error.trouble(), Trouble::Full, "{case}: {error}");
            assert!(
                *room > 0 || error.to_string().contains("free that much space"),
                "{error}"
            );
            assert_unchanged(&fs, &OLD, &case);
            assert_migrates(&crashed(&fs, KINDS[*room as usize % 2], *room), &OLD, &case);
            false
        };
        // No write is shorter than the stride of the long tier.
        assert!(
            (0..100_000)
                .step_by(pick(9001, 701, 17))
                .find(is_enough)
                .is_some_and(|room| room > 0)
        );
    }
    let fs = installed(&OLD);
    fs.set_full_at_rename(true);
    assert_eq!(
        open(&fs, small()).map(drop).unwrap_err().trouble(),
        Trouble::Full
    );
    assert_unchanged(&fs, &OLD, "no room for the name");
    fs.set_full_at_rename(false);
    assert_migrates(&fs, &OLD, "no room for the name");
}

#[test]
fn call_that_fails_once_leaves_the_old_files_or_the_copy_and_is_not_damage() {
    for fault in FAULTS {
        let stride: u64 = if fault == Fault::Read {
            pick(97, 5, 1)
        } else {
            pick(11, 1, 1)
        };
        for (errno, first) in ERRORS.into_iter().zip([1_u64, 3, 8]) {
            for nth in (first % stride..).step_by(stride as usize) {
                let (fs, case) = (
                    installed(&OLD),
                    format!("{fault:?} {nth} fails with {errno:?}"),
                );
                fs.fail_with(errno.raw_os_error());
                fs.fail_nth(fault, nth);
                let opened = open(&fs, small());
                if fs.take_struck().is_empty() {
                    opened.expect(&case);
                    break;
                }
                if let Err(error) = opened {
                    assert_ne!(error.trouble(), Trouble::Damage, "{case}: {error}");
                }
                assert_migrates(&crashed(&fs, CrashKind::Power, nth), &OLD, &case);
                // No later sync saves a new directory whose name a failed sync has dropped.
                if fault != Fault::SyncDir {
                    assert_migrates(&crashed(&fs, CrashKind::Process, nth), &OLD, &case);
                }
            }
        }
    }
}

#[test]
fn version_whose_name_a_failed_sync_dropped_is_durable_after_the_next_start() {
    for (fs, expected) in [
        (installed(&OLD), stored(&OLD)),
        (SimFs::new(1), Stored::default()),
    ] {
        let claim = || {
            fs.fail_next(Fault::SyncDir);
            Ok(())
        };
        assert_eq!(
            open_claiming(&fs, claim).unwrap_err().trouble(),
            Trouble::Final
        );
        fs.crash(CrashKind::Process);
        assert_keeps_working(&fs, expected, "after the failed sync");
    }
}

#[test]
fn claim_comes_once_between_the_copy_and_the_version() {
    for fs in [installed(&OLD), SimFs::new(1)] {
        let mut claims = 0;
        for _ in 0..2 {
            let claim = || {
                claims += 1;
                assert!(!has_version(&fs));
                assert!(
                    crashed(&fs, CrashKind::Power, 0)
                        .file_len(path_of("ROOT"))
                        .is_ok()
                );
                Ok(())
            };
            open_claiming(&fs, claim).unwrap();
        }
        assert_eq!(claims, 1);
    }
}

#[test]
fn claim_that_fails_leaves_the_old_files_and_their_later_changes_are_copied() {
    let fs = installed(&OLD);
    let error = open_claiming(&fs, refuse).unwrap_err();
    assert!(error.to_string().contains("refused"), "{error}");
    assert_unchanged(&fs, &OLD, "after the claim");
    assert_migrates(&crashed(&fs, CrashKind::Process, 0), &OLD, "the same files");

    let changed = sample(2, 6);
    crate::legacy::remove(&fs, Path::new(DIR)).unwrap();
    changed.install(&fs, Path::new(DIR));
    assert_migrates(&fs, &changed, "changed files");
    assert_keeps_working(&fs, stored(&changed), "changed files");
}

#[test]
fn damaged_source_is_damage_and_stays_as_it_is() {
    let mut noticed = 0;
    for (at, (path, bytes)) in OLD.files.iter().enumerate() {
        for offset in sampled(bytes.len(), 1, 8) {
            let (mut old, case) = (Sample::clone(&OLD), format!("{path:?}, offset {offset}"));
            old.files[at].1[offset] ^= 1;
            let fs = installed(&old);
            // The migration reads no index, no filter and no obsolete file.
            match open(&fs, small()) {
                Ok(engine) => assert_eq!(Stored::of(&engine).unwrap(), stored(&old), "{case}"),
                Err(error) => {
                    assert_eq!(error.trouble(), Trouble::Damage, "{case}: {error}");
                    assert_unchanged(&fs, &old, &case);
                    noticed += 1;
                }
            }
        }
    }
    assert!(noticed > 2, "{noticed}");
}

#[test]
fn copy_that_reads_back_wrong_is_not_damage_and_does_not_count() {
    for suffix in [".tab", ".edits", "ROOT"] {
        let fs = installed(&OLD);
        let vfs = Arc::new(LyingFs::new(fs.shared(), Lie::ShortWrite(suffix, 10)));
        let error = LsmEngine::open_stepped(vfs, Path::new(DIR), small())
            .map(drop)
            .unwrap_err();
        assert_eq!(error.trouble(), Trouble::Final, "{error}");
        assert!(
            error.to_string().contains("the old files are unchanged"),
            "{error}"
        );
        assert_unchanged(&fs, &OLD, suffix);
        assert_eq!(names(&fs), Vec::<String>::new(), "{suffix}");
        assert_migrates(&fs, &OLD, suffix);
    }
}
