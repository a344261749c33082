//! Backups and restores of a member in this process, with an archive in memory.
#![allow(clippy::unwrap_used, reason = "tests")]

mod damage;
mod fixtures;
mod restoring;
mod writing;
