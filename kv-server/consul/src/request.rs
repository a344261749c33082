//! A request as its handler gets it: what is in its URL, its token, and its body within a bound.

use std::borrow::Cow;
use std::pin::Pin;
use std::str::from_utf8;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flotilla_http::Received;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, Method};
use http_body_util::BodyExt;
use hyper::body::Body;
use serde::de::DeserializeOwned;

use crate::agent_state::owner::Owner;
use crate::answer::{Failure, Style};
use crate::json;
use crate::parameters::Parameters;
use crate::permission::Caller;
use crate::server::{Consul, Datacenter};

/// A body of JSON where no option says otherwise.
pub(crate) const JSON_MAX: usize = 1 << 20;

pub(crate) const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// A request for a handler.
pub(crate) struct Call {
    pub(crate) server: Arc<Consul>,
    /// The one that `dc` names, or that of the listener.
    pub(crate) datacenter: Arc<Datacenter>,
    pub(crate) caller: Caller,
    /// The client agent that forwarded the request.
    pub(crate) client: Option<Box<Owner>>,
    /// The listener has verified the client's certificate. Known only on the routes that change members.
    pub(crate) is_certified: bool,
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    pub(crate) parameters: Parameters,
    /// What stands in the path where its pattern has capitals: decoded, and perhaps empty.
    pub(crate) name: Bytes,
    pub(crate) style: Style,
    pub(crate) body: Received,
}

/// How new an answer has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Consistency {
    /// All that was acknowledged before the request is in it, as for `Consistent`; the header has another word.
    Default,
    Consistent,
    /// As this member has it.
    Stale,
}

impl Call {
    /// The agent that the request acts for: the client agent that forwarded it, or else this member.
    pub(crate) fn owner(&self) -> &Owner {
        (self.client.as_deref()).unwrap_or(&self.datacenter.local.owner)
    }

    /// The name in the path.
    ///
    /// # Errors
    /// 400 with the text if it is empty; or it is no text.
    pub(crate) fn name_or(&self, missing: &'static str) -> Result<&str, Failure> {
        name_or(&self.name, missing)
    }

    /// How new the answer has to be.
    ///
    /// # Errors
    /// 400 for two at once.
    pub(crate) fn consistency(&self) -> Result<Consistency, Failure> {
        let (stale, consistent) = (
            self.parameters.has("stale"),
            self.parameters.has("consistent"),
        );
        match (stale, consistent) {
            (true, true) => Err(Failure::bad(
                "Cannot specify ?stale with ?consistent, conflicting semantics.",
            )),
            (true, false) => Ok(Consistency::Stale),
            (false, true) => Ok(Consistency::Consistent),
            (false, false) => Ok(Consistency::Default),
        }
    }

    /// Reads the body.
    ///
    /// # Errors
    /// 413 if it is longer than that; 400 if it breaks off.
    pub(crate) async fn body(&mut self, bytes_max: usize) -> Result<Bytes, Failure> {
        body(&mut self.body, bytes_max).await
    }

    /// Reads a body of JSON; see [`json`].
    ///
    /// # Errors
    /// As [`Self::body`]; 400 for another shape.
    pub(crate) async fn json<T: DeserializeOwned>(&mut self) -> Result<T, Failure> {
        let body = self.body(JSON_MAX).await?;
        json::read(&body)
    }

    /// The body as untyped JSON, for [`json::decode`].
    ///
    /// # Errors
    /// As [`Self::json`].
    pub(crate) async fn json_value(&mut self) -> Result<serde_json::Value, Failure> {
        let body = self.body(JSON_MAX).await?;
        json::parse(&body)
    }
}

/// As [`Call::name_or`].
pub(crate) fn name_or<'a>(name: &'a [u8], missing: &'static str) -> Result<&'a str, Failure> {
    match from_utf8(name) {
        Ok("") => Err(Failure::bad(missing)),
        Ok(name) => Ok(name),
        Err(_) => Err(Failure::bad("the name in the path is not UTF-8")),
    }
}

/// As [`Call::body`].
pub(crate) async fn body(body: &mut Received, bytes_max: usize) -> Result<Bytes, Failure> {
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut first: Option<Bytes> = None;
    let mut all = BytesMut::new();
    let mut length = declared;
    while length <= bytes_max {
        let Some(frame) = Pin::new(&mut *body).frame().await else {
            return Ok(first.unwrap_or_else(|| all.freeze()));
        };
        let frame = frame.map_err(|error| Failure::bad(format!("Failed to read body: {error}")))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        // Most bodies come in one piece, which is not copied.
        match first.take() {
            None if all.is_empty() => first = Some(data),
            None => all.extend_from_slice(&data),
            Some(first) => {
                all.reserve(declared.max(first.len() + data.len()));
                all.extend_from_slice(&first);
                all.extend_from_slice(&data);
            }
        }
        length = first.as_ref().map_or(all.len(), Bytes::len);
    }
    Err(too_large(length, bytes_max))
}

/// Clients look for `too large`, and for `Value exceeds`.
fn too_large(bytes: usize, bytes_max: usize) -> Failure {
    Failure::large(format!(
        "Request body({bytes} bytes) too large, max size: {bytes_max} bytes. Value exceeds {bytes_max} byte limit"
    ))
}

/// The secret that a request shows, wherever it has it.
#[inline]
pub(crate) fn secret(headers: &HeaderMap, parameters: &Parameters) -> Option<String> {
    let header = |name: &HeaderName| headers.get(name)?.to_str().ok();
    let bearer = || {
        let (scheme, secret) = header(&AUTHORIZATION)?.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| secret.trim())
    };
    let shown = header(&TOKEN).filter(|secret| !secret.is_empty());
    let shown = shown.or_else(bearer).map(str::to_owned);
    let shown = shown.or_else(|| parameters.get("token").map(Cow::into_owned));
    shown.filter(|secret| !secret.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(query: &'static str) -> Parameters {
        Parameters(format!("/?{query}").parse().unwrap())
    }

    #[test]
    fn secret_is_taken_from_the_first_place_that_has_one() {
        let mut headers = HeaderMap::new();
        let query = parameters("token=c");
        assert_eq!(secret(&headers, &query).as_deref(), Some("c"));
        headers.insert(AUTHORIZATION, "bearer b".parse().unwrap());
        assert_eq!(secret(&headers, &query).as_deref(), Some("b"));
        headers.insert(TOKEN, "a".parse().unwrap());
        assert_eq!(secret(&headers, &query).as_deref(), Some("a"));
        assert_eq!(secret(&HeaderMap::new(), &parameters("token=")), None);
    }
}
