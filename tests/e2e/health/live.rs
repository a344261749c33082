//! What users see of it, in real time.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::Command;
use std::time::SystemTime;

use flotilla_tests::cluster::Cluster;
use flotilla_tests::http;
use serde_json::Value;

use crate::binary;

fn request(port: u16, path: &str) -> TcpStream {
    http::send(port, &format!("GET {path}"), "Host: localhost", b"").unwrap()
}

/// The body of a page.
fn page(port: u16, path: &str) -> String {
    http::receive(request(port, path)).unwrap().text()
}

fn json(port: u16, path: &str) -> Value {
    serde_json::from_str(&page(port, path)).unwrap()
}

fn status(url: &str, flags: &[&str]) -> String {
    let output = Command::new(binary())
        .args(["status", "--endpoints", url])
        .args(flags)
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

/// A member that was killed is an alert after half a minute, at the first member.
pub(super) fn member_is_told_of_everywhere(cluster: &Cluster, gone: usize, killed_at: SystemTime) {
    let (port, name) = (cluster.setups[0].port, format!("m{gone}"));
    let mut told = Value::Null;
    cluster.wait("alert", || {
        told = json(port, "/health?detail");
        let verdict = told["verdict"].as_str().unwrap();
        let alerts = told["active_alerts"].as_array().unwrap();
        verdict.starts_with(&format!("{name} has not answered for "))
            && verdict.ends_with("; reads and writes go on")
            && alerts.iter().any(|alert| alert["name"] == "member-silent")
    });
    let alerts = told["active_alerts"].as_array().unwrap();
    let alert = alerts.iter().find(|alert| alert["name"] == "member-silent");
    let killed_at = killed_at.duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let since = alert.unwrap()["since"].as_u64().unwrap();
    // A machine that is very busy may have missed the member a little before.
    assert!(since > killed_at.as_secs() + 20, "{since}, {killed_at:?}");
    assert_eq!(
        (&told["overall"], &told["may_fail"]),
        (&"degraded".into(), &0.into())
    );
    let metrics = page(port, "/metrics");
    let active = r#"flotilla_alert_active{alert="member-silent",level="warning"} 1"#;
    assert!(metrics.contains(active), "{metrics}");
    let url = cluster.setups[0].url();
    // On a busy machine an election may come between, which is told of first.
    cluster.wait("status that names the member, with advice", || {
        let text = status(&url, &[]);
        text.contains(&format!("{name} has not answered for "))
            && text.contains("systemctl status flotilla\n")
    });
    let events = status(&url, &["--events"]);
    assert!(
        events.contains(" leads in term ") && events.contains(&format!("lost {name}")),
        "{events}"
    );
    cluster.wait("answer as etcd's", || {
        page(port, "/health") == r#"{"health":"true","reason":""}"#
    });
}

#[test]
fn followers_get_everything_and_then_what_changes() {
    let cluster = Cluster::start(binary(), 1, &[]);
    let mut lines = BufReader::new(request(cluster.setups[0].port, "/health?follow"))
        .lines()
        .map(Result::unwrap);
    assert!(lines.next().unwrap().contains("200"));
    let mut objects = lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok());
    let first = objects.next().unwrap();
    for name in [
        "overall",
        "verdict",
        "active_alerts",
        "members",
        "events",
        "plots",
        "performance",
    ] {
        assert!(!first[name].is_null(), "{name}: {first}");
    }
    assert_eq!(first["members"][0]["name"], "m0");
    // Times are whole seconds, so a late sample can share one with the next.
    let began = first["plots"]["seconds"]["end"].as_u64();
    let is_later = |next: &Value| next["point"]["end"].as_u64() > began;
    let next = objects.by_ref().take(3).find(is_later).unwrap();
    assert!(
        next["plots"].is_null() && next["voters"].is_null(),
        "{next}"
    );
}
