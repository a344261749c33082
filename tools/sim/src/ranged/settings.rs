//! The choices that a seed makes before its run begins.

use std::time::Duration;

use flotilla_node::ranged::{Timing, UploadPace};
use multiraft::TICK_MS;
use raft_log::vfs::sim::Rng;
use raft_log::{GroupId, NodeId};

use super::SECOND;

/// Short, so that a few seconds hold many elections.
pub(super) const ELECTION_TICKS: u64 = 20;
/// Between two heartbeats of a group, and two beats of a store.
pub(super) const HEARTBEAT_TICKS: u64 = 8;
/// The time with clients and faults.
pub(super) const TROUBLE_MS: u64 = 4 * SECOND;

/// The kind of trouble that a run has most of. Rare situations need several faults of one kind in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Theme {
    Mixed,
    /// Splits, with replicas that lag or crash.
    Splits,
    /// Moves, also back to the store that was left.
    Moves,
    /// Leads that change hands while tasks stall.
    Leads,
}

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) theme: Theme,
    pub(super) stores: usize,
    /// The first stores vote in the group of the map; the others learn.
    pub(super) voters: usize,
    pub(super) replicas: u32,
    pub(super) catch_up_entries: u64,
    pub(super) snapshot_entries: u64,
    pub(super) hold_ticks: u64,
    pub(super) chunk_bytes: u32,
    /// The longest sync of a log, and the longest flush of an engine.
    pub(super) sync_ms_max: u64,
    pub(super) flush_ms_max: u64,
    /// The longest pause between two requests, and between two faults.
    pub(super) request_ms_max: u64,
    pub(super) fault_ms_max: u64,
    /// Of a thousand tasks that are woken, so many go on much later.
    pub(super) stalls: u64,
    /// The length of a second of history.
    pub(super) history_ms: u64,
    /// The interval of the corruption checks, if there are any.
    pub(super) check_ms: Option<u64>,
    /// The groups of etcd keyspaces, which all stores hold too.
    pub(super) linear: Vec<GroupId>,
    /// The operator also merges ranges.
    pub(super) merges: bool,
    /// Clients send most writes as uploads.
    pub(super) has_uploads: bool,
    pub(super) upload_pace: UploadPace,
    pub(super) balance_ms: u64,
    /// Below a second, any load splits a range.
    pub(super) note_ms: u64,
    pub(super) dead_ms: u64,
}

/// One of some values.
pub(super) fn pick<T: Clone>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.below(from.len() as u64) as usize].clone()
}

impl Settings {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let theme = pick(
            rng,
            &[Theme::Mixed, Theme::Splits, Theme::Moves, Theme::Leads],
        );
        let stores = match theme {
            Theme::Moves => pick(rng, &[4, 4, 5]),
            _ => pick(rng, &[3, 4, 5]),
        };
        Self {
            theme,
            stores,
            voters: pick(rng, &[3, 3, stores]),
            replicas: pick(rng, &[3, 3, 3, 3, 3, 3, 3, 1]),
            catch_up_entries: pick(rng, &[1, 1, 8, 5_000]),
            snapshot_entries: pick(rng, &[2, 16, 10_000]),
            hold_ticks: pick(rng, &[20, 100]),
            chunk_bytes: pick(rng, &[1_000, 16_000]),
            sync_ms_max: pick(rng, &[0, 2, 10]),
            flush_ms_max: pick(rng, &[2, 20, 100]),
            request_ms_max: pick(rng, &[150, 300, 500]),
            fault_ms_max: pick(rng, &[300, 600, 1_000]),
            stalls: match theme {
                Theme::Leads => pick(rng, &[20, 60]),
                _ => pick(rng, &[0, 2, 20]),
            },
            history_ms: pick(rng, &[3, 10, SECOND]),
            check_ms: None,
            linear: Vec::new(),
            merges: false,
            has_uploads: false,
            upload_pace: UploadPace {
                piece_keys: 3,
                fold_pause: Duration::from_millis(20),
                patience: Duration::from_secs(2),
            },
            balance_ms: pick(rng, &[300, SECOND, 5 * SECOND]),
            note_ms: 500,
            dead_ms: pick(rng, &[SECOND, 300 * SECOND]),
        }
    }

    /// Turns the corruption checks on.
    pub(super) fn checked(self) -> Self {
        Self {
            check_ms: Some(SECOND),
            balance_ms: 300,
            ..self
        }
    }

    /// Turns uploads on. Some leaders fold slowly, and some discard the uploads of live coordinators.
    pub(super) fn uploading(mut self, rng: &mut Rng) -> Self {
        self.upload_pace.fold_pause = Duration::from_millis(pick(rng, &[0, 5, 50, 400]));
        self.upload_pace.patience = Duration::from_millis(pick(rng, &[0, 600, 600, 600]));
        Self {
            has_uploads: true,
            ..self
        }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.stores).map(id_of)
    }

    pub(super) fn timing(&self) -> Timing {
        Timing {
            election: Duration::from_millis(ELECTION_TICKS * TICK_MS),
            note_every: Duration::from_millis(self.note_ms),
            history_second: Duration::from_millis(self.history_ms),
            balance_every: Duration::from_millis(self.balance_ms),
            dead_after: Duration::from_millis(self.dead_ms),
        }
    }
}

/// The member that a store is, by its place among all.
pub(super) fn id_of(store: usize) -> NodeId {
    NodeId(store as u64 + 1)
}

pub(super) fn place_of(id: NodeId) -> usize {
    id.0 as usize - 1
}
