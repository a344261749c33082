//! The HTTP/1 client of the commands.

use bytes::Bytes;
use http_body_util::Full;
use hyper::Uri;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use multiraft::tls::{self, ClientTls};

use crate::Boxed;
use crate::failure::chain;

/// Opens a connection to the host of `uri`. It closes when the result and its last response are dropped.
#[inline(never)]
pub fn connect<'a>(
    uri: &'a Uri,
    tls: Option<&'a ClientTls>,
) -> Boxed<'a, Result<SendRequest<Full<Bytes>>, String>> {
    Box::pin(async move {
        let stream = tls::open(uri, tls).await.map_err(|error| chain(&error))?;
        let opened = handshake(TokioIo::new(stream)).await;
        let (sender, connection) = opened.map_err(|error| chain(&error))?;
        tokio::spawn(connection);
        Ok(sender)
    })
}

/// Fetches a page of a server; none after any failure.
pub async fn page(url: &str, path: &str, tls: Option<&ClientTls>) -> Option<String> {
    page_as(url, path, tls, None).await
}

/// The same with a user's token.
pub async fn page_as(
    url: &str,
    path: &str,
    tls: Option<&ClientTls>,
    token: Option<&[u8]>,
) -> Option<String> {
    /// A page of metrics is some tens of kilobytes.
    const PAGE_BYTES_MAX: usize = 4 << 20;
    let uri = format!("{url}{path}").parse().ok()?;
    let mut sender = connect(&uri, tls).await.ok()?;
    let mut request =
        hyper::Request::get(path).header(hyper::header::HOST, uri.authority()?.as_str());
    if let Some(token) = token {
        request = request.header(hyper::header::AUTHORIZATION, token);
    }
    let request = request.body(Full::default()).ok()?;
    let page = sender.send_request(request).await.ok()?;
    let body = http_body_util::Limited::new(page.into_body(), PAGE_BYTES_MAX);
    let page = http_body_util::BodyExt::collect(body)
        .await
        .ok()?
        .to_bytes();
    String::from_utf8(page.to_vec()).ok()
}
