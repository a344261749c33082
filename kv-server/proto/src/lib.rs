//! The generated messages: etcd v3's, of the gRPC health protocol, of our log entries, and of members to each other.
//!
//! The test `generated` of `kv-server` writes `messages` from the .proto files beside this folder. [`txn`] is written by hand: the client
//! and the library share it.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated code; the .proto files and etcd's documentation describe it"
)]

use std::fmt;

#[warn(missing_docs, unreachable_pub, clippy::all)]
mod entries;
mod key_value;
#[warn(missing_docs, unreachable_pub, clippy::all)]
pub mod txn;

/// etcd's users, roles and permissions.
pub mod authpb {
    include!("messages/authpb.rs");
}

/// etcd's key-value types.
pub mod mvccpb {
    pub use crate::key_value::KeyValue;

    include!("messages/mvccpb.rs");
}

/// etcd's requests and responses.
pub mod etcdserverpb {
    include!("messages/etcdserverpb.rs");
}

/// Those of etcd's locks.
#[cfg(feature = "full")]
pub mod v3lockpb {
    include!("messages/v3lockpb.rs");
}

/// Those of etcd's elections.
#[cfg(feature = "full")]
pub mod v3electionpb {
    include!("messages/v3electionpb.rs");
}

/// The gRPC health checking protocol.
#[cfg(feature = "full")]
pub mod health {
    include!("messages/grpc.health.v1.rs");
}

/// What log entries hold.
pub mod command {
    include!("messages/flotilla.rs");

    /// Commands and records of keyspaces of Consul's kind.
    pub mod consul {
        include!("messages/flotilla.consul.rs");
    }
}
pub use command::consul;

/// As deep as its package, for the names of other packages in it.
#[cfg(feature = "full")]
mod flotilla {
    /// The calls of `flotilla backup`, and the content of its archives.
    pub mod backup {
        include!("messages/flotilla.backup.rs");
    }

    /// What members ask of each other.
    pub mod peer {
        include!("messages/flotilla.peer.rs");
    }

    /// What log entries of ranges hold, and their map.
    pub mod range {
        include!("messages/flotilla.range.rs");
    }

    /// Requests and responses of ranged keyspaces.
    pub mod v1 {
        pub use crate::txn::affected::AffectedRange;

        include!("messages/flotilla.v1.rs");
    }
}
#[cfg(feature = "full")]
pub use flotilla::{backup, peer, range, v1};

/// The .proto files as compiled, without comments: an encoded `FileDescriptorSet`.
#[cfg(feature = "full")]
pub const DESCRIPTORS: &[u8] = include_bytes!("messages/descriptors.bin");

/// The gRPC paths whose services limit their requests themselves, because they must accept any row of a backup. A server does not apply
/// its own limit to them.
pub const SELF_LIMITED_PATHS: &[&str] =
    &["/flotilla.cli.Backup/Call", "/flotilla.v1.Admin/Restore"];

#[cfg(feature = "full")]
impl v1::RangedKeyspace {
    /// The request that creates a keyspace like this one, with at most 1,024 ranges.
    pub fn into_create_request(self) -> v1::CreateRequest {
        let step = self.ranges.len().div_ceil(1_024).max(1);
        let starts = self
            .ranges
            .into_iter()
            .step_by(step)
            .map(|range| range.start);
        v1::CreateRequest {
            name: self.name,
            hashed: self.hashed,
            ranges: u32::try_from(starts.len()).expect("they are few"),
            split_keys: starts.skip(1).filter(|_| !self.hashed).collect(),
            replicas: self.replicas,
            history_seconds: self.history_seconds,
            split_bytes: self.split_bytes,
            split_requests: self.split_requests,
        }
    }
}

/// Shows a message without the fields that must not be shown.
macro_rules! show_only {
    ($($message:ty { $($field:ident),* })*) => {$(
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))*
                    .finish_non_exhaustive()
            }
        }
    )*};
}

show_only! {
    authpb::User { name, roles, options }
    etcdserverpb::AuthenticateRequest { name }
    etcdserverpb::AuthenticateResponse { header }
    etcdserverpb::AuthUserAddRequest { name, options }
    etcdserverpb::AuthUserChangePasswordRequest { name }
    command::AssignToken { user, revision }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_shown_wherever_they_are() {
        let secret = || "SECRET".to_owned();
        let add = etcdserverpb::AuthUserAddRequest {
            name: "alice".to_owned(),
            password: secret(),
            options: None,
            hashed_password: secret(),
        };
        let change = etcdserverpb::AuthUserChangePasswordRequest {
            name: "alice".to_owned(),
            password: secret(),
            hashed_password: secret(),
        };
        let assign = command::AssignToken {
            user: "alice".to_owned(),
            prefix: secret(),
            revision: 1,
        };
        let (name, password) = ("alice".to_owned(), secret());
        let login = etcdserverpb::AuthenticateRequest { name, password };
        let user = authpb::User {
            name: "alice".into(),
            password: secret().into(),
            ..authpb::User::default()
        };
        let op = |op| {
            command::Command::from(command::command::Op::Auth(command::AuthCommand {
                op: Some(op),
            }))
        };
        use command::auth_command::Op;
        let shown = [
            format!("{:?}", op(Op::UserAdd(add))),
            format!("{:?}", op(Op::UserChangePassword(change))),
            format!("{:?}", op(Op::AssignToken(assign))),
            format!("{login:?} {user:?}"),
        ];
        for text in shown {
            assert!(!text.contains("SECRET"), "{text}");
            // As text, and as the bytes of a byte string.
            assert!(text.contains("alice"), "{text}");
        }
        let token = secret();
        let answer = etcdserverpb::AuthenticateResponse {
            header: None,
            token,
        };
        assert!(!format!("{answer:?}").contains("SECRET"));
    }
}
