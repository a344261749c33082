//! The configuration of a running server, and the settings that a reload changes.
//!
//! A reload takes two steps. This module validates the files and applies tokens, blocked endpoints and node metadata, which needs no
//! leader. `agent::files` then brings the catalog in line.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use multiraft::transport::PeerAccess;
use serde_json::{Value, json};
use tracing::{info, warn};

use crate::answer::Failure;
use crate::configuration::Checked;
use crate::gossip_key::Challenges;
use crate::server::{Agent, Consul, Datacenter};

/// Warnings that `flotilla status` shows. The log has all of them.
const WARNINGS_MAX: usize = 100;

/// Mistakes in the configuration that the operator should correct.
#[derive(Clone, Debug, Default)]
pub struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    /// The current warnings, each with its file and line.
    #[must_use]
    pub fn get(&self) -> Vec<String> {
        lock(&self.0).clone()
    }

    /// Replaces them.
    pub fn set(&self, mut warnings: Vec<String>) {
        if warnings.len() > WARNINGS_MAX {
            let more = warnings.len() - WARNINGS_MAX;
            warnings.truncate(WARNINGS_MAX);
            warnings.push(format!("{more} more; see the log"));
        }
        *lock(&self.0) = warnings;
    }
}

/// The process that a server runs in.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// Its data directory.
    pub data_dir: Option<PathBuf>,
    /// Where it serves DNS.
    pub dns: Vec<SocketAddr>,
    /// Where the server reports on its configuration.
    pub warnings: Warnings,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Live {
    /// What the server was started with.
    start: OnceLock<(Arc<Checked>, Process)>,
    state: Mutex<State>,
    blocked_endpoints: RwLock<Vec<String>>,
    dns_token: RwLock<Arc<str>>,
    pub(crate) challenges: Challenges,
    /// Held while definitions are registered.
    pub(crate) progress: tokio::sync::Mutex<Progress>,
}

#[derive(Default)]
struct State {
    current: Option<Arc<Checked>>,
    /// Why the last reload was refused.
    refusal: Vec<String>,
    /// The definitions that the agent did not register.
    unregistered: Vec<String>,
}

/// How far the definitions of a configuration are registered. Definitions are identified by their position.
#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) of: Option<Arc<Checked>>,
    pub(crate) pending: BTreeSet<usize>,
    pub(crate) registered: BTreeSet<usize>,
    /// The ids of the checks of registered services.
    pub(crate) checks: BTreeSet<String>,
    /// Why the agent refused definitions.
    pub(crate) skipped: Vec<String>,
    pub(crate) is_done: bool,
}

/// No call leaves a value half changed.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn replace<T>(shared: &RwLock<T>, value: T) {
    *shared.write().unwrap_or_else(PoisonError::into_inner) = value;
}

impl Live {
    pub(crate) fn current(&self) -> Option<Arc<Checked>> {
        lock(&self.state).current.clone()
    }

    pub(crate) fn process(&self) -> Option<&Process> {
        self.start.get().map(|(_, process)| process)
    }

    pub(crate) fn set_dns_token(&self, secret: &str) {
        replace(&self.dns_token, secret.into());
    }

    /// Refuses a request whose path starts with an entry of `http_config.block_endpoints`.
    ///
    /// # Errors
    /// 403, with Consul's text.
    pub(crate) fn check_endpoint(&self, path: &str) -> Result<(), Failure> {
        let blocked = self.blocked_endpoints.read();
        let blocked = blocked.unwrap_or_else(PoisonError::into_inner);
        if blocked.is_empty() {
            return Ok(());
        }
        // Escapes must not get a request past the list.
        let decoded = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        let is_blocked = |start: &String| path.starts_with(start) || decoded.starts_with(start);
        match blocked.iter().any(is_blocked) {
            true => Err(Failure::forbidden(
                "Endpoint is blocked by agent configuration",
            )),
            false => Ok(()),
        }
    }

    /// The restrictions on client agents, which no reload changes.
    pub(crate) fn peer_access(&self) -> Option<&PeerAccess> {
        self.start.get().map(|(files, _)| &files.peer_access)
    }

    /// Reports the definitions that are not registered.
    pub(crate) fn report(&self, unregistered: Vec<String>) {
        let mut state = lock(&self.state);
        state.unregistered = unregistered;
        self.publish(&state);
    }

    /// Adds the fields that describe the configuration to `DebugConfig` of `/v1/agent/self`.
    pub(crate) fn debug_config(&self, agent: &Agent, mut fields: Value) -> Value {
        let start = self.start.get();
        let files = start.map(|(files, _)| &files.configuration);
        let domain = files.and_then(|files| files.domain.as_deref());
        let bind = files.and_then(|files| files.bind_address.as_ref());
        let dns = start.map_or(&[][..], |(_, process)| &process.dns);
        let urls = |scheme: &'static str| dns.iter().map(move |one| format!("{scheme}://{one}"));
        let more = [
            ("ACLsEnabled", json!(agent.acl.is_some())),
            ("BindAddr", json!(bind.unwrap_or(&agent.address))),
            ("ConnectEnabled", json!(false)),
            ("DNSAddrs", urls("tcp").chain(urls("udp")).collect()),
            ("DNSDomain", json!(domain.unwrap_or("consul."))),
            ("EnableDebug", json!(false)),
            ("GRPCPort", json!(-1)),
            ("GRPCTLSPort", json!(-1)),
        ];
        for (name, value) in more {
            fields[name] = value;
        }
        fields
    }

    /// Sets the configuration of a client agent at its start.
    pub(crate) fn start_client(&self, files: &Arc<Checked>, process: Process) {
        self.start.get_or_init(|| (Arc::clone(files), process));
        self.block(files);
    }

    /// Applies `http_config.block_endpoints`.
    pub(crate) fn block(&self, files: &Checked) {
        replace(&self.blocked_endpoints, files.blocked_endpoints.clone());
    }

    fn publish(&self, state: &State) {
        if let Some(process) = self.process() {
            let problems = state.current.iter().flat_map(|current| current.problems());
            let own = state.refusal.iter().chain(&state.unregistered).cloned();
            process.warnings.set(own.chain(problems).collect());
        }
    }
}

impl Consul {
    /// Sets the configuration that the server starts with. Its definitions belong to `datacenter`.
    pub fn configure(&self, datacenter: &str, files: Checked, process: Process) {
        if let Some(datacenter) = self.datacenter(datacenter) {
            self.of_files.get_or_init(|| Arc::clone(datacenter));
        }
        let (files, _) = self.live.start.get_or_init(|| (Arc::new(files), process));
        self.adopt(&mut lock(&self.live.state), Arc::clone(files));
    }

    /// Reads the files again, and applies the settings that need no leader.
    ///
    /// # Errors
    /// One line for each reason to refuse the files. Nothing has changed then.
    pub fn read_files(&self) -> Result<(), String> {
        // Of two concurrent reloads, the one that reads last must win.
        let mut state = lock(&self.live.state);
        let next = match self.live.start.get() {
            Some((start, _)) => start.read_again(),
            None => Ok(Checked::default()),
        };
        state.refusal.clear();
        let next = next.inspect_err(|reasons| {
            for reason in reasons.lines() {
                let refused = "the reload was refused and changed nothing";
                warn!("Consul's configuration: {refused}: {reason}");
                // Anyone can read the warnings, and a syntax error may quote a token.
                let place = reason.split(": ").next().unwrap_or_default();
                state
                    .refusal
                    .push(format!("{place}: {refused}; see the log"));
            }
            self.live.publish(&state);
        })?;
        next.log();
        self.adopt(&mut state, Arc::new(next));
        info!("reloaded Consul's configuration");
        Ok(())
    }

    fn adopt(&self, state: &mut State, next: Arc<Checked>) {
        self.live.block(&next);
        let new = &next.configuration;
        let secret = |token: &Option<String>| token.clone().unwrap_or_default();
        match &state.current {
            // The agent was created with the other settings.
            None => self.live.set_dns_token(&secret(&new.acl.dns)),
            // A token that was set through the API stays until the files change that token.
            Some(current) => {
                let old = &current.configuration;
                if old.acl.default != new.acl.default {
                    self.set_default_token(&secret(&new.acl.default));
                }
                if old.acl.dns != new.acl.dns {
                    self.live.set_dns_token(&secret(&new.acl.dns));
                }
                if old.acl.agent_recovery != new.acl.agent_recovery
                    && let Some(authority) = &self.authority
                {
                    authority.set_agent_recovery(&secret(&new.acl.agent_recovery));
                }
                if old.node_meta != new.node_meta {
                    let mut agent = self.home().current(&self.agent).into_owned();
                    agent.meta.retain(|key, _| !old.node_meta.contains_key(key));
                    agent.meta.extend(new.node_meta.clone());
                    for datacenter in &self.datacenters {
                        replace(&datacenter.node_meta, Some(agent.meta.clone()));
                    }
                }
            }
        }
        state.current = Some(next);
        state.unregistered.clear();
        self.live.publish(state);
    }

    /// The token of DNS queries: their own, or else the default token.
    pub(crate) fn dns_token(&self) -> Arc<str> {
        let own = self.live.dns_token.read();
        let own = Arc::clone(&own.unwrap_or_else(PoisonError::into_inner));
        match own.is_empty() {
            true => self.default_token(),
            false => own,
        }
    }
}

impl Datacenter {
    /// The agent with the node metadata of the last reload.
    pub(crate) fn current<'a>(&self, agent: &'a Agent) -> Cow<'a, Agent> {
        let meta = self.node_meta.read();
        match meta.unwrap_or_else(PoisonError::into_inner).clone() {
            Some(meta) => Cow::Owned(Agent {
                meta,
                ..agent.clone()
            }),
            None => Cow::Borrowed(agent),
        }
    }
}
