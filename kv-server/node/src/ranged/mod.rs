//! Ranged keyspaces on a member: the ranges that it holds, the directory of all of them, and the routes to their leaders.
//!
//! The protocol is [`multiraft::ranged`]; this gives it real groups, members and time. Any member takes any request, and asks the leaders
//! of the ranges. There is nothing of it, and no thread, before the first ranged keyspace.
//!
//! [`Ranges`] owns the `shared` state and three services on top of it: `placement`, corruption `checks` and change `feed`s. All of them
//! reach time and threads through [`Runtime`], and the cluster through [`Member`], so a simulator runs this very code.

mod admission;
mod advance;
mod checks;
mod chore;
mod cleaning;
mod counts;
mod disk;
mod executor;
mod feed;
mod grants;
mod history;
mod keyspaces;
mod lock_session;
mod locks;
mod map;
mod oracle;
mod oracle_calls;
mod placement;
mod replica;
mod requests;
mod routing;
mod seam;
mod session_calls;
mod shared;
mod size;
mod sql;
mod survivor;
mod timestamps;
mod turns;
mod upgrade;
mod uploads;

use std::sync::Arc;

use multiraft::HostHandle;
use multiraft::ranged::{Span, Timestamp};
use raft_log::sort::ColdSort;
use raft_log::{GroupId, NodeId};

use checks::Checks;
use feed::Feeds;
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::mvcc::range::{MAP_GROUP, RangeStore};
use flotilla_keyspace::ranged::{Feed, RangedCounts};
use flotilla_keyspace::series::SeriesSource;
use flotilla_local::membership::levels::{Level, LevelError};
use placement::Placement;
use shared::{Held, Shared};
use upgrade::Confirmers;

pub use disk::Disk;
pub(crate) use executor::Executor;
pub use keyspaces::cut::{Cut, CutError};
pub use seam::{Beginning, Member, Runtime, Store, Task, Timing, UploadPace};
pub(crate) use survivor::missing_ranges;

/// All ranged keyspaces, as this member reaches them. Cheap to clone.
#[derive(Clone)]
pub struct Ranges {
    shared: Arc<Shared>,
    placement: Arc<Placement>,
    checks: Arc<Checks>,
    feeds: Arc<Feeds>,
}

impl Ranges {
    /// For a host that runs, with the ranges that it has.
    #[must_use]
    pub fn start(
        handle: &HostHandle<KvStateMachine>,
        disk: Disk,
        runtime: Arc<dyn Runtime>,
        timing: Timing,
        mut opened: Vec<(GroupId, Arc<RangeStore>)>,
    ) -> Self {
        let shared = Arc::new(Shared::new(handle, disk, runtime, timing));
        let checks = Arc::new(Checks::new(&shared));
        let placement = Arc::new(Placement::new(&shared, &checks));
        let listener = Arc::downgrade(&placement);
        shared.listener.get_or_init(|| listener);
        // The directory comes last: its tasks, and its oracle, expect all ranges that the host has.
        opened.cold_sort_by_key(|(group, _)| *group == MAP_GROUP);
        for (group, store) in &opened {
            placement.add(*group, store);
        }
        if !opened.is_empty() {
            // Their history has to expire even if no client uses them.
            history::begin(&shared);
        }
        // There may be no directory yet.
        placement::zones::wish(&placement, &map::Map::default());
        let feeds = Arc::new(Feeds::new(&shared));
        Self {
            shared,
            placement,
            checks,
            feeds,
        }
    }

    /// Whether a member may be removed from the cluster as far as ranges go.
    ///
    /// # Errors
    /// The advice to drain it.
    pub(crate) fn check_removal(&self, member: NodeId) -> Result<(), String> {
        self.placement.check_removal(member)
    }

    /// The members of the cluster may have changed.
    pub(crate) fn members_changed(&self) {
        self.placement.members_changed();
    }

    /// Starts a feed whose buffer has about this many bytes. Simulators choose small ones.
    #[must_use]
    pub fn watch_within(&self, name: &str, span: Span, from: Timestamp, bytes: usize) -> Feed {
        self.feeds.watch(name, span, from, bytes)
    }

    /// The metrics of the corruption checks.
    #[must_use]
    pub fn check_series(&self) -> SeriesSource {
        self.checks.series()
    }

    /// Gives the figures for metrics, without a read of the disk. It keeps nothing of the node alive.
    pub fn counter(&self) -> impl Fn() -> RangedCounts + Send + Sync + use<> {
        self.shared.counter()
    }

    /// The metric that tells whether this member is the timestamp oracle, and those of uploads.
    #[must_use]
    pub fn oracle_series(&self) -> SeriesSource {
        self.shared.oracle_series()
    }

    pub(crate) async fn ensure_level(&self, level: Level) -> Result<(), LevelError> {
        if self.shared.disk.member.has_level(level) {
            return Ok(());
        }
        self.shared.settle_level(level, Confirmers::Reachable).await
    }

    pub(crate) fn disk(&self) -> &Disk {
        &self.shared.disk
    }

    /// Serves the directory, whose group has begun while the host runs.
    pub(crate) fn add_map(&self, store: &Arc<RangeStore>) {
        self.placement.add(MAP_GROUP, store);
    }

    pub(crate) fn follows_cluster(&self, range: GroupId) -> bool {
        self.placement.follows_cluster(range)
    }

    pub(crate) fn lacks_restored_keyspaces(&self) -> bool {
        self.shared.lacks_restored_keyspaces()
    }

    pub(crate) async fn has_databases(
        &self,
    ) -> Result<bool, flotilla_keyspace::ranged::RangedError> {
        let map = self.shared.fresh().await?;
        Ok(map.keyspaces.values().any(|one| one.database.is_some()))
    }

    pub(crate) fn close_feeds(&self) {
        self.feeds.close();
    }
}
