//! The table of supported features in `docs/reference/sql.md`.

use crate::harness::Member;

const SETUP: &str = "create table t (id serial primary key, v text, n int); insert into t (v, n) values ('a', 1), ('b', 2)";

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the manual is a file of the repository"
)]
fn each_example_of_the_manual_runs_or_is_refused_as_unsupported() {
    let manual = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/sql.md"
    ))
    .unwrap();
    let (mut count, mut wrong) = (0, Vec::new());
    for line in manual.lines() {
        let [_, _, supported @ ("yes" | "no"), examples, _] =
            line.split('|').map(str::trim).collect::<Vec<_>>()[..]
        else {
            continue;
        };
        for example in examples.split('`').skip(1).step_by(2) {
            let member = Member::new();
            let mut session = member.connect();
            member.run(&mut session, SETUP);
            let result =
                member.finish(session.simple(example, &mut crate::harness::Transcript::default()));
            match (supported, result) {
                ("yes", Ok(())) => {}
                ("no", Err(error)) if error.code == "0A000" => {}
                (_, result) => wrong.push(format!("{example}: {result:?}")),
            }
            count += 1;
        }
    }
    assert!(count > 50, "the table has only {count} examples");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
