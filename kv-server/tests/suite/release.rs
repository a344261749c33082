//! Members of two versions share a log and ask each other while a cluster is upgraded, and a log that the release wrote is
//! replayed by its successors: what the release wrote is read as it was meant, and what is written today is what it reads.
//!
//! `testdata/entries-eb54525.txt` has a line for each kind of message, written by that commit: its name, its bytes, and what
//! they say. `UPDATE=1` adds a line for each kind that has none, and changes none that is there.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test stops at the first thing that is not as it must be, and what the release wrote is in a file"
)]

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;
use flotilla_etcd::pb::{DESCRIPTORS, command, peer};
use flotilla_keyspace::mvcc::{call, stamp};
use multiraft::forward::Origin;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value,
};
use raft_log::NodeId;

const FILE: &str = "testdata/entries-eb54525.txt";
/// What log entries hold, and what members ask of each other.
const MESSAGES: [&str; 8] = [
    "flotilla.Command",
    "flotilla.Called",
    "flotilla.Forwarded",
    "flotilla.MemberChange",
    "flotilla.peer.LeaseCall",
    "flotilla.peer.LeaseAnswer",
    "flotilla.peer.MemberCall",
    "flotilla.peer.MemberAnswer",
];
/// Transactions hold transactions.
const DEPTH_MAX: usize = 4;

/// What today's code makes of a message's bytes, and writes again.
fn write_again(name: &str, bytes: &[u8]) -> Vec<u8> {
    fn pass<M: Message + Default>(bytes: &[u8]) -> Vec<u8> {
        M::decode(bytes).unwrap().encode_to_vec()
    }
    match name {
        "flotilla.Command" => pass::<command::Command>(bytes),
        "flotilla.Called" => pass::<command::Called>(bytes),
        "flotilla.Forwarded" => pass::<command::Forwarded>(bytes),
        "flotilla.MemberChange" => pass::<command::MemberChange>(bytes),
        "flotilla.peer.LeaseCall" => pass::<peer::LeaseCall>(bytes),
        "flotilla.peer.LeaseAnswer" => pass::<peer::LeaseAnswer>(bytes),
        "flotilla.peer.MemberCall" => pass::<peer::MemberCall>(bytes),
        "flotilla.peer.MemberAnswer" => pass::<peer::MemberAnswer>(bytes),
        other => panic!("no type for {other}"),
    }
}

/// A value for a field that is not its default: its number, or its name.
fn scalar(field: &FieldDescriptor) -> Value {
    let number = i32::try_from(field.number()).unwrap();
    match field.kind() {
        Kind::Bool => Value::Bool(true),
        Kind::String => Value::String(field.name().to_owned()),
        Kind::Bytes => Value::Bytes(Bytes::from(field.name().to_owned())),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(number),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(number.into()),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(field.number()),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(field.number().into()),
        Kind::Enum(kind) => Value::EnumNumber(kind.values().last().unwrap().number()),
        Kind::Float | Kind::Double | Kind::Message(_) => panic!("{field:?} is of no such kind"),
    }
}

/// A message with all its fields, once for each member of its choice; the name says which.
fn every_kind(message: &MessageDescriptor, depth: usize) -> Vec<(String, DynamicMessage)> {
    let values = |field: &FieldDescriptor| match field.kind() {
        Kind::Message(_) if depth == DEPTH_MAX => Vec::new(),
        Kind::Message(inner) => {
            let inner = every_kind(&inner, depth + 1).into_iter();
            let inner = inner.map(|(name, message)| (name, Value::Message(message)));
            inner.collect()
        }
        _ => vec![(String::new(), scalar(field))],
    };
    let mut base = DynamicMessage::new(message.clone());
    let mut choices = Vec::new();
    // Members write these only at a protocol level that the release lacks.
    let is_later = |field: &FieldDescriptor| {
        message.full_name() == "flotilla.Command" && (19..=25).contains(&field.number())
    };
    for field in message.fields().filter(|field| !is_later(field)) {
        let found = values(&field);
        let is_choice = field
            .containing_oneof()
            .is_some_and(|choice| !choice.is_synthetic());
        if is_choice {
            let named = |(name, value)| (format!(".{}{name}", field.name()), field.clone(), value);
            choices.extend(found.into_iter().map(named));
        } else if field.is_list() {
            let all = found.into_iter().map(|(_, value)| value);
            base.set_field(&field, Value::List(all.collect()));
        } else if let Some((_, first)) = found.into_iter().next() {
            base.set_field(&field, first);
        }
    }
    if choices.is_empty() {
        return vec![(String::new(), base)];
    }
    let with = |(name, field, value)| {
        let mut message = base.clone();
        message.set_field(&field, value);
        (name, message)
    };
    choices.into_iter().map(with).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").unwrap();
        hex
    })
}

fn unhex(hex: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

/// What bytes say, by the names of their fields.
fn meaning(message: &MessageDescriptor, bytes: &[u8]) -> String {
    let read = DynamicMessage::decode(message.clone(), bytes).unwrap();
    serde_json::to_string(&read).unwrap()
}

#[test]
fn entries_and_calls_of_the_release_are_read_as_it_meant_them_and_written_as_it_reads_them() {
    let pool = DescriptorPool::decode(DESCRIPTORS).unwrap();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(FILE);
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    let mut lines: BTreeMap<String, String> = text
        .lines()
        .map(|line| line.split_once(' ').unwrap())
        .map(|(name, rest)| (name.to_owned(), rest.to_owned()))
        .collect();
    let is_update = std::env::var("UPDATE").is_ok_and(|value| value == "1");
    for name in MESSAGES {
        let message = pool.get_message_by_name(name).unwrap();
        for (kind, sample) in every_kind(&message, 0) {
            let line = format!("{name}{kind}");
            if is_update && !lines.contains_key(&line) {
                let bytes = write_again(name, &sample.encode_to_vec());
                let said = meaning(&message, &bytes);
                lines.insert(line.clone(), format!("{} {said}", hex(&bytes)));
            }
            assert!(
                lines.contains_key(&line),
                "{line} is new, and members of the release cannot apply or answer it: it may be used only once all members \
                 know it"
            );
        }
    }
    for (line, rest) in &lines {
        let name = MESSAGES.iter().filter(|name| line.starts_with(**name));
        // `flotilla.Called` does not begin like another.
        let name = name.max_by_key(|name| name.len()).unwrap();
        let message = pool.get_message_by_name(name).unwrap();
        let (bytes, said) = rest.split_once(' ').unwrap();
        let bytes = unhex(bytes);
        assert_eq!(
            meaning(&message, &bytes),
            said,
            "{line} is read in another way"
        );
        let written = write_again(name, &bytes);
        assert_eq!(
            meaning(&message, &written),
            said,
            "{line} is written in another way"
        );
    }
    if is_update {
        let text: String = lines
            .iter()
            .map(|(name, rest)| format!("{name} {rest}\n"))
            .collect();
        std::fs::write(file, text).unwrap();
    }

    // What goes in front of a command is written by hand.
    let of = |name: &str| unhex(lines[name].split_once(' ').unwrap().0);
    let origin = Origin {
        member: NodeId(1),
        boot: 2,
        sequence: 3,
        lowest_open: 4,
    };
    let caller = command::Caller {
        user: "user".to_owned(),
        revision: 2,
    };
    let put = of("flotilla.Command.put");
    let read = command::Command::decode(&put[..]).unwrap();
    let called = [of("flotilla.Called"), put].concat();
    assert_eq!(call(caller, &read), called);
    let forwarded = [of("flotilla.Forwarded"), called.clone()].concat();
    assert_eq!(stamp(&origin, &called), forwarded);
}
