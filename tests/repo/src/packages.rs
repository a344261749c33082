//! The dependencies that a program gets from our libraries when it needs no network, and the features that builds share.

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
    cargo_tree(&format!(
        "--no-default-features -e normal,build -p {package}"
    ))
}

fn cargo_tree(args: &str) -> String {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .current_dir(crate::workspace())
        .args(["tree", "--locked", "--prefix", "none"]);
    let output = cargo.args(args.split_whitespace()).output().unwrap();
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
        &of_the_node() | &BTreeSet::from(["fastrand", "flotilla-db", "tempfile"])
    );
    let default = cargo_tree("-e normal,build -p flotilla-db");
    assert_eq!(
        &names(&default) - &names(&tree),
        BTreeSet::from(["flotilla-backup", "flotilla-sql-store"])
    );
    for (_, ours) in default.lines().filter_map(|line| line.split_once(" (/")) {
        let dir = ours.trim_end_matches(" (*)").trim_end_matches(')');
        let build = Path::new("/").join(dir).join("build.rs");
        assert!(!build.exists(), "{}", build.display());
    }
}

/// Each package that a selection builds, with its features.
fn features(selection: &str) -> BTreeSet<String> {
    let tree = cargo_tree(&format!("--format {{p}}:{{f}} {selection}"));
    tree.lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn default_members_and_workspace_share_one_test_build() {
    let different = &features("") - &features("--workspace");
    assert!(
        different.is_empty(),
        "enable the other features of these in the dev-dependencies of tools/Cargo.toml: {different:#?}"
    );
}

#[test]
fn binary_of_cargo_run_is_the_installed_one_and_has_no_seeded_bugs() {
    let installed = features("-e normal,build -p flotilla");
    assert_eq!(&installed - &features("-e normal,build"), BTreeSet::new());
    assert!(!installed.iter().any(|line| line.contains("seeded-bugs")));
}
