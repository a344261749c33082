//! Who a data directory is: the file `IDENTITY`.
//!
//! Unless the directory was closed cleanly, a start writes it again after verifying it, because what was merely readable may not be on disk.
//!
//! Its first line has the format of the whole directory. It is raised before the directory holds anything that an older version would
//! misread: see `raise_format`.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use raft_log::vfs::Vfs;
use raft_log::{NodeId, StoreId};

use crate::files::{other_stores, text};

/// The newest layout of a data directory that this version reads and writes.
pub const FORMAT_VERSION: u32 = 12;
/// The layout of what this version writes into the engine.
pub(crate) const FORMAT_ENGINE: u32 = 12;
/// The layout that every version reads.
const FORMAT_FIRST: u32 = 1;

const FILE_NAME: &str = "IDENTITY";
const KIND: &str = "flotilla-identity";
const FILE_BYTES_MAX: u64 = 4096;

/// What a data directory is, and to which member of which cluster it belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Drawn at random when the directory was created.
    pub store: StoreId,
    /// The cluster.
    pub cluster: u64,
    /// The member.
    pub member: NodeId,
    /// The member's name at its first start; for people.
    pub name: String,
    /// Which run of the member this is, from 1. It is on disk before anything carries it, so that no two runs share
    /// one: forwarded commands are told apart by it.
    pub boot: u64,
}

/// Why an identity cannot be used.
#[derive(Debug)]
#[non_exhaustive]
pub enum IdentityError {
    /// Reading or writing failed.
    Io {
        /// What was being done to which file.
        context: String,
        /// The cause.
        source: io::Error,
    },
    /// A sync failed: what is on the disk is not known.
    Unsynced {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file does not hold what was written.
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// The directory was written by a newer version.
    Newer {
        /// The file.
        file: PathBuf,
        /// The version found in it.
        found: u32,
    },
}

impl fmt::Display for IdentityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { context, source } => write!(f, "{context}: {source}"),
            Self::Unsynced { file, source } => {
                write!(f, "cannot sync {}: {source}", file.display())
            }
            Self::Damaged { file, detail } => write!(
                f,
                "{}: {detail}; the file is damaged: restore it from a backup of this data directory",
                file.display()
            ),
            Self::Newer { file, found } => write!(
                f,
                "{}: format version {found}, but this version of flotilla reads up to {FORMAT_VERSION}: start the \
                 version that wrote it, or a newer one",
                file.display()
            ),
        }
    }
}

impl std::error::Error for IdentityError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } | Self::Unsynced { source, .. } => Some(source),
            Self::Damaged { .. } | Self::Newer { .. } => None,
        }
    }
}

impl Identity {
    /// Reads the identity of a data directory; none when it has none.
    pub fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = dir.join(FILE_NAME);
        let content = text::read(vfs, &path, FILE_BYTES_MAX);
        let decode = |content: Vec<u8>| Self::decode(&content, &path);
        match content.and_then(|content| content.map(decode).transpose()) {
            Err(_) if other_stores::is_foreign(vfs, dir) => Ok(None),
            read => read,
        }
    }

    /// Writes the identity, durably. A crash leaves the old file or the new one. The directory keeps its format.
    pub fn write(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), IdentityError> {
        let format = read_format(vfs, dir)?.unwrap_or(FORMAT_FIRST);
        self.write_as(vfs, dir, format)
    }

    /// Writes the identity of a directory that has this format.
    pub(crate) fn write_as(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        format: u32,
    ) -> Result<(), IdentityError> {
        text::write(vfs, dir, FILE_NAME, &self.encode(format))
    }

    pub(super) fn encode(&self, format: u32) -> String {
        let lines = format!(
            "store {:016x}\ncluster {:016x}\nmember {:016x}\nname {}\nboot {:016x}\n",
            self.store.0,
            self.cluster,
            self.member.0,
            text::in_line(&self.name),
            self.boot
        );
        text::seal_as(KIND, format, &lines)
    }

    pub(super) fn decode(content: &[u8], path: &Path) -> Result<Self, IdentityError> {
        let (_, lines) = text::unseal_to(FORMAT_VERSION, content, KIND, path)?;
        let damaged = |detail: String| text::damaged(path, detail);
        let field = |name: &str| {
            lines
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
                .ok_or_else(|| damaged(format!("the field `{name}` is missing")))
        };
        let number = |name: &str, text: &str| {
            u64::from_str_radix(text, 16)
                .map_err(|_| damaged(format!("the field `{name}` is not a hexadecimal number")))
        };
        let id = |name: &str| number(name, field(name)?);
        Ok(Self {
            store: StoreId(id("store")?),
            cluster: id("cluster")?,
            member: NodeId(id("member")?),
            name: field("name")?.to_owned(),
            // A directory of a version that forwarded nothing has none.
            boot: field("boot").map_or(Ok(0), |text| number("boot", text))?,
        })
    }
}

/// The format of a data directory; none before it has an identity.
pub(crate) fn read_format(vfs: &dyn Vfs, dir: &Path) -> Result<Option<u32>, IdentityError> {
    let path = dir.join(FILE_NAME);
    let content = text::read(vfs, &path, FILE_BYTES_MAX)?;
    let format = content.map(|content| {
        let (format, _) = text::unseal_to(FORMAT_VERSION, &content, KIND, &path)?;
        Ok(format)
    });
    format.transpose()
}

/// Gives a data directory at least this format, durably: versions that would misread it refuse it from then on.
pub(crate) fn raise_format(vfs: &dyn Vfs, dir: &Path, wanted: u32) -> Result<(), IdentityError> {
    if read_format(vfs, dir)?.is_none_or(|format| format >= wanted) {
        return Ok(());
    }
    Identity::read(vfs, dir)?.map_or(Ok(()), |identity| identity.write_as(vfs, dir, wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_log::vfs::{RealFs, SimFs};

    fn sample() -> Identity {
        Identity {
            store: StoreId(7),
            cluster: 0xabc,
            member: NodeId(9),
            name: "default".to_owned(),
            boot: 3,
        }
    }

    #[test]
    fn written_identity_reads_back() {
        let dir = tempfile::tempdir().unwrap();
        let vfs = RealFs::default();
        assert_eq!(Identity::read(&vfs, dir.path()).unwrap(), None);
        sample().write(&vfs, dir.path()).unwrap();
        sample().write(&vfs, dir.path()).unwrap();
        assert_eq!(Identity::read(&vfs, dir.path()).unwrap(), Some(sample()));
    }

    /// Each start escaped the name once more: after some ten the file was too long, and the start refused.
    #[test]
    fn name_stays_as_it_is_however_often_it_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let vfs = RealFs::default();
        let mut identity = Identity {
            name: "möwe \"7\\b\"\n".to_owned(),
            ..sample()
        };
        identity.write(&vfs, dir.path()).unwrap();
        for _ in 0..20 {
            identity = Identity::read(&vfs, dir.path()).unwrap().unwrap();
            assert_eq!(identity.name, "möwe \"7\\b\"\\n");
            identity.write(&vfs, dir.path()).unwrap();
        }
    }

    #[test]
    fn any_flipped_bit_is_refused() {
        let good = sample().encode(FORMAT_FIRST).into_bytes();
        for at in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[at / 8] ^= 1 << (at % 8);
            if let Ok(read) = Identity::decode(&bad, Path::new("IDENTITY")) {
                panic!("bit {at} flipped, yet read as {read:?}");
            }
        }
    }

    #[test]
    fn identity_without_a_boot_id_counts_from_zero() {
        let body = "flotilla-identity 1\nstore 07\ncluster 0abc\nmember 09\nname default\n";
        let text = format!("{body}crc32 {:08x}\n", crc32fast::hash(body.as_bytes()));
        let read = Identity::decode(text.as_bytes(), Path::new("IDENTITY")).unwrap();
        assert_eq!(
            read,
            Identity {
                boot: 0,
                ..sample()
            }
        );
    }

    #[test]
    fn newer_format_is_named() {
        let text = sample().encode(FORMAT_VERSION + 1);
        let error = Identity::decode(text.as_bytes(), Path::new("IDENTITY")).unwrap_err();
        assert!(
            matches!(error, IdentityError::Newer { found, .. } if found == FORMAT_VERSION + 1),
            "{error}"
        );
    }

    #[test]
    fn format_stays_the_first_one_until_it_is_raised_and_never_goes_back() {
        let (fs, dir) = (SimFs::new(1), Path::new(""));
        raise_format(&fs, dir, FORMAT_VERSION).unwrap();
        assert_eq!(read_format(&fs, dir).unwrap(), None, "nobody is there");
        for format in FORMAT_FIRST..=FORMAT_VERSION {
            sample().write(&fs, dir).unwrap();
            assert_eq!(read_format(&fs, dir).unwrap(), Some(format));
            let content = String::from_utf8(fs.read_file(FILE_NAME).unwrap()).unwrap();
            let first = format!("flotilla-identity {format}\n");
            assert!(content.starts_with(&first), "{content}");
            assert_eq!(Identity::read(&fs, dir).unwrap(), Some(sample()));
            raise_format(&fs, dir, FORMAT_VERSION.min(format + 1)).unwrap();
            raise_format(&fs, dir, FORMAT_FIRST).unwrap();
        }
    }
}
