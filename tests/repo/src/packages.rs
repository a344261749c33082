//! The dependencies that a program gets from our libraries when it needs no network.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// The dependencies of the node without the feature `net`, beside those of `multiraft`. A new one needs a reason.
const OF_THE_NODE: &[&str] = &[
    // Ours.
    "flotilla-engine",
    "flotilla-keyspace",
    "flotilla-node",
    "flotilla-proto",
    "flotilla-sql-store",
    // Messages of commands.
    "anyhow",
    "either",
    "itertools",
    "proc-macro2",
    "prost",
    "prost-derive",
    "quote",
    "syn",
    "unicode-ident",
    // The engine: views that readers load without a lock, memtables, and checksums.
    "arc-swap",
    "boxcar",
    "rustversion",
    "xxhash-rust",
    // Maps of catalogs, whose readers hold up nobody.
    "archery",
    "rpds",
    "smallvec",
    "triomphe",
    // Ids, and checksums of backups.
    "getrandom",
    "hmac-sha256",
    "libc",
    "sha1_smol",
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
    OF_MULTIRAFT.iter().chain(OF_THE_NODE).copied().collect()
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
fn library_without_features_adds_only_tempfile_to_the_node_and_has_no_build_script() {
    let tree = tree("flotilla-db");
    assert_eq!(
        names(&tree),
        &of_the_node()
            | &BTreeSet::from(["fastrand", "flotilla-backup", "flotilla-db", "tempfile"])
    );
    for (_, ours) in tree.lines().filter_map(|line| line.split_once(" (/")) {
        let dir = ours.trim_end_matches(" (*)").trim_end_matches(')');
        let build = Path::new("/").join(dir).join("build.rs");
        assert!(!build.exists(), "{}", build.display());
    }
}
