//! How many bytes a keyspace of a member may take, and whether something was refused for it.
//!
//! What counts is what its own records take, see `flotilla_keyspace::mvcc`. The directory takes more, since what was removed is given
//! back later, and nobody can say whose that is; so that quotas bound the disk as well, the directory may take as much as
//! all quotas together: a keyspace counts an equal share of it, where that is more than its own. Ranged keyspaces have no quota, so the
//! share leaves out the engine's memory and every file that may hold their keys. Only deleted data can escape the count that way;
//! `docs/reference/disk.md` states how much.
//!
//! The keyspace's admission asks for each request that grows; the thread that looks after the member raises the alarm, and clears it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use std::time::Duration;

use raft_log::vfs::SharedVfs;
use raft_log::{Log, NodeId, Space};
use tracing::{info, warn};

use flotilla_engine::Engine;
use flotilla_keyspace::mvcc::{CommandOutput, SpaceLimits, Store, write_fits};
use flotilla_keyspace::upkeep::{QuotaAct, QuotaLook, QuotaWatch};
use flotilla_keyspace::{DataSize, Error, RANGE_TABLES};
use flotilla_machine::HostError;
use flotilla_proto::command::{SetAlarm, command::Op};
use flotilla_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction,
};

/// The data directory of a member, and how many keyspaces share it.
#[derive(Clone)]
pub struct SharedDirectory {
    engine: Arc<dyn Engine>,
    vfs: SharedVfs,
    path: PathBuf,
    keyspaces: Arc<AtomicU64>,
    stores: Arc<Mutex<Vec<Weak<Store>>>>,
    has_ranges: Arc<AtomicBool>,
}

impl SharedDirectory {
    pub(crate) fn new(engine: Arc<dyn Engine>, vfs: &SharedVfs, path: &Path) -> Self {
        Self {
            engine,
            vfs: SharedVfs::clone(vfs),
            path: path.to_owned(),
            keyspaces: Arc::default(),
            stores: Arc::default(),
            has_ranges: Arc::default(),
        }
    }

    /// Ranged keyspaces may use the directory from now on.
    pub fn share_with_ranges(&self) {
        self.has_ranges.store(true, Ordering::Relaxed);
    }

    /// What its disk has left, and all that it has; none when it does not say.
    pub fn space(&self) -> Option<(u64, u64)> {
        let free = self.vfs.available(&self.path).ok()?;
        Some((free, self.vfs.capacity(&self.path).ok()?))
    }

    /// The bytes of all keys and their history. Ranges and blind writes count by the engine's size, which includes deleted data.
    pub fn data_bytes(&self) -> u64 {
        let stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        let linear = stores.iter().filter_map(Weak::upgrade);
        let Some(linear) = linear.map(|store| store.counted_bytes()).sum() else {
            return self.engine.data_bytes();
        };
        match self.has_ranges.load(Ordering::Relaxed) {
            true => self.engine.data_bytes().max(linear),
            false => linear,
        }
    }

    /// An equal share of its bytes.
    fn share(&self) -> u64 {
        let bytes = match self.has_ranges.load(Ordering::Relaxed) {
            true => self.engine.data_bytes_without(RANGE_TABLES),
            false => self.engine.data_bytes(),
        };
        bytes / self.keyspaces.load(Ordering::Relaxed).max(1)
    }
}

/// The quota of one keyspace.
pub struct Quota {
    store: Arc<Store>,
    directory: SharedDirectory,
    log: Log,
    /// 0 for none.
    pub limit: u64,
    refused: AtomicBool,
}

impl Quota {
    /// One more keyspace shares the directory. Its admission applies the result.
    pub(crate) fn new(
        store: Arc<Store>,
        directory: SharedDirectory,
        log: Log,
        limit: u64,
    ) -> Arc<Self> {
        directory.keyspaces.fetch_add(1, Ordering::Relaxed);
        (directory
            .stores
            .lock()
            .unwrap_or_else(PoisonError::into_inner))
        .push(Arc::downgrade(&store));
        if limit > 0 {
            directory.engine.set_quota(limit);
        }
        let quota = Arc::new(Self {
            store,
            directory,
            log,
            limit,
            refused: AtomicBool::new(false),
        });
        quota.store.limit_space(Arc::<Self>::downgrade(&quota));
        quota
    }

    /// What the disk has left; none when it does not say.
    pub fn room(&self) -> Option<u64> {
        self.directory.vfs.available(&self.directory.path).ok()
    }

    /// The bytes that count, and those of them that are in use.
    pub fn size(&self) -> DataSize {
        let in_use = self.store.bytes();
        let bytes = in_use.max(self.directory.share());
        DataSize { bytes, in_use }
    }

    /// The engine of its directory.
    pub fn engine(&self) -> &dyn Engine {
        &*self.directory.engine
    }

    /// Whether nothing can be written to the disk.
    pub fn is_disk_full(&self) -> bool {
        self.directory.engine.out_of_space() || self.log.space() == Space::Full
    }

    /// The alarms that are raised, and the one about this member's disk.
    pub fn alarms(&self, member: NodeId) -> Vec<AlarmMember> {
        let (mut alarms, own) = (self.store.alarms(), no_space(member));
        // A full disk accepts no entry that says so.
        if self.is_disk_full() && !alarms.contains(&own) {
            alarms.push(own);
        }
        alarms
    }

    /// Reclaims space if that is due. Returns the command that raises or clears the member's NOSPACE alarm, if that is due.
    pub fn check_alarm(&self, watch: &mut QuotaWatch, now: Duration, member: NodeId) -> Option<Op> {
        let (used, limit, own) = (self.size().bytes, self.limit, no_space(member));
        let look = QuotaLook {
            used,
            share: self.directory.share(),
            limit,
            refused: self.refused.swap(false, Ordering::AcqRel),
            raised: self.store.alarm(own),
            removals: self.store.revision() + self.store.finished_compact_revision(),
        };
        let action = match watch.look(now, look)? {
            QuotaAct::Reclaim => {
                if let Err(error) = self.directory.engine.request_reclaim() {
                    // The next write meets the same error and stops the member.
                    warn!(%error, "cannot reclaim disk space");
                }
                return None;
            }
            QuotaAct::Raise => AlarmAction::Activate,
            QuotaAct::Clear => AlarmAction::Deactivate,
        };
        let request = Some(AlarmRequest {
            action: action.into(),
            member_id: own.member_id,
            alarm: own.alarm,
        });
        Some(Op::SetAlarm(SetAlarm {
            request,
            automatic: true,
        }))
    }

    /// Logs the outcome of that command.
    pub fn report_alarm(&self, outcome: Result<CommandOutput, HostError>, member: NodeId) {
        let (used, limit) = (self.size().bytes, self.limit);
        match outcome.map_err(Error::from).and_then(|output| output) {
            Ok(_) if self.store.alarm(no_space(member)).is_some() => warn!(
                used,
                limit,
                "the quota is full: raised the NOSPACE alarm, and writes that add data are refused; delete keys and compact"
            ),
            Ok(_) => info!(
                used,
                limit, "a tenth of the quota is free: cleared the NOSPACE alarm"
            ),
            Err(Error::Group(HostError::Stopped)) => {}
            Err(error) => warn!(%error, used, limit, "cannot update the NOSPACE alarm; retrying"),
        }
    }
}

/// The NOSPACE alarm of a member.
#[must_use]
pub fn no_space(member: NodeId) -> AlarmMember {
    AlarmMember {
        member_id: member.0,
        alarm: AlarmType::Nospace.into(),
    }
}

/// Whether the log and the engine have room for a write of this size.
pub fn fits_disk(log: &Log, engine: &dyn Engine, bytes: usize) -> bool {
    log.space() == Space::Available && write_fits(engine, bytes)
}

impl SpaceLimits for Quota {
    fn fits_disk(&self, bytes: usize) -> bool {
        fits_disk(&self.log, self.directory.engine.as_ref(), bytes)
    }

    fn fits_quota(&self, bytes: usize) -> bool {
        if self.limit == 0 || self.size().bytes.saturating_add(bytes as u64) < self.limit {
            return true;
        }
        if !self.refused.swap(true, Ordering::AcqRel) {
            self.store.request_upkeep();
        }
        false
    }
}
