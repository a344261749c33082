//! Pings of clients that come too often, and of servers that are not answered: what becomes of the connection.
//!
//! A raw client does the same steps at both servers; the answers to its pings, and the GOAWAY at the end, are compared.

use std::io::Write;
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_tests::frames::{
    self, ACK, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, RST_STREAM, SETTINGS, frame,
};
use flotilla_tests::process::{Server, Setup};
use prost::Message;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::Plan;
use super::generate::pick;

/// The default of `--grpc-keepalive-min-time`, and some.
const MIN_TIME: Duration = Duration::from_millis(5_200);
/// A client that answers pings of each second keeps its connection for longer than one of its own would take.
const ANSWERING: Duration = Duration::from_secs(8);
const CONNECTIONS: usize = 60;
const STEPS: usize = 14;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Ping,
    /// A call, up to its answer.
    Call,
    /// A watch begins, up to the answer that says so.
    Watch,
    /// The watch that began last is reset.
    Unwatch,
    /// Time for a ping.
    Wait,
}

/// What a client sees of a step.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Nothing,
    Answered,
    /// The code and the text of a GOAWAY, after which the connection is closed.
    Gone(u32, String),
    Closed,
}

struct Client {
    socket: TcpStream,
    stream: u32,
    watches: Vec<u32>,
}

impl Client {
    fn connect(server: &Server) -> Self {
        Self {
            socket: frames::connect(server),
            stream: 1,
            watches: Vec::new(),
        }
    }

    fn step(&mut self, step: Step) -> Seen {
        let everything = pb::RangeRequest {
            key: "a".into(),
            ..Default::default()
        };
        let created = pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(
                pb::WatchCreateRequest {
                    key: "a".into(),
                    ..Default::default()
                },
            )),
        };
        match step {
            Step::Ping => {
                self.send(&frame(PING, 0, 0, b"are you?"));
                self.until(|kind, flags, _| kind == PING && flags & ACK != 0)
            }
            Step::Call => {
                self.begin("/etcdserverpb.KV/Range", &everything, END_STREAM);
                self.until(|kind, flags, _| kind == HEADERS && flags & END_STREAM != 0)
            }
            Step::Watch => {
                let stream = self.begin("/etcdserverpb.Watch/Watch", &created, 0);
                self.watches.push(stream);
                self.until(|kind, _, at| kind == DATA && at == stream)
            }
            Step::Unwatch => {
                if let Some(stream) = self.watches.pop() {
                    // Settings are acknowledged in order, so by then the reset has done its work.
                    let reset = frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes());
                    self.send(&[reset, frame(SETTINGS, 0, 0, &[])].concat());
                    return self.until(|kind, flags, _| kind == SETTINGS && flags & ACK != 0);
                }
                Seen::Nothing
            }
            Step::Wait => {
                sleep(MIN_TIME);
                Seen::Nothing
            }
        }
    }

    fn begin(&mut self, path: &str, message: &impl Message, flags: u8) -> u32 {
        let stream = self.stream;
        self.stream += 2;
        let head = frame(HEADERS, END_HEADERS, stream, &frames::call(path));
        let body = frames::message(&message.encode_to_vec());
        self.send(&[head, frame(DATA, flags, stream, &body)].concat());
        stream
    }

    /// What it cannot send it will not see answered.
    fn send(&mut self, bytes: &[u8]) {
        let _ = self.socket.write_all(bytes);
    }

    fn until(&mut self, is_answer: impl Fn(u8, u8, u32) -> bool) -> Seen {
        while let Some((kind, flags, stream, payload)) = frames::read_frame(&mut self.socket) {
            if is_answer(kind, flags, stream) {
                return Seen::Answered;
            }
            if kind == GOAWAY {
                while frames::read_frame(&mut self.socket).is_some() {}
                let code = u32::from_be_bytes(*payload[4..].first_chunk().unwrap());
                return Seen::Gone(code, String::from_utf8_lossy(&payload[8..]).into_owned());
            }
        }
        Seen::Closed
    }
}

/// What each step shows, up to the end of the connection.
fn seen(server: &Server, steps: &[Step]) -> Vec<(Step, Seen)> {
    let mut client = Client::connect(server);
    let mut all = Vec::new();
    // The ping that ends a connection is answered first.
    for &step in steps.iter().chain(&[Step::Ping]) {
        let seen = client.step(step);
        let is_over = matches!(seen, Seen::Gone(..) | Seen::Closed);
        all.push((step, seen));
        if is_over {
            break;
        }
    }
    all
}

fn random(rng: &mut SmallRng) -> Vec<Step> {
    use Step::{Call, Ping, Unwatch, Watch};
    let steps = [Ping, Ping, Ping, Ping, Call, Watch, Unwatch];
    (0..STEPS).map(|_| pick(rng, &steps)).collect()
}

#[test]
fn pings_that_come_too_often_have_the_same_end_as_at_etcd() {
    use Step::{Ping, Wait, Watch};
    let Some(plan) = Plan::of(|_| 0) else {
        return;
    };
    let servers = plan.setups(&[]).each_ref().map(Setup::start);
    let mut rng = SmallRng::seed_from_u64(plan.seed);
    let mut sequences = vec![
        vec![Watch, Ping, Wait, Ping, Ping, Ping, Ping],
        vec![Ping, Wait, Ping, Ping, Ping, Ping],
    ];
    sequences.extend((0..CONNECTIONS).map(|_| random(&mut rng)));
    let mut gone = 0;
    for steps in &sequences {
        let [etcd, ours] = servers.each_ref().map(|server| seen(server, steps));
        assert_eq!(etcd, ours, "seed {}, steps {steps:?}", plan.seed);
        gone += usize::from(matches!(etcd.last(), Some((_, Seen::Gone(..)))));
    }
    eprintln!("pings: {gone} of {} connections ended", sequences.len());
    assert!((2..sequences.len()).contains(&gone));
}

/// How long a connection stays open whose client answers no ping, up to [`ANSWERING`], and one whose client does.
fn stays(server: &Server, answers: bool) -> Duration {
    let mut socket = frames::connect(server);
    socket.set_read_timeout(Some(ANSWERING)).unwrap();
    let begin = Instant::now();
    while begin.elapsed() < ANSWERING
        && let Some((kind, flags, _, payload)) = frames::read_frame(&mut socket)
    {
        if answers && kind == PING && flags & ACK == 0 {
            socket.write_all(&frame(PING, ACK, 0, &payload)).unwrap();
        }
    }
    begin.elapsed()
}

#[test]
fn clients_that_answer_no_ping_are_cut_off_as_by_etcd() {
    let Some(plan) = Plan::of(|_| 0) else {
        return;
    };
    let flags = [
        "--grpc-keepalive-interval=1s",
        "--grpc-keepalive-timeout=2s",
    ];
    for setup in plan.setups(&flags.map(str::to_owned)) {
        let server = setup.start();
        let silent = stays(&server, false);
        assert!(
            silent >= Duration::from_secs(3) && silent < ANSWERING,
            "{silent:?}"
        );
        assert!(stays(&server, true) >= ANSWERING);
    }
}
