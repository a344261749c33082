//! Non-generic entry points for a server whose keyspaces are local.
//!
//! The compiler instantiates generic code in the crate that names its types. These functions name them here, so the handlers are compiled
//! once, with this crate's optimisation level, and not in each crate that starts a server.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use flotilla_http::{BrowserRules, Endpoint, Server};
use flotilla_keyspace::{Cluster, LocalKeyspace, Replica};
use multiraft::tls::Listener;

use crate::client::Stateless;
use crate::configuration::{Checked, Configuration};
use crate::dns::{Options, Resolver};
pub use crate::live::{Process, Warnings};
pub use crate::permission::IsRoot;
use crate::permission::{Access, Resource};
use crate::server::{Agent, Consul};

/// A local keyspace over any replica.
pub type Local = LocalKeyspace<Arc<dyn Replica>>;

/// [`Consul::new`] followed by [`Consul::start`].
///
/// # Errors
/// Those of [`Consul::start`].
pub fn start(
    agent: Agent,
    datacenters: Vec<(String, Local)>,
    cluster: Arc<dyn Cluster>,
    membership: Local,
) -> io::Result<Arc<Consul<Local>>> {
    let consul = Consul::new(agent, datacenters, cluster, membership);
    consul.start()?;
    Ok(consul)
}

/// Responds on `listeners` that there is no cluster yet, until the result is dropped.
///
/// # Errors
/// Of the sockets, and of starting threads.
pub fn serve_unformed(listeners: Vec<Listener>, browsers: BrowserRules) -> io::Result<Server> {
    let server = Server::start(1, Duration::from_secs(1), browsers)?;
    server
        .endpoints()
        .open(listeners, Endpoint::new(Stateless::Unformed))?;
    Ok(server)
}

/// [`Consul::load`].
pub fn load<'a>(
    consul: &'a Consul<Local>,
    datacenter: &'a str,
    files: &'a Configuration,
) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>> {
    Box::pin(consul.load(datacenter, files))
}

/// [`Resolver::new`].
#[must_use]
pub fn resolver(options: Options, consul: Arc<Consul<Local>>) -> Resolver {
    Resolver::new(options, consul)
}

/// Sets the configuration that a server starts with, before it serves. The definitions belong to `datacenter`.
pub fn configure(consul: &Consul<Local>, datacenter: &str, files: Checked, process: Process) {
    consul.configure(datacenter, files, process);
}

/// Replaces the definitions of a running server.
pub fn define(consul: &Consul<Local>, files: &Configuration) {
    consul.define(files);
}

/// Reads the files again. The log and the [`Warnings`] name the reasons if they are refused.
pub fn reload(consul: &Consul<Local>) {
    let _reported = consul.read_files();
}

/// Registers this member's node, and the definitions that are still pending. Cheap if there are none.
///
/// The future fails if it has to be called again, for example because there is no leader.
pub fn register(
    consul: &Consul<Local>,
) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
    Box::pin(crate::agent::load(consul))
}

/// Admits root while the cluster has authentication enabled and Consul has no ACLs. Only the first call has an effect.
pub fn accept_root(consul: &Consul<Local>, is_root: IsRoot) {
    consul.is_root.get_or_init(|| is_root);
}

/// Looks up whether a secret is a token that may read the secrets of all tokens. Without a leader an unknown one is none.
#[must_use]
pub fn is_management_token(
    consul: Arc<Consul<Local>>,
    secret: String,
) -> Pin<Box<dyn Future<Output = bool> + Send>> {
    Box::pin(async move {
        let caller = consul.caller(secret.into(), &consul.home().name).await;
        caller.is_ok_and(|caller| caller.may(Resource::Acl, "", Access::Write))
    })
}
