//! The binary's allocator, and the thread that returns its free memory to the kernel.

use std::ffi::c_long;
use std::time::Duration;
use std::{io, thread};

use mimalloc::sys::{
    mi_option_arena_purge_immediate_size, mi_option_arena_purge_mult, mi_option_purge_delay,
};

/// Every allocation calls a function that compiles where this is declared, so it needs an optimised package.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Starts a thread that returns free memory to the kernel once per `MIMALLOC_PURGE_DELAY`, by default each second.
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
        .spawn(move || {
            loop {
                thread::sleep(Duration::from_millis(delay));
                mimalloc::collect(true);
            }
        })?;
    // With these thresholds, only a forced collection purges.
    let never = c_long::from(i32::MAX);
    mimalloc::option_set(mi_option_arena_purge_mult, never);
    mimalloc::option_set(mi_option_arena_purge_immediate_size, never);
    Ok(())
}
