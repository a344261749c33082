//! Starts the node of a database, as its options say.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_keyspace::mvcc::Retention;
use flotilla_node::{HistoryConfig, Node, NodeConfig, NodeError, Observers};

use crate::cluster::Bound;
use crate::options::{Keep, Options};
use crate::shared::{Failing, Syncs, is_any_closing};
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

/// Starts the node. `name` is that of a member that is there.
pub(crate) fn start(
    dir: &Path,
    name: Option<&String>,
    options: &Options,
    peers: &Bound,
    failing: &Failing,
    syncs: &Arc<Syncs>,
) -> Result<Node> {
    let mut config = NodeConfig {
        memory: Some(options.memory.unwrap_or(MEMORY)),
        snapshot_entries: REPLAY_ENTRIES,
        sync_interval: options.sync_every,
        compresses: options.compression,
        in_memory: options.in_memory,
        read_only: options.read_only,
        ..NodeConfig::new(dir)
    };
    peers.settle(&mut config);
    match name {
        Some(name) => config.name.clone_from(name),
        None => peers.check_no_former_peers(&config)?,
    }
    if !options.read_only {
        config.upkeep.quota_bytes = options.quota;
        config.history = Some(HistoryConfig {
            retention: options.history.map(retention),
            of_new: retention(Keep::None),
        });
    }
    let failing = failing.clone();
    let on_failure = move |cause: &str| failing.report(cause);
    let for_syncs = Arc::clone(syncs);
    let observers = Observers {
        sync: Arc::new(move |took| for_syncs.observe(took)),
        flush: Arc::new(|_| ()),
    };
    let started = Node::start(&config, Box::new(on_failure), observers);
    started.map_err(|error| match error {
        NodeError::NotAlone { dir } if options.read_only => {
            let text = format!(
                "{} belongs to a member of a multi-node cluster and may lack acknowledged writes; read through a running member instead",
                dir.display()
            );
            Error::new(ErrorKind::Invalid, text)
        }
        error => error.into(),
    })
}
