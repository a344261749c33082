//! Backups and restores of a member in this process, with an archive in memory.
#![allow(clippy::unwrap_used, reason = "tests")]

mod clocks;
mod damage;
mod fixtures;
mod pruning;
mod restoring;
mod writing;
