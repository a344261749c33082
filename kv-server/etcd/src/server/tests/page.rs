//! The page for browsers, over real sockets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use super::{parts, serve_on};
use crate::server::{PageOptions, PageSetting, ServerHandle, ShowPage};

/// Status line with headers, and body.
pub(super) fn ask(at: SocketAddr, line: &str, headers: &str) -> (String, String) {
    let mut socket = TcpStream::connect(at).unwrap();
    let head = "Host: localhost\r\nConnection: close";
    write!(socket, "{line} HTTP/1.1\r\n{head}\r\n{headers}\r\n").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_ascii_lowercase(), body.to_owned())
}

pub(super) fn page(show: ShowPage) -> PageOptions {
    let setting = PageSetting {
        name: "name",
        value: "a".to_owned(),
        origin: "flag".to_owned(),
    };
    PageOptions {
        show,
        settings: Arc::new(vec![setting]),
        data_dir: None,
    }
}

fn start(show: ShowPage) -> ServerHandle {
    let (parts, _) = parts(1_000);
    parts.metrics.show_page(page(show));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    serve_on(listener, parts)
}

#[test]
fn page_is_served_with_its_policy_and_takes_nothing() {
    let server = start(ShowPage::OnLoopback);
    let at = server.local_addrs()[0];
    let (head, body) = ask(at, "GET /ui/", "");
    assert!(head.starts_with("http/1.1 200 "), "{head}");
    assert!(head.contains("\r\ncontent-security-policy: default-src 'none'; script-src 'self'; "));
    assert!(head.contains("\r\nreferrer-policy: no-referrer\r\n"));
    assert!(body.starts_with("<!doctype html>"));
    for line in ["POST /ui/", "PUT /ui/settings", "DELETE /ui/main.js"] {
        let (head, _) = ask(at, line, "Content-Length: 0\r\n");
        assert!(head.starts_with("http/1.1 405 "), "{line}: {head}");
    }
    for path in ["/ui/nothing", "/ui/../metrics", "/ui/others/"] {
        let (head, _) = ask(at, &format!("GET {path}"), "");
        assert!(head.starts_with("http/1.1 404 "), "{path}: {head}");
    }
    let (head, _) = ask(
        at,
        "GET /ui/settings",
        "Origin: http://elsewhere.example\r\n",
    );
    assert!(head.starts_with("http/1.1 403 "), "{head}");
    server.shutdown();
}

#[test]
fn root_leads_browsers_to_the_page_and_nobody_else() {
    let server = start(ShowPage::OnLoopback);
    let at = server.local_addrs()[0];
    let (head, _) = ask(
        at,
        "GET /",
        "Accept: text/html,application/xhtml+xml,*/*;q=0.8\r\n",
    );
    assert!(
        head.starts_with("http/1.1 302 ") && head.contains("\r\nlocation: /ui/\r\n"),
        "{head}"
    );
    for other in ["", "Accept: */*\r\n"] {
        let (head, body) = ask(at, "GET /", other);
        assert!(head.starts_with("http/1.1 404 "), "{head}");
        assert_eq!(body, "404 page not found\n");
    }
    server.shutdown();
    let server = start(ShowPage::Never);
    for path in ["/", "/ui/", "/ui/settings"] {
        let (head, _) = ask(
            server.local_addrs()[0],
            &format!("GET {path}"),
            "Accept: text/html\r\n",
        );
        assert!(head.starts_with("http/1.1 404 "), "{path}: {head}");
    }
    server.shutdown();
}
