//! A replica on this store, as the transaction protocol uses it.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use multiraft::ranged::upload::Adoption;
use multiraft::ranged::{
    Answer, Command, Fate, Full, Ground, OracleMark, Question, Settled, Span, StateError, Timestamp,
};
use multiraft::{HostError, HostHandle, reply};
use raft_log::{GroupId, Term};

use super::Shared;
use super::cleaning::Cleaning;
use super::feed::recent::RecentWrites;
use super::seam::Runtime;
use super::size::Measured;
use super::timestamps::Draws;
use flotilla_keyspace::mvcc::range::{
    MAP_GROUP, RangeStore, RangeView, encode, encode_check, encode_erase,
};
use flotilla_keyspace::mvcc::{CommandOutput, CommandResult, KvStateMachine};
use flotilla_keyspace::ranged::merge::{self, MergeBug};
use flotilla_keyspace::ranged::{adopt_op, encode_bulk, is_worth_packing, packed_write};
use flotilla_proto::range::command::BulkOp;
use flotilla_proto::range::command::Step;

/// Between two looks at values that have no decision yet: the first pause, which doubles, and the longest.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The group of a range, or of the map.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) handle: HostHandle<KvStateMachine>,
    pub(super) group: GroupId,
    pub(super) store: Arc<RangeStore>,
}

impl Place {
    pub(super) fn term(&self) -> Term {
        self.handle.term(self.group).unwrap_or_default()
    }

    pub(super) fn leads(&self) -> bool {
        self.handle
            .leader(self.group)
            .is_some_and(|(_, is_here)| is_here)
    }

    pub(super) async fn confirm(&self, term: Term) -> bool {
        if !self.handle.read_now(self.group) {
            let (sender, receiver) = reply::channel();
            let done = Box::new(move |done| sender.send(done));
            self.handle.read_barrier(self.group, done);
            match receiver.await {
                Ok(Ok(())) => {}
                Ok(Err(error)) if error.is_stuck() => {
                    self.store.note_obstacle(&error);
                    return false;
                }
                _ => return false,
            }
        }
        // Another leader may have confirmed it, in another term.
        self.term() == term && self.leads()
    }

    /// Proposes to erase an interval. True once that is applied.
    pub(super) async fn erase(&self, span: Span, floor: Timestamp) -> bool {
        self.commit(encode_erase(self.term(), span, floor)).await
    }

    /// Proposes a step of a merge at once. The result is true once the step has taken effect.
    pub(super) fn merge(&self, step: Step) -> impl Future<Output = bool> + use<> {
        let fate = self.submit(merge::encode(self.term(), step));
        async { fate.await == Ok(Fate::Applied) }
    }

    /// Proposes that all replicas hash their state. True once that is applied.
    pub(super) async fn check(&self) -> bool {
        self.commit(encode_check(self.term())).await
    }

    async fn commit(&self, payload: bytes::Bytes) -> bool {
        self.submit(payload).await == Ok(Fate::Applied)
    }

    /// Proposes an entry that the gate need not know.
    pub(super) fn submit(&self, payload: bytes::Bytes) -> reply::Receiver<Fate> {
        let (sender, fate) = reply::channel();
        self.propose(payload, Box::new(|fate| sender.send(fate)));
        fate
    }

    pub(super) fn propose(&self, payload: bytes::Bytes, settled: Settled) {
        let (handle, group) = (self.handle.clone(), self.group);
        let reply = Box::new(move |output| {
            settled(match output {
                // The next leader has room.
                Err(HostError::Busy) if is_handing_over(&handle, group) => Fate::Nothing,
                output => fate(output),
            });
        });
        self.handle.propose_here(self.group, payload, reply);
    }
}

fn is_handing_over(handle: &HostHandle<KvStateMachine>, group: GroupId) -> bool {
    let status = handle.status(group).unwrap_or_default();
    let stays = status.leader == Some(status.node) && status.voters.contains(&status.node);
    status.transferring.is_some() || !stays
}

fn fate(output: Result<CommandOutput, HostError>) -> Fate {
    match output {
        Ok(Ok(CommandResult::Range(true))) => Fate::Applied,
        Ok(_) => Fate::Nothing,
        Err(HostError::Busy) => Fate::Full(Full::Queue),
        Err(HostError::NoSpace) => Fate::Full(Full::Disk),
        Err(HostError::NotLeader(_) | HostError::NoGroup) => Fate::Nothing,
        Err(_) => Fate::Unknown,
    }
}

/// A range of this store.
pub(super) struct RangePlace {
    pub(super) place: Place,
    pub(super) draws: Draws,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) cleaning: Arc<Cleaning>,
    /// Reads and parts that it has served.
    pub(super) requests: AtomicU64,
    pub(super) recent: Arc<RecentWrites>,
    /// The last complete count of its bytes.
    pub(super) measured: Mutex<Option<Measured>>,
    /// All ranges of this store.
    pub(super) ranges: Weak<Shared>,
}

impl RangePlace {
    pub(super) fn new(shared: &Arc<Shared>, group: GroupId, store: &Arc<RangeStore>) -> Self {
        let (handle, store) = (shared.handle.clone(), Arc::clone(store));
        Self {
            place: Place {
                handle,
                group,
                store,
            },
            draws: shared.draws.clone(),
            runtime: Arc::clone(&shared.runtime),
            cleaning: Arc::clone(&shared.cleaning),
            requests: AtomicU64::new(0),
            recent: Arc::default(),
            measured: Mutex::default(),
            ranges: Arc::downgrade(shared),
        }
    }

    /// The cheaper form of a write of many keys.
    fn pack(&self, command: &Command) -> Option<BulkOp> {
        let Command::Write {
            at,
            changes,
            request: None,
        } = command
        else {
            return None;
        };
        let packs = is_worth_packing(changes.len()) && self.place.group != MAP_GROUP;
        packs.then(|| packed_write(*at, changes))?
    }
}

impl Ground for RangePlace {
    type View = RangeView;

    fn term(&self) -> Term {
        self.place.term()
    }

    fn leads(&self) -> bool {
        self.place.leads()
    }

    /// A sealed range has no view, so its leader responds to nothing. The range that replaces it draws its low mark after the seal, and so
    /// above every read and refusal that rests on an earlier view. A read-only store cannot end a merge, so its sealed ranges stay current.
    fn view(&self) -> Result<RangeView, StateError> {
        let view = self.place.store.view();
        if view.as_ref().is_ok_and(|view| view.sealed_for().is_some())
            && !MergeBug::SealedRangeReads.is_on()
            && !(self.ranges.upgrade()).is_some_and(|ranges| ranges.disk.member.is_read_only())
        {
            return Err(StateError("the range is being merged".to_owned()));
        }
        view
    }

    async fn confirm(&self, term: Term) -> bool {
        self.place.confirm(term).await
    }

    async fn draw(&self) -> Option<Timestamp> {
        self.draws.draw().await
    }

    fn oracle_mark(&self, passed: Timestamp) -> Option<OracleMark> {
        self.draws.mark_past(passed)
    }

    fn bounds(&self) -> Option<Span> {
        if self.place.group == MAP_GROUP {
            return Some(Span::default());
        }
        let map = self.ranges.upgrade()?.map();
        let (start, range) = map.of(self.place.group)?.range(self.place.group)?;
        let (start, end) = (start.clone(), range.end.clone());
        // The right half of a split has keys from the start: without them it must not pass for an empty range.
        (range.parent == 0).then_some(Span { start, end })
    }

    async fn ask(&self, question: Question) -> Option<Answer> {
        let ranges = self.ranges.upgrade()?;
        let layout = ranges.layout_around(self.place.group)?;
        ranges.ask(&layout, question).await
    }

    fn tell(&self, question: Question) {
        if let Some(ranges) = self.ranges.upgrade()
            && let Some(layout) = ranges.layout_around(self.place.group)
        {
            ranges.tell(&layout, question);
        }
    }

    async fn pause(&self, looks: u32) -> bool {
        let pause = PAUSE.saturating_mul(1 << looks.min(5)).min(PAUSE_MAX);
        self.cleaning.let_go();
        // A replica that has left settles nothing any more.
        self.place.handle.has(self.place.group) && self.runtime.sleep(pause).await
    }

    fn propose(&self, term: Term, command: Command, mut settled: Settled) {
        if let Command::Write { changes, .. } | Command::Stage { changes, .. } = &command
            && let Some(ranges) = self.ranges.upgrade()
        {
            match ranges.admit(&self.place, changes) {
                Err(full) => return settled(Fate::Full(full)),
                Ok(Some(claim)) => {
                    settled = Box::new(move |fate| {
                        drop(claim);
                        settled(fate);
                    });
                }
                Ok(None) => {}
            }
        }
        self.recent.record(&command);
        let payload = match self.pack(&command) {
            Some(packed) => encode_bulk(term, packed),
            None => encode(term, command),
        };
        if self.cleaning.is_empty() {
            return self.place.propose(payload, settled);
        }
        self.place.handle.at_once(|| {
            self.cleaning.let_go();
            self.place.propose(payload, settled);
        });
    }

    fn propose_adoption(&self, term: Term, command: Command, of: Adoption, settled: Settled) {
        self.recent.record_upload(&command);
        self.place
            .propose(encode_bulk(term, adopt_op(of, command)), settled);
    }

    fn propose_later(&self, term: Term, command: Command, settled: Settled) {
        let (place, payload) = (self.place.clone(), encode(term, command));
        let proposal = Box::new(move || place.propose(payload, settled));
        self.cleaning.hold(&self.runtime, proposal);
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        self.runtime.run(work).await
    }
}
