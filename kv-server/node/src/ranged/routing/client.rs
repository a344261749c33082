//! What a request of this store's clients needs: the ranges of its keyspace, the way to their leaders, and time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use multiraft::ranged::{
    Answer, Closed, Done, Layout, Operation, Part, Question, Refusal, Request, RequestId,
    RequestName, Share, Surroundings, Taken, Timestamp, Told, execute,
};
use raft_log::GroupId;

use super::ahead::{self, KEPT_FOR, Page};
use super::damage::Damage;
use super::{Fence, PATIENCE, wire};
use crate::ranged::Shared;
use crate::ranged::map::{Map, Row};
use crate::ranged::uploads::state::Stock;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::RangedError;
use flotilla_proto::peer::range_call::Op;

/// The first pause. Each further one is longer by a quarter of the time waited, up to the last: the end of a split or of an election is
/// noticed soon.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(160);

pub(in crate::ranged) fn pause_after(waited: Duration) -> Duration {
    (PAUSE + waited / 4).min(PAUSE_MAX)
}

/// A request, and the time that it has.
pub(in crate::ranged) struct Client<'a> {
    ranges: Arc<Shared>,
    /// The creation of its keyspace, whose name may go to another one meanwhile; none for the map.
    keyspace: Option<u64>,
    /// It belongs to the restore of its keyspace.
    is_filling: bool,
    began: Instant,
    pub(in crate::ranged) terms: Terms<'a>,
    pub(in crate::ranged) damage: Damage,
}

/// How the request of a SQL session differs from others.
#[derive(Default)]
pub(in crate::ranged) struct Terms<'a> {
    /// The timestamp of a read, which is known not to lie in the future. It replaces the draw.
    pub(in crate::ranged) known: Option<Timestamp>,
    /// Replaces the draws of a commit.
    pub(in crate::ranged) fence: Option<&'a dyn Fence>,
    /// For a large commit: the name of its first holds, and the pauses that readers make for its holds.
    pub(in crate::ranged) holds: Option<(Timestamp, u32)>,
    /// The upload that its writes stand for, and what each range has of it.
    pub(in crate::ranged) upload: Option<(Timestamp, &'a [Stock])>,
    /// Added to the time that the request has.
    pub(in crate::ranged) patience: Duration,
}

impl Shared {
    /// For a request to a keyspace, or to the map.
    pub(in crate::ranged) fn client(self: &Arc<Self>, keyspace: Option<u64>) -> Client<'static> {
        Client {
            ranges: Arc::clone(self),
            keyspace,
            is_filling: false,
            began: self.runtime.now(),
            terms: Terms::default(),
            damage: Damage::default(),
        }
    }

    /// A transaction on the map. None unless it is known to have taken effect.
    pub(in crate::ranged) async fn put_rows(
        self: &Arc<Self>,
        operations: Vec<Operation>,
    ) -> Option<()> {
        let done = self.client(None).change_map(operations).await.ok()?;
        done.is_committed.then_some(())
    }
}

impl Client<'_> {
    /// For a request that may take effect only while its keyspace is being restored.
    pub(in crate::ranged) fn filling(self, is_filling: bool) -> Self {
        Self { is_filling, ..self }
    }

    /// A transaction on the map.
    pub(in crate::ranged) async fn change_map(
        &self,
        operations: Vec<Operation>,
    ) -> Result<Done, Refusal> {
        let request = Request {
            operations: operations.into(),
            id: None,
            at: Timestamp::ZERO,
        };
        execute(self, &request).await
    }

    /// Waits before the next attempt to read or change the map. Fails once the request's time is over.
    pub(in crate::ranged) async fn pause_for_map(&self) -> Result<(), RangedError> {
        match self.pause().await {
            true => Ok(()),
            false => Err(RangedError::Refused(MAP_GROUP, Refusal::NoLeader)),
        }
    }

    /// Its keyspace, unless that was dropped.
    pub(in crate::ranged) fn row<'a>(&self, map: &'a Map) -> Option<&'a Row> {
        map.created(self.keyspace?)
    }
}

impl Surroundings for Client<'_> {
    async fn draw(&self) -> Option<Timestamp> {
        let drawn = match (self.terms.known, self.terms.fence) {
            (Some(known), _) => known,
            (None, Some(fence)) => fence.draw().await?,
            (None, None) => self.ranges.timestamp().await?,
        };
        if self.keyspace.is_none() {
            return Some(drawn);
        }
        // If the keyspace is still closed after the draw, all clients get later timestamps: a stalled copy cannot overwrite their writes.
        if self.is_filling {
            Box::pin(self.ranges.catch_up(MAP_GROUP)).await?;
        }
        // The ranges of a dropped keyspace serve until their stores hear of it, and must not take what was meant for its successor.
        let map = self.ranges.map();
        let is_current = map.drops >= self.ranges.draws.drops.load(Ordering::Acquire);
        let accepts = |row: &Row| row.is_closed() || !self.is_filling;
        (is_current && self.row(&map).is_some_and(accepts)).then_some(drawn)
    }

    fn layout(&self) -> Arc<Layout> {
        if self.keyspace.is_none() {
            return Arc::clone(&self.ranges.of_map);
        }
        let map = self.ranges.map();
        let row = self.row(&map);
        row.map(|row| Arc::clone(&row.layout)).unwrap_or_default()
    }

    async fn read(
        &self,
        range: GroupId,
        at: Timestamp,
        operations: Arc<[Operation]>,
    ) -> Option<Told> {
        if let Some(leader) = self.ranges.serving(range) {
            let told = leader.read(at, operations).await;
            if matches!(told, Told::Nothing) {
                self.damage.check(&self.ranges, range);
            }
            return Some(told);
        }
        let heard = Box::pin(self.ranges.call(range, wire::read(at, &operations))).await?;
        Some(wire::to_told(heard))
    }

    async fn take(&self, range: GroupId, part: Part) -> Option<Taken> {
        let taken = match (self.terms.upload, self.ranges.serving(range)) {
            (Some(upload), _) => Box::pin(self.ranges.adopt(range, part, upload)).await?,
            (None, Some(leader)) => leader.take(part, None).await,
            (None, None) => wire::to_taken(
                Box::pin(self.ranges.call(range, Op::Take(wire::part(&part)))).await?,
            ),
        };
        self.ranges.counts.sent(&taken);
        match taken {
            Taken::Nothing => self.damage.check(&self.ranges, range),
            Taken::No(_) => {}
            _ => self.damage.has_written.store(true, Ordering::Relaxed),
        }
        if self.terms.fence.is_some() && taken == Taken::Yes(None) {
            // A session needs no outcomes, so the coordinator need not read them again.
            return Some(Taken::Yes(Some(Vec::new())));
        }
        Some(taken)
    }

    async fn close(
        &self,
        range: GroupId,
        name: RequestName,
        at: Timestamp,
        id: RequestId,
    ) -> Option<Closed> {
        if let Some(leader) = self.ranges.led(range) {
            return Some(leader.close(name, at, id).await);
        }
        let part = Part {
            at,
            anchor: name.anchor,
            share: Share::Whole,
            request: Some(id),
            operations: Arc::from([]),
        };
        let heard = self
            .ranges
            .call(range, Op::Close(wire::part(&part)))
            .await?;
        Some(wire::to_closed(heard))
    }

    async fn ask(&self, question: Question) -> Option<Answer> {
        match (question, self.terms.holds) {
            (Question::Hold(hold), Some((_, pauses))) if hold.passes == Timestamp::ZERO => {
                let range = self.layout().holder(&hold.span.start)?;
                Box::pin(self.ranges.hold_longer(range, hold, pauses)).await
            }
            (question, _) => self.ranges.ask(&self.layout(), question).await,
        }
    }

    fn tell(&self, question: Question) {
        self.ranges.tell(&self.layout(), question);
    }

    fn at_once<T>(&self, work: impl FnOnce() -> T) -> T {
        self.ranges.handle.at_once(work)
    }

    fn first_hold(&self) -> Option<Timestamp> {
        self.terms.holds.map(|(name, _)| name)
    }

    async fn reach(&self, range: GroupId) -> bool {
        loop {
            // Parts go to the current holder of their keys, so a retired range needs no leader.
            if self.ranges.find_leader(range).is_some() || self.ranges.map().is_retired(range) {
                return true;
            }
            if !self.pause().await {
                return false;
            }
        }
    }

    async fn pause(&self) -> bool {
        if self.keyspace.is_some() && self.row(&self.ranges.map()).is_none() {
            return false;
        }
        if self.terms.fence.is_some_and(Fence::is_broken) || self.damage.is_lasting() {
            return false;
        }
        let waited = self.ranges.runtime.since(self.began);
        let patience = PATIENCE + 2 * self.ranges.timing.election + self.terms.patience;
        let left = patience.saturating_sub(waited);
        let pause = left.min(pause_after(waited));
        !left.is_zero() && self.ranges.runtime.sleep(pause).await
    }
}

impl Shared {
    /// Answers a page, and begins the next one.
    pub(in crate::ranged) async fn scan(self: &Arc<Self>, page: Page) -> ahead::Answer {
        let done = match self.ahead.take(&page) {
            Some(begun) => begun.await.unwrap_or(Err(Refusal::NoLeader)),
            None => self.read_page(&page).await,
        }?;
        if let Some(next) = page.next(&done)
            && let Some(answer) = self.ahead.expect(&next)
        {
            let ranges = Arc::clone(self);
            self.runtime.spawn(Box::pin(async move {
                answer.send(ranges.read_page(&next).await);
                ranges.runtime.sleep(KEPT_FOR).await;
                ranges.ahead.take(&next);
            }));
        }
        Ok(done)
    }

    async fn read_page(self: &Arc<Self>, page: &Page) -> ahead::Answer {
        execute(&self.client(Some(page.keyspace)), &page.request()).await
    }
}
