//! What is written where.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use flotilla_tests::cluster::Cluster;

use super::*;
use crate::binary;

#[test]
fn reports_go_to_files_and_figures_to_standard_output() {
    with_server(|server| {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        let (json, hdr, html) = (path("r.json"), path("r.hlog"), path("r.html"));
        let pid = server.pid().to_string();
        let told = well(&[
            "mixed",
            "--endpoint",
            server.url(),
            "--compare",
            server.url(),
            "--rounds",
            "2",
            "--duration",
            "1500ms",
            "--warm-up",
            "100ms",
            "--clients",
            "2",
            "--conns",
            "2",
            "--key-space",
            "100",
            "--json",
            &json,
            "--hdr",
            &hdr,
            "--html",
            &html,
            "--pids",
            &pid,
            "--compare-pids",
            &pid,
        ]);
        for part in [
            "round 1 ",
            "round 2 ",
            "p99.99",
            "second over first",
            "us of CPU per request",
            "MiB resident",
            "read back 100 keys",
        ] {
            assert!(told.contains(part), "{part}: {told}");
        }

        let report: Value = serde_json::from_str(&fs::read_to_string(json).unwrap()).unwrap();
        let rounds = report["rounds"].as_array().unwrap();
        assert_eq!(rounds.len(), 4);
        let sides: Vec<u64> = rounds.iter().map(|round| number(&round["side"])).collect();
        assert_eq!(sides, [0, 1, 1, 0], "they take turns");
        let ratios = report["comparison"].as_array().unwrap();
        for name in [
            "per second",
            "p50",
            "p99",
            "p99.9",
            "longest gap",
            "server CPU",
            "peak memory",
        ] {
            let found = ratios.iter().find(|ratio| ratio[0] == name);
            let ratio = &found.unwrap_or_else(|| panic!("no {name}: {told}"))[1];
            assert_eq!(ratio["rounds"].as_array().unwrap().len(), 2);
            let (low, high) = (ratio["low"].as_f64(), ratio["high"].as_f64());
            assert!(
                low.zip(high).is_none_or(|(low, high)| low <= high),
                "{ratio}"
            );
        }
        let version = report["machine"]["servers"][0][1].as_str().unwrap();
        assert!(version.starts_with('3'), "{version}");
        let points = rounds[0]["points"].as_array().unwrap();
        assert!(points.len() >= 2, "{points:?}");

        // Each second of each round, by method.
        let log = fs::read_to_string(hdr).unwrap();
        assert!(
            log.starts_with("#[Histogram log format version 1.3]\n"),
            "{log}"
        );
        let intervals: Vec<&str> = log
            .lines()
            .filter(|line| line.starts_with("Tag="))
            .collect();
        for method in ["/get,", "/put,"] {
            let of_method = intervals
                .iter()
                .filter(|line| line.contains(method))
                .count();
            assert!(of_method >= 8, "{log}");
        }
        // What HdrHistogram's tools look for: a cookie of the compressed second version.
        assert!(
            intervals.iter().all(|line| line.contains(",HISTFAAAA")),
            "{log}"
        );

        let page = fs::read_to_string(html).unwrap();
        assert_eq!(page.matches("<svg ").count(), 3, "{page}");
        assert!(page.matches("<polyline ").count() >= 4 * 3, "{page}");
        for foreign in ["<script", "<link", "src=", "@import", "url("] {
            assert!(!page.contains(foreign), "{foreign} in {page}");
        }
    });
}

#[test]
fn progress_is_told_on_standard_error_and_only_if_asked_for() {
    with_server(|server| {
        let flags = [
            "put",
            "--endpoint",
            server.url(),
            "--duration",
            "1s",
            "--warm-up",
            "0s",
            "--clients",
            "1",
            "--conns",
            "1",
        ];
        let quiet = bench(&flags);
        let errors = text(&quiet.stderr);
        assert_eq!(
            errors
                .lines()
                .find(|line| !line.starts_with("warning: this development build")),
            None,
            "standard error is no terminal here"
        );
        let told = bench(&[&flags[..], &["--progress"]].concat());
        assert!(
            text(&told.stderr).contains("errors 0"),
            "{}",
            text(&told.stderr)
        );
        assert!(!text(&told.stdout).contains("errors 0"));
    });
}

/// Runs it until a line on standard error has `part`, kills a server, and returns what it printed and how it ended.
fn killed_at(kill: impl FnOnce(), args: &[&str], part: &str) -> (String, Option<i32>) {
    let mut command = Command::new(binary());
    command.arg("bench").args(args);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    lines.find(|line| line.as_ref().unwrap().contains(part));
    kill();
    // It must not wait for somebody who reads them.
    lines.for_each(drop);
    let output = child.wait_with_output().unwrap();
    (text(&output.stdout), output.status.code())
}

#[test]
fn run_whose_server_dies_has_its_reports_all_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let server = Setup::new(binary(), &dir.path().join("data")).start();
    let url = server.url().to_owned();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (json, html) = (path("r.json"), path("r.html"));
    let flags = ["put", "--endpoint", &url, "--duration", "3s", "--progress"];
    let files = ["--json", &json, "--html", &html];
    let (told, code) = killed_at(
        || server.kill_9(),
        &[&flags[..], &files].concat(),
        "errors 0",
    );
    assert_eq!(code, Some(1), "{told}");
    let report: Value = serde_json::from_str(&fs::read_to_string(json).unwrap()).unwrap();
    assert!(number(&report["rounds"][0]["requests"]) > 0, "{report}");
    assert!(fs::read_to_string(html).unwrap().contains("<svg "));
}

#[test]
fn run_whose_first_endpoint_dies_reads_back_from_the_others_and_says_why_requests_failed() {
    let timers = ["--heartbeat-interval", "50", "--election-timeout", "500"];
    let mut cluster = Cluster::start(binary(), 3, &timers);
    let urls = cluster.urls().join(",");
    let flags = ["put", "--endpoint", &urls, "--duration", "3s", "--progress"];
    let (told, code) = killed_at(|| cluster.kill(0), &flags, "errors 0");
    assert_eq!(code, Some(1), "{told}");
    assert!(
        told.contains("read back") && told.contains(" 0 lost"),
        "{told}"
    );
    let reasons = [" refused: ", " failed: "];
    assert!(reasons.iter().any(|reason| told.contains(reason)), "{told}");
}

#[test]
fn suite_whose_server_dies_prints_what_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let server = Setup::new(binary(), &dir.path().join("data")).start();
    let url = server.url().to_owned();
    let flags = [
        "suite",
        "--peer",
        &url,
        "--endpoint",
        &url,
        "--rows",
        "put1,range",
    ];
    let short = ["--rounds", "1", "--duration", "500ms", "--warm-up", "0s"];
    let (told, code) = killed_at(
        || server.kill_9(),
        &[&flags[..], &short].concat(),
        "suite: Range",
    );
    assert_eq!(code, Some(1), "{told}");
    assert!(told.contains("| put, 1 client, p50 |"), "{told}");
}
