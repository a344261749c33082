//! Members of two versions talk to each other while a cluster is upgraded: this version reads the messages of eb54525, and
//! writes the same bytes for each kind that eb54525 knows.
//!
//! The files `testdata/*-eb54525.txt` have a line for each kind of message, written by that commit. `UPDATE=1` adds a line
//! for each kind that has none, and changes none that is there.
#![expect(
    clippy::disallowed_methods,
    reason = "what the release said is in files"
)]

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;
use raft_log::{Index, NodeId, StoreId};
use raft_node::core::Body;

use super::codec::tests::every_kind;
use super::codec::{Beside, Item, decode_batch, encode_batch};
use super::directory::{self, ClusterView, ListedMember};
use super::hello::Me;
use super::pb;
use super::pb::snapshot_frame::Body as Part;
use super::trips::Echo;
use crate::forward::{Answer, ForwardMessage, Question};
use crate::liveness::Beat;

/// Where the release's messages of one sort are.
fn file(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    dir.join(format!("{name}-eb54525.txt"))
}

/// The lines of a file, by kind.
fn recorded(name: &str) -> BTreeMap<String, Vec<u8>> {
    let text = std::fs::read_to_string(file(name)).unwrap_or_default();
    let lines = text.lines().map(|line| {
        let (kind, hex) = line.split_once(' ').expect("a kind and its bytes");
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex digits");
        (
            kind.to_owned(),
            (0..hex.len()).step_by(2).map(byte).collect(),
        )
    });
    lines.collect()
}

/// Compares what is said today with a file.
fn compare(name: &str, said: &[(&str, Vec<u8>)]) -> BTreeMap<String, Vec<u8>> {
    let mut lines = recorded(name);
    let is_update = std::env::var("UPDATE").is_ok_and(|value| value == "1");
    for (kind, bytes) in said {
        if is_update {
            lines
                .entry((*kind).to_owned())
                .or_insert_with(|| bytes.clone());
        }
        let recorded = lines.get(*kind);
        let recorded = recorded.unwrap_or_else(|| {
            panic!("{kind} is new: the release ends a link on which it comes, so it may go to members only that said that they know it")
        });
        assert_eq!(recorded, bytes, "{kind} is said in another way");
    }
    if is_update {
        let mut text = String::new();
        for (kind, bytes) in &lines {
            let hex = bytes.iter().fold(String::new(), |mut hex, byte| {
                write!(hex, "{byte:02x}").expect("writing to a string does not fail");
                hex
            });
            writeln!(text, "{kind} {hex}").expect("writing to a string does not fail");
        }
        std::fs::write(file(name), text).expect("the file can be written");
    }
    lines
}

fn kind(item: &Item) -> &'static str {
    match item {
        Item::Raft(_, message) => match message.body {
            Body::Vote { .. } => "vote",
            Body::PreVote { .. } => "pre-vote",
            Body::PreVoteReply { .. } => "pre-vote-reply",
            Body::VoteReply { .. } => "vote-reply",
            Body::Append { .. } => "append",
            Body::AppendReply { .. } => "append-reply",
            Body::AppendReject { .. } => "append-reject",
            Body::Heartbeat { .. } => "heartbeat",
            Body::HeartbeatReply { .. } => "heartbeat-reply",
            Body::Sleep { .. } => "sleep",
            Body::SleepReply { .. } => "sleep-reply",
            Body::Guarded => "guarded",
            Body::GuardEnd { .. } => "guard-end",
            Body::TimeoutNow { .. } => "timeout-now",
            Body::ReadIndex { .. } => "read-index",
            Body::ReadIndexReply { .. } => "read-index-reply",
        },
        Item::Relayed(_) => "relayed",
        Item::Forward(_, message) => match message {
            ForwardMessage::Propose { .. } => "propose",
            ForwardMessage::NotProposed { .. } => "not-proposed",
            ForwardMessage::Ask { question, .. } => match question {
                Question::Read => "ask-read",
                Question::Call(_) => "ask-call",
            },
            ForwardMessage::Answer { answer, .. } => match answer {
                None => "answer-none",
                Some(Answer::Read(_)) => "answer-read",
                Some(Answer::Call(_)) => "answer-call",
            },
        },
    }
}

#[test]
fn messages_of_the_release_are_understood_and_said_as_it_would() {
    let items = every_kind();
    let encode = |item: &Item| {
        encode_batch(vec![item.clone()], Beside::default())
            .0
            .encode_to_vec()
    };
    let mut said: Vec<_> = items
        .iter()
        .map(|item| (kind(item), encode(item)))
        .collect();
    let beat = Beat {
        store: StoreId(1),
        epoch: 2,
        number: 3,
        heard: 4,
        full: true,
    };
    let echo = Echo {
        number: 5,
        held_us: 6,
    };
    let (frame, _) = encode_batch(Vec::new(), (beat, echo).into());
    said.push(("beat", frame.encode_to_vec()));
    let recorded = compare("messages", &said);
    let read = |kind: &str| {
        let frame = pb::Frame::decode(&recorded[kind][..]).expect("it is a frame");
        decode_batch(frame).expect("it is understood")
    };
    for item in items {
        assert_eq!(read(kind(&item)), (vec![item], Beside::default()));
    }
    assert_eq!(read("beat"), (Vec::new(), (beat, echo).into()));
}

#[test]
fn greetings_snapshots_and_lists_of_members_of_the_release_are_understood_and_said_as_it_would() {
    let me = Me {
        cluster: 1,
        member: NodeId(2),
        store: StoreId(3),
        boot: 4,
        log_incarnation: 5,
    };
    // eb54525 skips this field, which it does not know, and tells no level.
    let hello = pb::Hello {
        takes_messages: false,
        ..me.hello(NodeId(6), 0, 0)
    };
    let offer = pb::SnapshotOffer {
        group: 1,
        sent_in: 2,
        store: 3,
        number: 4,
        index: 5,
        term: 6,
        content_len: 7,
        content_crc: 8,
        chunk_size: 9,
        membership: Bytes::from_static(b"members"),
    };
    let chunk = pb::SnapshotChunk {
        number: 1,
        bytes: Bytes::from_static(b"chunk"),
    };
    let parts = [
        ("snapshot-hello", Part::Hello(hello)),
        ("snapshot-offer", Part::Offer(offer)),
        ("snapshot-chunk", Part::Chunk(chunk)),
        ("snapshot-next", Part::Next(2)),
        ("snapshot-taken", Part::Taken(true)),
    ];
    let parts = parts.map(|(kind, body)| (kind, pb::SnapshotFrame { body: Some(body) }));
    let view = ClusterView {
        cluster: 1,
        creation: 2,
        index: Index(3),
        members: vec![ListedMember {
            id: NodeId(4),
            name: "a".to_owned(),
            peer_urls: vec!["https://a:1".to_owned(), "https://b:1".to_owned()],
            votes: true,
            store: Some(StoreId(5)),
            log_incarnation: 6,
        }],
    };
    let greeting = pb::Frame {
        hello: Some(hello),
        ..pb::Frame::default()
    };
    let mut said = vec![
        ("hello", greeting.encode_to_vec()),
        ("members", directory::encode(view.clone()).encode_to_vec()),
    ];
    said.extend(
        parts
            .iter()
            .map(|(kind, part)| (*kind, part.encode_to_vec())),
    );
    let recorded = compare("greetings", &said);
    let found = pb::Frame::decode(&recorded["hello"][..]);
    assert_eq!(found.expect("it is a frame"), greeting);
    for (kind, part) in parts {
        let found = pb::SnapshotFrame::decode(&recorded[kind][..]);
        assert_eq!(found.expect("it is a frame"), part, "{kind}");
    }
    let members = pb::MembersResponse::decode(&recorded["members"][..]);
    let members = directory::decode(members.expect("it is an answer"));
    assert_eq!(members, Ok(view));
}
