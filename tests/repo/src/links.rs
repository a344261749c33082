//! Every relative link in the documents leads to a file, and to a heading or a function of it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The lines of a page outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    page.lines().filter(move |line| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code
    })
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let anchor = |heading: &str| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
        String::from_iter(heading.chars().filter(kept)).replace(' ', "-")
    };
    prose(page)
        .filter(|line| line.starts_with('#'))
        .map(anchor)
        .collect()
}

/// The targets of the relative links in a page that lead nowhere.
fn broken(path: &Path) -> Vec<String> {
    let page = fs::read_to_string(path).unwrap();
    let targets = prose(&page).flat_map(|line| line.split("](").skip(1));
    let targets = targets.filter_map(|rest| Some(rest.split_once(')')?.0));
    let leads_somewhere = |target: &&str| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let file = match file {
            "" => path.to_owned(),
            file => path.parent().unwrap().join(file),
        };
        let has_anchor = || anchors(&fs::read_to_string(&file).unwrap()).contains(anchor);
        target.contains("://") || file.exists() && (anchor.is_empty() || has_anchor())
    };
    let broken = targets.filter(|target| !leads_somewhere(target));
    broken
        .map(|target| format!("{}: {target}", path.display()))
        .collect()
}

/// The links like ``[`Type::name`](file.rs)`` in a page, each with whether that file has the function, and names its type.
fn functions(path: &Path) -> Vec<(String, bool)> {
    let page = fs::read_to_string(path).unwrap();
    let links = prose(&page).flat_map(|line| line.split("[`").skip(1));
    let check = |link: &str| {
        let (name, rest) = link.split_once("`](")?;
        let (owner, function) = name.rsplit_once("::")?;
        let file = rest.split_once(')')?.0;
        let file = file.ends_with(".rs").then_some(file)?;
        let source = fs::read_to_string(path.parent()?.join(file)).unwrap_or_default();
        let is_defined = ['(', '<'].map(|next| source.contains(&format!("fn {function}{next}")));
        let implements = |line: &str| line.starts_with("impl") && line.contains(owner);
        let is_found = is_defined.contains(&true) && source.lines().any(implements);
        Some((name.to_owned(), is_found))
    };
    links.filter_map(check).collect()
}

#[test]
fn tour_leads_to_its_functions() {
    let links = functions(&crate::workspace().join("docs/internals/tour.md"));
    let lost: Vec<_> = links.iter().filter(|(_, is_found)| !is_found).collect();
    assert!(links.len() > 15 && lost.is_empty(), "{lost:?}");
}

#[test]
fn renamed_function_or_type_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let (path, source) = (
        dir.path().join("a.md"),
        "impl A {\n    fn put(&self) {}\n}\n",
    );
    fs::write(dir.path().join("a.rs"), source).unwrap();
    fs::write(&path, "[`A::put`](a.rs) [`A::pu`](a.rs) [`B::put`](a.rs)").unwrap();
    let found: Vec<_> = functions(&path).iter().map(|link| link.1).collect();
    assert_eq!(found, [true, false, false]);
}

#[test]
fn links_in_the_documents_lead_somewhere() {
    let folders = [
        "",
        "benches/results",
        "client",
        "docs",
        "docs/internals",
        "docs/manual",
        "docs/reference",
        "kv-server",
        "kv-server/embedded",
        "multiraft",
        "raft-log",
        "raft-node",
    ];
    let pages = folders.map(crate::pages).concat();
    let broken: Vec<_> = pages.iter().flat_map(|page| broken(page)).collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn missing_file_or_heading_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.md");
    let page = "# Back up, `etcd`'s\n[a](#back-up-etcds) [b](a.md#other) [c](b.md) [d](a.md)\n```\n# other\n[e](c.md)\n```\n";
    fs::write(&path, page).unwrap();
    let expected = ["a.md#other", "b.md"].map(|target| format!("{}: {target}", path.display()));
    assert_eq!(broken(&path), expected);
}
