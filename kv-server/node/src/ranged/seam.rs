//! The needs of ranges beside host and disk: time, threads, and the cluster around them. A node has the real ones; a simulator has its own.

use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use multiraft::ranged::Timestamp;
use multiraft::reply;
use raft_log::{GroupId, NodeId};
use raft_node::core::Membership;
use raft_node::driver::GroupConfig;

use flotilla_keyspace::key_readers::KeyReaders;
use flotilla_keyspace::mvcc::SpaceClaims;
use flotilla_keyspace::ranged::RangeMachine;
use flotilla_local::error::NodeError;
use flotilla_local::membership::levels::{Level, LevelError};
use flotilla_proto::range::Replica;

/// Work that waits for answers.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Time and threads. One that has stopped drops what it is given.
pub trait Runtime: Send + Sync + 'static {
    /// A clock that never goes back. Only differences count.
    fn now(&self) -> Instant;

    /// The time since 1970, for people. It may jump.
    fn today(&self) -> Duration;

    /// An unpredictable number. A simulator gives a seeded one.
    fn random(&self) -> u64 {
        // The keys of a hasher are random too, but cannot keep a secret as well.
        getrandom::u64().unwrap_or_else(|_| RandomState::new().hash_one(self.now()))
    }

    /// Carries a task on, but not within this call.
    fn spawn(&self, task: Task);

    /// Answers after a time.
    fn wake_after(&self, time: Duration, sleeper: reply::Sender<()>);

    /// Runs a job that may take long, or wait for a disk. Without room for it, the job is dropped.
    fn work(&self, job: Box<dyn FnOnce() + Send>);
}

impl dyn Runtime {
    /// False when the runtime has stopped.
    pub(super) async fn sleep(&self, time: Duration) -> bool {
        let (sender, receiver) = reply::channel();
        self.wake_after(time, sender);
        receiver.await.is_ok()
    }

    /// None when there is no room for the job.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = reply::channel();
        self.work(Box::new(move || sender.send(job())));
        receiver.await.ok()
    }

    pub(super) fn since(&self, moment: Instant) -> Duration {
        self.now().saturating_duration_since(moment)
    }
}

/// A member of the cluster that has started at least once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Store {
    /// The member.
    pub id: NodeId,
    /// It is no learner.
    pub votes: bool,
}

/// How the log of a range begins on a store.
#[derive(Clone, Debug, PartialEq)]
pub struct Beginning {
    /// Tells it from other logs of that group number.
    pub creation: u64,
    /// The first members of the group.
    pub first: Membership,
    /// None on one of those.
    pub later: Option<Replica>,
}

/// The member that holds ranges, and its cluster.
pub trait Member: Send + Sync + 'static {
    /// This member.
    fn id(&self) -> NodeId;

    /// The group whose applied state tells the members, and whether the map is registered. None where that is always known.
    fn registry(&self) -> Option<GroupId>;

    /// The state of that group, which also has the users.
    fn users(&self) -> Option<&flotilla_keyspace::mvcc::Store>;

    /// All members, ascending. None while they are changing, or this member knows only an older list.
    fn stores(&self) -> Vec<Store>;

    /// Whether the group of the map is to be there.
    fn is_map_registered(&self) -> bool;

    /// Asks for that group.
    fn want_map(&self);

    /// Records durably that all members have a level.
    ///
    /// # Errors
    /// The members that are not known to have it.
    fn note_level(&self, level: Level) -> Result<(), LevelError>;

    /// Whether this member has recorded that all members have a level.
    fn has_level(&self, level: Level) -> bool;

    /// The typical duration of this member's recent log syncs. None without enough of them.
    fn sync_time(&self) -> Option<Duration>;

    /// The rows that one log entry of a merge copies.
    fn merge_page_rows(&self) -> usize;

    /// The zone that this member was started with.
    fn zone(&self) -> Option<&str>;

    /// The interval between two comparisons of a range's replicas. None if this member starts none.
    fn check_interval(&self) -> Option<Duration>;

    /// The settings of a group.
    ///
    /// # Errors
    /// They are out of their bounds.
    fn group_config(&self, group: GroupId) -> Result<GroupConfig, NodeError>;

    /// Notes, durably and outside of the log, how the logs of groups begin; none for a log that is gone.
    ///
    /// # Errors
    /// Of the disk.
    fn note(&self, groups: &[(GroupId, Option<&Beginning>)]) -> Result<(), NodeError>;

    /// Whether the data directory is open read-only, so that transactions must not write.
    fn is_read_only(&self) -> bool;

    /// Whether the data directory was restored from a backup without that backup's ranged keyspaces.
    fn is_restored_in_part(&self) -> bool;

    /// Whether the CORRUPT alarm of the default keyspace applies to this member. That keyspace has the users of all ranged keyspaces.
    fn is_corrupt(&self) -> bool;

    /// The threads that read keys ahead of a batch.
    fn readers(&self) -> Arc<KeyReaders>;

    /// Tells the state machine of a range where its large entries run.
    fn place_large_entries(&self, machine: &mut RangeMachine);

    /// The sizes and times of uploads.
    fn upload_pace(&self) -> UploadPace;

    /// The disk space that deletions have claimed.
    fn space(&self) -> Arc<SpaceClaims>;

    /// Records that a client has completed a backup of a ranged keyspace, or of the database `sql:NAME`.
    fn backup_read(&self, keyspace: &str);

    /// Saves timestamps with their ages, oldest first, so that history keeps expiring after a restart. It may wait for the disk. A
    /// member that saves nothing, or fails to, only keeps the history longer.
    fn save_ages(&self, ages: &[(Duration, Timestamp)]);

    /// Returns the ages that were saved last. It may wait for the disk.
    fn load_ages(&self) -> Vec<(Duration, Timestamp)>;

    /// The member cannot go on.
    fn fail(&self, reason: String);
}

/// The settings of uploads that a simulator changes.
#[derive(Clone, Copy, Debug)]
pub struct UploadPace {
    /// The most keys of a piece.
    pub piece_keys: usize,
    /// The delay of each round of folding and discarding.
    pub fold_pause: Duration,
    /// A leader discards the upload of a coordinator that is unreachable for this long.
    pub patience: Duration,
}

/// How long things take.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The election timeout of groups.
    pub election: Duration,
    /// Between two notes of the time, by which the past is given up. Default 10 s.
    pub note_every: Duration,
    /// One second of a keyspace's history.
    pub history_second: Duration,
    /// Between two looks at where replicas are. Default 1 s.
    pub balance_every: Duration,
    /// The replicas of a member that is silent for so long are replaced. Default 5 minutes.
    pub dead_after: Duration,
}

impl Timing {
    /// The defaults.
    #[must_use]
    pub fn new(election: Duration) -> Self {
        Self {
            election,
            note_every: Duration::from_secs(10),
            history_second: Duration::from_secs(1),
            balance_every: Duration::from_secs(1),
            dead_after: Duration::from_secs(300),
        }
    }
}
