//! A small front end, as its clients meet it.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};

use super::*;

/// Says what it was asked: in one piece, in one piece with trailers, or as a stream. At `/early` it does not wait for that.
struct Echo;

impl Service for Echo {
    type Body = Full<Bytes>;

    fn waits(&self, target: &http::Uri) -> bool {
        target.path() == "/wait"
    }

    async fn call(&self, request: Request<Received>) -> Response<Content<Full<Bytes>>> {
        let path = request.uri().path().to_owned();
        if path == "/early" {
            return Response::new(Content::Whole(path.into(), None));
        }
        if path == "/target" {
            return Response::new(Content::Whole(request.uri().to_string().into(), None));
        }
        if path == "/wait" {
            std::future::pending::<()>().await;
        }
        let mut body = request.into_body();
        let asked = match body.whole().await {
            Some(whole) => whole,
            None => body.collect().await.unwrap().to_bytes(),
        };
        // The connection reads on meanwhile.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let text = Bytes::from([path.as_bytes(), b" ", &asked].concat());
        Response::new(match &*path {
            "/nothing" => Content::default(),
            "/stream" => Content::Stream(Full::new(text)),
            "/trailers" => {
                let mut trailers = HeaderMap::new();
                trailers.insert("end", HeaderValue::from_static("true"));
                Content::Whole(text, Some(trailers))
            }
            _ => Content::Whole(text, None),
        })
    }
}

fn start() -> (Server, SocketAddr) {
    let server = Server::start(1, Duration::from_secs(2), BrowserRules::default()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = Endpoint::new(Echo);
    let addresses = server.endpoints().open(vec![listener.into()], endpoint);
    let address = addresses.unwrap()[0];
    (server, address)
}

fn http1(address: SocketAddr, path: &str, host: &str) -> String {
    let mut socket = TcpStream::connect(address).unwrap();
    let head = format!("POST {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
    write!(socket, "{head}Content-Length: 3\r\n\r\nabc").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn answers_of_each_kind_come_over_http1() {
    let (server, address) = start();
    for path in ["/whole", "/stream"] {
        let answer = http1(address, path, "localhost");
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        assert!(answer.contains("content-length: "), "{answer}");
        assert!(answer.ends_with(&format!("\r\n\r\n{path} abc")), "{answer}");
    }
    assert!(http1(address, "/trailers", "localhost").contains("/trailers abc"));
    assert!(http1(address, "/nothing", "localhost").ends_with("\r\n\r\n"));
    server.shutdown();
}

/// Sends requests, closes the sending side, and reads until the server closes.
fn half_closed(address: SocketAddr, requests: &str) -> String {
    let mut socket = TcpStream::connect(address).unwrap();
    // Less than the time for which the server holds a half-close back.
    socket
        .set_read_timeout(Some(Duration::from_secs(25)))
        .unwrap();
    socket.write_all(requests.as_bytes()).unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    std::io::read_to_string(socket).unwrap()
}

#[test]
fn half_closed_client_gets_its_whole_response_unless_the_request_waits() {
    let (server, address) = start();
    for body in [String::new(), "x".repeat(8 << 20)] {
        let length = body.len();
        let request = format!("PUT /stream HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{body}");
        let response = half_closed(address, &request);
        assert!(
            response.ends_with(&format!("\r\n\r\n/stream {body}")),
            "{length}"
        );
    }
    let chunked = "PUT /whole HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n";
    let responses = half_closed(address, &chunked.repeat(2));
    assert_eq!(responses.matches("/whole a").count(), 2, "{responses}");
    assert_eq!(half_closed(address, "GET /wait HTTP/1.1\r\n\r\n"), "");
    server.shutdown();
}

#[test]
fn odd_target_and_many_headers_are_accepted_and_bodies_stay_as_they_are() {
    let (server, address) = start();
    let (body, headers) = ("GET /?\"<> HTTP/1.1\r\n\r\n", "A: b\r\n".repeat(500));
    let length = body.len();
    let requests = format!(
        "PUT /whole HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{body}GET /target?a==\"<b>\" HTTP/1.1\r\n{headers}\r\n"
    );
    let responses = half_closed(address, &requests);
    assert!(responses.contains(&format!("/whole {body}")), "{responses}");
    assert!(
        responses.ends_with("/target?a==%22%3Cb%3E%22"),
        "{responses}"
    );
    server.shutdown();
}

#[test]
fn connection_goes_on_after_an_answer_that_came_before_the_end_of_its_request() {
    let (server, address) = start();
    let mut socket = TcpStream::connect(address).unwrap();
    let read_until = |socket: &mut TcpStream, end: &str| {
        let mut answer = Vec::new();
        while !answer.ends_with(end.as_bytes()) {
            let mut byte = [0];
            socket.read_exact(&mut byte).unwrap();
            answer.extend(byte);
        }
    };
    for piece in ["abc", &"x".repeat(100_000)] {
        let length = 2 * piece.len();
        let head = format!("POST /early HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}");
        write!(socket, "{head}\r\n\r\n{piece}").unwrap();
        read_until(&mut socket, "\r\n\r\n/early");
        write!(
            socket,
            "{piece}POST /next HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1"
        )
        .unwrap();
        read_until(&mut socket, "\r\n\r\n/next 1");
    }
    drop(socket);
    server.shutdown();
}

/// A web site that points its own name at the server gets an answer of no service, whether that looks at names or not.
#[test]
fn request_that_a_browser_may_not_make_does_not_reach_the_service() {
    let (server, address) = start();
    let answer = http1(address, "/whole", "site.example");
    assert!(answer.starts_with("HTTP/1.1 403 Forbidden\r\n"), "{answer}");
    assert!(
        answer.contains("--host-whitelist=site.example allows it\n"),
        "{answer}"
    );
    assert!(!answer.contains("abc"), "{answer}");
    server.shutdown();
}

#[test]
fn answers_of_each_kind_come_over_http2() {
    let (server, address) = start();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let (requests, connection) = h2::client::handshake(socket).await.unwrap();
        let connection = tokio::spawn(connection);
        for (path, in_pieces) in [
            ("/whole", false),
            ("/whole", true),
            ("/stream", false),
            ("/trailers", true),
            ("/nothing", false),
        ] {
            let mut requests = requests.clone().ready().await.unwrap();
            let request = Request::post(format!("http://a{path}")).body(()).unwrap();
            let (answer, mut stream) = requests.send_request(request, false).unwrap();
            if in_pieces {
                stream.send_data("a".into(), false).unwrap();
                stream.send_data("bc".into(), true).unwrap();
            } else {
                stream.send_data("abc".into(), true).unwrap();
            }
            let mut body = answer.await.unwrap().into_body();
            let mut text = Vec::new();
            while let Some(piece) = body.data().await {
                text.extend_from_slice(&piece.unwrap());
            }
            let expected = match path {
                "/nothing" => String::new(),
                _ => format!("{path} abc"),
            };
            assert_eq!(String::from_utf8(text).unwrap(), expected);
            let trailers = body.trailers().await.unwrap();
            assert_eq!(trailers.is_some(), path == "/trailers");
        }
        drop(requests);
        connection.await.unwrap().unwrap();
    });
    server.shutdown();
}
