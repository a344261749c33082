//! The integration tests of this package in one binary, because linking one for each file takes longer than running them.
//! `allocations` and `fuzz` count allocations, which slows their whole process down, so they have binaries of their own.

mod closed;
mod deferred;
mod file_systems;
mod full_disk;
mod golden;
mod kill;
mod log;
mod proof;
mod segments;
mod snapshot;
mod start;
