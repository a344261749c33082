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

/// Decides by its value whether a key belongs to a page. It appends the value that the page gets instead, which may be shorter.
pub type PageFilter = Box<dyn Fn(&[u8], &mut Vec<u8>) -> bool + Send + Sync>;

/// A page that is being read.
#[derive(Default)]
struct Progress {
    found: Found,
    /// The keys that were read, and their bytes with those of the values, before the filter.
    keys: usize,
    bytes: usize,
    filter: Option<PageFilter>,
}

/// A request for one page of an interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRead {
    /// The page has the versions below this timestamp.
    pub at: Timestamp,
    /// The interval. It has to lie within one range.
    pub span: Span,
    /// The most keys to read, including those that a filter rejects; at least 1.
    pub keys_max: usize,
    /// Whether the page starts at the end of the interval.
    pub is_backward: bool,
}

impl PageRead {
    /// Adds keys to a page until it reaches a limit. Then `next` is the bound between the read and the unread keys; otherwise it is empty.
    fn fill(
        &self,
        view: &impl View,
        Progress {
            found,
            keys,
            bytes,
            filter,
        }: &mut Progress,
        (keys_max, bytes_max): (usize, usize),
    ) -> Result<(), StateError> {
        let mut span = self.span.clone();
        match std::mem::take(&mut found.next) {
            next if next.is_empty() => {}
            next if self.is_backward => span.end = next,
            next => span.start = next,
        }
        let mut value = Vec::new();
        let mut see = |version: Version<&[u8]>| {
            found.digest = found.digest.wrapping_add(version.hash);
            value.clear();
            match filter {
                None => found.pairs.push(version.key, version.value),
                Some(keeps) if keeps(version.value, &mut value) => {
                    found.pairs.push(version.key, &value)
                }
                Some(_) => {}
            }
            *keys += 1;
            *bytes += version.key.len() + version.value.len();
            let has_room = *keys < keys_max && *bytes < bytes_max;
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
    pub async fn read_page(&self, page: PageRead, filter: Option<PageFilter>) -> Told {
        let Some(gate) = self.gate().await else {
            return Told::Nothing;
        };
        let at = page.at;
        let found = self.find_page(&gate, page, filter).await;
        let told = found.map(|found| Told::Found(vec![Outcome::Found(found)], true));
        self.confirmed(&gate, at, told).await
    }

    async fn find_page(
        &self,
        gate: &Arc<Gate>,
        page: PageRead,
        filter: Option<PageFilter>,
    ) -> Result<Found, Halt> {
        let operations = [Operation::Digest(page.span.clone())];
        let view = self.final_view(gate, page.at, &operations).await?;
        let mut read = Progress {
            filter,
            ..Progress::default()
        };
        let in_place = (page.keys_max.min(IN_PLACE_KEYS), IN_PLACE_BYTES);
        page.fill(&view, &mut read, in_place)?;
        if read.keys >= page.keys_max || read.bytes >= ANSWER_BYTES || read.found.next.is_empty() {
            return Ok(read.found);
        }
        let work = move || {
            let filled = page.fill(&view, &mut read, (page.keys_max, ANSWER_BYTES));
            filled.map(|()| read.found)
        };
        Ok(self.ground.run(work).await.ok_or(Halt::Nothing)??)
    }
}
