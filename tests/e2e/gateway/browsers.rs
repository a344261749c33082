//! What another web site makes a visitor's browser send.

use super::http::{Exchange, ask_with};
use super::with_server;

const PUT: &str = r#"{"key": "YQ==", "value": "YQ=="}"#;

#[test]
fn pages_of_other_sites_neither_write_nor_read() {
    with_server(&[], |server| {
        let ask =
            |method, path, header: &str, body| ask_with(server, method, path, &[header], body);
        let address = server.url().trim_start_matches("http://");
        for (header, flag) in [
            (
                "Origin: http://elsewhere.example",
                "--cors=http://elsewhere.example",
            ),
            (
                "Host: elsewhere.example",
                "--host-whitelist=elsewhere.example",
            ),
        ] {
            for (method, path, body) in [
                ("POST", "/v3/kv/put", PUT),
                ("GET", "/metrics", ""),
                ("GET", "/health", ""),
                ("GET", "/version", ""),
                ("GET", "/nothing", ""),
            ] {
                let (status, text) = ask(method, path, header, body);
                assert_eq!(status, 403, "{header} {path}: {text}");
                assert!(text.contains(flag), "{header} {path}: {text}");
            }
        }
        let own = format!("Origin: http://{address}");
        let (status, text) = ask("POST", "/v3/kv/range", &own, r#"{"key": "YQ=="}"#);
        assert_eq!(status, 200, "{text}");
        assert!(!text.contains("kvs"), "nothing was written: {text}");
        let port = address.rsplit_once(':').unwrap().1;
        let name = format!("Host: localhost:{port}");
        assert_eq!(ask("POST", "/v3/kv/put", &name, PUT).0, 200);
    });
}

#[test]
fn site_that_is_allowed_is_told_so_before_and_with_the_answer() {
    let flags = ["--cors=http://ours.example,", "--host-whitelist=db.example"];
    with_server(&flags, |server| {
        let headers = [
            "Host: db.example",
            "Origin: http://ours.example",
            "Content-Length: 0",
        ];
        for method in ["OPTIONS", "POST"] {
            let mut exchange = Exchange::begin(server, method, "/v3/kv/range", &headers);
            exchange.head();
            let expected = if method == "OPTIONS" { 200 } else { 400 };
            assert_eq!(exchange.status, expected, "{method}");
            let allowed = exchange.header("access-control-allow-origin");
            assert_eq!(allowed, Some("http://ours.example"), "{method}");
        }
        let other = ["Origin: http://elsewhere.example"];
        assert_eq!(ask_with(server, "GET", "/health", &other, "").0, 403);
    });
}

#[test]
fn names_in_consuls_domain_are_the_servers_own() {
    use flotilla_tests::http::{receive, send};

    let (port, [flag, url]) = crate::consul::served();
    with_server(&[&flag, &url], |server| {
        server.wait_for_line("ready to serve Consul's clients");
        for (host, status) in [
            ("consul.service.consul:8500", 200),
            ("Web.Service.CONSUL.", 200),
            ("notconsul", 403),
            ("consul.site.example", 403),
        ] {
            let sent = send(port, "GET /v1/status/peers", &format!("Host: {host}"), b"");
            assert_eq!(receive(sent.unwrap()).unwrap().status, status, "{host}");
        }
    });
}
