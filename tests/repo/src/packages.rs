//! The dependencies that a program gets from our libraries when it needs no network.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// Those of `lsm-tree`, itself among them; the log needs some of them too.
const OF_THE_ENGINE: &[&str] = &[
    "bitflags",
    "byteorder-lite",
    "bytes",
    "byteview",
    "cfg-if",
    "compare",
    "crossbeam-epoch",
    "crossbeam-skiplist",
    "crossbeam-utils",
    "enum_dispatch",
    "equivalent",
    "fastrand",
    "getrandom",
    "hashbrown",
    "interval-heap",
    "libc",
    "linux-raw-sys",
    "log",
    "lsm-tree",
    "once_cell",
    "proc-macro2",
    "quick_cache",
    "quote",
    "rustc-hash",
    "rustix",
    "self_cell",
    "sfa",
    "syn",
    "tempfile",
    "unicode-ident",
    "varint-rs",
    "xxhash-rust",
];

/// The rest. A new one needs a reason.
const OTHERS: &[&str] = &[
    // Ours.
    "flotilla-engine",
    "flotilla-keyspace",
    "flotilla-node",
    "flotilla-proto",
    "multiraft",
    "raft-log",
    "raft-node",
    // Messages of commands.
    "anyhow",
    "either",
    "itertools",
    "prost",
    "prost-derive",
    // What is in memory before it is flushed; checksums and compression of the log.
    "boxcar",
    "crc32fast",
    "lz4_flex",
    // Maps of catalogs, whose readers hold up nobody.
    "archery",
    "rpds",
    "smallvec",
    "triomphe",
    // Ids, and checksums of backups.
    "hmac-sha256",
    "sha1_smol",
    // Messages for the operator.
    "pin-project-lite",
    "tracing",
    "tracing-core",
];

/// The dependencies of `multiraft` without the feature `net`. A new one needs a reason.
const OF_MULTIRAFT: &[&str] = &[
    "bitflags",
    "bytes",
    "cfg-if",
    "crc32fast",
    "linux-raw-sys",
    "log",
    "lz4_flex",
    "multiraft",
    "once_cell",
    "pin-project-lite",
    "raft-log",
    "raft-node",
    "rustix",
    "tracing",
    "tracing-core",
];

/// One line for each package that building `package` without its features compiles.
fn tree(package: &str) -> String {
    let args = "tree --locked --no-default-features -e normal,build --prefix none -p";
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo.args(args.split(' ')).arg(package).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn names(tree: &str) -> BTreeSet<&str> {
    tree.lines()
        .filter_map(|line| line.split(' ').next())
        .collect()
}

fn of_the_node() -> BTreeSet<&'static str> {
    OF_THE_ENGINE.iter().chain(OTHERS).copied().collect()
}

#[test]
fn multiraft_without_net_builds_no_network_package() {
    assert_eq!(
        names(&tree("multiraft")),
        OF_MULTIRAFT.iter().copied().collect()
    );
}

#[test]
fn node_without_net_builds_no_network_package() {
    assert_eq!(names(&tree("flotilla-node")), of_the_node());
}

#[test]
fn library_without_features_adds_no_package_to_the_node_and_has_no_build_script() {
    let tree = tree("flotilla-db");
    assert_eq!(
        names(&tree),
        &of_the_node() | &BTreeSet::from(["flotilla-db"])
    );
    for (_, ours) in tree.lines().filter_map(|line| line.split_once(" (/")) {
        let dir = ours.trim_end_matches(" (*)").trim_end_matches(')');
        let build = Path::new("/").join(dir).join("build.rs");
        assert!(!build.exists(), "{}", build.display());
    }
}
