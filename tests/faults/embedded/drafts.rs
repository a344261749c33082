//! The same faults during transactions that outgrow their buffer. Each replaces all rows of a map and a blob, with its revision in them.

use std::env;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, SystemTime};

use flotilla::{BlobMap, Db, Keep, Map};
use flotilla_effort::{number, pick, seed};
use flotilla_tests::file_calls::STRUCK;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{FAILING, Machine, Returned, prepare};

pub(super) const VARIANT: &str = "drafts";
const ROWS: Map<'_, i64> = Map::new("rows");
const FILES: BlobMap<'_, ()> = BlobMap::new("files");
/// Enough calls on files for an open, two transactions and a close.
const CALLS_MAX: u32 = 330;

fn keys(revision: i64) -> std::ops::Range<i64> {
    revision * 5..revision * 5 + 20
}

fn blob_bytes(revision: i64) -> u64 {
    (4 << 20) + revision.unsigned_abs() % 3 * 300_000
}

#[expect(clippy::print_stdout, reason = "the test reads it")]
pub(super) fn program(dir: &Path) {
    for _ in 0..if env::var_os(FAILING).is_some() {
        1
    } else {
        CALLS_MAX
    } {
        let db = Db::options().history(Keep::None).open(dir).unwrap();
        for _ in 0..2 {
            let revision = db.stats().unwrap().revision + 1;
            let end = SystemTime::now() + Duration::from_secs(3_600);
            db.update(|txn| {
                let (rows, byte) = (txn.map(ROWS)?, revision as u8);
                rows.clear()?;
                keys(revision).try_for_each(|key| rows.put_until(key, [byte; 5_000], end))?;
                let blob = std::io::repeat(byte).take(blob_bytes(revision));
                txn.blobs(FILES)?.put_from((), blob).map(drop)
            })
            .unwrap();
            println!("\nrevision {revision}");
        }
        db.close().unwrap();
    }
}

pub(super) fn judge(dir: &Path, returned: &Returned) -> Result<i64, String> {
    let check = || {
        let db = Db::open(dir)?;
        let revision = db.stats()?.revision;
        let (mut rows, mut blob) = (Vec::new(), Vec::new());
        for row in db.map(ROWS)?.iter() {
            rows.push(row.map(|(key, value)| (key, value[0]))?);
        }
        if let Some(mut reader) = db.blobs(FILES)?.reader(())? {
            reader
                .read_to_end(&mut blob)
                .map_err(flotilla::Error::other)?;
        }
        let is_whole = match revision {
            1 => db.raw().count(..)? == 0,
            _ => {
                rows.into_iter()
                    .eq(keys(revision).map(|key| (key, revision as u8)))
                    && blob == vec![revision as u8; blob_bytes(revision) as usize]
            }
        };
        // The lock of the interrupted transaction ends.
        db.put("after", "")?;
        Ok::<_, flotilla::Error>((revision, is_whole))
    };
    match check().map_err(|error| error.to_string())? {
        (revision, true) if revision >= returned.revision => Ok(revision),
        found => Err(format!("{returned:?} had returned, {found:?} is there")),
    }
}

#[test]
fn large_transaction_is_whole_or_absent_after_any_kill_failed_call_or_power_loss() {
    let Some((dir, _compiled, library)) = prepare() else {
        return;
    };
    let seed = seed("FLOTILLA_KILL_SEED").unwrap_or(1);
    let (mut rng, mut struck) = (StdRng::seed_from_u64(seed), 0);
    let rounds = number("FLOTILLA_KILL_ROUNDS").unwrap_or(pick(6, 6, 800));
    let mut machine = Machine::new(&library, dir.path(), VARIANT);
    for round in 0..rounds {
        if round % 6 == 0 {
            machine = Machine::new(&library, dir.path(), VARIANT);
        }
        let call = rng.random_range(1..=CALLS_MAX);
        let (kind, share) = [("write", 2), ("sync", 5)][rng.random_range(0..2)];
        let error = ["EIO", "ENOSPC"][rng.random_range(0..2)];
        let fault = match round % 3 {
            2 => format!("kind={kind} nth={} error={error}", 1 + call / share),
            _ => format!("kind=stat error=short kill={call}"),
        };
        let output = machine.run_with(&fault, "synced");
        let errors = String::from_utf8_lossy(&output.stderr);
        struck += u64::from(errors.contains(STRUCK) || output.status.code().is_none());
        let mut panics = errors.lines().filter(|line| line.contains("panicked at"));
        assert!(
            panics.all(|line| line.contains("drafts.rs")),
            "{fault}: {errors}"
        );
        if rng.random_bool(0.75) {
            machine.lose_power(rng.random());
        }
        if let Err(wrong) = machine.judge() {
            panic!("seed {seed}, round {round}, {fault}: {wrong}\n{errors}");
        }
    }
    assert!(struck > rounds / 2, "only {struck} faults took effect");
}
