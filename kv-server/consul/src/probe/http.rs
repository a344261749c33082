//! Probes that ask over HTTP/1.1.
//!
//! Each has a connection of its own: one that is kept would go on answering when new clients are no longer served, and 5,000 of them
//! would hold as many file descriptors.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{
    ACCEPT, AUTHORIZATION, CONNECTION, CONTENT_LENGTH, COOKIE, HOST, LOCATION, PROXY_AUTHORIZATION,
    TRANSFER_ENCODING, USER_AGENT,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};
use url::{Position, Url};

use super::connect::{Connector, driven};
use super::{HttpProbe, Outcome, Status, text};

/// Redirects that are followed at most.
const REDIRECTS_MAX: usize = 10;
/// Bytes of an answer's headers at most.
const HEADERS_BYTES_MAX: usize = 64 << 10;
/// Headers of a response at most.
const HEADERS_MAX: usize = 1_024;

const PROTOCOLS: &[&[u8]] = &[b"http/1.1"];

/// An answer, as far as it is read.
struct Answer {
    status: StatusCode,
    /// Where to ask instead, if it says so.
    location: Option<Url>,
    body: String,
}

/// The status of the response decides. The body is only shown, as far as it arrives by `deadline`.
pub(super) async fn probe(
    probe: &HttpProbe,
    output_max: usize,
    deadline: Instant,
    connector: &Connector,
) -> Result<Outcome, String> {
    let mut url = probe.url.clone();
    let (mut method, mut body) = (probe.method.clone(), probe.body.clone());
    let mut headers = headers(&url, &probe.headers)?;
    for _ in 0..=REDIRECTS_MAX {
        let request = request(&url, &method, &headers, body.clone())?;
        let answer = ask(probe, &url, request, output_max, deadline, connector).await?;
        let Some(next) = answer.location.filter(|_| probe.follows_redirects) else {
            return Ok(judge(
                &probe.method,
                &probe.url,
                answer.status,
                &answer.body,
            ));
        };
        if next.host() != url.host() {
            // They were for the first one.
            for secret in [AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION] {
                headers.remove(secret);
            }
        }
        // The check's own `Host` header stays as long as the server is the same.
        if host(&next)? != host(&url)? {
            headers.insert(HOST, host(&next)?);
        }
        let keeps_body = [
            StatusCode::TEMPORARY_REDIRECT,
            StatusCode::PERMANENT_REDIRECT,
        ];
        if !keeps_body.contains(&answer.status) {
            body = Bytes::new();
            if method != Method::HEAD {
                method = Method::GET;
            }
        }
        url = next;
    }
    Err(format!("stopped after {REDIRECTS_MAX} redirects"))
}

fn judge(method: &Method, url: &Url, status: StatusCode, body: &str) -> Outcome {
    let verdict = match status {
        _ if status.is_success() => Status::Passing,
        StatusCode::TOO_MANY_REQUESTS => Status::Warning,
        _ => Status::Critical,
    };
    let url = shown(url);
    Outcome::new(
        verdict,
        format!("HTTP {method} {url}: {status} Output: {body}"),
    )
}

/// A URL without what is secret in it.
fn shown(url: &Url) -> String {
    if url.username().is_empty() && url.password().is_none() {
        return url.as_str().to_owned();
    }
    let scheme = &url[..Position::BeforeUsername];
    format!("{scheme}{}", &url[Position::BeforeHost..])
}

fn host(url: &Url) -> Result<HeaderValue, String> {
    let host = &url[Position::BeforeHost..Position::AfterPort];
    HeaderValue::from_str(host).map_err(|_| format!("{host} is not a valid host name"))
}

/// Ours, then those of the check.
fn headers(url: &Url, given: &HeaderMap) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::with_capacity(8);
    headers.insert(HOST, host(url)?);
    headers.insert(USER_AGENT, HeaderValue::from_static("Consul Health Check"));
    headers.insert(ACCEPT, HeaderValue::from_static("text/plain, text/*, */*"));
    if !url.username().is_empty() || url.password().is_some() {
        let decoded = |part: &str| percent_encoding::percent_decode_str(part).collect::<Vec<u8>>();
        let mut pair = decoded(url.username());
        pair.push(b':');
        pair.extend(decoded(url.password().unwrap_or_default()));
        let value = format!("Basic {}", STANDARD.encode(pair));
        let value = HeaderValue::try_from(value).expect("Base64 has only letters of headers");
        headers.insert(AUTHORIZATION, value);
    }
    for name in given.keys() {
        headers.remove(name);
        for value in given.get_all(name) {
            headers.append(name, value.clone());
        }
    }
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    // The length is that of the body, which may be left out on the way.
    headers.remove(CONTENT_LENGTH);
    headers.remove(TRANSFER_ENCODING);
    Ok(headers)
}

fn request(
    url: &Url,
    method: &Method,
    headers: &HeaderMap,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, String> {
    let mut request = Request::new(Full::new(body));
    let path = &url[Position::BeforePath..Position::AfterQuery];
    *request.uri_mut() = path
        .parse()
        .map_err(|error| format!("cannot request {path}: {error}"))?;
    *request.method_mut() = method.clone();
    *request.headers_mut() = headers.clone();
    Ok(request)
}

async fn ask(
    probe: &HttpProbe,
    url: &Url,
    request: Request<Full<Bytes>>,
    output_max: usize,
    deadline: Instant,
    connector: &Connector,
) -> Result<Answer, String> {
    let name = url.host_str().ok_or("the URL has no host")?;
    // An IPv6 address is in brackets there.
    let name = name.trim_start_matches('[').trim_end_matches(']');
    let port = url.port_or_known_default().ok_or("the URL has no port")?;
    let tls = (url.scheme() == "https").then_some(&probe.tls);
    let stream = connector.open(name, port, tls, PROTOCOLS).await?;
    let failed = |error: hyper::Error| format!("{}: {error}", shown(url));
    let connection = http1::Builder::new()
        .max_buf_size(HEADERS_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        // Go's client accepts both.
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .handshake(TokioIo::new(stream))
        .await;
    let (mut sender, connection) = connection.map_err(failed)?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        let location = redirect(url, &response);
        let status = response.status();
        let body = beginning(response.into_body(), output_max, deadline).await;
        Ok(Answer {
            status,
            location,
            body,
        })
    };
    driven(connection, exchange).await.map_err(failed)
}

fn redirect(url: &Url, response: &Response<Incoming>) -> Option<Url> {
    let is_redirect = [301, 302, 303, 307, 308].contains(&response.status().as_u16());
    let location = response.headers().get(LOCATION).filter(|_| is_redirect)?;
    let next = url
        .join(std::str::from_utf8(location.as_bytes()).ok()?)
        .ok()?;
    ["http", "https"].contains(&next.scheme()).then_some(next)
}

/// Reads only as much of a body as is shown. A body may break off or stall: many TLS servers close without `close_notify`.
async fn beginning(mut body: Incoming, max: usize, deadline: Instant) -> String {
    let mut read = Vec::new();
    while read.len() < max
        && let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await
    {
        if let Ok(data) = frame.into_data() {
            let room = max - read.len();
            read.extend_from_slice(&data[..data.len().min(room)]);
        }
    }
    text(&read, max)
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, SocketAddr};
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::super::{OUTPUT_MAX, Tls};
    use super::*;

    fn to(url: &str) -> HttpProbe {
        HttpProbe {
            url: url.parse().unwrap(),
            method: Method::GET,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            follows_redirects: true,
            tls: Tls::default(),
        }
    }

    async fn listen(address: &str) -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    /// Takes one connection for each answer, and returns the requests.
    fn answer(listener: TcpListener, answers: Vec<String>) -> JoinHandle<Vec<String>> {
        tokio::spawn(async move {
            let mut requests = Vec::new();
            for answer in answers {
                let (mut socket, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.windows(4).any(|four| four == b"\r\n\r\n") {
                    assert_ne!(socket.read_buf(&mut request).await.unwrap(), 0);
                }
                // A probe may have read enough before all is written.
                let _ = socket.write_all(answer.as_bytes()).await;
                requests.push(String::from_utf8(request).unwrap());
            }
            requests
        })
    }

    fn response(status: &str, body: &str) -> String {
        let length = body.len();
        format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}")
    }

    fn moved(status: &str, location: &str) -> String {
        format!("HTTP/1.1 {status}\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")
    }

    async fn outcome(of: &HttpProbe) -> Result<Outcome, String> {
        probe(of, OUTPUT_MAX, far(), &Connector::default()).await
    }

    fn far() -> Instant {
        Instant::now() + Duration::from_secs(600)
    }

    #[tokio::test]
    async fn answer_decides_the_status_and_is_shown() {
        for (answered, status) in [
            ("200 OK", Status::Passing),
            ("204 No Content", Status::Passing),
            ("304 Not Modified", Status::Critical),
            ("429 Too Many Requests", Status::Warning),
            ("500 Internal Server Error", Status::Critical),
        ] {
            let (listener, address) = listen("127.0.0.1").await;
            let body = if status == Status::Passing && answered != "200 OK" {
                ""
            } else {
                "fine"
            };
            let server = answer(listener, vec![response(answered, body)]);
            let outcome = outcome(&to(&format!("http://{address}/health?a=b#c"))).await;
            let outcome = outcome.unwrap();
            assert_eq!(outcome.status, status, "{answered}");
            assert!(outcome.output.contains(answered), "{}", outcome.output);
            let requests = server.await.unwrap();
            assert!(requests[0].starts_with("GET /health?a=b HTTP/1.1\r\n"));
        }
    }

    #[tokio::test]
    async fn request_has_what_the_check_gives_and_output_hides_the_password() {
        let (listener, address) = listen("127.0.0.1").await;
        let server = answer(listener, vec![response("200 OK", "")]);
        let mut probe = to(&format!("http://a:b%40c@{address}/"));
        probe.method = Method::PUT;
        probe.body = Bytes::from_static(b"body");
        probe.headers.insert(HOST, "elsewhere".parse().unwrap());
        probe.headers.append("x-two", "1".parse().unwrap());
        probe.headers.append("x-two", "2".parse().unwrap());
        let outcome = outcome(&probe).await.unwrap();
        assert!(!outcome.output.contains("b%40c"), "{}", outcome.output);
        let request = server.await.unwrap().remove(0).to_lowercase();
        let encoded = STANDARD.encode("a:b@c").to_lowercase();
        for line in [
            "put / http/1.1",
            "host: elsewhere",
            "x-two: 1",
            "x-two: 2",
            "content-length: 4",
            "connection: close",
            &format!("authorization: basic {encoded}"),
        ] {
            assert!(request.lines().any(|is| is == line), "{line}: {request}");
        }
    }

    #[tokio::test]
    async fn long_answer_is_cut_without_reading_the_rest() {
        let (listener, address) = listen("127.0.0.1").await;
        let endless = format!("HTTP/1.1 200 OK\r\n\r\n{}", "ä".repeat(1 << 20));
        let _server = answer(listener, vec![endless]);
        let probe_of = to(&format!("http://{address}/"));
        let outcome = probe(&probe_of, 5, far(), &Connector::default())
            .await
            .unwrap();
        assert!(outcome.output.ends_with("Output: ää"), "{}", outcome.output);
    }

    #[tokio::test]
    async fn redirects_are_followed_unless_the_check_forbids_it() {
        let (listener, address) = listen("127.0.0.1").await;
        let answers = vec![
            moved("302 Found", "/next"),
            response("200 OK", "there"),
            moved("302 Found", "/next"),
        ];
        let server = answer(listener, answers);
        let mut probe = to(&format!("http://{address}/first"));
        probe.method = Method::POST;
        assert_eq!(outcome(&probe).await.unwrap().status, Status::Passing);
        probe.follows_redirects = false;
        assert_eq!(outcome(&probe).await.unwrap().status, Status::Critical);
        let requests = server.await.unwrap();
        assert!(requests[1].starts_with("GET /next "), "{}", requests[1]);
    }

    #[tokio::test]
    async fn endless_redirects_fail() {
        let (listener, address) = listen("127.0.0.1").await;
        let answers = vec![moved("307 Temporary Redirect", "/"); REDIRECTS_MAX + 1];
        let _server = answer(listener, answers);
        let error = outcome(&to(&format!("http://{address}/")))
            .await
            .unwrap_err();
        assert!(error.contains("redirects"), "{error}");
    }

    #[tokio::test]
    async fn redirect_to_a_refused_address_is_not_connected_to() {
        let (listener, address) = listen("127.0.0.1").await;
        let (forbidden, elsewhere) = listen("127.0.0.2").await;
        let server = answer(
            listener,
            vec![moved("302 Found", &format!("http://{elsewhere}/"))],
        );
        let refusal = |address: IpAddr| {
            let is_refused = address.to_string() == "127.0.0.2";
            is_refused.then(|| "refused".to_owned())
        };
        let connector = Connector::new(refusal);
        let mut of = to(&format!("http://{address}/"));
        of.headers.insert(AUTHORIZATION, "secret".parse().unwrap());
        let error = probe(&of, OUTPUT_MAX, far(), &connector).await.unwrap_err();
        assert_eq!(error, "refused");
        server.await.unwrap();

        // Nobody has come; without the judge somebody does, and leaves the secret behind.
        let (listener, address) = listen("127.0.0.1").await;
        let location = format!("http://{elsewhere}/");
        let _server = answer(listener, vec![moved("302 Found", &location)]);
        let other = answer(forbidden, vec![response("200 OK", "")]);
        of.url = format!("http://{address}/").parse().unwrap();
        assert_eq!(outcome(&of).await.unwrap().status, Status::Passing);
        assert!(!other.await.unwrap()[0].contains("secret"));
    }

    #[tokio::test]
    async fn closed_port_is_an_error_with_its_address() {
        let (listener, address) = listen("127.0.0.1").await;
        drop(listener);
        let error = outcome(&to(&format!("http://{address}/")))
            .await
            .unwrap_err();
        assert!(error.contains(&address.to_string()), "{error}");
    }

    #[tokio::test]
    async fn unusual_response_with_status_200_passes() {
        let many: String = (0..120).map(|n| format!("X-{n}: a\r\n")).collect();
        for rest in [
            "Content-Length: 100\r\n\r\nok",
            "Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n",
            "X-A: a\r\n b\r\n\r\nok",
            "X-A : a\r\n\r\nok",
            &format!("{many}\r\nok"),
        ] {
            let (listener, address) = listen("127.0.0.1").await;
            let _server = answer(listener, vec![format!("HTTP/1.1 200 OK\r\n{rest}")]);
            let outcome = outcome(&to(&format!("http://{address}/"))).await.unwrap();
            assert_eq!(outcome.status, Status::Passing, "{rest}");
        }
    }

    #[tokio::test]
    async fn body_that_stalls_past_the_deadline_passes() {
        let (listener, address) = listen("127.0.0.1").await;
        let (of, connector) = (to(&format!("http://{address}/")), Connector::default());
        let server = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.read_u8().await.unwrap();
            socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            socket
        };
        let (outcome, _socket) =
            tokio::join!(probe(&of, OUTPUT_MAX, Instant::now(), &connector), server);
        assert_eq!(outcome.unwrap().status, Status::Passing);
    }

    #[tokio::test]
    async fn redirect_keeps_the_host_header_only_for_the_same_server() {
        let (listener, address) = listen("127.0.0.1").await;
        let (other, elsewhere) = listen("127.0.0.1").await;
        let away = moved("302 Found", &format!("http://{elsewhere}/"));
        let first = answer(listener, vec![moved("302 Found", "/next"), away]);
        let second = answer(other, vec![response("200 OK", "")]);
        let mut probe = to(&format!("http://{address}/"));
        probe.headers.insert(HOST, "app.test".parse().unwrap());
        assert_eq!(outcome(&probe).await.unwrap().status, Status::Passing);
        assert!(first.await.unwrap()[1].contains("app.test"));
        assert!(!second.await.unwrap()[0].contains("app.test"));
    }
}
