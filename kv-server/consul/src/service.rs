//! Consul's API as a service of HTTP: from a request to its handler, and from its answer to the client.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use flotilla_http::{ClientAddress, Content, Received, Service, Transport};
use http::header::{ALLOW, CONNECTION};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};

use crate::agent_state::owner::Owner;
use crate::answer::{Answer, Failure, Outcome, Stream, Style};
use crate::parameters::{Parameters, decode};
use crate::permission::{Caller, Nothing};
use crate::protocol::{self, Identity};
use crate::request::{Call, secret};
use crate::route::{Table, get};
use crate::server::{Consul, Datacenter};
use crate::{
    acl, agent, catalog, coordinate, event, gossip_key, health, kv, metrics, network, operator,
    query_routes, refused, session, snapshot, status, txn,
};

/// Paths that are answered whatever token a request shows, and without looking it up: their clients find out with them whether there is a
/// leader, or make the first token.
const NEED_NO_TOKEN: [&str; 5] = [
    "/",
    // A DNS query does not wait for a leader.
    protocol::DNS,
    "/v1/status/leader",
    "/v1/status/peers",
    "/v1/acl/bootstrap",
];

/// All routes of the API. Each module has a function that lists its own.
pub(crate) fn table() -> Table {
    let routes = [
        acl::routes(),
        vec![get("/", root)],
        agent::routes(),
        catalog::routes(),
        coordinate::routes(),
        crate::dns::remote::routes(),
        event::routes(),
        health::routes(),
        snapshot::routes(),
        kv::routes(),
        metrics::routes(),
        operator::routes(),
        query_routes::routes(),
        refused::routes(),
        session::routes(),
        status::routes(),
        txn::routes(),
    ];
    Table::new(routes.into_iter().flatten())
}

async fn root(_: Call) -> Outcome {
    Ok(Answer::text("Consul Agent"))
}

/// The API for listeners of one datacenter.
pub struct Front {
    server: Arc<Consul>,
    datacenter: Arc<Datacenter>,
}

impl fmt::Debug for Front {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Front")
            .field("datacenter", &self.datacenter.name)
            .finish_non_exhaustive()
    }
}

impl Service for Front {
    type Body = Stream;

    /// Blocking queries do.
    fn waits(&self, target: &http::Uri) -> bool {
        target.query().is_some() && Parameters(target.clone()).blocks()
    }

    /// Changes of the members do.
    fn needs_transport(&self, path: &str) -> bool {
        path.starts_with("/v1/operator/")
            || path.starts_with("/v1/agent/leave")
            || path.starts_with("/v1/agent/force-leave")
    }

    async fn call(&self, request: Request<Received>) -> Response<Content<Stream>> {
        let version = request.version();
        let is_of_agent = request.uri().path().starts_with(protocol::PREFIX);
        let parameters = Parameters(request.uri().clone());
        let style = Style::of(request.method(), request.headers(), &parameters);
        let answer = match self.answer(request, parameters, style).await {
            Ok(answer) => answer.dressed(style).await,
            failed => failed,
        };
        let mut response = answer.unwrap_or_else(Answer::from).into_response(style);
        if is_of_agent {
            let mark = HeaderValue::from_static("1");
            response.headers_mut().insert(protocol::AGENT, mark);
        }
        // HTTP/2 has its own way to say so.
        if self.server.is_stopping.load(Ordering::Relaxed) && version < Version::HTTP_2 {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        response
    }
}

impl Front {
    pub(crate) fn new(server: Arc<Consul>, datacenter: Arc<Datacenter>) -> Self {
        Self { server, datacenter }
    }

    async fn answer(
        &self,
        request: Request<Received>,
        parameters: Parameters,
        style: Style,
    ) -> Outcome {
        let (parts, body) = request.into_parts();
        let from = parts.extensions.get::<ClientAddress>();
        let from = from.map(|ClientAddress(from)| *from);
        network::check(&self.server.networks, &parts.method, from)?;
        self.server.live.check_endpoint(parts.uri.path())?;
        let (access, challenges) = (self.server.live.peer_access(), &self.server.live.challenges);
        if let Some(access) = access.filter(|_| parts.uri.path() == gossip_key::CHALLENGE) {
            let nonce = parameters.get("nonce").unwrap_or_default();
            return Ok(Answer::text(challenges.respond(access, from, &nonce)?));
        }
        let Some((path, name)) = self.server.table.find(parts.uri.path()) else {
            return Err(Failure::missing("flotilla: Consul's API has no such path"));
        };
        let method = match parts.method {
            Method::HEAD => Method::GET,
            method => method,
        };
        let Some(route) = path.find(&method) else {
            return Ok(other_method(&method, &path.allow()));
        };
        let name = decode(name).ok_or(Failure::bad("the path has an invalid escape"))?;
        let identity = Identity::of(&parts.headers)?;
        let (own, named) = match &identity {
            Some(identity) => {
                let own = agent::clients::datacenter(&self.server, identity)?;
                if let Some(access) = access {
                    let is_alive = || agent::clients::is_registered(own, identity);
                    challenges.check(access, from, &parts.headers, &is_alive)?;
                }
                // Like Consul's agents, these routes ignore `dc`.
                let is_local = route.pattern.starts_with("/v1/agent/");
                (
                    own,
                    if is_local {
                        own
                    } else {
                        self.datacenter(own, &parameters)?
                    },
                )
            }
            None => (
                &self.datacenter,
                self.datacenter(&self.datacenter, &parameters)?,
            ),
        };
        // One datacenter stores all tokens, so its rules decide about them. A local token can read itself where it is valid.
        let is_about_tokens =
            route.pattern.starts_with("/v1/acl/") && route.pattern != "/v1/acl/token/self";
        let deciding = match is_about_tokens {
            true => self.server.home(),
            false => named,
        };
        if let Err(failure) = crate::quarantine::check(&self.server, deciding)
            && !crate::quarantine::is_exempt(&method, route.pattern, &parameters)
        {
            return Err(failure);
        }
        let secret = match secret(&parts.headers, &parameters) {
            Some(secret) => secret.into(),
            // A client agent has a default token of its own.
            None if identity.is_some() => Arc::default(),
            None => self.server.default_token(),
        };
        let caller = match NEED_NO_TOKEN.contains(&parts.uri.path()) {
            true => Caller {
                secret,
                rules: Some(Arc::new(Nothing)),
            },
            false => self.server.caller(secret, &deciding.name).await?,
        };
        if let Some(identity) = &identity
            && agent::clients::needs_node(route.pattern)?
        {
            // In a box, so that other requests stay small.
            Box::pin(agent::clients::verify(&self.server, own, identity)).await?;
        }
        let client = identity.map(|identity| Box::new(Owner::client(identity.node)));
        // A client agent's certificate says nothing about the caller whose request it forwards.
        let transport = parts
            .extensions
            .get::<Transport>()
            .filter(|_| client.is_none());
        let call = Call {
            is_certified: transport.is_some_and(|transport| transport.is_certified),
            client,
            server: Arc::clone(&self.server),
            datacenter: Arc::clone(named),
            caller,
            method,
            headers: parts.headers,
            parameters,
            name,
            style,
            body,
        };
        // It refers to the buffer of the connection, and a query may wait for minutes.
        drop((parts.uri, parts.extensions));
        // Most calls are about keys, and need no box.
        match route.pattern {
            kv::PATTERN => kv::answer(call).await,
            _ => route.answer(call).await,
        }
    }

    /// The datacenter that a request names, or else `own`.
    fn datacenter<'a>(
        &'a self,
        own: &'a Arc<Datacenter>,
        parameters: &Parameters,
    ) -> Result<&'a Arc<Datacenter>, Failure> {
        for only in ["ns", "partition"] {
            let other = parameters.get(only);
            if other.is_some_and(|other| !matches!(&*other, "" | "default")) {
                return Err(Failure::bad(format!(
                    "Invalid query parameter: {only:?} - flotilla supports only \"default\""
                )));
            }
        }
        match parameters.get("dc").filter(|name| !name.is_empty()) {
            None => Ok(own),
            Some(name) => {
                (self.server.datacenter(&name)).ok_or(Failure::internal("No path to datacenter"))
            }
        }
    }
}

/// Answers a method that a path does not have, and `OPTIONS`, which all have.
fn other_method(method: &Method, allow: &str) -> Answer {
    let answer = match *method {
        Method::OPTIONS => Answer::nothing(),
        _ => {
            let text = format!("method {method} not allowed");
            Failure::new(StatusCode::METHOD_NOT_ALLOWED, text).into()
        }
    };
    let allow = HeaderValue::try_from(allow).expect("names of methods are plain");
    answer.with(ALLOW, allow)
}
