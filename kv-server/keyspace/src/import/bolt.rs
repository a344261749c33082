//! A reader of bbolt files, which hold etcd's data.
//!
//! A file is an array of pages. Pages 0 and 1 are meta pages, and the one with the later transaction names the root of a B+ tree of
//! buckets. Each bucket is a B+ tree of its own, or one leaf inside its parent's value. Numbers are little-endian.
//!
//! Only meta pages have checksums, so the reader trusts nothing else. It visits each page at most once, checks the order of keys across
//! pages, and bounds the depth of a tree and the size of a page. It never reads the free list, and it does not enter nested buckets.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use raft_log::vfs::VfsFile;

use super::damaged;
use crate::state::backup::BOLT_MAGIC as MAGIC;

const VERSION: u32 = 2;
/// Id u64, flags u16, number of elements u16, additional pages u32.
pub(super) const HEADER_BYTES: usize = 16;
/// A branch has position u32, key length u32 and child u64. A leaf has flags, position, key length and value length, all u32.
pub(super) const ELEMENT_BYTES: usize = 16;
/// A meta page's checksum follows the fields that it covers.
pub(super) const CHECKSUM_AT: usize = HEADER_BYTES + 56;
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
/// The flag of a leaf's element whose value is a bucket: its root page u64, a sequence u64, and a leaf if the root page is 0.
pub(super) const BUCKET: u32 = 1;

/// Levels of a tree. A terabyte needs six.
const DEPTH_MAX: usize = 32;
/// bbolt splits a node that has more than four elements and exceeds a page, and its keys have at most 32 KiB.
const BRANCH_BYTES_MAX: u64 = 1 << 20;
/// Enough for four values of the largest size that Flotilla accepts.
const LEAF_BYTES_MAX: u64 = 80 << 20;
/// etcd has ten buckets.
const BUCKETS_MAX: usize = 64;

/// A key and its value.
pub(super) struct Item {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The offset of the value in the file.
    pub(super) at: u64,
    is_bucket: bool,
}

impl Item {
    /// The error for a value that makes no sense.
    pub(super) fn not(&self, expected: &str) -> io::Error {
        damaged(self.at, format!("expected {expected}"))
    }
}

/// A bucket's root page, or the offset and length of its inline leaf.
#[derive(Clone, Copy)]
pub(super) enum Root {
    Page(u64),
    Inline(u64, usize),
}

type Visit<'a> = &'a mut dyn FnMut(Item) -> io::Result<()>;

/// The keys that a walk has passed, which bound the next one.
#[derive(Default)]
struct Order {
    /// The last key of a leaf.
    above: Vec<u8>,
    /// The last key of a branch.
    from: Vec<u8>,
}

/// An open file.
pub(super) struct Bolt<'a> {
    file: &'a dyn VfsFile,
    page_bytes: u64,
    /// Pages in use, all of which lie within the file.
    pages: u64,
    root: u64,
    /// One bit for each page that was read.
    seen: Vec<u64>,
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn flags_and_count(header: &[u8]) -> (u16, usize) {
    let number = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
    (number(8), usize::from(number(10)))
}

/// FNV-1a.
pub(super) fn checksum(meta: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let fields = meta[HEADER_BYTES..CHECKSUM_AT].iter();
    fields.fold(0xcbf2_9ce4_8422_2325, add)
}

fn truncated(len: u64, expected: u64) -> io::Error {
    let text = format!("the file is truncated: expected at least {expected} bytes");
    damaged(len, text)
}

impl<'a> Bolt<'a> {
    /// Reads the meta pages of a file whose pages end at `len`.
    ///
    /// Both must be intact. bbolt would use the other one, and so silently lose the last transaction if the damaged one was the newer.
    pub(super) fn open(file: &'a dyn VfsFile, len: u64) -> io::Result<Self> {
        let meta = |at: u64| {
            let mut page = [0; CHECKSUM_AT + 8];
            if len < at + page.len() as u64 {
                return Err(truncated(len, at + page.len() as u64));
            }
            file.read_exact_at(&mut page, at)?;
            if u32_at(&page, 16) == MAGIC.swap_bytes() {
                let text =
                    "the file comes from a big-endian machine, which the import does not support";
                return Err(io::Error::other(text));
            }
            let found = (u32_at(&page, 16), u32_at(&page, 20));
            if found != (MAGIC, VERSION) || u64_at(&page, CHECKSUM_AT) != checksum(&page) {
                let text = "expected a meta page of bbolt's format 2 with a valid checksum";
                return Err(damaged(at, text));
            }
            Ok(page)
        };
        let first = meta(0)?;
        let page_bytes = u64::from(u32_at(&first, 24));
        if !(128..=BRANCH_BYTES_MAX).contains(&page_bytes) {
            return Err(damaged(24, format!("invalid page size {page_bytes}")));
        }
        let second = meta(page_bytes)?;
        let is_later = u64_at(&second, 64) > u64_at(&first, 64);
        let newest = if is_later { second } else { first };
        let (root, pages) = (u64_at(&newest, 32), u64_at(&newest, 56));
        if pages > len / page_bytes {
            return Err(truncated(len, pages.saturating_mul(page_bytes)));
        }
        Ok(Self {
            file,
            page_bytes,
            pages,
            root,
            seen: vec![0; pages.div_ceil(64) as usize],
        })
    }

    /// The top-level buckets, by name. Call it once.
    pub(super) fn buckets(&mut self) -> io::Result<BTreeMap<String, Root>> {
        let mut buckets = BTreeMap::new();
        self.walk(Root::Page(self.root), &mut |item| {
            if !item.is_bucket || item.value.len() < 16 {
                return Err(item.not("a bucket"));
            }
            if buckets.len() == BUCKETS_MAX || item.key.len() > 255 {
                return Err(item.not("one of etcd's buckets"));
            }
            let root = match u64_at(&item.value, 0) {
                0 => Root::Inline(item.at + 16, item.value.len() - 16),
                page => Root::Page(page),
            };
            buckets.insert(item.key.escape_ascii().to_string(), root);
            Ok(())
        })?;
        Ok(buckets)
    }

    /// Visits the items of a bucket in key order. Call it once for each bucket.
    pub(super) fn each(&mut self, root: Root, visit: Visit<'_>) -> io::Result<()> {
        self.walk(root, &mut |item| match item.is_bucket {
            true => Err(item.not("a value, found a bucket")),
            false => visit(item),
        })
    }

    fn walk(&mut self, root: Root, visit: Visit<'_>) -> io::Result<()> {
        let order = &mut Order::default();
        match root {
            Root::Page(id) => self.descend((id, 0), 1, order, visit),
            Root::Inline(at, len) => {
                let mut page = vec![0; len];
                self.file.read_exact_at(&mut page, at)?;
                if len < HEADER_BYTES || flags_and_count(&page).0 != LEAF {
                    return Err(damaged(at, "expected a bucket's inline leaf"));
                }
                self.node(&page.into(), at, 1, order, visit)
            }
        }
    }

    /// Walks the tree below a page, to which the element at offset `from` refers.
    fn descend(
        &mut self,
        (id, from): (u64, u64),
        depth: usize,
        order: &mut Order,
        visit: Visit<'_>,
    ) -> io::Result<()> {
        if !(2..self.pages).contains(&id) {
            let text = format!("expected a page below {}, found {id}", self.pages);
            return Err(damaged(from, text));
        }
        if depth > DEPTH_MAX {
            let text = format!("the tree is deeper than {DEPTH_MAX} levels");
            return Err(damaged(from, text));
        }
        let page = self.read(id)?;
        if depth > 1 && flags_and_count(&page).1 == 0 {
            return Err(damaged(id * self.page_bytes, format!("page {id} is empty")));
        }
        self.node(&page, id * self.page_bytes, depth, order, visit)
    }

    /// Reads a branch or a leaf with its additional pages.
    fn read(&mut self, id: u64) -> io::Result<Bytes> {
        let at = id * self.page_bytes;
        let mut page = vec![0; self.page_bytes as usize];
        self.file.read_exact_at(&mut page, at)?;
        let bytes_max = match (u64_at(&page, 0) == id, flags_and_count(&page)) {
            (true, (BRANCH, 1..)) => BRANCH_BYTES_MAX,
            (true, (LEAF, _)) => LEAF_BYTES_MAX,
            _ => return Err(damaged(at, format!("expected the header of page {id}"))),
        };
        let count = 1 + u64::from(u32_at(&page, 12));
        let bytes = count * self.page_bytes;
        if count > self.pages - id || bytes > bytes_max {
            let bytes_max = bytes_max.min((self.pages - id) * self.page_bytes);
            let text = format!("page {id} has {bytes} bytes, at most {bytes_max} are allowed");
            return Err(damaged(at, text));
        }
        for id in id..id + count {
            let (word, bit) = (&mut self.seen[(id / 64) as usize], 1 << (id % 64));
            if *word & bit != 0 {
                return Err(damaged(at, format!("page {id} has multiple references")));
            }
            *word |= bit;
        }
        page.resize(bytes as usize, 0);
        let rest = &mut page[self.page_bytes as usize..];
        self.file.read_exact_at(rest, at + self.page_bytes)?;
        Ok(page.into())
    }

    /// Visits the elements of the branch or leaf at offset `at`.
    fn node(
        &mut self,
        page: &Bytes,
        at: u64,
        depth: usize,
        order: &mut Order,
        visit: Visit<'_>,
    ) -> io::Result<()> {
        let (flags, count) = flags_and_count(page);
        // Keys and values follow the elements without a gap.
        let mut end = HEADER_BYTES + count * ELEMENT_BYTES;
        if end > page.len() {
            return Err(damaged(at, format!("{count} elements exceed their page")));
        }
        for element in (HEADER_BYTES..end).step_by(ELEMENT_BYTES) {
            let field = |number: usize| u64::from(u32_at(page, element + 4 * number));
            let (position, key_len, value_len) = match flags {
                BRANCH => (field(0), field(1), 0),
                _ => (field(1), field(2), field(3)),
            };
            let element_at = at + element as u64;
            let is_next = element as u64 + position == end as u64;
            if !is_next || key_len + value_len > (page.len() - end) as u64 {
                let text = "an element's key or value lies outside its place in the page";
                return Err(damaged(element_at, text));
            }
            let (start, middle) = (end, end + key_len as usize);
            end = middle + value_len as usize;
            let key = &page[start..middle];
            if key <= &order.above[..] || key < &order.from[..] {
                return Err(damaged(element_at, "the keys are out of order"));
            }
            if flags == BRANCH {
                key.clone_into(&mut order.from);
                let child = (u64_at(page, element + 8), element_at);
                self.descend(child, depth + 1, order, visit)?;
                continue;
            }
            key.clone_into(&mut order.above);
            visit(Item {
                key: page.slice(start..middle),
                value: page.slice(middle..end),
                at: at + middle as u64,
                is_bucket: u32_at(page, element) & BUCKET != 0,
            })?;
        }
        Ok(())
    }
}
