//! The call `Changes`: the leader of a range returns one page of an interval's changes between two timestamps.
//!
//! No table is ordered by time. The leader takes the keys of the page from its index of recent writes if that reaches back far enough, and
//! otherwise searches the interval's history for the oldest ones. It reads the values from the same view in both cases.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::{StateError, Timestamp, Told, View as _};
use prost::Message;
use raft_log::{GroupId, Term};

use super::Feeds;
use super::candidates::{Candidates, plain};
use super::recent::RecentWrites;
use crate::ranged::history;
use flotilla_keyspace::testing::{Bug, is_on};
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::{ChangesAnswer, ChangesRead, RangeCall};

/// Keeps a range's index of recent writes alive. A new index gets a task that renews it.
fn keep_index(feeds: &Feeds, recent: &Arc<RecentWrites>, term: Term) {
    let ranges = &feeds.shared;
    let Some(number) = recent.keep(&feeds.budget, term) else {
        return;
    };
    let (recent, draws) = (Arc::clone(recent), ranges.draws.clone());
    let (runtime, period) = (Arc::clone(&ranges.runtime), ranges.timing.note_every);
    ranges.runtime.spawn(Box::pin(async move {
        // Each write that the index has missed got its timestamp before this one.
        let start = match is_on(Bug::FeedIndexStartsEarly) {
            true => Some(Timestamp::ZERO),
            false => draws.draw().await,
        };
        while recent.renew(number, start) && runtime.sleep(period).await {}
    }));
}

impl Feeds {
    /// Asks the leader of a range for a page. The kind is `Nothing` if nobody responds.
    pub(super) async fn ask_changes(&self, range: GroupId, read: ChangesRead) -> ChangesAnswer {
        if self.shared.led(range).is_some() {
            return self.serve_changes(range, read).await.unwrap_or_default();
        }
        let call = RangeCall {
            changes: Some(read),
            ..RangeCall::default()
        }
        .encode_to_vec();
        let heard = self.shared.call_encoded(range, call.into()).await;
        let page = heard.and_then(|heard| ChangesAnswer::decode(heard.encoded).ok());
        page.unwrap_or_default()
    }

    /// None when this store does not lead the range.
    async fn serve_changes(&self, range: GroupId, read: ChangesRead) -> Option<ChangesAnswer> {
        let leader = self.shared.led(range)?;
        history::begin(&self.shared);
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
        keep_index(self, &recent, term);
        if view.newest() < from {
            return Some(plain(Kind::Yes, Timestamp::ZERO));
        }
        let page = self.shared.runtime.run(move || {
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

    /// Responds to another member. `range` is 0 if the call came by way of the range's own group.
    pub(in crate::ranged) fn answer(
        self: &Arc<Self>,
        group: GroupId,
        range: u64,
        read: ChangesRead,
        reply: CallReply,
    ) {
        let feeds = Arc::clone(self);
        self.shared.runtime.spawn(Box::pin(async move {
            let asked = if range == 0 { group } else { GroupId(range) };
            let page = feeds.serve_changes(asked, read).await;
            let page =
                page.or_else(|| (range != 0).then(|| plain(Kind::Elsewhere, Timestamp::ZERO)));
            reply(page.map(|page| page.encode_to_vec().into()));
        }));
    }
}
