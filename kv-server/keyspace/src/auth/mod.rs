//! Users, roles, permissions, and the tokens by which users are known.
//!
//! [`AuthState`] is applied state, kept by `mvcc::auth` and changed by commands; permissions of a command are checked where
//! it is applied, against the state at that point of the log. Passwords are hashed before a command is proposed, and never enter the
//! log.
//!
//! While authentication is enabled, a command carries its caller and the revision of users and roles by which the front end knew that
//! caller, also when a member forwards it. If users or roles have changed by the time it is applied, it is refused, as in etcd.

mod access;
mod base64;
mod check;
mod identity;
#[cfg(feature = "full")]
pub mod protection;
mod ranges;
mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
#[cfg(feature = "full")]
mod tokens;

pub use access::Access;
pub(crate) use check::check_op;
pub use check::{check_delete, check_put, check_range, check_txn};
pub use identity::{Caller, Identity, TokenSink};
pub use ranges::KeySet;
#[cfg(feature = "full")]
pub(crate) use state::NAME_BYTES_MAX;
pub use state::sql;
pub use state::{AuthState, has_no_password};
pub(crate) use state::{TokenNews, Touched};
#[cfg(feature = "full")]
pub use tokens::{TTL_DEFAULT, TokenTable, index_of};
