//! `flotilla hot-paths [PATH COUNT]` as a program of its own, for `benches/instructions`.

use std::io::{self, Write};

use flotilla_hot_paths::hot_paths;

/// The binary's allocator, since the counts include its instructions.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> io::Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match &arguments[..] {
        [] => hot_paths::names().try_for_each(|name| writeln!(io::stdout(), "{name}")),
        [path, count] if count.parse().is_ok_and(|count| hot_paths::run(path, count)) => Ok(()),
        _ => Err(io::Error::other(
            "usage: hot-paths [PATH COUNT]; without arguments it lists the paths",
        )),
    }
}
