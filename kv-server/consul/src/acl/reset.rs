//! The file with which an operator allows another bootstrap. Whoever can write to the data directory has all tokens anyway.
#![expect(
    clippy::disallowed_methods,
    reason = "the operator's own file, not one of the log"
)]

use std::fs::{self, File};
use std::io::{BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};

use multiraft::text::Text;
use tracing::warn;

const NAME: &str = "acl-bootstrap-reset";
/// An index has at most 20 digits.
const BYTES_MAX: u64 = 64;

/// A reset file that has the right index.
pub(super) struct Reset(PathBuf);

impl Reset {
    /// Finds the file, if it holds `index`. Logs why an existing file does not count.
    pub(super) fn find(data_dir: &Path, index: u64) -> Option<Self> {
        let (path, mut text) = (data_dir.join(NAME), String::new());
        let read = File::open(&path).and_then(|file| {
            Text::new(BufReader::new(file.take(BYTES_MAX))).read_to_string(&mut text)
        });
        match read {
            Ok(_) if text.trim().parse() == Ok(index) => return Some(Self(path)),
            Ok(_) => warn!(?path, index, "the file does not hold the reset index"),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => warn!(?path, %error, "cannot read the reset index"),
        }
        None
    }

    /// Removes the file after the bootstrap. One that stays is harmless, because the bootstrap has changed the index.
    pub(super) fn finish(self) {
        let path = self.0;
        warn!(
            ?path,
            "the ACL bootstrap was reset; a client has a new management token"
        );
        if let Err(error) = fs::remove_file(&path) {
            warn!(?path, %error, "cannot remove the reset file");
        }
    }
}
