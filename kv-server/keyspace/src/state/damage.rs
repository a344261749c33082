//! The response of all state machines to a damaged table: they retry with correction, and otherwise fail only the work that needs it.

use raft_node::ApplyError;

use flotilla_engine::{Engine, EngineError};

/// Ticks after which background maintenance retries a step that has met damage.
const RETRY_TICKS: u64 = 1_000;

/// The message for a client whose request needs damaged rows; none for any other error.
pub(crate) fn explain(engine: &dyn Engine, error: &EngineError) -> Option<String> {
    error.is_table_damage().then(|| {
        engine.correct_pages();
        format!("{error}; other keys still work; if a restart does not repair it, restore a backup or run `flotilla log salvage`")
    })
}

/// The same for a command.
pub(crate) fn rejection(engine: &dyn Engine, error: &ApplyError) -> Option<String> {
    explain(engine, error.0.downcast_ref()?)
}

/// Returns the tick at which the removal of old rows continues.
pub(crate) fn postpone(engine: &dyn Engine, error: &EngineError, now: u64) -> u64 {
    engine.correct_pages();
    tracing::warn!(%error, "cannot remove old history; retrying");
    now + RETRY_TICKS
}
