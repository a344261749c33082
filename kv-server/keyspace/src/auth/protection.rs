//! The access rule for the membership, which all keyspaces and front ends share.
//!
//! A new member receives all data, and a removal can stop the cluster. So once any access control is on, a change of the members needs
//! credentials at every listener. A front end verifies its own kind of [`Credential`], and gets a [`Permit`] for it here.

use std::sync::Arc;

use crate::consul::Kind;
use crate::mvcc::Store;

/// The name of the setting that a datacenter stores with its first management token.
pub const ACL_BOOTSTRAP: &str = "acl-bootstrap";

/// The access control in one member's configuration.
#[derive(Clone, Copy, Debug, Default)]
pub struct Configured {
    /// Whether Consul's ACLs are enabled; `None` if the member does not serve Consul's clients.
    pub acls: Option<bool>,
    /// A listener for clients requires certificates.
    pub certificates: bool,
}

/// The kinds of access control that are on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protections {
    /// Authentication in the default keyspace.
    pub users: bool,
    /// Authentication in another etcd keyspace.
    pub keyspace_users: bool,
    /// Consul's ACLs.
    pub acls: bool,
    /// Client certificates.
    pub certificates: bool,
    /// A password of `postgres`, which closes SQL to those who do not know one.
    pub sql_password: bool,
}

/// The strongest proof that a caller has presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// No proof.
    Anonymous,
    /// A verified client certificate.
    ClientCertificate,
    /// A Consul token that the ACLs allow the call.
    Token,
    /// A login with the role `root` in the default keyspace.
    Root,
    /// A verified peer certificate.
    PeerCertificate,
}

/// Proof that a caller may change the members.
#[derive(Clone, Copy, Debug)]
pub struct Permit(());

impl Protections {
    /// Reads the applied state of the default keyspace and of the `others`.
    #[must_use]
    pub fn of(default: &Store, others: &[Arc<Store>], configured: Configured) -> Self {
        // A member that does not serve a datacenter still holds its keys and tokens.
        let has_tokens = |store: &Arc<Store>| {
            let name = ACL_BOOTSTRAP.as_bytes();
            store.is_consul() && store.catalog().document(Kind::Setting, name).is_some()
        };
        Self {
            users: default.auth_enabled(),
            keyspace_users: others.iter().any(|store| store.auth_enabled()),
            acls: (configured.acls).unwrap_or_else(|| others.iter().any(has_tokens)),
            certificates: configured.certificates,
            sql_password: default.auth().postgres_has_password(),
        }
    }

    /// Whether any access control is on.
    #[must_use]
    pub fn any(self) -> bool {
        self != Self::default()
    }

    /// Decides whether a caller may change the members.
    ///
    /// # Errors
    /// The refusal, which names each way that works in this cluster.
    pub fn permit(self, credential: Credential) -> Result<Permit, String> {
        let is_permitted = match credential {
            Credential::Anonymous => !self.any(),
            // The certificate may belong to one who is not root, or to no superuser of SQL.
            Credential::ClientCertificate => !self.users && !self.sql_password,
            Credential::Token | Credential::Root | Credential::PeerCertificate => true,
        };
        if is_permitted {
            return Ok(Permit(()));
        }
        let mut ways = Vec::new();
        if self.acls {
            ways.push("send a token with operator:write (agent:write to leave) to Consul's API");
        }
        if self.certificates && !self.users && !self.sql_password {
            ways.push("present a client certificate at an https address");
        }
        ways.push(match self.users {
            true => "run `flotilla member` with --user root",
            false => "run `flotilla user add root` and `flotilla auth enable` on a member's machine, and then `flotilla member` with --user root",
        });
        Err(format!(
            "access control is on, so changing the members needs credentials: {}",
            ways.join("; or ")
        ))
    }
}
