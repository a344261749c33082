//! A client of PostgreSQL's protocol: endpoints, TLS, the login, messages and cancel requests. It never repeats a statement.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_cli_common::connect::Connector;
use flotilla_cli_common::endpoints::nobody_answers;
use flotilla_postgres::ScramClient;
use multiraft::sockets::file_of;
use multiraft::tls::{self, is_protected};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use crate::failure::{Failure, chain};

const PROTOCOL_VERSION: u32 = 3 << 16;
const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
/// PostgreSQL's limit for a message.
pub(super) const MESSAGE_BYTES_MAX: usize = 1 << 30;
const READ_BYTES: usize = 64 << 10;
const NOT_SQL: &str = "this address does not serve SQL; specify a client URL of the default keyspace, or one of --listen-sql-urls";
const NOT_FLOTILLA: &str = "PGHOST or PGPORT names this server, which is not Flotilla; name the server with --endpoints or -h";

type Stream = Box<dyn tls::Connection>;

/// Where and as whom to connect.
pub struct Target {
    /// The endpoints, TLS and password.
    pub connector: Connector,
    /// The name of the user.
    pub user: String,
    /// The name of the database.
    pub database: String,
    /// Refuses PostgreSQL itself. Set if only libpq's variables name the server: in `pg_dump | flotilla sql` they name the source.
    pub must_be_flotilla: bool,
}

/// A session on one member.
pub struct Connection {
    pub(super) url: String,
    reader: ReadHalf<Stream>,
    writer: WriteHalf<Stream>,
    input: BytesMut,
    output: BytesMut,
    /// Some of the messages of [`Self::send`] have not left yet.
    pub(super) is_sending: bool,
    cancel_key: Bytes,
    /// `I` outside a transaction block, `T` inside one, and `E` inside a failed one.
    pub(super) status: u8,
}

/// The fields of an error or a notice, by their type byte.
pub(super) struct Report(BTreeMap<u8, String>);

impl Report {
    pub(super) fn parse(body: &[u8]) -> Self {
        let fields = body
            .split(|byte| *byte == 0)
            .filter_map(<[u8]>::split_first);
        Self(
            fields
                .map(|(kind, text)| (*kind, String::from_utf8_lossy(text).into_owned()))
                .collect(),
        )
    }

    /// Empty if the field is missing.
    pub(super) fn field(&self, kind: u8) -> &str {
        self.0.get(&kind).map_or("", String::as_str)
    }

    /// The lines after the message, each with a line break in front.
    pub(super) fn details(&self) -> String {
        let labels = [(b'D', "DETAIL"), (b'H', "HINT"), (b'W', "CONTEXT")].iter();
        labels
            .filter_map(|(kind, label)| Some(format!("\n{label}: {}", self.0.get(kind)?)))
            .collect()
    }

    pub(super) fn message(&self) -> String {
        format!("{} (SQLSTATE {})", self.field(b'M'), self.field(b'C'))
    }
}

pub(super) fn malformed() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the server sent a malformed message",
    )
}

/// Takes a string and its final zero from the start of `body`.
pub(super) fn take_text(body: &mut Bytes) -> io::Result<String> {
    let length = body
        .iter()
        .position(|byte| *byte == 0)
        .ok_or_else(malformed)?;
    Ok(String::from_utf8_lossy(&body.split_to(length + 1)[..length]).into_owned())
}

pub(super) fn take(body: &mut Bytes, length: usize) -> io::Result<Bytes> {
    (length <= body.len())
        .then(|| body.split_to(length))
        .ok_or_else(malformed)
}

/// The values of a DataRow message.
pub(super) fn values(mut body: Bytes) -> io::Result<Vec<Option<String>>> {
    let count = take(&mut body, 2)?.get_u16();
    let values = (0..count).map(|_| match usize::try_from(take(&mut body, 4)?.get_i32()) {
        Ok(length) => Ok(Some(
            String::from_utf8_lossy(&take(&mut body, length)?).into_owned(),
        )),
        Err(_) => Ok(None),
    });
    values.collect()
}

/// A message without a type byte, as the first of a connection is.
fn first_message(code: u32, body: &[u8]) -> Vec<u8> {
    [
        &(body.len() as u32 + 8).to_be_bytes(),
        &code.to_be_bytes(),
        body,
    ]
    .concat()
}

/// Whether a ParameterStatus message has the version of another server than Flotilla.
fn names_another_server(body: &[u8]) -> bool {
    body.starts_with(b"server_version\0") && !String::from_utf8_lossy(body).contains("Flotilla")
}

/// Why an endpoint gave no session.
enum Refusal {
    /// Another member may accept.
    Unavailable(io::Error),
    /// All members would say the same.
    Final(String),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Unavailable(error)
    }
}

impl Target {
    /// Logs in at the first endpoint that is available.
    pub async fn connect(&self) -> Result<Connection, Failure> {
        let (limit, mut errors) = (self.connector.timeout, Vec::new());
        for url in &self.connector.urls {
            match timeout(limit, self.log_in(url)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(Refusal::Final(text))) => return Err(Failure::failed(url, text)),
                Ok(Err(Refusal::Unavailable(error))) => {
                    errors.push(format!("{url}: {}", chain(&error)))
                }
                Err(_) => errors.push(format!("{url}: no answer in {} s", limit.as_secs())),
            }
        }
        Err(nobody_answers(&errors))
    }

    /// Requests that the statement of `connection` be canceled. The server closes the second connection once it has acted.
    pub(super) async fn cancel(&self, connection: &Connection) -> io::Result<()> {
        let request = async {
            let (mut stream, _) = self.open(&connection.url).await?;
            stream
                .write_all(&first_message(CANCEL_REQUEST, &connection.cancel_key))
                .await?;
            stream.flush().await?;
            // A TLS server may close without a final alert, which reads as an error.
            let _ = stream.read_u8().await;
            Ok(())
        };
        timeout(self.connector.timeout, request).await?
    }

    /// Opens a stream, and says whether it is hidden from the network.
    async fn open(&self, url: &str) -> io::Result<(Stream, bool)> {
        let (mut socket, host, is_local) = match file_of(url) {
            Some(path) => {
                let socket = OwnedFd::from(UnixStream::connect(path).await?.into_std()?);
                (
                    TcpStream::from_std(socket.into())?,
                    "localhost".to_owned(),
                    true,
                )
            }
            None => {
                let uri: http::Uri = url.parse().map_err(io::Error::other)?;
                let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
                let port = uri
                    .port_u16()
                    .unwrap_or(if is_protected(url) { 443 } else { 80 });
                let socket = TcpStream::connect((host, port)).await?;
                socket.set_nodelay(true)?;
                let is_local = socket.peer_addr()?.ip().to_canonical().is_loopback();
                (socket, host.to_owned(), is_local)
            }
        };
        let Some(tls) = self.connector.tls.as_ref().filter(|_| is_protected(url)) else {
            return Ok((Box::new(socket), is_local));
        };
        socket.write_all(&first_message(SSL_REQUEST, &[])).await?;
        match socket.read_u8().await {
            Ok(b'S') => Ok((tls.protect(&host, socket, &[]).await?, true)),
            Ok(b'N') => Err(io::Error::other(
                "this address does not use TLS; use http://",
            )),
            _ => Err(io::Error::other(NOT_SQL)),
        }
    }

    async fn log_in(&self, url: &str) -> Result<Connection, Refusal> {
        let (stream, is_private) = self.open(url).await?;
        let (reader, writer) = tokio::io::split(stream);
        let Self { user, database, .. } = self;
        let parameters = format!(
            "user\0{user}\0database\0{database}\0client_encoding\0UTF8\0application_name\0flotilla sql\0\0"
        );
        let mut connection = Connection {
            url: url.to_owned(),
            reader,
            writer,
            input: BytesMut::new(),
            output: first_message(PROTOCOL_VERSION, parameters.as_bytes())[..].into(),
            is_sending: true,
            cancel_key: Bytes::new(),
            status: b'I',
        };
        self.authenticate(&mut connection, is_private).await?;
        loop {
            match connection.next_of_login().await? {
                (b'K', key) => connection.cancel_key = key,
                (b'S', body) if self.must_be_flotilla && names_another_server(&body) => {
                    return Err(Refusal::Final(NOT_FLOTILLA.to_owned()));
                }
                (b'Z', _) => return Ok(connection),
                _ => {}
            }
        }
    }

    async fn authenticate(
        &self,
        connection: &mut Connection,
        is_private: bool,
    ) -> Result<(), Refusal> {
        let refuse = |text: &str| Refusal::Final(text.to_owned());
        let password = self.connector.user.as_ref().map(|user| user.password());
        let password =
            password.ok_or_else(|| refuse("the server requires a password; log in with --user"));
        let first = connection
            .authentication_step()
            .await
            .map_err(|refusal| match refusal {
                Refusal::Unavailable(error)
                    if error.kind() == io::ErrorKind::InvalidData
                        && !is_protected(&connection.url) =>
                {
                    io::Error::other(NOT_SQL).into()
                }
                other => other,
            })?;
        match first {
            (0, _) => return Ok(()),
            (3, _) if is_private => connection.send(b'p', format!("{}\0", password?).as_bytes()),
            (3, _) => {
                return Err(refuse(
                    "the server asks for the password in clear text; use https://",
                ));
            }
            (10, offered)
                if offered
                    .split('\0')
                    .any(|name| name == ScramClient::MECHANISM) =>
            {
                let (password, mut scram) = (password?, ScramClient::new(rand::random()));
                let first = scram.first();
                let length = (first.len() as u32).to_be_bytes();
                connection.send(
                    b'p',
                    &[
                        ScramClient::MECHANISM.as_bytes(),
                        &[0],
                        &length,
                        first.as_bytes(),
                    ]
                    .concat(),
                );
                let (11, challenge) = connection.authentication_step().await? else {
                    return Err(malformed().into());
                };
                connection.send(
                    b'p',
                    scram
                        .prove(password, &challenge)
                        .ok_or_else(malformed)?
                        .as_bytes(),
                );
                if !matches!(connection.authentication_step().await?, (12, last) if scram.is_verified(&last))
                {
                    return Err(refuse(
                        "the server did not prove that it knows the user's password",
                    ));
                }
            }
            _ => {
                return Err(refuse(
                    "the server asks for an authentication method other than SCRAM-SHA-256 or a password",
                ));
            }
        }
        match connection.authentication_step().await? {
            (0, _) => Ok(()),
            _ => Err(malformed().into()),
        }
    }
}

impl Connection {
    /// Queues a message, which [`Self::next`] sends.
    pub(super) fn send(&mut self, kind: u8, body: &[u8]) {
        self.output.put_u8(kind);
        self.output.put_u32(body.len() as u32 + 4);
        self.output.put_slice(body);
        self.is_sending = true;
    }

    /// The next message, or `None` once all queued messages have left. The future may be dropped.
    pub(super) async fn next(&mut self) -> io::Result<Option<(u8, Bytes)>> {
        loop {
            if let [kind, a, b, c, d, ..] = self.input[..] {
                let length = u32::from_be_bytes([a, b, c, d]) as usize;
                if !kind.is_ascii_alphanumeric() || !(4..MESSAGE_BYTES_MAX).contains(&length) {
                    return Err(malformed());
                }
                if self.input.len() > length {
                    return Ok(Some((
                        kind,
                        self.input.split_to(length + 1).freeze().slice(5..),
                    )));
                }
            }
            self.input.reserve(READ_BYTES);
            let sending = async {
                self.writer.write_all_buf(&mut self.output).await?;
                self.writer.flush().await
            };
            tokio::select! {
                biased;
                read = self.reader.read_buf(&mut self.input) => if read? == 0 {
                    return Err(io::Error::other("the server closed the connection"));
                },
                sent = sending, if self.is_sending => {
                    self.is_sending = false;
                    return sent.map(|()| None);
                }
            }
        }
    }

    /// Runs one statement. Returns its rows as `psql -At` prints them, or its command tag if it has none.
    pub async fn query(&mut self, statement: &str) -> io::Result<Vec<String>> {
        self.send(b'Q', format!("{statement}\0").as_bytes());
        let (mut lines, mut error) = (Vec::new(), None);
        loop {
            match self.next().await? {
                Some((b'D', body)) => {
                    let values = values(body)?.into_iter().map(Option::unwrap_or_default);
                    lines.push(Vec::from_iter(values).join("|"));
                }
                Some((b'C', mut body)) if lines.is_empty() => lines.push(take_text(&mut body)?),
                Some((b'E', body)) => {
                    error = Some(io::Error::other(Report::parse(&body).message()))
                }
                Some((b'Z', _)) => return error.map_or(Ok(lines), Err),
                _ => {}
            }
        }
    }

    /// The next message that is not an error.
    async fn next_of_login(&mut self) -> Result<(u8, Bytes), Refusal> {
        let report = loop {
            match self.next().await? {
                Some((b'E', body)) => break Report::parse(&body),
                Some(message) => return Ok(message),
                None => {}
            }
        };
        Err(match report.field(b'C').get(..2) {
            // No connection, no resources, or a server that stops or has no leader.
            Some("08" | "53" | "57") => io::Error::other(report.message()).into(),
            // The server's hint is for libpq.
            _ if report.field(b'H').contains("sslmode") => {
                Refusal::Final(report.message() + "; use https://")
            }
            _ => Refusal::Final(report.message() + &report.details()),
        })
    }

    async fn authentication_step(&mut self) -> Result<(u32, String), Refusal> {
        match self.next_of_login().await? {
            (b'R', mut body) if body.len() >= 4 => {
                Ok((body.get_u32(), String::from_utf8_lossy(&body).into_owned()))
            }
            _ => Err(malformed().into()),
        }
    }

    /// Ends the session. If this fails, closing the socket has the same effect.
    pub(super) async fn close(mut self) {
        self.send(b'X', &[]);
        let _ = self.next().await;
    }
}
