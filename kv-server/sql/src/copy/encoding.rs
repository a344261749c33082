//! The encodings of the option `ENCODING`: UTF-8, and the two in which spreadsheets save Western text.

use flotilla_sql_types::{Error, Result, code, utf8};

use crate::ddl::options::simplified;

/// The characters of Windows-1252 from 0x80 to 0x9F; 0 where it has none.
const WINDOWS: [u16; 32] = [
    0x20AC, 0, 0x201A, 0x0192, 0x201E, 0x2026, 0x2020, 0x2021, 0x02C6, 0x2030, 0x0160, 0x2039,
    0x0152, 0, 0x017D, 0, 0, 0x2018, 0x2019, 0x201C, 0x201D, 0x2022, 0x2013, 0x2014, 0x02DC,
    0x2122, 0x0161, 0x203A, 0x0153, 0, 0x017E, 0x0178,
];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Encoding {
    Utf8,
    Latin1,
    Windows1252,
}

impl Encoding {
    pub(super) fn by_name(name: &str) -> Result<Self> {
        match &*simplified(name) {
            "utf8" | "unicode" | "sqlascii" => Ok(Self::Utf8),
            "latin1" | "iso88591" => Ok(Self::Latin1),
            "win1252" | "windows1252" => Ok(Self::Windows1252),
            _ => Err(Error::unsupported(format_args!("encoding \"{name}\""))
                .hint("COPY supports UTF8, LATIN1 and WIN1252.")),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Utf8 => "UTF8",
            Self::Latin1 => "LATIN1",
            Self::Windows1252 => "WIN1252",
        }
    }

    /// The character of a byte, in an encoding of single bytes.
    fn character(self, byte: u8) -> Option<char> {
        let point = match (self, byte) {
            (Self::Windows1252, 0x80..0xA0) => WINDOWS[usize::from(byte - 0x80)],
            _ => byte.into(),
        };
        char::from_u32(point.into()).filter(|_| point != 0)
    }

    fn untranslatable(self, bytes: &[u8], to: Self) -> Error {
        let bytes: Vec<_> = bytes.iter().map(|byte| format!("{byte:#04x}")).collect();
        let (bytes, from, to) = (bytes.join(" "), self.name(), to.name());
        let text = format!(
            "character with byte sequence {bytes} in encoding \"{from}\" has no equivalent in encoding \"{to}\""
        );
        Error::new(code::UNTRANSLATABLE_CHARACTER, text)
    }

    /// Appends bytes of this encoding to a text.
    pub(super) fn decode(self, bytes: &[u8], text: &mut String) -> Result<()> {
        if self == Self::Utf8 {
            text.push_str(utf8(bytes)?);
            return Ok(());
        }
        for &byte in bytes {
            let character = self.character(byte);
            text.push(character.ok_or_else(|| self.untranslatable(&[byte], Self::Utf8))?);
        }
        Ok(())
    }

    /// Converts UTF-8 to this encoding.
    pub(super) fn encode(self, bytes: &mut Vec<u8>) -> Result<()> {
        if self == Self::Utf8 || bytes.is_ascii() {
            return Ok(());
        }
        let byte_of = |character: char| {
            let mut candidates = u8::try_from(character).into_iter().chain(0x80..0xA0);
            let byte = candidates.find(|byte| self.character(*byte) == Some(character));
            byte.ok_or_else(|| Self::Utf8.untranslatable(character.to_string().as_bytes(), self))
        };
        *bytes = utf8(bytes)?.chars().map(byte_of).collect::<Result<_>>()?;
        Ok(())
    }
}
