//! Follows the requests of an HTTP/1 connection, to know where their request lines are and where they end.
//!
//! hyper validates the requests, and closes the connection after a malformed one. For anything unusual this stops following, so that it
//! never takes bytes of a body for a request line.

use memchr::{memchr, memchr2};

/// The beginning of a line that is kept; enough for the headers that frame a body.
const LINE_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// Between two requests.
    #[default]
    Idle,
    Method,
    /// The rest of the request line.
    Target,
    Headers,
    /// So many bytes are left.
    Body(u64),
    ChunkSize,
    /// So many bytes are left, including the line end.
    Chunk(u64),
    /// The empty line after the last chunk.
    LastLine,
    /// The rest of the connection is not followed.
    Lost,
}

fn is_refused(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`')
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Framing {
    state: State,
    line: Vec<u8>,
    length: u64,
    is_chunked: bool,
}

impl Framing {
    /// Whether all requests so far are complete.
    pub(super) fn is_between_requests(&self) -> bool {
        self.state == State::Idle
    }

    /// Follows the next bytes. Returns the positions of characters in request targets that hyper refuses and Go accepts.
    pub(super) fn scan(&mut self, bytes: &[u8]) -> Vec<usize> {
        let (mut refused, mut at) = (Vec::new(), 0);
        while let Some(&byte) = bytes.get(at) {
            let rest = &bytes[at..];
            let mut taken = 1;
            self.state = match (self.state, byte) {
                (State::Lost, _) => break,
                (State::Idle, b'\r' | b'\n') => State::Idle,
                (State::Method, b' ') => State::Target,
                (State::Idle | State::Method, _) => State::Method,
                (State::Target, _) => {
                    let end = memchr(b'\n', rest);
                    taken = end.map_or(rest.len(), |end| end + 1);
                    let line = &rest[..taken];
                    if (memchr2(b'"', b'`', line).or_else(|| memchr2(b'<', b'>', line))).is_some() {
                        refused.extend((at..at + taken).filter(|at| is_refused(bytes[*at])));
                    }
                    (self.length, self.is_chunked) = (0, false);
                    end.map_or(State::Target, |_| State::Headers)
                }
                (State::Body(left) | State::Chunk(left), _) => {
                    taken = rest.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                    match (self.state, left - taken as u64) {
                        (State::Body(_), 0) => State::Idle,
                        (State::Body(_), left) => State::Body(left),
                        (_, 0) => State::ChunkSize,
                        (_, left) => State::Chunk(left),
                    }
                }
                (State::Headers | State::ChunkSize | State::LastLine, _) => {
                    match memchr(b'\n', rest) {
                        Some(end) => {
                            taken = end + 1;
                            self.end_line(&rest[..end]).unwrap_or(State::Lost)
                        }
                        None => {
                            self.keep(rest);
                            break;
                        }
                    }
                }
            };
            at += taken;
        }
        refused
    }

    /// Stores a part of a line that continues in the next read.
    fn keep(&mut self, part: &[u8]) {
        let kept = part.len().min(LINE_BYTES_MAX - self.line.len());
        self.line.extend_from_slice(&part[..kept]);
    }

    /// The state after the line that ends with this part; none if the line is unusual.
    fn end_line(&mut self, part: &[u8]) -> Option<State> {
        if self.line.is_empty() {
            return self.after_line(part);
        }
        self.keep(part);
        let line = std::mem::take(&mut self.line);
        self.after_line(&line)
    }

    fn after_line(&mut self, raw: &[u8]) -> Option<State> {
        let is_whole = raw.len() < LINE_BYTES_MAX;
        let line = raw.strip_suffix(b"\r").unwrap_or(raw);
        let number = |text: &[u8], radix| {
            let text = str::from_utf8(text.trim_ascii())
                .ok()
                .filter(|_| is_whole)?;
            u64::from_str_radix(text, radix).ok()
        };
        let header = |name: &[u8]| {
            let (start, value) = line.split_at_checked(name.len())?;
            start.eq_ignore_ascii_case(name).then_some(value)
        };
        match self.state {
            State::ChunkSize => match number(line, 16)? {
                0 => Some(State::LastLine),
                size => size.checked_add(2).map(State::Chunk),
            },
            State::LastLine => (raw == b"\r").then_some(State::Idle),
            _ if line.is_empty() => Some(match (self.is_chunked, self.length) {
                (true, _) => State::ChunkSize,
                (false, 0) => State::Idle,
                (false, length) => State::Body(length),
            }),
            _ => {
                if let Some(value) = header(b"content-length:") {
                    self.length = number(value, 10)?;
                }
                // hyper refuses a request whose last encoding is not `chunked`.
                self.is_chunked |= header(b"transfer-encoding:").is_some();
                Some(State::Headers)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The positions that are found when the text arrives in pieces of this size, and whether the last request is complete.
    fn scan(text: &str, size: usize) -> (Vec<usize>, bool) {
        let (mut framing, mut found) = (Framing::default(), Vec::new());
        for (number, piece) in text.as_bytes().chunks(size).enumerate() {
            found.extend(framing.scan(piece).iter().map(|at| number * size + at));
        }
        (found, framing.is_between_requests())
    }

    #[test]
    fn only_request_targets_are_reported_wherever_the_pieces_end() {
        // Each `<` is in a request target, and each `>` is not.
        let text = "GET /?< HTTP/1.1\r\nA: >\r\n\r\n\r\n\
                    PUT /< HTTP/1.1\nContent-LENGTH:  10\n\n\r\nGET /> \n\
                    PUT /< HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n\
                    A\r\n0\r\n\r\nA />\n\r\n0\r\n\r\n\
                    GET /< HTTP/1.1\r\n\r\n";
        let expected: Vec<_> = text.match_indices('<').map(|(at, _)| at).collect();
        for size in 1..=text.len() {
            assert_eq!(scan(text, size), (expected.clone(), true), "{size}");
        }
    }

    #[test]
    fn unusual_framing_ends_the_scan() {
        let padded = format!("Content-Length: {:070}\r\n\r\n", 20);
        for rest in [
            &padded,
            "Content-Length: 20, 20\r\n\r\n",
            "Transfer-Encoding: chunked\r\n\r\n14;a=b\r\n",
            "Transfer-Encoding: chunked\r\n\r\n0\r\nTrailer: a\r\n\r\n",
        ] {
            let text = format!("PUT / HTTP/1.1\r\n{rest}GET /> HTTP/1.1\r\n\r\n");
            assert_eq!(scan(&text, 7), (Vec::new(), false), "{rest}");
        }
    }
}
