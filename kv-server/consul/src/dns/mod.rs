//! The catalog as names of the DNS: nodes, services, prepared queries and addresses below a domain, by default `consul.`
//!
//! An answer is computed from the question, the `Catalogs` and the [`Options`] alone: nothing is cached, looked up elsewhere or passed
//! on, and names outside of the domain are refused. [`Server`] brings questions over UDP and TCP.
//!
//! | module | its part |
//! |---|---|
//! | `question` | which thing a name asks for |
//! | `records` | the records that a thing has |
//! | `resolver` | finds things in the catalogs |
//! | `message` | a message for a message: sizes, errors, extensions |
//! | `remote` | queries that a client agent forwards to a member |
//! | `server` | sockets |
//! | `udp` | the source address of UDP responses |

mod message;
mod question;
mod records;
pub(crate) mod remote;
mod resolver;
mod server;
mod settings;
#[cfg(test)]
mod tests;
mod udp;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flotilla_keyspace::consul::Catalog;
use hickory_proto::rr::Name;

use crate::catalogs::Catalogs;
use crate::permission::Caller;
use crate::server::Consul;

pub(crate) use message::{Way, encode, size_max};
pub use resolver::Resolver;
pub use server::{Server, Sockets};

impl Catalogs for Arc<Consul> {
    fn is_corrupt(&self) -> bool {
        let mut datacenters = self.datacenters.iter();
        datacenters.any(|datacenter| datacenter.keyspace.check_sound().is_err())
    }

    fn catalog(&self, datacenter: &str) -> Option<Arc<Catalog>> {
        let datacenter = self.datacenter(datacenter)?;
        Some(datacenter.keyspace.catalog())
    }

    fn datacenters(&self) -> Vec<String> {
        let names = self.datacenters.iter().map(|own| own.name.clone());
        names.collect()
    }

    fn caller(&self, secret: &str, datacenter: &str) -> Option<Caller> {
        let secret = match secret {
            "" => self.dns_token(),
            secret => secret.into(),
        };
        known_caller(self, secret, datacenter)
    }
}

/// The rules of a token that this member knows. DNS queries do not wait for the leader, which an unknown token would need.
fn known_caller(server: &Consul, secret: Arc<str>, datacenter: &str) -> Option<Caller> {
    let looked_up = pin!(server.caller(secret, datacenter));
    match looked_up.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(caller) => caller.ok(),
        Poll::Pending => None,
    }
}

#[cfg(test)]
impl Catalogs for BTreeMap<String, Arc<Catalog>> {
    fn catalog(&self, datacenter: &str) -> Option<Arc<Catalog>> {
        self.get(datacenter).cloned()
    }

    fn datacenters(&self) -> Vec<String> {
        self.keys().cloned().collect()
    }

    fn caller(&self, _: &str, _: &str) -> Option<Caller> {
        Some(Caller::default())
    }
}

/// How names are answered. The settings are those of `dns_config` in Consul's configuration.
#[derive(Clone, Debug)]
pub struct Options {
    /// The domain above all names.
    pub domain: Name,
    /// The datacenter of names that have none.
    pub datacenter: String,
    /// The name of this member's node, for prepared queries that prefer what is near.
    pub node: String,
    /// How long clients may remember the records of nodes; default not at all.
    pub node_ttl: Duration,
    /// The same for services, by name. A name may end in `*`, which stands for any rest; the longest one that fits counts.
    pub service_ttl: BTreeMap<String, Duration>,
    /// Leave out instances with a warning too; default false.
    pub only_passing: bool,
    /// Answers in a datagram at most for clients that name no size; default 3.
    pub udp_answer_limit: usize,
    /// The numbers of the domain's SOA record.
    pub soa: Soa,
}

/// Numbers of a SOA record, in seconds.
#[derive(Clone, Copy, Debug)]
pub struct Soa {
    /// Default 3,600.
    pub refresh: u32,
    /// Default 600.
    pub retry: u32,
    /// Default 86,400.
    pub expire: u32,
    /// How long clients may remember that a name does not exist; default 0.
    pub min_ttl: u32,
}

impl Default for Soa {
    fn default() -> Self {
        Self {
            refresh: 3_600,
            retry: 600,
            expire: 86_400,
            min_ttl: 0,
        }
    }
}

impl Options {
    /// The defaults, for a member of this datacenter and of this name.
    ///
    /// # Panics
    /// Never: `consul.` is a name.
    #[must_use]
    pub fn new(datacenter: &str, node: &str) -> Self {
        Self {
            domain: Name::from_ascii("consul.").expect("a short name in ASCII"),
            datacenter: datacenter.to_owned(),
            node: node.to_owned(),
            node_ttl: Duration::ZERO,
            service_ttl: BTreeMap::new(),
            only_passing: false,
            udp_answer_limit: 3,
            soa: Soa::default(),
        }
    }

    fn ttl_of(&self, service: &str) -> u32 {
        let pattern = |(name, ttl): (&String, &Duration)| {
            let fits = name
                .strip_suffix('*')
                .is_some_and(|start| service.starts_with(start));
            fits.then_some((name.len(), *ttl))
        };
        let exact = self.service_ttl.get(service).copied();
        let ttl = exact.or_else(|| {
            let fitting = self.service_ttl.iter().filter_map(pattern).max();
            fitting.map(|(_, ttl)| ttl)
        });
        seconds(ttl.unwrap_or_default())
    }
}

fn seconds(ttl: Duration) -> u32 {
    u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX)
}
