//! The read side of a keyspace, for any thread: the state that the writer published last, and an engine snapshot for each read.
//!
//! Reads of keys are in `ranges.rs`, those of former revisions in `history.rs`, hashes of the state in `state_check.rs`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use flotilla_machine::Tasks;
use raft_log::{GroupId, NodeId};

use super::admission::SpaceLimits;
use super::backup::Backup;
use super::claims::SpaceClaims;
use super::codec::{Keys, Meta};
use super::opened::Opened;
use super::options::KvOptions;
use super::size;
use super::snapshot::{Generation, KvCut};
use super::tally::{Counters, Tally};
use super::types::{EventSink, KeyspaceTable, LeaseInfo, LeaseNews, MemberTable};
use super::write_lock::WriteLock;
use crate::Error;
use crate::auth::AuthState;
use crate::mvcc::cache::counting::{Counting, Found};
use crate::mvcc::cache::range_cache::RangeCache;
use crate::mvcc::read::{Fail, lease_keys};
use flotilla_engine::{Engine, EngineError};
use flotilla_proto::command::{KeyspaceKind, PublishMember};
use flotilla_proto::etcdserverpb::{AlarmMember, AlarmType};

/// How often a reader that counts looks again whether there are counts of what it reads.
const COUNTS_TRIES: usize = 8;
const UNCOUNTED: u64 = u64::MAX;

/// How much history a keyspace keeps while this member leads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// The state machine proposes no compaction.
    All,
    /// At least this positive number of revisions.
    Revisions(i64),
    /// The newest revisions whose history fits into so many bytes.
    Bytes(u64),
}

/// Reads the key-value store of one group.
pub struct Store {
    engine: Arc<dyn Engine>,
    group: GroupId,
    kind: KeyspaceKind,
    /// Held while the state is replaced, so that whoever opens a snapshot holds the generation that it reads.
    generation: RwLock<Generation>,
    /// Its number, for readers that take no lock.
    generation_number: AtomicU32,
    counting: Counting,
    ranges: Arc<RangeCache>,
    revision: AtomicI64,
    compact: AtomicI64,
    compact_finished: AtomicI64,
    /// [`UNCOUNTED`] after a blind write.
    bytes: AtomicU64,
    /// See [`Self::allow_forgetting`].
    may_forget: AtomicBool,
    leases: RwLock<BTreeMap<i64, LeaseInfo>>,
    members: RwLock<Arc<MemberTable>>,
    keyspaces: RwLock<Arc<KeyspaceTable>>,
    /// Called after each change of the members or the keyspaces.
    members_changed: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Whether a member raised each by itself.
    alarms: RwLock<Vec<(AlarmMember, bool)>>,
    /// So that whoever asks for each request need not look at the alarms when there are none.
    has_alarms: AtomicBool,
    auth: RwLock<Arc<AuthState>>,
    #[cfg(feature = "full")]
    consul: crate::consul::apply::Published,
    /// The same reason.
    auth_enabled: AtomicBool,
    /// Counts what [`Store::publish_auth`] was called for.
    auth_changes: AtomicU64,
    retention: OnceLock<Retention>,
    /// The retention of the data directory. Backups carry it, also where a server does not apply it.
    saved_retention: OnceLock<Retention>,
    /// A large transaction of more operations gets no response for each of them.
    responses_max: std::sync::atomic::AtomicUsize,
    counters: Counters,
    pub(crate) large_writes: Arc<super::activity::Activity>,
    write_lock: Arc<WriteLock>,
    /// No key has an earlier deadline; `u64::MAX` if none has any.
    deadline_ms: AtomicU64,
    /// See [`Self::has_had_deadlines`].
    has_had_deadlines: AtomicBool,
    /// The latest time at which a read may have hidden a key that is still stored.
    hidden_until_ms: AtomicU64,
    /// See [`Self::descriptors_changed`].
    descriptors_changed: AtomicI64,
    pub(super) history_sums: std::sync::Mutex<super::retention::HistorySums>,
    /// The removals of old drafts.
    pub(super) sweeps: Arc<super::activity::Activity>,
    upkeep_wanted: RwLock<Option<Box<dyn Fn() + Send + Sync>>>,
    pub(super) claims: OnceLock<Arc<SpaceClaims>>,
    pub(super) limits: OnceLock<std::sync::Weak<dyn SpaceLimits>>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}

impl Store {
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        options: &KvOptions,
        keys: Keys,
        meta: &Meta,
    ) -> Self {
        Self {
            engine,
            ranges: Arc::clone(&options.ranges),
            group: keys.group,
            kind: meta.kind(),
            generation: RwLock::new(Arc::new(keys.generation)),
            counting: Counting::new(options.count_worth_keys),
            generation_number: AtomicU32::new(keys.generation),
            revision: AtomicI64::new(meta.revision),
            compact: AtomicI64::new(meta.compact),
            compact_finished: AtomicI64::new(meta.compact_finished),
            bytes: AtomicU64::new(meta.bytes.unwrap_or(UNCOUNTED)),
            may_forget: AtomicBool::new(false),
            large_writes: Arc::default(),
            leases: RwLock::default(),
            members: RwLock::default(),
            keyspaces: RwLock::default(),
            members_changed: OnceLock::new(),
            alarms: RwLock::default(),
            has_alarms: AtomicBool::new(false),
            auth: RwLock::default(),
            #[cfg(feature = "full")]
            consul: Default::default(),
            auth_enabled: AtomicBool::new(false),
            auth_changes: AtomicU64::new(0),
            retention: OnceLock::new(),
            saved_retention: OnceLock::new(),
            responses_max: usize::MAX.into(),
            counters: Counters::default(),
            write_lock: Arc::default(),
            deadline_ms: u64::MAX.into(),
            has_had_deadlines: AtomicBool::new(false),
            hidden_until_ms: AtomicU64::new(0),
            descriptors_changed: AtomicI64::new(meta.revision),
            history_sums: Default::default(),
            sweeps: Arc::default(),
            upkeep_wanted: RwLock::default(),
            claims: OnceLock::new(),
            limits: OnceLock::new(),
        }
    }

    /// Limits the history. Only the first call counts.
    pub fn retain(&self, retention: Retention) {
        self.retention.get_or_init(|| retention);
    }

    /// The limit of the history.
    #[must_use]
    pub fn retention(&self) -> Retention {
        self.retention.get().copied().unwrap_or(Retention::All)
    }

    /// Lets [`LinearMachine::compute`](super::linear::LinearMachine::compute) give commands the bit `forgets`. Only a driver without
    /// peers or clients may allow that, once it has recorded the protocol level of the bit.
    pub fn allow_forgetting(&self, is_allowed: bool) {
        self.may_forget.store(is_allowed, Ordering::Release);
    }

    /// Whether a command that is computed now keeps no history.
    #[inline]
    #[must_use]
    pub fn forgets(&self, events: &dyn EventSink) -> bool {
        self.may_forget.load(Ordering::Acquire) && !events.has_watchers()
    }

    /// Omits the responses to the operations of large transactions, which take far more memory than their entries. A caller of
    /// [`LocalKeyspace`](crate::LocalKeyspace) still gets them.
    pub fn limit_responses(&self) {
        (self.responses_max).store(super::flat_txn::DECODED_ITEMS_MAX, Ordering::Relaxed);
    }

    /// Precedes the proposal of a transaction whose caller reads the response to each operation.
    pub(crate) fn await_responses(&self, operations: usize) {
        if !self.awaits_responses(operations) {
            self.responses_max.fetch_max(operations, Ordering::Relaxed);
        }
    }

    pub(crate) fn awaits_responses(&self, operations: usize) -> bool {
        operations <= self.responses_max.load(Ordering::Relaxed)
    }

    /// Sets the retention that backups carry. Only the first call counts.
    pub fn save_retention(&self, retention: Retention) {
        self.saved_retention.get_or_init(|| retention);
    }

    /// The retention that backups carry.
    #[must_use]
    pub fn saved_retention(&self) -> Retention {
        (self.saved_retention.get().copied()).unwrap_or(Retention::All)
    }

    /// The lock that all writes of keys take.
    #[must_use]
    pub fn write_lock(&self) -> &Arc<WriteLock> {
        &self.write_lock
    }

    /// No descriptor of a map was overwritten or deleted after this revision. It rises before readers see such a change.
    #[inline]
    #[must_use]
    pub fn descriptors_changed(&self) -> i64 {
        self.descriptors_changed.load(Ordering::Acquire)
    }

    /// Precedes the change of a key that exists.
    #[inline]
    pub(crate) fn note_change(&self, key: &[u8], revision: i64) {
        if super::live::is_descriptor(key) {
            (self.descriptors_changed).fetch_max(revision, Ordering::AcqRel);
        }
    }

    /// A lower bound of the deadlines of keys, in milliseconds since 1970. None if no key has one.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        Some(self.deadline_ms.load(Ordering::Acquire)).filter(|ms| *ms != u64::MAX)
    }

    /// Whether a key has had a deadline in this run. It becomes true before readers see that key.
    #[inline]
    pub(crate) fn has_had_deadlines(&self) -> bool {
        self.has_had_deadlines.load(Ordering::Acquire)
    }

    pub(crate) fn note_deadline(&self) {
        self.has_had_deadlines.store(true, Ordering::Release);
    }

    /// The time with which a read compares deadlines. If the clock steps back a little, it does not reveal a key that a read has hidden.
    #[must_use]
    pub fn read_time(&self, clock_ms: u64) -> u64 {
        /// After a longer step the earlier time counts as wrong, because it would hide new keys long before their deadlines.
        const STEP_BACK_MS_MAX: u64 = 2_000;
        let floor = match self.deadline_ms.load(Ordering::Acquire) <= clock_ms {
            true => self.hidden_until_ms.fetch_max(clock_ms, Ordering::AcqRel),
            false => self.hidden_until_ms.load(Ordering::Acquire),
        };
        if floor.saturating_sub(clock_ms) > STEP_BACK_MS_MAX {
            self.hidden_until_ms.store(clock_ms, Ordering::Release);
            return clock_ms;
        }
        clock_ms.max(floor)
    }

    pub(crate) fn publish_deadline(&self, ms: Option<u64>) {
        if ms.is_some() {
            self.note_deadline();
        }
        let ms = ms.unwrap_or(u64::MAX);
        self.deadline_ms.store(ms, Ordering::Release);
        // Once the hidden keys are deleted, a clock that was ahead must not hide new ones.
        if ms > self.hidden_until_ms.load(Ordering::Acquire) {
            self.hidden_until_ms.store(0, Ordering::Release);
        }
        self.request_upkeep();
    }

    /// Sets the function that [`Self::request_upkeep`] calls, which must not block.
    pub fn on_upkeep_wanted(&self, wanted: Box<dyn Fn() + Send + Sync>) {
        *self
            .upkeep_wanted
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Some(wanted);
    }

    /// Says that the write lock, the quota or the next deadline may need the member's attention.
    pub fn request_upkeep(&self) {
        let wanted = self
            .upkeep_wanted
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        wanted.iter().for_each(|wanted| wanted());
    }

    /// Counts of operations, for reads and the writer to add to.
    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    /// How many operations there were since the start of the process.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.counters.read()
    }

    /// Called by the writer once a batch is visible.
    pub(crate) fn publish(&self, meta: &Meta) {
        self.compact.store(meta.compact, Ordering::Release);
        self.compact_finished
            .store(meta.compact_finished, Ordering::Release);
        self.bytes
            .store(meta.bytes.unwrap_or(UNCOUNTED), Ordering::Release);
        self.revision.store(meta.revision, Ordering::Release);
    }

    /// Called by the writer with what a batch did to leases, in order.
    pub(crate) fn publish_leases(&self, news: &[LeaseNews]) {
        let mut leases = self.leases.write().unwrap_or_else(PoisonError::into_inner);
        for news in news {
            match news {
                LeaseNews::Granted(lease) => {
                    leases.insert(lease.id, *lease);
                }
                LeaseNews::Revoked(id) => {
                    leases.remove(id);
                }
                LeaseNews::Spent(..) => {}
                LeaseNews::Checkpointed(id, rest) => {
                    if let Some(lease) = leases.get_mut(id) {
                        lease.remaining_ttl = *rest;
                    }
                }
            }
        }
    }

    /// Called by the writer with what is known of the members.
    pub(crate) fn publish_members(&self, table: Arc<MemberTable>) {
        *self.members.write().unwrap_or_else(PoisonError::into_inner) = table;
        if let Some(changed) = self.members_changed.get() {
            changed();
        }
    }

    /// Called by the writer with the keyspaces beside the default one.
    pub(crate) fn publish_keyspaces(&self, table: Arc<KeyspaceTable>) {
        *(self.keyspaces.write()).unwrap_or_else(PoisonError::into_inner) = table;
        if let Some(changed) = self.members_changed.get() {
            changed();
        }
    }

    /// Called by the writer with all alarms.
    pub(crate) fn publish_alarms(&self, raised: Vec<(AlarmMember, bool)>) {
        let mut alarms = self.alarms.write().unwrap_or_else(PoisonError::into_inner);
        self.has_alarms.store(!raised.is_empty(), Ordering::Release);
        *alarms = raised;
        drop(alarms);
        if let Some(changed) = self.members_changed.get() {
            changed();
        }
    }

    /// Called by the writer with users and roles.
    pub(crate) fn publish_auth(&self, state: Arc<AuthState>) {
        let mut auth = self.auth.write().unwrap_or_else(PoisonError::into_inner);
        self.auth_enabled
            .store(state.is_enabled(), Ordering::Release);
        *auth = state;
        self.auth_changes.fetch_add(1, Ordering::Release);
    }

    /// Whether the keyspace is a Consul datacenter.
    pub(crate) fn is_consul(&self) -> bool {
        self.kind == KeyspaceKind::Consul
    }

    /// What a keyspace of Consul's kind has in memory.
    #[cfg(feature = "full")]
    pub(crate) fn consul(&self) -> &crate::consul::apply::Published {
        &self.consul
    }

    /// Another number after each change of users and roles, in this run.
    #[must_use]
    pub fn auth_changes(&self) -> u64 {
        self.auth_changes.load(Ordering::Acquire)
    }

    /// Users and roles.
    #[must_use]
    pub fn auth(&self) -> Arc<AuthState> {
        Arc::clone(&self.auth.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// True while every call needs a user.
    #[must_use]
    pub fn auth_enabled(&self) -> bool {
        self.auth_enabled.load(Ordering::Acquire)
    }

    /// The alarms that are raised, those of one kind together.
    #[must_use]
    pub fn alarms(&self) -> Vec<AlarmMember> {
        if !self.has_alarms.load(Ordering::Acquire) {
            return Vec::new();
        }
        let alarms = self.alarms.read().unwrap_or_else(PoisonError::into_inner);
        alarms.iter().map(|(alarm, _)| *alarm).collect()
    }

    /// Whether an alarm is raised, and then whether a member raised it by itself.
    #[must_use]
    pub fn alarm(&self, wanted: AlarmMember) -> Option<bool> {
        let alarms = self.alarms.read().unwrap_or_else(PoisonError::into_inner);
        alarms
            .iter()
            .find_map(|(alarm, automatic)| (*alarm == wanted).then_some(*automatic))
    }

    /// True while the data of a member, or of the whole cluster, is known to be wrong.
    #[must_use]
    pub fn is_corrupt(&self, member: u64) -> bool {
        let concerns = |raised: &AlarmMember| {
            raised.alarm() == AlarmType::Corrupt && [0, member].contains(&raised.member_id)
        };
        self.alarms().iter().any(concerns)
    }

    /// Lets `changed` be called after each change of the members, alarms or keyspaces, by the applying thread: it must not block. One at most
    /// is called, the first.
    pub fn on_members_changed(&self, changed: Box<dyn Fn() + Send + Sync>) {
        // A second one would have nobody to tell that it is not called.
        drop(self.members_changed.set(changed));
    }

    /// What applied state says of the members.
    #[must_use]
    pub fn members(&self) -> Arc<MemberTable> {
        Arc::clone(&self.members.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The keyspaces beside the default one; none in another one's store.
    #[must_use]
    pub fn keyspaces(&self) -> Arc<KeyspaceTable> {
        Arc::clone(&(self.keyspaces.read()).unwrap_or_else(PoisonError::into_inner))
    }

    /// What is known of a member.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<PublishMember> {
        self.members().rows.get(&id).cloned()
    }

    /// The newest revision whose changes are visible.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Reads below this revision fail; -1 before the first compaction.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.compact.load(Ordering::Acquire)
    }

    /// Bytes that keys with their history, and leases, take on this member: keys and records of the engine. `None` after a blind write.
    #[must_use]
    pub fn counted_bytes(&self) -> Option<u64> {
        Some(self.bytes.load(Ordering::Acquire)).filter(|bytes| *bytes != UNCOUNTED)
    }

    /// The same, or else the size of the whole engine.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.counted_bytes()
            .unwrap_or_else(|| self.engine.data_bytes())
    }

    /// The same as the meta record has it, and as a walk over everything finds it in the same view. Without a count, both are the latter.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn count_bytes(&self) -> Result<(u64, u64), Error> {
        let opened = self.open().map_err(Fail::Engine)?;
        let walked = size::walk(&opened.snapshot, opened.keys, opened.meta.expired())
            .map_err(Fail::Engine)?;
        Ok((opened.meta.bytes.unwrap_or(walked), walked))
    }

    /// The revision up to which compaction has removed what it may.
    #[must_use]
    pub fn finished_compact_revision(&self) -> i64 {
        self.compact_finished.load(Ordering::Acquire)
    }

    /// Called by the writer: makes another generation the state, by `write`, and gives the former one back.
    pub(crate) fn replace(
        &self,
        meta: &Meta,
        write: impl FnOnce() -> Result<(), EngineError>,
    ) -> Result<Generation, EngineError> {
        let mut generation = self
            .generation
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        (self.descriptors_changed).fetch_max(meta.revision, Ordering::AcqRel);
        write()?;
        self.counting.forget();
        let former = std::mem::replace(&mut *generation, Arc::new(meta.generation));
        (self.generation_number).store(meta.generation, Ordering::Release);
        self.publish(meta);
        Ok(former)
    }

    /// The generation that is the state.
    pub(crate) fn generation(&self) -> Generation {
        Arc::clone(
            &self
                .generation
                .read()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    pub(crate) fn engine(&self) -> &dyn Engine {
        self.engine.as_ref()
    }

    /// Runs `read` without a lock, and again if a snapshot has replaced the state meanwhile: the rows that it read may have been dropped.
    #[inline]
    pub(crate) fn read_newest<T>(&self, mut read: impl FnMut(Keys) -> T) -> T {
        loop {
            let (group, generation) = (self.group, self.generation_number.load(Ordering::Acquire));
            let found = read(Keys { group, generation });
            if self.generation_number.load(Ordering::Acquire) == generation {
                return found;
            }
        }
    }

    /// Builds engine keys of a generation.
    pub(crate) fn keys_of(&self, generation: &Generation) -> Keys {
        Keys {
            group: self.group,
            generation: **generation,
        }
    }

    /// A snapshot and where it stands. The revision comes from the snapshot itself, so both belong together.
    pub(crate) fn open(&self) -> Result<Opened, EngineError> {
        let current = self
            .generation
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        let (snapshot, record) = self.engine.snapshot_of(self.group);
        let generation = Arc::clone(&current);
        drop(current);
        let keys = self.keys_of(&generation);
        let meta = record.map(Meta::decode).transpose()?;
        let meta = meta.unwrap_or_else(|| Meta::new(self.kind));
        assert_eq!(
            meta.generation, *generation,
            "a snapshot is of the generation that is current when it is taken"
        );
        Ok(Opened {
            snapshot,
            keys,
            meta,
            _generation: generation,
            counts: None,
            ranges: Arc::clone(&self.ranges),
        })
    }

    /// The same, with the counts of the same index if there are some.
    pub(crate) fn open_counted(&self) -> Result<Opened, EngineError> {
        let mut opened = self.open()?;
        for _ in 0..COUNTS_TRIES {
            match self.counting.at(opened.meta.index) {
                Found::Nothing => break,
                Found::These(counts) => {
                    opened.counts = Some(counts);
                    break;
                }
                // The writer is about to say that it has written, or has written again.
                Found::Other => opened = self.open()?,
            }
        }
        Ok(opened)
    }

    /// How many keys there are, for who writes.
    pub(crate) fn counting(&self) -> &Counting {
        &self.counting
    }

    /// What is held in memory of ranges.
    pub(crate) fn ranges(&self) -> &RangeCache {
        &self.ranges
    }

    /// Names the threads that make counts of keys; there are none unless this is called. Only the first call counts.
    pub(crate) fn count_on(self: &Arc<Self>, tasks: Arc<dyn Tasks>) {
        let store = Arc::downgrade(self);
        self.counting.walk_by(tasks, move |number| {
            if let Some(store) = store.upgrade() {
                store.walk(number);
            }
        });
    }

    /// Makes the counts, as a task.
    fn walk(&self, number: u64) {
        match self.open() {
            Ok(opened) => self.counting.walk(number, &opened),
            Err(error) => self.counting.give_up(number, &error),
        }
    }

    /// Ends what goes on in the background.
    pub fn close(&self) {
        self.counting.close();
    }

    /// A lease, if it exists.
    #[must_use]
    pub fn lease(&self, id: i64) -> Option<LeaseInfo> {
        self.leases
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&id)
            .copied()
    }

    /// All leases, by id.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseInfo> {
        let leases = self.leases.read().unwrap_or_else(PoisonError::into_inner);
        leases.values().copied().collect()
    }

    /// The keys attached to a lease, in order.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, Error> {
        let opened = self.open().map_err(Fail::Engine)?;
        let keys: Result<_, _> = lease_keys(&opened.snapshot, opened.keys, id, b"").collect();
        Ok(keys.map_err(Fail::Engine)?)
    }

    /// All applied state as of now, to be written as a backup.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn backup(&self) -> Result<Backup, Error> {
        let Opened {
            snapshot,
            keys,
            meta,
            _generation,
            ..
        } = self.open().map_err(Fail::Engine)?;
        let revision = meta.revision;
        let cut = KvCut {
            snapshot,
            keys,
            meta,
            _generation,
        };
        Ok(Backup {
            cut,
            revision,
            retention: self.saved_retention(),
            guardian: None,
        })
    }
}
