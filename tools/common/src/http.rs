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
