//! Decodes the messages of clients: "Message Formats" in PostgreSQL's manual, protocol 3.0. It does no IO, and the messages borrow
//! from their frames.

use flotilla_sql_types::{Error, Result, code, utf8};

/// The longest message before a client has logged in, as in PostgreSQL.
pub(crate) const STARTUP_BYTES_MAX: usize = 10_000;
/// The longest message afterwards. It has room for the largest commit in hexadecimal text.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The type byte and the length of a message.
pub(crate) const HEADER_BYTES: usize = 5;

const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSSENC_REQUEST: u32 = 80_877_104;

/// The first message of a connection, which has no type byte.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum First {
    Tls,
    Gss,
    /// The process id and the secret key, as one number.
    Cancel(u64),
    Startup {
        minor_version: u16,
        parameters: Vec<(String, String)>,
    },
}

/// A message of a client that has logged in.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    Query(&'a str),
    Parse {
        name: &'a str,
        text: &'a str,
        types: Vec<u32>,
    },
    Bind(Bind<'a>),
    Describe(Target, &'a str),
    Execute {
        portal: &'a str,
        /// 0 for all.
        rows_max: u32,
    },
    Close(Target, &'a str),
    Sync,
    Flush,
    Terminate,
    FunctionCall,
    /// CopyData, CopyDone or CopyFail.
    Copy,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Bind<'a> {
    pub(crate) portal: &'a str,
    pub(crate) statement: &'a str,
    pub(crate) parameter_formats: Formats<'a>,
    pub(crate) parameters: Vec<Option<&'a [u8]>>,
    pub(crate) result_formats: Formats<'a>,
}

/// Format codes: none for text throughout, one for all values, or one for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Formats<'a>(&'a [[u8; 2]]);

impl Formats<'_> {
    pub(crate) fn len(self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_binary(self, position: usize) -> bool {
        let position = if self.0.len() == 1 { 0 } else { position };
        self.0.get(position) == Some(&[0, 1])
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Statement,
    Portal,
}

pub(crate) fn violation(message: impl Into<String>) -> Error {
    Error::new(code::PROTOCOL_VIOLATION, message.into())
}

/// The size of the first message in `input`, once its length has arrived. An error is fatal: the next message cannot be found.
pub(crate) fn frame_bytes(input: &[u8], is_typed: bool, max: usize) -> Result<Option<usize>> {
    let start = usize::from(is_typed);
    let Some(length) = input.get(start..).and_then(<[u8]>::first_chunk) else {
        return Ok(None);
    };
    match u32::from_be_bytes(*length) as usize {
        ..4 => Err(violation("invalid message length")),
        length if length > max => Err(Error::new(
            code::PROGRAM_LIMIT_EXCEEDED,
            format!("the message has {length} bytes, but the limit is {max}"),
        )),
        length => Ok(Some(start + length)),
    }
}

/// Decodes a first message, given without its length.
pub(crate) fn first(body: &[u8]) -> Result<First> {
    let mut reader = Reader(body);
    let first = match reader.u32()? {
        SSL_REQUEST => First::Tls,
        GSSENC_REQUEST => First::Gss,
        CANCEL_REQUEST => First::Cancel(u64::from_be_bytes(reader.array()?)),
        version if version >> 16 == 3 => {
            let mut parameters = Vec::new();
            loop {
                match reader.text()? {
                    "" => break,
                    name => parameters.push((name.to_owned(), reader.text()?.to_owned())),
                }
            }
            First::Startup {
                minor_version: version as u16,
                parameters,
            }
        }
        version => {
            let (major, minor) = (version >> 16, version as u16);
            let text = format!(
                "unsupported frontend protocol {major}.{minor}: server supports 3.0 to 3.0"
            );
            return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text));
        }
    };
    reader.end()?;
    Ok(first)
}

/// Decodes a message. `None` is an unknown type, which is fatal; after an error the session continues.
pub(crate) fn message(kind: u8, body: &[u8]) -> Result<Option<Message<'_>>> {
    let mut reader = Reader(body);
    let message = match kind {
        b'Q' => Message::Query(reader.text()?),
        b'P' => Message::Parse {
            name: reader.text()?,
            text: reader.text()?,
            types: reader
                .list::<4>()?
                .iter()
                .copied()
                .map(u32::from_be_bytes)
                .collect(),
        },
        b'B' => Message::Bind(bind(&mut reader)?),
        b'D' => Message::Describe(reader.target()?, reader.text()?),
        b'E' => Message::Execute {
            portal: reader.text()?,
            rows_max: i32::from_be_bytes(reader.array()?).try_into().unwrap_or(0),
        },
        b'C' => Message::Close(reader.target()?, reader.text()?),
        b'S' => Message::Sync,
        b'H' => Message::Flush,
        b'X' => return Ok(Some(Message::Terminate)),
        b'F' => return Ok(Some(Message::FunctionCall)),
        b'd' | b'c' | b'f' => return Ok(Some(Message::Copy)),
        _ => return Ok(None),
    };
    reader.end()?;
    Ok(Some(message))
}

fn bind<'a>(reader: &mut Reader<'a>) -> Result<Bind<'a>> {
    let (portal, statement) = (reader.text()?, reader.text()?);
    let parameter_formats = reader.formats()?;
    let count = usize::from(u16::from_be_bytes(reader.array()?));
    if parameter_formats.len() > 1 && parameter_formats.len() != count {
        return Err(violation(format!(
            "bind message has {} parameter formats but {count} parameters",
            parameter_formats.len()
        )));
    }
    let mut parameters = Vec::with_capacity(count.min(reader.0.len() / 4));
    for _ in 0..count {
        parameters.push(reader.value()?);
    }
    Ok(Bind {
        portal,
        statement,
        parameter_formats,
        parameters,
        result_formats: reader.formats()?,
    })
}

/// Decodes a SASLInitialResponse to its mechanism and its data.
pub(crate) fn sasl_initial(body: &[u8]) -> Result<(&str, &[u8])> {
    let mut reader = Reader(body);
    let decoded = (reader.text()?, reader.value()?.unwrap_or_default());
    reader.end()?;
    Ok(decoded)
}

/// Decodes a message that consists of one string.
pub(crate) fn text(body: &[u8]) -> Result<&str> {
    let mut reader = Reader(body);
    let text = reader.text()?;
    reader.end()?;
    Ok(text)
}

/// The settings in the startup parameter `options`: `-c name=value` or `--name=value`, where a backslash escapes the next character.
pub(crate) fn options(text: &str) -> Result<Vec<(String, String)>> {
    let (mut words, mut word, mut chars) = (Vec::new(), String::new(), text.chars());
    while let Some(next) = chars.next() {
        match next {
            '\\' => word.extend(chars.next()),
            _ if next.is_ascii_whitespace() => words.push(std::mem::take(&mut word)),
            _ => word.push(next),
        }
    }
    words.push(word);
    let mut words = words.iter().filter(|word| !word.is_empty());
    let mut settings = Vec::new();
    while let Some(word) = words.next() {
        let setting = match word.as_str() {
            "-c" => words.next().map(String::as_str),
            _ => word.strip_prefix("--").or(word.strip_prefix("-c")),
        };
        let Some((name, value)) = setting.and_then(|setting| setting.split_once('=')) else {
            let text = format!("invalid command-line argument for server process: {word}");
            return Err(
                Error::new(code::SYNTAX_ERROR, text).hint("Write options as -c name=value.")
            );
        };
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

/// Passes arbitrary bytes through all decoders, for fuzzers.
pub fn fuzz(mut input: &[u8]) {
    let _ = (first(input), sasl_initial(input), text(input).map(options));
    while let Ok(Some(bytes)) = frame_bytes(input, true, MESSAGE_BYTES_MAX)
        && let Some((frame, rest)) = input.split_at_checked(bytes)
    {
        let _ = message(frame[0], &frame[HEADER_BYTES..]);
        input = rest;
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> Result<&'a [u8]> {
        let taken = self.0.split_off(..bytes);
        taken.ok_or_else(|| violation("insufficient data left in message"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.take(N)?.as_chunks().0[0])
    }

    fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    /// A count, and that many elements of `N` bytes.
    fn list<const N: usize>(&mut self) -> Result<&'a [[u8; N]]> {
        let count = usize::from(u16::from_be_bytes(self.array()?));
        Ok(self.take(count * N)?.as_chunks().0)
    }

    fn formats(&mut self) -> Result<Formats<'a>> {
        let codes = self.list()?;
        match codes.iter().find(|code| !matches!(code, [0, 0 | 1])) {
            Some(other) => Err(Error::new(
                code::INVALID_PARAMETER_VALUE,
                format!("unsupported format code: {}", i16::from_be_bytes(*other)),
            )),
            None => Ok(Formats(codes)),
        }
    }

    fn value(&mut self) -> Result<Option<&'a [u8]>> {
        match self.u32()? {
            u32::MAX => Ok(None),
            bytes => self.take(bytes as usize).map(Some),
        }
    }

    fn target(&mut self) -> Result<Target> {
        match self.array()? {
            [b'S'] => Ok(Target::Statement),
            [b'P'] => Ok(Target::Portal),
            [other] => Err(violation(format!("invalid message subtype {other}"))),
        }
    }

    fn text(&mut self) -> Result<&'a str> {
        let text = std::ffi::CStr::from_bytes_until_nul(self.0);
        let text = text.map_err(|_| violation("invalid string in message"))?;
        self.0 = &self.0[text.count_bytes() + 1..];
        utf8(text.to_bytes())
    }

    fn end(&self) -> Result<()> {
        match self.0 {
            [] => Ok(()),
            _ => Err(violation("invalid message format")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BIND: &[u8] = b"p\0s\0\0\x01\0\x01\0\x02\0\0\0\x01a\xff\xff\xff\xff\0\x02\0\0\0\x01";

    #[test]
    fn bind_is_decoded_and_each_truncation_is_refused() {
        let Some(Message::Bind(bind)) = message(b'B', BIND).unwrap() else {
            panic!("not a Bind");
        };
        assert_eq!((bind.portal, bind.statement), ("p", "s"));
        assert_eq!(bind.parameters, [Some(&b"a"[..]), None]);
        assert!(bind.parameter_formats.is_binary(1));
        assert_eq!(
            [0, 1].map(|at| bind.result_formats.is_binary(at)),
            [false, true]
        );
        for end in 0..BIND.len() {
            assert_eq!(message(b'B', &BIND[..end]).unwrap_err().code, "08P01");
        }
    }

    #[test]
    fn options_are_split_like_a_command_line() {
        let found = options(r" -c a=1  -cb=x\ y --lock-timeout=2=3").unwrap();
        let found: Vec<_> = found
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        assert_eq!(found, [("a", "1"), ("b", "x y"), ("lock_timeout", "2=3")]);
        for invalid in ["-c", "-c a", "a=1"] {
            assert_eq!(options(invalid).unwrap_err().code, "42601");
        }
    }

    #[test]
    fn damaged_messages_never_panic() {
        let valid: [&[u8]; 5] = [
            BIND,
            b"s\0select $1\0\0\x01\0\0\0\x17",
            b"Sname\0",
            b"\0\x03\0\0user\0a\0\0",
            b"\0\0\0\0\0",
        ];
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let mut random = move || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            (state >> 16) as usize
        };
        let (mut accepted, mut refused) = (0, 0);
        for _ in 0..50_000 {
            let mut body = valid[random() % valid.len()].to_vec();
            for _ in 0..random() % 3 {
                let at = random() % body.len();
                body[at] = [0, 1, 0xff, random() as u8][random() % 4];
            }
            let kind = b"QPBDECSHXFdp"[random() % 12];
            match message(kind, &body) {
                Ok(_) => accepted += 1,
                Err(_) => refused += 1,
            }
            let length = (body.len() + 4 - random() % 8 / 7) as u32;
            fuzz(&body);
            fuzz(&[&[kind][..], &length.to_be_bytes(), &body].concat());
        }
        assert!(accepted > 1_000 && refused > 1_000, "{accepted}, {refused}");
    }
}
