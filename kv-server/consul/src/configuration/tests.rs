use std::fs;

use proptest::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::table::Use;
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
            "bind_addr = \"{{ GetIP }}\"",
            "bind_addr: \"{{ GetIP }}\": the template function `GetIP` is not supported",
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

fn checked(text: &str) -> Result<Checked, String> {
    let (name, text) = ("f".to_owned(), format!("{text}\n"));
    Checked::read(vec![Source::Text { name, text }])
}

/// A file that sets one key.
fn with_key(name: &str, value: &Value) -> Result<Checked, String> {
    let nest = |value, key: &str| json!({ key: value });
    let settings = match name {
        "telemetry.disable_compat_1.9" => json!({"telemetry": {"disable_compat_1.9": value}}),
        _ => name.rsplit('.').fold(value.clone(), nest),
    };
    checked(&settings.to_string())
}

#[test]
fn every_key_of_the_table_is_obeyed_or_named_or_refused() {
    let page = include_str!("../../../../docs/reference/consul.md");
    let texts = [
        "deny",
        "1s",
        "10.0.0.0/8",
        "TLSv1_3",
        "AAAAAAAAAAAAAAAAAAAAAA==",
    ]
    .map(Value::from);
    let others = [json!(true), json!(7), json!({"name": "1s"})];
    let mut seen = BTreeSet::new();
    for (name, usage) in table::keys() {
        assert!(seen.insert(name) && !table::is_section(name), "{name}");
        let mut samples = texts.iter().chain(&others);
        let mut read = samples.find_map(|value| with_key(name, value).ok());
        if let Use::Refused(value) = usage {
            let refusal = with_key(name, &value.into()).unwrap_err();
            assert!(refusal.starts_with(&format!("f:1: {name}: ")), "{refusal}");
            read = with_key(name, &false.into()).ok();
        }
        let mut read = read.unwrap_or_else(|| panic!("{name} takes no value"));
        let start = format!("f:1: {name}: ignored, because ");
        let is_named = read.notes.iter().any(|note| note.text.starts_with(&start));
        let is_obeyed = matches!(usage, Use::Reloaded | Use::AtStart | Use::Guard);
        assert_ne!(is_named, is_obeyed, "{name}");
        let last = name.rsplit('.').next().unwrap();
        let is_documented = page.contains(&format!("{last}`"));
        assert!(
            is_documented || matches!(usage, Use::Ignored(_) | Use::Unneeded),
            "{name}"
        );
        // The program that opens the listeners looks these up.
        let of_listeners = ["verify_", "tls_", "_file", "unix_sockets"];
        let is_of_listeners = of_listeners.iter().any(|part| name.contains(part));
        read.configuration.unknown.clear();
        let has_effect = read.configuration != Configuration::default()
            || !read.blocked_endpoints.is_empty()
            || read.peer_access.requires_secret()
            || !read.peer_access.networks.is_empty()
            || (is_of_listeners && read.setting(name).is_some());
        assert!(has_effect || !is_obeyed, "{name}");
    }
}

#[test]
fn every_misspelling_of_a_protective_key_is_refused() {
    let guards =
        table::keys().filter(|(name, usage)| *usage == Use::Guard && !name.contains("script"));
    let others = [
        "http_config.block_endpoints",
        "acl.tokens.initial_management",
    ];
    for name in guards.map(|(name, _)| name).chain(others) {
        for at in name.match_indices(char::is_alphabetic).map(|(at, _)| at) {
            let (before, after) = (&name[..at], &name[at + 1..]);
            let upper = name[at..=at].to_uppercase();
            for wrong in [
                format!("{before}{after}"),
                format!("{before}{upper}{after}"),
            ] {
                let refusal = with_key(&wrong, &json!("deny")).map(drop);
                assert!(
                    refusal.is_err_and(|why| why.contains("unknown key")),
                    "{wrong}"
                );
            }
        }
    }
    for misplaced in [
        "default_policy = \"deny\"",
        "acl.enabled = true",
        "acl { policy = \"deny\" }",
        "ports { acl { enabled = true } }",
        "security { verify_incoming = true }",
        "ports { htp = -1 }",
        "ports.http = -1",
        "addresses.http = \"127.0.0.1\"",
    ] {
        assert!(checked(misplaced).is_err(), "{misplaced}");
    }
}

#[test]
fn unknown_key_that_protects_nothing_is_skipped_with_its_place() {
    for (text, expected) in [
        (
            "\n\nnode_nme = 1",
            "f:3: node_nme: skipped an unknown key (did you mean node_name?)",
        ),
        (
            "{\"ports\": {\n\"dsn\": 1}}",
            "f:2: ports.dsn: skipped an unknown key (did you mean ports.dns?)",
        ),
        (
            "acl { tokens { agnet = 1 } }",
            "f:1: acl.tokens.agnet: skipped an unknown key (did you mean acl.tokens.agent?)",
        ),
        (
            "\"\\u001bfoo\" { a = 1 }",
            "f:1: \\u{1b}foo: skipped an unknown key",
        ),
    ] {
        assert_eq!(checked(text).unwrap().problems(), [expected]);
    }
    for harmless in [
        "verify_incomming = false",
        "acl { _comment = \"a\" }",
        "http_confg { use_cache = true }",
    ] {
        assert!(checked(harmless).is_ok(), "{harmless}");
    }
}

#[test]
fn all_mistakes_of_all_files_are_reported_at_once() {
    let directory = files(&[
        (
            "a.hcl",
            b"server = 7\nacl {\n  defualt_policy = \"deny\"\n}",
        ),
        ("b.json", b"{"),
        (
            "c.json",
            b"# c\r{\r\"ports\": {\"http\": \"x\"},\r\"services\": [{\"name\": \"a\"},\r{}]}\r",
        ),
    ]);
    let refusal = Checked::read(vec![Source::Path(directory.path().to_owned())]).unwrap_err();
    let start = format!("{}/", directory.path().display());
    let lines = refusal
        .lines()
        .map(|line| line.strip_prefix(&start).unwrap());
    let places: Vec<_> = lines.map(|line| line.split(": ").next().unwrap()).collect();
    assert_eq!(
        places,
        ["a.hcl:3", "a.hcl:1", "b.json", "c.json:5", "c.json:3"],
        "{refusal}"
    );
}

#[test]
fn old_names_and_repeated_blocks_keep_access_control_on() {
    for text in [
        r#"acl_datacenter = "dc1" acl_default_policy = "deny" acl_master_token = "root""#,
        r#"acl { enabled = true default_policy = "deny" tokens { master = "root" } } acl { tokens { agent = "a" } }"#,
        r#"acl { default_policy = "deny" } acl_default_policy = "allow" acl_datacenter = "dc1" acl_master_token = "root""#,
    ] {
        let options = parse(text).unwrap().acl.options().unwrap();
        assert!(
            !options.allows_by_default && options.initial_management == "root",
            "{text}"
        );
    }
    let without_effect = checked("acl { default_policy = \"deny\" }").unwrap();
    assert!(without_effect.problems()[0].contains("acl.enabled"));
}

#[test]
fn wrong_field_skips_its_definition_and_is_named_with_its_line() {
    for (field, expected, is_skipped) in [
        (
            "prot = 80",
            "service.prot: unknown key (did you mean port?)",
            true,
        ),
        (
            "port = \"http\"",
            "service.port: \"http\" is not an integer",
            true,
        ),
        (
            "health_check { ttl = \"1s\" }",
            "service.health_check: unknown key, which",
            true,
        ),
        (
            "check { ttl = 30 }",
            "service.checks.ttl: 30 is not a duration",
            true,
        ),
        (
            "check { interval = \"10\" }",
            "service.checks.interval: \"10\" is not a duration",
            true,
        ),
        (
            "weights { pasing = 1 }",
            "service.weights.pasing: unknown key",
            true,
        ),
        (
            "owner = \"shop\"",
            "service.owner: skipped an unknown key",
            false,
        ),
        ("namespace = \"shop\"", "service.namespace: ignored", false),
        (
            "} service { name = \"a\"",
            "the service \"a\" replaces the one",
            false,
        ),
    ] {
        let text =
            format!("service {{ name = \"b\" port = 1 }}\nservice {{ name = \"a\"\n{field} }}");
        let read = checked(&text).unwrap();
        let problems = read.problems();
        assert!(
            problems.len() == 1 && problems[0].starts_with(&format!("f:3: {expected}")),
            "{problems:?}"
        );
        assert_eq!(read.registrations[1].body.is_none(), is_skipped, "{field}");
    }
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
