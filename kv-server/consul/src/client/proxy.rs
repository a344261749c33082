//! Forwards requests from the client agent to its current server.
//!
//! A read moves to the next server when the heartbeat does, with the rest of its `wait`. So do renewals of sessions and results of checks.
//! Any other write is retried only if the server has certainly not executed it, because a second `cas` or `session/create` is not
//! harmless.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_http::{BoxError, Content};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming};
use tokio::select;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Client;
use super::heartbeat::{CONTACT_TTL, Route};
use super::link::{Broken, Link, Plain, explain};
use crate::answer::{Failure, Stream};
use crate::ask::WAIT;
use crate::parameters::Parameters;
use crate::protocol::{self, Identity};
use crate::request::TOKEN;
use crate::server::LEADER_WAIT;

/// Failed attempts of one request at most.
const ATTEMPTS_MAX: usize = 4;
/// The agent reads a response up to this size before it forwards any of it, so that it can still retry.
const BUFFERED_MAX: usize = 64 << 10;
/// The longest wait for one of the agent's own calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// A request for a server.
pub(super) struct Outgoing {
    pub(super) method: Method,
    pub(super) target: PathAndQuery,
    pub(super) headers: HeaderMap,
    /// A stream can be sent only once.
    pub(super) body: Content<Stream>,
    /// It fails when the agent loses contact with the leader.
    pub(super) needs_leader: bool,
    /// Executing it twice is harmless.
    pub(super) is_idempotent: bool,
}

impl Client {
    /// The headers that name this agent, and a caller's token.
    pub(super) fn headers(&self, token: &str) -> Result<HeaderMap, Failure> {
        self.headers_for("", token)
    }

    /// As [`Self::headers`], for a request that only the servers of `cluster` accept.
    pub(super) fn headers_for(&self, cluster: &str, token: &str) -> Result<HeaderMap, Failure> {
        let identity = Identity {
            cluster: cluster.to_owned(),
            datacenter: self.datacenter.clone(),
            node: self.agent.node.clone(),
            id: self.agent.id.clone(),
            token: self.tokens.agent(),
        };
        let mut headers = HeaderMap::with_capacity(4);
        headers.insert(protocol::AGENT, identity.header());
        if !token.is_empty() {
            // The server would not read other bytes as a token, and would use the anonymous one.
            let value = HeaderValue::try_from(token)
                .ok()
                .filter(|_| token.is_ascii());
            headers.insert(TOKEN, value.ok_or(Failure::forbidden("ACL not found"))?);
        }
        Ok(headers)
    }

    /// A request of the agent's own. `target` must be escaped.
    pub(super) fn request(
        &self,
        method: Method,
        target: &str,
        token: &str,
        body: impl Into<Bytes>,
    ) -> Result<Outgoing, Failure> {
        let target =
            PathAndQuery::try_from(target).map_err(|error| Failure::bad(error.to_string()))?;
        let is_read = method == Method::GET || target.path() == protocol::DNS;
        let is_idempotent = is_read || target.path() == protocol::ROWS;
        Ok(Outgoing {
            method,
            target,
            headers: self.headers(token)?,
            body: Content::Whole(body.into(), None),
            needs_leader: !is_read,
            is_idempotent,
        })
    }

    /// Sends a request of the agent's own, and returns the body of the response.
    ///
    /// # Errors
    /// The server's status and text, or those of [`Self::forward`].
    pub(super) async fn call(
        &self,
        method: Method,
        target: &str,
        token: &str,
        body: impl Into<Bytes>,
    ) -> Result<Bytes, Failure> {
        let request = self.request(method, target, token, body)?;
        let called = timeout(CALL_TIMEOUT, async {
            collect(self.forward(request).await?).await
        })
        .await;
        called.unwrap_or_else(|_| Err(self.servers.unavailable()))
    }

    /// Sends a request to the current server.
    ///
    /// # Errors
    /// 500 if no server responds. The text says if a write may have been executed.
    pub(super) async fn forward(
        &self,
        mut request: Outgoing,
    ) -> Result<Response<Content<Stream>>, Failure> {
        let (begun, given) = (Instant::now(), request.target.clone());
        let (needs_leader, is_idempotent) = (request.needs_leader, request.is_idempotent);
        let mut route = self.servers.route.subscribe();
        let mut attempts = 0;
        loop {
            let link = self.link(&mut route, needs_leader).await?;
            let (body, can_retry) = match &mut request.body {
                Content::Whole(bytes, _) => (Content::Whole(bytes.clone(), None), true),
                stream => (std::mem::take(stream), false),
            };
            let exchange = async {
                let head = (&request.method, &request.target, &request.headers);
                buffer(link.send(head, body).await?).await
            };
            let is_gone =
                |route: &Route| !is_current(route, &link) || (needs_leader && !route.is_live);
            let left = async {
                if route.wait_for(is_gone).await.is_err() {
                    pending::<()>().await;
                }
                // The server may still respond to a write.
                if !is_idempotent {
                    sleep(LEADER_WAIT).await;
                }
            };
            let outcome = select! {
                biased;
                outcome = exchange => Some(outcome),
                // The connection's pings limit an upload.
                () = left, if can_retry => None,
            };
            match outcome {
                None if is_idempotent => {}
                None => return Err(uncertain(&link, "no response in time")),
                // A server that stops, or has lost its leader, responds with 500.
                Some(Ok(response))
                    if is_idempotent && response.status() == StatusCode::INTERNAL_SERVER_ERROR =>
                {
                    attempts += 1;
                    if is_current(&route.borrow(), &link) {
                        self.servers.verify().await;
                    }
                    if attempts >= ATTEMPTS_MAX || is_current(&route.borrow(), &link) {
                        return Ok(response);
                    }
                }
                Some(Ok(response)) => return Ok(response),
                Some(Err(broken)) if !(is_idempotent || (broken.is_unsent && can_retry)) => {
                    self.servers.wake.notify_one();
                    return Err(uncertain(&link, &broken.text));
                }
                Some(Err(broken)) => {
                    attempts += 1;
                    if attempts >= ATTEMPTS_MAX {
                        let text = format!(
                            "flotilla: the connection to {} failed: {}",
                            link.url, broken.text
                        );
                        return Err(Failure::internal(text));
                    }
                    if is_current(&route.borrow(), &link) {
                        self.servers.verify().await;
                    }
                }
            }
            request.target = with_rest_of_wait(&given, begun.elapsed());
        }
    }

    /// The current connection. While the contact lasts, it waits for the heartbeat to find one.
    async fn link(
        &self,
        route: &mut watch::Receiver<Route>,
        needs_leader: bool,
    ) -> Result<Arc<Link>, Failure> {
        let is_decided = |route: &Route| route.link.is_some() || !route.is_live;
        if !is_decided(&route.borrow()) {
            let _ = timeout(CONTACT_TTL, route.wait_for(is_decided)).await;
        }
        let Route { link, is_live } = route.borrow().clone();
        let link = link.filter(|_| is_live || !needs_leader);
        link.ok_or_else(|| self.servers.unavailable())
    }
}

fn is_current(route: &Route, link: &Arc<Link>) -> bool {
    route
        .link
        .as_ref()
        .is_some_and(|current| Arc::ptr_eq(current, link))
}

fn uncertain(link: &Link, reason: &str) -> Failure {
    Failure::internal(format!(
        "flotilla: the connection to {} failed, and the request may or may not have been executed: {reason}",
        link.url
    ))
}

/// The target of a blocking query that has waited for some time already.
fn with_rest_of_wait(target: &PathAndQuery, waited: Duration) -> PathAndQuery {
    let parameters = Parameters(target.clone().into());
    let (true, Ok(wait)) = (parameters.blocks(), parameters.duration("wait", "")) else {
        return target.clone();
    };
    let rest = wait
        .filter(|wait| !wait.is_zero())
        .unwrap_or(WAIT)
        .saturating_sub(waited);
    // The server reads the first `wait`, and takes zero for its default.
    let (path, query) = (target.path(), target.query().unwrap_or_default());
    let next = format!("{path}?wait={}ms&{query}", rest.as_millis().max(1));
    next.try_into().unwrap_or_else(|_| target.clone())
}

/// Reads a short response whole, and the start of a long one.
pub(super) async fn buffer(
    response: Response<Incoming>,
) -> Result<Response<Content<Stream>>, Broken> {
    let (parts, mut rest) = response.into_parts();
    let mut start = BytesMut::new();
    while start.len() <= BUFFERED_MAX {
        let Some(frame) = rest.frame().await else {
            return Ok(Response::from_parts(
                parts,
                Content::Whole(start.freeze(), None),
            ));
        };
        let frame = frame.map_err(|error| Broken {
            text: explain(&error),
            is_unsent: false,
        })?;
        start.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
    }
    let start = Some(start.freeze());
    Ok(Response::from_parts(
        parts,
        Content::Stream(Resumed { start, rest }.boxed_unsync()),
    ))
}

/// A body whose start has been read.
struct Resumed {
    start: Option<Bytes>,
    rest: Incoming,
}

impl Body for Resumed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.start.take() {
            Some(start) => Poll::Ready(Some(Ok(Frame::data(start)))),
            None => Pin::new(&mut self.rest)
                .poll_frame(context)
                .map_err(Into::into),
        }
    }
}

/// Reads a whole body.
pub(super) async fn read_all(body: Content<Stream>) -> Result<Bytes, Failure> {
    let body = Plain(body).collect().await;
    Ok(body
        .map_err(|error| Failure::internal(explain(&error)))?
        .to_bytes())
}

/// Reads the body of a response.
///
/// # Errors
/// The status and the text of any response but 200.
pub(super) async fn collect(response: Response<Content<Stream>>) -> Result<Bytes, Failure> {
    let status = response.status();
    let body = read_all(response.into_body()).await?;
    match status {
        StatusCode::OK => Ok(body),
        _ => Err(Failure::new(
            status,
            String::from_utf8_lossy(&body).into_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_blocking_query_waits_only_for_the_rest() {
        for (given, waited, wait) in [
            ("/a?index=1&wait=10s", 4, Some("6000ms")),
            ("/a?index=1&wait=10s", 11, Some("1ms")),
            ("/a?hash=x", 100, Some("200000ms")),
            ("/a?index=1&wait=soon", 1, Some("soon")),
            ("/a?stale", 1, None),
        ] {
            let next = with_rest_of_wait(
                &PathAndQuery::from_static(given),
                Duration::from_secs(waited),
            );
            assert_eq!(
                Parameters(next.into()).get("wait").as_deref(),
                wait,
                "{given}"
            );
        }
    }
}
