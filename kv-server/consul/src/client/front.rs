//! The client agent's HTTP API: the routes that it serves itself, and the forwarding of all others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flotilla_http::{ClientAddress, Content, Received, Service};
use http::header::{ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_TYPE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Body;
use rustix::process::{Signal, getpid, kill_process};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Client;
use super::changes::{Change, Sent};
use super::proxy::{Outgoing, read_all};
use super::registry::{in_background, to_json};
use super::tokens::{TOKENS, token_name};
use crate::agent::check::{self, TOLD_WAIT, Update};
use crate::agent::member::{describe_client, describe_host};
use crate::answer::{Answer, Failure, Outcome, Stream, Style};
use crate::live::lock;
use crate::parameters::{Parameters, decode};
use crate::probe::{self, OUTPUT_MAX, Status};
use crate::protocol;
use crate::request::{JSON_MAX, body, name_or, secret};
use crate::{json, metrics, network};

/// The agent buffers a request body up to this size, so that it can retry. It streams a body that is declared to be longer.
const BUFFERED_MAX: usize = 8 << 20;

pub(crate) struct Front(pub(super) Arc<Client>);

/// A request that has passed the agent's guards.
struct Incoming {
    parts: Parts,
    parameters: Parameters,
    /// Empty for none.
    token: String,
    body: Received,
}

impl Service for Front {
    type Body = Stream;

    fn waits(&self, target: &http::Uri) -> bool {
        Parameters(target.clone()).blocks()
    }

    async fn call(&self, request: Request<Received>) -> Response<Content<Stream>> {
        let (parts, body) = request.into_parts();
        let parameters = Parameters(parts.uri.clone());
        let style = Style::of(&parts.method, &parts.headers, &parameters);
        let token = secret(&parts.headers, &parameters).unwrap_or_default();
        let request = Incoming {
            parts,
            parameters,
            token,
            body,
        };
        let response = self.respond(request, style).await;
        response.unwrap_or_else(|failure| Answer::from(failure).into_response(style))
    }
}

impl Front {
    async fn respond(
        &self,
        mut request: Incoming,
        style: Style,
    ) -> Result<Response<Content<Stream>>, Failure> {
        let (client, parts) = (&self.0, &request.parts);
        let from = parts.extensions.get().map(|ClientAddress(from)| *from);
        network::check(&client.networks, &parts.method, from)?;
        let uri = parts.uri.clone();
        client.live.check_endpoint(uri.path())?;
        if uri.path().starts_with(protocol::PREFIX) {
            return Err(Failure::missing(
                "flotilla: this is a client agent, and only servers have this route",
            ));
        }
        let route = uri.path().strip_prefix("/v1/agent/");
        // In a box, so that forwarded requests stay small.
        if let Some(route) = route
            && let Some(answer) = Box::pin(self.serve(route, &mut request)).await?
        {
            return Ok(answer.into_response(style));
        }
        if uri.path() == "/v1/session/create" {
            client.servers.check_admitted()?;
        }
        let has_checks = request.parts.method == Method::GET
            && route.is_some_and(|route| route == "checks" || route.starts_with("health/"));
        let _waiting = request
            .parameters
            .blocks()
            .then(|| Waiting::begin(&client.waiting));
        let mut outgoing = self.outgoing(request).await?;
        if !has_checks {
            return client.forward(outgoing).await;
        }
        outgoing.headers.remove(ACCEPT_ENCODING);
        self.with_current_outputs(client.forward(outgoing).await?, style)
            .await
    }

    /// Forwards only the headers that the API reads. That drops a client's `X-Flotilla-Agent`.
    async fn outgoing(&self, request: Incoming) -> Result<Outgoing, Failure> {
        let Incoming {
            parts,
            parameters,
            token,
            body: mut received,
        } = request;
        let mut headers = self.0.headers(&self.0.tokens.or_default(&token))?;
        for name in [ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_TYPE] {
            for value in parts.headers.get_all(&name) {
                headers.append(&name, value.clone());
            }
        }
        let path = parts.uri.path();
        let is_read = [Method::GET, Method::HEAD, Method::OPTIONS].contains(&parts.method);
        if token.is_empty() && !is_read {
            headers.insert(protocol::ANONYMOUS, http::HeaderValue::from_static("1"));
        }
        let is_long = path == "/v1/snapshot" || received.size_hint().lower() > BUFFERED_MAX as u64;
        let body = match is_long && !is_read {
            true => Content::Stream(received.boxed_unsync()),
            false => Content::Whole(body(&mut received, BUFFERED_MAX).await?, None),
        };
        // A server responds to these from its own state.
        let starts = |all: &[&str]| all.iter().any(|start| path.starts_with(start));
        let is_stale = parameters.has("stale")
            || starts(&["/v1/status/", "/v1/agent/"])
            || (parameters.has("cached")
                && starts(&["/v1/health/service/", "/v1/catalog/service/"]));
        Ok(Outgoing {
            is_idempotent: is_read || path.starts_with("/v1/session/renew/"),
            target: target_of(&parts),
            method: parts.method,
            headers,
            body,
            needs_leader: !(is_read && is_stale),
        })
    }

    /// The catalog receives a changed output minutes late. An agent's own routes show the current one.
    async fn with_current_outputs(
        &self,
        response: Response<Content<Stream>>,
        style: Style,
    ) -> Result<Response<Content<Stream>>, Failure> {
        if response
            .headers()
            .get(CONTENT_TYPE)
            .is_none_or(|kind| kind != "application/json")
        {
            return Ok(response);
        }
        let status = response.status();
        let body = read_all(response.into_body()).await?;
        let mut value =
            serde_json::from_slice(&body).map_err(|error| Failure::internal(error.to_string()))?;
        self.set_outputs(&mut value);
        Ok(Answer::json(&value)
            .with_status(status)
            .into_response(style))
    }

    fn set_outputs(&self, value: &mut Value) {
        let current = value["CheckID"]
            .as_str()
            .and_then(|id| self.0.registry.checks.current(id));
        match (current, value) {
            (Some(current), check) if check["Status"] == current.status.name() => {
                check["Output"] = (*current.output).into()
            }
            (_, Value::Array(items)) => items.iter_mut().for_each(|item| self.set_outputs(item)),
            (_, Value::Object(fields)) => fields
                .values_mut()
                .for_each(|field| self.set_outputs(field)),
            _ => {}
        }
    }

    /// Serves a route below `/v1/agent/`; none for one that is forwarded.
    async fn serve(&self, route: &str, request: &mut Incoming) -> Result<Option<Answer>, Failure> {
        match request.parts.method {
            Method::GET | Method::HEAD => self.read(route, request).await,
            Method::PUT => self.write(route, request).await,
            _ => Ok(None),
        }
    }

    async fn read(&self, route: &str, request: &mut Incoming) -> Result<Option<Answer>, Failure> {
        let (client, token, parameters) = (&self.0, &request.token, &request.parameters);
        match route {
            "self" | "metrics" | "monitor" => client.permit_agent(token, "read").await?,
            "host" => {
                client
                    .permit(token, ["operator", "", "read"], false)
                    .await?
            }
            _ => return Ok(None),
        }
        let (services, checks, damaged) = {
            let state = client.registry.state();
            let services = state
                .entries
                .values()
                .filter(|entry| entry.service.is_some())
                .count();
            let checks: usize = state.entries.values().map(|entry| entry.checks.len()).sum();
            (services, checks, state.damaged.len())
        };
        let route_now = client.servers.route.borrow().clone();
        let is_registered = route_now.is_live && client.servers.check_admitted().is_ok();
        Ok(Some(match route {
            "self" => {
                let stats = json!({
                    "agent": { "checks": checks.to_string(), "services": services.to_string() },
                    "build": { "version": client.agent.version, "revision": "flotilla" },
                    "consul": {
                        "current_server": route_now.link.map(|link| link.url.clone()).unwrap_or_default(),
                        "registered": is_registered.to_string(),
                        "server": "false",
                    },
                });
                describe_client(&client.agent(), &client.datacenter, &client.live, stats)
            }
            "metrics" => {
                let refused = lock(&client.refused).len();
                let gauges = [
                    (
                        "consul.client.registered",
                        u64::from(is_registered),
                        "1 while the servers accept this agent's heartbeats.",
                    ),
                    (
                        "consul.client.services",
                        services as u64,
                        "Services that this agent has registered.",
                    ),
                    (
                        "consul.client.checks",
                        checks as u64,
                        "Checks that this agent has registered.",
                    ),
                    (
                        "consul.client.refused",
                        refused as u64,
                        "Registrations that the servers refuse.",
                    ),
                    (
                        "consul.client.damaged",
                        damaged as u64,
                        "Registrations that the journal cannot read.",
                    ),
                ];
                let waiting = client.waiting.load(Ordering::Relaxed);
                metrics::of_client(
                    waiting,
                    &gauges,
                    parameters,
                    client.agent.names_host_in_gauges,
                )
            }
            "monitor" => metrics::stream_log(client.number(), parameters)?,
            _ => describe_host(),
        }))
    }

    async fn write(&self, route: &str, request: &mut Incoming) -> Result<Option<Answer>, Failure> {
        let client = &self.0;
        let (area, rest) = route.split_once('/').unwrap_or((route, ""));
        let (verb, name) = rest
            .split_once('/')
            .map_or((rest, None), |(verb, name)| (verb, Some(name)));
        let id = |missing| {
            let name = decode(name.unwrap_or_default())
                .ok_or(Failure::bad("the path has an invalid escape"))?;
            name_or(&name, missing).map(str::to_owned)
        };
        let change = match (area, verb, name) {
            ("service", "register", None) => Change::RegisterService,
            ("check", "register", None) => Change::RegisterCheck,
            ("service", "deregister", Some(_)) => {
                Change::DeregisterService(id("Missing service ID")?)
            }
            ("check", "deregister", Some(_)) => Change::DeregisterCheck(id("Missing check ID")?),
            ("service", "maintenance", Some(_)) => {
                Change::Maintenance(Some(id("Missing service ID")?))
            }
            ("check", "pass" | "warn" | "fail" | "update", Some(_)) => {
                return self
                    .hear(verb, &id("Missing check ID")?, request)
                    .await
                    .map(Some);
            }
            _ if route == "maintenance" => Change::Maintenance(None),
            _ if route == "reload" => {
                client.permit_agent(&request.token, "write").await?;
                let client = Arc::clone(client);
                return to_the_end(async move { client.reload().await })
                    .await
                    .map(Some);
            }
            _ if route == "leave" => {
                client.permit_agent(&request.token, "write").await?;
                let client = Arc::clone(client);
                let leave = async move {
                    let left = client.disconnect(true).await;
                    let stopped = kill_process(getpid(), Signal::TERM);
                    stopped.map_err(|error| {
                        Failure::internal(format!("cannot stop the agent: {error}"))
                    })?;
                    left
                };
                return to_the_end(leave).await.map(Some);
            }
            ("token", _, _) if route != "token" => {
                return self.set_token(rest, request).await.map(Some);
            }
            _ => return Ok(None),
        };
        let sent = Sent {
            target: target_of(&request.parts),
            token: request.token.clone(),
            body: body(&mut request.body, JSON_MAX).await?,
        };
        let client = Arc::clone(client);
        to_the_end(async move { client.change(change, sent).await })
            .await
            .map(Some)
    }

    /// Takes the result of a TTL check, also while no server responds.
    async fn hear(&self, verb: &str, id: &str, request: &mut Incoming) -> Outcome {
        let (client, registry) = (&self.0, &self.0.registry);
        let note = request
            .parameters
            .get("note")
            .unwrap_or_default()
            .into_owned();
        let (status, output) = match verb {
            "pass" => (Status::Passing, note),
            "warn" => (Status::Warning, note),
            "fail" => (Status::Critical, note),
            _ => {
                let update: Update = json::read(&body(&mut request.body, JSON_MAX).await?)?;
                (update.status()?, update.output)
            }
        };
        let entry = registry.entry_of(id).ok_or_else(|| check::unknown(id))?;
        client.permit_entry(&request.token, &entry).await?;
        let before = registry.told.count();
        if !registry.hear(
            id,
            probe::Outcome::new(status, probe::text(output.as_bytes(), OUTPUT_MAX)),
        ) {
            return Err(check::without_ttl(id));
        }
        let after = registry.told.count();
        if after != before && client.servers.route.borrow().is_live {
            let _ = timeout(TOLD_WAIT, registry.told.reached(after)).await;
        }
        Ok(Answer::nothing())
    }

    async fn set_token(&self, name: &str, request: &mut Incoming) -> Outcome {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "PascalCase", default)]
        struct Body {
            token: String,
        }

        let client = &self.0;
        if !client.has_acls() {
            return Err(Failure::new(
                StatusCode::UNAUTHORIZED,
                "ACL support disabled",
            ));
        }
        client.permit_agent(&request.token, "write").await?;
        let Body { token } = json::read(&body(&mut request.body, JSON_MAX).await?)?;
        let name = token_name(name)
            .ok_or_else(|| Failure::missing(format!("Token {name:?} is unknown")))?;
        client
            .headers(&token)
            .map_err(|_| Failure::bad("flotilla: a token must be printable ASCII"))?;
        let client = Arc::clone(client);
        to_the_end(async move {
            let changing = client.changing.lock().await;
            let mut next = lock(&client.tokens.of_api).clone();
            next.insert(name.to_owned(), token);
            if client.keeps_tokens {
                let json = to_json(&next);
                in_background(&client.registry.journal, move |journal| {
                    journal.put(TOKENS, &json)
                })
                .await?;
            }
            *lock(&client.tokens.of_api) = next;
            drop(changing);
            // The next request may need the node, which the former token could not register.
            for _ in 0..2 {
                if client.servers.check_admitted().is_err() {
                    client.servers.verify().await;
                }
            }
            client.request_repair();
            Ok(())
        })
        .await
    }
}

/// Runs work that must finish even if its client disconnects.
async fn to_the_end(work: impl Future<Output = Result<(), Failure>> + Send + 'static) -> Outcome {
    let done = tokio::spawn(super::boxed(work)).await;
    done.unwrap_or_else(|_| Err(Failure::internal("flotilla: the agent is stopping")))?;
    Ok(Answer::nothing())
}

fn target_of(parts: &Parts) -> PathAndQuery {
    let target = parts.uri.path_and_query().cloned();
    target.unwrap_or_else(|| PathAndQuery::from_static("/"))
}

/// Counts a blocking query.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
