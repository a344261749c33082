//! Logins with passwords and certificates, and permissions.

use std::process::Command;

use flotilla_etcd::pb::authpb::{Permission, permission::Type};
use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_postgres::ScramClient;
use flotilla_tests::cluster;
use flotilla_tests::pki::Authority;
use flotilla_tests::process::{PATIENCE, READY, Server, block_on, free_port};
use multiraft::tls::{ClientTls, ClientTlsOptions};
use pb::auth_client::AuthClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::client::{Client, Response, SSL_REQUEST, frame, query, startup};
use super::{Alone, alone};

/// Calls a method of the Auth service, as root if authentication is enabled.
macro_rules! auth {
    ($url:expr, $method:ident, $request:expr) => {{
        let called = cluster::Client::new($url, PATIENCE).run(async |channel| {
            let (mut auth, mut request) = (AuthClient::new(channel), tonic::Request::new($request));
            let (name, password) = ("root".to_owned(), "top".to_owned());
            if let Ok(login) = auth
                .authenticate(pb::AuthenticateRequest { name, password })
                .await
            {
                request
                    .metadata_mut()
                    .insert("token", login.into_inner().token.parse().unwrap());
            }
            auth.$method(request).await
        });
        called.unwrap();
    }};
}

/// Adds a user with the role of the same name.
pub(super) fn add_user(url: &str, name: &str, password: &str) {
    let (name, password) = (name.to_owned(), password.to_owned());
    auth!(
        url,
        user_add,
        pb::AuthUserAddRequest {
            name: name.clone(),
            password,
            ..Default::default()
        }
    );
    auth!(url, role_add, pb::AuthRoleAddRequest { name: name.clone() });
    auth!(
        url,
        user_grant_role,
        pb::AuthUserGrantRoleRequest {
            user: name.clone(),
            role: name
        }
    );
}

/// Enables authentication, with the password `top` for root.
pub(super) fn require_root(url: &str) {
    add_user(url, "root", "top");
    auth!(url, auth_enable, pb::AuthEnableRequest {});
}

fn grant(url: &str, role: &str, kind: Type) {
    let perm = Some(Permission {
        perm_type: kind.into(),
        key: "@sql:postgres/".into(),
        range_end: "@sql:postgres0".into(),
    });
    auth!(
        url,
        role_grant_permission,
        pb::AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm
        }
    );
}

fn scram(client: &mut Client, password: &str) -> Response {
    let mut login = ScramClient::new([7; 18]);
    let first = login.first();
    let length = (first.len() as u32).to_be_bytes();
    client.send(&frame(
        b'p',
        &[b"SCRAM-SHA-256\0", &length[..], first.as_bytes()].concat(),
    ));
    let challenge = String::from_utf8(client.message().unwrap().1.split_off(4)).unwrap();
    let response = client.ask(&frame(
        b'p',
        login.prove(password, &challenge).unwrap().as_bytes(),
    ));
    if response.code().is_none() {
        assert!(login.is_verified(str::from_utf8(&response.body(b'R')[4..]).unwrap()));
    }
    response
}

/// Returns the method that the server asked for, and the session or the error's code.
fn log_in(port: u16, user: &str, password: &str) -> (&'static str, Result<Client, String>) {
    let mut client = Client::open(port);
    client.send(&startup(user, "postgres"));
    let (method, response) = match client.message().unwrap().1[3] {
        3 => (
            "clear",
            client.ask(&frame(b'p', format!("{password}\0").as_bytes())),
        ),
        10 => ("scram", scram(&mut client, password)),
        other => panic!("authentication step {other}"),
    };
    (
        method,
        response
            .code()
            .map_or(Ok(client), |code| Err(code.to_owned())),
    )
}

#[track_caller]
fn expect_login(port: u16, user: &str, password: &str, expected: &str) {
    let (method, outcome) = log_in(port, user, password);
    assert_eq!(
        format!("{method} {}", outcome.err().unwrap_or("ok".to_owned())),
        expected
    );
}

#[test]
fn ascii_passwords_use_scram_and_others_clear_text() {
    let Alone {
        server,
        setup,
        _dir,
    } = alone(&["--bcrypt-cost=4"]);
    let (url, port) = (&setup.url(), setup.port);
    add_user(url, "early", "öld");
    grant(url, "early", Type::Read);
    let mut anonymous = Client::connect(port);
    anonymous.run("CREATE TABLE t (id int)");
    add_user(url, "root", "top");
    auth!(url, auth_enable, pb::AuthEnableRequest {});
    assert_eq!(anonymous.response().code(), Some("57P01"));

    server.kill_9();
    let mut server = setup.start();
    expect_login(port, "root", "top", "scram ok");
    // After a stop the verifier comes from the user's record, not from the log.
    server.terminate();
    assert!(server.wait_exit().success());
    let _server = setup.start();
    expect_login(port, "root", "top", "scram ok");
    expect_login(port, "root", "wrong", "scram 28P01");
    expect_login(port, "nobody", "top", "scram 28P01");
    expect_login(port, "early", "öld", "clear ok");
    expect_login(port, "early", "öld", "clear ok");
    expect_login(port, "early", "wrong", "clear 28P01");

    let change = |password: &str| {
        let (name, password) = ("early".to_owned(), password.to_owned());
        auth!(
            url,
            user_change_password,
            pb::AuthUserChangePasswordRequest {
                name,
                password,
                ..Default::default()
            }
        );
    };
    change("new");
    expect_login(port, "early", "new", "scram ok");
    expect_login(port, "early", "öld", "scram 28P01");
    change("nëw");
    expect_login(port, "early", "nëw", "clear ok");
    expect_login(port, "early", "new", "clear 28P01");
    expect_login(port, "early", "öld", "clear 28P01");
}

#[test]
fn without_authentication_only_roles_log_in_and_stored_passwords_are_checked() {
    let running = alone(&["--bcrypt-cost=4"]);
    let (url, port) = (&running.setup.url(), running.setup.port);
    let refusal = |user: &str| {
        let response = Client::open(port).ask(&startup(user, "postgres"));
        response.code().map(str::to_owned)
    };
    let mut admin = Client::connect(port);
    admin.run("CREATE TABLE t (id int); CREATE USER app PASSWORD 'pw'; CREATE USER trusted");
    admin.run("CREATE USER late PASSWORD 'pw' VALID UNTIL '2001-01-01'");
    add_user(url, "outsider", "pw");
    expect_login(port, "app", "pw", "scram ok");
    expect_login(port, "app", "wrong", "scram 28P01");
    expect_login(port, "late", "pw", "scram 28P01");
    expect_login(port, "outsider", "wrong", "scram 28P01");
    expect_login(port, "outsider", "pw", "scram 42501");
    grant(url, "outsider", Type::Read);
    let mut outsider = log_in(port, "outsider", "pw").1.unwrap();
    assert_eq!(outsider.ask(&query("DELETE FROM t")).code(), Some("42501"));

    admin.run("DROP USER app");
    for user in ["app", "ap", "Postgres", "pg_monitor", "pg_bootstrap"] {
        assert_eq!(refusal(user).as_deref(), Some("28000"), "{user}");
    }
    for user in ["postgres", "root", "trusted"] {
        assert_eq!(refusal(user), None, "{user}");
    }
    admin.run("ALTER USER postgres PASSWORD 'top'");
    expect_login(port, "postgres", "wrong", "scram 28P01");
    expect_login(port, "postgres", "top", "scram ok");
    assert_eq!(refusal("root").as_deref(), Some("28000"));
}

#[test]
fn only_root_lists_the_boundaries_of_the_ranges_of_a_database() {
    let running = alone(&["--bcrypt-cost=4"]);
    let url = &running.setup.url();
    add_user(url, "alice", "secret");
    let mut root = Client::connect(running.setup.port);
    root.run("CREATE TABLE t (name text PRIMARY KEY)");
    root.run("ALTER TABLE t SPLIT AT VALUES ('Silver')");
    require_root(url);
    let list = |user: &str, keyspace: &[&str]| {
        let mut command = Command::new(crate::binary());
        command.args(["ranges", "list", "--user", user, "--endpoint", url]);
        let output = command.args(keyspace).output().unwrap();
        let shows_value = String::from_utf8_lossy(&output.stdout).contains("Silver");
        (output.status.success(), shows_value)
    };
    grant(url, "alice", Type::Read);
    assert_eq!(list("alice:secret", &[]), (true, false));
    assert_eq!(list("alice:secret", &["sql:postgres"]), (false, false));
    assert_eq!(list("root:top", &[]), (true, true));
    assert_eq!(list("root:top", &["sql:postgres"]), (true, true));
}

#[test]
fn each_statement_needs_the_permission_that_its_user_has_now() {
    let running = alone(&["--bcrypt-cost=4"]);
    let (url, port) = (&running.setup.url(), running.setup.port);
    add_user(url, "root", "top");
    add_user(url, "alice", "secret");
    Client::connect(port).run("CREATE TABLE t (id int)");
    auth!(url, auth_enable, pb::AuthEnableRequest {});
    expect_login(port, "alice", "secret", "scram 42501");

    grant(url, "alice", Type::Read);
    let mut alice = log_in(port, "alice", "secret").1.unwrap();
    alice.run("SELECT * FROM t");
    assert_eq!(
        alice.ask(&query("INSERT INTO t VALUES (1)")).code(),
        Some("42501")
    );
    grant(url, "alice", Type::Readwrite);
    alice.run("INSERT INTO t VALUES (1)");
    assert_eq!(
        alice.ask(&query("CREATE DATABASE mine")).code(),
        Some("42501")
    );
    auth!(
        url,
        role_delete,
        pb::AuthRoleDeleteRequest {
            role: "alice".to_owned()
        }
    );
    assert_eq!(alice.ask(&query("SELECT * FROM t")).code(), Some("42501"));
    auth!(
        url,
        user_delete,
        pb::AuthUserDeleteRequest {
            name: "alice".to_owned()
        }
    );
    assert_eq!(alice.response().code(), Some("57P01"));
}

#[test]
fn tls_is_required_on_its_port_and_a_certificate_logs_in_only_its_user() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let (server, port) = (authority.issue("server", 1, &["127.0.0.1"]), free_port());
    let running = alone(&[
        &format!("--listen-sql-urls=https://127.0.0.1:{port}"),
        &format!("--cert-file={}", server.cert.display()),
        &format!("--key-file={}", server.key.display()),
        &format!("--trusted-ca-file={}", authority.file().display()),
        "--client-cert-auth",
        "--bcrypt-cost=4",
    ]);
    add_user(running.server.url(), "root", "top");
    add_user(running.server.url(), "alice", "secret");
    grant(running.server.url(), "alice", Type::Read);
    auth!(running.server.url(), auth_enable, pb::AuthEnableRequest {});
    assert_eq!(
        Client::open(port).ask(&startup("alice", "postgres")).code(),
        Some("28000")
    );

    let alice = authority.issue("alice", 2, &[]);
    let transcript = |identity, user: &str| {
        let options = ClientTlsOptions {
            ca: Some(authority.file()),
            identity,
            ..Default::default()
        };
        let mut received = Vec::new();
        // A refused certificate is an error of the stream, which leaves the transcript empty.
        let _ = block_on(async {
            let mut socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await?;
            socket.write_all(SSL_REQUEST).await?;
            assert_eq!(socket.read_u8().await?, b'S');
            let mut stream = ClientTls::open(options)
                .unwrap()
                .protect("127.0.0.1", socket, &[])
                .await?;
            stream
                .write_all(
                    &[
                        startup(user, "postgres"),
                        query("SELECT 'in' || 'side'"),
                        frame(b'X', &[]),
                    ]
                    .concat(),
                )
                .await?;
            stream.read_to_end(&mut received).await
        });
        String::from_utf8_lossy(&received).into_owned()
    };
    assert!(transcript(Some(alice.clone()), "alice").contains("inside"));
    let other = transcript(Some(alice), "root");
    assert!(
        other.contains("C28000") && !other.contains("inside"),
        "{other}"
    );
    assert_eq!(transcript(None, "alice"), "");
}

#[test]
fn catalog_reports_the_current_permissions_of_other_users_only_to_root() {
    let running = alone(&[]);
    let (url, port) = (running.server.url(), running.setup.port);
    add_user(url, "app", "pw");
    grant(url, "app", Type::Read);
    require_root(url);
    let mut root = log_in(port, "root", "top").1.unwrap();
    let mut app = log_in(port, "app", "pw").1.unwrap();
    root.run("CREATE TABLE t (id int)");
    let writers = "SELECT array_agg((rolname, has_table_privilege(oid, 't', 'DELETE')) ORDER BY rolname) \
        FROM pg_roles WHERE rolcanlogin";
    assert_eq!(root.value(writers), r#"{"(app,f)","(root,t)"}"#);
    assert_eq!(app.value(writers), r#"{"(app,f)","(root,t)"}"#);
    grant(url, "app", Type::Readwrite);
    assert_eq!(root.value(writers), r#"{"(app,t)","(root,t)"}"#);
    add_user(url, "other", "pw");
    assert!(root.value(writers).contains("other") && !app.value(writers).contains("other"));
}

#[test]
fn roles_of_sql_are_the_users_of_all_front_ends() {
    let running = alone(&["--bcrypt-cost=4"]);
    let (url, port) = (&running.setup.url(), running.setup.port);
    let has_token = |password: &str| {
        let request = pb::AuthenticateRequest {
            name: "app".to_owned(),
            password: password.to_owned(),
        };
        cluster::Client::new(url, PATIENCE)
            .run(async |channel| AuthClient::new(channel).authenticate(request.clone()).await)
            .is_ok()
    };
    Client::connect(port).run("CREATE USER root SUPERUSER PASSWORD 'top'; CREATE USER app PASSWORD 'pw'; CREATE TABLE t (id int)");
    auth!(url, auth_enable, pb::AuthEnableRequest {});
    let mut root = log_in(port, "root", "top").1.unwrap();
    let mut app = log_in(port, "app", "pw").1.unwrap();
    assert!(has_token("pw") && !has_token("wrong"));
    assert_eq!(app.ask(&query("TABLE t")).code(), Some("42501"));
    root.run("GRANT SELECT ON t TO app");
    app.run("TABLE t; ALTER USER app PASSWORD 'new'");
    assert!(has_token("new") && !has_token("pw"));
    for (change, expected) in [
        ("NOLOGIN", "scram 28000"),
        ("LOGIN VALID UNTIL '2001-01-01'", "scram 28P01"),
    ] {
        root.run(&format!("ALTER USER app {change}"));
        expect_login(port, "app", "new", expected);
        assert!(!has_token("new"));
    }
    assert_eq!(
        root.ask(&query("ALTER USER root NOLOGIN")).code(),
        Some("22023")
    );
    auth!(
        url,
        user_delete,
        pb::AuthUserDeleteRequest {
            name: "app".to_owned()
        }
    );
    add_user(url, "app", "pw");
    assert_eq!(
        root.value("SELECT has_table_privilege('app', 't', 'SELECT')"),
        "f"
    );
}

#[test]
fn without_authentication_another_host_gets_neither_sql_nor_its_page() {
    // A network namespace of its own gives the server an address that is not loopback.
    let isolated = |rest: &str| {
        let script = format!("ip link set lo up && ip address add 192.0.2.1 dev lo && exec {rest}");
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", &script, crate::binary()]);
        command
    };
    if !(isolated("true").status()).is_ok_and(|status| status.success()) {
        return flotilla_effort::skip("cannot create a network namespace");
    }
    let dir = tempfile::tempdir().unwrap();
    let mut command = isolated(
        "\"$0\" server --bcrypt-cost 4 --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://192.0.2.1:2379",
    );
    let server = Server::spawn(command.current_dir(dir.path()), String::new());
    server.wait_for_line(READY);
    let (local, remote) = ("127.0.0.1", "192.0.2.1");
    let create = "CREATE TABLE boats (id int PRIMARY KEY); ALTER TABLE boats SPLIT AT VALUES (7); CREATE USER app PASSWORD 'pw'";
    let (select, refusal) = ("SELECT 6 * 7", "only local clients");
    #[rustfmt::skip]
    let steps: [(&str, &[&str], &str, bool); _] = [
        (remote, &["ranges", "create", "gone"], "rror", false),
        (remote, &["ranges", "drop", "gone", "--yes"], "rror", false),
        (remote, &["role", "add", "early"], "rror", false),
        (local, &["sql", "-c", create], "CREATE ROLE", true),
        (local, &["sql", "-c", "CREATE ROLE former SUPERUSER NOLOGIN PASSWORD 'pw'"], "CREATE ROLE", true),
        (remote, &["sql", "-c", select], refusal, true),
        (remote, &["sql", "-c", select, "--user=app:pw"], refusal, true),
        (local, &["ranges", "list"], "public.boats", true),
        (remote, &["ranges", "list"], "public.boats", false),
        (remote, &["ranges", "list"], "(hidden)", true),
        (remote, &["ranges", "set", "sql:postgres", "--replicas=1"], refusal, true),
        (remote, &["ranges", "merge", "sql:postgres"], refusal, true),
        (local, &["txn", "-k", "sql-1", "scan"], "boats", true),
        (remote, &["txn", "-k", "sql-1", "scan"], refusal, true),
        (remote, &["ranges", "backup", "sql:postgres", "copy"], refusal, true),
        (remote, &["backup", "save", "archive"], refusal, true),
        (remote, &["snapshot", "save", "file"], refusal, true),
        (remote, &["user", "add", "root:top"], refusal, true),
        (remote, &["snapshot", "save", "file", "--keyspace-only"], "rror", false),
        (remote, &["ranges", "create", "bank"], "rror", false),
        (remote, &["put", "-k", "bank", "key", "value"], "rror", false),
        (remote, &["get", "-k", "bank", "key"], "value", true),
        (local, &["sql", "-c", "ALTER USER postgres PASSWORD 'first'"], "ALTER ROLE", true),
        (local, &["txn", "-k", "sql-1", "scan"], "no password", true),
        (local, &["backup", "save", "archive"], "--user postgres", true),
        (local, &["backup", "save", "archive", "--user=app:pw"], "--user postgres", true),
        (local, &["backup", "save", "archive", "--user=former:pw"], "--user postgres", true),
        (remote, &["snapshot", "save", "hashes", "--keyspace-only"], refusal, true),
        (local, &["backup", "save", "archive", "--user=postgres:first"], "rror", false),
        (remote, &["member", "add", "copy", "--peer-urls=http://127.0.0.1:1", "--learner"], "needs credentials", true),
        (local, &["member", "add", "copy", "--peer-urls=http://127.0.0.1:1", "--learner"], "needs credentials", true),
        (local, &["ranges", "drop", "sql-1", "--yes"], "no password", true),
        (local, &["user", "add", "root:top"], "--user postgres", true),
        (local, &["user", "add", "root:top", "--user=postgres:first"], "added", true),
        (local, &["auth", "enable", "--json", "--user=postgres:first"], "true", true),
        (remote, &["sql", "-c", select, "--user=app:pw"], "42", true),
        (remote, &["ranges", "list", "--user=root:top"], "public.boats", true),
        (remote, &["member", "add", "copy", "--peer-urls=http://127.0.0.1:1", "--learner", "--user=root:top"], "rror", false),
    ];
    for (host, words, text, is_expected) in steps {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &server.pid().to_string()]);
        command
            .arg(crate::binary())
            .args(words)
            .current_dir(dir.path());
        let output = (command.arg(format!("--endpoint={host}:2379")).output()).unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(
            printed.contains(text),
            is_expected,
            "{host} {words:?}: {printed}"
        );
    }
}
