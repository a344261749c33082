//! Starts the node of a database, as its options say.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_keyspace::mvcc::Retention;
use flotilla_node::{Node, NodeConfig, NodeError, NodeOptions, Observers};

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
    let mut config = NodeConfig::alone(dir);
    let settings = NodeOptions::default().memory(options.memory.unwrap_or(MEMORY));
    config.snapshot_entries = REPLAY_ENTRIES;
    let settings = settings.sync_every(options.sync_every);
    let settings = peers.settle(&mut config, settings.compression(options.compression));
    match name {
        Some(name) => config.name.clone_from(name),
        None => peers.check_no_former_peers(&config)?,
    }
    let settings = if options.in_memory {
        settings.in_memory()
    } else {
        settings
    };
    let settings = if options.read_only {
        settings.read_only()
    } else {
        config.upkeep.quota_bytes = options.quota;
        settings.retain(options.history.map(retention), retention(Keep::None))
    };
    let failing = failing.clone();
    let on_failure = move |cause: &str| failing.report(cause);
    let for_syncs = Arc::clone(syncs);
    let observers = Observers {
        sync: Arc::new(move |took| for_syncs.observe(took)),
        flush: Arc::new(|_| ()),
    };
    let started = Node::start_with(&config, settings, Box::new(on_failure), observers);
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
