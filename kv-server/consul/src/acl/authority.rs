//! Decides what a secret may do, on this member's applied state.
//!
//! The rules of a token are put together once, and kept until something changes that decides about any token. A secret that is unknown
//! is looked up again after a read barrier: this member may lag behind the one that made the token. Without a leader, a member goes on
//! by what it knew.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use flotilla_keyspace::LocalKeyspace;
use flotilla_keyspace::consul::{Catalog, Kind, Op};
use flotilla_proto::command::command::Op as Command;
use tokio::time::timeout;

use super::ages::Ages;
use super::record::{Grants, Policy, Role, Token};
use super::store::{self, Store};
use super::{Options, templates, time};
use crate::answer::Failure;
use crate::permission::{self, Access, Authority, Looking, Resource};
use crate::rules::{Defaults, Rules};
use crate::server::LEADER_WAIT;

/// Tokens whose rules are kept. Past it, all are forgotten and put together again.
const KEPT_MAX: usize = 10_000;

/// The accessor of the token that an agent takes when nothing else is left. It is in the configuration alone.
const RECOVERY: &str = "agent-recovery";

/// The tokens of a cluster.
pub(crate) struct Tokens {
    /// The keyspace that they are in.
    home: LocalKeyspace,
    home_name: String,
    /// This member's node.
    node: String,
    options: Options,
    /// In place of the one in the options.
    agent_recovery: RwLock<String>,
    kept: RwLock<Kept>,
    ages: Mutex<Ages>,
}

/// Rules by datacenter and secret, as of one version of everything.
#[derive(Default)]
struct Kept {
    version: [u64; 4],
    permissions: HashMap<(String, String), Arc<Permissions>>,
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

/// What one token may do.
struct Permissions {
    accessor: String,
    rules: Rules,
    defaults: Defaults,
    token: Token,
}

impl permission::Rules for Permissions {
    fn may(&self, resource: Resource, name: &str, access: Access) -> bool {
        self.rules.may(resource, name, access, self.defaults)
    }

    fn refusal(&self, resource: Resource, name: &str, access: Access) -> String {
        let access = match access {
            Access::Read => "read",
            Access::List => "list",
            Access::Write => "write",
        };
        let (kind, has_name) = match resource {
            Resource::Key | Resource::KeyPrefix => ("key", true),
            Resource::Node => ("node", true),
            Resource::Service => ("service", true),
            Resource::Session => ("session", true),
            Resource::Agent => ("agent", true),
            Resource::Query => ("query", true),
            Resource::Event => ("event", true),
            Resource::Operator => ("operator", false),
            Resource::Acl => ("acl", false),
            Resource::Keyring => ("keyring", false),
        };
        let of = if has_name {
            format!(" on {name:?}")
        } else {
            String::new()
        };
        if self.accessor == store::ANONYMOUS {
            return format!(
                "Permission denied: anonymous token lacks permission '{kind}:{access}'{of}. \
                The anonymous token is used implicitly when a request does not specify a token."
            );
        }
        format!(
            "Permission denied: token with AccessorID '{}' lacks permission '{kind}:{access}'{of}",
            self.accessor
        )
    }
}

impl Tokens {
    /// Knows the tokens in a keyspace.
    pub(crate) fn new(home: LocalKeyspace, home_name: &str, node: &str, options: Options) -> Self {
        Self {
            home,
            home_name: home_name.to_owned(),
            node: node.to_owned(),
            agent_recovery: RwLock::new(options.agent_recovery.clone()),
            options,
            kept: RwLock::default(),
            ages: Mutex::default(),
        }
    }

    /// What a secret may do in a datacenter, as this member knows it. None for an unknown one.
    fn find(&self, secret: &str, datacenter: &str) -> Result<Option<Arc<Permissions>>, Failure> {
        let catalog = self.home.catalog();
        let version = Store(&catalog).version();
        let key = (datacenter.to_owned(), secret.to_owned());
        let is_valid = |permissions: &&Arc<Permissions>| !permissions.token.is_over(time::now());
        {
            let kept = self.kept.read().unwrap_or_else(PoisonError::into_inner);
            if kept.version == version
                && let Some(permissions) = kept.permissions.get(&key).filter(is_valid)
            {
                return Ok(Some(Arc::clone(permissions)));
            }
        }
        let Some(permissions) = self.put_together(&catalog, secret, datacenter)? else {
            return Ok(None);
        };
        let permissions = Arc::new(permissions);
        let mut kept = self.kept.write().unwrap_or_else(PoisonError::into_inner);
        if kept.version != version || kept.permissions.len() >= KEPT_MAX {
            kept.permissions = HashMap::new();
            kept.version = version;
        }
        kept.permissions.insert(key, Arc::clone(&permissions));
        Ok(Some(permissions))
    }

    fn put_together(
        &self,
        catalog: &Catalog,
        secret: &str,
        datacenter: &str,
    ) -> Result<Option<Permissions>, Failure> {
        let store = Store(catalog);
        let defaults = Defaults {
            allow: self.options.allows_by_default,
            list_needs_rule: self.options.enable_key_list_policy,
        };
        let recovery = self.agent_recovery.read();
        let is_recovery =
            !secret.is_empty() && *recovery.unwrap_or_else(PoisonError::into_inner) == secret;
        let mut rules = Rules::default();
        if is_recovery {
            let node = &self.node;
            rules = parse(&format!(
                "agent {node:?} {{ policy = \"write\" }}\nnode_prefix \"\" {{ policy = \"read\" }}"
            ))?;
        }
        // A secret that is also a stored token keeps the permissions of that token.
        let token = store.by_secret(secret)?;
        let is_valid = |token: &Token| {
            let own = match token.datacenter.as_str() {
                "" => &self.home_name,
                own => own,
            };
            !token.is_over(time::now()) && (!token.local || own == datacenter)
        };
        let Some(token) = token.filter(|token| is_valid(&token.record)) else {
            // The caller creates the initial management token.
            let is_known = is_recovery && secret != self.options.initial_management;
            return Ok(is_known.then(|| Permissions {
                accessor: RECOVERY.to_owned(),
                rules,
                defaults,
                token: Token::default(),
            }));
        };
        join(&mut rules, store, &token.record.grants, datacenter)?;
        for link in &token.record.roles {
            if let Some(role) = store.named::<Role>(&link.id)? {
                join(&mut rules, store, &role.record.grants, datacenter)?;
            }
        }
        Ok(Some(Permissions {
            accessor: token.id,
            rules,
            defaults,
            token: token.record,
        }))
    }

    async fn fresh(&self) -> Result<(), Failure> {
        match timeout(LEADER_WAIT, self.home.fresh()).await {
            Ok(fresh) => Ok(fresh?),
            Err(_) => Err(Failure::no_leader()),
        }
    }

    /// Whether there was ever a token for management.
    fn is_bootstrapped(&self) -> bool {
        let catalog = self.home.catalog();
        let marker = catalog.document(Kind::Setting, store::BOOTSTRAP.as_bytes());
        marker.is_some() || !self.options.initial_management.is_empty()
    }

    /// Makes the token that the configuration names. Two members may do so at once: then the second finds it there.
    async fn establish(&self) -> Result<(), Failure> {
        let token =
            super::management_token(&self.options.initial_management, "Initial Management Token")?;
        let catalog = self.home.catalog();
        let operations = super::first_token(&catalog, &token);
        let operations = super::operations(operations);
        match timeout(LEADER_WAIT, self.home.commit(Command::Consul(operations))).await {
            Ok(done) => done.map(drop).map_err(Failure::from),
            Err(_) => Err(Failure::no_leader()),
        }
    }

    async fn look_up(
        &self,
        secret: &str,
        datacenter: &str,
    ) -> Result<Arc<dyn permission::Rules>, Failure> {
        if let Some(permissions) = self.find(secret, datacenter)? {
            return Ok(permissions);
        }
        // "Unknown" would be final for a client, so it is only said by a member that has everything.
        self.fresh().await?;
        if let Some(permissions) = self.find(secret, datacenter)? {
            return Ok(permissions);
        }
        if !secret.is_empty() && self.options.initial_management == secret {
            self.establish().await?;
            self.fresh().await?;
            if let Some(permissions) = self.find(secret, datacenter)? {
                return Ok(permissions);
            }
        }
        Err(Failure::forbidden(if self.is_bootstrapped() {
            "ACL not found"
        } else {
            "ACL system must be bootstrapped before making any requests that require authorization: ACL not found"
        }))
    }
}

impl Authority for Tokens {
    fn rules<'a>(&'a self, secret: &'a str, datacenter: &'a str) -> Looking<'a> {
        Box::pin(self.look_up(secret, datacenter))
    }

    fn options(&self) -> &Options {
        &self.options
    }

    fn removals(&self) -> Result<Vec<Op>, Failure> {
        let mut ages = self.ages.lock().unwrap_or_else(PoisonError::into_inner);
        Store(&self.home.catalog()).over(&mut ages)
    }

    fn set_agent_recovery(&self, secret: &str) {
        let recovery = self.agent_recovery.write();
        secret.clone_into(&mut recovery.unwrap_or_else(PoisonError::into_inner));
        // The old one is forgotten, too.
        let mut kept = self.kept.write().unwrap_or_else(PoisonError::into_inner);
        *kept = Kept::default();
    }
}

fn parse(rules: &str) -> Result<Rules, Failure> {
    Rules::parse(rules).map_err(|error| Failure::internal(error.to_string()))
}

/// Adds the rules of grants that hold in a datacenter.
fn join(
    rules: &mut Rules,
    store: Store<'_>,
    grants: &Grants,
    datacenter: &str,
) -> Result<(), Failure> {
    let holds = |datacenters: &[String]| {
        datacenters.is_empty() || datacenters.iter().any(|own| own == datacenter)
    };
    for link in &grants.policies {
        let policy = store.named::<Policy>(&link.id)?;
        let policy = policy.map(|policy| policy.record);
        if let Some(policy) = policy.filter(|policy| holds(&policy.datacenters)) {
            rules.join(&parse(policy.rules.as_deref().unwrap_or_default())?);
        }
    }
    for identity in &grants.service_identities {
        if holds(&identity.datacenters) {
            rules.join(&parse(&templates::of_service(&identity.service_name))?);
        }
    }
    for identity in &grants.node_identities {
        if identity.datacenter == datacenter {
            rules.join(&parse(&templates::of_node(&identity.node_name))?);
        }
    }
    for policy in &grants.templated_policies {
        if holds(&policy.datacenters) {
            rules.join(&parse(&templates::rules(policy)?)?);
        }
    }
    Ok(())
}
