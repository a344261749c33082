//! Tokens, policies and roles as they are stored and answered.
//!
//! They are JSON in [documents](flotilla_keyspace::consul::Document), with the names that clients know, and fields may be added. Ids and
//! indexes are those of the documents.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::templates;
use crate::answer::Failure;

/// A reference to a policy or a role. Clients may give either; the id is stored, and the name looked up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Link {
    #[serde(rename = "ID", skip_serializing_if = "String::is_empty")]
    pub(super) id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) name: String,
}

/// All that a service needs to register itself and to find others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ServiceIdentity {
    pub(super) service_name: String,
    /// Where it holds; everywhere without any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) datacenters: Vec<String>,
}

/// All that a node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct NodeIdentity {
    pub(super) node_name: String,
    pub(super) datacenter: String,
}

/// The rules of a template for a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct TemplatedPolicy {
    pub(super) template_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) template_variables: Option<Variables>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) datacenters: Vec<String>,
}

/// The one variable that templates have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Variables {
    pub(super) name: String,
}

/// What tokens and roles give.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Grants {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) policies: Vec<Link>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) service_identities: Vec<ServiceIdentity>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) node_identities: Vec<NodeIdentity>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) templated_policies: Vec<TemplatedPolicy>,
}

/// A token. Its document has the accessor as its name.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Token {
    #[serde(rename = "SecretID")]
    pub(super) secret: String,
    pub(super) description: String,
    #[serde(flatten)]
    pub(super) grants: Grants,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) roles: Vec<Link>,
    /// It is valid in only one datacenter.
    pub(super) local: bool,
    /// That datacenter; empty for the one that stores the tokens. Responses leave it out.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) datacenter: String,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expiration_time: Option<String>,
    pub(super) create_time: String,
}

impl fmt::Debug for Token {
    /// Without the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("description", &self.description)
            .finish_non_exhaustive()
    }
}

/// A policy: rules under a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Policy {
    pub(super) name: String,
    pub(super) description: String,
    /// Lists leave them out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rules: Option<String>,
    /// Where it holds; everywhere without any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) datacenters: Vec<String>,
}

/// A role: grants under a name, for many tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Role {
    pub(super) name: String,
    pub(super) description: String,
    #[serde(flatten)]
    pub(super) grants: Grants,
}

/// Names with which policies and roles can be written into rules and paths.
const NAME_BYTES_MAX: usize = 256;

/// Refuses a name that policies and roles cannot have.
pub(super) fn check_name(kind: &str, name: &str) -> Result<(), Failure> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if !name.is_empty() && name.len() <= NAME_BYTES_MAX && name.bytes().all(is_plain) {
        return Ok(());
    }
    Err(Failure::bad(format!(
        "Invalid {kind}: invalid Name. Only alphanumeric characters, '-' and '_' are allowed"
    )))
}

impl Grants {
    /// Refuses what cannot hold, and drops what is there twice.
    pub(super) fn check(&mut self, is_local: bool) -> Result<(), Failure> {
        let wrong = |why: String| Err(Failure::bad(why));
        for identity in &self.service_identities {
            if !templates::is_name(&identity.service_name) {
                return wrong(format!(
                    "Service identity {:?} has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed",
                    identity.service_name
                ));
            }
            if is_local && !identity.datacenters.is_empty() {
                return wrong(format!(
                    "Service identity {:?} cannot specify a list of datacenters on a local token",
                    identity.service_name
                ));
            }
        }
        for identity in &self.node_identities {
            if !templates::is_name(&identity.node_name) || identity.datacenter.is_empty() {
                return wrong(format!(
                    "Node identity {:?} needs a datacenter and a name of lowercase alphanumeric characters, '-' and '_'",
                    identity.node_name
                ));
            }
        }
        for policy in &self.templated_policies {
            templates::check(policy)?;
        }
        dedup(&mut self.policies);
        Ok(())
    }
}

/// Keeps the first reference of each id.
pub(super) fn dedup(links: &mut Vec<Link>) {
    let mut seen = BTreeSet::new();
    links.retain(|link| seen.insert(link.id.clone()));
}
