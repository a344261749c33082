//! Compresses pages with LZ4.
//!
//! ```text
//! compressed page: zero u16, in place of the number of rows | length of the page u32 | LZ4 block
//! ```
//!
//! The checksum covers the stored bytes, so damage is found and corrected before decompression. The cache holds decompressed pages.

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

const HEADER_BYTES: usize = 6;
/// A longer page is stored as it is. This bounds what a reader allocates.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The most pages that the compressor skips after one that did not shrink.
const BACKOFF_MAX: u32 = 32;

#[derive(Default)]
pub(super) struct Compressor {
    block: Vec<u8>,
    /// The pages in a row that did not shrink. It skips more pages after each, so random data costs almost no time.
    failures: u32,
    skips: u32,
}

impl Compressor {
    /// Compresses the page from `start` to the end of the buffer, if that saves a fifth.
    pub(super) fn compress(&mut self, buffer: &mut Vec<u8>, start: usize) {
        let len = buffer.len() - start;
        if self.skips > 0 || len > PAGE_BYTES_MAX {
            self.skips = self.skips.saturating_sub(1);
            return;
        }
        self.block
            .resize(get_maximum_output_size(len).max(self.block.len()), 0);
        let stored = compress_into(&buffer[start..], &mut self.block).expect("the block has room");
        if HEADER_BYTES + stored > len - len / 5 {
            self.skips = BACKOFF_MAX.min(self.failures / 2);
            self.failures += 1;
            return;
        }
        self.failures = 0;
        buffer.truncate(start);
        buffer.extend_from_slice(&[0, 0]);
        buffer.extend_from_slice(&(len as u32).to_le_bytes());
        buffer.extend_from_slice(&self.block[..stored]);
    }
}

/// The length of the page; none unless the stored bytes start with the header of a compressed one.
#[inline]
pub(super) fn decompressed_len(stored: &[u8]) -> Option<usize> {
    let [0, 0, len @ ..] = stored.first_chunk::<HEADER_BYTES>()? else {
        return None;
    };
    Some(u32::from_le_bytes(*len) as usize).filter(|len| *len <= PAGE_BYTES_MAX)
}

/// Fills `page`, which has the [`decompressed_len`]. False if the block is malformed.
pub(super) fn decompress(stored: &[u8], page: &mut [u8]) -> bool {
    decompress_into(&stored[HEADER_BYTES..], page).is_ok_and(|len| len == page.len())
}
