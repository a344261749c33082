//! `/health` beyond etcd's: the verdict on the member and its cluster, as whoever has the node tells it.
//!
//! `?detail` puts it behind etcd's two fields, `?follow` goes on telling, and `?events` lists what happened. Without a source, as before
//! the member serves, and without one of these words, the page is etcd's, byte for byte.

use std::pin::Pin;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use tokio_stream::{Stream, StreamExt};

/// Lines of JSON, each with its end.
pub type Lines = Pin<Box<dyn Stream<Item = Bytes> + Send>>;

/// Tells how a member and its cluster are. It answers at once, by what is known.
pub trait HealthSource: Send + Sync + 'static {
    /// An object of JSON.
    fn detail(&self) -> Bytes;

    /// What happened, an object of JSON on each line.
    fn events(&self) -> Bytes;

    /// All there is, then what changes; none while too many follow already.
    fn follow(&self) -> Option<Lines>;

    /// Each alert that there can be with its level, and whether it is active.
    fn alerts(&self) -> Vec<(&'static str, &'static str, bool)>;

    /// The reason, if the member has stopped working. `/livez` fails then.
    fn stall(&self) -> Option<String> {
        None
    }
}

const LINES: &str = "application/x-ndjson";

/// Puts the verdict behind the fields of etcd's answer, which is an object with some.
pub(super) fn beside(answer: &str, detail: &[u8]) -> Vec<u8> {
    let (head, tail) = (
        answer.trim_end().strip_suffix('}'),
        detail.strip_prefix(b"{"),
    );
    match (head, tail) {
        (Some(head), Some(tail)) if tail != b"}" => [head.as_bytes(), b",", tail].concat(),
        _ => answer.as_bytes().to_vec(),
    }
}

pub(super) fn events(source: &dyn HealthSource) -> Response {
    ([(CONTENT_TYPE, LINES)], source.events()).into_response()
}

pub(super) fn follow(source: &dyn HealthSource) -> Response {
    let Some(lines) = source.follow() else {
        let text = "too many clients are already streaming this member's health\n";
        return (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
    };
    let body = Body::from_stream(lines.map(Ok::<_, std::convert::Infallible>));
    ([(CONTENT_TYPE, LINES), (CACHE_CONTROL, "no-store")], body).into_response()
}
