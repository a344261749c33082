//! The client agent's own tokens, and its permission checks. The servers decide on every permission.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use http::{Method, StatusCode};
use tokio::time::timeout;

use super::Client;
use super::journal::digest;
use super::registry::Entry;
use crate::answer::Failure;
use crate::configuration::Acl;
use crate::live::lock;
use crate::protocol;

/// The name of the record of tokens that were set through the API.
pub(super) const TOKENS: &str = "tokens";
/// Decisions that the agent remembers. Beyond that it forgets all of them.
const DECIDED_MAX: usize = 10_000;
/// How long a permission that was granted before waits for the server. A TTL check may expire meanwhile.
const RECHECK_WAIT: Duration = Duration::from_secs(1);

const AGENT: &str = "agent";
const DEFAULT: &str = "default";
const DNS: &str = "dns";
const RECOVERY: &str = "agent_recovery";
const REGISTRATION: &str = "config_file_service_registration";

/// Secrets by name.
pub(super) type Secrets = BTreeMap<String, String>;

/// The name of a token of `/v1/agent/token/NAME`.
pub(super) fn token_name(given: &str) -> Option<&'static str> {
    Some(match given {
        "agent" | "acl_agent_token" => AGENT,
        "default" | "acl_token" => DEFAULT,
        "dns" => DNS,
        "agent_recovery" | "agent_master" | "acl_agent_master_token" => RECOVERY,
        "config_file_service_registration" => REGISTRATION,
        "replication" | "acl_replication_token" => "replication",
        _ => return None,
    })
}

#[derive(Default)]
pub(super) struct Tokens {
    of_files: Mutex<Secrets>,
    /// These win over the files.
    pub(super) of_api: Mutex<Secrets>,
    /// The servers' last decision on each permission, by its digest. It counts only while no server responds.
    decided: Mutex<BTreeMap<String, bool>>,
}

impl Tokens {
    /// Takes the tokens of the files. One that the files have changed replaces the one that was set through the API.
    pub(super) fn configure(&self, acl: &Acl) {
        let mut of_files = lock(&self.of_files);
        for (name, secret) in [
            (AGENT, &acl.agent),
            (DEFAULT, &acl.default),
            (DNS, &acl.dns),
            (RECOVERY, &acl.agent_recovery),
            (REGISTRATION, &acl.registration),
        ] {
            let secret = secret.clone().unwrap_or_default();
            if of_files
                .insert(name.to_owned(), secret.clone())
                .is_some_and(|former| former != secret)
            {
                lock(&self.of_api).remove(name);
            }
        }
    }

    fn get(&self, name: &str) -> String {
        let set = lock(&self.of_api).get(name).cloned();
        set.or_else(|| lock(&self.of_files).get(name).cloned())
            .unwrap_or_default()
    }

    /// A caller's token, or else the default token.
    pub(super) fn or_default(&self, token: &str) -> String {
        match token {
            "" => self.get(DEFAULT),
            token => token.to_owned(),
        }
    }

    pub(super) fn agent(&self) -> String {
        self.or_default(&self.get(AGENT))
    }

    pub(super) fn dns(&self) -> String {
        self.or_default(&self.get(DNS))
    }

    /// The token that registers an entry again.
    pub(super) fn of_entry(&self, entry: &Entry) -> String {
        match entry.is_of_file && entry.token.is_empty() {
            true => self.or_default(&self.get(REGISTRATION)),
            false => self.or_default(&entry.token),
        }
    }
}

impl Client {
    /// Whether the servers check tokens. Until they have told, the files decide.
    pub(super) fn has_acls(&self) -> bool {
        let policy = &lock(&self.servers.learned).default_policy;
        policy
            .as_ref()
            .map_or(self.agent.acl.is_some(), |policy| !policy.is_empty())
    }

    /// Refuses a caller who may not read or write this agent.
    pub(super) async fn permit_agent(&self, token: &str, access: &str) -> Result<(), Failure> {
        let recovery = self.tokens.get(RECOVERY);
        // Comparing digests tells nothing about the secret by its timing.
        if !recovery.is_empty()
            && digest(recovery.as_bytes()) == digest(self.tokens.or_default(token).as_bytes())
        {
            return Ok(());
        }
        self.permit(token, ["agent", &self.agent.node, access], false)
            .await
    }

    /// Refuses a caller who may not write the service of an entry, or the node.
    pub(super) async fn permit_entry(&self, token: &str, entry: &Entry) -> Result<(), Failure> {
        let permission = match &entry.service {
            Some(service) => ["service", &service.name, "write"],
            None => ["node", &self.agent.node, "write"],
        };
        let has_registered =
            !entry.is_of_file && digest(entry.token.as_bytes()) == digest(token.as_bytes());
        self.permit(token, permission, has_registered).await
    }

    /// Asks a server. If none responds, a permission holds if it was granted before.
    pub(super) async fn permit(
        &self,
        token: &str,
        [resource, name, access]: [&str; 3],
        was_granted: bool,
    ) -> Result<(), Failure> {
        if !self.has_acls() {
            return Ok(());
        }
        let token = self.tokens.or_default(token);
        let query = protocol::query(&[("resource", resource), ("name", name), ("access", access)]);
        let key = digest(format!("{query} {token}").as_bytes());
        let was_granted = lock(&self.tokens.decided)
            .get(&key)
            .copied()
            .unwrap_or(was_granted);
        let target = format!("{}?{query}", protocol::PERMIT);
        let asked = self.call(Method::GET, &target, &token, "");
        let answer = match was_granted {
            true => timeout(RECHECK_WAIT, asked)
                .await
                .unwrap_or_else(|_| Err(Failure::no_leader())),
            false => asked.await,
        };
        match answer {
            Err(failure) if failure.status != StatusCode::FORBIDDEN => {
                was_granted.then_some(()).ok_or(failure)
            }
            answer => {
                let mut decided = lock(&self.tokens.decided);
                if decided.len() >= DECIDED_MAX {
                    decided.clear();
                }
                decided.insert(key, answer.is_ok());
                answer.map(drop)
            }
        }
    }
}
