//! A small client of PostgreSQL's protocol that shows every message.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use flotilla_tests::process::PATIENCE;

pub(crate) const SSL_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";

/// A message of the server: its type and its body.
pub(crate) type Message = (u8, Vec<u8>);

pub(crate) fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

pub(crate) fn startup(user: &str, database: &str) -> Vec<u8> {
    frame(
        0,
        format!("\0\x03\0\0user\0{user}\0database\0{database}\0\0").as_bytes(),
    )
    .split_off(1)
}

pub(crate) fn query(text: &str) -> Vec<u8> {
    frame(b'Q', format!("{text}\0").as_bytes())
}

pub(crate) fn parse(text: &str) -> Vec<u8> {
    frame(b'P', format!("\0{text}\0\0\0").as_bytes())
}

/// Binds the unnamed statement, with one format for all parameters and results.
pub(crate) fn bind(is_binary: bool, parameters: &[&[u8]]) -> Vec<u8> {
    let formats = [0, 1, 0, u8::from(is_binary)];
    let mut body = [
        &[0, 0][..],
        &formats,
        &(parameters.len() as u16).to_be_bytes(),
    ]
    .concat();
    for parameter in parameters {
        body.extend((parameter.len() as u32).to_be_bytes());
        body.extend(*parameter);
    }
    body.extend(formats);
    frame(b'B', &body)
}

pub(crate) fn execute(rows_max: u8) -> Vec<u8> {
    frame(b'E', &[0, 0, 0, 0, rows_max])
}

pub(crate) fn sync() -> Vec<u8> {
    frame(b'S', &[])
}

/// The messages up to ReadyForQuery, or up to the end of the connection.
#[derive(Debug)]
pub(crate) struct Response(pub(crate) Vec<Message>);

impl Response {
    /// The types of the messages.
    pub(crate) fn kinds(&self) -> String {
        self.0.iter().map(|(kind, _)| char::from(*kind)).collect()
    }

    pub(crate) fn body(&self, kind: u8) -> &[u8] {
        let found = self.0.iter().find(|message| message.0 == kind);
        &found
            .unwrap_or_else(|| {
                panic!(
                    "no {} in {}: {:?}",
                    char::from(kind),
                    self.kinds(),
                    self.field(b'M')
                )
            })
            .1
    }

    /// A field of the error.
    pub(crate) fn field(&self, name: u8) -> Option<&str> {
        let (_, body) = self.0.iter().find(|(kind, _)| *kind == b'E')?;
        let field = body
            .split(|byte| *byte == 0)
            .find_map(|field| field.strip_prefix(&[name]))?;
        Some(str::from_utf8(field).unwrap())
    }

    pub(crate) fn code(&self) -> Option<&str> {
        self.field(b'C')
    }

    /// The value of a row with one column.
    pub(crate) fn value(&self) -> &[u8] {
        &self.body(b'D')[6..]
    }
}

pub(crate) struct Client {
    socket: TcpStream,
    key: Vec<u8>,
}

impl Client {
    pub(crate) fn open(port: u16) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.set_nodelay(true).unwrap();
        Self {
            socket,
            key: Vec::new(),
        }
    }

    /// A session in the default database, without authentication.
    #[track_caller]
    pub(crate) fn connect(port: u16) -> Self {
        let mut client = Self::open(port);
        client.key = client
            .ask(&startup("postgres", "postgres"))
            .body(b'K')
            .to_vec();
        client
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).unwrap();
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        let mut byte = [0];
        match self.socket.read(&mut byte) {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => None,
            read => (read.unwrap() == 1).then_some(byte[0]),
        }
    }

    /// `None` at the end of the connection.
    pub(crate) fn message(&mut self) -> Option<Message> {
        let (kind, mut length) = (self.byte()?, [0; 4]);
        self.socket.read_exact(&mut length).unwrap();
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        self.socket.read_exact(&mut body).unwrap();
        Some((kind, body))
    }

    pub(crate) fn response(&mut self) -> Response {
        let mut messages: Vec<Message> = Vec::new();
        while messages.last().is_none_or(|(kind, _)| *kind != b'Z')
            && let Some(message) = self.message()
        {
            messages.push(message);
        }
        Response(messages)
    }

    pub(crate) fn ask(&mut self, bytes: &[u8]) -> Response {
        self.send(bytes);
        self.response()
    }

    /// Runs statements that must succeed.
    #[track_caller]
    pub(crate) fn run(&mut self, text: &str) -> Response {
        let response = self.ask(&query(text));
        assert_eq!(response.field(b'M'), None, "{text}");
        assert!(
            response.kinds().ends_with('Z'),
            "{text}: the connection ended"
        );
        response
    }

    #[track_caller]
    pub(crate) fn value(&mut self, text: &str) -> String {
        String::from_utf8(self.run(text).value().to_vec()).unwrap()
    }

    /// Ends the input, and waits until the server has closed the connection.
    pub(crate) fn hang_up(mut self) {
        self.socket.shutdown(Shutdown::Write).unwrap();
        while self.byte().is_some() {}
    }

    /// Sends a cancel request to `port`, and waits until the server closes that connection.
    pub(crate) fn request_cancel(&self, port: u16) {
        let request = [b"\0\0\0\x10\x04\xd2\x16\x2e", &self.key[..]].concat();
        assert_eq!(Self::open(port).ask(&request).kinds(), "");
    }

    /// Sends cancel requests to `port` until the running statement responds: one that arrives before the statement has no effect.
    pub(crate) fn cancel_through(&mut self, port: u16) -> Response {
        self.socket.set_read_timeout(Some(PATIENCE / 300)).unwrap();
        let has_responded = (0..300).any(|_| {
            self.request_cancel(port);
            self.socket.peek(&mut [0]).is_ok()
        });
        assert!(has_responded, "the statement was not cancelled");
        self.socket.set_read_timeout(Some(PATIENCE)).unwrap();
        self.response()
    }
}
