//! Copies the intact data of a damaged directory.

use std::path::Path;

use flotilla_local::error::NodeError;
use flotilla_local::files::identity::Identity;
use flotilla_local::recovery::salvage::{Loss, Salvage};
use raft_log::vfs::RealFs;

use crate::{Db, Error, ErrorKind, Result};

impl Db {
    /// Copies all data that verifies from a closed database into a new directory, as `flotilla log salvage` does, and returns what is
    /// lost. It does not change `from`. A copy that has lost anything has the file `SALVAGED`. It opens, but refuses to serve or
    /// to rejoin its cluster until you have checked its users and deleted that file.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let (damaged, rescued) = (dir.path().join("a"), dir.path().join("b"));
    /// # flotilla::Db::open(&damaged)?.close()?;
    /// for loss in flotilla::Db::salvage(&damaged, &rescued)? {
    ///     eprintln!("{loss}");
    /// }
    /// let db = flotilla::Db::open(&rescued)?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::InUse`] if `from` is open for writing; [`ErrorKind::Invalid`] if `to` is not empty; [`ErrorKind::Damaged`] if no
    /// working copy can be made.
    pub fn salvage(from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<Vec<Loss>> {
        let (from, to) = (from.as_ref(), to.as_ref());
        let Some(identity) = Identity::read(&RealFs::new(), from)? else {
            let text = format!("{} contains no database", from.display());
            return Err(Error::new(ErrorKind::Missing, text));
        };
        let salvage = Salvage::new(from, to).map_err(|error| match error {
            NodeError::NotRecoverable(text) => Error::new(ErrorKind::Invalid, text),
            error => error.into(),
        })?;
        #[cfg(not(feature = "sharding"))]
        use flotilla_local::recovery::salvage::replay_alone as replay;
        #[cfg(feature = "sharding")]
        use flotilla_node::salvage::replay;
        let done = salvage.run(identity.store, replay).map_err(|error| {
            Error::from(error).after(&format!("{} is incomplete, remove it", to.display()))
        })?;
        let of_log = done.loss_of_log().map(Loss::of);
        Ok(of_log.into_iter().chain(done.lost).collect())
    }
}
