//! The effect of each rewrite. `plans/NAME.txt` has queries after `> `, each with its plans with and without the rewrite `NAME`.
//! `UPDATE=1` writes the plans.

#![expect(
    clippy::disallowed_methods,
    reason = "the scripts are files of the repository"
)]

use std::fs;

use crate::harness::{Member, Transcript};

const SETUP: &str = "
    create table a (id int primary key, name text);
    create table b (id int primary key, k int, v int not null);
    create index on b (k);
    insert into a select g, 'n' || g from generate_series(1, 50) g;
    insert into b select g, nullif(g % 60, 0), g % 37 from generate_series(1, 600) g;
    analyze";

#[test]
fn each_rewrite_changes_the_plan_and_keeps_the_rows() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(&mut session, SETUP);
    let unknown = "set flotilla.disabled_rewrites = 'unknown'; select from a";
    let refusal = member.finish(member.connect().simple(unknown, &mut Transcript::default()));
    let hint = refusal.unwrap_err().hint.clone().unwrap();
    let names = hint.split_once(": ").unwrap().1.trim_end_matches('.');
    let mut lines = |disabled: &str, query: &str| {
        member.run(
            &mut session,
            &format!("set flotilla.disabled_rewrites = '{disabled}'"),
        );
        let mut client = Transcript::default();
        member
            .finish(session.simple(query, &mut client))
            .expect(query);
        client.lines[1..client.lines.len() - 1].to_vec()
    };
    for name in names.split(", ") {
        let path = format!("{}/tests/plans/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let (script, mut parts) = (fs::read_to_string(&path).expect(name), Vec::new());
        for query in script.lines().filter_map(|line| line.strip_prefix("> ")) {
            let rows = ["", name, "all"].map(|disabled| {
                let mut rows = lines(disabled, query);
                rows.sort();
                rows
            });
            assert!(
                !rows[0].is_empty() && rows[0] == rows[1] && rows[0] == rows[2],
                "{query}: {rows:?}"
            );
            let [with, without] = ["", name].map(|disabled| {
                lines(disabled, &format!("explain (costs off) {query}")).join("\n")
            });
            assert_ne!(with, without, "{name} does not change {query}");
            let applied = lines("", &format!("explain (rewrites) {query}"));
            assert!(applied.iter().any(|it| it == name), "{query}: {applied:?}");
            let idle: Vec<_> = names
                .split(", ")
                .filter(|name| applied.iter().all(|it| it != name))
                .collect();
            assert_eq!(
                lines(&idle.join(","), &format!("explain (costs off) {query}")).join("\n"),
                with
            );
            parts.push(format!(
                "> {query}\n{with}\n\n-- without the rewrite\n{without}\n"
            ));
        }
        assert!(!parts.is_empty(), "{name} has no query");
        if std::env::var_os("UPDATE").is_some() {
            fs::write(&path, parts.join("\n")).unwrap();
        } else {
            assert_eq!(
                parts.join("\n"),
                script,
                "{name}; UPDATE=1 accepts the new plans"
            );
        }
    }
}
