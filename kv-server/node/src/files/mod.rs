//! The files of a data directory: who owns it, its small text files, and how the engine and the snapshots are opened.

pub(crate) mod directory;
pub(crate) mod engine;
pub(crate) mod history;
pub(crate) mod identity;
mod other_stores;
pub(crate) mod overlay;
pub(crate) mod owner;
pub(crate) mod salvaged;
pub(crate) mod snapshots;
pub(crate) mod text;
pub(crate) mod unfinished;
pub(crate) mod vacancy;
pub(crate) mod write_ahead;
