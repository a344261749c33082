//! A minimal blocking HTTP client for tests. Each request has its own connection.
//!
//! `tests/e2e/gateway/http.rs` has the client for tests that control the framing of a request or read a response in chunks.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use crate::process::PATIENCE;

/// A complete response.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
    /// The status line and the headers, in lower case.
    head: String,
}

impl Response {
    /// The value of a header. Both name and value are in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}

/// An HTTP/1.1 GET request, after which the server closes the connection.
#[must_use]
pub fn get_request(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
}

/// Gets a path from a loopback port by HTTP/1.1. Returns the response as it was sent: status line, headers and body.
///
/// # Errors
/// If the connection fails, or the response is not UTF-8.
pub fn get(port: u16, path: &str) -> io::Result<String> {
    get_over(connect(port)?, path)
}

/// Like [`get`], over a connection that the caller opened.
///
/// # Errors
/// If the connection fails, or the response is not UTF-8.
pub fn get_over(mut stream: impl Read + Write, path: &str) -> io::Result<String> {
    stream.write_all(get_request(path).as_bytes())?;
    io::read_to_string(stream)
}

/// The response to `GET /metrics` from the server at a URL.
///
/// # Panics
/// If the URL is not `http://127.0.0.1:PORT`, or the request fails.
#[must_use]
pub fn metrics(url: &str) -> String {
    let port = url.strip_prefix("http://127.0.0.1:");
    let port = port.and_then(|port| port.parse().ok());
    let response = get(port.expect("the URL names a loopback port"), "/metrics");
    response.unwrap_or_else(|error| panic!("GET {url}/metrics: {error}"))
}

/// Sends a request to a loopback port, without waiting for the response. Uses HTTP/1.0, so that the response is not chunked.
///
/// `request` is the method and the path. `headers` are one or more lines, joined by `\r\n`.
///
/// # Errors
/// If the connection fails.
pub fn send(port: u16, request: &str, headers: &str, body: &[u8]) -> io::Result<TcpStream> {
    let mut stream = connect(port)?;
    let length = body.len();
    let head = format!("{request} HTTP/1.0\r\n{headers}\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(&[head.as_bytes(), body].concat())?;
    Ok(stream)
}

/// Reads the response to [`send`]. Returns `None` if the connection fails, or closes before the headers are complete.
#[must_use]
pub fn receive(mut stream: TcpStream) -> Option<Response> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).ok()?;
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let body = bytes.split_off(end + 4);
    let head = String::from_utf8(bytes).ok()?.to_lowercase();
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(Response { status, body, head })
}
