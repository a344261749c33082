//! What all requests share: the datacenters, this member, and its options.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use flotilla_keyspace::consul::{Answer as Done, Op, Operation, Operations};
use flotilla_keyspace::mvcc::CommandResult;
use flotilla_keyspace::{Cluster, Error, LocalKeyspace};
use flotilla_proto::command::command::Op as Command;
use http::{HeaderName, HeaderValue};
use tokio::time::timeout;

use crate::acl_options;
use crate::agent_state::heartbeats::Heartbeats;
use crate::agent_state::local::Local;
use crate::answer::{Answer, Failure};
use crate::archive::Archives;
use crate::catalog_log::Line;
use crate::network::Network;
use crate::permission::{Authority, Caller, IsRoot};
use crate::probe::{Runner, Scripts};
use crate::relay::Relays;
use crate::request::Consistency;
use crate::route::Table;

/// How long a request waits for a leader.
pub(crate) const LEADER_WAIT: Duration = Duration::from_secs(7);

const NEEDS_ROOT: &str = "Permission denied: the cluster has authentication enabled, and Consul has no ACLs: set acl.enabled on the \
    servers, or send the token of a login as root, as `flotilla get -k DATACENTER --user root` does";

const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");
const CONSISTENCY: HeaderName = HeaderName::from_static("x-consul-effective-consistency");

/// This member as Consul's clients see it: a node with an agent.
#[derive(Clone, PartialEq, Eq)]
pub struct Agent {
    /// The node's name.
    pub node: String,
    /// The node's id, a UUID.
    pub id: String,
    /// The address that others reach it at.
    pub address: String,
    /// Further addresses, such as `lan` and `wan`.
    pub tagged_addresses: BTreeMap<String, String>,
    /// What clients can select the node by.
    pub meta: BTreeMap<String, String>,
    /// Where it listens.
    pub ports: Ports,
    /// The version of Consul whose API this is.
    pub version: String,
    /// The token of requests that show none; empty for the anonymous one.
    pub default_token: String,
    /// The bounds of requests.
    pub limits: Limits,
    /// Which health checks may run programs; default none.
    pub scripts: Scripts,
    /// Who may do what; none while everybody may do everything.
    pub acl: Option<acl_options::Options>,
    /// Whether the names of gauges have that of the machine in them, as Consul's have by default; default no.
    pub names_host_in_gauges: bool,
    /// The networks whose clients may write, such as `10.0.0.0/8`; empty for all.
    pub allow_write_http_from: Vec<String>,
}

impl fmt::Debug for Agent {
    /// Without the tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Agent")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

/// Ports of an agent; 0 for one that it does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// For other members.
    pub server: u16,
    /// Of the HTTP API in plain text.
    pub http: u16,
    /// Of the HTTP API with TLS.
    pub https: u16,
    /// Of the DNS.
    pub dns: u16,
}

/// Bounds of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of a value; default 512 KiB.
    pub kv_max_value_size: usize,
    /// Bytes of a transaction as it comes; default 512 KiB, and never less than a value.
    pub txn_max_req_len: usize,
    /// The shortest time that a session may have; default 10 s.
    pub session_ttl_min: Duration,
    /// Queries that may wait at once; default 100,000.
    pub waiting_max: usize,
}

impl Default for Ports {
    fn default() -> Self {
        Self {
            server: 8300,
            http: 8500,
            https: 0,
            dns: 8600,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            kv_max_value_size: 512 << 10,
            txn_max_req_len: 512 << 10,
            session_ttl_min: Duration::from_secs(10),
            waiting_max: 100_000,
        }
    }
}

impl Default for Agent {
    fn default() -> Self {
        Self {
            node: "flotilla".to_owned(),
            id: String::new(),
            address: "127.0.0.1".to_owned(),
            tagged_addresses: BTreeMap::new(),
            meta: BTreeMap::new(),
            ports: Ports::default(),
            version: "1.22.0".to_owned(),
            default_token: String::new(),
            limits: Limits::default(),
            scripts: Scripts::default(),
            acl: None,
            names_host_in_gauges: false,
            allow_write_http_from: Vec::new(),
        }
    }
}

/// A keyspace of Consul's kind under its name.
pub(crate) struct Datacenter {
    pub(crate) name: String,
    pub(crate) keyspace: LocalKeyspace,
    pub(crate) relays: Relays,
    /// What this member has registered there.
    pub(crate) local: Local,
    pub(crate) heartbeats: Heartbeats,
    /// The metadata of this member's node, once a reload has changed it.
    pub(crate) node_meta: RwLock<Option<BTreeMap<String, String>>>,
}

/// What a member knows of its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contact {
    pub(crate) is_leader_known: bool,
    /// Since this member heard it.
    pub(crate) millis: u64,
}

impl Datacenter {
    /// How far an answer without the leader may lag.
    pub(crate) fn contact(&self) -> Contact {
        let millis = self.keyspace.last_contact().as_millis();
        Contact {
            is_leader_known: self.keyspace.status().leader.is_some(),
            millis: u64::try_from(millis).unwrap_or(u64::MAX),
        }
    }

    /// Tells how new an answer is that this member reads now.
    pub(crate) fn vouch(&self, answer: Answer, consistency: Consistency) -> Answer {
        // All others have waited for the leader.
        let contact = (consistency == Consistency::Stale).then(|| self.contact());
        let is_known = contact.is_none_or(|contact| contact.is_leader_known);
        let consistency = match consistency {
            Consistency::Default => "leader",
            Consistency::Consistent => "consistent",
            Consistency::Stale => "stale",
        };
        let behind = match contact.map_or(0, |contact| contact.millis) {
            0 => HeaderValue::from_static("0"),
            millis => millis.into(),
        };
        let is_known = if is_known { "true" } else { "false" };
        answer
            .with(KNOWN_LEADER, HeaderValue::from_static(is_known))
            .with(LAST_CONTACT, behind)
            .with(CONSISTENCY, HeaderValue::from_static(consistency))
    }

    /// Waits until this member may answer.
    ///
    /// # Errors
    /// As [`Self::fresh`], unless any answer will do.
    pub(crate) async fn settle(&self, consistency: Consistency) -> Result<(), Failure> {
        match consistency {
            Consistency::Stale => Ok(()),
            _ => self.fresh().await,
        }
    }

    /// Waits until this member has all that was acknowledged before the call.
    ///
    /// # Errors
    /// 500: nobody leads, or the member stops.
    pub(crate) async fn fresh(&self) -> Result<(), Failure> {
        match timeout(LEADER_WAIT, self.keyspace.fresh()).await {
            Ok(fresh) => Ok(fresh?),
            Err(_) => Err(Failure::no_leader()),
        }
    }

    /// Has all members apply operations together. Gives their rows, or all that was wrong with them; nothing has changed then.
    ///
    /// # Errors
    /// 500: nobody leads, or there is no room. They may take effect all the same.
    pub(crate) fn commit(
        &self,
        operations: impl IntoIterator<Item = Op>,
    ) -> impl Future<Output = Result<Done, Failure>> + Send {
        self.commit_list(list(operations))
    }

    async fn commit_list(&self, list: Operations) -> Result<Done, Failure> {
        // Writes of keys are the most frequent, and need no catalog.
        let rows = list.operations.iter().filter_map(|one| one.op.as_ref());
        let rows = rows.filter(|op| !matches!(op, Op::Key(_)));
        let lines: Vec<_> = rows
            .filter_map(|op| Line::of(&self.keyspace.catalog(), op))
            .collect();
        let mut commit = std::pin::pin!(self.keyspace.commit(Command::Consul(list)));
        let output = loop {
            let finished = self.keyspace.large_writes().start;
            match timeout(LEADER_WAIT, &mut commit).await {
                Err(_) if self.keyspace.large_writes().end > finished => {}
                output => break output,
            }
        };
        match output {
            Ok(Ok(CommandResult::Consul(done))) => {
                if done.is_ok() {
                    for line in &lines {
                        line.log(&self.name);
                    }
                }
                Ok(done)
            }
            Ok(Ok(_)) => {
                Err(Error::Internal("the result is not that of a Consul command".to_owned()).into())
            }
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(Failure::no_leader()),
        }
    }
}

/// Operations as a command has them.
pub(crate) fn list(operations: impl IntoIterator<Item = Op>) -> Operations {
    let operations = operations.into_iter().map(|op| Operation { op: Some(op) });
    Operations {
        operations: operations.collect(),
    }
}

/// Consul's API in front of some keyspaces, as one member serves it.
pub struct Consul {
    pub(crate) agent: Agent,
    pub(crate) datacenters: Vec<Arc<Datacenter>>,
    /// The datacenter that has the services and checks of files, once they were loaded.
    pub(crate) of_files: OnceLock<Arc<Datacenter>>,
    pub(crate) cluster: Arc<dyn Cluster>,
    /// The keyspace whose leader changes the members; that of a datacenter may be another member.
    pub(crate) membership: LocalKeyspace,
    /// Runs the health checks of this member.
    pub(crate) runner: Runner,
    /// An error for names of networks that are none: a server does not start with it.
    pub(crate) networks: Result<Vec<Network>, String>,
    pub(crate) table: Table,
    /// None while everybody may do everything.
    pub(crate) authority: Option<Box<dyn Authority>>,
    /// Decides in its place while the default keyspace has authentication enabled.
    pub(crate) is_root: OnceLock<IsRoot>,
    /// In place of the one that the agent began with.
    pub(crate) default_token: RwLock<Arc<str>>,
    pub(crate) live: crate::live::Live,
    pub(crate) waiting: AtomicUsize,
    pub(crate) archives: Archives,
    /// For the DNS queries of client agents.
    pub(crate) queries: Arc<crate::query::Cache>,
    /// Connections are to end with their next answer.
    pub(crate) is_stopping: AtomicBool,
}

impl fmt::Debug for Consul {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consul").finish_non_exhaustive()
    }
}

impl Consul {
    pub(crate) fn datacenter(&self, name: &str) -> Option<&Arc<Datacenter>> {
        self.datacenters.iter().find(|own| own.name == name)
    }

    /// The datacenter that has the tokens of all.
    pub(crate) fn home(&self) -> &Arc<Datacenter> {
        &self.datacenters[0]
    }

    /// The token of requests that show none.
    pub(crate) fn default_token(&self) -> Arc<str> {
        let token = self.default_token.read();
        Arc::clone(&token.unwrap_or_else(PoisonError::into_inner))
    }

    /// Takes another token for requests that show none.
    pub(crate) fn set_default_token(&self, secret: &str) {
        let token = self.default_token.write();
        *token.unwrap_or_else(PoisonError::into_inner) = secret.into();
    }

    /// What a token may do now in a datacenter.
    ///
    /// # Errors
    /// 403: there is no such token.
    pub(crate) async fn caller(
        &self,
        secret: Arc<str>,
        datacenter: &str,
    ) -> Result<Caller, Failure> {
        let rules = match &self.authority {
            Some(authority) => Some(authority.rules(&secret, datacenter).await?),
            None if !self.membership.auth_enabled() => None,
            None => match self.is_root.get() {
                Some(is_root) if is_root(Arc::clone(&secret)).await => None,
                _ => return Err(Failure::forbidden(NEEDS_ROOT)),
            },
        };
        Ok(Caller { secret, rules })
    }

    /// Another one for each server of a process.
    pub(crate) fn number(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// All connections are to end, and no query waits any longer.
    pub(crate) fn stop(&self) {
        crate::tap::close(self.number());
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}
