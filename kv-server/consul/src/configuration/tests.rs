use std::fs;

use proptest::prelude::*;
use serde_json::json;
use tempfile::TempDir;

use super::*;

/// Writes files in a directory of their own.
#[expect(
    clippy::disallowed_methods,
    reason = "users' own files, not those of the log"
)]
fn files(files: &[(&str, &[u8])]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    directory
}

fn bodies(definitions: &[Definition]) -> Value {
    let bodies = definitions.iter().map(|definition| definition.body.clone());
    bodies.collect::<Vec<_>>().into()
}

#[test]
fn settings_are_read_in_the_types_that_people_write() {
    let read = parse(
        r#"
        node_name = "a" node_id = "b" node_meta { rack = 7 } datacenter = "dc2" data_dir = "/data"
        server = "true" bootstrap = 1 bootstrap_expect = "3" retry_join = "10.0.0.1" start_join = ["10.0.0.2"]
        client_addr = "127.0.0.1 ::1" bind_addr = "0.0.0.0" advertise_addr = "10.0.0.3"
        addresses { http = "127.0.0.2" } ports { http = 8501 https = -1 dns = "8601" }
        domain = "example." session_ttl_min = "1s"
        dns_config { node_ttl = "10s" service_ttl { "web*" = "1m30s" } only_passing = true udp_answer_limit = 5 soa { min_ttl = 6 } }
        limits { kv_max_value_size = 1048576 txn_max_req_len = 2097152 }
        http_config { allow_write_http_from = ["10.0.0.0/8"] }
        acl {
          enabled = true
          default_policy = "deny"
          tokens { master = "old" agent = "agent" }
          tokens { initial_management = "new" }
        }
        enable_script_checks = false enable_local_script_checks = true
        "#,
    );
    let read = read.unwrap();
    assert_eq!(read.node_name.as_deref(), Some("a"));
    assert_eq!(
        read.node_meta,
        BTreeMap::from([("rack".to_owned(), "7".to_owned())])
    );
    assert_eq!(
        (read.server, read.bootstrap, read.bootstrap_expect),
        (Some(true), Some(true), Some(3))
    );
    assert_eq!(read.join, ["10.0.0.1", "10.0.0.2"]);
    let ports = Ports {
        http: Some(8501),
        https: Some(-1),
        dns: Some(8601),
        server: None,
    };
    assert_eq!(read.ports, ports);
    assert_eq!(read.addresses.http.as_deref(), Some("127.0.0.2"));
    assert_eq!(read.session_ttl_min, Some(Duration::from_secs(1)));
    assert_eq!(read.dns.service_ttl["web*"], Duration::from_secs(90));
    assert_eq!(
        (read.dns.udp_answer_limit, read.dns.soa_min_ttl),
        (Some(5), Some(6))
    );
    assert_eq!(read.kv_max_value_size, Some(1 << 20));
    assert_eq!(read.allow_write_http_from, ["10.0.0.0/8"]);
    assert_eq!(
        (read.acl.enabled, read.acl.allows_by_default),
        (Some(true), Some(false))
    );
    assert_eq!(read.acl.initial_management.as_deref(), Some("new"));
    assert_eq!(read.acl.agent.as_deref(), Some("agent"));
    assert_eq!(
        (read.enable_script_checks, read.enable_local_script_checks),
        (Some(false), Some(true))
    );
    assert_eq!(read.unknown, BTreeSet::new());
    let options = read.acl.options().unwrap();
    assert_eq!(
        (
            options.initial_management.as_str(),
            options.allows_by_default
        ),
        ("new", false)
    );
    assert_eq!(Acl::default().options(), None);
    let shown = format!("{read:?} {:?}", read.acl);
    assert!(
        !shown.contains("new") && !shown.contains("agent"),
        "{shown}"
    );
}

#[test]
fn wrong_value_is_refused_with_its_name_and_without_a_secret() {
    let cases = [
        ("node_name = [1]", "node_name: a list is not a string"),
        (
            "server = \"maybe\"",
            "server: \"maybe\" is not true or false",
        ),
        (
            "ports { http = 70000 }",
            "ports.http: 70000 is not a port, or -1 for none",
        ),
        ("ports = 1", "ports: 1 is not a block"),
        (
            "session_ttl_min = 10",
            "session_ttl_min: 10 is not a duration such as \"10s\" or \"1h30m\"",
        ),
        (
            "dns_config { service_ttl { a = \"x\" } }",
            "dns_config.service_ttl.a: \"x\" is not a duration such as \"10s\" or \"1h30m\"",
        ),
        (
            "limits { kv_max_value_size = -1 }",
            "limits.kv_max_value_size: -1 is not an integer in the allowed range",
        ),
        (
            "acl { default_policy = \"maybe\" }",
            "acl.default_policy: \"maybe\" is neither \"allow\" nor \"deny\"",
        ),
        (
            "acl { tokens { agent = [\"secret\"] } }",
            "acl.tokens.agent: a list is not a string",
        ),
        (
            "bind_addr = \"{{ GetPrivateIP }}\"",
            "bind_addr: \"{{ GetPrivateIP }}\" is not an address; templates are not supported",
        ),
        ("service = \"web\"", "service: a definition must be a block"),
        (
            "service \"web\" { port = 80 }",
            "service: the definition has no name",
        ),
        (
            "service { name = \"a\" check = 1 }",
            "service.check: a definition must be a block",
        ),
        ("a = ", "line 1, column 5: expected a value, found the end"),
    ];
    for (text, why) in cases {
        assert_eq!(parse(text).unwrap_err(), why, "{text}");
    }
}

#[test]
fn names_without_effect_are_told_once_each() {
    let read = parse(
        "performance { raft_multiplier = 1 } ui_config { enabled = true } ports { serf_lan = 1 http = 2 } acl { tokens { replication = \"a\" } } skip_leave_on_interrupt = true",
    );
    let unknown: Vec<_> = read.unwrap().unknown.into_iter().collect();
    assert_eq!(
        unknown,
        ["acl.tokens.replication", "ports.serf_lan", "ui_config"]
    );
}

#[test]
fn definitions_are_read_in_all_their_forms() {
    let hcl = r#"
        service { name = "a" tags = "x" check { ttl = "1s" } check { http = "http://localhost" interval = "5s" } }
        service { name = "b" }
        services { id = "c" checks = [{ tcp = "localhost:1" }] check = { ttl = "2s" } }
        checks = [{ name = "d" ttl = "3s" }]
        check { id = "e" args = ["true"] }
    "#;
    let read = parse(hcl).unwrap();
    let checks = json!([{"ttl": "1s"}, {"http": "http://localhost", "interval": "5s"}]);
    let services = json!([
        {"name": "a", "tags": ["x"], "checks": checks},
        {"name": "b"},
        {"id": "c", "checks": [{"ttl": "2s"}, {"tcp": "localhost:1"}]},
    ]);
    assert_eq!(bodies(&read.services), services);
    assert_eq!(
        bodies(&read.checks),
        json!([{"id": "e", "args": ["true"]}, {"name": "d", "ttl": "3s"}])
    );

    let json = r#"{"services": [{"Name": "a", "Tags": ["x"], "Check": {"TTL": "1s"}}], "check": {"Name": "d", "TTL": "3s"}}"#;
    let read = parse(json).unwrap();
    assert_eq!(
        bodies(&read.services),
        json!([{"Name": "a", "Tags": ["x"], "checks": [{"TTL": "1s"}]}])
    );
    assert_eq!(bodies(&read.checks), json!([{"Name": "d", "TTL": "3s"}]));
}

#[test]
fn directory_is_read_in_order_of_names_and_later_files_win() {
    let directory = files(&[
        ("b.json", br#"{"node_name": "b", "node_meta": {"x": "2", "z": "3"}, "service": {"name": "b"}}"#),
        ("a.hcl", b"node_name = \"a\" datacenter = \"dc9\" node_meta { x = 1 y = 1 } service { name = \"a\" }"),
        ("notes.txt", b"{"),
        ("b.json.bak", b"{"),
        ("below/c.hcl", b"node_name = \"c\""),
        ("file", b"acl { enabled = true }"),
    ]);
    let of = |paths: &[PathBuf]| read(paths).unwrap();
    let all = of(&[directory.path().to_owned(), directory.path().join("file")]);
    assert_eq!(all.node_name.as_deref(), Some("b"));
    assert_eq!(all.datacenter.as_deref(), Some("dc9"));
    let meta: Vec<_> = all
        .node_meta
        .iter()
        .map(|(name, value)| format!("{name}{value}"))
        .collect();
    assert_eq!(meta, ["x2", "y1", "z3"]);
    assert_eq!(bodies(&all.services), json!([{"name": "a"}, {"name": "b"}]));
    assert_eq!(all.services[1].path, directory.path().join("b.json"));
    assert_eq!(all.acl.enabled, Some(true));
    assert!(read(&[directory.path().join("none")]).is_err());
}

#[test]
fn files_are_read_as_editors_save_them() {
    let text = "# é\r\nnode_name = \"é\"\r\n";
    let utf16 = |order: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(order)
            .collect()
    };
    let saved = [
        text.as_bytes().to_vec(),
        format!("\u{feff}{text}").into_bytes(),
        "\u{feff}{\"node_name\": \"é\"}".as_bytes().to_vec(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ];
    for bytes in saved {
        let directory = files(&[("a.json", &bytes)]);
        let read = read(&[directory.path()]).unwrap();
        assert_eq!(read.node_name.as_deref(), Some("é"), "{bytes:?}");
    }
    for empty in ["", "\u{feff}", "\r\n", "# nothing"] {
        assert!(parse(empty).unwrap() == Configuration::default());
    }
    let latin = files(&[("a.hcl", b"# a\n# \xe9\n")]);
    let error = read(&[latin.path()]).unwrap_err();
    assert_eq!(error.why, "line 2: not valid UTF-8; save the file as UTF-8");
    assert_eq!(error.path, latin.path().join("a.hcl"));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    #[test]
    fn any_settings_are_read_or_refused(names in prop::collection::vec(
        (prop::sample::select(vec!["service", "checks", "acl", "ports", "dns_config", "node_meta", "limits", "server", "retry_join"]),
         prop::sample::select(vec!["1", "\"a\"", "{}", "[{}]", "[1]", "{ a = 1 }", "{ http = [] tokens = 1 }", "[{ name = \"a\" check = {} }]"])), 0..6)
    ) {
        let text: String = names.iter().map(|(name, value)| format!("{name} = {value}\n")).collect();
        let _result = parse(&text);
    }
}
