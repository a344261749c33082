//! Holds docs/reference/etcd.md against the .proto files, the code, and the paths of the gateway: every call has a row, no row
//! speaks of what is not there, and a field without a row works as in etcd.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use flotilla_etcd::pb::DESCRIPTORS;
use flotilla_etcd::server::JSON_ROUTES;
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

const PAGE: &str = include_str!("../../../docs/reference/etcd.md");
/// Packages of etcd's API; others are not for its clients, or have no fields to speak of.
const PACKAGES: [&str; 3] = ["etcdserverpb", "v3lockpb", "v3electionpb"];
/// Fields with values that etcd takes and this server refuses. Each needs a row that says so.
const REFUSED: [&str; 7] = [
    "PutRequest.key",
    "AuthUserAddRequest.name",
    "AuthUserAddRequest.hashedPassword",
    "AuthUserChangePasswordRequest.hashedPassword",
    "AuthRoleAddRequest.name",
    "DowngradeRequest.action",
    "DowngradeRequest.version",
];

#[derive(Debug)]
struct Row {
    state: &'static str,
    note: &'static str,
}

/// The rows that name one call or one field.
fn rows() -> BTreeMap<&'static str, Row> {
    let mut rows = BTreeMap::new();
    for line in PAGE.lines() {
        let Some((name, rest)) = line
            .strip_prefix("| `")
            .and_then(|line| line.split_once('`'))
        else {
            continue;
        };
        let is_name = |part: &str| part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let parts: Vec<&str> = name.split('.').collect();
        if parts.len() != 2 || !parts.into_iter().all(is_name) {
            continue;
        }
        let cells: Vec<&str> = rest.split('|').map(str::trim).collect();
        let [_, state, note, _] = cells[..] else {
            panic!("{line}: expected three columns");
        };
        let before = rows.insert(name, Row { state, note });
        assert!(before.is_none(), "{name} has two rows");
    }
    rows
}

/// Adds `Message.field` for each field, with the message that holds this one, or this one where a call takes it.
fn add_fields(message: &MessageDescriptor, holder: &str, fields: &mut BTreeMap<String, String>) {
    for field in message.fields() {
        let name = format!("{}.{}", message.name(), field.name());
        let is_new = fields.insert(name, holder.to_owned()).is_none();
        if let Kind::Message(inner) = field.kind()
            && is_new
        {
            add_fields(&inner, message.name(), fields);
        }
    }
}

/// `Service.Call` and `Message.field` of all that a client can ask.
fn names() -> (BTreeSet<String>, BTreeMap<String, String>) {
    let pool = DescriptorPool::decode(DESCRIPTORS).unwrap();
    let (mut calls, mut fields) = (BTreeSet::new(), BTreeMap::new());
    for service in pool.services() {
        if PACKAGES.contains(&service.package_name()) {
            for method in service.methods() {
                calls.insert(format!("{}.{}", service.name(), method.name()));
                let input = method.input();
                add_fields(&input, input.name(), &mut fields);
            }
        }
    }
    (calls, fields)
}

/// A name as .proto files and Rust both have it: `peerURLs` is `peer_ur_ls` there.
fn plain(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}

/// The names in each file of the server's code, without comments and tests.
#[expect(
    clippy::disallowed_methods,
    reason = "the source of this crate is not behind the log's vfs"
)]
fn code() -> Vec<BTreeSet<String>> {
    let mut files = Vec::new();
    let packages = ["etcd/src", "keyspace/src", "node/src"];
    let mut dirs: Vec<_> = packages.map(PathBuf::from).into();
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            // What is generated from the .proto files names every field.
            let stem = path.file_stem().unwrap().to_string_lossy();
            if stem.contains("test") || stem == "pb" {
                continue;
            }
            if path.is_dir() {
                dirs.push(path);
                continue;
            }
            let text = std::fs::read_to_string(path).unwrap();
            let lines = text.lines().take_while(|line| *line != "#[cfg(test)]");
            let code = lines.filter_map(|line| line.split("//").next());
            let names =
                code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
            files.push(names.map(plain).collect());
        }
    }
    files
}

#[test]
fn page_names_each_call_and_nothing_that_does_not_exist() {
    let rows = rows();
    let (calls, fields) = names();
    assert!(
        calls.len() > 30 && fields.len() > 80,
        "{} {}",
        calls.len(),
        fields.len()
    );
    let missing: Vec<_> = calls
        .iter()
        .filter(|call| !rows.contains_key(call.as_str()))
        .collect();
    assert!(missing.is_empty(), "without a row: {missing:?}");
    for (name, row) in rows {
        let is_known = calls.contains(name) || fields.contains_key(name);
        match row.state {
            "yes" | "differs" => {
                assert!(is_known, "{name} does not exist");
                assert!(!row.note.is_empty(), "{name}: what does the row say?");
            }
            "not yet" => assert!(!row.note.is_empty(), "{name}: what is answered?"),
            other => panic!("{name}: {other:?} is no state"),
        }
    }
}

/// A field that no code reads is ignored: its name is in no file that also names its message, or the one that holds that.
#[test]
fn page_names_each_field_that_is_refused_or_ignored() {
    let rows = rows();
    let (_, fields) = names();
    let code = code();
    let works = |name: &str| rows.get(name).is_none_or(|row| row.state == "yes");
    for name in REFUSED {
        assert!(fields.contains_key(name), "{name} does not exist");
        assert!(
            !works(name),
            "{name} is refused, and the page does not say so"
        );
    }
    for (name, holder) in &fields {
        let (message, field) = name.split_once('.').unwrap();
        let (messages, field) = ([plain(message), plain(holder)], plain(field));
        let is_read = code.iter().any(|names| {
            names.contains(&field) && messages.iter().any(|message| names.contains(message))
        });
        assert!(
            is_read || !works(name),
            "{name} is ignored, and the page does not say so"
        );
    }
}

#[test]
fn page_has_each_path_of_the_gateway_beside_its_call() {
    let rows = rows();
    let mut count = 0;
    for (path, method) in JSON_ROUTES {
        let name = method.rsplit(['.', '/']).take(2).collect::<Vec<_>>();
        let row = &rows[format!("{}.{}", name[1], name[0]).as_str()];
        assert!(row.note.contains(&format!("`{path}`")), "{path}: {row:?}");
        count += 1;
    }
    assert_eq!(
        count,
        PAGE.matches("`/v3/").count() - PAGE.matches("`/v3/`").count()
    );
}
