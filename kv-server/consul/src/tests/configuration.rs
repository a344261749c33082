//! Starts and reloads with real files, as clients see them.
#![expect(
    clippy::disallowed_methods,
    reason = "users' own files, not those of the log"
)]

use std::fs;

use serde_json::json;
use tempfile::TempDir;

use super::{Client, Reply};
use crate::configuration::{Checked, Source};
use crate::live::{Process, Warnings};
use crate::{Agent, Scripts};

const DENY: &str =
    r#"acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;

struct Started {
    client: Client,
    dir: TempDir,
    warnings: Warnings,
}

impl Started {
    async fn with(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.hcl");
        fs::write(&path, text).unwrap();
        let files = Checked::read(vec![Source::Path(path)]).unwrap();
        let given = &files.configuration;
        let client = Client::of(Agent {
            acl: given.acl.options(),
            default_token: given.acl.default.clone().unwrap_or_default(),
            meta: given.node_meta.clone(),
            scripts: match given.enable_local_script_checks {
                Some(true) => Scripts::OfFiles,
                _ => Scripts::Never,
            },
            ..Agent::default()
        })
        .await;
        let process = Process {
            data_dir: Some(dir.path().to_owned()),
            ..Process::default()
        };
        let warnings = process.warnings.clone();
        client.server.configure("dc1", files, process);
        crate::agent::load(&client.server).await.unwrap();
        Self {
            client,
            dir,
            warnings,
        }
    }

    async fn reload(&self, text: &str) -> Reply {
        fs::write(self.dir.path().join("a.hcl"), text).unwrap();
        self.client.put("/v1/agent/reload?token=root", "").await
    }

    /// The ids of the agent's `services` or `checks`.
    async fn ids(&self, of: &str) -> Vec<String> {
        let all = self.client.get(&format!("/v1/agent/{of}?token=root")).await;
        all.json().as_object().unwrap().keys().cloned().collect()
    }

    async fn write_status(&self, token: &str) -> u16 {
        let path = format!("/v1/kv/a?token={token}");
        self.client.put(&path, "1").await.status
    }
}

#[tokio::test]
async fn wrong_definitions_are_skipped_and_all_others_registered() {
    let server = Started::with(
        r#"check { name = "of-z" service_id = "z" ttl = "1m" }
        service { name = "sidecar" connect { sidecar_service {} } }
        service { name = "no-interval" check { tcp = "127.0.0.1:1" } }
        service { name = "misspelt" chek { ttl = "1m" } }
        service { name = "z" port = "80" meta = [{ n = 1 }] check { id = "alive" ttl = "1m" } }"#,
    )
    .await;
    assert_eq!(server.ids("services").await, ["z"]);
    assert_eq!(server.ids("checks").await, ["alive", "of-z"]);
    let z = server.client.get("/v1/agent/service/z").await.json();
    assert_eq!((&z["Port"], &z["Meta"]["n"]), (&json!(80), &json!("1")));
    let warnings = server.warnings.get();
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    for (warning, line) in warnings.iter().zip(2..) {
        assert!(warning.contains(&format!("a.hcl:{line}: ")), "{warning}");
    }

    // Nothing is left to retry, so a removal lasts.
    server
        .client
        .put("/v1/agent/service/deregister/z", "")
        .await;
    crate::agent::load(&server.client.server).await.unwrap();
    assert!(server.ids("services").await.is_empty());
}

#[tokio::test]
async fn services_of_files_come_and_go_with_them() {
    const WEB: &str = r#"service { name = "web" checks = [{ args = ["true"] interval = "10s" }] }
        check { name = "memory" ttl = "1m" }"#;
    const SCRIPTS: &str = "enable_local_script_checks = true\n";
    let refused = Started::with("").await.reload(WEB).await;
    let text = refused.text();
    assert!(text.contains("a.hcl:1: Scripts are disabled"), "{text}");

    let server = Started::with(SCRIPTS).await;
    let (path, own) = ("/v1/agent/service/register", r#"{"Name": "own"}"#);
    assert_eq!(server.client.put(path, own).await.status, 200);
    for _ in 0..2 {
        assert_eq!(server.reload(&format!("{SCRIPTS}{WEB}")).await.status, 200);
        assert_eq!(server.ids("services").await, ["own", "web"]);
        assert_eq!(server.ids("checks").await, ["memory", "service:web"]);
    }
    assert_eq!(server.reload(SCRIPTS).await.status, 200);
    assert_eq!(server.ids("services").await, ["own"]);
    assert!(server.ids("checks").await.is_empty());
}

#[tokio::test]
async fn definition_that_turns_wrong_keeps_its_registration_and_its_checks() {
    let web = |check: &str| format!(r#"service {{ name = "web" check {{ {check} }} }}"#);
    let server = Started::with(&(web(r#"ttl = "1m""#) + r#"service { name = "old" }"#)).await;
    for wrong in ["ttl = 30", r#"udp = "127.0.0.1:1""#] {
        let reply = server
            .reload(&(web(wrong) + r#"service { name = "new" }"#))
            .await;
        assert_eq!(reply.status, 500);
        assert!(
            reply.text().contains("skipped the service \"web\""),
            "{reply:?}"
        );
        assert_eq!(server.ids("services").await, ["new", "web"]);
        assert_eq!(server.ids("checks").await, ["service:web"]);
    }
    let reply = server.reload(r#"servce { name = "web" }"#).await;
    assert!(
        reply.status == 500 && reply.text().contains("servce"),
        "{reply:?}"
    );
    assert_eq!(server.ids("services").await, ["new", "web"]);
    assert_eq!(server.reload("").await.status, 200);
    assert!(server.ids("services").await.is_empty() && server.warnings.get().is_empty());
}

#[tokio::test(start_paused = true)]
async fn reload_without_a_leader_applies_tokens_at_once_and_definitions_later() {
    let server = Started::with(&format!(r#"{DENY} acl_token = "root""#)).await;
    server.client.member.lose_leader(true);
    let reply = server
        .reload(&format!(r#"{DENY} service {{ name = "web" }}"#))
        .await;
    assert_eq!(reply.status, 500);
    assert_eq!(&*server.client.server.default_token(), "");
    assert!(server.warnings.get()[0].contains("not all definitions"));
    server.client.member.lose_leader(false);
    crate::agent::load(&server.client.server).await.unwrap();
    assert_eq!(server.ids("services").await, ["web"]);
    assert!(server.warnings.get().is_empty());
}

#[tokio::test]
async fn reload_replaces_tokens_metadata_and_blocked_endpoints() {
    let first = r#"acl { tokens { default = "root" agent_recovery = "rescue" } } node_meta { a = 1 b = 1 }"#;
    let server = Started::with(&format!("{DENY} {first}")).await;
    let client = &server.client;
    assert_eq!(server.write_status("").await, 200);
    assert_eq!(&*client.server.dns_token(), "root");
    let next = r#"acl { tokens { dns = "dns" } } node_meta { b = 2 } http_config { block_endpoints = ["/v1/kv/secret"] }"#;
    assert_eq!(server.reload(&format!("{DENY} {next}")).await.status, 200);
    assert_eq!(server.write_status("").await, 403);
    assert_eq!(client.get("/v1/agent/self?token=rescue").await.status, 403);
    assert_eq!(&*client.server.dns_token(), "dns");
    let own = client.get("/v1/agent/self?token=root").await.json();
    let nodes = client.get("/v1/catalog/nodes?token=root").await.json();
    assert_eq!([&own["Meta"], &nodes[0]["Meta"]], [&json!({"b": "2"}); 2]);
    assert_eq!(own["DebugConfig"]["ACLsEnabled"], true);
    for (key, status) in [("secret/a", 403), ("%73ecret", 403), ("other", 200)] {
        let reply = client.put(&format!("/v1/kv/{key}?token=root"), "1").await;
        assert_eq!(reply.status, status, "{key}");
    }
    client
        .put("/v1/agent/token/dns?token=root", r#"{"Token": "set"}"#)
        .await;
    assert_eq!(server.reload(&format!("{DENY} {next}")).await.status, 200);
    assert_eq!(&*client.server.dns_token(), "set");
}

#[tokio::test]
async fn reload_that_cannot_be_obeyed_changes_nothing() {
    let server = Started::with(r#"service { name = "old" }"#).await;
    for wrong in [
        DENY,
        "server = 7",
        "verify_incomming = true",
        "acl_token = secret",
    ] {
        let reply = server
            .reload(&format!("service {{ name = \"new\" }}\n{wrong}"))
            .await;
        assert_eq!(reply.status, 500, "{wrong}");
        assert_eq!(server.ids("services").await, ["old"]);
        assert!(!server.warnings.get().concat().contains("secret"));
        assert!(
            server.warnings.get()[0].contains("changed nothing"),
            "{wrong}"
        );
    }
    for (name, value) in [("domain", "other"), ("log_level", "debug")] {
        let reply = server.reload(&format!("{name} = {value:?}")).await;
        assert_eq!(reply.status, 200);
        let warnings = server.warnings.get();
        let expected = format!("{name}: changed since the start, which needs a restart");
        assert!(
            warnings.len() == 1 && warnings[0].contains(&expected),
            "{warnings:?}"
        );
    }
}

#[tokio::test]
async fn secret_of_both_management_and_recovery_manages_everything() {
    let server = Started::with(&format!(
        r#"{DENY} acl {{ tokens {{ agent_master = "root" }} }}"#
    ))
    .await;
    assert_eq!(server.write_status("root").await, 200);
}

#[tokio::test]
async fn bootstrap_is_reset_once_by_a_file_with_its_index() {
    let server = Started::with(r#"acl { enabled = true default_policy = "deny" }"#).await;
    let bootstrap = || server.client.put("/v1/acl/bootstrap", "");
    let first = bootstrap().await.json();
    let refusal = bootstrap().await;
    let (_, index) = refusal.text().rsplit_once(' ').unwrap();
    let index = index.trim_end_matches(')');
    let file = server.dir.path().join("acl-bootstrap-reset");
    fs::write(&file, format!("{index}0")).unwrap();
    assert_eq!(bootstrap().await.status, 403);
    fs::write(&file, format!("\u{feff}{index}\r\n")).unwrap();
    let second = bootstrap().await.json();
    assert!(!file.exists());
    for token in [first, second] {
        assert_eq!(
            server
                .write_status(token["SecretID"].as_str().unwrap())
                .await,
            200
        );
    }
    // As if the server had crashed before it removed the file.
    fs::write(&file, index).unwrap();
    assert_eq!(bootstrap().await.status, 403);
}
