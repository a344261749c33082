//! `flotilla user`.

use clap::{Args, Subcommand};
use flotilla_etcd::pb::authpb::UserAddOptions;
use flotilla_etcd::pb::etcdserverpb as pb;
use serde_json::json;
use tonic::Status;

use super::{Client, call};
use crate::admin::{Report, ServerArgs};
use crate::failure::Failure;
use crate::user::ask_new_password;

/// The flags of `flotilla user`.
#[derive(Args, Debug)]
pub(crate) struct UsersArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the users
    List(ServerArgs),
    /// List the roles of a user
    Get(Named),
    /// Create a user; prompts for the password if none is given
    Add {
        #[command(flatten)]
        login: Login,
        /// The user logs in only with a client certificate
        #[arg(long, conflicts_with = "password_stdin")]
        no_password: bool,
    },
    /// Change the password of a user
    Passwd(Login),
    /// Delete a user
    #[command(visible_alias = "remove")]
    Delete(Named),
    /// Give a role to a user
    #[command(visible_alias = "grant-role")]
    Grant(Membership),
    /// Take a role from a user
    #[command(visible_alias = "revoke-role")]
    Revoke(Membership),
}

#[derive(Args, Debug)]
struct Named {
    /// Name of the user
    name: String,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Args, Debug)]
struct Membership {
    #[command(flatten)]
    named: Named,
    /// Name of the role
    role: String,
}

#[derive(Args, Debug)]
struct Login {
    /// Name of the user; a password after it is visible to other users of this machine
    #[arg(value_name = "NAME[:PASSWORD]")]
    name: String,
    /// Read the new password from the first line of standard input; the name may then contain colons
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    server: ServerArgs,
}

impl Login {
    /// The name and the new password.
    fn read(&self, no_password: bool) -> Result<(String, String), Failure> {
        let (name, password) = match self.name.split_once(':') {
            _ if no_password => (self.name.as_str(), String::new()),
            _ if self.password_stdin => {
                let line = std::io::stdin().lines().next().transpose();
                let line = line.map_err(|error| Failure::failed("reading the password", error))?;
                (self.name.as_str(), line.unwrap_or_default())
            }
            Some((name, password)) => (name, password.to_owned()),
            None => (self.name.as_str(), ask_new_password()?),
        };
        if name.is_empty() || (password.is_empty() && !no_password) {
            return Err(Failure::Usage(
                "the name and the new password must not be empty".to_owned(),
            ));
        }
        Ok((name.to_owned(), password))
    }
}

pub(crate) fn run(args: &UsersArgs) -> Result<(), Failure> {
    let (server, (name, password)) = match &args.action {
        Action::List(server) => (server, Default::default()),
        Action::Add { login, no_password } => (&login.server, login.read(*no_password)?),
        Action::Passwd(login) => (&login.server, login.read(false)?),
        Action::Get(named)
        | Action::Delete(named)
        | Action::Grant(Membership { named, .. })
        | Action::Revoke(Membership { named, .. }) => {
            (&named.server, (named.name.clone(), String::new()))
        }
    };
    call(server, async |client| {
        execute(client, &args.action, &name, password).await
    })
}

async fn execute(
    mut client: Client,
    action: &Action,
    user: &str,
    password: String,
) -> Result<Report, Status> {
    let name = user.to_owned();
    let (line, json) = match action {
        Action::List(_) => {
            let users = client
                .user_list(pb::AuthUserListRequest {})
                .await?
                .into_inner()
                .users;
            return Ok(Report::of_lines(&users, json!({ "users": users })));
        }
        Action::Get(_) => {
            let roles = client
                .user_get(pb::AuthUserGetRequest { name })
                .await?
                .into_inner()
                .roles;
            return Ok(Report::of_lines(
                &roles,
                json!({ "user": user, "roles": roles }),
            ));
        }
        &Action::Add { no_password, .. } => {
            let options = Some(UserAddOptions { no_password });
            let request = pb::AuthUserAddRequest {
                name,
                password,
                options,
                ..Default::default()
            };
            client.user_add(request).await?;
            (format!("added the user {user}"), json!({ "added": user }))
        }
        Action::Passwd(_) => {
            let request = pb::AuthUserChangePasswordRequest {
                name,
                password,
                ..Default::default()
            };
            client.user_change_password(request).await?;
            (
                format!("changed the password of {user}"),
                json!({ "changed": user }),
            )
        }
        Action::Delete(_) => {
            client
                .user_delete(pb::AuthUserDeleteRequest { name })
                .await?;
            (
                format!("deleted the user {user}"),
                json!({ "deleted": user }),
            )
        }
        Action::Grant(Membership { role, .. }) => {
            let request = pb::AuthUserGrantRoleRequest {
                user: name,
                role: role.clone(),
            };
            client.user_grant_role(request).await?;
            (
                format!("granted the role {role} to {user}"),
                json!({ "user": user, "granted": role }),
            )
        }
        Action::Revoke(Membership { role, .. }) => {
            let request = pb::AuthUserRevokeRoleRequest {
                name,
                role: role.clone(),
            };
            client.user_revoke_role(request).await?;
            (
                format!("revoked the role {role} from {user}"),
                json!({ "user": user, "revoked": role }),
            )
        }
    };
    Ok(Report::of_lines(&[line], json))
}
