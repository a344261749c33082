//! `flotilla demo` as people use it: its lessons, its page, and what is left when it ends.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use flotilla_tests::process::{PATIENCE, free_port};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::binary;
use crate::gateway::http::ask_at;
use crate::memory;

/// The page's, and two for each of four members.
const PORTS: usize = 9;

/// A demo whose directory is made in `dir`.
fn demo(dir: &Path, flags: &[&str]) -> Command {
    let ports = [(); PORTS].map(|()| free_port().to_string());
    let mut command = Command::new(binary());
    command.args(["demo", "--ports", &ports.join(",")]);
    command.args(flags).env("TMPDIR", dir).stdin(Stdio::null());
    command
}

/// Processes that have a path in their arguments.
fn processes_of(dir: &Path) -> usize {
    let path = dir.to_str().unwrap();
    let all = fs::read_dir("/proc").unwrap().flatten();
    let arguments = all.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    let has_path = |arguments: &Vec<u8>| String::from_utf8_lossy(arguments).contains(path);
    arguments.filter(has_path).count()
}

fn until(what: &str, mut is_true: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_true() {
        assert!(begun.elapsed() < PATIENCE, "this takes too long: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().next().is_none()
}

#[test]
fn all_lessons_go_as_their_texts_say() {
    let dir = memory::tempdir().unwrap();
    let played = demo(dir.path(), &["--lesson", "all", "--check"]).output();
    let played = played.unwrap();
    let text = String::from_utf8(played.stdout).unwrap();
    let wrong = String::from_utf8_lossy(&played.stderr);
    assert!(played.status.success(), "{text}\n{wrong}");
    assert!(
        text.contains("10. How can one disk serve many Raft groups?"),
        "{text}"
    );
    assert!(text.contains("ORDER BY id;  → 1|70, 2000|130"), "{text}");
    assert!(text.contains("never had a leader"), "{text}");
    assert!(text.contains(": 0 lost, 0 stale reads;"), "{text}");
    assert!(is_empty(dir.path()), "the directory went with the demo");
}

#[test]
fn each_key_does_what_it_says_and_quitting_leaves_nothing() {
    let dir = memory::tempdir().unwrap();
    let mut demo = demo(dir.path(), &["--plain"]);
    let demo = demo.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut running = Running(demo.spawn().unwrap());
    let demo = &mut running.0;
    let (told, lines) = channel();
    let out = BufReader::new(demo.stdout.take().unwrap()).lines();
    std::thread::spawn(move || {
        out.map_while(Result::ok)
            .try_for_each(|line| told.send(line))
    });
    let mut seen = String::new();
    let mut read_to = |words: &str| loop {
        let Ok(line) = lines.recv_timeout(PATIENCE) else {
            panic!("nothing says {words:?}:\n{seen}");
        };
        seen += &format!("{line}\n");
        if line.contains(words) {
            return;
        }
    };
    let mut keys = demo.stdin.take().unwrap();
    read_to("leads in term");
    // Each begins when the one before is done.
    for (key, words) in [
        ("w", "the load is now 200 writes per second"),
        ("t", "you moved 20 from anna to eva"),
        ("h", "all members follow"),
        ("s", "each sync takes 500 ms longer"),
        ("s", "is back to normal speed"),
        ("C", "it receives messages, but the ones it sends are lost"),
        ("C", "you reconnected"),
        ("h", "all members follow"),
        ("c", "you cut"),
        ("h", "all members follow"),
        ("k", "you killed"),
        ("k", "again"),
        ("h", "all members follow"),
        ("l", "you wiped the disk"),
        ("", "has caught up and is a voter"),
        ("a", "d has caught up and is a voter"),
        ("t", "the sum is 1000"),
    ] {
        writeln!(keys, "{key}").unwrap();
        read_to(words);
    }
    writeln!(keys, "q").unwrap();
    read_to("writes were saved: 0 lost, 0 stale reads");
    assert!(demo.wait().unwrap().success());
    assert_eq!(processes_of(dir.path()), 0);
    assert!(is_empty(dir.path()), "the directory went with the demo");
}

#[test]
fn port_that_is_taken_and_directory_in_use_are_refused_before_anything_starts() {
    let dir = memory::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    fs::write(dir.path().join("file"), "mine").unwrap();
    let keep = dir.path().to_str().unwrap();
    for (flags, code, words) in [
        (["--ports", &port], 1, "is taken"),
        (["--keep", keep], 2, "is not empty; specify a new directory"),
    ] {
        let refused = Command::new(binary()).arg("demo").args(flags).output();
        let refused = refused.unwrap();
        let text = String::from_utf8(refused.stderr).unwrap();
        assert_eq!(refused.status.code(), Some(code), "{text}");
        assert!(text.contains(words), "{text}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

/// The page of a demo that runs, with the key to its buttons.
struct Page {
    demo: Running,
    url: String,
    key: String,
}

impl Page {
    fn open(mut command: Command) -> Self {
        let mut demo = command
            .arg("--plain")
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(demo.stdout.take().unwrap()).lines();
        let mut lines = lines.map_while(Result::ok);
        let address = lines.find_map(|line| Some(line.strip_prefix("page")?.trim().to_owned()));
        // It writes on, whoever reads.
        std::thread::spawn(move || lines.count());
        let address = address.unwrap();
        let (url, key) = address.split_once("/#key=").unwrap();
        Self {
            demo: Running(demo),
            url: url.to_owned(),
            key: key.to_owned(),
        }
    }

    fn picture(&self) -> Value {
        let (_, picture) = ask_at(&self.url, "GET", "/picture", &[], "");
        serde_json::from_str(&picture).unwrap()
    }

    fn order(&self, headers: &[&str], order: &str) -> (u16, String) {
        ask_at(&self.url, "POST", "/do", headers, order)
    }

    fn act(&self, act: &str) {
        self.send(&format!(r#"{{"do": "{act}"}}"#));
    }

    /// Waits for a line of news, and returns it.
    fn news(&self, words: &str) -> Value {
        let begun = Instant::now();
        loop {
            let news = self.picture()["news"].take();
            let mut lines = news.as_array().into_iter().flatten();
            if let Some(line) = lines.find(|line| line["text"].as_str().unwrap().contains(words)) {
                return line.clone();
            }
            assert!(
                begun.elapsed() < PATIENCE,
                "nothing says {words:?}: {news:#}"
            );
        }
    }

    fn send(&self, order: &str) {
        let key = format!("flotilla-page-key: {}", self.key);
        let (status, text) = self.order(&[&key], order);
        assert_eq!(status, 200, "{text}");
    }
}

/// A demo that ends with its test, also with one that fails.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Its members end with it.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn killed_leader_is_replaced_nothing_is_lost_and_nothing_is_left_of_a_killed_demo() {
    let dir = memory::tempdir().unwrap();
    let mut page = Page::open(demo(dir.path(), &[]));
    let saved = |picture: &Value| picture["clients"]["saved"].as_u64().unwrap_or(0);
    until("writes are saved", || saved(&page.picture()) > 0);

    // Neither other users of this computer nor other sites have buttons.
    let kill = r#"{"do": "kill"}"#;
    let wrong = "flotilla-page-key: 0000000000000000";
    for headers in [
        &[][..],
        &[wrong],
        &["Host: elsewhere.example"],
        &["Origin: http://elsewhere.example"],
    ] {
        let (status, text) = page.order(headers, kill);
        assert_eq!(status, 403, "{headers:?}: {text}");
    }
    assert_eq!(processes_of(dir.path()), 3);

    let mut old = Value::Null;
    until("a member leads", || {
        old = page.picture()["leader"].take();
        !old.is_null()
    });
    // By its name, as a busy machine may see an election at any time.
    page.send(&format!(r#"{{"select": {old}}}"#));
    page.act("kill");
    until("another member leads, and writes go on", || {
        let picture = page.picture();
        let (leader, bars) = (&picture["leader"], &picture["clients"]["bars"]);
        let newest = bars.as_array().unwrap().iter().rev().take(4);
        let saved: u64 = newest.map(|bar| bar[0].as_u64().unwrap()).sum();
        !leader.is_null() && *leader != old && saved > 0
    });
    page.act("heal");
    until("all members serve again", || {
        let picture = page.picture();
        let members = picture["members"].as_array().unwrap();
        members.iter().all(|member| member["phase"] == "serves")
    });
    let clients = page.picture()["clients"].clone();
    assert_eq!(
        (&clients["lost"], &clients["stale"]),
        (&0.into(), &0.into()),
        "{clients}"
    );

    assert_eq!(processes_of(dir.path()), 3);
    page.demo.0.kill().unwrap();
    page.demo.0.wait().unwrap();
    until(
        "the members end, and the last one removes the directory",
        || processes_of(dir.path()) == 0 && is_empty(dir.path()),
    );
}

#[test]
fn election_during_a_question_is_shown_only_after_the_answer() {
    let dir = memory::tempdir().unwrap();
    let page = Page::open(demo(dir.path(), &["--lesson", "1"]));
    let mut asked = Value::Null;
    until("the lesson asks", || {
        asked = page.picture();
        asked["held"] == true
    });
    let mut members = asked["members"].as_array().unwrap().iter();
    let survivor = members.find(|member| member["phase"] == "serves").unwrap();
    let url = survivor["url"].as_str().unwrap();
    until("a new leader accepts a write", || {
        ask_at(url, "POST", "/v3/kv/put", &[], r#"{"key": "YQ=="}"#).0 == 200
    });
    let later = page.picture();
    for part in ["members", "leader", "news"] {
        assert_eq!(later[part], asked[part], "{part}");
    }
    page.send(r#"{"steer": {"choose": 0}}"#);
    page.send(r#"{"steer": "next"}"#);
    until("the new leader is shown", || {
        let picture = page.picture();
        picture["held"] == false && !picture["leader"].is_null()
    });
}

#[test]
fn transfer_spans_two_leaders_split_keeps_the_sum_and_wrong_sum_fails_the_demo() {
    let dir = memory::tempdir().unwrap();
    let mut page = Page::open(demo(dir.path(), &[]));
    page.news("leads in term");
    page.act("transfer");
    let moved = page.news("you moved 20 from anna to eva");
    let (_, leaders) = moved["text"]
        .as_str()
        .unwrap()
        .split_once("led by ")
        .unwrap();
    let leaders = leaders.strip_suffix("; the sum is 1000").unwrap();
    let (one, other) = leaders.split_once(" and ").unwrap();
    assert_ne!(one, other);

    page.act("split");
    page.news("anna–ben and cleo–dan are two ranges now");
    let picture = page.picture();
    let bank = &picture["bank"];
    assert_eq!(bank["sum"], 1_000, "{bank}");
    let ranges = bank["ranges"].as_array().unwrap().iter();
    let firsts: Value = ranges.map(|range| range["accounts"][0].clone()).collect();
    assert_eq!(
        firsts.to_string(),
        r#"[["anna",105],["cleo",125],["eva",145]]"#
    );

    let url = picture["members"][0]["url"].as_str().unwrap();
    until("another client empties an account", || {
        let flags = ["txn", "--endpoint", url, "-k", "bank", "put hana 0"];
        Command::new(binary())
            .args(flags)
            .output()
            .unwrap()
            .status
            .success()
    });
    page.news("the sum of the accounts is 875, and should be 1000");
    kill_process(Pid::from_child(&page.demo.0), Signal::TERM).unwrap();
    assert_eq!(page.demo.0.wait().unwrap().code(), Some(1));
}
