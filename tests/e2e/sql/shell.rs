//! `flotilla sql` as a process: scripts, COPY, Ctrl-C, logins, and a terminal.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};

use flotilla_tests::pki::Authority;
use flotilla_tests::process::{PATIENCE, free_port};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::alone;
use super::client::Client;
use super::users::require_root;
use crate::binary;

fn piped(command: &mut Command) -> Child {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn spawn(url: &str, flags: &[&str]) -> Child {
    piped(
        Command::new(binary())
            .args(["sql", "--endpoints", url])
            .args(flags),
    )
}

fn run(url: &str, flags: &[&str], input: &[u8]) -> Output {
    let child = spawn(url, flags);
    // A shell that fails may not read all of it.
    let _ = child.stdin.as_ref().unwrap().write_all(input);
    child.wait_with_output().unwrap()
}

#[track_caller]
fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn failed(output: Output, expected: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && text.contains(expected),
        "{output:?}"
    );
}

#[test]
fn results_are_aligned_tables_or_json_without_control_characters() {
    let running = alone(&[]);
    let url = &format!("127.0.0.1:{},{}", free_port(), running.server.url());
    let script = "\u{feff}-- a; comment\nCREATE TABLE t (id int PRIMARY KEY, name text);\n\
        INSERT INTO t VALUES (1, '日本;'), (200, E'a\\n\\x1b'), (3, NULL); SELECT * FROM t ORDER BY id";
    let expected = [
        "CREATE TABLE",
        "INSERT 0 3",
        "  id | name",
        "-----+--------",
        "   1 | 日本;",
        "   3 | NULL",
        " 200 | a     +",
        "     | \\u001b",
        "(3 rows)\n",
    ];
    assert_eq!(
        succeeded(run(url, &[], script.as_bytes())),
        expected.join("\n")
    );

    let values = "SELECT 1.50 AS a, true AS a, 'NaN'::float8 AS b, E'{\"k\":\\n1}'::json AS c, E'\\u009b' AS d, NULL AS e";
    let many = "SELECT * FROM generate_series(1, 30000)";
    let text = succeeded(run(
        url,
        &["--json", "-c", values, "-c", many, "-c", "DELETE FROM t"],
        b"",
    ));
    assert!(!text.contains('\u{9b}'));
    let lines: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let rows = json!([[1.5, true, "NaN", {"k": 1}, "\u{9b}", null]]);
    assert_eq!(
        lines[0],
        json!({"columns": ["a", "a", "b", "c", "d", "e"], "rows": rows, "tag": "SELECT 1"})
    );
    assert_eq!(lines[1]["rows"][29_999], json!([30_000]));
    assert_eq!(lines[2], json!({"tag": "DELETE 3"}));
}

#[test]
fn dump_is_loaded_described_and_printed_as_csv_through_a_url() {
    let running = alone(&[]);
    let url = running.server.url();
    let dump = "\\restrict k\nCREATE DATABASE \"my db\";\n\\unrestrict k\n\\connect -reuse-previous=on \"dbname='my db'\"\n\
        CREATE TABLE boats (id int PRIMARY KEY, name text DEFAULT 'x'); CREATE INDEX by_name ON boats (name);\n\
        INSERT INTO boats VALUES (1, NULL), (2, ''), (3, 'a,\"b');";
    succeeded(run(url, &[], dump.as_bytes()));
    failed(run(url, &[], b"\\restrict k\n\\c other\n"), "refused until");
    failed(
        run(url, &["-c", "SHOW TABLES"], b""),
        "\\dt lists the tables",
    );
    failed(run(url, &["-c", "\\d nothing"], b""), "does not exist");

    let named = format!(
        "{}/my%20db?sslmode=disable",
        url.replace("http://", "postgres://postgres@")
    );
    let csv = |statement: &str| {
        let args = ["sql", &named, "--csv", "-c", statement];
        succeeded(Command::new(binary()).args(args).output().unwrap())
    };
    assert_eq!(
        csv("TABLE boats ORDER BY 1"),
        "id,name\n1,\n2,\"\"\n3,\"a,\"\"b\"\n"
    );
    for (command, line) in [
        ("\\dt", "public,boats,table,"),
        ("\\di public.by*", "public,by_name,index,"),
        ("\\d boats", "id,integer,not null,"),
        ("\\d boats", "boats_pkey,PRIMARY KEY (id)"),
        ("\\d boats", "by_name,CREATE INDEX by_name ON"),
        ("\\l", "my db\npostgres"),
        ("\\dn", "public"),
        ("\\du", "name"),
    ] {
        let text = csv(command);
        assert!(text.contains(line), "{command}: {text}");
    }
}

/// Runs the shell with these variables and no other way to name a server.
fn with_variables(variables: &[(&str, &str)], flags: &[&str]) -> Output {
    let mut command = Command::new(binary());
    command.env_clear().envs(variables.iter().copied());
    let query = "SELECT current_user || '@' || current_database() AS who";
    command.args(["sql", "--csv", "-c", query]).args(flags);
    command.output().unwrap()
}

#[test]
fn flags_variables_and_urls_select_what_they_select_in_psql() {
    let running = alone(&["--bcrypt-cost=4"]);
    let (url, port) = (running.server.url(), &*running.setup.port.to_string());
    let script = b"CREATE USER ann PASSWORD 'a?b'; CREATE DATABASE ann; CREATE DATABASE shop;";
    succeeded(run(url, &[], script));
    let who = |variables: &[(&str, &str)], flags: &[&str]| {
        succeeded(with_variables(variables, flags))[4..]
            .trim()
            .to_owned()
    };
    let (host, password) = (("PGHOST", "127.0.0.1"), ("PGPASSWORD", "a?b"));
    let all = [host, ("PGPORT", port), ("PGUSER", "ann"), password];
    let flags = ["-h", "127.0.0.1", "-p", port, "-U", "ann"];
    assert_eq!(who(&[password], &flags), "ann@ann");
    assert_eq!(who(&[], &flags[..4]), "postgres@postgres");
    assert_eq!(who(&all, &["-d", "shop"]), "ann@shop");
    assert_eq!(who(&all, &["-U", "postgres"]), "postgres@postgres");
    let named = format!("postgresql://ann:a?b@127.0.0.1:{port}");
    assert_eq!(who(&[], &[&named]), "ann@ann");
    assert_eq!(who(&[("PGDATABASE", "shop")], &[&named]), "ann@shop");
    let endpoints = ["--endpoints", url];
    assert_eq!(who(&[("PGDATABASE", "shop")], &endpoints), "postgres@shop");

    // These describe the source of a dump.
    let source = [host, ("PGPORT", "1"), ("PGDATABASE", "shop")];
    assert_eq!(who(&source, &endpoints), "postgres@postgres");
    let warning = with_variables(&source, &endpoints).stderr;
    assert!(String::from_utf8_lossy(&warning).contains("PGHOST"));
    let protected = with_variables(&[("PGSSLMODE", "require")], &endpoints);
    assert_eq!(protected.status.code(), Some(2), "{protected:?}");
}

#[test]
fn variables_never_select_a_server_of_postgresql() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let server = std::thread::spawn(move || {
        let (mut socket, mut received) = (listener.accept().unwrap().0, Vec::new());
        let welcome = b"R\0\0\0\x08\0\0\0\0S\0\0\0\x18server_version\x0015.4\0Z\0\0\0\x05I";
        socket.write_all(welcome).unwrap();
        // The shell may reset the connection.
        let _ = socket.read_to_end(&mut received);
        String::from_utf8_lossy(&received).into_owned()
    });
    failed(with_variables(&[("PGPORT", &port)], &[]), "not Flotilla");
    assert!(!server.join().unwrap().contains("SELECT"));
}

#[test]
fn errors_about_a_url_show_no_part_of_its_password() {
    for password in ["s3c?r3t", "s3c/r3t", "s3c/x?r3t", "s3c@r3t", "s3c#r3t"] {
        for named in [
            format!("postgres://ann:{password}@127.0.0.1:1/db"),
            format!("postgres://ann:{password}@127.0.0.1:1?nothing=1"),
            format!("postgres://ann:{}", password.replace('@', "")),
            format!("host=127.0.0.1 password={password}"),
        ] {
            let output = with_variables(&[], &[&named]);
            let text = String::from_utf8_lossy(&output.stderr);
            let is_shown = text.contains("s3c") || text.contains("r3t");
            assert!(!output.status.success() && !is_shown, "{named}: {text}");
        }
    }
}

#[test]
fn only_verify_full_checks_the_host_name_and_each_mode_checks_the_ca() {
    let dir = tempfile::tempdir().unwrap();
    let [ours, other] = ["ours", "other"].map(|name| Authority::new(dir.path(), name));
    let (server, port) = (ours.issue("server", 1, &["db.example"]), free_port());
    let _running = alone(&[
        &format!("--listen-sql-urls=https://127.0.0.1:{port}"),
        &format!("--cert-file={}", server.cert.display()),
        &format!("--key-file={}", server.key.display()),
    ]);
    let connects = |query: String| {
        let url = format!("postgres://postgres@127.0.0.1:{port}?{query}");
        with_variables(&[], &[&url]).status.success()
    };
    for mode in ["require", "verify-ca", "verify-full"] {
        let with = |ca: &Authority| format!("sslmode={mode}&sslrootcert={}", ca.file().display());
        assert_eq!(connects(with(&ours)), mode != "verify-full", "{mode}");
        assert!(!connects(with(&other)), "{mode}");
        assert_eq!(connects(format!("sslmode={mode}")), mode == "require");
        assert!(!connects(format!("sslmode={mode}&sslrootcert=system")));
        let endpoint = format!("--endpoints=https://127.0.0.1:{port}");
        let ca = format!("--cacert={}", ours.file().display());
        for flags in [&[&*endpoint][..], &[&endpoint, &ca]] {
            failed(with_variables(&[("PGSSLMODE", mode)], flags), "certificate");
        }
    }
}

#[test]
fn script_stops_at_its_first_error_and_points_to_it() {
    let running = alone(&[]);
    let (url, dir) = (running.server.url(), tempfile::tempdir().unwrap());
    let file = dir.path().join("load.sql");
    fs::write(
        &file,
        "CREATE TABLE t (id int);\n\nSELECT 1,\n  'é', nothing;\nINSERT INTO t VALUES (1);",
    )
    .unwrap();
    let expected = "load.sql:4: column \"nothing\" does not exist (SQLSTATE 42703)\nLINE 4:   'é', nothing;\n               ^\n";
    failed(run(url, &["-f", file.to_str().unwrap()], b""), expected);
    failed(
        run(url, &["-c", "INSERT INTO t VALUES (1); SELECT 1 / 0"], b""),
        "22012",
    );
    failed(
        run(url, &[], b"SELECT 1;\nINSERT INTO t VALUES (1)\0;"),
        "stdin:2: the text is not UTF-8",
    );
    failed(
        run(url, &[], b"\\x t\nINSERT INTO t VALUES (1);"),
        "unknown command \\x",
    );
    let open = run(url, &[], b"BEGIN; INSERT INTO t VALUES (1);");
    assert!(
        String::from_utf8_lossy(&open.stderr).contains("rolled back"),
        "{open:?}"
    );
    assert_eq!(
        Client::connect(running.setup.port).value("SELECT count(*) FROM t"),
        "0"
    );

    failed(run(url, &["-d", "missing"], b""), "3D000");
    failed(
        run(&format!("127.0.0.1:{}", free_port()), &[], b""),
        "nobody answers",
    );
    assert_eq!(
        run(url, &["-c", "SELECT 1", "-f", "-"], b"").status.code(),
        Some(2)
    );
}

#[test]
fn copy_reads_standard_input_or_the_script_and_writes_exact_bytes() {
    let running = alone(&[]);
    let url = running.server.url();
    let script = b"CREATE TABLE t (id int PRIMARY KEY, name text);\nCOPY t FROM STDIN; BEGIN;\n1\t'a;\n\\.\nCOMMIT;";
    assert_eq!(
        succeeded(run(url, &[], script)),
        "CREATE TABLE\nCOPY 1\nBEGIN\nCOMMIT\n"
    );
    let rows: String = (2..5_000)
        .map(|id| format!("{id},\x1b a name of some length\n"))
        .collect();
    let load = ["-c", "COPY t FROM STDIN (FORMAT csv)"];
    assert_eq!(succeeded(run(url, &load, rows.as_bytes())), "COPY 4998\n");
    failed(run(url, &load, b"0,a\nx,b\n"), "line 2");

    let binary = run(url, &["-c", "COPY t TO STDOUT (FORMAT binary)"], b"").stdout;
    succeeded(run(
        url,
        &[
            "-c",
            "TRUNCATE t",
            "-c",
            "COPY t FROM STDIN (FORMAT binary)",
        ],
        &binary,
    ));
    let saved = run(
        url,
        &[
            "-c",
            "COPY (SELECT * FROM t ORDER BY id) TO STDOUT (FORMAT csv)",
        ],
        b"",
    );
    assert_eq!(succeeded(saved), format!("1,'a;\n{rows}"));
}

#[test]
fn ctrl_c_cancels_the_statement_and_runs_no_truncated_input() {
    let running = alone(&[]);
    let (url, mut observer) = (running.server.url(), Client::connect(running.setup.port));
    observer.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1)");
    for (rest, expected) in [
        ("DELETE FROM t", "interrupted"),
        ("COPY t FROM STDIN;\n2\n", "error: "),
    ] {
        let mut child = spawn(url, &[]);
        child
            .stdin
            .as_ref()
            .unwrap()
            .write_all(format!("BEGIN; COMMIT;\n{rest}").as_bytes())
            .unwrap();
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0; "BEGIN\nCOMMIT\n".len()])
            .unwrap();
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        failed(child.wait_with_output().unwrap(), expected);
    }
    let child = spawn(
        url,
        &[
            "-c",
            "DELETE FROM t; SELECT pg_advisory_lock(1), pg_sleep(600)",
        ],
    );
    let is_locked =
        (0..100_000).any(|_| observer.value("SELECT pg_try_advisory_xact_lock(1)") == "f");
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert!(is_locked);
    failed(child.wait_with_output().unwrap(), "57014");
    assert_eq!(observer.value("SELECT sum(id) FROM t"), "1");
}

#[test]
fn user_logs_in_with_a_password_or_a_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let (server, root, port) = (
        authority.issue("server", 1, &["127.0.0.1"]),
        authority.issue("root", 2, &[]),
        free_port(),
    );
    let running = alone(&[
        &format!("--listen-sql-urls=https://127.0.0.1:{port}"),
        &format!("--cert-file={}", server.cert.display()),
        &format!("--key-file={}", server.key.display()),
        &format!("--trusted-ca-file={}", authority.file().display()),
        "--client-cert-auth",
        "--bcrypt-cost=4",
    ]);
    let (url, query) = (running.server.url(), b"SELECT current_user");
    // From the first database on, a new password gets a SCRAM verifier.
    succeeded(run(url, &[], b"CREATE TABLE t (id int)"));
    require_root(url);
    failed(run(url, &[], query), "log in with --user");
    failed(run(url, &["--user", "root:wrong"], query), "28P01");
    assert!(succeeded(run(url, &["--user", "root:top"], query)).contains(" root\n"));

    let flags = [
        ("cacert", authority.file()),
        ("cert", root.cert),
        ("key", root.key),
    ]
    .map(|(flag, file)| format!("--{flag}={}", file.display()));
    let (protected, flags) = (
        format!("https://127.0.0.1:{port}"),
        flags.each_ref().map(String::as_str),
    );
    assert!(succeeded(run(&protected, &flags, query)).contains(" root\n"));
    failed(run(&protected, &flags[1..], query), "--cacert");
    failed(
        run(&format!("127.0.0.1:{port}"), &[], query),
        "use https://",
    );
}

/// The shell on a pseudo-terminal of util-linux's `script`.
struct Terminal {
    child: Child,
    output: Receiver<u8>,
}

impl Terminal {
    /// Types `keys`, and waits for each of `expected` in order.
    #[track_caller]
    fn enter(&mut self, keys: &str, expected: &[&str]) {
        self.child
            .stdin
            .as_ref()
            .unwrap()
            .write_all(keys.as_bytes())
            .unwrap();
        let mut seen = Vec::new();
        for part in expected {
            while !seen.ends_with(part.as_bytes()) {
                let byte = self.output.recv_timeout(PATIENCE);
                seen.push(byte.unwrap_or_else(|_| {
                    panic!("no {part:?} in {:?}", String::from_utf8_lossy(&seen))
                }));
            }
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn terminal_survives_errors_and_a_restart_and_keeps_a_private_history() {
    let (running, home) = (alone(&[]), tempfile::tempdir().unwrap());
    let shell = format!(
        "exec '{}' sql --endpoints {}",
        binary(),
        running.server.url()
    );
    let mut command = Command::new("script");
    command
        .args(["-qefc", &shell, "/dev/null"])
        .env("TERM", "xterm")
        .env("XDG_STATE_HOME", home.path());
    let mut child = piped(&mut command);
    let (mut screen, (sender, output)) = (child.stdout.take().unwrap(), channel());
    std::thread::spawn(move || {
        let mut byte = [0];
        while screen.read_exact(&mut byte).is_ok() && sender.send(byte[0]).is_ok() {}
    });
    let mut terminal = Terminal { child, output };
    terminal.enter("", &["postgres=> "]);
    terminal.enter("SELECT 6 *\r", &["postgres-> "]);
    terminal.enter("7;\r", &["42", "postgres=> "]);
    terminal.enter("\x1b[A\r", &["42", "postgres=> "]);
    terminal.enter("SELECT 'open\r", &["postgres-> "]);
    terminal.enter("\x03", &["postgres=> "]);
    terminal.enter("BEGIN;\r", &["postgres=*> "]);
    terminal.enter("ALTER USER a PASSWORD\r", &["postgres-*> "]);
    terminal.enter("'secret';\r", &["42704", "postgres=!> "]);
    running.server.kill_9();
    let _server = running.setup.start();
    terminal.enter("ROLLBACK;\r", &["lost the connection", "postgres=> "]);
    terminal.enter("SELECT 8 * 8;\r", &["64", "postgres=> "]);
    terminal.enter("\x04", &[]);
    assert!(terminal.child.wait().unwrap().success());

    let file = home.path().join("flotilla/sql_history");
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let history = fs::read_to_string(file).unwrap();
    assert!(
        history.contains("SELECT 6 *\\n7;\n") && !history.contains("secret"),
        "{history}"
    );
}
