//! What the pages of `flotilla demo` and `flotilla sim` share: files with their headers, and orders that need a key.
//!
//! The key is behind `#` in the address of a page, and comes in a header of each order: neither another site nor another user of the
//! computer has it.

use std::io;
use std::net::TcpListener;
use std::time::Duration;

use bytes::Bytes;
use flotilla_http::{BrowserRules, Content, Endpoint, Received, Server, Service};
use flotilla_page::File;
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde::de::DeserializeOwned;

/// How long answers may take after the page has ended.
const DRAIN: Duration = Duration::from_millis(100);
const ORDER_BYTES_MAX: usize = 4 << 10;
/// The header with the key.
const KEY: &str = "flotilla-page-key";

/// There are no streams.
pub(crate) type Answer = Response<Content<Received>>;

pub(crate) fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Content::Whole(body.into(), None));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    for (name, value) in flotilla_page::HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    answer
}

pub(crate) fn json(body: impl Into<Bytes>) -> Answer {
    answer(StatusCode::OK, "application/json", body)
}

pub(crate) fn refusal(status: StatusCode, text: &str) -> Answer {
    answer(status, "text/plain; charset=utf-8", format!("{text}\n"))
}

/// A file of the page, if there is one.
pub(crate) fn file(found: Option<&'static File>) -> Answer {
    match found {
        Some(file) => answer(StatusCode::OK, file.kind, file.content),
        None => refusal(StatusCode::NOT_FOUND, "404 page not found"),
    }
}

/// The answer to any other method.
pub(crate) fn only_get() -> Answer {
    let mut answer = refusal(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed here");
    let headers = answer.headers_mut();
    headers.insert(ALLOW, HeaderValue::from_static("GET"));
    answer
}

/// A new key.
pub(crate) fn draw_key() -> String {
    format!("{:016x}", rand::random::<u64>())
}

/// Reads an order, if it has the key.
///
/// # Errors
/// The answer to a request that is none.
pub(crate) async fn order<T: DeserializeOwned>(
    request: Request<Received>,
    key: &str,
) -> Result<T, Answer> {
    let given = request.headers().get(KEY).map(HeaderValue::as_bytes);
    if given != Some(key.as_bytes()) {
        return Err(refusal(
            StatusCode::FORBIDDEN,
            "the page key is missing or wrong: open the full URL that was printed, including the part after #",
        ));
    }
    let body = Limited::new(request.into_body(), ORDER_BYTES_MAX)
        .collect()
        .await;
    let body = body.map_err(|_| {
        refusal(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the request body is too large",
        )
    })?;
    serde_json::from_slice(&body.to_bytes()).map_err(|error| {
        let text = format!("invalid command: {error}");
        refusal(StatusCode::BAD_REQUEST, &text)
    })
}

/// Serves a page to this computer, until the server is dropped.
pub(crate) fn serve(port: u16, pages: impl Service) -> io::Result<Server> {
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    let server = Server::start(1, DRAIN, BrowserRules::default())?;
    server
        .endpoints()
        .open(vec![listener.into()], Endpoint::new(pages))?;
    Ok(server)
}
