//! The JSON gateway of a real server, asked by HTTP/1.1 written by hand: each path, errors, streams.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

mod browsers;
mod deadlines;
mod errors;
pub(crate) mod http;
mod listeners;
mod paths;
mod streams;

use flotilla_tests::process::{Server, Setup};

use crate::binary;

fn with_server(flags: &[&str], run: impl FnOnce(&Server)) {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    setup.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let mut server = setup.start();
    run(&server);
    server.terminate();
    assert_eq!(server.wait_exit().code(), Some(0), "{server}");
}
