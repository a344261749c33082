//! `flotilla auth`, `flotilla user` and `flotilla role`: clients of etcd's Auth service.

pub(crate) mod role;
pub(crate) mod user;

use clap::{Args, Subcommand};
use kv_server::pb::etcdserverpb as pb;
use pb::auth_client::AuthClient;
use serde_json::json;
use tonic::Status;

use crate::admin::{Report, ServerArgs};
use crate::failure::Failure;
use crate::user::Caller;

type Client = AuthClient<Caller>;

/// The user that authentication requires, and the role that has all permissions.
const ROOT: &str = "root";

/// Remedies, by the end of etcd's error.
const REMEDIES: [(&str, &str); 7] = [
    (
        "root user does not exist",
        "run `flotilla user add root` first",
    ),
    (
        "user name not found",
        "`flotilla user list` shows the users, and `flotilla user add` creates one",
    ),
    (
        "role name not found",
        "`flotilla role list` shows the roles, and `flotilla role add` creates one",
    ),
    (
        "user name already exists",
        "`flotilla user passwd` changes its password",
    ),
    (
        "not granted to the role",
        "name the keys exactly as `flotilla role get` shows them",
    ),
    ("permission denied", "log in as a user with the role root"),
    (
        "invalid auth management",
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
                    if says(&status, "user name is empty")
                        || says(&status, "permission denied") =>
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
        Err(status) if says(&status, "does not have root role") => {}
        response => return response.map(drop),
    }
    let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
    client
        .user_grant_role(pb::AuthUserGrantRoleRequest { user, role })
        .await?;
    client.auth_enable(pb::AuthEnableRequest {}).await.map(drop)
}

fn says(status: &Status, text: &str) -> bool {
    status.message().ends_with(text)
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
                match REMEDIES.iter().find(|(error, _)| says(&status, error)) {
                    Some((_, remedy)) => failure.map(|text| format!("{text}; {remedy}")),
                    None => failure,
                }
            })
    })
}
