//! Counts the lines that the compiler reads for a crate without features on Linux. Comments count, and tests do not.
//!
//! It follows `mod` and `include!` from the crate's root, and relies on rustfmt's layout to find the end of an item.

use std::fs;
use std::path::Path;

/// Evaluates the condition of a `cfg`.
fn holds(condition: &str) -> bool {
    let condition = condition.trim();
    let call = condition.strip_suffix(')');
    let Some((operator, list)) = call.and_then(|call| call.split_once('(')) else {
        return ["unix", "target_os = \"linux\""].contains(&condition);
    };
    let mut depth = 0;
    let operands = list.split(|sign: char| {
        depth += i32::from(sign == '(') - i32::from(sign == ')');
        sign == ',' && depth == 0
    });
    let mut operands = operands.map(holds);
    match operator {
        "all" => operands.all(|holds| holds),
        "any" => operands.any(|holds| holds),
        "not" => !operands.any(|holds| holds),
        _ => panic!("unknown condition: {condition}"),
    }
}

fn between<'a>(line: &'a str, start: &str, end: &str) -> Option<&'a str> {
    line.trim_start().strip_prefix(start)?.strip_suffix(end)
}

/// The lines of a file and of the modules that it declares, which are in `folder`.
fn count(file: &Path, folder: &Path) -> usize {
    let text = fs::read_to_string(file).unwrap_or_else(|_| panic!("{}", file.display()));
    let (mut lines, beside) = (text.lines(), file.parent().unwrap());
    let (mut total, mut path) = (0, None);
    while let Some(line) = lines.next() {
        total += 1;
        if let Some(condition) = between(line, "#[cfg(", ")]").filter(|text| !holds(text)) {
            let indent = &line[..line.find('#').unwrap()];
            let is_last = |line: &str| {
                let code = line.strip_prefix(indent).unwrap_or_default();
                !code.starts_with([' ', '/', '#']) && code.ends_with([';', '}', ','])
            };
            let item = lines.position(is_last).expect(line) + 1;
            match condition.contains("test") {
                true => total -= 1,
                false => total += item,
            }
        } else if let Some((condition, name)) =
            between(line, "#[cfg_attr(", "\")]").and_then(|rest| rest.split_once(", path = \""))
        {
            path = holds(condition).then_some(name);
        } else if let Some(name) = between(line, "#[path = \"", "\"]") {
            path = Some(name);
        } else if let Some(name) = between(line, "include!(\"", "\");") {
            total += count(&beside.join(name), folder);
        } else if let Some(name) = ["mod ", "pub mod ", "pub(crate) mod ", "pub(super) mod "]
            .iter()
            .find_map(|start| between(line, start, ";"))
        {
            let inner = folder.join(name);
            let file = match path.take() {
                Some(path) => beside.join(path),
                None if inner.join("mod.rs").exists() => inner.join("mod.rs"),
                None => inner.with_extension("rs"),
            };
            total += count(&file, &inner);
        }
    }
    total
}

/// The lines of the library in a package's folder.
pub(crate) fn of_package(dir: &Path) -> usize {
    count(&dir.join("src/lib.rs"), &dir.join("src"))
}

#[test]
fn count_follows_modules_and_leaves_out_tests_and_the_files_of_features() {
    let dir = tempfile::tempdir().unwrap();
    let src = dir.path().join("src");
    fs::create_dir_all(src.join("a")).unwrap();
    let root = [
        "pub mod a;",
        "#[cfg(any(test, feature = \"x\"))]\nmod for_tests;",
        "#[cfg(feature = \"x\")]\nmod optional;",
        "#[cfg_attr(not(feature = \"x\"), path = \"other.rs\")]\nmod replaced;",
        "#[cfg(test)]\nmod tests {\n    fn one() {}\n}",
        "#[cfg(all(unix, not(any(windows, test))))]\nfn last() {}",
    ];
    for (name, text) in [
        ("lib.rs", root.join("\n")),
        ("a.rs", "mod b;\ninclude!(\"included.rs\");".to_owned()),
        ("a/b.rs", "\n".repeat(10)),
        ("included.rs", "\n".repeat(100)),
        ("other.rs", "\n".repeat(1_000)),
    ] {
        fs::write(src.join(name), text).unwrap();
    }
    assert_eq!(of_package(dir.path()), 1_110 + 7 + 2);
}
