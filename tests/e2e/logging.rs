//! The server's log, as the program that reads it sees it.

use std::io::{ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};

use flotilla_tests::http::{receive, send};
use flotilla_tests::process::{READY, Setup, free_port};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::binary;
use crate::consul::until;

/// Kills the process when a test fails.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn server_whose_log_reader_stalls_serves_and_stops() {
    // A socket, like the one of systemd's journal, whose buffer is full from the start.
    let (mut output, _reader) = UnixStream::pair().unwrap();
    output.set_nonblocking(true).unwrap();
    let full = std::iter::repeat_with(|| output.write(b"\n")).find_map(Result::err);
    assert_eq!(full.unwrap().kind(), ErrorKind::WouldBlock);
    output.set_nonblocking(false).unwrap();
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let child = Command::new(binary())
        .args(["server", "--log-level=debug"])
        .arg(format!("--listen-client-urls=http://127.0.0.1:{port}"))
        .arg(format!(
            "--listen-peer-urls=http://127.0.0.1:{}",
            free_port()
        ))
        .current_dir(dir.path())
        .stderr(OwnedFd::from(output))
        .spawn();
    let mut server = Running(child.unwrap());
    until("acknowledged write", || {
        let put = br#"{"key": "YQ==", "value": "Yg=="}"#;
        let sent = send(port, "POST /v3/kv/put", "Host: localhost", put);
        let response = sent.ok().and_then(receive);
        response.is_some_and(|response| response.status == 200)
    });
    kill_process(Pid::from_child(&server.0), Signal::TERM).unwrap();
    until("exit", || server.0.try_wait().unwrap().is_some());
    assert_eq!(server.0.wait().unwrap().code(), Some(0));
}

#[test]
fn log_in_etcds_format_has_its_keys_up_to_the_last_line() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    setup.flags = vec!["--log-format=etcd".to_owned()];
    let mut server = setup.start();
    server.terminate();
    assert_eq!(server.wait_exit().code(), Some(0));
    let mut messages = Vec::new();
    for line in server.log().lines() {
        let fields: Value = serde_json::from_str(line).unwrap();
        let text = |key: &str| fields[key].as_str().unwrap();
        assert!(["info", "warn"].contains(&text("level")), "{line}");
        assert!(text("ts").ends_with('Z'), "{line}");
        assert!(text("caller").contains(".rs:"), "{line}");
        messages.push(text("msg").to_owned());
    }
    assert!(messages.iter().any(|message| message.contains(READY)));
    assert_eq!(messages.last().unwrap(), "stopped");
}
