//! The commands of the two pages on ranged keyspaces, as they are typed there.

use std::process::Command;

use flotilla_effort::skip;
use flotilla_tests::cluster::Cluster;
use flotilla_tests::process::{Server, Setup};

use crate::binary;

const PAGE: &str = concat!(
    include_str!("../../../docs/manual/ranges.md"),
    include_str!("../../../docs/reference/ranges.md")
);

/// Where the page has its server.
const URL: &str = "http://127.0.0.1:2379";

/// The shell commands of the page, in its order.
fn commands() -> String {
    let blocks = PAGE.split("```sh\n").skip(1);
    let commands = blocks.map(|block| block.split("```").next().unwrap());
    commands.collect()
}

#[test]
fn commands_of_the_manual_print_what_it_says_on_one_member() {
    let dir = tempfile::tempdir().unwrap();
    follow(&Setup::new(binary(), &dir.path().join("data")).start());
}

#[test]
fn commands_of_the_manual_print_what_it_says_on_three_members() {
    let cluster = Cluster::start(binary(), 3, &[]);
    follow(cluster.server((cluster.leader() + 1) % 3));
}

fn follow(server: &Server) {
    if Command::new("curl").arg("--version").output().is_err() {
        return skip("curl is not installed");
    }
    let dir = tempfile::tempdir().unwrap();
    let commands = commands().replace(URL, server.url());
    // The server runs already, at another port.
    let script = format!(
        "set -e\nflotilla() {{ [ $1 = server ] || \"$FLOTILLA\" \"$@\" --endpoint {}; }}\n{commands}",
        server.url()
    );
    let output = Command::new("bash")
        .args(["-c", &script])
        .current_dir(dir.path())
        .env("FLOTILLA", binary())
        .output()
        .unwrap();
    let (told, errors) = (output.stdout, output.stderr);
    let (told, errors) = (
        String::from_utf8(told).unwrap(),
        String::from_utf8(errors).unwrap(),
    );
    assert!(output.status.success(), "{told}{errors}");
    let shown = PAGE.split("```text\n").nth(1).unwrap();
    let mut lines = shown.split("```").next().unwrap().lines();
    let committed = lines.next_back().unwrap();
    for line in lines {
        assert!(
            told.lines().any(|found| found == line),
            "{line:?} is not in\n{told}"
        );
    }
    // The timestamp is another one.
    let (_, ranges) = committed.split_once(", ").unwrap();
    assert!(told.contains(ranges), "{ranges:?} is not in\n{told}");
}
