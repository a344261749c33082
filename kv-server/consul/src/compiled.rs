//! Non-generic entry points for a server whose keyspaces are local.
//!
//! The compiler instantiates generic code in the crate that names its types. These functions name them here, so the handlers are compiled
//! once, with this crate's optimisation level, and not in each crate that starts a server.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use flotilla_keyspace::{Cluster, LocalKeyspace, Replica};

use crate::configuration::Configuration;
use crate::dns::{Options, Resolver};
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
