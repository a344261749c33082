//! Reads the next page of a long scan while its client receives the one before, so that reading and sending have a processor each.
//!
//! A page is read as of the timestamp of the one before, and such an answer is true for ever. A client that does not go on costs one page.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use multiraft::ranged::{Done, Operation, Outcome, Refusal, Request, Span, Timestamp};
use multiraft::reply;

/// Pages that are being read, or wait for their clients. Further scans read each page when they ask for it.
const PAGES_MAX: usize = 8;
/// How long a page waits for its client.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(1);

pub(super) type Answer = Result<Done, Refusal>;

/// A request that only scans, without a limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::ranged) struct Page {
    /// The creation of the keyspace.
    pub(super) keyspace: u64,
    at: Timestamp,
    span: Span,
}

impl Page {
    pub(in crate::ranged) fn of(keyspace: u64, request: &Request) -> Option<Self> {
        let [Operation::Scan { span, keys_max }] = &request.operations[..] else {
            return None;
        };
        (*keys_max == usize::MAX).then(|| Self {
            keyspace,
            at: request.at,
            span: span.clone(),
        })
    }

    /// The page behind an answer to this one; none at the end of the interval.
    pub(super) fn next(self, done: &Done) -> Option<Self> {
        let [Outcome::Found(found)] = &done.outcomes[..] else {
            return None;
        };
        let (start, end, at) = (found.next.clone(), self.span.end, done.at);
        let (keyspace, span) = (self.keyspace, Span { start, end });
        (!span.start.is_empty()).then_some(Self { keyspace, at, span })
    }

    pub(super) fn request(&self) -> Request {
        let (span, keys_max) = (self.span.clone(), usize::MAX);
        Request {
            operations: Arc::new([Operation::Scan { span, keys_max }]),
            id: None,
            at: self.at,
        }
    }
}

/// The pages that no client has asked for yet.
#[derive(Default)]
pub(in crate::ranged) struct Ahead(Mutex<BTreeMap<Page, reply::Receiver<Answer>>>);

impl Ahead {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Page, reply::Receiver<Answer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The way for the answer to a page; none if the page is expected already, or there is no room.
    pub(super) fn expect(&self, page: &Page) -> Option<reply::Sender<Answer>> {
        let mut pages = self.lock();
        if pages.len() >= PAGES_MAX || pages.contains_key(page) {
            return None;
        }
        let (sender, receiver) = reply::channel();
        pages.insert(page.clone(), receiver);
        Some(sender)
    }

    pub(super) fn take(&self, page: &Page) -> Option<reply::Receiver<Answer>> {
        self.lock().remove(page)
    }
}

#[cfg(test)]
mod tests {
    use multiraft::ranged::Found;

    use super::*;

    fn page(at: u64, start: &'static str) -> Page {
        let (start, end) = (start.into(), "z".into());
        Page {
            keyspace: 7,
            at: Timestamp(at),
            span: Span { start, end },
        }
    }

    #[test]
    fn next_page_is_the_one_that_the_client_asks_for() {
        let ended_at = |next: &'static str| Done {
            at: Timestamp(9),
            outcomes: vec![Outcome::Found(Found {
                next: next.into(),
                ..Found::default()
            })],
            is_committed: true,
            is_replayed: false,
        };
        let next = page(0, "a").next(&ended_at("m"));
        assert_eq!(next, Page::of(7, &page(9, "m").request()));
        assert_eq!(page(0, "a").next(&ended_at("")), None);
    }

    #[test]
    fn each_page_is_given_once_and_few_wait() {
        let ahead = Ahead::default();
        let expects = |at| ahead.expect(&page(at, "m")).is_some();
        assert!(expects(1) && !expects(1));
        assert!((2..=PAGES_MAX as u64).all(expects) && !expects(99));
        assert!(ahead.take(&page(1, "n")).is_none());
        assert!(ahead.take(&page(1, "m")).is_some() && ahead.take(&page(1, "m")).is_none());
        assert!(expects(99));
    }
}
