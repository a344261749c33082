//! What a request of this store's clients needs: the ranges of its keyspace, the way to their leaders, and time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use multiraft::ranged::{
    Answer, Closed, Layout, Operation, Part, Question, RequestId, RequestName, Share, Surroundings,
    Taken, Timestamp, Told,
};
use raft_log::GroupId;

use super::{Inner, wire};
use crate::clock::now;
use flotilla_proto::peer::range_call::Op;

/// The first pause. Each further one is longer by a quarter of the time waited, up to the last: the end of a split or of an election is
/// noticed soon.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(160);

pub(super) fn pause_after(waited: Duration) -> Duration {
    (PAUSE + waited / 4).min(PAUSE_MAX)
}

/// A request, and the time that it has.
pub(super) struct Client {
    pub(super) ranges: Arc<Inner>,
    /// Its keyspace; none for the map.
    pub(super) keyspace: Option<String>,
    pub(super) began: Instant,
}

impl Surroundings for Client {
    async fn draw(&self) -> Option<Timestamp> {
        self.ranges.draws.draw().await
    }

    fn layout(&self) -> Arc<Layout> {
        let Some(name) = &self.keyspace else {
            return Arc::clone(&self.ranges.of_map);
        };
        let map = self.ranges.map();
        let row = map.keyspaces.get(name);
        row.map(|row| Arc::clone(&row.layout)).unwrap_or_default()
    }

    async fn read(
        &self,
        range: GroupId,
        at: Timestamp,
        operations: Arc<[Operation]>,
    ) -> Option<Told> {
        if let Some(leader) = self.ranges.led(range) {
            return Some(leader.read(at, operations).await);
        }
        let heard = self.ranges.call(range, wire::read(at, &operations)).await?;
        Some(wire::to_told(heard))
    }

    async fn take(&self, range: GroupId, part: Part) -> Option<Taken> {
        let taken = match self.ranges.led(range) {
            Some(leader) => leader.take(part).await,
            None => wire::to_taken(self.ranges.call(range, Op::Take(wire::part(&part))).await?),
        };
        self.ranges.counts.sent(&taken);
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
        self.ranges.ask(&self.layout(), question).await
    }

    fn tell(&self, question: Question) {
        self.ranges.tell(&self.layout(), question);
    }

    async fn reach(&self, range: GroupId) -> bool {
        loop {
            if self.ranges.handle.leader(range).is_some() {
                return true;
            }
            if !self.pause().await {
                return false;
            }
        }
    }

    async fn pause(&self) -> bool {
        let waited = now().saturating_duration_since(self.began);
        let left = self.ranges.patience.saturating_sub(waited);
        let pause = left.min(pause_after(waited));
        !left.is_zero() && self.ranges.executor.sleep(pause).await
    }
}
