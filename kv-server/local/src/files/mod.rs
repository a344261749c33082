//! The files of a data directory: who owns it, its small text files, and how the engine and the snapshots are opened.

pub(crate) mod creation;
pub mod directory;
pub mod engine;
pub mod history;
pub mod identity;
mod other_stores;
pub mod overlay;
pub mod owner;
pub mod salvaged;
pub mod snapshots;
pub mod text;
pub mod vacancy;
pub mod write_ahead;
