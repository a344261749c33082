//! The interface of a batch that is too large for memory.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Change, EngineError, Mark};

/// Changes in key order.
pub type StagedRows = Box<dyn Iterator<Item = Result<(Bytes, Change), EngineError>>>;

/// A batch on disk that readers do not see yet. After an error it must be cleared or dropped. Dropping it removes its files.
pub trait Staged: Send {
    /// Whether it has no row.
    fn is_empty(&self) -> bool;

    /// Adds changes, which replace earlier ones of the same keys.
    fn add(&mut self, changes: &BTreeMap<Bytes, Change>) -> Result<(), EngineError>;

    /// The same for rows with strictly ascending keys. A row without a value is a deletion.
    fn add_rows<'a>(
        &mut self,
        rows: &mut dyn Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Result<(), EngineError> {
        let changes = rows.map(|(key, value)| (Bytes::copy_from_slice(key), Change::of(value)));
        self.add(&changes.collect())
    }

    /// Its change of a key.
    fn get(&mut self, key: &[u8]) -> Result<Option<Change>, EngineError>;

    /// Its changes in an interval, which must not be empty. The caller adds nothing while it reads them.
    fn range(&mut self, from: &[u8], to: &[u8]) -> Result<StagedRows, EngineError>;

    /// Removes all rows and files.
    fn clear(&mut self);

    /// Clears a batch that did not fit on the disk. Until it is committed or dropped, the engine reports that it is out of space.
    fn wait_for_space(&mut self);

    /// Whether the disk has gained free space since [`Staged::wait_for_space`].
    fn has_more_space(&self) -> bool;

    /// Syncs all tables.
    fn finish(&mut self) -> Result<(), EngineError>;

    /// As [`Engine::write`](crate::Engine::write), after [`Staged::finish`].
    ///
    /// Memtables hide tables, so none may have a key of this batch: the caller has persisted the engine since it last wrote such a key.
    fn commit(self: Box<Self>, mark: Mark) -> Result<(), EngineError>;
}
