//! A server that runs: etcd's services on the threads of `flotilla-http`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use multiraft::sockets::{Callers, local_addr};
use multiraft::tls::Listener;

use super::dispatch::{Dispatch, Served};
use super::extension::UnaryMethod;
use super::metrics::Metrics;
use super::options::ServerParts;
use super::ui::{self, ShowPage};
use crate::api::EtcdApi;
use flotilla_http::{BrowserRules, Endpoint, Endpoints, Protocol, Server};

/// A server that runs.
pub struct ServerHandle {
    local_addrs: Vec<SocketAddr>,
    server: Server,
}

/// Lets more be served by the threads of a server that runs. Cheap to clone.
#[derive(Clone)]
pub struct Doors(Endpoints);

impl ServerHandle {
    /// The addresses that it listens on, in the order of the listeners.
    #[must_use]
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.local_addrs
    }

    /// The way to serve more on its threads.
    #[must_use]
    pub fn doors(&self) -> Doors {
        Doors(self.server.endpoints().clone())
    }

    /// The same for front ends of other protocols.
    #[must_use]
    pub fn endpoints(&self) -> &Endpoints {
        self.server.endpoints()
    }

    /// Stops accepting, lets calls under way finish within the bound, and waits for the threads.
    pub fn shutdown(self) {
        self.server.shutdown();
    }
}

impl Doors {
    /// Serves further listeners on the same threads, whose number and drain time stay. Says where they listen.
    ///
    /// # Errors
    /// Of the sockets; the server has stopped.
    pub fn open(
        &self,
        listeners: Vec<Listener>,
        parts: ServerParts,
    ) -> io::Result<Vec<SocketAddr>> {
        self.open_apart(listeners, Vec::new(), parts, Vec::new())
    }

    /// As [`serve`].
    fn open_apart(
        &self,
        listeners: Vec<Listener>,
        http: Vec<Listener>,
        parts: ServerParts,
        methods: Vec<UnaryMethod>,
    ) -> io::Result<Vec<SocketAddr>> {
        let (options, traffic, show) = (
            parts.options,
            parts.metrics.traffic(),
            parts.metrics.page().show,
        );
        let dispatch = Dispatch::new(parts).with_methods(methods);
        let endpoint = |dispatch| Endpoint {
            traffic: traffic.clone(),
            client_cert_auth: options.client_cert_auth,
            connections: options.connections,
            ..Endpoint::new(dispatch)
        };
        if http.is_empty() {
            return self.open_each(listeners, show, &dispatch.part(Served::All), endpoint);
        }
        let mut addresses = self
            .0
            .open(listeners, endpoint(dispatch.part(Served::Calls)))?;
        let unshared = Self(self.0.sharing_with(None));
        addresses.extend(unshared.open_each(http, show, &dispatch.part(Served::Http), endpoint)?);
        Ok(addresses)
    }

    /// Serves each listener, with the page for browsers where that is to be shown.
    fn open_each(
        &self,
        listeners: Vec<Listener>,
        show: ShowPage,
        dispatch: &Dispatch,
        endpoint: impl Fn(Dispatch) -> Endpoint<Dispatch>,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut addresses = Vec::new();
        for listener in listeners {
            let (at, is_protected) = (local_addr(&listener.socket)?, listener.tls.is_some());
            let has_page = show.is_at(at);
            let served = if has_page {
                dispatch.clone()
            } else {
                dispatch.without_page()
            };
            addresses.extend(self.0.open(vec![listener], endpoint(served))?);
            if has_page {
                tracing::info!(url = ui::url(at, is_protected), "open this in a browser");
            }
        }
        Ok(addresses)
    }

    /// Serves the pages of health and metrics on further listeners, and no call. Says where they listen.
    ///
    /// # Errors
    /// Of the sockets; the server has stopped.
    pub fn open_pages(
        &self,
        listeners: Vec<Listener>,
        api: Arc<EtcdApi>,
        metrics: Arc<Metrics>,
    ) -> io::Result<Vec<SocketAddr>> {
        let (traffic, show) = (metrics.traffic(), metrics.page().show);
        let endpoint = |dispatch| Endpoint {
            callers: Callers::Members,
            traffic: traffic.clone(),
            ..Endpoint::new(dispatch)
        };
        self.open_each(listeners, show, &Dispatch::pages(api, metrics), endpoint)
    }
}

/// Serves all listeners until the handle is shut down. If there are `http` listeners, they serve pages and the JSON gateway, and the
/// others serve only gRPC. `browsers` also applies to all that the same threads serve later.
///
/// `methods` are the unary RPCs of other front ends, whose other RPCs are among the services of `parts`. The `other` protocol shares the
/// `listeners`.
///
/// # Errors
/// Of the sockets; a thread cannot be started.
pub fn serve(
    (listeners, http): (Vec<Listener>, Vec<Listener>),
    parts: ServerParts,
    browsers: BrowserRules,
    methods: Vec<UnaryMethod>,
    other: Option<Arc<dyn Protocol>>,
) -> io::Result<ServerHandle> {
    let options = parts.options;
    let server = Server::start(options.rpc_threads, options.drain, browsers)?;
    let doors = Doors(server.endpoints().sharing_with(other));
    Ok(ServerHandle {
        local_addrs: doors.open_apart(listeners, http, parts, methods)?,
        server,
    })
}
