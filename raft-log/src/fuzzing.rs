//! What holds for every decoder of this crate, whatever bytes it is given: it does not panic, it makes no room for more
//! than a bound, and what it decodes encodes to the same bytes again.
//!
//! One function for each decoder, for the tests of this crate and for the package `fuzz`; never in a build for use. Each
//! looks at the bytes as they are, and at the same bytes with their checksums repaired, or nothing would get behind
//! those. True when something was decoded.

pub(crate) mod bytes;

pub use crate::log::fuzzing as log;
pub use crate::snapshot::fuzzing as snapshot;

/// A decoder.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// What it decodes, which is also the name of the fuzz target.
    pub name: &'static str,
    /// Decodes bytes, and panics where it does what it must not.
    pub run: fn(&[u8]) -> bool,
    /// Bytes that it may take at most, besides some hundred times the input, which a
    /// compressed chunk can stand for.
    pub memory_max: u64,
}

/// All of them.
pub const TARGETS: [Target; 10] = [
    target("segment_header", log::segment_header, 64 << 10),
    target("batch", log::batch, 64 << 10),
    target("footer", log::footer, 64 << 10),
    target("manifest", log::manifest, 64 << 10),
    target("votes", log::votes, 64 << 10),
    // A membership, and its copy.
    target("snapshot_header", snapshot::header, 4 << 20),
    target("snapshot_chunk", snapshot::chunk, 8 << 20),
    target("snapshot_file", snapshot::file, 4 << 20),
    target("snapshot_numbers", snapshot::numbers, 64 << 10),
    // A chunk may be announced that is as long as one can be.
    target("snapshot_receive", snapshot::receive, 20 << 20),
];

const fn target(name: &'static str, run: fn(&[u8]) -> bool, memory_max: u64) -> Target {
    Target {
        name,
        run,
        memory_max,
    }
}
