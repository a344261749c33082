//! Random ids in the form of UUIDs, for what clients have to name later.

use std::fmt::Write;

use crate::answer::Failure;

/// Draws a UUID of version 4.
///
/// # Errors
/// 500: the operating system has no random bytes.
pub(crate) fn draw() -> Result<String, Failure> {
    let mut bytes = [0; 16];
    let drawn = getrandom::fill(&mut bytes);
    drawn.map_err(|error| Failure::internal(format!("cannot generate a random id: {error}")))?;
    Ok(text(bytes))
}

/// Whether a text has the form of such an id.
pub(crate) fn is_one(text: &str) -> bool {
    let is_right = |(at, byte): (usize, u8)| match at {
        8 | 13 | 18 | 23 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    text.len() == 36 && text.bytes().enumerate().all(is_right)
}

/// Writes random bytes as a UUID of version 4.
pub(crate) fn text(mut bytes: [u8; 16]) -> String {
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let mut text = String::with_capacity(36);
    for (at, byte) in bytes.iter().enumerate() {
        if matches!(at, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        write!(text, "{byte:02x}").expect("a string takes all");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_written_as_a_uuid_of_version_4() {
        assert_eq!(text([0xff; 16]), "ffffffff-ffff-4fff-bfff-ffffffffffff");
        assert_eq!(text([0; 16]), "00000000-0000-4000-8000-000000000000");
        assert_ne!(draw().unwrap(), draw().unwrap());
        assert!(is_one(&draw().unwrap()) && is_one("FFFFFFFF-ffff-4fff-bfff-ffffffffffff"));
        assert!(!is_one("ffffffff") && !is_one(&"f".repeat(36)));
    }
}
