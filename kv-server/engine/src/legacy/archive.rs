//! The container format of version files and tables: named sections, a table of contents and a footer.
//!
//! ```text
//! contents  "TOC!"  count u32  count * (offset u64, length u64, name length u16, name)
//! footer    "SFA!" 01 00  XXH3-128 of the contents  their offset u64  their length u64
//! ```

use std::ops::Range;

use super::input::{Cursor, Decoded};

pub(super) const FOOTER_BYTES: u64 = 38;

/// The location of the table of contents, which lies within the file.
pub(super) struct Footer {
    pub(super) checksum: u128,
    pub(super) contents: Range<u64>,
}

impl Footer {
    /// Decodes the footer that starts at `offset` of its file.
    pub(super) fn decode(bytes: &[u8], offset: u64) -> Decoded<Self> {
        let mut input = Cursor::new(bytes);
        input.constant("the footer's magic", b"SFA!\x01\x00")?;
        let (checksum, start, length) = (input.u128()?, input.u64()?, input.u64()?);
        if start.checked_add(length) != Some(offset) {
            return Err(format!(
                "the table of contents ({length} bytes at offset {start}) does not end at the footer"
            ));
        }
        let contents = start..offset;
        Ok(Self { checksum, contents })
    }

    /// Looks up a section in the table of contents. The range lies within the file.
    pub(super) fn section(&self, contents: &[u8], name: &str) -> Decoded<Range<u64>> {
        let mut input = Cursor::new(contents);
        input.constant("the magic of the table of contents", b"TOC!")?;
        for _ in 0..input.u32()? {
            let (start, length, name_length) = (input.u64()?, input.u64()?, input.u16()?);
            if input.take(u64::from(name_length))? == name.as_bytes() {
                return match start.checked_add(length) {
                    Some(end) if end <= self.contents.start => Ok(start..end),
                    _ => Err(format!(
                        "section {name} ({length} bytes at offset {start}) is out of bounds"
                    )),
                };
            }
        }
        Err(format!("section {name} is missing"))
    }
}
