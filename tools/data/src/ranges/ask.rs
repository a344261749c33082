//! Calls to the server. One that writes has a request id, so that it can be sent again after silence.

use std::cell::OnceCell;
use std::fmt;
use std::time::Duration;

use clap::Args;
use flotilla_cli_common::connect::{ConnectArgs, Connection, runtime};
use flotilla_cli_common::failure::Cause;
use flotilla_cli_common::{http, members};
use flotilla_client::{Client, Error, ErrorKind, Options};
use flotilla_etcd::ApiError;
use flotilla_ranges::pb;
use multiraft::tls::ClientTls;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::admin::Admin;
use super::names::Names;
use crate::failure::Failure;

/// A request is sent again for so many times `--timeout`.
const TIMEOUTS_MAX: u32 = 2;
/// With this prefix, an argument names a SQL database instead of a keyspace.
pub(super) const DATABASE_PREFIX: &str = "sql:";
const OTHER_KINDS: &str = "for an etcd or Consul keyspace, use `flotilla put` and `flotilla get`";

/// The server, and how it is asked.
#[derive(Args, Debug)]
pub(super) struct ServerArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Seconds to wait for a response
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
    #[arg(skip)]
    session: OnceCell<Session>,
}

/// The one connection of a command, so that all its requests reach the same member after one login.
struct Session {
    connection: Connection,
    tls: Option<ClientTls>,
    runtime: Runtime,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.connection.url)
    }
}

pub(super) fn refused(error: Error) -> Failure {
    Failure::Failed(error.to_string()).because(cause_of(&error))
}

fn cause_of(error: &Error) -> Option<Cause> {
    (error.kind() == ErrorKind::NoKeyspace).then_some(Cause::NoKeyspace)
}

fn status_of(error: &Error) -> Option<&tonic::Status> {
    std::error::Error::source(error)?.downcast_ref()
}

/// Whether the server refused a request because it names no user.
pub(crate) fn needs_login(error: &Error) -> bool {
    status_of(error).is_some_and(|status| ApiError::of(status) == ApiError::UserEmpty)
}

impl ServerArgs {
    /// Connects on the first call.
    fn session(&self) -> Result<&Session, Failure> {
        if let Some(session) = self.session.get() {
            return Ok(session);
        }
        let runtime = runtime()?;
        let connector = self.connect.open(Duration::from_secs(self.timeout))?;
        let connection = runtime.block_on(connector.connect())?;
        Ok(self.session.get_or_init(|| Session {
            connection,
            tls: connector.tls,
            runtime,
        }))
    }

    /// Requests the names of the members.
    pub(super) fn names(&self) -> Result<Names, Failure> {
        let session = self.session()?;
        let listed = members::list(&session.connection);
        Ok(Names(session.runtime.block_on(listed)))
    }

    /// The SQL databases as the web page gets them. Null if the member does not serve the page, or the user is not root.
    pub(super) fn tables(&self) -> Result<Value, Failure> {
        let Session {
            connection,
            tls,
            runtime,
        } = self.session()?;
        let page = http::page_as(
            &connection.url,
            "/v1/sql/tables",
            tls.as_ref(),
            connection.token.text(),
        );
        let page = runtime.block_on(async {
            tokio::time::timeout(Duration::from_secs(self.timeout), page).await
        });
        Ok(serde_json::from_str(&page.ok().flatten().unwrap_or_default()).unwrap_or_default())
    }

    /// As [`Self::names`], to look up arguments. One that is not an id and cannot be looked up is a usage error, even without a server.
    pub(super) fn names_for(&self, arguments: &[&str]) -> Result<Names, Failure> {
        self.names().map_err(|failure| {
            match arguments
                .iter()
                .find(|text| members::parse_id(text).is_none())
            {
                Some(text) => Failure::Usage(format!(
                    "cannot look up the member {text:?}: {}",
                    failure.text()
                )),
                None => failure,
            }
        })
    }

    /// Connects, and lets `ask` have an answer.
    fn ask<T>(&self, ask: impl AsyncFnOnce(Client) -> Result<T, Error>) -> Result<T, Failure> {
        self.connected(async |client: Client| {
            ask(client).await.map_err(|error| self.explain(error))
        })
    }

    /// Names the member in an error that is not the member's own response.
    pub(super) fn explain(&self, error: Error) -> Failure {
        let session = self.session.get();
        let endpoint = session.map_or("", |session| session.connection.url.as_str());
        let text = error.to_string();
        let is_response = status_of(&error)
            .is_some_and(|status| status.metadata().contains_key("flotilla-reason"));
        Failure::Failed(match error.kind() {
            ErrorKind::OutcomeUnknown => format!("{endpoint}: {text}"),
            ErrorKind::Unavailable if !is_response => {
                format!("{endpoint}: {text}; nothing was done")
            }
            _ if needs_login(&error) => format!("{text}; log in with --user"),
            _ => text,
        })
        .because(cause_of(&error))
    }

    /// The same for work that may fail in other ways too.
    pub(super) fn connected<T>(
        &self,
        work: impl AsyncFnOnce(Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.connected_to_admin(async |client: Client, _: Admin| work(client).await)
    }

    /// The same for work that also uses the administration service.
    pub(super) fn connected_to_admin<T>(
        &self,
        work: impl AsyncFnOnce(Client, Admin) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let Session {
            connection,
            runtime,
            ..
        } = self.session()?;
        let timeout = Duration::from_secs(self.timeout);
        let options = Options {
            timeout,
            patience: timeout * TIMEOUTS_MAX,
            ..Options::default()
        };
        let client =
            Client::with_channels([connection.channel.clone()], options).map_err(refused)?;
        if let Some(token) = connection.token.text() {
            client.set_token(token).map_err(refused)?;
        }
        let admin = Admin::new(connection, options.patience);
        runtime.block_on(work(client, admin))
    }

    /// The keyspace that an argument names.
    pub(super) fn keyspace(&self, name: &str) -> Result<String, Failure> {
        let Some(database) = name.strip_prefix(DATABASE_PREFIX) else {
            return Ok(name.to_owned());
        };
        self.connected_to_admin(async |_: Client, mut admin: Admin| {
            admin.keyspace_of(database).await
        })
    }

    /// Replaces the server's advice to create a missing keyspace, if a SQL database has its name.
    pub(super) fn suggest_database(&self, name: &str, failure: Failure) -> Failure {
        let is_database = || self.keyspace(&format!("{DATABASE_PREFIX}{name}")).is_ok();
        match failure.cause() == Some(Cause::NoKeyspace) && is_database() {
            true => Failure::Failed(format!(
                "no ranged keyspace {name:?}; for the SQL database of that name, write \"{DATABASE_PREFIX}{name}\""
            )),
            false => failure,
        }
    }

    pub(super) fn create(&self, request: pb::CreateRequest) -> Result<pb::RangesResponse, Failure> {
        self.ask(async |client: Client| client.create(request).await)
    }

    pub(super) fn change(
        &self,
        keyspace: &str,
        change: pb::change_request::Change,
    ) -> Result<pb::RangesResponse, Failure> {
        let (keyspace, change) = (keyspace.to_owned(), Some(change));
        self.ask(async |client: Client| client.change(pb::ChangeRequest { keyspace, change }).await)
    }

    pub(super) fn execute(
        &self,
        request: pb::ExecuteRequest,
    ) -> Result<pb::ExecuteResponse, Failure> {
        let is_default = request.keyspace == "default";
        let failed = |error: Error| match error.kind() {
            // The server's advice, to create the keyspace, fails for a name that another kind of keyspace has.
            ErrorKind::NoKeyspace if is_default => Failure::Failed(format!(
                "\"default\" is an etcd keyspace, and txn needs a ranged one; {OTHER_KINDS}"
            )),
            ErrorKind::NoKeyspace => Failure::Failed(format!("{error}; {OTHER_KINDS}")),
            _ => self.explain(error),
        };
        self.connected(async |client: Client| client.execute(request).await.map_err(failed))
    }
}
