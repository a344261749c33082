//! The settings of access control.

use std::fmt;

/// Settings of access control. Without any, everybody may do everything.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// Allow everything that no rule forbids, but for the tokens themselves. In Consul's configuration that is the default, here it is not.
    pub allows_by_default: bool,
    /// Listing keys needs a rule that says so; default false.
    pub enable_key_list_policy: bool,
    /// The secret of a token for everything, which is made when it is first used. Empty for none: then a client has to bootstrap.
    pub initial_management: String,
    /// The secret with which this member's agent can always be managed. Empty for none.
    pub agent_recovery: String,
}

impl fmt::Debug for Options {
    /// Without the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("allows_by_default", &self.allows_by_default)
            .field("enable_key_list_policy", &self.enable_key_list_policy)
            .finish_non_exhaustive()
    }
}
