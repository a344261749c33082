//! Estimates how much of an extent has expired, from one row of each of a few pages. An extent never changes, so it is sampled once.

use super::files::Buffer;
use super::page::Page;
use super::tree::Extent;
use crate::EngineError;
use crate::expiry::Floors;

const PAGES: usize = 16;

#[derive(Default)]
pub(super) struct Sample {
    rows: usize,
    /// The keys of the rows that expire, and their numbers.
    expiring: Vec<(Vec<u8>, u64)>,
}

impl Sample {
    pub(super) fn of(extent: &Extent, floors: &Floors) -> Result<Self, EngineError> {
        let table = &extent.table;
        let (first, last) = (table.page_of(&extent.from)?, table.page_of(&extent.to)?);
        let fences = &table.directory()?.fences;
        let mut pages = Vec::new();
        for at in fences.interval(&extent.from)..=fences.interval(&extent.to) {
            let section = table.section(at)?;
            let all = section.get().pages.iter().copied();
            pages
                .extend(all.filter(|page| (first.offset..=last.offset).contains(&{ page.offset })));
        }
        let (mut rows, mut expiring, mut buffer) = (0, Vec::new(), Buffer::default());
        for block in pages.iter().step_by(pages.len().div_ceil(PAGES).max(1)) {
            let bytes = table.read_page(*block, &mut buffer)?;
            let page = Page::new(bytes);
            let inside = page.rows_below(&extent.from)..page.rows_below(&extent.to);
            if inside.is_empty() {
                continue;
            }
            let (suffix, value) = page.row(inside.start.midpoint(inside.end));
            let key = [page.prefix(), suffix].concat();
            // The floor of a snapshot that is being installed is not known yet.
            let until = value.and_then(|value| match floors.find(&key) {
                Some(floor) => floor.number(&key, &bytes[value]),
                None => crate::expiry::until(&bytes[value]),
            });
            expiring.extend(until.map(|until| (key, until)));
            rows += 1;
        }
        Ok(Self { rows, expiring })
    }

    pub(super) fn is_half_expired(&self, floors: &Floors) -> bool {
        let expiring = self.expiring.iter();
        let expired = expiring.filter(|(key, until)| floors.has_expired(key, *until));
        expired.count() >= self.rows.div_ceil(2).max(1)
    }
}
