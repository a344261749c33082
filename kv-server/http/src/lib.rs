//! Connections of clients: sockets, RPC threads, HTTP/1 and HTTP/2. What is served on them is a [`Service`] of a front end.
//!
//! ```
//! use std::net::TcpListener;
//! use std::time::Duration;
//!
//! use flotilla_http::{BrowserRules, Content, Endpoint, Received, Server, Service};
//! use http::{Request, Response};
//!
//! struct Hello;
//!
//! impl Service for Hello {
//!     type Body = Received; // for answers that are streams; this service has none
//!
//!     async fn call(&self, request: Request<Received>) -> Response<Content<Received>> {
//!         let text = format!("hello, {}\n", request.uri().path());
//!         Response::new(Content::Whole(text.into(), None))
//!     }
//! }
//!
//! let server = Server::start(2, Duration::from_secs(2), BrowserRules::default())?;
//! let listener = TcpListener::bind("127.0.0.1:0")?;
//! let addresses = server.endpoints().open(vec![listener.into()], Endpoint::new(Hello))?;
//! println!("http://{}", addresses[0]);
//! server.shutdown();
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! All front ends of a process share its threads. Each thread is a runtime of its own, and a connection stays on the thread that got
//! it: no work moves between threads. A request that a browser may not make does not reach a service.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

mod authority;
mod browsers;
mod client;
pub mod duration;
mod frames;
mod gathered;
mod http1;
mod http2;
mod pings;
mod protocol;
mod service;
#[cfg(test)]
mod tests;
mod threads;
mod traffic;

pub use browsers::BrowserRules;
pub use gathered::Gathered;
pub use http2::ConnectionOptions;
pub use protocol::{Incoming, Negotiated, Protocol};
pub use service::{
    BoxError, ClientAddress, ConnectionInfo, Content, Received, Refusal, Service, Transport,
};
pub use threads::{Endpoint, Endpoints, Server};
pub use traffic::Counted;
pub use traffic::Traffic;
