//! Whether a token may do something: the question that handlers ask, and the seam to the access control lists that answer it.
//!
//! Without an [`Authority`], everybody may do everything, or only root while the cluster has authentication enabled.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use flotilla_keyspace::consul::{Catalog, Op};

use crate::acl_options;
use crate::answer::Failure;

/// A kind of things that rules are about. Some have names, to which rules of exact names and of prefixes apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    /// A key.
    Key,
    /// All keys that begin so: every rule below the prefix has to allow it.
    KeyPrefix,
    Node,
    Service,
    Session,
    Agent,
    Query,
    Event,
    /// Without names, as all that follow.
    Operator,
    Acl,
    Keyring,
}

/// What is done with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    Read,
    /// Of keys alone: to read all of a prefix.
    List,
    Write,
}

/// What one token may do.
pub(crate) trait Rules: Send + Sync {
    /// Whether it may. The name is empty for resources without names.
    fn may(&self, resource: Resource, name: &str, access: Access) -> bool;

    /// Why it may not, in the words that clients expect.
    fn refusal(&self, resource: Resource, name: &str, access: Access) -> String;
}

/// The rules of a token, or the reason why there are none.
pub(crate) type Looking<'a> =
    Pin<Box<dyn Future<Output = Result<Arc<dyn Rules>, Failure>> + Send + 'a>>;

/// Looks up whether a token is that of a login with the role `root` in the default keyspace.
pub type IsRoot = Box<dyn Fn(Arc<str>) -> Pin<Box<dyn Future<Output = bool> + Send>> + Send + Sync>;

/// Knows all tokens.
pub(crate) trait Authority: Send + Sync {
    /// Looks up what a secret may do in a datacenter; an empty one is the anonymous token's.
    fn rules<'a>(&'a self, secret: &'a str, datacenter: &'a str) -> Looking<'a>;

    /// The settings that it decides by.
    fn options(&self) -> &acl_options::Options;

    /// Takes another secret with which this member's agent can always be managed; an empty one for none.
    fn set_agent_recovery(&self, secret: &str);

    /// The operations that remove some expired tokens.
    fn removals(&self) -> Result<Vec<Op>, Failure>;
}

/// The rules of a token that nobody knows, for the few calls that need none.
pub(crate) struct Nothing;

impl Rules for Nothing {
    fn may(&self, _: Resource, _: &str, _: Access) -> bool {
        false
    }

    fn refusal(&self, _: Resource, _: &str, _: Access) -> String {
        "ACL not found".to_owned()
    }
}

/// The token of a request with what it may do.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    /// Empty for none.
    pub(crate) secret: Arc<str>,
    /// None while everybody may do everything.
    pub(crate) rules: Option<Arc<dyn Rules>>,
}

impl fmt::Debug for Caller {
    /// Without the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").finish_non_exhaustive()
    }
}

impl Caller {
    /// Whether the caller may do something: lists leave out what it may not read.
    pub(crate) fn may(&self, resource: Resource, name: &str, access: Access) -> bool {
        let rules = self.rules.as_ref();
        rules.is_none_or(|rules| rules.may(resource, name, access))
    }

    /// Refuses a new spelling of a service's name unless the caller may write the stored spellings. Reads ignore letter case, so the new
    /// instance would appear among theirs.
    ///
    /// # Errors
    /// 403, with the permission that is missing.
    pub(crate) fn check_spellings(&self, catalog: &Catalog, name: &str) -> Result<(), Failure> {
        if self.rules.is_none() || catalog.instances(name).next().is_some() {
            return Ok(());
        }
        let mut others = catalog.instances_in_any_case(name).into_iter();
        others.try_for_each(|other| self.check(Resource::Service, &other.name, Access::Write))
    }

    /// Refuses a call that the caller may not make.
    ///
    /// # Errors
    /// 403, with the permission that is missing.
    pub(crate) fn check(
        &self,
        resource: Resource,
        name: &str,
        access: Access,
    ) -> Result<(), Failure> {
        match &self.rules {
            Some(rules) if !rules.may(resource, name, access) => {
                Err(Failure::forbidden(rules.refusal(resource, name, access)))
            }
            _ => Ok(()),
        }
    }
}
