//! Reads one page of an interval, in either direction, for a caller that already has a timestamp.
//!
//! Most pages are index lookups with a few keys. So a page does not pause for writers, and it starts on the caller's thread. Only a long one
//! continues on a worker.

use std::sync::Arc;

use bytes::Bytes;

use super::evaluate::ANSWER_BYTES;
use super::gate::Gate;
use super::leader::Halt;
use super::{
    Found, Ground, Leader, Operation, Outcome, Span, StateError, Timestamp, Told, Version, View,
};

/// The keys, and their bytes with those of the values, that the caller's thread reads at most.
const IN_PLACE_KEYS: usize = 512;
const IN_PLACE_BYTES: usize = 128 << 10;

/// A request for one page of an interval.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct PageRead {
    /// The page has the versions below this timestamp.
    pub at: Timestamp,
    /// The interval. It has to lie within one range.
    pub span: Span,
    /// The most keys of the page; at least 1.
    pub keys_max: usize,
    /// Whether the page starts at the end of the interval.
    pub is_backward: bool,
}

impl PageRead {
    /// Adds keys to a page until it reaches a limit. Then `next` is the bound between the read and the unread keys; otherwise it is empty.
    fn fill(
        &self,
        view: &impl View,
        found: &mut Found,
        (keys_max, bytes_max): (usize, usize),
    ) -> Result<(), StateError> {
        let mut span = self.span.clone();
        match std::mem::take(&mut found.next) {
            next if next.is_empty() => {}
            next if self.is_backward => span.end = next,
            next => span.start = next,
        }
        let mut see = |version: Version<&[u8]>| {
            found.digest = found.digest.wrapping_add(version.hash);
            found.pairs.push(version.key, version.value);
            let has_room = found.pairs.len() < keys_max && found.pairs.bytes() < bytes_max;
            if !has_room {
                found.next = match self.is_backward {
                    true => Bytes::copy_from_slice(version.key),
                    false => [version.key, &[0]].concat().into(),
                };
            }
            has_room
        };
        match self.is_backward {
            true => view.scan_backward(&span, self.at, &mut see),
            false => view.scan(&span, self.at, &mut see),
        }
    }
}

impl<G: Ground> Leader<G> {
    /// Reads a page. The only outcome has its pairs in the order of the scan. If the page is full, `next` is the bound between the read and
    /// the unread keys.
    #[doc(hidden)]
    pub async fn read_page(&self, page: PageRead) -> Told {
        let Some(gate) = self.gate().await else {
            return Told::Nothing;
        };
        let found = self.find_page(&gate, page).await;
        let told = found.map(|found| Told::Found(vec![Outcome::Found(found)], true));
        self.confirmed(&gate, told).await
    }

    async fn find_page(&self, gate: &Arc<Gate>, page: PageRead) -> Result<Found, Halt> {
        let operations = [Operation::Digest(page.span.clone())];
        let view = self.final_view(gate, page.at, &operations).await?;
        let mut found = Found::default();
        let in_place = (page.keys_max.min(IN_PLACE_KEYS), IN_PLACE_BYTES);
        page.fill(&view, &mut found, in_place)?;
        let is_full = found.pairs.len() >= page.keys_max || found.pairs.bytes() >= ANSWER_BYTES;
        if is_full || found.next.is_empty() {
            return Ok(found);
        }
        let work = move || {
            let filled = page.fill(&view, &mut found, (page.keys_max, ANSWER_BYTES));
            filled.map(|()| found)
        };
        Ok(self.ground.run(work).await.ok_or(Halt::Nothing)??)
    }
}
