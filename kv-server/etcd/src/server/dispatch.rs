//! Where a request goes: to a service of gRPC, through the JSON gateway, or to a page.
//!
//! Calls with one answer have a way of their own (`unary`), and the services of tonic have the streams. The JSON gateway has the
//! paths of version 3 of etcd's API, and asks the services again. What no service claims is a page when it is plain HTTP, and
//! `Unimplemented` with the method's name when it is gRPC.

use std::future::{Future, ready};
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request as PageRequest;
use axum::response::IntoResponse;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode, Uri};
use tonic::Status;
use tonic::body::Body;
use tower::Service as _;

use super::calls::Calls;
use super::deadline::Deadline;
use super::extension::UnaryMethod;
use super::gateway::{self, Gateway};
use super::grpc::{Front, HealthService};
use super::items;
use super::large;
use super::limit::Limited;
use super::methods::Call;
use super::metrics::Metrics;
use super::options::ServerParts;
use super::pages::{self, Line};
use super::recipes::Recipes;
use super::streams;
use super::ui::{self, KeyspacePage, Page};
use super::unary::{self, Asked, Given, Services, Unary};
use crate::api::EtcdApi;
use crate::codec::with_written_keys;
use crate::pb::health::health_server::HealthServer;
use flotilla_http::{Content, Received, Refusal, Service};
use flotilla_proto::SELF_LIMITED_PATHS;

/// The reply to a call where only pages are served.
fn only_pages() -> Status {
    Status::unimplemented(
        "flotilla: this address serves only HTTP pages; send API requests to the client address",
    )
}

/// The reply to an unknown gRPC method.
fn unknown_call(path: &str) -> Status {
    Status::unimplemented(format!(
        "flotilla: {path} is not implemented in this version"
    ))
}

/// Answers with a page what no service claims, or with a status where it is a call.
fn with_pages(
    services: Router,
    (api, metrics): (Arc<EtcdApi>, Arc<Metrics>),
    unclaimed: fn(&str) -> Status,
) -> Router {
    services.fallback(move |request: PageRequest| {
        let (api, metrics) = (Arc::clone(&api), Arc::clone(&metrics));
        async move {
            if is_grpc(request.headers()) {
                return unclaimed(request.uri().path()).into_http::<axum::body::Body>();
            }
            let line = Line::of(&request);
            pages::answer(&api, &metrics, &line).await
        }
    })
}

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Served {
    All,
    /// gRPC.
    Calls,
    /// Pages and the JSON gateway.
    Http,
}

/// The error for a gRPC call on an address for HTTP only.
fn only_http() -> Status {
    let text =
        "flotilla: this address serves only HTTP; send gRPC requests to --listen-client-urls";
    Status::unimplemented(text)
}

/// The response to an HTTP request on an address for gRPC only.
fn only_calls() -> Response<Body> {
    let text = "this address serves only gRPC; HTTP is served at --listen-client-http-urls\n";
    let page = (StatusCode::NOT_FOUND, text).into_response();
    page.map(Body::new)
}

/// The service that has a call with one answer.
#[derive(Clone, Copy)]
enum Way<'a> {
    Etcd(Call),
    Other(&'a UnaryMethod),
}

/// The service behind each connection.
#[derive(Clone)]
pub(super) struct Dispatch {
    served: Served,
    /// None where only pages are served.
    unary: Option<Arc<dyn Unary>>,
    /// Unary RPCs of other front ends.
    methods: Arc<[UnaryMethod]>,
    /// Streams and pages.
    rest: Router,
    gateway: Option<Arc<Gateway>>,
    /// None where browsers find no page.
    page: Option<Arc<dyn Page>>,
    metrics: Arc<Metrics>,
    message_bytes_max: usize,
    items_max: usize,
}

impl Dispatch {
    /// A part of it.
    pub(super) fn part(&self, served: Served) -> Self {
        Self {
            served,
            ..self.clone()
        }
    }

    /// The same without the page for browsers.
    pub(super) fn without_page(&self) -> Self {
        Self {
            page: None,
            ..self.clone()
        }
    }

    pub(super) fn with_methods(self, methods: Vec<UnaryMethod>) -> Self {
        let methods = methods.into();
        Self { methods, ..self }
    }

    pub(super) fn new(parts: ServerParts) -> Self {
        let limit = parts.options.message_bytes_max();
        let items_max = items::limit(parts.api.txn_ops_max());
        let has_gateway = parts.options.json_gateway;
        let gateway = has_gateway.then(|| Gateway::new(limit, items_max));
        let calls = Arc::new(Calls::new(&parts.metrics));
        let front = || Front::new(Arc::clone(&parts.api), Arc::clone(&calls));
        let unary = Services {
            front: Arc::new(front()),
            recipes: Arc::new(Recipes::new(front(), Arc::clone(&parts.hub))),
        };
        let others = parts.services.add_service(HealthServer::new(HealthService));
        let streams = streams::add(others.into_axum_router(), &unary, limit);
        let page = KeyspacePage {
            api: Arc::clone(&parts.api),
            metrics: Arc::clone(&parts.metrics),
            options: parts.metrics.page(),
        };
        let asked = (parts.api, Arc::clone(&parts.metrics));
        Self {
            served: Served::All,
            unary: Some(Arc::new(unary)),
            methods: Arc::default(),
            rest: with_pages(streams, asked, unknown_call),
            gateway: gateway.map(Arc::new),
            page: Some(Arc::new(page)),
            metrics: parts.metrics,
            message_bytes_max: limit,
            items_max,
        }
    }

    /// The pages alone, without a call.
    pub(super) fn pages(api: Arc<EtcdApi>, metrics: Arc<Metrics>) -> Self {
        let page = KeyspacePage {
            api: Arc::clone(&api),
            metrics: Arc::clone(&metrics),
            options: metrics.page(),
        };
        let asked = (api, Arc::clone(&metrics));
        Self {
            served: Served::All,
            unary: None,
            methods: Arc::default(),
            rest: with_pages(Router::new(), asked, |_| only_pages()),
            gateway: None,
            page: Some(Arc::new(page)),
            metrics,
            message_bytes_max: 0,
            items_max: 0,
        }
    }

    /// The way of a call that has one answer.
    fn way(&self, call: Option<Call>, path: &str) -> Option<Way<'_>> {
        match call {
            Some(call) => call.is_unary().then_some(Way::Etcd(call)),
            None => (self.methods.iter().find(|method| method.path == path)).map(Way::Other),
        }
    }

    /// Answers such a call.
    async fn answer(
        &self,
        way: Way<'_>,
        head: Parts,
        message: impl Future<Output = Given>,
    ) -> Response<Content<Body>> {
        let answer = async {
            let mut deadline = unary::deadline_of(&head.headers)?;
            let unary = self.unary.as_ref().ok_or_else(only_pages)?;
            let answer = async {
                let asked = Asked {
                    head,
                    message: message.await,
                    bytes_max: self.message_bytes_max,
                    items_max: self.items_max,
                };
                let answer = match way {
                    Way::Etcd(call) => unary.call(call, asked),
                    Way::Other(method) => (method.call)(asked),
                };
                answer.await
            };
            deadline.bound(pin!(answer)).await
        };
        match answer.await {
            Ok(answer) if answer.extensions().is_empty() => unary::whole(answer),
            Ok(answer) => finished(unary::framed(answer)).map(Content::Stream),
            Err(status) => status.into_http::<()>().map(|()| Content::default()),
        }
    }

    async fn route(&self, request: Request<Body>) -> Response<Body> {
        let is_call = is_grpc(request.headers());
        match self.served {
            Served::Http if is_call => return only_http().into_http(),
            Served::Calls if !is_call => return only_calls(),
            _ => {}
        }
        if let Some(page) = self
            .page
            .as_ref()
            .filter(|_| !is_call && ui::is_asked(&request))
        {
            let (head, _) = request.into_parts();
            return page
                .answer(Request::from_parts(head, ()), self.gateway.is_some())
                .await;
        }
        match &self.gateway {
            Some(gateway) if gateway.claims(request.uri()) => {
                gateway.serve(request, |request| self.ask(request)).await
            }
            _ => self.serve(request).await,
        }
    }

    /// Calls a service on behalf of the gateway, which passes the deadline on to it.
    async fn ask(&self, request: Request<Body>) -> Response<Body> {
        let call = Call::of(request.uri().path());
        let timed = self.metrics.meter.begin(call, request.headers());
        let answer = match self.way(call, request.uri().path()) {
            Some(way) => {
                let (head, body) = request.into_parts();
                let answer = self.answer(way, head, ready(Given::Body(body))).await;
                answer.map(Body::new)
            }
            None => self.serve(request).await,
        };
        self.metrics.meter.end(timed);
        answer
    }

    /// Answers by a service or a page, until the deadline.
    async fn serve(&self, request: Request<Body>) -> Response<Body> {
        let mut deadline = match Deadline::of(request.headers()) {
            Ok(deadline) => deadline,
            Err(status) => return status.into_http(),
        };
        let call = Call::of(request.uri().path());
        let is_stream = matches!(call, Some(Call::Watch | Call::LeaseKeepAlive));
        let bytes_max = match SELF_LIMITED_PATHS.contains(&request.uri().path()) {
            true => usize::MAX,
            false => self.message_bytes_max,
        };
        let limited = |body| Limited::new(body, bytes_max).streaming(is_stream);
        let request = request.map(|body| Body::new(limited(body)));
        let answer = async {
            let Ok(answer) = self.rest.clone().call(request).await;
            Ok(finished(answer.map(Body::new)))
        };
        match deadline.bound(pin!(answer)).await {
            Ok(answer) => deadline.over(answer),
            Err(status) => status.into_http(),
        }
    }
}

impl Service for Dispatch {
    type Body = Body;

    /// Backups, SQL's lists, and changes of members and of users do.
    fn needs_transport(&self, path: &str) -> bool {
        match path.strip_prefix("/etcdserverpb.") {
            Some(method) => {
                method.starts_with("Cluster/")
                    || method.starts_with("Auth/")
                    || method == "Maintenance/Snapshot"
            }
            None if path.starts_with("/v3") => ["/cluster/", "/auth/", "/snapshot"]
                .iter()
                .any(|part| path.contains(part)),
            None => path.starts_with("/flotilla.") || path.starts_with("/v1/"),
        }
    }

    async fn call(&self, request: Request<Received>) -> Response<Content<Body>> {
        let call = Call::of(request.uri().path());
        let timed = self.metrics.meter.begin(call, request.headers());
        let is_served = match self.served {
            Served::All => self.unary.is_some() || is_grpc(request.headers()),
            Served::Calls => is_grpc(request.headers()),
            Served::Http => false,
        };
        let answer = match self.way(call, request.uri().path()).filter(|_| is_served) {
            Some(way) => {
                let (head, mut body) = request.into_parts();
                let message = async {
                    match body.whole().await {
                        Some(whole) => Given::Whole(whole),
                        None => Given::Body(Body::new(body)),
                    }
                };
                self.answer(way, head, message).await
            }
            // Boxed, so that short calls need not have room for it.
            None => {
                let answer = Box::pin(self.route(request.map(Body::new))).await;
                answer.map(Content::Stream)
            }
        };
        self.metrics.meter.end(timed);
        answer
    }

    fn waits(&self, target: &Uri) -> bool {
        let path = target.path();
        let route = gateway::ROUTES.iter().find(|(route, _)| *route == path);
        matches!(
            Call::of(route.map_or(path, |(_, method)| method)),
            Some(Call::Lock | Call::Campaign | Call::Observe | Call::Watch)
        )
    }

    fn refuse(&self, request: &Parts, refusal: Refusal) -> Response<Content<Body>> {
        let call = Call::of(request.uri.path());
        let timed = self.metrics.meter.begin(call, &request.headers);
        self.metrics.meter.end(timed);
        let status = match refusal.status {
            StatusCode::FORBIDDEN => Status::permission_denied(refusal.text),
            _ => Status::resource_exhausted(refusal.text),
        };
        let answer = match &self.gateway {
            _ if is_grpc(&request.headers) => status.into_http(),
            Some(gateway) if gateway.claims(&request.uri) => gateway::refuse(&status),
            _ => {
                let text = format!("{}\n", status.message());
                let page = (gateway::http_status(&status), text).into_response();
                page.map(Body::new)
            }
        };
        answer.map(Content::Stream)
    }
}

/// An answer as it is sent: keys that were written out join it here.
fn finished(answer: Response<Body>) -> Response<Body> {
    large::bound(with_written_keys(answer))
}

fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
