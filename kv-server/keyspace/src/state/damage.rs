//! The response of all state machines to a damaged table: they retry with correction, and otherwise fail only the work that needs it.
//! Their background maintenance also waits for a full disk here.

use flotilla_machine::ApplyError;

use flotilla_engine::{Engine, EngineError, Trouble};

/// Ticks after which upkeep goes on that met a full disk, or no free descriptor.
pub(super) const UPKEEP_PAUSE: u64 = 100;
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

/// Returns the tick at which the removal of old rows continues after an error, or the error if it has to stop the member. `what` names the
/// rows in the log.
pub(crate) fn postpone(
    engine: &dyn Engine,
    error: EngineError,
    what: &str,
    now: u64,
) -> Result<u64, EngineError> {
    match error.trouble() {
        Trouble::Passing | Trouble::Full => {
            tracing::warn!(%error, "cannot remove {what}; retrying");
            if error.trouble() == Trouble::Full {
                // The removals that wait in memory are what gives space back.
                let _ = engine.request_reclaim();
            }
            Ok(now + UPKEEP_PAUSE)
        }
        _ if error.is_table_damage() => {
            engine.correct_pages();
            tracing::warn!(%error, "cannot remove old history; retrying");
            Ok(now + RETRY_TICKS)
        }
        _ => Err(error),
    }
}
