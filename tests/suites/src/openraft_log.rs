//! The `RaftLogStorage` of openraft on `raft-log`, for any type config. Copy this file; it needs the crates `openraft` with its feature
//! `serde`, `postcard`, `serde` and `raft-log`.
//!
//! | openraft | in the log |
//! |---|---|
//! | entry | the payload. Its index is one higher, because openraft starts at 0. Its term is 0, because a leader id need not be a number |
//! | vote, committed and purged log id | `Base::membership`. `HardState` cannot hold the vote, which may change within a term |
//!
//! A write is visible to readers at once. One thread per store waits for the syncs and runs the callbacks, so no task blocks on a sync.
//!
//! # Limits
//!
//! - An entry may take 64 MiB.
//! - Entries that have left the log's cache are read on the calling task.
//! - `save_committed` does not wait for its sync. After a crash, call `Raft::wait_for_recovery` before serving reads.
//! - A full disk is an error, which stops the Raft node.
//! - The vote has no second copy in the log's vote slots. Do not salvage a voter's log or accept a suspect tail; replace the node.
//! - postcard is not self-describing. For types that need that, such as `serde_json::Value`, change `encode` and `decode`.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::sync::mpsc;
use std::thread::JoinHandle;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{OptionalSend, RaftLogReader, RaftTypeConfig};
use raft_log::{
    Base, Entry, EntryKind, ErrorKind, GroupId, GroupInfo, Index, Log, Record, Term, Ticket,
    WriteBatch,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The size of the entries that one replication request carries, unless a single entry is larger.
const REPLICATION_BYTES_MAX: usize = 4 << 20;

/// An append starts a new batch after this many bytes. With one more entry, that stays below the log's limit of 256 MiB.
const BATCH_BYTES: usize = 32 << 20;
/// More than the log adds to each entry.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The log store of one Raft node. Many of them can share a [`Log`], each with a group of its own.
///
/// Dropping it waits for its pending syncs.
pub struct LogStore<C: RaftTypeConfig> {
    reader: LogReader<C>,
    /// Fields drop in order, so this ends the thread before `_thread` joins it.
    pending: mpsc::Sender<(Ticket, IOFlushed<C>)>,
    _thread: JoinOnDrop,
}

/// Reads a [`LogStore`] from another task. It keeps the log open.
#[derive(Clone)]
pub struct LogReader<C> {
    log: Log,
    group: GroupId,
    config: PhantomData<C>,
}

/// What a node saves besides its entries.
#[derive(Default, Serialize, Deserialize)]
#[serde(bound = "")]
struct State<C: RaftTypeConfig> {
    vote: Option<VoteOf<C>>,
    committed: Option<LogIdOf<C>>,
    purged: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> LogStore<C> {
    /// Opens the store in `group`, and creates the group if it is missing.
    pub fn open(log: Log, group: GroupId) -> io::Result<Self> {
        if log.group(group).is_none() {
            let mut batch = WriteBatch::new();
            batch.push(
                group,
                base_record(Index::ZERO, &State::<C>::default(), Base::default())?,
            );
            log.write(batch).map_err(io::Error::other)?;
        }
        let reader = LogReader {
            log: log.clone(),
            group,
            config: PhantomData,
        };
        let (pending, queue) = mpsc::channel::<(Ticket, IOFlushed<C>)>();
        // `Log::on_progress` would save the thread, but a log has only one such callback for all its users.
        let thread = std::thread::Builder::new()
            .name("openraft-sync".into())
            .spawn(move || {
                for (ticket, callback) in queue {
                    callback.io_completed(log.wait(ticket).map_err(io::Error::other));
                }
            })?;
        Ok(Self {
            reader,
            pending,
            _thread: JoinOnDrop(Some(thread)),
        })
    }

    /// Queues the records as one batch. The callback runs after its sync.
    fn enqueue(&self, records: impl IntoIterator<Item = Record>) -> io::Result<Ticket> {
        let mut batch = WriteBatch::new();
        for record in records {
            batch.push(self.reader.group, record);
        }
        self.reader.log.enqueue(batch).map_err(io::Error::other)
    }

    fn submit(
        &self,
        records: impl IntoIterator<Item = Record>,
        callback: IOFlushed<C>,
    ) -> io::Result<()> {
        let ticket = self.enqueue(records)?;
        self.pending
            .send((ticket, callback))
            .map_err(|_| thread_is_gone())
    }

    async fn write(&self, record: Record) -> io::Result<()> {
        let (sender, synced) = C::oneshot();
        self.submit([record], IOFlushed::signal(sender))?;
        synced.await.map_err(|_| thread_is_gone())?
    }

    /// A record that changes the state and keeps all entries.
    fn state_record(&self, change: impl FnOnce(&mut State<C>)) -> io::Result<Record> {
        let (info, mut state) = self.reader.load()?;
        change(&mut state);
        base_record(info.base.index, &state, info.base)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = LogReader<C>;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let (info, state) = self.reader.load()?;
        let last = self
            .reader
            .read(info.last_index.prev().0.., usize::MAX)?
            .pop();
        Ok(LogState {
            last_log_id: last.map(|entry| entry.log_id()).or(state.purged.clone()),
            last_purged_log_id: state.purged,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader<C> {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let record = self.state_record(|state| state.vote = Some(vote.clone()))?;
        self.write(record).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        // A failed sync is final in the log, so the next write reports it.
        let record = self.state_record(|state| state.committed = committed)?;
        self.submit([record], IOFlushed::noop())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.reader.load()?.1.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| encode_entry::<C>(&entry));
        let entries = entries.collect::<io::Result<Vec<_>>>()?;
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return self.submit([], callback);
        };
        // A store that has neither entries nor purged ones may start at any index. The log refuses every other gap.
        let (info, state) = self.reader.load()?;
        let is_new = info.last_index == info.base.index && state.purged.is_none();
        let start = is_new
            .then(|| base_record(first.prev(), &state, info.base))
            .transpose()?;
        let mut records = Vec::from_iter(start);
        let (mut part, mut bytes) = (Vec::new(), 0);
        for entry in entries {
            if bytes > BATCH_BYTES {
                records.push(Record::Entries(std::mem::take(&mut part)));
                // Batches become durable in order, so the last one's ticket covers this one.
                let _ticket = self.enqueue(records.drain(..))?;
                bytes = 0;
            }
            bytes += entry.payload.len() + ENTRY_OVERHEAD_BYTES;
            part.push(entry);
        }
        records.push(Record::Entries(part));
        self.submit(records, callback)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> io::Result<()> {
        let info = self.reader.info()?;
        let kept = last_log_id.map_or(Index::ZERO, |id| log_index(id.index()));
        let kept = kept.clamp(info.base.index, info.last_index);
        self.write(Record::Truncate(kept.next())).await
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        let (info, mut state) = self.reader.load()?;
        let index = log_index(log_id.index()).max(info.base.index);
        state.purged = state.purged.max(Some(log_id));
        self.write(base_record(index, &state, info.base)?).await
    }
}

impl<C: RaftTypeConfig> LogReader<C> {
    fn info(&self) -> io::Result<GroupInfo> {
        let info = self.log.group(self.group);
        info.ok_or_else(|| io::Error::other(format!("group {} was destroyed", self.group)))
    }

    fn load(&self) -> io::Result<(GroupInfo, State<C>)> {
        let info = self.info()?;
        let state = decode(&info.base.membership)?;
        Ok((info, state))
    }

    /// Reads the part of the range that the log has.
    fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<C::Entry>> {
        let start = match range.start_bound() {
            Bound::Included(&index) => log_index(index),
            Bound::Excluded(&index) => log_index(index.saturating_add(1)),
            Bound::Unbounded => Index::ZERO,
        };
        let end = match range.end_bound() {
            Bound::Included(&index) => log_index(index.saturating_add(1)),
            Bound::Excluded(&index) => log_index(index),
            Bound::Unbounded => Index::MAX,
        };
        loop {
            let info = self.info()?;
            let range = start.max(info.base.index.next())..end.min(info.last_index.next());
            match self.log.entries(self.group, range, bytes_max) {
                Ok(entries) => return entries.iter().map(|entry| decode(&entry.payload)).collect(),
                // A purge or a truncation came between the two calls.
                Err(error)
                    if matches!(error.kind(), ErrorKind::Compacted | ErrorKind::OutOfRange) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for LogReader<C> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<C::Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read(range, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        self.read(start..end, REPLICATION_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(self.load()?.1.vote)
    }
}

/// Joins the thread, so that the log can be opened again as soon as the store is gone.
struct JoinOnDrop(Option<JoinHandle<()>>);

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            // A panic has been printed, and has failed the writes after it.
            let _ = thread.join();
        }
    }
}

fn log_index(index: u64) -> Index {
    Index(index.saturating_add(1))
}

/// A record that replaces the state and discards the entries up to `index`, atomically.
fn base_record<C: RaftTypeConfig>(index: Index, state: &State<C>, old: Base) -> io::Result<Record> {
    let membership = encode(state)?.into();
    Ok(Record::Compact(Base {
        index,
        membership,
        ..old
    }))
}

fn encode_entry<C: RaftTypeConfig>(entry: &C::Entry) -> io::Result<Entry> {
    Ok(Entry {
        index: log_index(entry.index()),
        term: Term::ZERO,
        kind: EntryKind::Normal,
        payload: encode(entry)?.into(),
    })
}

fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_stdvec(value).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn thread_is_gone() -> io::Error {
    io::Error::other("the thread that waits for syncs has panicked")
}
