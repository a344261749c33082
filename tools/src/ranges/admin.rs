//! The commands that use the administration service: `flotilla upgrade finish`, `ranges set`, and the details of `ranges list`.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_cli_common::connect::Connection;
use flotilla_client::Client;
use kv_server::pb_ranged as pb;
use pb::admin_client::AdminClient;
use pb::restore_request::Step;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::ask::ServerArgs;
use super::line;
use super::names::Names;
use crate::failure::{Failure, print};
use crate::user::Caller;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The administration service of one member.
pub(super) struct Admin {
    client: AdminClient<Caller>,
    url: String,
    /// How long a step of a restore is retried.
    patience: Duration,
}

impl Admin {
    pub(super) fn new(connection: &Connection, patience: Duration) -> Self {
        Self {
            client: AdminClient::new(connection.caller()),
            url: connection.url.clone(),
            patience,
        }
    }

    pub(super) fn failed(&self, status: &Status) -> Failure {
        let (url, text) = (&self.url, status.message());
        Failure::Failed(match status.code() {
            Code::Unimplemented => {
                format!("{url} does not support this command; upgrade that member")
            }
            _ if text.starts_with("flotilla: ") => text.to_owned(),
            _ => format!("{url}: {text}"),
        })
    }

    /// Sends one step of a restore, and retries it after errors that may pass.
    pub(super) async fn restore(&mut self, step: Step) -> Result<pb::RestoreResponse, Status> {
        let (request, begun) = (pb::RestoreRequest { step: Some(step) }, Instant::now());
        loop {
            let status = match self.client.restore(request.clone()).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            let is_busy =
                (status.metadata().get("flotilla-reason")).is_some_and(|why| why == "BUSY");
            let may_pass = matches!(
                status.code(),
                Code::Unavailable | Code::Unknown | Code::Cancelled
            );
            if !(is_busy || may_pass) || begun.elapsed() >= self.patience {
                return Err(status);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The SQL databases. An older member has none.
    pub(super) async fn databases(&mut self) -> Result<Vec<pb::Database>, Failure> {
        match self.list_databases().await {
            Err(status) if status.code() == Code::Unimplemented => Ok(Vec::new()),
            listed => listed.map_err(|status| self.failed(&status)),
        }
    }

    pub(super) async fn list_databases(&mut self) -> Result<Vec<pb::Database>, Status> {
        let listed = self
            .client
            .list_databases(pb::ListDatabasesRequest {})
            .await?;
        Ok(listed.into_inner().databases)
    }

    /// The keyspace of a SQL database.
    pub(super) async fn keyspace_of(&mut self, database: &str) -> Result<String, Failure> {
        let mut all = self.databases().await?.into_iter();
        let found = all.find(|one| one.name == database).map(|one| one.keyspace);
        found.ok_or_else(|| {
            Failure::Failed(format!(
                "there is no database {database:?}, or it has never been written to; \"flotilla ranges list\" lists the databases"
            ))
        })
    }

    /// An older member has no such keyspaces.
    async fn restoring(&mut self) -> Result<Vec<String>, Failure> {
        match self.client.list_restores(pb::ListRestoresRequest {}).await {
            Ok(response) => Ok(response.into_inner().keyspaces),
            Err(status) if status.code() == Code::Unimplemented => Ok(Vec::new()),
            Err(status) => Err(self.failed(&status)),
        }
    }
}

/// Runs `flotilla upgrade finish`.
pub(super) fn finish_upgrade(server: &ServerArgs) -> Result<(), Failure> {
    let version = server.connected_to_admin(async |_: Client, mut admin: Admin| {
        let response = admin
            .client
            .finish_upgrade(pb::FinishUpgradeRequest {})
            .await;
        let response = response.map_err(|status| admin.failed(&status))?;
        Ok(response.into_inner().protocol_version)
    })?;
    print(&match server.json {
        true => format!("{}\n", json!({"protocol_version": version})),
        false => format!(
            "all members use protocol version {version}; older versions are refused from now on\n"
        ),
    })
}

/// Runs `flotilla ranges set`.
pub(super) fn configure(server: &ServerArgs, request: pb::ConfigureRequest) -> Result<(), Failure> {
    let response = server.connected_to_admin(async |_: Client, mut admin: Admin| {
        let response = admin.client.configure(request).await;
        Ok(response
            .map_err(|status| admin.failed(&status))?
            .into_inner())
    })?;
    let settings = |keyspace: &pb::RangedKeyspace| {
        let (name, history) = (&keyspace.name, keyspace.history_seconds);
        match keyspace.replicas {
            0 => format!("{name}: history {history} s, replicas on all members\n"),
            replicas => format!("{name}: history {history} s, replicas {replicas}\n"),
        }
    };
    print(&match server.json {
        true => line::keyspaces_as_json(&response),
        false => response.keyspaces.iter().map(settings).collect(),
    })
}

/// Runs `flotilla ranges list`.
pub(super) fn list(server: &ServerArgs, keyspace: String, with_sizes: bool) -> Result<(), Failure> {
    let (listed, mut restoring, mut databases, sizes) =
        server.connected_to_admin(async |client: Client, mut admin: Admin| {
            let listed = client.list(pb::ListRequest { keyspace }).await;
            let listed = listed.map_err(|error| server.explain(error))?;
            let restoring = admin.restoring().await?;
            let mut sizes = BTreeMap::new();
            for range in ranges(&listed).filter(|_| with_sizes) {
                let response = admin.client.measure(pb::MeasureRequest { range }).await;
                let response = response.map_err(|status| admin.failed(&status))?;
                sizes.insert(range, response.into_inner().bytes);
            }
            Ok((listed, restoring, admin.databases().await?, sizes))
        })?;
    restoring.retain(|name| listed.keyspaces.iter().any(|one| one.name == *name));
    databases.retain(|database| (listed.keyspaces.iter()).any(|one| one.name == database.keyspace));
    print(&match server.json {
        true => list_as_json(&listed, &restoring, &databases, &sizes),
        false => list_as_text(&listed, &restoring, &databases, &sizes, &server.names()?),
    })
}

fn ranges(listed: &pb::RangesResponse) -> impl Iterator<Item = u64> {
    let ranges = listed.keyspaces.iter().flat_map(|one| &one.ranges);
    ranges.map(|range| range.number)
}

fn list_as_text(
    listed: &pb::RangesResponse,
    restoring: &[String],
    databases: &[pb::Database],
    sizes: &BTreeMap<u64, u64>,
    names: &Names,
) -> String {
    // The first lines are those of the ranges, in their order.
    let mut sizes = ranges(listed).map(|range| sizes.get(&range));
    let with_size = |line: &str| match sizes.next().flatten() {
        Some(bytes) => format!("{line}, {bytes} bytes\n"),
        None => format!("{line}\n"),
    };
    let closed =
        (restoring.iter()).map(|name| format!("{name} is being restored, and refuses requests\n"));
    let database =
        |one: &pb::Database| format!("{} is the SQL database {:?}\n", one.keyspace, one.name);
    line::keyspaces(listed, names)
        .lines()
        .map(with_size)
        .chain(closed)
        .chain(databases.iter().map(database))
        .collect()
}

fn list_as_json(
    listed: &pb::RangesResponse,
    restoring: &[String],
    databases: &[pb::Database],
    sizes: &BTreeMap<u64, u64>,
) -> String {
    let complete = |(line, keyspace): (&str, &pb::RangedKeyspace)| {
        let mut line: Value = serde_json::from_str(line).expect("each line is a JSON object");
        line["restoring"] = json!(restoring.contains(&keyspace.name));
        if let Some(database) = databases.iter().find(|one| one.keyspace == keyspace.name) {
            line["database"] = json!(database.name);
        }
        for (place, range) in keyspace.ranges.iter().enumerate() {
            if let Some(bytes) = sizes.get(&range.number) {
                line["ranges"][place]["bytes"] = json!(bytes);
            }
        }
        format!("{line}\n")
    };
    let lines = line::keyspaces_as_json(listed);
    lines.lines().zip(&listed.keyspaces).map(complete).collect()
}
