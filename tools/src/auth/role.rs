//! `flotilla role`. A role names the keys of a ranged keyspace as `@NAME/KEY`, and an SQL database as the prefix `@sql:NAME/`.

use std::ffi::OsString;

use bytes::Bytes;
use clap::{Args, Subcommand};
use flotilla_etcd::pb::authpb::{Permission, permission::Type};
use flotilla_etcd::pb::etcdserverpb as pb;
use serde_json::{Value, json};
use tonic::Status;

use super::{Client, call};
use crate::admin::{Report, ServerArgs};
use crate::failure::Failure;
use crate::text::escaped;

/// The flags of `flotilla role`.
#[derive(Args, Debug)]
pub(crate) struct RoleArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the roles
    List(ServerArgs),
    /// List the permissions of a role
    Get(Named),
    /// Create a role without permissions
    Add(Named),
    /// Delete a role, and take it from its users
    #[command(visible_alias = "remove")]
    Delete(Named),
    /// Give a role access to keys, a ranged keyspace or an SQL database
    #[command(visible_alias = "grant-permission")]
    Grant {
        #[command(flatten)]
        named: Named,
        /// The access, which replaces an earlier one to the same keys
        #[arg(value_parser = ["read", "write", "readwrite"])]
        access: String,
        #[command(flatten)]
        keys: Keys,
    },
    /// Take a permission from a role; name the keys as they were granted
    #[command(visible_alias = "revoke-permission")]
    Revoke {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        keys: Keys,
    },
}

#[derive(Args, Debug)]
struct Named {
    /// Name of the role
    role: String,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Args, Debug)]
struct Keys {
    /// The key, or the first key of a range
    #[arg(value_name = "KEY", required_unless_present_any = ["ranged", "database"])]
    start: Option<OsString>,
    /// The end of the range, which is not included
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    end: Option<OsString>,
    /// All keys that begin with KEY
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,
    /// KEY and all keys after it
    #[arg(long)]
    from_key: bool,
    /// Keys of this ranged keyspace; all of them without KEY
    #[arg(long, value_name = "NAME", value_parser = scope)]
    ranged: Option<String>,
    /// This SQL database
    #[arg(long, value_name = "NAME", value_parser = scope, conflicts_with_all = ["start", "ranged", "prefix", "from_key"])]
    database: Option<String>,
}

fn scope(name: &str) -> Result<String, &'static str> {
    match name.is_empty() || name.contains('/') {
        true => Err("expected a name without a slash"),
        false => Ok(name.to_owned()),
    }
}

/// The end of the keys that begin with `prefix`. A zero byte stands for no end.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(at) => [&prefix[..at], &[prefix[at] + 1]].concat(),
        None => vec![0],
    }
}

impl Keys {
    /// The key and the range end of the permission.
    fn range(&self) -> Result<(Bytes, Bytes), Failure> {
        let scope = match (&self.ranged, &self.database) {
            (Some(name), _) => format!("@{name}/"),
            (_, Some(name)) => format!("@sql:{name}/"),
            _ => String::new(),
        };
        let scoped = |key: &OsString| [scope.as_bytes(), key.as_encoded_bytes()].concat();
        let mut key = scoped(&self.start.clone().unwrap_or_default());
        let end = match self.end.as_ref().map(scoped) {
            Some(end) if end <= key => {
                return Err(Failure::Usage("END must sort after KEY".to_owned()));
            }
            Some(end) => end,
            None if self.from_key => prefix_end(scope.as_bytes()),
            None if self.prefix || self.start.is_none() => prefix_end(&key),
            None if key.is_empty() => {
                return Err(Failure::Usage(
                    "the key is empty; add --prefix for all keys".to_owned(),
                ));
            }
            None => Vec::new(),
        };
        if key.is_empty() {
            key.push(0);
        }
        Ok((key.into(), end.into()))
    }
}

/// The keys of a permission, for people and as JSON.
fn describe(key: &[u8], end: &[u8]) -> (String, Value) {
    let (from, to) = (escaped(key), escaped(end));
    let mut json = json!({ "key": from, "range_end": to });
    let is_prefix = end == prefix_end(key);
    let whole = from
        .strip_prefix('@')
        .and_then(|rest| rest.strip_suffix('/'));
    let text = match (whole.filter(|name| is_prefix && !name.contains('/')), end) {
        (Some(name), _) => {
            let (field, kind, name) = match name.strip_prefix("sql:") {
                Some(name) => ("database", "SQL database", name),
                None => ("ranged", "ranged keyspace", name),
            };
            json[field] = name.into();
            format!("the {kind} {name}")
        }
        (_, []) => format!("the key {from}"),
        (_, [0]) if matches!(key, [] | [0]) => "all keys".to_owned(),
        (_, [0]) => format!("the keys from {from}"),
        _ if is_prefix => format!("the prefix {from}"),
        _ => format!("the keys from {from} before {to}"),
    };
    (text, json)
}

fn describe_permission(permission: &Permission) -> (String, Value) {
    let access = permission.perm_type().as_str_name().to_lowercase();
    let (keys, mut json) = describe(&permission.key, &permission.range_end);
    json["access"] = access.as_str().into();
    (format!("{access} on {keys}"), json)
}

pub(crate) fn run(args: &RoleArgs) -> Result<(), Failure> {
    let (server, role, range) = match &args.action {
        Action::List(server) => (server, "", Default::default()),
        Action::Get(named) | Action::Add(named) | Action::Delete(named) => {
            (&named.server, &*named.role, Default::default())
        }
        Action::Grant { access, keys, .. } if access == "write" && keys.database.is_some() => {
            return Err(Failure::Usage(
                "SQL statements that write also read; grant readwrite".to_owned(),
            ));
        }
        Action::Grant { named, keys, .. } | Action::Revoke { named, keys } => {
            (&named.server, &*named.role, keys.range()?)
        }
    };
    call(server, async |client| {
        execute(client, &args.action, role, range).await
    })
}

async fn execute(
    mut client: Client,
    action: &Action,
    name: &str,
    (key, range_end): (Bytes, Bytes),
) -> Result<Report, Status> {
    let role = name.to_owned();
    let (line, json) = match action {
        Action::List(_) => {
            let roles = client
                .role_list(pb::AuthRoleListRequest {})
                .await?
                .into_inner()
                .roles;
            return Ok(Report::of_lines(&roles, json!({ "roles": roles })));
        }
        Action::Get(_) => {
            let held = client
                .role_get(pb::AuthRoleGetRequest { role })
                .await?
                .into_inner()
                .perm;
            let (lines, all): (Vec<_>, Vec<_>) = held.iter().map(describe_permission).unzip();
            return Ok(Report::of_lines(
                &lines,
                json!({ "role": name, "permissions": all }),
            ));
        }
        Action::Add(_) => {
            client
                .role_add(pb::AuthRoleAddRequest { name: role })
                .await?;
            (format!("added the role {name}"), json!({ "added": name }))
        }
        Action::Delete(_) => {
            client
                .role_delete(pb::AuthRoleDeleteRequest { role })
                .await?;
            (
                format!("deleted the role {name}"),
                json!({ "deleted": name }),
            )
        }
        Action::Grant { access, .. } => {
            let kind = Type::from_str_name(&access.to_uppercase())
                .expect("clap accepts only etcd's names");
            let permission = Permission {
                perm_type: kind.into(),
                key,
                range_end,
            };
            let (text, json) = describe_permission(&permission);
            let request = pb::AuthRoleGrantPermissionRequest {
                name: role,
                perm: Some(permission),
            };
            client.role_grant_permission(request).await?;
            (
                format!("granted {name} {text}"),
                json!({ "role": name, "granted": json }),
            )
        }
        Action::Revoke { .. } => {
            let (text, json) = describe(&key, &range_end);
            let request = pb::AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            };
            client.role_revoke_permission(request).await?;
            (
                format!("revoked the permission of {name} on {text}"),
                json!({ "role": name, "revoked": json }),
            )
        }
    };
    Ok(Report::of_lines(&[line], json))
}
