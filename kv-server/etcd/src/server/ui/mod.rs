//! The page for browsers, below `/ui/`, and the little that it needs beside etcd's API and the stream of health.
//!
//! Everything here is read, by `GET`, and nothing is changed. Files and numbers that `/metrics` tells as well need no login; settings,
//! slow calls and the services of Consul's clients are for root. Keys, watches and leases are no matter of this module: the page asks the JSON gateway for them.

mod disk;
mod options;
mod slow;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use http::header::{ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_TYPE, LOCATION, VARY};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tonic::Status;
use tonic::body::Body;

use super::gateway;
use super::grpc::caller_of;
use super::metrics::Metrics;
use crate::ApiError;
use crate::api::EtcdApi;

pub(super) use options::url;
pub use options::{PageOptions, PageSetting, ShowPage};
pub(super) use slow::{Read, SlowCalls};

const ADDRESS: &str = "/ui/";

/// An answer under way.
type Answering<'a> = Pin<Box<dyn Future<Output = Response<Body>> + Send + 'a>>;

/// Answers what browsers ask; the type of the api is erased.
pub(super) trait Page: Send + Sync {
    /// Answers a request that [`is_asked`]. `has_calls` where the JSON gateway is served at the same address.
    fn answer(&self, request: Request<()>, has_calls: bool) -> Answering<'_>;
}

/// True for a request that is one for the page: all below its address, and `/` where a person looks at the answer.
pub(super) fn is_asked<B>(request: &Request<B>) -> bool {
    match request.uri().path() {
        "/ui" => true,
        "/" => request.method() == Method::GET && wants_page(request.headers()),
        path => path.starts_with(ADDRESS),
    }
}

fn wants_page(headers: &HeaderMap) -> bool {
    let accepted = headers
        .get(ACCEPT)
        .and_then(|accepted| accepted.to_str().ok());
    accepted.is_some_and(|accepted| accepted.contains("text/html"))
}

/// The page of one keyspace.
pub(super) struct KeyspacePage {
    pub(super) api: Arc<EtcdApi>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) options: PageOptions,
}

impl Page for KeyspacePage {
    fn answer(&self, request: Request<()>, has_calls: bool) -> Answering<'_> {
        Box::pin(async move {
            if request.method() != Method::GET {
                let mut answer = with(
                    StatusCode::METHOD_NOT_ALLOWED,
                    "text/plain",
                    "Method Not Allowed\n",
                );
                answer
                    .headers_mut()
                    .insert(ALLOW, HeaderValue::from_static("GET"));
                return answer;
            }
            let Some(path) = request.uri().path().strip_prefix(ADDRESS) else {
                return to_page();
            };
            let told = match path {
                "about" => Ok(self.about(has_calls).await),
                "disk" => self.disk().await,
                "requests" | "services" | "settings" if has_calls => {
                    match self.check_root(&request).await {
                        Err(error) => Err(error),
                        Ok(()) if path == "requests" => Ok(self.slow_calls()),
                        Ok(()) if path == "services" => self.services().await,
                        Ok(()) => self.api.check_server_scope().map(|()| self.settings()),
                    }
                }
                _ => return file(path),
            };
            match told {
                Ok(told) => with(StatusCode::OK, "application/json", told.to_string()),
                Err(error) => gateway::refuse(&Status::from(error)),
            }
        })
    }
}

impl KeyspacePage {
    /// Refuses those who may not read everything; while there are no users, that is nobody.
    async fn check_root(&self, request: &Request<()>) -> Result<(), ApiError> {
        let asked = tonic::Request::from_parts(
            tonic::metadata::MetadataMap::from_headers(request.headers().clone()),
            request.extensions().clone(),
            (),
        );
        self.api.called_by(caller_of(&asked)).check_root().await
    }

    /// Whether keys can be asked for here, and whether by everybody; and whether there are services and ranges.
    async fn about(&self, has_calls: bool) -> Value {
        let (open, services) = (
            self.api.check_root().await.is_ok(),
            self.metrics.services().is_some(),
        );
        let ranges = has_calls && self.metrics.has_ranges();
        json!({ "calls": has_calls, "open": open, "services": has_calls && services, "ranges": ranges })
    }

    async fn services(&self) -> Result<Value, ApiError> {
        let source = self.metrics.services();
        aside(move || source.map_or(Value::Null, |tell| tell())).await
    }

    fn slow_calls(&self) -> Value {
        json!({ "requests": self.metrics.slow.list() })
    }

    fn settings(&self) -> Value {
        json!({ "settings": *self.options.settings })
    }

    async fn disk(&self) -> Result<Value, ApiError> {
        let data_dir = self.options.data_dir.clone();
        let files = aside(move || data_dir.map(|data_dir| disk::look(&data_dir))).await?;
        let mut told = json!(files.unwrap_or_default());
        told["free_bytes"] = json!(self.api.details().room_bytes);
        told["syncs"] = json!(self.metrics.recent_syncs().map(|[half, most, longest]| {
            let millis = |took: std::time::Duration| took.as_secs_f64() * 1e3;
            json!({ "p50_ms": millis(half), "p99_ms": millis(most), "longest_ms": millis(longest) })
        }));
        Ok(told)
    }
}

/// Reads from the disk beside the RPC thread, on which others wait.
async fn aside<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let lost = |_| {
        let text = "flotilla: cannot read the disk usage; see the server log".to_owned();
        ApiError::Other(tonic::Code::Internal, text)
    };
    spawn_blocking(read).await.map_err(lost)
}

/// Leads a browser to the page.
fn to_page() -> Response<Body> {
    let mut answer = with(StatusCode::FOUND, "text/plain", "the page is at /ui/\n");
    let headers = answer.headers_mut();
    headers.insert(LOCATION, HeaderValue::from_static(ADDRESS));
    headers.insert(VARY, HeaderValue::from_static("accept"));
    answer
}

#[cfg(feature = "ui")]
fn file(path: &str) -> Response<Body> {
    let Some(file) = flotilla_page::find(path) else {
        return missing();
    };
    let mut answer = with(StatusCode::OK, file.kind, file.content);
    for (name, value) in flotilla_page::HEADERS {
        let value = HeaderValue::from_static(value);
        answer.headers_mut().insert(name, value);
    }
    answer
}

/// A program can be built without the page.
#[cfg(not(feature = "ui"))]
fn file(_: &str) -> Response<Body> {
    missing()
}

fn missing() -> Response<Body> {
    with(StatusCode::NOT_FOUND, "text/plain", "404 page not found\n")
}

fn with(
    status: StatusCode,
    kind: &'static str,
    content: impl Into<bytes::Bytes>,
) -> Response<Body> {
    let mut answer = Response::new(Body::new(Full::new(content.into())));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        "x-content-type-options",
        HeaderValue::from_static("nosniff"),
    );
    answer
}
