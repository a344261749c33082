//! Files of different folders never import each other in a circle, directly or through other files.
//!
//! A file imports another one if it names an item that is defined there. Re-exports are followed, and import nothing by themselves. A
//! module's first file belongs to the module's folder, whether it is `a/mod.rs` or `a.rs`. Code for tests is left out.
//!
//! Consul's front end has a stricter rule, under which all files of a folder count as one: no folder is part of a circle.
//!
//! The source is read as tokens, so paths in macros count too. Types are unknown here: a call of a method imports nothing.

mod modules;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use modules::Crate;

/// For each file the files that it imports, with the names of the items.
type Imports<'a> = BTreeMap<&'a Path, BTreeMap<&'a Path, BTreeSet<String>>>;

/// What counts as one step of a circle.
#[derive(Clone, Copy, PartialEq)]
enum Unit {
    File,
    /// A module of the crate's root, with all its files.
    Module,
}

/// The shortest way of imports from one file to another, with both of them.
fn way<'a>(imports: &Imports<'a>, from: &'a Path, to: &Path) -> Option<Vec<&'a Path>> {
    let mut seen = BTreeSet::from([from]);
    let mut ways = VecDeque::from([vec![from]]);
    while let Some(way) = ways.pop_front() {
        let last = way[way.len() - 1];
        if last == to {
            return Some(way);
        }
        let next = imports.get(last).into_iter().flat_map(BTreeMap::keys);
        let new = next.filter(|next| seen.insert(**next));
        ways.extend(new.map(|next| [&way[..], &[*next]].concat()));
    }
    None
}

/// One line for each circle, the shortest first. Every import across folders that is part of a circle is in one of them.
fn circles(root: &Path, unit: Unit) -> Vec<String> {
    let source = Crate::read(root);
    let mut imports = Imports::new();
    for (mut from, mut to, name) in source.imports() {
        if unit == Unit::Module {
            (from, to) = (source.outermost(from), source.outermost(to));
        }
        let names = imports.entry(from).or_default().entry(to).or_default();
        names.insert(name);
    }
    let mut found = BTreeSet::new();
    for (from, imported) in &imports {
        let across = |to: &&&Path| source.folder(from) != source.folder(to);
        for to in imported.keys().filter(across) {
            if let Some(mut circle) = way(&imports, to, from) {
                let first = (0..circle.len()).min_by_key(|at| circle[*at]);
                circle.rotate_left(first.expect("a way has its two ends"));
                found.insert((circle.len(), circle));
            }
        }
    }
    let dir = root.parent().expect("a file is in a folder");
    let short = |file: &Path| file.strip_prefix(dir).unwrap_or(file).display().to_string();
    let line = |(_, circle): (usize, Vec<&Path>)| {
        let steps = circle.iter().zip(circle.iter().cycle().skip(1));
        let steps = steps.map(|(from, to)| {
            let names = Vec::from_iter(imports[from][to].iter().map(String::as_str));
            format!(" -> {} ({})", short(to), names.join(", "))
        });
        short(circle[0]) + &steps.collect::<String>()
    };
    found.into_iter().map(line).collect()
}

/// The first files of all libraries and programs of the workspace.
fn roots() -> Vec<PathBuf> {
    let workspace = crate::workspace();
    let manifest = fs::read_to_string(workspace.join("Cargo.toml")).expect("it is there");
    let (_, members) = manifest.split_once("members = [").expect("it has members");
    let (members, _) = members.split_once(']').expect("their list ends");
    let mut roots = Vec::new();
    for member in members.split('"').skip(1).step_by(2) {
        let src = workspace.join(member).join("src");
        let programs = fs::read_dir(src.join("bin")).into_iter().flatten();
        let programs = programs.map(|entry| entry.expect("it is listed").path().join("main.rs"));
        let own = ["lib.rs", "main.rs", "repo.rs"].map(|name| src.join(name));
        let own = Vec::from_iter(own.into_iter().chain(programs).filter(|root| root.exists()));
        assert!(!own.is_empty(), "{member} has no lib.rs and no main.rs");
        roots.extend(own);
    }
    roots
}

#[test]
fn no_circle_of_imports_spans_folders() {
    let roots = roots();
    assert!(roots.iter().any(|root| root.ends_with("tools/src/main.rs")));
    let mut told = String::new();
    for root in roots {
        for circle in circles(&root, Unit::File) {
            told.push_str(&format!("{}: {circle}\n", root.display()));
        }
    }
    assert!(
        told.is_empty(),
        "move an item down to a file that both sides may import, or its user up:\n{told}"
    );
}

#[test]
fn no_folder_of_consul_is_in_a_circle() {
    let root = crate::workspace().join("kv-server/consul/src/lib.rs");
    let circles = circles(&root, Unit::Module).join("\n");
    assert!(
        circles.is_empty(),
        "keep the server's state out of the folders that have routes:\n{circles}"
    );
}

/// The circles of a crate whose file `a/low.rs` has this text. `high.rs` imports that file by a re-export, and `a/side.rs` directly.
fn circles_with(low: &str, unit: Unit) -> Vec<String> {
    let dir = tempfile::tempdir().expect("a directory can be made");
    fs::create_dir(dir.path().join("a")).expect("a directory can be made");
    let low = format!("pub struct Low; {low}");
    for (name, text) in [
        (
            "lib.rs",
            "mod a; mod base; mod high; pub use high::High as Tall;",
        ),
        (
            "high.rs",
            "pub struct High(crate::a::Low); pub fn high() {}",
        ),
        (
            "a.rs",
            "pub mod leaf; mod low; mod side; pub use low::*; pub struct First(Low);",
        ),
        ("a/side.rs", "pub struct Side(super::low::Low);"),
        ("a/low.rs", &low),
        ("base.rs", "pub struct Base(crate::a::leaf::Leaf);"),
        ("a/leaf.rs", "pub struct Leaf;"),
    ] {
        fs::write(dir.path().join(name), text).expect("it can be written");
    }
    circles(&dir.path().join("lib.rs"), unit)
}

#[test]
fn circle_is_found_however_the_import_is_written() {
    for low in [
        "use crate::high::High;",
        "use crate::{a::side, high::{High as Other}};",
        "use super::super::high::{self}; struct Field { one: high::High }",
        "use crate::Tall;",
        "use crate::high::*; impl High {}",
        "fn body() { use crate::high::High; }",
        "fn body() { assert!(matches!(1, crate::high::High::ONE)); }",
        "fn body() { Other { ..crate::Tall::new() }; }",
        "mod inner { type Alias = Vec<super::super::super::Tall>; }",
        "#[cfg(not(test))] use crate::Tall;",
        "#[cfg(test)] fn before<A, B>() {} use crate::Tall;",
        "struct Fields { #[cfg(test)] one: u8, two: crate::Tall }",
    ] {
        let expected = ["a/low.rs -> high.rs (High) -> a/low.rs (Low)"];
        assert_eq!(circles_with(low, Unit::File), expected, "{low}");
    }
}

#[test]
fn circle_within_a_folder_or_through_tests_is_allowed() {
    for low in [
        "",
        "use super::side::Side;",
        "use super::First;",
        "pub use crate::high::High;",
        "#[cfg(test)] mod tests { use crate::Tall; }",
        "#[cfg(any(test, feature = \"testing\"))] use crate::Tall;",
        "/// [`crate::Tall`]\nconst TEXT: &str = \"crate::Tall\";",
        "use crate::high::*; fn body() { other.high(); }",
    ] {
        assert_eq!(circles_with(low, Unit::File), [""; 0], "{low}");
    }
}

#[test]
fn circle_through_different_files_of_a_folder_is_found_between_modules() {
    let low = "use crate::base::Base;";
    assert_eq!(circles_with(low, Unit::File), [""; 0]);
    let expected = ["a.rs -> base.rs (Base) -> a.rs (Leaf)"];
    assert_eq!(circles_with(low, Unit::Module), expected);
}
