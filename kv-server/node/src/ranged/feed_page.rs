//! The call `Changes`: the leader of a range returns one page of an interval's changes between two timestamps.
//!
//! No table is ordered by time. The leader takes the keys of the page from its index of recent writes if that reaches back far enough, and
//! otherwise searches the interval's history for the oldest ones. It reads the values from the same view in both cases.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::{Span, StateError, Timestamp, Told, View as _};
use prost::Message;
use raft_log::GroupId;

use super::feed::{Position, size};
use super::{Inner, Ranges, history};
use flotilla_keyspace::ranged::RangeView;
use flotilla_keyspace::testing::{Bug, is_on};
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::{ChangedKey, ChangesAnswer, ChangesCall, ChangesRead};

fn plain(kind: Kind, timestamp: Timestamp) -> ChangesAnswer {
    ChangesAnswer {
        kind: kind.into(),
        timestamp: timestamp.0,
        ..ChangesAnswer::default()
    }
}

/// The oldest versions that a page may have. Some of them may turn out to be no changes.
pub(super) struct Candidates {
    pub(super) span: Span,
    pub(super) from: Position,
    /// The first position that is left out: the end of the request, or a version that does not fit.
    end: Position,
    positions: BTreeSet<Position>,
    bytes: usize,
    bytes_max: usize,
}

impl Candidates {
    pub(super) fn new(read: ChangesRead) -> Self {
        let (start, end) = (read.start, read.end);
        Self {
            span: Span { start, end },
            from: (Timestamp(read.from), read.from_key),
            end: (Timestamp(read.to), Bytes::new()),
            positions: BTreeSet::new(),
            bytes: 0,
            bytes_max: usize::try_from(read.bytes_max).unwrap_or(usize::MAX),
        }
    }

    /// Offers a version of the interval, in any order. False if it is too new for the page.
    pub(super) fn offer(&mut self, at: Timestamp, key: &[u8]) -> bool {
        if (at, key) >= (self.end.0, &self.end.1[..]) {
            return false;
        }
        if (at, key) >= (self.from.0, &self.from.1[..]) {
            self.positions.insert((at, Bytes::copy_from_slice(key)));
            self.bytes += size(key, None);
        }
        while self.bytes > self.bytes_max && self.positions.len() > 1 {
            self.end = self.positions.pop_last().expect("there are two");
            self.bytes -= size(&self.end.1, None);
        }
        true
    }

    /// Searches the history. Returns the key at which it has stopped, or nothing if it has reached the end of the interval.
    fn search(&mut self, view: &RangeView, versions_max: u64) -> Result<Bytes, StateError> {
        let (mut count, mut last, mut unread) = (0, Vec::new(), Bytes::new());
        view.visit_versions(&self.span.clone(), &mut |key, at| {
            count += 1;
            if count == versions_max {
                last = key.to_vec();
            } else if !last.is_empty() && key != last {
                unread = Bytes::copy_from_slice(key);
                return ControlFlow::Break(());
            }
            self.offer(at, key);
            ControlFlow::Continue(())
        })?;
        Ok(unread)
    }

    /// Reads the values. `to` is the end of the request.
    fn into_page(self, view: &RangeView, to: Timestamp) -> Result<ChangesAnswer, StateError> {
        let (mut page, mut bytes, mut next) = (plain(Kind::Yes, Timestamp::ZERO), 0, self.end);
        for position in self.positions {
            let Some(value) = view.change(&position.1, position.0)? else {
                continue;
            };
            bytes += size(&position.1, value.as_ref());
            // A large change waits until the feed asks for exactly it, so only one range at a time exceeds its share.
            if bytes > self.bytes_max && position != self.from {
                next = position;
                break;
            }
            page.changes.push(ChangedKey {
                timestamp: position.0.0,
                key: position.1,
                value,
            });
        }
        if next.0 < to {
            (page.next, page.next_key) = (next.0.0, next.1);
        }
        Ok(page)
    }
}

impl Inner {
    /// Asks the leader of a range for a page. The kind is `Nothing` if nobody responds.
    pub(super) async fn ask_changes(
        self: &Arc<Self>,
        range: GroupId,
        read: ChangesRead,
    ) -> ChangesAnswer {
        if self.led(range).is_some() {
            return self.serve_changes(range, read).await.unwrap_or_default();
        }
        let read = Some(read);
        let call = ChangesCall { read, range: 0 }.encode_to_vec();
        let heard = self.call_encoded(range, call.into()).await;
        let page = heard.and_then(|heard| ChangesAnswer::decode(heard.encoded).ok());
        page.unwrap_or_default()
    }

    /// None when this store does not lead the range.
    async fn serve_changes(
        self: &Arc<Self>,
        range: GroupId,
        read: ChangesRead,
    ) -> Option<ChangesAnswer> {
        let leader = self.led(range)?;
        history::begin(self);
        let (to, versions_max) = (Timestamp(read.to), read.versions_max);
        let mut candidates = Candidates::new(read);
        let (view, term) = match leader.freeze(candidates.span.clone(), to).await {
            Ok(frozen) => frozen,
            Err(Told::History(floor)) => return Some(plain(Kind::BelowFloor, floor)),
            Err(_) => return Some(ChangesAnswer::default()),
        };
        let (from, floor) = (candidates.from.0, view.standing().floor);
        if from <= floor && !is_on(Bug::FeedIgnoresFloor) {
            return Some(plain(Kind::BelowFloor, floor));
        }
        let recent = Arc::clone(&leader.ground().recent);
        recent.keep(self, term);
        if view.newest() < from {
            return Some(plain(Kind::Yes, Timestamp::ZERO));
        }
        let page = self.runtime.run(move || {
            let unread = match recent.list(term, &mut candidates) {
                true => Bytes::new(),
                false => candidates.search(&view, versions_max)?,
            };
            let page = candidates.into_page(&view, to)?;
            Ok(ChangesAnswer { unread, ..page })
        });
        let page = page.await.and_then(|page: Result<_, StateError>| {
            let log =
                |error: &_| tracing::error!(%range, %error, "cannot read the changes of a range");
            page.inspect_err(log).ok()
        });
        Some(page.unwrap_or_default())
    }
}

impl Ranges {
    /// Responds to another member. `range` is 0 if the call came by way of the range's own group.
    pub(super) fn answer_changes(
        &self,
        group: GroupId,
        range: u64,
        read: ChangesRead,
        reply: CallReply,
    ) {
        let ranges = Arc::clone(&self.0);
        self.0.runtime.spawn(Box::pin(async move {
            let asked = if range == 0 { group } else { GroupId(range) };
            let page = ranges.serve_changes(asked, read).await;
            let page =
                page.or_else(|| (range != 0).then(|| plain(Kind::Elsewhere, Timestamp::ZERO)));
            reply(page.map(|page| page.encode_to_vec().into()));
        }));
    }
}
