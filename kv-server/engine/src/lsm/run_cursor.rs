//! Iterates over the rows of one run, in one direction.

use std::ops::Range;
use std::sync::Arc;

use super::files::Buffer;
use super::keys::{compare, prefetch, strip};
use super::page::{PAGE_BYTES_MAX, Page};
use super::section::Section;
use super::table::Table;
use super::tree::{Extent, Run};
use crate::EngineError;

/// The most that one call reads ahead. A scan of history has a window for each of many runs.
const READ_AHEAD_BYTES_MAX: u64 = 96 << 10;
/// Only a page with one long value needs a larger buffer.
const USUAL_BUFFER_BYTES: usize = 256 << 10;
/// A buffer for keys starts with this size, so that it seldom grows.
const TYPICAL_KEY_BYTES: usize = 64;

/// What a scan covers, and how it reads.
pub(super) struct Scope {
    /// Both bounds, in one allocation.
    bounds: Box<[u8]>,
    from_len: usize,
    is_bounded: bool,
    pub(super) is_backward: bool,
    /// The number of the reader's view; none for the worker.
    pub(super) view: Option<u64>,
}

impl Scope {
    pub(super) fn new(
        from: &[u8],
        to: Option<&[u8]>,
        is_backward: bool,
        view: Option<u64>,
    ) -> Self {
        Self {
            bounds: [from, to.unwrap_or_default()].concat().into(),
            from_len: from.len(),
            is_bounded: to.is_some(),
            is_backward,
            view,
        }
    }

    /// Inclusive.
    #[inline]
    pub(super) fn from(&self) -> &[u8] {
        &self.bounds[..self.from_len]
    }

    /// Exclusive.
    #[inline]
    pub(super) fn to(&self) -> Option<&[u8]> {
        self.is_bounded.then(|| &self.bounds[self.from_len..])
    }

    /// The bound at which the scan starts.
    pub(super) fn start(&self) -> Option<&[u8]> {
        if self.is_backward {
            self.to()
        } else {
            Some(self.from())
        }
    }

    /// The bound at which the scan ends.
    pub(super) fn end(&self) -> Option<&[u8]> {
        if self.is_backward {
            Some(self.from())
        } else {
            self.to()
        }
    }

    /// A scan of the worker fills no cache and pays for no merge.
    #[inline]
    pub(super) fn is_background(&self) -> bool {
        self.view.is_none()
    }

    /// Takes the next number of a range, from the end at which the scan starts.
    #[inline]
    pub(super) fn next(&self, range: &mut Range<usize>) -> Option<usize> {
        match self.is_backward {
            true => range.next_back(),
            false => range.next(),
        }
    }

    /// Whether the scan reaches `key` before `other`.
    #[inline]
    pub(super) fn is_before(&self, key: &[u8], other: &[u8]) -> bool {
        let order = compare(key, other);
        if self.is_backward {
            order.is_gt()
        } else {
            order.is_lt()
        }
    }

    /// The numbers below `len` that the scan reaches after `at`.
    fn after(&self, at: usize, len: usize) -> Range<usize> {
        match self.is_backward {
            true => 0..at,
            false => at + 1..len,
        }
    }

    /// The part of an extent's interval that the scan covers.
    #[inline]
    fn clip<'a>(&'a self, extent: &'a Extent) -> (&'a [u8], &'a [u8]) {
        let to = self.to().map_or(&extent.to[..], |to| to.min(&extent.to));
        (self.from().max(&extent.from), to)
    }
}

/// Neighbouring pages that were read with one call, because they are not cached.
#[derive(Default)]
struct Window {
    buffer: Buffer,
    /// The bytes of the current table that the buffer holds.
    range: Range<u64>,
    /// How far the next read goes beyond its page. It grows with each read, since a scan that has gone far is likely to go on.
    ahead: u64,
}

impl Window {
    /// Where a verified page lies in the buffer.
    fn page(
        &mut self,
        table: &Arc<Table>,
        section: &Section,
        at: usize,
        scope: &Scope,
    ) -> Result<Range<usize>, EngineError> {
        let block = section.pages[at];
        if self.is_large() && block.len as usize <= PAGE_BYTES_MAX {
            *self = Self::default();
        }
        if block.offset < self.range.start || block.end() > self.range.end {
            let mut range = block.offset..block.end();
            let limit = u64::from(block.len) + self.ahead;
            let mut neighbours = scope.after(at, section.pages.len());
            while let Some(next) = scope.next(&mut neighbours) {
                let next = section.pages[next];
                let wider = range.start.min(next.offset)..range.end.max(next.end());
                if wider.end - wider.start > limit {
                    break;
                }
                range = wider;
            }
            self.range = 0..0;
            let buffer = self.buffer.first((range.end - range.start) as usize);
            table.read(buffer, range.start)?;
            self.range = range;
            self.ahead = READ_AHEAD_BYTES_MAX.min(2 * self.ahead + (13 << 10));
        }
        let start = (block.offset - self.range.start) as usize;
        table.open_page(
            block,
            &mut self.buffer,
            start,
            (self.range.end - self.range.start) as usize,
        )
    }

    #[inline]
    fn is_large(&self) -> bool {
        self.buffer.bytes().len() > USUAL_BUFFER_BYTES
    }
}

/// A cursor is *parked* before each extent: it has read nothing of it, and its key is only a bound. So a scan that ends before an extent
/// does not pay for it.
pub(super) struct RunCursor {
    run: Arc<Run>,
    /// The current extent. This and the ranges below hold what is left to visit.
    extent: usize,
    extents: Range<usize>,
    sections: Range<usize>,
    pages: Range<usize>,
    rows: Range<usize>,
    /// None while parked.
    section: Option<Arc<Section>>,
    /// The current page: its number in the section, and its bytes. They are cached, or at `place` in the window, or unloaded.
    page: usize,
    cached: Option<Arc<[u8]>>,
    place: Range<usize>,
    window: Window,
    /// Where the current value lies in the page.
    value: Option<Range<usize>>,
    pub(super) has_read: bool,
}

impl RunCursor {
    /// A parked cursor, with its bound in `key`; none if no extent overlaps the scope. With `start`, it skips the scope up to that bound.
    pub(super) fn new(
        run: &Arc<Run>,
        scope: &Scope,
        start: Option<&[u8]>,
        key: &mut Vec<u8>,
    ) -> Option<Self> {
        let (from, to) = match scope.is_backward {
            true => (scope.from(), start.or(scope.to())),
            false => (start.unwrap_or(scope.from()), scope.to()),
        };
        if start.is_some() && to.is_some_and(|to| from >= to) {
            return None;
        }
        let extents = run.span(from, to);
        if extents.is_empty() {
            return None;
        }
        let mut cursor = Self {
            run: Arc::clone(run),
            extent: 0,
            extents,
            sections: 0..0,
            pages: 0..0,
            rows: 0..0,
            section: None,
            page: 0,
            cached: None,
            place: 0..0,
            window: Window::default(),
            value: None,
            has_read: false,
        };
        cursor.park(scope, key);
        if let Some(start) = start.filter(|start| (*start < &key[..]) == scope.is_backward) {
            key.clear();
            key.extend_from_slice(start);
        }
        Some(cursor)
    }

    #[inline]
    pub(super) fn is_parked(&self) -> bool {
        self.section.is_none()
    }

    pub(super) fn extent(&self) -> &Extent {
        &self.run.extents[self.extent]
    }

    #[inline]
    fn page(&self) -> &[u8] {
        match &self.cached {
            Some(page) => page,
            None => &self.window.buffer.bytes()[self.place.clone()],
        }
    }

    #[inline]
    pub(super) fn value(&self) -> Option<&[u8]> {
        Some(&self.page()[self.value.clone()?])
    }

    /// The length of the value, also if its page is unloaded.
    pub(super) fn value_len(&self) -> usize {
        self.value.as_ref().map_or(0, Range::len)
    }

    /// The memory that [`Self::unload`] would free. A cached page counts, since the cache may have evicted it.
    #[inline]
    pub(super) fn long_value_bytes(&self) -> usize {
        let long = |bytes: &[u8]| bytes.len() * usize::from(bytes.len() > USUAL_BUFFER_BYTES);
        long(self.window.buffer.bytes()) + self.cached.as_deref().map_or(0, long)
    }

    /// Frees a page with a long value, and a buffer that has had one. It keeps the key, and needs [`Self::reload`] before it shows the value.
    pub(super) fn unload(&mut self) {
        let is_last_row = self.rows.is_empty();
        if self.window.is_large() && (is_last_row || self.cached.is_some()) {
            (self.window, self.place) = (Window::default(), 0..0);
        }
        if is_last_row && self.long_value_bytes() > 0 {
            (self.cached, self.place) = (None, 0..0);
        }
    }

    /// Gets the current page again if it was unloaded, and returns whether it was.
    pub(super) fn reload(&mut self, scope: &Scope) -> Result<bool, EngineError> {
        let is_unloaded = !self.is_parked() && self.cached.is_none() && self.place.is_empty();
        if is_unloaded {
            self.load_page(scope)?;
        }
        Ok(is_unloaded)
    }

    /// Gets the current page from the cache, or else from its table.
    #[inline]
    fn load_page(&mut self, scope: &Scope) -> Result<(), EngineError> {
        let section = self.section.as_ref().expect("the cursor is not parked");
        self.cached = match scope.is_background() {
            true => None,
            false => section.slots.load().read(self.page).cloned(),
        };
        if self.cached.is_none() {
            let table = &self.run.extents[self.extent].table;
            self.place = self.window.page(table, section, self.page, scope)?;
            if !scope.is_background() {
                (table.files.cache).offer_page(section, self.page, self.page(), false);
            }
        }
        Ok(())
    }

    /// Moves to the next row or extent, and updates `key`. False at the end.
    #[inline]
    pub(super) fn advance(
        &mut self,
        scope: &Scope,
        key: &mut Vec<u8>,
    ) -> Result<bool, EngineError> {
        match scope.next(&mut self.rows) {
            Some(row) => {
                self.show(row, key);
                Ok(true)
            }
            None => self.turn_page(scope, key),
        }
    }

    /// Moves forward to the first row at or after a target that lies ahead within the scope. Beyond the current page it only parks there.
    /// False at the end.
    #[inline]
    pub(super) fn seek(&mut self, scope: &Scope, target: &[u8], key: &mut Vec<u8>) -> bool {
        if !self.rows.is_empty() {
            let row = Page::new(self.page()).rows_below(target);
            if row < self.rows.end {
                self.rows.start = row + 1;
                self.show(row, key);
                return true;
            }
        }
        (self.rows, self.section, self.window.ahead) = (0..0, None, 0);
        if compare(target, &self.extent().to).is_ge() {
            self.extents.start = self.run.span(target, None).start;
            if !self.park(scope, key) {
                return false;
            }
        }
        if compare(key, target).is_lt() {
            key.clear();
            key.extend_from_slice(target);
        }
        true
    }

    /// Shows the following pairs of the page to `see`, and stops before a tombstone or `rival`. The current key must come before `rival`.
    /// Returns whether `see` has returned false.
    #[inline]
    pub(super) fn visit_page(
        &mut self,
        scope: &Scope,
        key: &mut Vec<u8>,
        rival: Option<&[u8]>,
        see: &mut impl FnMut(&[u8], &[u8]) -> bool,
    ) -> bool {
        let bytes = match &self.cached {
            Some(page) => page,
            None => &self.window.buffer.bytes()[self.place.clone()],
        };
        let page = Page::new(bytes);
        let prefix = page.prefix();
        // A rival without the prefix lies beyond the page.
        let rival = rival.and_then(|rival| strip(rival, prefix).ok());
        let mut rows = self.rows.clone();
        while let Some(row) = scope.next(&mut rows) {
            let (suffix, Some(value)) = page.row(row) else {
                break;
            };
            if rival.is_some_and(|rival| !scope.is_before(suffix, rival)) {
                break;
            }
            key.truncate(prefix.len());
            key.extend_from_slice(suffix);
            (self.rows, self.value) = (rows.clone(), Some(value.clone()));
            if !see(key, &bytes[value]) {
                return true;
            }
        }
        false
    }

    /// `key` starts with the page's prefix.
    #[inline]
    fn show(&mut self, row: usize, key: &mut Vec<u8>) {
        let page = Page::new(self.page());
        let (suffix, value) = page.row(row);
        key.truncate(page.prefix().len());
        key.extend_from_slice(suffix);
        self.value = value;
    }

    /// Parks before the next extent; false if there is none.
    fn park(&mut self, scope: &Scope, key: &mut Vec<u8>) -> bool {
        (self.section, self.window.range) = (None, 0..0);
        let Some(extent) = scope.next(&mut self.extents) else {
            return false;
        };
        self.extent = extent;
        let (from, to) = scope.clip(self.extent());
        key.clear();
        key.reserve(TYPICAL_KEY_BYTES);
        key.extend_from_slice(if scope.is_backward { to } else { from });
        true
    }

    #[inline(never)]
    fn turn_page(&mut self, scope: &Scope, key: &mut Vec<u8>) -> Result<bool, EngineError> {
        loop {
            let table = &self.run.extents[self.extent].table;
            let is_first = self.is_parked();
            let at = if is_first {
                self.has_read = true;
                let (directory, start) = (table.directory()?, &key[..]);
                let at = directory.fences.interval(start);
                self.sections = scope.after(at, directory.sections.len());
                let section = self.section.insert(Arc::clone(table.section(at)?.get()));
                let at = section.fences.interval(start);
                self.pages = scope.after(at, section.pages.len());
                at
            } else if let Some(at) = scope.next(&mut self.pages) {
                at
            } else if let Some(at) = scope.next(&mut self.sections) {
                let section = self.section.insert(Arc::clone(table.section(at)?.get()));
                self.pages = 0..section.pages.len();
                continue;
            } else {
                return Ok(self.park(scope, key));
            };
            self.page = at;
            self.load_page(scope)?;
            // A scan that has left its first page is likely to read all of this one.
            if let (Some(page), false) = (&self.cached, is_first) {
                prefetch(&page[..page.len().min(PAGE_BYTES_MAX)]);
            }
            let (from, to) = scope.clip(&self.run.extents[self.extent]);
            let page = Page::prefetched(self.page());
            // Only the first page has rows before the bound at which the cursor was parked.
            let start = is_first.then(|| page.rows_below(key));
            let mut rows = match scope.is_backward {
                true => page.rows_below(from)..start.unwrap_or(page.rows),
                false => start.unwrap_or(0)..page.rows_below(to),
            };
            let is_last = match scope.is_backward {
                true => rows.start > 0,
                false => rows.end < page.rows,
            };
            let row = scope.next(&mut rows);
            key.clear();
            key.extend_from_slice(page.prefix());
            self.rows = rows;
            if is_last {
                (self.pages, self.sections) = (0..0, 0..0);
            }
            if let Some(row) = row {
                self.show(row, key);
                return Ok(true);
            }
        }
    }
}
