//! Temporary and never committed (QUERY): runs statements from standard input.
#![allow(warnings, clippy::all, clippy::restriction, reason = "temporary")]
#[path = "suite/harness.rs"]
mod harness;
#[test]
fn run() {
    let Ok(path) = std::env::var("ONEOFF") else { return };
    let member = harness::Member::new();
    let mut session = member.connect();
    for text in std::fs::read_to_string(path).unwrap().split('\0') {
        let mut client = harness::Transcript::default();
        let start = std::time::Instant::now();
        let result = futures_lite::future::block_on(session.simple(text, &mut client));
        if let Err(error) = result {
            member.finish(session.fail());
            client.report("ERROR", &error, text);
        }
        member.sweep();
        println!("\u{1}{}\n{}", start.elapsed().as_micros(), client.lines.join("\n"));
    }
}
