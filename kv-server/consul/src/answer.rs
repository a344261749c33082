//! What a handler gives: an [`Answer`], or a [`Failure`] with a text for people.
//!
//! Handlers write compact JSON. Whether a client wants it indented or compressed is seen to here, for all of them.
//!
//! This crate is optimised for size. What every request for a key runs is `#[inline]`, so that the server compiles it for speed.

use std::borrow::Cow;
use std::fmt;
use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use flotilla_http::{BoxError, Content};
use flotilla_keyspace::Error;
use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, VARY,
};
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use multiraft::HostError;
use serde::Serialize;

use crate::parameters::Parameters;

/// An answer that is sent as its client takes it.
pub(crate) type Stream = UnsyncBoxBody<Bytes, BoxError>;

/// What comes of a request.
pub(crate) type Outcome = Result<Answer, Failure>;

/// Shorter bodies are not worth a compression.
const GZIP_MIN: usize = 1_400;
/// Work on so many bytes takes longer than others on the thread should wait.
const LONG_MIN: usize = 256 << 10;
/// Longer bodies are sent as their client takes them.
const WHOLE_MAX: usize = 64 << 10;

/// An answer of any status.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    /// For `X-Consul-Index`. A handler of [`ask`](crate::ask) sets it where it is another one than that of the subject.
    pub(crate) index: Option<u64>,
    /// For `X-Consul-ContentHash`, which some questions wait for instead of an index.
    pub(crate) hash: Option<String>,
    headers: HeaderMap,
    body: Body,
    /// It is as its client wants it.
    is_dressed: bool,
}

#[derive(Debug, Default)]
enum Body {
    #[default]
    Nothing,
    /// Compact.
    Json(Bytes),
    /// With its `Content-Type`.
    Other(&'static str, Bytes),
    Stream(&'static str, Stream),
}

impl Answer {
    /// 200 without a body.
    pub(crate) fn nothing() -> Self {
        Self::default()
    }

    /// 404 without a body.
    pub(crate) fn missing() -> Self {
        Self::nothing().with_status(StatusCode::NOT_FOUND)
    }

    /// The bare word `true` or `false`.
    pub(crate) fn yes(is_true: bool) -> Self {
        let word: &'static [u8] = if is_true { b"true" } else { b"false" };
        Self::written(Bytes::from_static(word))
    }

    /// A value as JSON.
    pub(crate) fn json(value: &(impl Serialize + ?Sized)) -> Self {
        let mut text = Vec::with_capacity(256);
        serde_json::to_writer(&mut text, value)
            .expect("keys are strings, and memory does not fail");
        Self::written(text.into())
    }

    /// Compact JSON that was written already.
    pub(crate) fn written(json: Bytes) -> Self {
        Self::of(Body::Json(json))
    }

    /// Text for people.
    pub(crate) fn text(text: impl Into<Bytes>) -> Self {
        Self::bytes("text/plain; charset=utf-8", text)
    }

    /// Bytes of a type.
    pub(crate) fn bytes(content_type: &'static str, bytes: impl Into<Bytes>) -> Self {
        Self::of(Body::Other(content_type, bytes.into()))
    }

    /// Sent as its client takes it, and never compressed here.
    pub(crate) fn stream(content_type: &'static str, stream: Stream) -> Self {
        Self::of(Body::Stream(content_type, stream))
    }

    #[inline]
    fn of(body: Body) -> Self {
        Self {
            // As many as most answers have.
            headers: HeaderMap::with_capacity(6),
            body,
            ..Self::default()
        }
    }

    /// With another status.
    #[must_use]
    pub(crate) fn with_status(mut self, status: StatusCode) -> Self {
        self.status = status;
        self
    }

    /// With another `X-Consul-Index` than that of the subject.
    #[must_use]
    pub(crate) fn with_index(mut self, index: u64) -> Self {
        self.index = Some(index);
        self
    }

    /// With a further header.
    #[must_use]
    #[inline]
    pub(crate) fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    /// Tells that the caller may not see all.
    #[must_use]
    pub(crate) fn filtered(self) -> Self {
        self.with(FILTERED, HeaderValue::from_static("true"))
    }

    /// Gives the body the form that its client wants. It does nothing the second time.
    #[inline]
    fn dress(&mut self, style: Style) {
        if std::mem::replace(&mut self.is_dressed, true) {
            return;
        }
        if let (Body::Json(json), true) = (&mut self.body, style.pretty) {
            *json = indented(json);
        }
        let (Body::Json(bytes) | Body::Other(_, bytes)) = &mut self.body else {
            return;
        };
        let is_packed = self.headers.contains_key(CONTENT_ENCODING);
        if bytes.len() < GZIP_MIN || is_packed {
            return;
        }
        if style.gzip {
            *bytes = compressed(bytes);
            let gzip = HeaderValue::from_static("gzip");
            self.headers.insert(CONTENT_ENCODING, gzip);
        }
        let vary = HeaderValue::from_static("Accept-Encoding");
        self.headers.insert(VARY, vary);
    }

    /// The same, beside the thread if it takes long.
    pub(crate) async fn dressed(mut self, style: Style) -> Outcome {
        let bytes = match &self.body {
            Body::Json(bytes) | Body::Other(_, bytes) => bytes.len(),
            Body::Nothing | Body::Stream(..) => 0,
        };
        let is_plain = self.is_dressed || !(style.gzip || style.pretty);
        let work = move || {
            self.dress(style);
            self
        };
        beside(if is_plain { 0 } else { bytes }, work).await
    }

    /// The same again, for another client that asked the same. None for a stream.
    pub(crate) fn copy(&self) -> Option<Self> {
        let body = match &self.body {
            Body::Nothing => Body::Nothing,
            Body::Json(json) => Body::Json(json.clone()),
            Body::Other(content_type, bytes) => Body::Other(content_type, bytes.clone()),
            Body::Stream(..) => return None,
        };
        Some(Self {
            status: self.status,
            index: self.index,
            hash: self.hash.clone(),
            headers: self.headers.clone(),
            body,
            is_dressed: self.is_dressed,
        })
    }

    /// As it is sent.
    #[inline]
    pub(crate) fn into_response(mut self, style: Style) -> Response<Content<Stream>> {
        self.dress(style);
        let (content_type, content) = match self.body {
            Body::Nothing => (None, Content::default()),
            Body::Json(json) => (Some("application/json"), content(json)),
            Body::Other(content_type, bytes) => (Some(content_type), content(bytes)),
            Body::Stream(content_type, stream) => (Some(content_type), Content::Stream(stream)),
        };
        let mut headers = self.headers;
        if let Some(content_type) = content_type {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        if let Some(index) = self.index {
            headers.insert(INDEX, index.into());
        }
        if let Some(hash) = self.hash.and_then(|hash| HeaderValue::try_from(hash).ok()) {
            headers.insert(CONTENT_HASH, hash);
        }
        let content = if style.is_head {
            if let Some(length) = hyper::body::Body::size_hint(&content).exact() {
                headers.insert(CONTENT_LENGTH, length.into());
            }
            Content::default()
        } else {
            content
        };
        let mut response = Response::new(content);
        *response.status_mut() = self.status;
        *response.headers_mut() = headers;
        response
    }
}

/// Works on so many bytes: at once, or on the thread for long work, of which there is one for each that serves clients.
///
/// # Errors
/// 500: the member stops.
pub(crate) async fn beside<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    if bytes < LONG_MIN {
        return Ok(work());
    }
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| Failure::internal("the member is stopping"))
}

fn content(bytes: Bytes) -> Content<Stream> {
    if bytes.len() <= WHOLE_MAX {
        return Content::Whole(bytes, None);
    }
    let body = Full::new(bytes).map_err(|never| match never {});
    Content::Stream(body.boxed_unsync())
}

/// The index of the state that an answer shows.
pub(crate) const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
/// What clients of some questions compare in place of an index.
pub(crate) const CONTENT_HASH: HeaderName = HeaderName::from_static("x-consul-contenthash");

const FILTERED: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");

/// The form of an answer that its client wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Style {
    pub(crate) pretty: bool,
    pub(crate) gzip: bool,
    pub(crate) is_head: bool,
}

impl Style {
    /// What a request asks for.
    #[inline]
    pub(crate) fn of(method: &Method, headers: &HeaderMap, parameters: &Parameters) -> Self {
        Self {
            pretty: parameters.has("pretty"),
            gzip: headers.get_all(ACCEPT_ENCODING).iter().any(takes_gzip),
            is_head: method == Method::HEAD,
        }
    }
}

fn takes_gzip(accepted: &HeaderValue) -> bool {
    let mut codings = accepted.as_bytes().split(|byte| *byte == b',');
    codings.any(|coding| {
        let mut parts = coding.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let is_gzip = parts
            .next()
            .is_some_and(|name| name.eq_ignore_ascii_case(b"gzip"));
        // A weight of nothing forbids it.
        let is_refused = |part: &[u8]| {
            let weight = part.strip_prefix(b"q=").unwrap_or(b"1");
            weight.iter().all(|byte| matches!(byte, b'0' | b'.'))
        };
        is_gzip && !parts.any(is_refused)
    })
}

fn compressed(bytes: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::with_capacity(bytes.len() / 4), Compression::fast());
    encoder.write_all(bytes).expect("memory does not fail");
    encoder.finish().expect("memory does not fail").into()
}

/// Compact JSON with four spaces for each level, and a newline at the end.
fn indented(json: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(json.len() * 2);
    let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
    let line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + 4 * depth, b' ');
    };
    for (at, byte) in json.iter().enumerate() {
        if in_string {
            out.push(*byte);
            in_string = is_escaped || *byte != b'"';
            is_escaped = !is_escaped && *byte == b'\\';
            continue;
        }
        let is_empty = matches!(json.get(at + 1), Some(b']' | b'}'));
        let was_empty = at > 0 && matches!(json[at - 1], b'[' | b'{');
        match byte {
            b'[' | b'{' => {
                out.push(*byte);
                depth += 1;
                if !is_empty {
                    line(&mut out, depth);
                }
            }
            b']' | b'}' => {
                depth -= 1;
                if !was_empty {
                    line(&mut out, depth);
                }
                out.push(*byte);
            }
            b',' => {
                out.push(*byte);
                line(&mut out, depth);
            }
            b':' => out.extend_from_slice(b": "),
            _ => {
                in_string = *byte == b'"';
                out.push(*byte);
            }
        }
    }
    out.push(b'\n');
    out.into()
}

/// A request that is refused, or that failed: a status, and a text that clients show and sometimes match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) text: Cow<'static, str>,
}

impl Failure {
    /// With a status of its own.
    pub(crate) fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> Self {
        let text = text.into();
        Self { status, text }
    }

    /// 400: the request is wrong.
    pub(crate) fn bad(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text)
    }

    /// 403: the token may not do that.
    pub(crate) fn forbidden(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::FORBIDDEN, text)
    }

    /// 404 with a text.
    pub(crate) fn missing(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::NOT_FOUND, text)
    }

    /// 413: too much.
    pub(crate) fn large(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    }

    /// 500: everything else. Clients try again after it, and after no other status.
    pub(crate) fn internal(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    }

    /// 500: nobody leads the datacenter.
    pub(crate) fn no_leader() -> Self {
        Self::internal("No cluster leader")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<Failure> for Answer {
    fn from(failure: Failure) -> Self {
        let text = match failure.text {
            Cow::Borrowed(text) => Bytes::from_static(text.as_bytes()),
            Cow::Owned(text) => text.into(),
        };
        Self::text(text).with_status(failure.status)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Group(
                HostError::NotLeader(_) | HostError::LeaderChanged | HostError::Timeout,
            ) => Self::no_leader(),
            Error::TooLarge => {
                Self::large("Request body too large: Value exceeds the limit of the log")
            }
            error => Self::internal(format!("rpc error making call: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_json_is_indented_by_four_spaces() {
        let json = br#"[{"a":[],"b":{},"c":"x\"{,:\\","d":[1,true]}]"#;
        let expected = "[\n    {\n        \"a\": [],\n        \"b\": {},\n        \"c\": \"x\\\"{,:\\\\\",\n        \
            \"d\": [\n            1,\n            true\n        ]\n    }\n]\n";
        assert_eq!(indented(json), expected);
        assert_eq!(indented(b"true"), "true\n");
    }

    #[test]
    fn gzip_is_for_clients_that_take_it() {
        let takes = |accepted| takes_gzip(&HeaderValue::from_static(accepted));
        assert!(takes("gzip") && takes("deflate, GZIP;q=0.5"));
        assert!(!takes("deflate") && !takes("gzip;q=0") && !takes("gzip; q=0.000") && !takes(""));
    }
}
