//! Why a node does not start or stop.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use flotilla_machine::Fatal;
use flotilla_machine::group::OpenError;
use raft_log::vfs::{is_out_of_files, is_out_of_space};
use raft_log::{ErrorKind, LogError, NodeId};

use flotilla_machine::ApplyError;
use raft_log::snapshot::SnapshotError;

use crate::files::identity::IdentityError;
use flotilla_engine::{EngineError, Trouble};

/// Why a node does not start or stop.
#[derive(Debug)]
pub enum NodeError {
    /// A file operation failed.
    Io {
        /// What was being done to which file.
        context: String,
        /// The cause.
        source: io::Error,
    },
    /// Another process holds the data directory.
    InUse(PathBuf),
    /// There is a log, but no identity.
    NoIdentity {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory holds nothing that a recovery would help.
    NotRecoverable(String),
    /// The flags of a new member do not fit together.
    Initial(String),
    /// Nobody answered a new member that asked who it is.
    NoAnswer(String),
    /// The log is not there, though the member has run before.
    LogLost {
        /// The data directory.
        dir: PathBuf,
    },
    /// It is not known where a member is.
    NoPeerUrl {
        /// The member.
        member: NodeId,
    },
    /// The member was removed from its cluster, and knows it.
    Removed {
        /// The data directory.
        dir: PathBuf,
    },
    /// The member has others, and this program does not link it to them.
    NotAlone {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory has data that only a node can run.
    NeedsNode {
        /// The data directory.
        dir: PathBuf,
    },
    /// The identity cannot be used.
    Identity(IdentityError),
    /// The log cannot be opened.
    Log(LogError),
    /// The engine cannot be opened.
    Engine(EngineError),
    /// The engine cannot be opened, and the log does not hold everything that it held.
    EngineLost {
        /// The engine's directory.
        dir: PathBuf,
        /// What is wrong with it.
        cause: EngineError,
    },
    /// The directory of snapshots is gone, though the log refers to one in it.
    SnapshotsLost {
        /// Where they were.
        dir: PathBuf,
    },
    /// The snapshots cannot be used.
    Snapshot(SnapshotError),
    /// The state of a snapshot cannot be taken up.
    Restore(ApplyError),
    /// A backup is damaged, is none, or cannot be read.
    Backup(io::Error),
    /// The state of this member is not that of the others.
    Inconsistent {
        /// This member.
        member: NodeId,
    },
    /// Log and engine do not fit together.
    Open(OpenError),
    /// A setting out of its bounds.
    Config(String),
    /// The operating system gives no random numbers.
    Random(String),
    /// The host failed.
    Host(String),
}

impl NodeError {
    /// True when data is damaged or missing, as opposed to a wrong setting or a passing failure.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Identity(error) => matches!(error, IdentityError::Damaged { .. }),
            Self::Log(error) | Self::Open(OpenError::Log(error)) => matches!(
                error.kind(),
                ErrorKind::Corruption | ErrorKind::SuspectTail | ErrorKind::ForeignStore
            ),
            Self::Backup(error) => error.kind() == io::ErrorKind::InvalidData,
            Self::NoIdentity { .. } | Self::LogLost { .. } | Self::NoPeerUrl { .. } => true,
            Self::EngineLost { .. } | Self::SnapshotsLost { .. } | Self::Open(_) => true,
            Self::Inconsistent { .. } => true,
            Self::Snapshot(error) => {
                error.is_damage() || matches!(error, SnapshotError::NumbersUnknown { .. })
            }
            _ => self.engine_damage().is_some(),
        }
    }

    /// Whether a file operation found no disk space or no descriptor. The log's errors do not count: it keeps the batch that failed.
    pub fn is_shortage(&self) -> bool {
        match self {
            Self::Io { source, .. }
            | Self::Backup(source)
            | Self::Snapshot(SnapshotError::Io { source, .. }) => {
                is_out_of_space(source) || is_out_of_files(source)
            }
            _ => false,
        }
    }

    /// Whether the disk had no space for a write.
    pub fn is_full_disk(&self) -> bool {
        match self {
            Self::Log(error) | Self::Open(OpenError::Log(error)) => {
                error.kind() == ErrorKind::Full && !error.is_out_of_files()
            }
            Self::Engine(error) => error.trouble() == Trouble::Full,
            Self::Io { source, .. }
            | Self::Identity(IdentityError::Io { source, .. })
            | Self::Snapshot(SnapshotError::Io { source, .. }) => is_out_of_space(source),
            _ => false,
        }
    }

    /// The engine's error, if it describes damage.
    pub fn engine_damage(&self) -> Option<&EngineError> {
        let error = match self {
            Self::Engine(error) => error,
            Self::Restore(error) => error.0.downcast_ref()?,
            _ => return None,
        };
        (error.trouble() == Trouble::Damage).then_some(error)
    }

    /// A file operation has failed.
    pub fn io(what: &str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            context: format!("{what} {}", path.display()),
            source,
        }
    }

    /// The directory cannot be locked.
    pub fn lock(dir: &Path, source: io::Error) -> Self {
        if source.kind() == io::ErrorKind::WouldBlock {
            Self::InUse(dir.to_owned())
        } else {
            Self::io("cannot lock", dir, source)
        }
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { context, source } => write!(f, "{context}: {source}"),
            Self::InUse(dir) => write!(
                f,
                "the data directory {} is in use by another process: stop that one, or choose another with --data-dir",
                dir.display()
            ),
            Self::NoIdentity { dir } => write!(
                f,
                "{} holds a log but no IDENTITY file: restore the file from a backup, or move the directory away to \
                 start with an empty store",
                dir.display()
            ),
            Self::Initial(text) | Self::NoAnswer(text) | Self::NotRecoverable(text) => {
                f.write_str(text)
            }
            Self::LogLost { dir } => write!(
                f,
                "{} has been used before, but its log is missing: restore the directory from a backup; for a cluster member, remove \
                 the member and add it again with an empty directory instead",
                dir.display()
            ),
            Self::NoPeerUrl { member } => write!(
                f,
                "member {:x} is part of the cluster, but its peer URLs are not known: restore the file PEERS from a backup \
                 of this data directory",
                member.0
            ),
            Self::Removed { dir } => write!(f, "{}: {}", dir.display(), Fatal::Removed),
            Self::NotAlone { dir } => write!(
                f,
                "{} belongs to a member of a multi-node cluster and cannot run without its peers: start it as a server, or remove the \
                 other members first",
                dir.display()
            ),
            Self::NeedsNode { dir } => write!(
                f,
                "{} has or had ranged keyspaces, SQL databases or Consul datacenters, or its recovery is unfinished: enable the feature \
                 `sharding` of flotilla-db to open it",
                dir.display()
            ),
            Self::Identity(error) => error.fmt(f),
            Self::Log(error) if error.kind() == ErrorKind::SuspectTail => write!(
                f,
                "{error}; `flotilla log show` prints the entries before the damage; to discard the damaged tail, start the server once \
                 with --accept-suspect-tail"
            ),
            Self::Log(error) => error.fmt(f),
            Self::Engine(error) => error.fmt(f),
            Self::EngineLost { dir, cause } => write!(
                f,
                "{cause}; the log does not reach back to the first entry and no snapshot covers the gap, so {} cannot be rebuilt: \
                 restore the data directory from a backup, or copy the intact data with `flotilla log salvage`",
                dir.display()
            ),
            Self::SnapshotsLost { dir } => write!(
                f,
                "{} is missing or empty, but the log refers to a snapshot in it: restore it from a backup of this data directory",
                dir.display()
            ),
            Self::Snapshot(error) => error.fmt(f),
            Self::Restore(error) => error.fmt(f),
            Self::Backup(error) => write!(f, "backup: {error}"),
            Self::Inconsistent { member } => write!(
                f,
                "{:x} found data inconsistency with peers: if the other members agree with each other, starting this member replaces \
                 its data with the leader's, which takes a moment; otherwise compare the members as described in docs/manual/recover.md",
                member.0
            ),
            Self::Open(error) => error.fmt(f),
            Self::Config(error) => error.fmt(f),
            Self::Random(error) => {
                write!(
                    f,
                    "cannot get random numbers from the operating system: {error}"
                )
            }
            Self::Host(error) => write!(f, "the host stopped with an error: {error}"),
        }
    }
}

impl std::error::Error for NodeError {}

macro_rules! from {
    ($($source:ty => $variant:ident),* $(,)?) => {
        $(impl From<$source> for NodeError {
            fn from(error: $source) -> Self {
                Self::$variant(error)
            }
        })*
    };
}

from! {
    IdentityError => Identity,
    LogError => Log,
    EngineError => Engine,
    SnapshotError => Snapshot,
    ApplyError => Restore,
    OpenError => Open,
}
