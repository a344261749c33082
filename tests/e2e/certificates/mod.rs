//! Certificates as `openssl` and others make them, shown to etcd 3.6 and to this server: the same verdict, or a refusal of ours
//! that names its reason and stands in `docs/reference/etcd.md`.
//!
//! `FLOTILLA_JUDGE` names the program that `tests/interop/certificates` builds from `tests/interop/etcd-3.6`. Without it our verdicts are held against
//! the table all the same, and the test says that etcd was not asked.
#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing that is not as it must be"
)]

mod cases;
mod openssl;

use std::fs;
use std::path::Path;
use std::process::Command;

use flotilla_effort::skip;
use flotilla_tests::process::{PATIENCE, READY, Server, Setup, block_on, free_port};
use multiraft::tls::{ClientTls, ClientTlsOptions, KeyPairFiles, open};

use cases::{CLIENTS, Case, Made, Ours, SERVERS};
use openssl::{Files, HERE, P256, Signing};

use crate::binary;

/// So that a member alone leads at once.
const QUICK: [&str; 4] = ["--heartbeat-interval", "10", "--election-timeout", "100"];

/// Lets a client show every certificate, also those that are too weak for itself.
const WEAK: &str = "openssl_conf = all\n[all]\nssl_conf = tls\n[tls]\nsystem_default = weak\n\
                    [weak]\nCipherString = DEFAULT@SECLEVEL=0\n";

/// The program that is etcd, where there is one.
fn judge() -> Option<String> {
    let judge = std::env::var("FLOTILLA_JUDGE").ok();
    if judge.is_none() {
        eprintln!("etcd was not asked: FLOTILLA_JUDGE names none");
    }
    judge
}

/// `None` is this server.
fn server(dir: &Path, judge: Option<&str>, shown: &KeyPairFiles, flags: &[String]) -> Server {
    let mut setup = Setup::new(binary(), &dir.join(judge.map_or("ours", |_| "etcd")));
    if let Some(judge) = judge {
        setup.program = vec![judge.to_owned()];
    }
    setup.is_https = true;
    let pair = [("--cert-file", &shown.cert), ("--key-file", &shown.key)];
    let pair = pair.map(|(flag, file)| format!("{flag}={}", file.display()));
    setup.flags = [&QUICK.map(str::to_owned)[..], &pair, flags].concat();
    setup.spawn()
}

/// Shows a client's certificate to a server; the reason when it is refused.
fn as_client(dir: &Path, judge: Option<&str>, made: &Made) -> Result<(), String> {
    let files = Files(dir.to_owned());
    let mut flags = vec![format!("--trusted-ca-file={}", made.authorities.display())];
    let revoked = made.revoked.iter();
    flags.extend(revoked.map(|list| format!("--client-crl-file={}", list.display())));
    let server = server(dir, judge, &files.pair("here"), &flags);
    if !server.has_line_within(READY, PATIENCE) {
        return Err(server.log());
    }
    let weak = files.written("weak.cnf", WEAK.as_bytes());
    let answer = Command::new("curl")
        .env("OPENSSL_CONF", weak)
        .args(["--silent", "--insecure", "--max-time", "20", "--cert"])
        .arg(&made.shown.cert)
        .arg("--key")
        .arg(&made.shown.key)
        .arg(format!("{}/version", server.url()))
        .output()
        .unwrap();
    if String::from_utf8_lossy(&answer.stdout).contains("etcdserver") {
        return Ok(());
    }
    if judge.is_none() {
        // The client may know it before the log says why.
        server.wait_for_line("refused a connection");
    }
    Err(server.log())
}

/// Lets a server show it to a client of the same make.
fn as_server(dir: &Path, judge: Option<&str>, made: &Made) -> Result<(), String> {
    let server = server(dir, judge, &made.shown, &[]);
    if !server.has_line_within(READY, PATIENCE) {
        return Err(server.log());
    }
    let Some(judge) = judge else {
        let tls = ClientTls::open(ClientTlsOptions {
            ca: Some(made.authorities.clone()),
            ..ClientTlsOptions::default()
        })?;
        let url = server.url().parse().unwrap();
        let opened = block_on(open(&url, Some(&tls)));
        return opened.map(drop).map_err(|error| error.to_string());
    };
    let address = server.url().strip_prefix("https://").unwrap();
    let trust = Command::new(judge)
        .arg("trust")
        .arg(&made.authorities)
        .arg(address)
        .output()
        .unwrap();
    match trust.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&trust.stderr).into_owned()),
    }
}

type Ask = fn(&Path, Option<&str>, &Made) -> Result<(), String>;

/// The verdicts on one case that are not those of the table.
fn faults(case: &Case, ask: Ask, judge: Option<&str>, documented: &str) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let files = Files(dir.path().to_owned());
    let _ = files.self_signed("here", "here", &format!("-addext {HERE}"));
    let made = (case.make)(&files);
    let mut faults = Vec::new();
    let ours = ask(dir.path(), None, &made);
    let reason = match case.ours {
        Ours::Trusted => None,
        Ours::Refused(reason) => Some(reason),
        Ours::Different(reason, text) => {
            if !documented.contains(text) {
                faults.push(format!("docs/reference/etcd.md does not have {text:?}"));
            }
            Some(reason)
        }
    };
    match (reason, &ours) {
        (None, Ok(())) => {}
        (Some(reason), Err(told)) if told.contains(reason) => {}
        _ => faults.push(format!("we are to say {reason:?}, and say {ours:?}")),
    }
    if let Some(judge) = judge {
        let etcd = ask(dir.path(), Some(judge), &made);
        if etcd.is_ok() != case.etcd {
            faults.push(format!("etcd is to say {}, and says {etcd:?}", case.etcd));
        }
    }
    faults
        .into_iter()
        .map(|fault| format!("{}: {fault}", case.name))
        .collect()
}

#[track_caller]
fn compare(cases: &[Case], ask: Ask) {
    if !openssl::is_there() {
        return skip("OpenSSL 3 is not installed");
    }
    let judge = judge();
    let documented = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/etcd.md");
    let documented = fs::read_to_string(documented).unwrap();
    let faults: Vec<_> = cases
        .iter()
        .flat_map(|case| faults(case, ask, judge.as_deref(), &documented))
        .collect();
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

#[test]
fn certificate_of_a_client_gets_the_verdict_of_etcd() {
    compare(CLIENTS, as_client);
}

#[test]
fn certificate_of_a_server_gets_the_verdict_of_etcd() {
    compare(SERVERS, as_server);
}

/// Runs a program with another `/etc/hosts`, where that is allowed.
fn with_hosts(hosts: &Path, program: &[String]) -> Vec<String> {
    let script = format!("mount --bind {} /etc/hosts && exec \"$@\"", hosts.display());
    let before = ["unshare", "--mount", "sh", "-c", &script, "sh"].map(str::to_owned);
    [&before[..], program].concat()
}

#[test]
fn members_with_one_wildcard_certificate_find_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = dir.path().join("hosts");
    fs::write(
        &hosts,
        "127.0.0.1 localhost a.cluster.test b.cluster.test\n",
    )
    .unwrap();
    let probe = with_hosts(&hosts, &["true".to_owned()]);
    let may_mount = Command::new(&probe[0]).args(&probe[1..]).status();
    if !openssl::is_there() || !may_mount.is_ok_and(|status| status.success()) {
        return skip("OpenSSL 3 is not installed, or this process cannot mount a file");
    }
    let files = Files(dir.path().to_owned());
    let authority = files.self_signed("ca", "authority", "");
    let extensions = "subjectAltName=DNS:*.cluster.test";
    let shown = files.signed(
        "member",
        P256,
        "ca",
        Signing {
            extensions,
            ..Signing::default()
        },
    );
    let ours = vec![binary().to_owned(), "server".to_owned()];
    let judge = judge().map(|judge| vec![judge]);
    for (make, program) in [("ours", Some(ours)), ("etcd", judge)] {
        let Some(program) = program else {
            continue;
        };
        let mut setups = ["a", "b"].map(|name| {
            let mut setup = Setup::new(binary(), &dir.path().join(format!("{make}-{name}")));
            setup.program = with_hosts(&hosts, &program);
            setup.name = name.to_owned();
            setup.peer_port = free_port();
            setup.is_peer_https = true;
            let url = format!("https://{name}.cluster.test:{}", setup.peer_port);
            setup.peer_url = Some(url);
            setup.flags = [
                ("cert", &shown.cert),
                ("key", &shown.key),
                ("trusted-ca", &authority.cert),
            ]
            .map(|(flag, file)| format!("--peer-{flag}-file={}", file.display()))
            .to_vec();
            setup
        });
        let members = setups.each_ref().map(|setup| {
            let url = setup.peer_url.as_deref().unwrap();
            format!("{}={url}", setup.name)
        });
        for setup in &mut setups {
            setup.initial_cluster = Some(members.join(","));
        }
        let servers = setups.each_ref().map(Setup::spawn);
        for server in &servers {
            assert!(server.has_line_within(READY, PATIENCE), "{make}: {server}");
        }
        // Both are needed to write.
        let put = Command::new("curl")
            .args(["--silent", "--fail", "--max-time", "20", "--data"])
            .arg(r#"{"key":"a2V5","value":"dmFsdWU="}"#)
            .arg(format!("{}/v3/kv/put", servers[0].url()))
            .output()
            .unwrap();
        let told = String::from_utf8_lossy(&put.stdout);
        assert!(told.contains("revision"), "{make}: {told}\n{}", servers[0]);
    }
}
