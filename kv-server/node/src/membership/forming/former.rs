//! Keeps a member that has lost its disk from founding an empty cluster: before a server founds one alone, it listens for former peers.
//!
//! Members dial each other for as long as they run, so any call that expects a member at this address is proof. Peers that are down or
//! cut off cannot tell; `net::superseded` stops the server when they return.

use std::net::TcpListener;
use std::time::Duration;

use multiraft::sockets::local_addr;
use multiraft::tls::Listener;
use multiraft::transport::PeerAccess;
use multiraft::transport::expected::{is_local, is_marked};
use multiraft::transport::joining::{Candidate, Responder};
use tracing::info;

use crate::startup::config::NodeConfig;
use flotilla_local::error::NodeError;
use flotilla_local::membership::initial::InitialState;
use flotilla_local::support::clock::now;

/// A member redials within a second, or within three if its packets were dropped.
const WINDOW: Duration = Duration::from_millis(3_500);
const POLL: Duration = Duration::from_millis(20);

/// Whether a new directory with this configuration would found a cluster alone, at addresses that a member may be dialling.
#[must_use]
pub fn may_exist(config: &NodeConfig, sockets: &[TcpListener]) -> bool {
    let addresses = sockets.iter().flat_map(local_addr);
    // A Unix socket has no port.
    let addresses = addresses.filter(|address| address.port() != 0);
    let listened = addresses.map(|address| format!("http://{address}"));
    let mut urls = listened.chain(config.peer_urls.iter().cloned());
    config.initial_state == InitialState::New
        && config.initial.len() == 1
        && urls.any(|url| !is_local(&url) || is_marked(&url))
}

/// Listens for a few seconds, or until `should_stop` returns true.
///
/// # Errors
/// [`NodeError::Initial`] if a member expects a peer here.
pub fn listen(
    config: &NodeConfig,
    access: &PeerAccess,
    listeners: Vec<Listener>,
    should_stop: &mut dyn FnMut() -> bool,
) -> Result<(), NodeError> {
    let dir = &config.data_dir;
    info!("listening for former peers before founding a cluster");
    let responder = Responder::start(listeners, access, Candidate::default())
        .map_err(|error| NodeError::io("cannot serve the peer port for", dir, error))?;
    let until = now() + WINDOW;
    while now() < until && responder.expected().is_none() && !should_stop() {
        std::thread::park_timeout(POLL);
    }
    responder.expected().map_or(Ok(()), |(cluster, member)| {
        Err(NodeError::Initial(format!(
            "the running cluster {cluster:x} expects its member {member:x} at this peer URL, but {} has none of its data; correct the \
             data directory, or if the data is lost, run `flotilla member replace {member:x}` at another member, and start this one \
             with --join; to found a separate cluster, use another peer URL",
            dir.display(),
            member = member.0
        )))
    })
}
