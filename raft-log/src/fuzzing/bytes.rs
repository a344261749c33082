//! Helpers for the fuzz targets of the log and of snapshots: bytes as a file, repaired checksums, and a comparison of encodings.

use std::io;
use std::ops::Range;

use crate::vfs::VfsFile;

/// A file that holds these bytes, behind so many zeros.
#[derive(Debug)]
pub(crate) struct Bytes {
    pub(crate) zeros: u64,
    pub(crate) data: Vec<u8>,
}

impl VfsFile for Bytes {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let whole = self.len()?;
        let n = whole.saturating_sub(offset).min(buf.len() as u64) as usize;
        for (byte, at) in buf[..n].iter_mut().zip(offset..) {
            let data = at.checked_sub(self.zeros);
            *byte = data.map_or(0, |at| self.data[at as usize]);
        }
        Ok(n)
    }

    fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.zeros + self.data.len() as u64)
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Puts the checksum of `range` at `at`, if the bytes reach that far.
pub(crate) fn repair(data: &mut [u8], range: Range<usize>, at: usize) {
    if let Some(covered) = data.get(range) {
        put_crc(data, at, crc32fast::hash(covered));
    }
}

/// Puts a checksum at `at`, if the bytes reach that far.
pub(crate) fn put_crc(data: &mut [u8], at: usize, crc: u32) {
    if let Some(place) = data.get_mut(at..at + 4) {
        place.copy_from_slice(&crc.to_le_bytes());
    }
}

/// Panics if two encodings differ elsewhere than in what readers ignore.
#[track_caller]
pub(crate) fn assert_same(encoded: &[u8], found: &[u8], ignored: &[Range<usize>]) {
    assert_eq!(encoded.len(), found.len(), "it encodes to another length");
    for (at, pair) in encoded.iter().zip(found).enumerate() {
        let free = ignored.iter().any(|range| range.contains(&at));
        assert!(
            free || pair.0 == pair.1,
            "byte {at} was {:#04x} and is encoded as {:#04x}",
            pair.1,
            pair.0
        );
    }
}
