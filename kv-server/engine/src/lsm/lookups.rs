//! Looks up many keys together, for a writer that is about to replace their rows.
//!
//! A single get waits for main memory once for each filter. Here all keys probe one filter in a loop without branches, so these waits
//! overlap. Neighbouring keys share the search for their section, and the read of their page.

use xxhash_rust::xxh3::xxh3_64;

use super::files::Buffer;
use super::memtable::Memtable;
use super::page::Page;
use super::section::Probed;
use super::tail::Tail;
use super::tree::{Extent, Run, Runs};
use crate::EngineError;

struct Wanted<'a> {
    key: &'a [u8],
    hash: u64,
    /// Its position among the caller's keys.
    nth: usize,
    /// The current source may have a row for it. After the search of that source: it has one.
    is_hit: bool,
}

type See<'a> = &'a mut dyn FnMut(usize, &[u8]);

/// The sources are ordered from the newest to the oldest. The first memtable has so many rows of the tail.
pub(super) fn get_many(
    memtables: &mut dyn Iterator<Item = &Memtable>,
    (tail, mut tail_rows): (&Tail, usize),
    runs: &Runs,
    keys: &[&[u8]],
    see: See<'_>,
) -> Result<(), EngineError> {
    let wanted = keys.iter().enumerate().map(|(nth, key)| Wanted {
        key,
        hash: xxh3_64(key),
        nth,
        is_hit: false,
    });
    let mut wanted: Vec<_> = wanted.collect();
    wanted.sort_unstable_by_key(|one| one.key);
    for memtable in memtables {
        let tail = (tail, std::mem::take(&mut tail_rows));
        for one in &mut wanted {
            one.is_hit = memtable.may_contain(one.hash);
        }
        wanted.retain(|one| {
            let row = one
                .is_hit
                .then(|| memtable.get_below(tail, one.key, one.hash))
                .flatten();
            if let Some(Some(value)) = row {
                see(one.nth, value);
            }
            row.is_none()
        });
    }
    let all_bytes = runs.iter().map(|run| run.size.bytes).sum();
    for run in runs {
        search_run(run, &mut wanted, all_bytes, see)?;
        wanted.retain(|one| !one.is_hit);
    }
    Ok(())
}

fn search_run(
    run: &Run,
    mut rest: &mut [Wanted<'_>],
    all_bytes: u64,
    see: See<'_>,
) -> Result<(), EngineError> {
    while let [first, others @ ..] = &mut *rest {
        let mut count = 1;
        first.is_hit = false;
        if let Some(extent) = run.find(first.key) {
            let fences = &extent.table.directory()?.fences;
            let section = fences.interval(first.key);
            let is_within =
                |one: &Wanted<'_>| *one.key < extent.to[..] && fences.interval(one.key) == section;
            if others.first().is_some_and(is_within) {
                count += others.partition_point(is_within);
            }
            search_section(extent, section, &mut rest[..count], all_bytes, see)?;
        }
        rest = &mut rest[count..];
    }
    Ok(())
}

fn search_section(
    Extent { table, .. }: &Extent,
    section: usize,
    wanted: &mut [Wanted<'_>],
    all_bytes: u64,
    see: See<'_>,
) -> Result<(), EngineError> {
    let section = table.section_if(section, |filter| {
        let mut passed = 0;
        for one in wanted.iter_mut() {
            one.is_hit = filter.may_contain(one.hash);
            passed += usize::from(one.is_hit);
        }
        Probed {
            passes_any: passed > 0,
            excludes_any: passed < wanted.len(),
        }
    })?;
    let Some(section) = section else {
        return Ok(());
    };
    let (section, cache) = (section.get(), &table.files.cache);
    let hits = wanted.iter_mut().filter(|one| one.is_hit);
    let mut hits = hits
        .map(|one| (section.fences.interval(one.key), one))
        .peekable();
    let mut buffer = Buffer::default();
    while let Some(&(at, _)) = hits.peek() {
        let slots = section.slots.load();
        let block = std::hint::black_box(section.pages[at]);
        let cached = slots.read(at);
        let bytes = match cached {
            Some(bytes) => bytes,
            None => table.read_page(block, &mut buffer)?,
        };
        // The next lookup of these keys ends in a newer source. So the page is worth its copy only if most pages can stay.
        if cached.is_none() && all_bytes <= cache.limit() {
            cache.offer_page(section, at, bytes, false);
        }
        let page = Page::prefetched(bytes);
        while let Some((_, one)) = hits.next_if(|(next, _)| *next == at) {
            let row = page.search(one.key).ok();
            one.is_hit = row.is_some();
            if let Some(value) = row.and_then(|row| page.row(row).1) {
                see(one.nth, &bytes[value]);
            }
        }
    }
    Ok(())
}
