//! Input that breaks off is never taken for complete: requests to each front end, and files or pipes that commands read.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_ranges::pb as ranged;
use flotilla_tests::frames::{
    ACK, DATA, END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, SETTINGS, frame, message,
    read_frame,
};
use flotilla_tests::http::{receive, send};
use flotilla_tests::process::{PATIENCE, Server, Setup};
use prost::Message;
use serde_json::Value;

use crate::binary;
use crate::consul::{served, until};

const GRPC: &str = "application/grpc";
const JSON: &str = "application/json";
const NO_ERROR: u32 = 0;
const CANCEL: u32 = 8;

/// A server with all front ends, and the ranged keyspace `bank`.
struct World {
    server: Server,
    port: u16,
    consul: u16,
}

impl World {
    fn start(dir: &Path) -> Self {
        let mut setup = Setup::new(binary(), &dir.join("data"));
        let (consul, flags) = served();
        setup.flags = flags.to_vec();
        let world = Self {
            server: setup.start(),
            port: setup.port,
            consul,
        };
        world
            .server
            .wait_for_line("ready to serve Consul's clients");
        until("ranged keyspace", || {
            let create = br#"{"name": "bank"}"#;
            ask(world.port, "POST /v1/ranged/create", create).is_some()
        });
        until("datacenter", || {
            ask(consul, "PUT /v1/kv/first", b"1").is_some()
        });
        world
    }

    /// Everything that the requests of the table can change.
    fn state(&self) -> Vec<Value> {
        let read = |port, request: &str, body: &str, field: &str| {
            let response = ask(port, request, body.as_bytes()).unwrap();
            let response: Value = serde_json::from_slice(&response).unwrap();
            response.pointer(field).cloned().unwrap_or_default()
        };
        let all = r#"{"key": "AA==", "range_end": "AA=="}"#;
        let scan = r#"{"keyspace": "bank", "operations": [{"scan": {}}]}"#;
        let ranges = read(self.port, "POST /v1/ranged/list", "{}", "/keyspaces");
        vec![
            read(self.port, "POST /v3/kv/range", all, "/kvs"),
            read(self.port, "POST /v1/ranged/execute", scan, "/results"),
            ranges.as_array().unwrap().len().into(),
            read(self.consul, "GET /v1/kv/?recurse&consistent", "", ""),
        ]
    }
}

/// The body of the response, if its status is 200.
fn ask(port: u16, request: &str, body: &[u8]) -> Option<Vec<u8>> {
    let response = receive(send(port, request, "Host: localhost", body).unwrap())?;
    (response.status == 200).then_some(response.body)
}

/// A complete request.
struct Request {
    port: u16,
    method: &'static str,
    path: &'static str,
    content_type: &'static str,
    body: Vec<u8>,
}

/// How a request is cut.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// HTTP/1 with a `content-length`, then a half-close.
    Short,
    /// HTTP/1 in chunks, then a half-close in the place of the last chunk.
    Chunked,
    /// HTTP/1, then nothing until the `grpc-timeout` has passed.
    Stalled,
    /// HTTP/2, then RST_STREAM with this code.
    Reset(u32),
    /// HTTP/2, then a half-close.
    HalfClosed2,
    /// HTTP/2, then END_STREAM before the `content-length` is reached.
    Short2,
    /// HTTP/2, then nothing until the `grpc-timeout` has passed.
    Stalled2,
}

const CUTS: [Cut; 8] = [
    Cut::Short,
    Cut::Chunked,
    Cut::Stalled,
    Cut::Reset(CANCEL),
    Cut::Reset(NO_ERROR),
    Cut::HalfClosed2,
    Cut::Short2,
    Cut::Stalled2,
];

impl Request {
    fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.set_nodelay(true).unwrap();
        socket
    }

    /// Sends the first bytes of the body, cuts the request, and waits until the server has seen the cut.
    fn cut(&self, cut: Cut, sent: usize) {
        let (mut socket, part) = (self.connect(), &self.body[..sent]);
        // One more than the body has, so that a complete message can be followed by a cut too.
        let length = (self.body.len() + 1).to_string();
        let mut headers = vec![("content-type", self.content_type)];
        match cut {
            Cut::Chunked => headers.push(("transfer-encoding", "chunked")),
            Cut::Short | Cut::Stalled | Cut::Short2 => headers.push(("content-length", &length)),
            Cut::Reset(_) | Cut::HalfClosed2 | Cut::Stalled2 => {}
        }
        let is_stalled = matches!(cut, Cut::Stalled | Cut::Stalled2);
        if is_stalled {
            headers.push(("grpc-timeout", "1m"));
        }
        // Only gRPC has a deadline while the body is read. Other clients give up and close.
        let times_out = is_stalled && self.content_type == GRPC;
        if let Cut::Short | Cut::Chunked | Cut::Stalled = cut {
            let mut bytes = self.head1(&headers);
            match cut {
                Cut::Chunked if sent > 0 => {
                    bytes.extend([format!("{sent:x}\r\n").as_bytes(), part, b"\r\n"].concat());
                }
                _ => bytes.extend(part),
            }
            socket.write_all(&bytes).unwrap();
            if times_out {
                socket.read_exact(&mut [0]).unwrap();
            }
        } else {
            let bytes = [self.head2(&headers), frame(DATA, 0, 1, part)].concat();
            socket.write_all(&bytes).unwrap();
            if times_out {
                while read_frame(&mut socket).unwrap().0 != HEADERS {}
            }
            ping(&mut socket);
            let last = match cut {
                Cut::Reset(code) => frame(RST_STREAM, 0, 1, &code.to_be_bytes()),
                Cut::Short2 => frame(DATA, END_STREAM, 1, &[]),
                _ => Vec::new(),
            };
            socket.write_all(&last).unwrap();
            ping(&mut socket);
        }
        // The server may have closed the connection already.
        drop(socket.shutdown(Shutdown::Write));
        drop(socket.read_to_end(&mut Vec::new()));
    }

    fn head1(&self, headers: &[(&str, &str)]) -> Vec<u8> {
        let mut head = format!("{} {} HTTP/1.1\r\n", self.method, self.path);
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        format!("{head}host: localhost\r\n\r\n").into_bytes()
    }

    fn head2(&self, headers: &[(&str, &str)]) -> Vec<u8> {
        let pseudo = [
            (":method", self.method),
            (":scheme", "http"),
            (":path", self.path),
            (":authority", "127.0.0.1"),
        ];
        let mut block = Vec::new();
        for (name, value) in pseudo.iter().chain(headers) {
            block.push(0);
            for text in [name, value] {
                block.push(u8::try_from(text.len()).unwrap());
                block.extend(text.as_bytes());
            }
        }
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let head = frame(HEADERS, END_HEADERS, 1, &block);
        [preface, frame(SETTINGS, 0, 0, &[]), head].concat()
    }

    /// Sends all of it over HTTP/2, and waits for the response.
    fn complete(&self) {
        let mut socket = self.connect();
        let head = self.head2(&[("content-type", self.content_type)]);
        socket.write_all(&head).unwrap();
        for part in self.body.chunks(16_384) {
            socket.write_all(&frame(DATA, 0, 1, part)).unwrap();
        }
        socket.write_all(&frame(DATA, END_STREAM, 1, &[])).unwrap();
        while read_frame(&mut socket).unwrap().0 != HEADERS {}
    }
}

/// Returns when the server has read all frames that were sent before.
fn ping(socket: &mut TcpStream) {
    socket.write_all(&frame(PING, 0, 0, &[0; 8])).unwrap();
    while !matches!(read_frame(socket).unwrap(), (PING, ACK, ..)) {}
}

fn writes(world: &World) -> Vec<Request> {
    let request = |port, method, path, content_type, body| Request {
        port,
        method,
        path,
        content_type,
        body,
    };
    let grpc = |path, bytes: Vec<u8>| request(world.port, "POST", path, GRPC, message(&bytes));
    let json = |path, body: &str| request(world.port, "POST", path, JSON, body.into());
    let consul = |path, body: &[u8]| request(world.consul, "PUT", path, JSON, body.into());
    let put = pb::PutRequest {
        key: "grpc".into(),
        value: "value".into(),
        ..Default::default()
    };
    let (key, value) = (put.key.clone(), put.value.clone());
    let op = Some(ranged::operation::Op::Put(ranged::Put { key, value }));
    let execute = ranged::ExecuteRequest {
        keyspace: "bank".to_owned(),
        operations: vec![ranged::Operation { op }],
        ..Default::default()
    };
    let create = ranged::CreateRequest {
        name: "other".to_owned(),
        ..Default::default()
    };
    let archive = ask(world.consul, "GET /v1/snapshot", b"").unwrap();
    vec![
        grpc("/etcdserverpb.KV/Put", put.encode_to_vec()),
        grpc("/flotilla.v1.Ranged/Execute", execute.encode_to_vec()),
        // This one is served by tonic, not by the fast path.
        grpc("/flotilla.v1.Ranged/Create", create.encode_to_vec()),
        json("/v3/kv/put", r#"{"key": "YQ==", "value": "Yg=="}"#),
        json(
            "/v1/ranged/execute",
            r#"{"keyspace": "bank", "operations": [{"put": {"key": "YQ==", "value": "Yg=="}}]}"#,
        ),
        consul("/v1/kv/first", b"the new value"),
        consul(
            "/v1/txn",
            br#"[{"KV": {"Verb": "set", "Key": "a", "Value": "Yg=="}}]"#,
        ),
        consul("/v1/snapshot", &archive),
    ]
}

#[test]
fn write_cut_at_any_stage_changes_nothing_in_any_front_end() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::start(dir.path());
    for request in writes(&world) {
        let (path, length) = (request.path, request.body.len());
        let before = world.state();
        for cut in CUTS {
            for sent in [0, 3, length / 2, length] {
                request.cut(cut, sent);
            }
            assert_eq!(world.state(), before, "{path}, {cut:?}");
        }
        request.complete();
        assert_ne!(world.state(), before, "{path} is a write");
    }
}

#[test]
fn stream_cut_inside_a_message_does_not_execute_it() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::start(dir.path());
    let watch = br#"{"create_request": {"key": "YQ=="}}"#.to_vec();
    let create = pb::WatchCreateRequest {
        key: "a".into(),
        // Without its last field the message is still valid.
        prev_kv: true,
        ..Default::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let encoded = message(&pb::WatchRequest { request_union }.encode_to_vec());
    let streams = [
        ("/v3/watch", JSON, watch),
        ("/etcdserverpb.Watch/Watch", GRPC, encoded),
    ];
    for (path, content_type, body) in streams {
        let request = Request {
            port: world.port,
            method: "POST",
            path,
            content_type,
            body,
        };
        let length = request.body.len();
        for sent in [3, length - 2, length] {
            let mut socket = request.connect();
            let head = request.head2(&[("content-type", content_type)]);
            let data = frame(DATA, END_STREAM, 1, &request.body[..sent]);
            socket.write_all(&[head, data].concat()).unwrap();
            let is_created = loop {
                match read_frame(&mut socket).unwrap() {
                    (DATA, _, _, data) => break !data.starts_with(br#"{"error""#),
                    (HEADERS, flags, ..) if flags & END_STREAM != 0 => break false,
                    _ => {}
                }
            };
            assert_eq!(is_created, sent == length, "{path}, {sent} bytes");
        }
    }
}

#[test]
fn backup_cut_at_any_stage_is_refused_by_every_command_that_reads_it() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::start(dir.path());
    let run = |line: &str, input: &[u8]| {
        let line = line.replace("URL", world.server.url());
        let mut child = Command::new(binary())
            .args(line.split(' '))
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // A command that reads a file may have exited already.
        drop(child.stdin.take().unwrap().write_all(input));
        child.wait().unwrap().success()
    };
    assert!(run("snapshot save whole.etcd --endpoint URL", b""));
    assert!(run("ranges backup bank whole.ranged --endpoint URL", b""));
    let before = world.state();
    for (backup, command) in [
        ("whole.etcd", "snapshot status FILE"),
        ("whole.etcd", "snapshot restore FILE --data-dir restored"),
        ("whole.ranged", "ranges restore copy FILE --endpoint URL"),
    ] {
        let whole = fs::read(dir.path().join(backup)).unwrap();
        for length in [0, 8, whole.len() / 2, whole.len() - 8, whole.len() - 1] {
            fs::write(dir.path().join("cut"), &whole[..length]).unwrap();
            for file in ["cut", "/dev/stdin"] {
                let line = command.replace("FILE", file);
                assert!(!run(&line, &whole[..length]), "{line}, {length} bytes");
            }
        }
        assert_eq!(world.state(), before, "{command}");
        // The refused attempts have left nothing behind that is in the way.
        assert!(run(&command.replace("FILE", backup), b""), "{command}");
    }
}
