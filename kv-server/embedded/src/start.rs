//! Opens the directory of a database, and chooses its first driver.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_keyspace::mvcc::Retention;
use flotilla_local::Local;
use flotilla_local::config::{Config, Observers};
use flotilla_local::error::NodeError;
use flotilla_local::files::history::HistoryConfig;

use crate::options::{Keep, Options};
use crate::shared::{Backend, Failing, Syncs, is_any_closing};
use crate::{Error, ErrorKind, Result};

/// The first pause between two tries to lock the directory, and the longest.
const LOCK_PAUSE: Duration = Duration::from_millis(10);
const LOCK_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The longest wait for a directory that this process is still closing.
const CLOSE_WAIT: Duration = Duration::from_secs(30);
/// Bytes of memory for caches and what waits for the disk, unless told otherwise.
const MEMORY: u64 = 64 << 20;
/// Writes after which the engine is flushed however small they are, to shorten the open after a crash.
const REPLAY_ENTRIES: u64 = 32_000;

pub(crate) fn retention(keep: Keep) -> Retention {
    match keep {
        Keep::All => Retention::All,
        Keep::Revisions(kept) => Retention::Revisions(kept.max(1).try_into().unwrap_or(i64::MAX)),
        Keep::Bytes(bytes) => Retention::Bytes(bytes),
        Keep::None => Retention::Bytes(0),
    }
}

/// Tries for so long to open something that another process may still have.
#[expect(
    clippy::disallowed_methods,
    reason = "the caller says how long it waits; nothing that is stored depends on it"
)]
pub(crate) fn while_in_use<T>(at_most: Duration, mut open: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    let mut pause = LOCK_PAUSE;
    loop {
        let at_most = match is_any_closing() {
            true => at_most.max(CLOSE_WAIT),
            false => at_most,
        };
        match open() {
            Err(error) if error.kind() == ErrorKind::InUse && begun.elapsed() < at_most => {
                std::thread::park_timeout(pause);
                pause = (pause * 2).min(LOCK_PAUSE_MAX);
            }
            opened => return opened,
        }
    }
}

/// The settings of the directory. `name` is that of its member, if it has one.
pub(crate) fn settings(dir: &Path, name: Option<String>, options: &Options) -> Config {
    let mut config = Config {
        memory: Some(options.memory.unwrap_or(MEMORY)),
        snapshot_entries: REPLAY_ENTRIES,
        sync_interval: options.sync_every,
        compresses: options.compression,
        in_memory: options.in_memory,
        read_only: options.read_only,
        alone: true,
        ..Config::new(dir)
    };
    config.name = name.unwrap_or(config.name);
    if !options.read_only {
        config.upkeep.quota_bytes = options.quota;
        config.history = Some(HistoryConfig {
            retention: options.history.map(retention),
            of_new: retention(Keep::None),
        });
    }
    config
}

pub(crate) fn observers(syncs: &Arc<Syncs>) -> Observers {
    let syncs = Arc::clone(syncs);
    Observers {
        sync: Arc::new(move |took| syncs.observe(took)),
        ..Observers::default()
    }
}

/// Opens a directory that has no peers. Only one with ranges or Consul datacenters gets a node.
pub(crate) fn open_alone(
    config: &Config,
    failing: &Failing,
    syncs: &Arc<Syncs>,
) -> Result<Backend> {
    let report = || {
        let failing = failing.clone();
        Box::new(move |cause: &str| failing.report(cause))
    };
    let opened = match Local::open(config, report(), &observers(syncs)) {
        #[cfg(feature = "sharding")]
        Err(NodeError::NeedsNode { .. }) => {
            match flotilla_node::Node::start(&config.clone().into(), report(), observers(syncs)) {
                Ok(node) => return crate::hosted::wait_until_serving(node),
                Err(error) => Err(error),
            }
        }
        opened => opened,
    };
    match opened {
        Ok(local) => Ok(Backend::Local(local, None)),
        Err(NodeError::NotAlone { dir }) if config.read_only => {
            let text = format!(
                "{} belongs to a member of a multi-node cluster and may lack acknowledged writes; read through a running member instead",
                dir.display()
            );
            Err(Error::new(ErrorKind::Invalid, text))
        }
        Err(NodeError::Log(cause))
            if cause.kind() == raft_log::ErrorKind::Full && !cause.is_out_of_files() =>
        {
            Err(lacks_space(&cause, &config.data_dir))
        }
        Err(error) => Err(error.into()),
    }
}

/// The error of an open whose log has no room for the first entry.
pub(crate) fn lacks_space(cause: &raft_log::LogError, dir: &Path) -> Error {
    let text = format!(
        "{cause}; free 1 MiB on the disk of {}, or open it with `Options::read_only`",
        dir.display()
    );
    Error::new(ErrorKind::NoSpace, text)
}
