//! Consul's clients at real processes: `flotilla server --consul`, and `flotilla consul agent`, which is started as Consul is.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

mod agent;
mod clients;
mod configuration;
mod faults;
mod forming;
mod guards;
pub(crate) mod levels;
mod members;
mod registry;
mod rename;
mod tokens;

use std::fs;
use std::net::{TcpStream, UdpSocket};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use flotilla_node::Level;
use flotilla_tests::http::{self, send};
use flotilla_tests::process::{PATIENCE, Server, Setup, free_port};
use serde_json::Value;
use tempfile::TempDir;

use crate::binary;

/// Part of the line that is logged once Consul's clients are served.
const SERVED: &str = "ready to serve Consul's clients";
const HOST: &str = "Host: localhost";

/// An answer: the status, and the body.
type Answer = (u16, String);

/// An answer with its index, which is 0 if it has none.
struct Reply {
    status: u16,
    index: u64,
    body: Vec<u8>,
}

impl Reply {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text());
        serde_json::from_slice(&self.body).unwrap()
    }
}

fn receive(stream: TcpStream) -> Option<Reply> {
    let response = http::receive(stream)?;
    let index = response.header("x-consul-index");
    Some(Reply {
        status: response.status,
        index: index.map_or(0, |index| index.parse().unwrap()),
        body: response.body,
    })
}

/// Asks for something at a port; none if no answer comes.
fn try_ask(port: u16, method: &str, path: &str, body: impl AsRef<[u8]>) -> Option<Reply> {
    let request = format!("{method} {path}");
    receive(send(port, &request, HOST, body.as_ref()).ok()?)
}

/// Reads a path, again while there is no leader.
#[track_caller]
fn read(port: u16, path: &str) -> Reply {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let refusal = match try_ask(port, "GET", path, "") {
            Some(reply) if reply.status != 500 => return reply,
            reply => reply.map(|reply| String::from_utf8_lossy(&reply.body).into_owned()),
        };
        assert!(
            Instant::now() < deadline,
            "no answer to {path} at port {port} in time; the last refusal: {refusal:?}"
        );
        thread::park_timeout(Duration::from_millis(10));
    }
}

/// Puts JSON, and gives the status.
fn write(port: u16, path: &str, body: &Value) -> u16 {
    ask(port, "PUT", path, &body.to_string()).0
}

/// Sends a query that waits for a change of a path, which has a parameter already.
fn park(port: u16, path: &str) -> TcpStream {
    let index = read(port, path).index;
    send(port, &format!("GET {path}&index={index}"), HOST, b"").unwrap()
}

/// A server with the node `node` in `dc1` and `dc2`, and a file of Consul's settings.
struct Alone {
    _server: Server,
    /// Of `dc1`.
    port: u16,
    dns: u16,
    dir: TempDir,
}

impl Alone {
    fn start(mut settings: Value) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("consul.json");
        settings["node_name"] = "node".into();
        fs::write(&file, settings.to_string()).unwrap();
        let mut setup = Setup::new(binary(), &dir.path().join("data"));
        let ((port, flags), dns) = (served(), free_port());
        setup.flags = flags.to_vec();
        setup.flags.extend([
            format!("--consul=dc2=http://127.0.0.1:{}", free_port()),
            format!("--consul-dns=127.0.0.1:{dns}"),
            format!("--consul-config={}", file.display()),
        ]);
        let server = setup.start();
        server.wait_for_line("serving Consul's DNS");
        wait_for_node(port);
        Self {
            _server: server,
            port,
            dns,
            dir,
        }
    }
}

/// Waits until a member has registered itself. Without access control the token is ignored.
fn wait_for_node(port: u16) {
    let own = read(port, "/v1/agent/self?token=root").json();
    let node = own["Config"]["NodeName"].as_str().unwrap();
    let path = format!("/v1/health/node/{node}?token=root");
    until("healthy node", || {
        read(port, &path).text().contains("Agent alive")
    });
}

fn ask(port: u16, method: &str, path: &str, body: &str) -> Answer {
    let answer = try_ask(port, method, path, body);
    let answer = answer.unwrap_or_else(|| panic!("no answer to {method} {path}"));
    (answer.status, answer.text())
}

fn put(port: u16, key: &str, value: &str) {
    let answer = ask(port, "PUT", &format!("/v1/kv/{key}"), value);
    assert_eq!(answer, (200, "true".to_owned()));
}

fn get(port: u16, key: &str) -> Answer {
    ask(port, "GET", &format!("/v1/kv/{key}?raw"), "")
}

/// Writes one key of this round through each port. Then reads the keys of all rounds so far at each port.
pub(crate) fn write_and_read_back(ports: &[u16], round: usize) {
    let path = |round: usize, writer: usize| format!("/v1/kv/{round}/{writer}");
    for (writer, port) in ports.iter().enumerate() {
        until("acknowledged write", || {
            let reply = try_ask(*port, "PUT", &path(round, writer), round.to_string());
            reply.is_some_and(|reply| reply.text() == "true")
        });
    }
    for port in ports {
        for round in 0..=round {
            for writer in 0..ports.len() {
                let found = read(*port, &format!("{}?raw&consistent", path(round, writer)));
                assert_eq!(found.text(), round.to_string(), "port {port}");
            }
        }
    }
}

/// An A query.
fn question(name: &str) -> Vec<u8> {
    let mut message = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        message.push(u8::try_from(label.len()).unwrap());
        message.extend(label.bytes());
    }
    message.extend([0, 0, 1, 0, 1]);
    message
}

/// Sends an A query over UDP, and returns the response.
fn resolve(port: u16, name: &str) -> Vec<u8> {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
        .send_to(&question(name), ("127.0.0.1", port))
        .unwrap();
    let mut response = [0; 512];
    let length = socket.recv(&mut response).unwrap();
    response[..length].to_vec()
}

/// Looks again and again until something is so.
#[track_caller]
pub(crate) fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "no {what} in time");
        thread::park_timeout(Duration::from_millis(10));
    }
}

/// The flags that serve a datacenter, and its port.
pub(crate) fn served() -> (u16, [String; 2]) {
    let port = free_port();
    let url = format!("http://127.0.0.1:{port}");
    (port, ["--consul".to_owned(), url])
}

/// The format of a data directory, which older versions look at first.
pub(crate) fn format_of(data_dir: &Path) -> String {
    let identity = fs::read_to_string(data_dir.join("IDENTITY")).unwrap();
    identity.lines().next().unwrap().to_owned()
}

/// The protocol version that a member has recorded for its cluster.
pub(crate) fn level_of(data_dir: &Path) -> Level {
    let peers = fs::read_to_string(data_dir.join("PEERS")).unwrap();
    let level = peers.lines().find_map(|line| line.strip_prefix("level "));
    Level(level.map_or(0, |hex| u32::from_str_radix(hex, 16).unwrap()))
}
