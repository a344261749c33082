//! PostgreSQL's protocol on real servers: messages, logins, disconnects, restarts and clusters. The SQL itself is tested in `flotilla-sql`.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

pub(crate) mod client;
mod failures;
mod load;
mod locks;
mod page;
mod protocol;
mod shell;
pub(crate) mod uploads;
mod users;

use flotilla_tests::process::{Server, Setup};
use tempfile::TempDir;

use crate::binary;

/// A single-node server.
struct Alone {
    server: Server,
    setup: Setup,
    _dir: TempDir,
}

fn alone(flags: &[&str]) -> Alone {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    setup.flags = flags.iter().map(ToString::to_string).collect();
    Alone {
        server: setup.start(),
        setup,
        _dir: dir,
    }
}
