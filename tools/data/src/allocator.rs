//! The binary's allocator, and the thread that returns its free memory to the kernel.

use std::ffi::c_long;
use std::time::Duration;
use std::{env, fs, io, thread};

use flotilla_node::is_memory_exhausted;
use mimalloc::sys::{
    mi_option_arena_purge_immediate_size, mi_option_arena_purge_mult, mi_option_purge_delay,
};
use rustix::time::{ClockId, clock_gettime};

/// The most purges in a row that a busy process skips.
const SKIPS_MAX: u32 = 30;

/// Every allocation calls a function that compiles where this is declared, so it needs an optimised package.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Starts a thread that returns free memory to the kernel. It looks once per `MIMALLOC_PURGE_DELAY`, by default each second.
///
/// mimalloc would leave that to the next thread that frees a page. After large statements, that stalls an RPC thread for 100 ms or more.
pub fn purge_in_background() -> io::Result<()> {
    // The other values ask for an immediate purge, or for none.
    let Ok(delay @ 1..) = u64::try_from(mimalloc::option_get(mi_option_purge_delay)) else {
        return Ok(());
    };
    thread::Builder::new()
        .name("flotilla-purge".to_owned())
        .stack_size(256 << 10)
        .spawn(move || purge_every(Duration::from_millis(delay)))?;
    // With these thresholds, only a forced collection purges. The user's own settings stay.
    for (option, variable) in [
        (mi_option_arena_purge_mult, "MIMALLOC_ARENA_PURGE_MULT"),
        (
            mi_option_arena_purge_immediate_size,
            "MIMALLOC_ARENA_PURGE_IMMEDIATE_SIZE",
        ),
    ] {
        if env::var_os(variable).is_none() {
            mimalloc::option_set(option, c_long::from(i32::MAX));
        }
    }
    Ok(())
}

fn purge_every(period: Duration) {
    let (mut schedule, mut used) = (Schedule::default(), processor_time());
    loop {
        thread::sleep(period);
        let before = std::mem::replace(&mut used, processor_time());
        let is_busy = used.saturating_sub(before) > period / 2;
        if schedule.is_due(is_busy, resident_pages().unwrap_or(0)) || is_memory_exhausted() {
            mimalloc::collect(true);
        }
    }
}

fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

fn resident_pages() -> Option<u64> {
    let figures = fs::read_to_string("/proc/self/statm").ok()?;
    figures.split(' ').nth(1)?.parse().ok()
}

/// A busy process would fault the purged pages in again at once, which stalls a whole virtual machine. So it purges only while it grows.
#[derive(Default)]
struct Schedule {
    /// The resident pages when the process last grew, or became busy.
    peak: u64,
    skips: u32,
}

impl Schedule {
    fn is_due(&mut self, is_busy: bool, resident: u64) -> bool {
        let has_grown = resident >= self.peak + self.peak / 8;
        if has_grown || !is_busy {
            self.peak = resident;
        }
        let is_due = has_grown || !is_busy || self.skips == SKIPS_MAX;
        self.skips = if is_due { 0 } else { self.skips + 1 };
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_process_purges_when_it_grows_and_rarely_otherwise() {
        let mut schedule = Schedule::default();
        let mut purges = |is_busy, pages: &[u64]| {
            let is_due = |pages: &&u64| schedule.is_due(is_busy, **pages);
            pages.iter().filter(is_due).count()
        };
        assert_eq!(purges(true, &[100, 200, 400]), 3);
        assert_eq!(purges(true, &[300, 410].repeat(31)), 2);
        assert_eq!(purges(false, &[410, 100]), 2);
        assert_eq!(purges(true, &[200]), 1);
    }
}
