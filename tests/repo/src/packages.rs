//! The dependencies that a program gets from our libraries when it needs no network, and the features that builds share.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The packages of ours that the default library compiles. None of them has Raft, a host, a node, archives or SQL.
const OURS_IN_THE_LIBRARY: &[&str] = &[
    "flotilla-db",
    "flotilla-engine",
    "flotilla-keyspace",
    "flotilla-local",
    "flotilla-machine",
    "flotilla-proto",
    "raft-log",
];
/// Their lines together, as [`crate::lines`] counts them.
const LIBRARY_LINES_MAX: usize = 81_000;

/// The dependencies of the log, and `tracing`. In this list and the next ones, a new package needs a reason.
const OF_ALL: &[&str] = &[
    "bitflags",
    "bytes",
    "cfg-if",
    "crc32fast",
    "linux-raw-sys",
    "log",
    "lz4_flex",
    "once_cell",
    "pin-project-lite",
    "rustix",
    "tracing",
    "tracing-core",
];

/// The further dependencies of a data directory.
const OF_THE_STORE: &[&str] = &[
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
    // Ids, and checksums of backups.
    "getrandom",
    "hmac-sha256",
    "libc",
    "sha1_smol",
];

const TEMPFILE: &[&str] = &["fastrand", "tempfile"];

/// `multiraft` without the feature `net`, beside [`OF_ALL`].
const OF_MULTIRAFT: &[&str] = &["flotilla-machine", "multiraft", "raft-log", "raft-node"];

/// The node without the feature `net`, beside the store and `multiraft`.
const OF_THE_NODE: &[&str] = &[
    "flotilla-node",
    "flotilla-sql-store",
    // Maps of catalogs, whose readers hold up nobody.
    "archery",
    "rpds",
    "smallvec",
    "triomphe",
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

fn union(lists: &[&[&'static str]]) -> BTreeSet<&'static str> {
    lists.concat().into_iter().collect()
}

fn of_the_library() -> BTreeSet<&'static str> {
    union(&[OF_ALL, OF_THE_STORE, TEMPFILE, OURS_IN_THE_LIBRARY])
}

/// The folders of our packages in the default library, with the features that each gets.
fn folders_of_the_library() -> BTreeSet<(PathBuf, String)> {
    let ours = |line: &String| {
        let (dir, features) = line.split_once(" (/")?.1.rsplit_once("):")?;
        Some((Path::new("/").join(dir), features.to_owned()))
    };
    let packages = features("-e normal,build -p flotilla-db");
    let folders: BTreeSet<_> = packages.iter().filter_map(ours).collect();
    assert_eq!(folders.len(), OURS_IN_THE_LIBRARY.len(), "{folders:?}");
    folders
}

#[test]
fn multiraft_without_net_builds_no_network_package() {
    assert_eq!(names(&tree("multiraft")), union(&[OF_ALL, OF_MULTIRAFT]));
}

#[test]
fn node_without_net_builds_no_network_package() {
    let mut expected = union(&[
        OF_ALL,
        OF_THE_STORE,
        OF_MULTIRAFT,
        OF_THE_NODE,
        OURS_IN_THE_LIBRARY,
    ]);
    expected.remove("flotilla-db");
    assert_eq!(names(&tree("flotilla-node")), expected);
}

#[test]
fn default_library_links_no_raft_and_no_node() {
    let default = cargo_tree("-e normal,build -p flotilla-db");
    assert_eq!(names(&default), of_the_library());
}

#[test]
fn sharding_adds_only_the_node_and_archives_to_the_library() {
    let sharded = cargo_tree("-e normal,build -p flotilla-db --features sharding");
    let added = union(&[OF_MULTIRAFT, OF_THE_NODE, &["flotilla-backup"]]);
    assert_eq!(names(&sharded), &of_the_library() | &added);
}

/// The feature `full` of `flotilla-keyspace` would bring Consul's state and ranges.
#[test]
fn default_library_enables_no_feature_of_ours_and_has_no_build_script() {
    for (dir, features) in folders_of_the_library() {
        assert_eq!(features, "", "{}", dir.display());
        assert!(!dir.join("build.rs").exists(), "{}", dir.display());
    }
}

#[test]
fn default_library_stays_small() {
    let count = |(dir, _): (PathBuf, String)| (crate::lines::of_package(&dir), dir);
    let lines: Vec<_> = folders_of_the_library().into_iter().map(count).collect();
    let total: usize = lines.iter().map(|(lines, _)| lines).sum();
    println!("{total} lines: {lines:?}");
    assert!(
        total <= LIBRARY_LINES_MAX,
        "{total} lines: move what a lone database cannot use to the crate that uses it, or behind a feature"
    );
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
