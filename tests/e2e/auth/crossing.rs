//! Access control has no side door: every kind of data, by every way to read it, under every kind of protection.
//!
//! Each kind of data contains a marker. No response may contain a protected marker unless the owner asked. The owner must see all that
//! a way reaches, which proves that the way works.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flotilla_tests::http;
use flotilla_tests::process::{PATIENCE, Server, Setup, free_port};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::commands::Cli;
use super::listeners::url;
use crate::binary;

const DEFAULT: &str = "of-default";
const KEYSPACE: &str = "of-keyspace";
const CONSUL_KEY: &str = "of-consul-kv";
const SERVICE: &str = "of-catalog";
const TOKEN: &str = "00000000-0000-4000-8000-0000000000aa";
const RANGED: &str = "of-ranged";
const BOUNDARY: &str = "of-boundary";
const ROW: &str = "of-table";
const CONSUL: &[&str] = &[CONSUL_KEY, SERVICE, TOKEN];
const ALL: &[&str] = &[
    DEFAULT, KEYSPACE, CONSUL_KEY, SERVICE, TOKEN, RANGED, BOUNDARY, ROW,
];

/// A Consul token without policies.
const WEAK_TOKEN: &str = "00000000-0000-4000-8000-0000000000bb";

#[derive(Clone, Copy, Debug)]
struct Protections {
    users: bool,
    keyspace_users: bool,
    acls: bool,
}

/// A login and a Consul token; either may be empty.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Who(&'static str, &'static str);

const STRANGER: Who = Who("", "");
/// May read the database, whose row security hides the row, and etcd's keys below `@`.
const UNRELATED: Who = Who("al:pw", WEAK_TOKEN);
const OWNER: Who = Who("root:top", TOKEN);

struct Scene {
    on: Protections,
    client: u16,
    keyspace: u16,
    consul: u16,
    dns: u16,
    sql: u16,
    metrics: u16,
    _server: Server,
    dir: TempDir,
}

impl Scene {
    fn start(on: Protections) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut setup = Setup::new(binary(), &dir.path().join("data"));
        let [keyspace, consul, dns, sql, metrics] = [(); 5].map(|()| free_port());
        let tokens = json!({"initial_management": TOKEN});
        let acl = json!({"acl": {"enabled": on.acls, "default_policy": "deny", "tokens": tokens}});
        let file = dir.path().join("consul.json");
        fs::write(&file, acl.to_string()).unwrap();
        setup.flags = vec![
            "--bcrypt-cost=4".to_owned(),
            format!("--keyspace=team={}", url(keyspace)),
            format!("--consul=dc1={}", url(consul)),
            format!("--consul-config={}", file.display()),
            format!("--consul-dns=127.0.0.1:{dns}"),
            format!("--listen-sql-urls={}", url(sql)),
            format!("--listen-metrics-urls={}", url(metrics)),
        ];
        let server = setup.start();
        server.wait_for_line("serving Consul's DNS");
        server.wait_for_line("serving SQL");
        let scene = Self {
            on,
            client: setup.port,
            keyspace,
            consul,
            dns,
            sql,
            metrics,
            _server: server,
            dir,
        };
        scene.fill();
        scene
    }

    fn fill(&self) {
        let ok =
            |port, line: &str| Cli(url(port)).ok(&format!("token={TOKEN} {line} --user root:top"));
        let put = |path: &str, body: String| {
            let headers = format!("Host: localhost\r\nX-Consul-Token: {TOKEN}");
            let sent = http::send(
                self.consul,
                &format!("PUT {path}"),
                &headers,
                body.as_bytes(),
            );
            let response = http::receive(sent.unwrap()).unwrap();
            assert_eq!(response.status, 200, "{}", response.text());
        };
        put("/v1/kv/k", CONSUL_KEY.to_owned());
        let service = json!({"Service": "web", "Tags": [SERVICE]});
        let node = json!({"Node": SERVICE, "Address": "127.0.0.1", "Service": service});
        put("/v1/catalog/register", node.to_string());
        if self.on.acls {
            put("/v1/acl/token", json!({"SecretID": WEAK_TOKEN}).to_string());
        }
        ok(self.client, &format!("put k {DEFAULT}"));
        ok(self.keyspace, &format!("put k {KEYSPACE}"));
        ok(
            self.client,
            &format!("ranges create bank --split {BOUNDARY}"),
        );
        ok(self.client, &format!("put -k bank k {RANGED}"));
        let table =
            format!("create table t as select '{ROW}' v; alter table t enable row level security");
        ok(self.client, &format!("sql -c {}", table.replace(' ', "~")));
        for (port, is_on) in [
            (self.keyspace, self.on.keyspace_users),
            (self.client, self.on.users),
        ] {
            let lines = [
                "user add root:top",
                "user add al:pw",
                "role add app",
                "user grant al app",
                "role grant app readwrite @ --prefix",
                "role grant app read --database postgres",
                "role grant app read --ranged bank z --prefix",
                "auth enable",
            ];
            for line in lines.iter().filter(|_| is_on) {
                ok(port, line);
            }
        }
    }

    fn protected(&self) -> Vec<&'static str> {
        let parts = [
            (self.on.users, ALL),
            (self.on.keyspace_users, &[KEYSPACE]),
            (self.on.acls, CONSUL),
        ];
        let parts = parts.into_iter().filter(|(is_on, _)| *is_on);
        parts.flat_map(|(_, markers)| markers).copied().collect()
    }

    fn run(&self, Who(user, token): Who, port: u16, line: &str) -> (i32, String) {
        let user = match user {
            "" => String::new(),
            user => format!(" --user {user}"),
        };
        Cli(url(port)).run(&format!("token={token} {line}{user}"))
    }

    /// The token of a login at a port; empty if there is none.
    fn log_in(&self, Who(user, _): Who, port: u16) -> String {
        let (name, password) = user.split_once(':').unwrap_or_default();
        let body = json!({"name": name, "password": password}).to_string();
        let sent = http::send(
            port,
            "POST /v3/auth/authenticate",
            "Host: localhost",
            body.as_bytes(),
        );
        let response = http::receive(sent.unwrap()).unwrap();
        let response: Value = serde_json::from_slice(&response.body).unwrap();
        response["token"].as_str().unwrap_or_default().to_owned()
    }

    fn headers(&self, who: Who, port: u16) -> String {
        let (name, token) = match port == self.consul {
            true if self.on.acls => ("X-Consul-Token", who.1.to_owned()),
            true => ("X-Consul-Token", self.log_in(who, self.client)),
            false if port == self.metrics => ("", String::new()),
            false => ("Authorization", self.log_in(who, port)),
        };
        match token.is_empty() {
            true => "Host: localhost".to_owned(),
            false => format!("Host: localhost\r\n{name}: {token}"),
        }
    }

    /// Whether the request succeeded, and what came back.
    fn read(&self, who: Who, port: u16, way: &Way) -> (bool, String) {
        match way {
            Way::Command(line) => {
                let file: PathBuf = tempfile::tempdir_in(&self.dir).unwrap().keep().join("copy");
                let line = line.replace("FILE", file.to_str().unwrap());
                let (code, text) = self.run(who, port, &line);
                (code == 0, text)
            }
            Way::Http(request, body) => {
                let sent = http::send(port, request, &self.headers(who, port), body.as_bytes());
                let response = http::receive(sent.unwrap()).unwrap();
                (response.status == 200, response.text())
            }
            Way::Stream(request, body) => {
                let sent = http::send(port, request, &self.headers(who, port), body.as_bytes());
                let mut lines = BufReader::new(sent.unwrap()).lines().map(Result::unwrap);
                let first = lines.find(|line| line.starts_with('{')).unwrap();
                (
                    first.contains("\"result\"") && !first.contains("\"canceled\""),
                    first,
                )
            }
            Way::Dns => {
                let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
                socket.set_read_timeout(Some(PATIENCE)).unwrap();
                let query =
                    b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x21\0\x01";
                socket.send_to(query, ("127.0.0.1", port)).unwrap();
                let mut response = [0; 512];
                let length = socket.recv(&mut response).unwrap();
                (
                    true,
                    String::from_utf8_lossy(&response[..length]).into_owned(),
                )
            }
        }
    }
}

#[derive(Debug)]
enum Way {
    /// `FILE` stands for a new path.
    Command(&'static str),
    Http(&'static str, &'static str),
    /// Only the first message is read.
    Stream(&'static str, &'static str),
    /// It has no credentials.
    Dns,
}

/// The data that a way to read reaches.
#[derive(Clone, Copy)]
enum Reach {
    /// The response shows these markers.
    Shows(&'static [&'static str]),
    /// A success gives the caller this data, in a file, a hash or later messages.
    Holds(&'static [&'static str]),
}

use Reach::{Holds, Shows};
use Way::{Command, Dns, Http, Stream};

/// The ways of a port with etcd's API. `aw==` is the key `k`.
fn etcd_ways(own: &'static [&'static str]) -> Vec<(Way, Reach)> {
    let txn =
        r#"{"success": [{"request_txn": {"success": [{"request_range": {"key": "aw=="}}]}}]}"#;
    vec![
        (Command("get k"), Shows(own)),
        (Command("export"), Shows(own)),
        (Command("watch k --from-revision=1 --count=1"), Shows(own)),
        (Http("POST /v3/kv/range", r#"{"key": "aw=="}"#), Shows(own)),
        (Http("POST /v3/kv/txn", txn), Shows(own)),
        (
            Stream("POST /v3/watch", r#"{"create_request": {"key": "aw=="}}"#),
            Holds(own),
        ),
        (Http("POST /v3/maintenance/hashkv", "{}"), Holds(own)),
        (Http("POST /v3/maintenance/hash", "{}"), Holds(own)),
        (Http("GET /ui/requests", ""), Holds(own)),
    ]
}

fn ways(scene: &Scene) -> Vec<(u16, Vec<(Way, Reach)>)> {
    let client = vec![
        (Command("backup save FILE"), Holds(ALL)),
        (Command("snapshot save FILE"), Holds(ALL)),
        // A caller who can add a user can add root.
        (Command("user add new:pw"), Holds(ALL)),
        (Command("user delete new"), Holds(ALL)),
        (Command("get -k team k"), Shows(&[KEYSPACE])),
        (Command("get -k dc1 k"), Shows(&[CONSUL_KEY])),
        (Command("get -k bank k"), Shows(&[RANGED])),
        (Command("txn -k bank scan"), Shows(&[RANGED])),
        (Command("ranges list"), Shows(&[BOUNDARY])),
        (Command("ranges backup bank FILE"), Holds(&[RANGED])),
        (
            Stream("POST /v1/ranged/watch", r#"{"keyspace": "bank"}"#),
            Holds(&[RANGED]),
        ),
        // The key `z`, which the unrelated user may read, is in the range that starts at the boundary.
        (
            Http(
                "POST /v1/ranged/execute",
                r#"{"keyspace": "bank", "operations": [{"get": {"key": "eg=="}}]}"#,
            ),
            Shows(&[BOUNDARY]),
        ),
        (Command("sql -c table~t"), Shows(&[ROW])),
        (Command("txn -k sql-1 scan"), Shows(&[ROW])),
        (Command("ranges backup sql:postgres FILE"), Holds(&[ROW])),
        (
            Http("POST /v1/ranged/list", r#"{"keyspace": "sql-1"}"#),
            Holds(&[ROW]),
        ),
        (
            Stream("POST /v1/ranged/watch", r#"{"keyspace": "sql-1"}"#),
            Holds(&[ROW]),
        ),
        (Http("GET /v1/sql/tables", ""), Holds(&[ROW])),
        (Http("GET /v1/sql/statements", ""), Holds(&[ROW])),
        (
            Http("GET /ui/services", ""),
            Shows(if scene.on.acls { &[] } else { &[SERVICE] }),
        ),
        (Http("GET /ui/settings", ""), Shows(&[])),
        (Command("status --json"), Shows(&[])),
    ];
    let consul = vec![
        (Http("GET /v1/kv/k", ""), Shows(&[CONSUL_KEY])),
        (
            Http("GET /v1/kv/?recurse&stale&index=1", ""),
            Shows(&[CONSUL_KEY]),
        ),
        (
            Http(
                "PUT /v1/txn",
                r#"[{"KV": {"Verb": "get-tree", "Key": "k"}}]"#,
            ),
            Shows(&[CONSUL_KEY]),
        ),
        (Http("GET /v1/catalog/services", ""), Shows(&[SERVICE])),
        (Http("GET /v1/health/service/web", ""), Shows(&[SERVICE])),
        (
            Http("GET /v1/acl/tokens", ""),
            Shows(if scene.on.acls { &[TOKEN] } else { &[] }),
        ),
        (Http("GET /v1/agent/self", ""), Shows(&[])),
        (Http("GET /v1/snapshot", ""), Holds(CONSUL)),
    ];
    let pages = || {
        let paths = [
            "GET /metrics",
            "GET /health?detail",
            "GET /debug/vars",
            "GET /ui/disk",
        ];
        Vec::from(paths.map(|request| (Http(request, ""), Shows(&[]))))
    };
    vec![
        (scene.client, etcd_ways(&[DEFAULT])),
        (scene.client, client),
        (scene.client, pages()),
        (scene.keyspace, etcd_ways(&[KEYSPACE])),
        (
            scene.keyspace,
            vec![(Command("snapshot save FILE"), Holds(&[KEYSPACE]))],
        ),
        (scene.consul, consul),
        (scene.dns, vec![(Dns, Shows(&[SERVICE]))]),
        (scene.sql, vec![(Command("sql -c table~t"), Shows(&[ROW]))]),
        (scene.metrics, pages()),
    ]
}

fn cross(users: bool, keyspace_users: bool, acls: bool) {
    let scene = Scene::start(Protections {
        users,
        keyspace_users,
        acls,
    });
    let (protected, mut wrong) = (scene.protected(), Vec::new());
    for (port, ways) in ways(&scene) {
        for (way, reach) in &ways {
            let (Shows(reached) | Holds(reached)) = *reach;
            let is_open = !reached.iter().any(|marker| protected.contains(marker));
            for who in [STRANGER, UNRELATED, OWNER] {
                let (is_ok, text) = scene.read(who, port, way);
                let got = |marker: &&str| {
                    let is_held = is_ok && matches!(reach, Holds(_)) && reached.contains(marker);
                    is_held || text.contains(marker) || text.contains(&STANDARD.encode(marker))
                };
                let is_owner = who == OWNER && !matches!(way, Dns);
                if !is_owner && protected.iter().any(got) {
                    wrong.push(format!("{who:?} reads protected data by {way:?}: {text}"));
                } else if (is_owner || (who == STRANGER && is_open)) && !reached.iter().all(got) {
                    wrong.push(format!("{who:?} cannot read by {way:?}: {text}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn users_of_the_cluster_protect_all_data() {
    cross(true, false, false);
}

#[test]
fn users_of_a_keyspace_protect_its_data() {
    cross(false, true, false);
}

#[test]
fn acls_protect_consuls_data() {
    cross(false, false, true);
}

#[test]
fn all_protections_work_together() {
    cross(true, true, true);
}

#[test]
fn backup_needs_the_credentials_of_each_protected_keyspace() {
    let scene = Scene::start(Protections {
        users: false,
        keyspace_users: true,
        acls: true,
    });
    for (who, is_admitted) in [
        (Who("root:top", WEAK_TOKEN), false),
        (Who("root:wrong", TOKEN), false),
        (Who("al:pw", TOKEN), false),
        (Who("", TOKEN), false),
        (OWNER, true),
    ] {
        let (is_ok, text) = scene.read(who, scene.client, &Command("backup save FILE"));
        assert_eq!(is_ok, is_admitted, "{who:?}: {text}");
    }
}

#[test]
fn watch_ends_when_its_caller_loses_the_right() {
    let scene = Scene::start(Protections {
        users: false,
        keyspace_users: false,
        acls: false,
    });
    let (cli, ports) = (Cli(url(scene.client)), [scene.client, scene.keyspace]);
    cli.ok("user add root:top");
    cli.ok("user add al:pw");
    cli.ok("user grant al root");
    for (who, change) in [
        (STRANGER, "auth enable"),
        (Who("al:pw", ""), "user passwd al:new"),
        (Who("al:new", ""), "sql -c alter~role~al~nologin"),
    ] {
        let body = br#"{"create_request": {"key": "aw=="}}"#;
        let watches = ports.map(|port| {
            let sent = http::send(port, "POST /v3/watch", &scene.headers(who, port), body);
            let lines = BufReader::new(sent.unwrap()).lines().map(Result::unwrap);
            let mut messages = lines.filter(|line| line.starts_with('{'));
            let created = messages.next().unwrap();
            assert!(
                created.contains("created") && !created.contains("canceled"),
                "{created}"
            );
            messages
        });
        cli.ok(&format!("{change} --user root:top"));
        for (port, mut watch) in ports.into_iter().zip(watches) {
            Cli(url(port)).ok("put k later --user root:top");
            let next = watch.next().unwrap();
            assert!(next.contains("canceled"), "{change}: {next}");
        }
    }
}

#[test]
fn local_token_is_valid_only_in_its_datacenter() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), [free_port(), free_port()]);
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let file = dir.path().join("consul.json");
    let tokens = json!({"initial_management": TOKEN});
    let acl = json!({"acl": {"enabled": true, "default_policy": "deny", "tokens": tokens}});
    fs::write(&file, acl.to_string()).unwrap();
    setup.flags = vec![
        format!("--consul=dc1={}", url(ports[0])),
        format!("--consul=dc2={}", url(ports[1])),
        format!("--consul-config={}", file.display()),
    ];
    let server = setup.start();
    server.wait_for_line("ready to serve Consul's clients");
    let ask = |port, request: &str, token: &str, body: &Value| {
        let headers = format!("Host: localhost\r\nX-Consul-Token: {token}");
        let sent = http::send(port, request, &headers, body.to_string().as_bytes());
        http::receive(sent.unwrap()).unwrap()
    };
    for (port, is_local, expected) in [
        (ports[0], true, [200, 403]),
        (ports[1], true, [403, 200]),
        (ports[1], false, [200, 200]),
    ] {
        let mut body = json!({"Local": is_local, "Policies": [{"Name": "global-management"}]});
        let mut token = json!({});
        // An update and a clone keep the datacenter, also if the other one is asked.
        for (port, suffix) in [
            (port, None),
            (ports[0], Some("")),
            (ports[0], Some("/clone")),
        ] {
            let path =
                suffix.map(|suffix| format!("/{}{suffix}", token["AccessorID"].as_str().unwrap()));
            let request = format!("PUT /v1/acl/token{}", path.unwrap_or_default());
            token = serde_json::from_slice(&ask(port, &request, TOKEN, &body).body).unwrap();
            body["Description"] = "changed".into();
            let secret = token["SecretID"].as_str().unwrap();
            for request in ["PUT /v1/kv/k", "GET /v1/acl/token/self"] {
                let at_listeners = ports.map(|port| ask(port, request, secret, &body).status);
                let by_name = ["dc1", "dc2"]
                    .map(|dc| ask(port, &format!("{request}?dc={dc}"), secret, &body).status);
                assert_eq!([at_listeners, by_name], [expected; 2], "{request} {token}");
            }
        }
    }
}

#[test]
fn users_of_the_default_database_protect_another_that_the_library_serves() {
    let dir = tempfile::tempdir().unwrap();
    let db = flotilla::Db::open(dir.path()).unwrap();
    let other = db.keyspace("other").unwrap();
    other.put("k", KEYSPACE).unwrap();
    let servers = [&db, &other].map(|db| db.serve("127.0.0.1:0").unwrap());
    let [default, other] = [0, 1].map(|at| Cli(url(servers[at].address().port())));
    assert!(other.ok("get k").contains(KEYSPACE));
    default.enable();
    assert!(other.run("get k").1.contains("user name is empty"));
    assert!(other.ok("get k --user root:top").contains(KEYSPACE));
}
