//! How many files this process may have open. Each connection takes one.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit, which is low for the sake of programs that use `select`, to the hard one.
///
/// # Errors
/// The limit stays as it was.
pub fn raise_limit() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    match raise(maximum) {
        // Older versions of macOS refuse more than `OPEN_MAX`, whatever the hard limit.
        Err(_) if cfg!(target_os = "macos") && limit() < Some(10_240) => Ok(raise(Some(10_240))?),
        raised => Ok(raised?),
    }
}

/// The soft limit; none for no limit.
pub fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}
