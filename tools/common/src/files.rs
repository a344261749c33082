//! How many files this process may have open. Each connection takes one.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit, which is low for the sake of programs that use `select`, to the hard one.
///
/// # Errors
/// The limit stays as it was.
pub fn raise_limit() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current, maximum })?)
}

/// The soft limit; none for no limit.
pub fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}
