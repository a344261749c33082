//! Runs the pass of `inlining.rs` in the ticks of a keyspace, from the first forgetting command of a run on.

use bytes::Bytes;

use super::LinearMachine;
use crate::state::admission::is_short_of_space;
use crate::state::inlining;
use flotilla_engine::EngineError;

pub(super) enum Inlining {
    Unasked,
    /// It continues at this engine key.
    At(Bytes),
    /// It has finished, or is left to the next run.
    Over,
}

impl Inlining {
    pub(super) fn is_running(&self) -> bool {
        matches!(self, Self::At(_))
    }
}

impl LinearMachine {
    /// Starts the pass, if only it keeps writes from being blind.
    #[inline]
    pub(super) fn want_inline_maps(&mut self) {
        // The first revision has no keys, so the command itself sets the flag.
        let is_needed = !self.meta.has_inline_maps && !self.counts_bytes && self.meta.revision > 1;
        if is_needed && matches!(self.inlining, Inlining::Unasked) {
            self.inlining = Inlining::At(inlining::start(self.keys));
        }
    }

    /// One bounded step. The pass only makes writes faster, so it gives way to a full disk and to unreadable rows.
    pub(super) fn inlining_step(&mut self) -> Result<(), EngineError> {
        if !self.inlining.is_running() || self.engine.is_behind() {
            return Ok(());
        }
        let Inlining::At(from) = std::mem::replace(&mut self.inlining, Inlining::Over) else {
            unreachable!("it is running");
        };
        let (changes, next) = match inlining::step(&self.engine.snapshot(), self.keys, &from) {
            Ok(step) => step,
            Err(error) => {
                tracing::warn!(%error, "cannot convert the long values of maps; the next run tries again");
                return Ok(());
            }
        };
        if !changes.is_empty() {
            if is_short_of_space(self.engine.as_ref()) {
                return Ok(());
            }
            // That batch may have read a row that changes now.
            self.prepared = None;
            self.write(changes)?;
        }
        match next {
            Some(next) => self.inlining = Inlining::At(next),
            None => self.meta.has_inline_maps = true,
        }
        Ok(())
    }
}
