//! HTTP/1.1 as Consul's clients speak it, without what a load generator does not need: a request comes written out, and of an answer's
//! headers two are looked at.
//!
//! A connection has one request at a time; whoever comes meanwhile waits. One that broke, or whose answer nobody waited for, is made anew
//! by the next request.

use std::fmt::{Display, Write};
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::Uri;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::client::{CONNECT_TIMEOUT, RECONNECT_PAUSE, unreachable};
use flotilla_cli_common::failure::Failure;

/// More than the headers and a short value take.
const FIRST_BYTES: usize = 4 << 10;
/// The end of the headers.
const END: &[u8] = b"\r\n\r\n";

/// Writes out a request. The path has to be escaped already.
pub(super) fn request(method: &str, path: impl Display, body: &[u8]) -> Bytes {
    let mut text = BytesMut::with_capacity(160 + body.len());
    let length = body.len();
    // Also on a loopback address the server is known by that name.
    let written = write!(
        text,
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n"
    );
    written.expect("memory does not fail");
    text.extend_from_slice(body);
    text.freeze()
}

/// Writes out a request without a body.
pub(super) fn get(path: impl Display) -> Bytes {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").into()
}

/// The same for a client that takes compressed answers.
pub(super) fn get_compressed(path: impl Display) -> Bytes {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\r\n").into()
}

/// An answer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Page {
    /// 404 is an answer as well: there is no such key.
    pub(super) is_missing: bool,
    /// `X-Consul-Index`; 0 without.
    pub(super) index: u64,
    /// Empty unless it was to be kept.
    pub(super) body: Bytes,
    /// As it was sent, headers included.
    pub(super) bytes: usize,
}

/// A connection; clones share it.
#[derive(Clone)]
pub(super) struct Connection(Arc<Inner>);

struct Inner {
    /// Host and port.
    address: String,
    wire: Mutex<Option<Wire>>,
}

struct Wire {
    socket: TcpStream,
    read: BytesMut,
}

/// The host and the port of a URL.
pub(super) fn address(url: &str) -> Result<String, Failure> {
    let wrong = |why: &dyn Display| Failure::Usage(format!("endpoint {url:?}: {why}"));
    let uri: Uri = url.parse().map_err(|error| wrong(&error))?;
    if uri.scheme_str() != Some("http") {
        return Err(wrong(&"the benchmark supports Consul's API over http only"));
    }
    let host = uri.host().ok_or_else(|| wrong(&"it has no host"))?;
    Ok(format!("{host}:{}", uri.port_u16().unwrap_or(80)))
}

impl Connection {
    /// Connects to a URL.
    pub(super) async fn open(url: &str) -> Result<Self, Failure> {
        let address = address(url)?;
        let wire = Wire::open(&address).await;
        let wire = wire.map_err(|error| unreachable(url, &error.to_string()))?;
        let wire = Mutex::new(Some(wire));
        Ok(Self(Arc::new(Inner { address, wire })))
    }

    /// Asks, and reads the answer to its end. Its body is kept where somebody needs it.
    pub(super) async fn ask(&self, request: &[u8], keeps: bool) -> Result<Page, Status> {
        let gone = |error: io::Error| Status::unavailable(error.to_string());
        let mut place = self.0.wire.lock().await;
        let mut wire = match place.take() {
            Some(wire) => wire,
            None => match Wire::open(&self.0.address).await {
                Ok(wire) => wire,
                Err(error) => {
                    sleep(RECONNECT_PAUSE).await;
                    return Err(gone(error));
                }
            },
        };
        let (code, page) = wire.exchange(request, keeps).await.map_err(gone)?;
        *place = Some(wire);
        match code {
            200..300 | 404 => Ok(page),
            _ => {
                let text = String::from_utf8_lossy(&page.body);
                // As for a server that is away: Consul's clients try again.
                Err(Status::unavailable(format!("HTTP {code}: {text}")))
            }
        }
    }
}

impl Wire {
    async fn open(address: &str) -> io::Result<Self> {
        let late = |_| Err(io::ErrorKind::TimedOut.into());
        let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let socket = socket.unwrap_or_else(late)?;
        socket.set_nodelay(true)?;
        let read = BytesMut::with_capacity(FIRST_BYTES);
        Ok(Self { socket, read })
    }

    async fn exchange(&mut self, request: &[u8], keeps: bool) -> io::Result<(u16, Page)> {
        self.socket.write_all(request).await?;
        let end = loop {
            if let Some(at) = self.read.windows(END.len()).position(|four| four == END) {
                break at + END.len();
            }
            self.read_more().await?;
        };
        let head = Head::read(&self.read[..end])?;
        let keeps = keeps || !(200..300).contains(&head.status);
        let (body, bytes) = match head.length {
            Some(length) => {
                let bytes = end + length;
                self.read_to(bytes).await?;
                let body = if keeps { &self.read[end..bytes] } else { &[] };
                (Bytes::copy_from_slice(body), bytes)
            }
            None => self.read_chunks(end, keeps).await?,
        };
        self.read.clear();
        let page = Page {
            is_missing: head.status == 404,
            index: head.index,
            body,
            bytes,
        };
        Ok((head.status, page))
    }

    /// Reads a body whose length its server did not know before, from a place in the buffer on. Returns it, and where it ends.
    async fn read_chunks(&mut self, mut at: usize, keeps: bool) -> io::Result<(Bytes, usize)> {
        let wrong = || {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "a chunk of the response has no valid length",
            )
        };
        let mut body = BytesMut::new();
        loop {
            let line = loop {
                let line = self.read[at..].windows(2).position(|two| two == b"\r\n");
                match line {
                    Some(length) => break &self.read[at..at + length],
                    None => self.read_more().await?,
                }
            };
            let first = at + line.len() + 2;
            let length = std::str::from_utf8(line).ok();
            let length = length.and_then(|text| usize::from_str_radix(text, 16).ok());
            let end = first + length.ok_or_else(wrong)?;
            at = end + 2;
            self.read_to(at).await?;
            if end == first {
                return Ok((body.freeze(), at));
            }
            if keeps {
                body.extend_from_slice(&self.read[first..end]);
            }
        }
    }

    async fn read_to(&mut self, end: usize) -> io::Result<()> {
        self.read.reserve(end.saturating_sub(self.read.len()));
        while self.read.len() < end {
            self.read_more().await?;
        }
        Ok(())
    }

    async fn read_more(&mut self) -> io::Result<()> {
        match self.socket.read_buf(&mut self.read).await? {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the server closed the connection",
            )),
            _ => Ok(()),
        }
    }
}

/// What the headers of an answer say.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    status: u16,
    /// Of the body; none if it comes in chunks.
    length: Option<usize>,
    index: u64,
}

impl Head {
    fn read(head: &[u8]) -> io::Result<Self> {
        let wrong = |text: &str| io::Error::new(io::ErrorKind::InvalidData, text.to_owned());
        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.trim().parse::<u64>().ok();
        let status = head.get(9..12).and_then(number);
        let status = status.and_then(|status| u16::try_from(status).ok());
        let (mut length, mut index, mut is_chunked) = (None, 0, false);
        for line in head.split(|byte| *byte == b'\n').skip(1) {
            let Some(colon) = line.iter().position(|byte| *byte == b':') else {
                continue;
            };
            let (name, value) = (&line[..colon], &line[colon + 1..]);
            if name.eq_ignore_ascii_case(b"content-length") {
                length = number(value);
            } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
                is_chunked = value.trim_ascii() == b"chunked";
            } else if name.eq_ignore_ascii_case(b"x-consul-index") {
                index = number(value).unwrap_or(0);
            }
        }
        if length.is_none() && !is_chunked {
            return Err(wrong("the response does not specify its length"));
        }
        let length = length.map(usize::try_from).transpose();
        Ok(Self {
            status: status.ok_or_else(|| wrong("the response is not HTTP/1"))?,
            length: length.map_err(|_| wrong("the response is too long"))?,
            index,
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn head_gives_the_status_the_length_and_the_index() {
        let head =
            b"HTTP/1.1 404 Not Found\r\nX-Consul-Index: 17\r\nA: b:c\r\ncontent-length: 5\r\n\r\n";
        let (status, length, index) = (404, Some(5), 17);
        let expected = Head {
            status,
            length,
            index,
        };
        assert_eq!(Head::read(head).unwrap(), expected);
        let chunked = Head::read(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n");
        assert_eq!(chunked.unwrap().length, None);
        assert!(Head::read(b"HTTP/1.1 200 OK\r\n\r\n").is_err());
        assert!(Head::read(b"SSH-2.0\r\nContent-Length: 0\r\n\r\n").is_err());
    }

    #[test]
    fn address_is_of_plain_http() {
        assert_eq!(address("http://localhost:8500").unwrap(), "localhost:8500");
        assert_eq!(address("http://[::1]/").unwrap(), "[::1]:80");
        assert!(address("https://localhost:8501").is_err() && address("localhost").is_err());
    }

    #[tokio::test]
    async fn answers_come_in_pieces_and_a_broken_connection_is_made_anew() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let serving = tokio::spawn(async move {
            let known = ["HTTP/1.1 200 OK\r\nContent-Le", "ngth: 4\r\n\r\nab", "cd"];
            let chunked = [
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
                "3\r\nabc\r\n1",
                "\r\nd\r\n0\r\n\r\n",
            ];
            for answers in [&[known, known][..], &[chunked]] {
                let (mut socket, _) = listener.accept().await.unwrap();
                socket.set_nodelay(true).unwrap();
                for pieces in answers {
                    let mut request = [0; 20];
                    socket.read_exact(&mut request).await.unwrap();
                    for piece in pieces {
                        socket.write_all(piece.as_bytes()).await.unwrap();
                        tokio::task::yield_now().await;
                    }
                }
            }
        });
        let connection = Connection::open(&url).await.unwrap();
        let request = [b'a'; 20];
        let page = connection.ask(&request, true).await.unwrap();
        assert_eq!((&page.body[..], page.bytes), (&b"abcd"[..], 42));
        let page = connection.ask(&request, false).await.unwrap();
        assert_eq!((page.body.len(), page.bytes), (0, 42));
        let error = connection.ask(&request, true).await.unwrap_err();
        assert_eq!(error.code(), tonic::Code::Unavailable);
        assert_eq!(connection.ask(&request, true).await.unwrap().body, "abcd");
        serving.await.unwrap();
    }
}
