//! `flotilla auth`, `flotilla user` and `flotilla role`: clients of etcd's Auth service.

pub(crate) mod role;
pub(crate) mod user;

use clap::{Args, Subcommand};
use flotilla_etcd::ApiError;
use flotilla_etcd::pb::etcdserverpb as pb;
use pb::auth_client::AuthClient;
use serde_json::json;
use tonic::Status;

use crate::admin::{Report, ServerArgs};
use crate::failure::Failure;
use crate::user::Caller;

type Client = AuthClient<Caller>;

/// The user that authentication requires, and the role that has all permissions.
const ROOT: &str = "root";

const REMEDIES: [(ApiError, &str); 7] = [
    (
        ApiError::RootUserNotExist,
        "run `flotilla user add root` first",
    ),
    (
        ApiError::UserNotFound,
        "`flotilla user list` shows the users, and `flotilla user add` creates one",
    ),
    (
        ApiError::RoleNotFound,
        "`flotilla role list` shows the roles, and `flotilla role add` creates one",
    ),
    (
        ApiError::UserAlreadyExists,
        "`flotilla user passwd` changes its password",
    ),
    (
        ApiError::PermissionNotGranted,
        "name the keys exactly as `flotilla role get` shows them",
    ),
    (
        ApiError::PermissionDenied,
        "log in as a user with the role root",
    ),
    (
        ApiError::InvalidAuthManagement,
        "the user root and its role must remain while authentication is enabled",
    ),
];

/// The flags of `flotilla auth`.
#[derive(Args, Debug)]
pub(crate) struct AuthArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Require a login for every request; the user root must exist, and gets the role root
    Enable(ServerArgs),
    /// Serve everybody without a login; users and roles remain stored
    Disable(ServerArgs),
    /// Show whether authentication is enabled
    Status(ServerArgs),
}

pub(crate) fn run(args: &AuthArgs) -> Result<(), Failure> {
    let (Action::Enable(server) | Action::Disable(server) | Action::Status(server)) = &args.action;
    call(server, async |mut client| {
        let is_enabled = match args.action {
            Action::Enable(_) => enable(&mut client).await.map(|()| true)?,
            Action::Disable(_) => client
                .auth_disable(pb::AuthDisableRequest {})
                .await
                .map(|_| false)?,
            Action::Status(_) => match client.auth_status(pb::AuthStatusRequest {}).await {
                // Only enabled authentication refuses a caller.
                Err(status)
                    if matches!(
                        ApiError::of(&status),
                        ApiError::UserEmpty | ApiError::PermissionDenied
                    ) =>
                {
                    true
                }
                response => response?.into_inner().enabled,
            },
        };
        let state = if is_enabled { "enabled" } else { "disabled" };
        Ok(Report::of_lines(
            &[format!("authentication is {state}")],
            json!({ "enabled": is_enabled }),
        ))
    })
}

async fn enable(client: &mut Client) -> Result<(), Status> {
    match client.auth_enable(pb::AuthEnableRequest {}).await {
        Err(status) if ApiError::of(&status) == ApiError::RootRoleNotExist => {}
        response => return response.map(drop),
    }
    let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
    client
        .user_grant_role(pb::AuthUserGrantRoleRequest { user, role })
        .await?;
    client.auth_enable(pb::AuthEnableRequest {}).await.map(drop)
}

/// Runs a command, and adds the remedy to its error.
fn call(
    server: &ServerArgs,
    command: impl AsyncFnOnce(Client) -> Result<Report, Status>,
) -> Result<(), Failure> {
    server.run(async |_, connection| {
        command(Client::new(connection.owner()))
            .await
            .map_err(|status| {
                let failure = connection.failed(&status);
                match REMEDIES
                    .into_iter()
                    .find(|(error, _)| *error == ApiError::of(&status))
                {
                    Some((_, remedy)) => failure.map(|text| format!("{text}; {remedy}")),
                    None => failure,
                }
            })
    })
}
