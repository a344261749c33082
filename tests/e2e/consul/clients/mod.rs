//! Client agents, as real processes in front of real servers.

mod faults;
mod guards;
mod registrations;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use flotilla_tests::process::{Server, free_port};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Answer, SERVED, ask, read, until};
use crate::binary;

/// The files and ports of a client agent.
struct Host {
    port: u16,
    dns: u16,
    settings: Value,
    dir: TempDir,
}

impl Host {
    /// `more` adds to its settings, or replaces them.
    fn new(node: &str, server: u16, more: Value) -> Self {
        let (dir, port, dns) = (tempfile::tempdir().unwrap(), free_port(), free_port());
        let mut settings = json!({
            "node_name": node,
            "data_dir": dir.path().join("data"),
            "bind_addr": "127.0.0.9",
            "retry_join": [format!("127.0.0.1:{server}")],
            "ports": {"http": port, "dns": dns},
        });
        for (key, value) in more.as_object().unwrap() {
            settings[key] = value.clone();
        }
        Self {
            port,
            dns,
            settings,
            dir,
        }
    }

    fn write_settings(&self) -> PathBuf {
        let file = self.dir.path().join("consul.json");
        fs::write(&file, self.settings.to_string()).unwrap();
        file
    }

    fn spawn(&self) -> Server {
        let mut command = Command::new(binary());
        command
            .args(["consul", "agent", "-config-file"])
            .arg(self.write_settings());
        Server::spawn(&mut command, String::new())
    }

    fn start(&self) -> Server {
        let agent = self.spawn();
        agent.wait_for_line(SERVED);
        agent
    }

    fn journal(&self) -> PathBuf {
        Path::new(self.settings["data_dir"].as_str().unwrap()).join("client-agent")
    }

    /// Waits until the journal has the result of a TTL check.
    fn wait_for_saved(&self, check: &str) {
        let saved = || fs::read_to_string(self.journal().join("results.copy"));
        until("saved result", || {
            saved().is_ok_and(|json| json.contains(check))
        });
    }

    /// Puts something below `/v1/agent/`.
    fn try_put(&self, path: &str, body: Value) -> Answer {
        ask(
            self.port,
            "PUT",
            &format!("/v1/agent/{path}"),
            &body.to_string(),
        )
    }

    #[track_caller]
    fn put(&self, path: &str, body: Value) {
        assert_eq!(self.try_put(path, body), (200, String::new()), "{path}");
    }

    /// Registers a service whose TTL check passes.
    #[track_caller]
    fn register(&self, name: &str) {
        self.put("service/register", passing(name));
    }
}

fn passing(name: &str) -> Value {
    json!({"Name": name, "Check": {"TTL": "1h", "Status": "passing"}})
}

/// The checks of a node in the catalog, as `ID=STATUS`.
fn checks(server: u16, node: &str) -> Vec<String> {
    let all = read(server, &format!("/v1/health/node/{node}?token=root")).json();
    let all = all.as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    all.map(|check| format!("{}={}", text(&check["CheckID"]), text(&check["Status"])))
        .collect()
}

/// The ids of a node's services in the catalog.
fn services(server: u16, node: &str) -> Vec<String> {
    let found = read(server, &format!("/v1/catalog/node/{node}?token=root")).json();
    let all = found["Services"].as_object().into_iter().flatten();
    all.map(|(id, _)| id.clone()).collect()
}

fn session(port: u16) -> String {
    let (status, created) = ask(port, "PUT", "/v1/session/create", "");
    assert_eq!(status, 200, "{created}");
    serde_json::from_str::<Value>(&created).unwrap()["ID"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn has_session(server: u16, id: &str) -> bool {
    read(server, &format!("/v1/session/info/{id}"))
        .text()
        .contains(id)
}

fn stop(mut agent: Server) {
    agent.terminate();
    assert_eq!(agent.wait_exit().code(), Some(0), "{agent}");
}
