//! Reads the text files of users: UTF-8, or UTF-16 with a byte-order mark, as PowerShell and some editors save it.

use std::io::{self, BufRead, Cursor, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

const BUFFER_BYTES: usize = 64 << 10;

/// Converts a stream to UTF-8 without a byte-order mark. Invalid input fails with [`ErrorKind::InvalidData`], and is never replaced.
pub struct Text<R> {
    input: R,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
    decoded: Cursor<Vec<u8>>,
    line: usize,
}

impl<R: BufRead> Text<R> {
    /// Reads nothing yet.
    pub fn new(input: R) -> Self {
        Self {
            input,
            decoder: Some(UTF_8.new_decoder()),
            decoded: Cursor::default(),
            line: 1,
        }
    }
}

impl<R: BufRead> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let (input, decoded) = (self.input.fill_buf()?, self.decoded.get_mut());
            let is_last = input.is_empty();
            decoded.resize(BUFFER_BYTES, 0);
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(input, decoded, is_last);
            self.input.consume(read);
            decoded.truncate(written);
            self.line += decoded.iter().filter(|byte| **byte == b'\n').count();
            self.decoded.set_position(0);
            if let DecoderResult::Malformed(..) = result {
                let (line, encoding) = (self.line, decoder.encoding().name());
                let text = format!("line {line}: not valid {encoding}; save the file as UTF-8");
                return Err(io::Error::new(ErrorKind::InvalidData, text));
            }
            self.decoder.take_if(|_| is_last);
        }
        self.decoded.read(buffer)
    }
}

/// The whole text of a file.
///
/// # Errors
/// A message with the line that is not valid.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    io::read_to_string(Text::new(bytes)).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_encoding_gives_the_same_text_wherever_the_input_is_cut() {
        for text in [
            String::new(),
            "a\r\n\u{e9}\u{1f600}".repeat(9),
            "\u{20ac}".repeat(BUFFER_BYTES / 2),
        ] {
            let marked = format!("\u{feff}{text}");
            let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
            let saved: [Vec<u8>; 4] = [
                text.clone().into(),
                marked.clone().into(),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ];
            for bytes in saved {
                assert!(decode(&bytes).unwrap() == text);
                let pieces = io::BufReader::with_capacity(1 + bytes.len() / 200, &bytes[..]);
                assert!(io::read_to_string(Text::new(pieces)).unwrap() == text);
            }
        }
    }

    #[test]
    fn invalid_or_truncated_input_names_its_line_and_encoding() {
        let cases: [(&[u8], &str); 4] = [
            (b"a\ncaf\xe9\n", "line 2: not valid UTF-8"),
            (b"\xe2\x82", "line 1: not valid UTF-8"),
            (b"\xff\xfe\n\0\0\xd8a\0", "line 2: not valid UTF-16LE"),
            (b"\xfe\xff\0a\0", "line 1: not valid UTF-16BE"),
        ];
        for (bytes, expected) in cases {
            let error = decode(bytes).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
