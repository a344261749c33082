//! Look-ups that show whether a certificate is for the address that its owner calls from.
//!
//! A host's addresses are asked of the system. A wildcard such as `*.example.org` cannot be looked up, so its domain is
//! compared with the names of the address. The system's own call gives one name, and an address often has several: in
//! Kubernetes one for each service. So this asks as Go does, and with it etcd: the hosts file first, then the name servers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use rustls::crypto::ring::default_provider;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::files::read;
use crate::resolver::Resolver;

/// How long one name server may take; the next one is asked then.
const PATIENCE: Duration = Duration::from_secs(2);
const SERVERS_MAX: usize = 3;
const ANSWER_BYTES_MAX: usize = 4_096;
/// The most labels of a name. One with more has pointers that go in circles.
const LABELS_MAX: usize = 127;
const DNS_PORT: u16 = 53;
const POINTER: u16 = 12;
/// In the third byte of an answer: it did not fit into the packet, and records are missing.
const IS_CUT: u8 = 2;

/// Looks up the hosts in callers' certificates.
static RESOLVER: Resolver = Resolver::system();

/// Whether a host has an address.
pub(super) async fn has(host: &str, address: IpAddr) -> bool {
    let found = RESOLVER.resolve(host, 0).await.unwrap_or_default();
    found
        .iter()
        .any(|found| found.ip().to_canonical() == address)
}

/// Where names are looked up.
#[derive(Clone, Debug)]
pub(super) struct Names {
    hosts: PathBuf,
    /// The file that names the servers.
    servers: PathBuf,
    port: u16,
}

impl Default for Names {
    fn default() -> Self {
        Self {
            hosts: "/etc/hosts".into(),
            servers: "/etc/resolv.conf".into(),
            port: DNS_PORT,
        }
    }
}

impl Names {
    #[cfg(test)]
    pub(super) fn of_files(hosts: PathBuf, servers: PathBuf, port: u16) -> Self {
        Self {
            hosts,
            servers,
            port,
        }
    }

    /// All names of an address, in small letters and without the dot at their end. Ends by itself after some seconds.
    ///
    /// # Errors
    /// Why the last name server gave no answer.
    pub(super) async fn of(&self, address: IpAddr) -> Result<Vec<String>, String> {
        let named = self.in_hosts(address);
        if !named.is_empty() {
            return Ok(named);
        }
        let mut failed = Ok(Vec::new());
        for server in self.servers() {
            let reason = match timeout(PATIENCE, ask(server, address)).await {
                Ok(Ok(names)) => return Ok(names),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no response in time".to_owned(),
            };
            failed = Err(format!("name server {}: {reason}", server.ip()));
        }
        failed
    }

    fn in_hosts(&self, address: IpAddr) -> Vec<String> {
        // Without the file there are no names in it.
        let text = read(&self.hosts).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).to_lowercase();
        let mut names = Vec::new();
        for line in text.lines() {
            let line = line.split('#').next().unwrap_or_default();
            let mut words = line.split_whitespace();
            if words.next().and_then(|word| word.parse().ok()) == Some(address) {
                names.extend(words.map(str::to_owned));
            }
        }
        names
    }

    fn servers(&self) -> Vec<SocketAddr> {
        let text = read(&self.servers).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let addresses = text.lines().filter_map(|line| {
            let mut words = line.split_whitespace();
            let is_server = words.next() == Some("nameserver");
            is_server.then(|| words.next()?.parse::<IpAddr>().ok())?
        });
        let servers = addresses.map(|address| SocketAddr::new(address, self.port));
        servers.take(SERVERS_MAX).collect()
    }
}

async fn ask(server: SocketAddr, address: IpAddr) -> io::Result<Vec<String>> {
    let mut id = [0; 2];
    let random = default_provider().secure_random;
    random
        .fill(&mut id)
        .map_err(|_| io::Error::other("cannot get random numbers"))?;
    let question = [&id[..], &question(address)].concat();
    let mut answer = ask_by_packet(server, &question).await?;
    if answer.get(2).is_some_and(|flags| flags & IS_CUT != 0) {
        answer = ask_by_stream(server, &question).await?;
    }
    names(&answer).ok_or_else(|| io::Error::other("malformed response"))
}

async fn ask_by_packet(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    // From here on only this server's answers arrive.
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut answer = [0; ANSWER_BYTES_MAX];
    loop {
        let length = socket.recv(&mut answer).await?;
        // Its number.
        if answer[..length].starts_with(&question[..2]) {
            return Ok(answer[..length].to_vec());
        }
    }
}

/// For an answer that is too long for a packet. Each message has its length before it (RFC 1035, section 4.2.2).
async fn ask_by_stream(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(question.len()).expect("a question is short");
    let question = [&length.to_be_bytes()[..], question].concat();
    stream.write_all(&question).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

/// A question for the names of an address, without its number (RFC 1035, section 4; RFC 3596, section 2.5).
fn question(address: IpAddr) -> Vec<u8> {
    let (labels, zone): (Vec<String>, _) = match address {
        IpAddr::V4(address) => {
            let bytes = address.octets().into_iter().rev();
            (bytes.map(|byte| byte.to_string()).collect(), "in-addr")
        }
        IpAddr::V6(address) => {
            let halves = |byte: u8| [byte & 15, byte >> 4];
            let halves = address.octets().into_iter().rev().flat_map(halves);
            (halves.map(|half| format!("{half:x}")).collect(), "ip6")
        }
    };
    // Recursion is desired; one question, and one record more that allows long answers.
    let mut message = vec![1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    let labels = labels.iter().map(String::as_str);
    for label in labels.chain([zone, "arpa"]) {
        message.push(u8::try_from(label.len()).expect("a label of an address is short"));
        message.extend(label.as_bytes());
    }
    message.extend([0, 0, POINTER as u8, 0, 1]);
    // Answers of up to 1,232 bytes fit into one packet everywhere (RFC 6891, section 6.1.2).
    message.extend([0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
    message
}

/// The names in an answer; none for one that cannot be read, or in which the server says that it failed.
fn names(message: &[u8]) -> Option<Vec<String>> {
    const NO_SUCH_NAME: u8 = 3;
    let number = |at: usize| {
        Some(u16::from_be_bytes([
            *message.get(at)?,
            *message.get(at + 1)?,
        ]))
    };
    let is_answer = message.get(2)? & 0x80 != 0;
    match message.get(3)? & 15 {
        0 if is_answer => {}
        NO_SUCH_NAME if is_answer => return Some(Vec::new()),
        _ => return None,
    }
    let (questions, answers) = (number(4)?, number(6)?);
    let mut at = 12;
    for _ in 0..questions {
        at = name(message, at)?.1 + 4;
    }
    let mut names = Vec::new();
    for _ in 0..answers {
        at = name(message, at)?.1;
        let (kind, length) = (number(at)?, number(at + 8)?);
        at += 10;
        if kind == POINTER {
            names.push(name(message, at)?.0);
        }
        at += usize::from(length);
    }
    Some(names)
}

/// A name in a message, and the offset behind it. A name may end with a pointer to the end of another one.
fn name(message: &[u8], mut at: usize) -> Option<(String, usize)> {
    let mut labels = Vec::new();
    let mut behind = None;
    for _ in 0..=2 * LABELS_MAX {
        let length = *message.get(at)?;
        at += 1;
        match length {
            0 => return Some((labels.join("."), behind.unwrap_or(at))),
            1..=63 => {
                let label = message.get(at..at + usize::from(length))?;
                labels.push(String::from_utf8_lossy(label).to_lowercase());
                at += usize::from(length);
            }
            192.. => {
                let low = *message.get(at)?;
                behind = behind.or(Some(at + 1));
                at = usize::from(u16::from_be_bytes([length & 63, low]));
            }
            _ => return None,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn address_with_several_names_has_them_all() {
        let dir = tempfile::tempdir().unwrap();
        let hosts = dir.path().join("hosts");
        let text = "# 10.0.0.1 no\n10.0.0.1\tOne.example.org  one # two\n::1 six\n10.0.0.1 three\n";
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port();
        let servers = dir.path().join("resolv.conf");
        // The first one does not answer.
        let _silent = UdpSocket::bind(("127.0.0.2", port)).await.unwrap();
        let named = "search example.org\nnameserver 127.0.0.2\nnameserver 127.0.0.1\n";
        #[expect(
            clippy::disallowed_methods,
            reason = "files of a test, which are no data of a store"
        )]
        let written = std::fs::write(&hosts, text).and_then(|()| std::fs::write(&servers, named));
        written.unwrap();
        let names = Names::of_files(hosts, servers, port);
        let of = |address: &str| {
            let (names, address) = (names.clone(), address.parse().unwrap());
            async move { names.of(address).await.unwrap() }
        };
        assert_eq!(of("10.0.0.1").await, ["one.example.org", "one", "three"]);
        assert_eq!(of("::1").await, ["six"]);

        let answering = async {
            let mut asked = [0; 512];
            let (length, from) = server.recv_from(&mut asked).await.unwrap();
            let asked = &asked[..length];
            let name = b"\x012\x010\x010\x0210\x07in-addr\x04arpa\0";
            assert_eq!(asked[12..12 + name.len()], name[..]);
            // Two answers, the second of which ends as the first does, and one of another kind between them.
            let question = &asked[12..12 + name.len() + 4];
            let mut answer =
                [&asked[..2], &[0x81, 0x80, 0, 1, 0, 3, 0, 0, 0, 0], question].concat();
            answer.extend([192, 12, 0, 12, 0, 1, 0, 0, 0, 9, 0, 15]);
            let suffix = u8::try_from(answer.len() + 2).unwrap();
            answer.extend(b"\x01A\x07Cluster\x03dns\0");
            answer.extend([192, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 1, 0]);
            answer.extend([192, 12, 0, 12, 0, 1, 0, 0, 0, 9, 0, 4, 1, b'b', 192, suffix]);
            // An answer with another number is passed over.
            server
                .send_to(&[&[!asked[0]], &answer[1..]].concat(), from)
                .await
                .unwrap();
            server.send_to(&answer, from).await.unwrap();
        };
        let (found, ()) = tokio::join!(of("10.0.0.2"), answering);
        assert_eq!(found, ["a.cluster.dns", "b.cluster.dns"]);
    }

    #[tokio::test]
    async fn names_that_do_not_fit_into_a_packet_come_by_a_stream() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = UdpSocket::bind(listener.local_addr().unwrap())
            .await
            .unwrap();
        let asked = ask(server.local_addr().unwrap(), "10.0.0.2".parse().unwrap());
        let answering = async {
            let mut question = [0; 512];
            let (length, from) = server.recv_from(&mut question).await.unwrap();
            let cut = [&question[..2], &[0x83, 0x80, 0, 0, 0, 0, 0, 0, 0, 0]].concat();
            server.send_to(&cut, from).await.unwrap();

            let (mut stream, _) = listener.accept().await.unwrap();
            assert_eq!(usize::from(stream.read_u16().await.unwrap()), length);
            let mut again = vec![0; length];
            stream.read_exact(&mut again).await.unwrap();
            assert_eq!(again, question[..length]);
            let count = 2_000_u16;
            let mut answer = [&again[..2], &[0x81, 0x80, 0, 0]].concat();
            answer.extend(count.to_be_bytes());
            answer.extend([0; 4]);
            for _ in 0..count {
                answer.extend([0, 0, 12, 0, 1, 0, 0, 0, 9, 0, 3, 1, b'b', 0]);
            }
            let length = u16::try_from(answer.len()).unwrap();
            stream.write_u16(length).await.unwrap();
            stream.write_all(&answer).await.unwrap();
        };
        let served = async {
            answering.await;
            pending::<()>().await;
        };
        let found = tokio::select! {
            found = asked => found.unwrap(),
            () = served => unreachable!("it serves until the names are there"),
        };
        assert_eq!(found, vec!["b"; 2_000]);
    }

    #[test]
    fn answer_that_is_cut_or_goes_in_circles_has_no_names() {
        let mut answer = vec![0, 0, 0x81, 0x80, 0, 0, 0, 1, 0, 0, 0, 0];
        answer.extend([0, 0, 12, 0, 1, 0, 0, 0, 9, 0, 3, 1, b'b', 0]);
        assert_eq!(names(&answer).unwrap(), ["b"]);
        for length in 0..answer.len() {
            assert_eq!(names(&answer[..length]), None, "{length}");
        }
        let end = answer.len() - 3;
        let itself = u8::try_from(end).unwrap();
        answer.splice(end.., [192, itself]);
        assert_eq!(names(&answer), None);
    }
}
