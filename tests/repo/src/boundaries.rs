//! The storage core knows sharding only through its interfaces, and the simulator's wrappers hide nothing.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn sources(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let expand = |path: PathBuf| {
        if path.is_dir() {
            sources(&path)
        } else {
            vec![path]
        }
    };
    entries.flat_map(expand).collect()
}

/// The files of a crate whose code, tests aside, has a path through `ranged` or its alias `mvcc::range`.
fn naming_ranges(src: &str) -> BTreeSet<String> {
    let src = crate::workspace().join(src);
    let names = |file: &PathBuf| {
        let text = fs::read_to_string(file).unwrap();
        let code = text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap()
            .lines();
        let mut code = code.filter(|line| !line.trim_start().starts_with("//"));
        let paths = [
            "ranged::",
            "::ranged",
            "mvcc::range",
            " range::{",
            "crate::Ranges",
            "node.ranges()",
        ];
        code.any(|line| paths.iter().any(|path| line.contains(path)))
    };
    let files = sources(&src).into_iter().filter(names);
    let files = files.map(|file| {
        file.strip_prefix(&src)
            .unwrap()
            .to_str()
            .unwrap()
            .to_owned()
    });
    files.filter(|file| !file.contains("tests")).collect()
}

#[test]
fn core_names_ranges_only_in_its_interfaces() {
    let node = ["lib.rs", "sharding/", "ranged/", "backup/"];
    let keyspace = [
        "ranged/",
        "state/kinds.rs",
        "state/machine.rs",
        "mvcc/mod.rs",
        "fuzzing.rs",
    ];
    for (src, allowed) in [
        ("kv-server/node/src", &node[..]),
        ("kv-server/keyspace/src", &keyspace),
        ("kv-server/local/src", &[]),
    ] {
        let place = |file: String| match allowed.iter().find(|one| file.starts_with(**one)) {
            Some(place) => (*place).to_owned(),
            None => file,
        };
        let found: BTreeSet<_> = naming_ranges(src).into_iter().map(place).collect();
        let allowed = allowed.iter().map(|place| (*place).to_owned()).collect();
        assert_eq!(
            found, allowed,
            "in {src}, use `Sharding` or `state/kinds.rs`"
        );
    }
}

/// The methods of the trait or `impl` block that starts with `head`.
fn methods(file: &str, head: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(crate::workspace().join(file)).unwrap();
    let (_, rest) = text.split_once(head).expect(head);
    let lines = rest.lines().take_while(|line| *line != "}");
    let names = lines.filter_map(|line| line.strip_prefix("    fn ")?.split('(').next());
    names.map(str::to_owned).collect()
}

/// A default method that a wrapper inherits would hide the product's code from the simulator.
#[test]
fn wrappers_of_the_simulator_forward_every_method() {
    for (name, defined, wrapper) in [
        ("Engine", "kv-server/engine/src/lib.rs", "engine.rs"),
        ("StateMachine", "machine/src/state_machine.rs", "sinks.rs"),
        ("SnapshotState", "machine/src/snapshot.rs", "sinks.rs"),
    ] {
        let all = methods(defined, &format!("pub trait {name}:"));
        let forwarded = methods(
            &format!("tools/sim/src/{wrapper}"),
            &format!("impl {name} for"),
        );
        assert!(all.len() > 3, "{name}: {all:?}");
        assert_eq!(forwarded, all, "{name}");
    }
}
