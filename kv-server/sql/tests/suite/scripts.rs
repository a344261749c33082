//! Runs each `scripts/NAME.sql`, and compares with `NAME.out`, which `record` writes from PostgreSQL. `SCRIPT=PREFIX` selects scripts.
//!
//! A line that ends with a semicolon ends a message of the simple protocol. The data of `FROM STDIN` follows it, up to `\.`. The line
//! `-- session NAME` switches to another connection, and `-- only code` leaves out the texts of the next message's errors.

#![expect(
    clippy::disallowed_methods,
    reason = "the scripts are files of the repository"
)]

use std::collections::BTreeMap;
use std::fs;

use crate::harness::{Member, Transcript};

fn run(member: &Member, script: &str) -> String {
    let mut sessions = BTreeMap::new();
    let (mut name, mut text, mut client) = ("a", String::new(), Transcript::default());
    let mut lines = script.split('\n');
    while let Some(line) = lines.next() {
        if let Some(session) = line.strip_prefix("-- session ") {
            name = session;
        } else if line.starts_with("-- only code") {
            client.only_code = true;
        } else if !line.is_empty() && !line.starts_with("--") {
            text = text + line + "\n";
        }
        if !text.ends_with(";\n") {
            continue;
        }
        text.pop();
        if text.to_lowercase().contains("from stdin") {
            let rows = lines.by_ref().take_while(|row| *row != "\\.");
            client.copy_data = Some(
                rows.map(|row| format!("{row}\n"))
                    .collect::<String>()
                    .into(),
            );
        }
        client.lines.push(format!("\n{name}> {text}"));
        let session = sessions.entry(name).or_insert_with(|| member.connect());
        if let Err(error) = member.finish(session.simple(&text, &mut client)) {
            member.finish(session.fail());
            client.report("ERROR", &error, &text);
        }
        member.sweep();
        (text, client.only_code) = (String::new(), false);
    }
    client.lines.join("\n") + "\n"
}

/// The output of each message.
fn messages(output: &str) -> Vec<String> {
    let mut messages = vec![String::new()];
    for line in output.split_inclusive('\n') {
        if line.get(1..3) == Some("> ") {
            messages.push(String::new());
        }
        messages.last_mut().unwrap().push_str(line);
    }
    messages
}

#[test]
fn scripts_give_the_answers_of_postgresql() {
    let prefix = std::env::var("SCRIPT").unwrap_or_default();
    compare(&prefix, Member::new);
}

#[test]
fn answers_stay_the_same_if_every_transaction_is_large() {
    for prefix in flotilla_effort::pick(&["write"][..], &["write", "ddl", "copy", "session"], &[""])
    {
        compare(prefix, || Member::with_thresholds(3));
    }
}

fn compare(prefix: &str, member: fn() -> Member) {
    let (mut count, mut differences) = (0, String::new());
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if !name.starts_with(prefix) || !name.ends_with(".sql") {
            continue;
        }
        count += 1;
        println!("running {name}");
        let ours = messages(&run(&member(), &fs::read_to_string(&path).unwrap()));
        let theirs = messages(&fs::read_to_string(path.with_extension("out")).unwrap());
        for (ours, theirs) in ours.iter().zip(&theirs).filter(|(a, b)| a != b).take(25) {
            differences += &format!(
                "--- {name}, PostgreSQL:\n{}\n--- Flotilla:\n{ours}",
                theirs.trim_end()
            );
        }
        assert_eq!(ours.len(), theirs.len(), "{name} must be recorded again");
    }
    assert!(count > 0, "no script starts with {prefix:?}");
    assert!(differences.is_empty(), "\n{differences}");
}
