//! What several test programs share.

use raft_log::vfs::sim::SimFs;
use raft_log::{IoMode, Log, LogError, LogOptions, StoreId};

/// Opens a log with small segments and a small cache, so that short tests rotate segments and read from files.
pub fn open_log(fs: &SimFs) -> Result<Log, LogError> {
    let mut options = LogOptions::new("/log", StoreId(1));
    options.segment_bytes_min = 16 << 10;
    options.segment_bytes_max = 16 << 10;
    options.cache_bytes = 1 << 10;
    options.io = IoMode::Inline;
    Ok(Log::open(fs.shared(), options)?.0)
}

/// Runs a test with `count` seeds, or with `FLOTILLA_SEEDS` of them, or only with `FLOTILLA_SEED`.
pub fn for_seeds(count: u64, mut test: impl FnMut(u64)) {
    let count = std::env::var("FLOTILLA_SEEDS").map_or(count, |count| count.parse().unwrap());
    let chosen = std::env::var("FLOTILLA_SEED").map(|seed| seed.parse().unwrap());
    for seed in chosen.map_or(0..count, |seed| seed..seed + 1) {
        let _report = ReportSeed(seed);
        test(seed);
    }
}

struct ReportSeed(u64);

impl Drop for ReportSeed {
    fn drop(&mut self) {
        let thread = std::thread::current();
        if std::thread::panicking() {
            eprintln!(
                "reproduce: FLOTILLA_SEED={} cargo test --manifest-path tests/suites/Cargo.toml --all-features {}",
                self.0,
                thread.name().unwrap_or_default()
            );
        }
    }
}
