//! Reads of many ascending keys and intervals, each of which starts its search where the previous one has ended.

use crate::{EngineError, Snapshot};

/// Each call must ask for keys within the seeker's bounds, and above all keys that earlier calls have asked for. After an error the seeker
/// must not be used again.
pub trait Seeker {
    /// As [`Snapshot::get_with`].
    fn get(&mut self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool, EngineError>;

    /// Shows the pairs of an interval that is not empty to `see` until it returns false, and returns whether it did.
    fn visit(
        &mut self,
        from: &[u8],
        to: &[u8],
        see: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, EngineError>;
}

/// Starts each search from the beginning.
pub(crate) struct Restarting<'a, S: ?Sized>(pub(crate) &'a S);

impl<S: Snapshot + ?Sized> Seeker for Restarting<'_, S> {
    fn get(&mut self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool, EngineError> {
        self.0.get_with(key, see)
    }

    fn visit(
        &mut self,
        from: &[u8],
        to: &[u8],
        see: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        self.0.cursor(from, to, false).visit(see)
    }
}
