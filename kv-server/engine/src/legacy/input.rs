//! Bounds-checked reads from files and byte slices, and the errors that they return.

use std::path::Path;

use raft_log::vfs::{OpenMode, Vfs, VfsFile};
use xxhash_rust::xxh3::xxh3_128;

use crate::EngineError;

/// The result of a decoder that does not know its file. The caller passes the text to [`damaged`].
pub(super) type Decoded<T> = Result<T, String>;

/// The error for a malformed structure that starts at `offset`.
pub(super) fn damaged(path: &Path, offset: u64, what: String) -> EngineError {
    EngineError::new(format!("check {} at offset {offset}", path.display()), what)
}

pub(super) fn verify(bytes: &[u8], expected: u128) -> Decoded<()> {
    let found = xxh3_128(bytes);
    if found != expected {
        return Err(format!(
            "expected checksum {expected:032x}, found {found:032x}"
        ));
    }
    Ok(())
}

/// A file that is open for reading.
pub(super) struct File<'a> {
    path: &'a Path,
    file: Box<dyn VfsFile>,
}

impl<'a> File<'a> {
    pub(super) fn open(vfs: &dyn Vfs, path: &'a Path) -> Result<Self, EngineError> {
        match vfs.open(path, OpenMode::Read) {
            Ok(file) => Ok(Self { path, file }),
            Err(error) => Err(EngineError::new(format!("open {}", path.display()), error)),
        }
    }

    pub(super) fn size(&self) -> Result<u64, EngineError> {
        self.file.len().map_err(|error| {
            EngineError::new(format!("read the size of {}", self.path.display()), error)
        })
    }

    /// Reads the bytes `from..to`. The caller has checked the range against the size of the file.
    pub(super) fn read(&self, from: u64, to: u64) -> Result<Vec<u8>, EngineError> {
        let context = || format!("read {} at offset {from}", self.path.display());
        let length =
            usize::try_from(to - from).map_err(|error| EngineError::new(context(), error))?;
        let mut bytes = vec![0; length];
        match self.file.read_exact_at(&mut bytes, from) {
            Ok(()) => Ok(bytes),
            Err(error) => Err(EngineError::new(context(), error)),
        }
    }
}

/// The unread rest of a byte slice. Integers are little-endian.
pub(super) struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn remaining(&self) -> usize {
        self.0.len()
    }

    pub(super) fn take(&mut self, count: u64) -> Decoded<&'a [u8]> {
        let bytes = self.0;
        let parts = usize::try_from(count)
            .ok()
            .and_then(|count| bytes.split_at_checked(count));
        let (taken, rest) =
            parts.ok_or_else(|| format!("expected {count} more bytes, found {}", bytes.len()))?;
        self.0 = rest;
        Ok(taken)
    }

    /// Consumes bytes that must equal `expected`.
    pub(super) fn constant(&mut self, name: &str, expected: &[u8]) -> Decoded<()> {
        let found = self.take(expected.len() as u64)?;
        if found != expected {
            return Err(format!(
                "expected {name} {expected:02x?}, found {found:02x?}"
            ));
        }
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N as u64)?);
        Ok(array)
    }

    pub(super) fn u8(&mut self) -> Decoded<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn u16(&mut self) -> Decoded<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Decoded<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Decoded<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn u128(&mut self) -> Decoded<u128> {
        self.array().map(u128::from_le_bytes)
    }

    /// An unsigned LEB128 number.
    pub(super) fn varint(&mut self) -> Decoded<u64> {
        let bytes = self.0;
        let mut number = 0;
        for (index, &byte) in bytes.iter().take(10).enumerate() {
            if index == 9 && byte > 1 {
                break;
            }
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.0 = &bytes[index + 1..];
                return Ok(number);
            }
        }
        Err("a varint is truncated or exceeds 64 bits".into())
    }

    /// Bytes that follow their length as a varint.
    pub(super) fn prefixed(&mut self) -> Decoded<&'a [u8]> {
        let length = self.varint()?;
        self.take(length)
    }
}
