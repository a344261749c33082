//! The commands that use the administration service: `flotilla upgrade finish`, `ranges set`, and the details of `ranges list`.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flotilla_cli_common::connect::Connection;
use flotilla_cli_common::failure::Cause;
use flotilla_client::Client;
use flotilla_ranges::pb;
use pb::admin_client::AdminClient;
use pb::restore_request::Step;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::ask::{DATABASE_PREFIX, ServerArgs};
use super::line;
use super::names::Names;
use crate::failure::{Failure, print};
use crate::text::one_line;
use crate::user::Caller;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The administration service of one member.
pub(super) struct Admin {
    client: AdminClient<Caller>,
    url: String,
    /// How long a step of a restore is retried.
    patience: Duration,
}

fn has_reason(status: &Status, reason: &str) -> bool {
    (status.metadata().get("flotilla-reason")).is_some_and(|sent| sent == reason)
}

impl Admin {
    pub(super) fn new(connection: &Connection, patience: Duration) -> Self {
        Self {
            client: AdminClient::new(connection.caller()).max_decoding_message_size(usize::MAX),
            url: connection.url.clone(),
            patience,
        }
    }

    pub(super) fn failed(&self, status: &Status) -> Failure {
        let (url, text) = (&self.url, status.message());
        Failure::Failed(match status.code() {
            Code::Unimplemented => {
                format!(
                    "{url} does not support this command; use the client URL of a member's default keyspace"
                )
            }
            _ if text.starts_with("flotilla: ") => text.to_owned(),
            _ => format!("{url}: {text}"),
        })
        .because(has_reason(status, "NO_KEYSPACE").then_some(Cause::NoKeyspace))
    }

    /// Sends one step of a restore, and retries it after errors that may pass.
    pub(super) async fn restore(&mut self, step: Step) -> Result<pb::RestoreResponse, Status> {
        let (request, begun) = (pb::RestoreRequest { step: Some(step) }, Instant::now());
        loop {
            let status = match self.client.restore(request.clone()).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            let is_busy = has_reason(&status, "BUSY");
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

    /// The SQL databases. etcd, and the port of a single keyspace, have none.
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

    async fn overview(&mut self) -> Result<pb::OverviewResponse, Failure> {
        let response = self.client.overview(pb::OverviewRequest {}).await;
        response
            .map(tonic::Response::into_inner)
            .map_err(|status| self.failed(&status))
    }

    async fn restoring(&mut self) -> Result<Vec<String>, Failure> {
        let response = self.client.list_restores(pb::ListRestoresRequest {}).await;
        Ok(response
            .map_err(|status| self.failed(&status))?
            .into_inner()
            .keyspaces)
    }
}

/// The SQL databases, with their keyspaces.
pub(crate) async fn databases(connection: &Connection) -> Result<Vec<pb::Database>, Failure> {
    Admin::new(connection, Duration::ZERO).databases().await
}

/// The keyspace that a name such as `sql:shop` stands for; none for any other name.
pub(crate) async fn keyspace_of_database(
    connection: &Connection,
    name: &str,
) -> Result<Option<String>, Failure> {
    match name.strip_prefix(DATABASE_PREFIX) {
        Some(database) => Admin::new(connection, Duration::ZERO)
            .keyspace_of(database)
            .await
            .map(Some),
        None => Ok(None),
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
    let (response, overview, databases) =
        server.connected_to_admin(async |_: Client, mut admin: Admin| {
            let response = admin.client.configure(request).await;
            let response = response.map_err(|status| admin.failed(&status))?;
            Ok((
                response.into_inner(),
                admin.overview().await?,
                admin.databases().await?,
            ))
        })?;
    let settings = |keyspace: &pb::RangedKeyspace| {
        let (name, history) = (name_of(keyspace, &databases), keyspace.history_seconds);
        let quota =
            quota_of(&overview, keyspace).map(|quota| format!(", quota {}", size(quota.bytes)));
        let quota = quota.unwrap_or_default();
        match keyspace.replicas {
            0 => format!("{name}: history {history} s, replicas on all members{quota}\n"),
            replicas => format!("{name}: history {history} s, replicas {replicas}{quota}\n"),
        }
    };
    print(&match server.json {
        true => as_json(&response, &overview, |_, _| {}),
        false => response.keyspaces.iter().map(settings).collect(),
    })
}

/// Merges ranges, and returns their keyspace.
pub(super) fn merge(
    server: &ServerArgs,
    request: pb::MergeRequest,
) -> Result<pb::RangesResponse, Failure> {
    server.connected_to_admin(async |_: Client, mut admin: Admin| {
        let response = admin.client.merge(request).await;
        Ok(response
            .map_err(|status| admin.failed(&status))?
            .into_inner())
    })
}

/// The output of `flotilla ranges list`.
struct Listing {
    listed: pb::RangesResponse,
    restoring: Vec<String>,
    databases: Vec<pb::Database>,
    overview: pb::OverviewResponse,
    /// By range; empty without `--sizes`.
    sizes: BTreeMap<u64, u64>,
}

/// Runs `flotilla ranges list`.
pub(super) fn list(server: &ServerArgs, keyspace: String, with_sizes: bool) -> Result<(), Failure> {
    let listing = server.connected_to_admin(async |client: Client, mut admin: Admin| {
        let listed = client.list(pb::ListRequest { keyspace }).await;
        let listed = listed.map_err(|error| server.explain(error))?;
        let mut restoring = admin.restoring().await?;
        let mut sizes = BTreeMap::new();
        for range in ranges(&listed).filter(|_| with_sizes) {
            let response = admin.client.measure(pb::MeasureRequest { range }).await;
            let response = response.map_err(|status| admin.failed(&status))?;
            sizes.insert(range, response.into_inner().bytes);
        }
        let (mut databases, overview) = (admin.databases().await?, admin.overview().await?);
        let is_listed = |name: &String| listed.keyspaces.iter().any(|one| one.name == *name);
        restoring.retain(is_listed);
        databases.retain(|database| is_listed(&database.keyspace));
        Ok(Listing {
            listed,
            restoring,
            databases,
            overview,
            sizes,
        })
    })?;
    print(&match server.json {
        true => listing.json(),
        false => listing.text(
            &shown(server, &listing.listed, &listing.databases)?,
            &server.names()?,
        ),
    })
}

fn ranges(listed: &pb::RangesResponse) -> impl Iterator<Item = u64> {
    let ranges = listed.keyspaces.iter().flat_map(|one| &one.ranges);
    ranges.map(|range| range.number)
}

/// The name of a keyspace for people, who know that of a database as `sql:NAME`.
fn name_of(keyspace: &pb::RangedKeyspace, databases: &[pb::Database]) -> String {
    match databases.iter().find(|one| one.keyspace == keyspace.name) {
        Some(database) => format!("{DATABASE_PREFIX}{}", one_line(&database.name)),
        None => keyspace.name.clone(),
    }
}

/// The ranges as text. A database has its name, and the rows at which its ranges start.
pub(super) fn shown(
    server: &ServerArgs,
    listed: &pb::RangesResponse,
    databases: &[pb::Database],
) -> Result<String, Failure> {
    let (mut listed, mut tables) = (listed.clone(), None);
    for keyspace in &mut listed.keyspaces {
        let Some(database) = databases.iter().find(|one| one.keyspace == keyspace.name) else {
            continue;
        };
        keyspace.name = name_of(keyspace, databases);
        // The server hides the boundaries from a caller whom SQL does not admit.
        if keyspace.ranges.iter().all(|range| range.end.is_empty()) {
            for at in 1..keyspace.ranges.len() {
                keyspace.ranges[at - 1].end = "(hidden)".into();
                keyspace.ranges[at].start = "(hidden)".into();
            }
            continue;
        }
        let tables: &Value = match &tables {
            Some(known) => known,
            None => tables.insert(server.tables()?),
        };
        let mut all = tables["databases"].as_array().into_iter().flatten();
        let bounds = all
            .find(|one| one["name"] == *database.name)
            .map(|one| &one["bounds"]);
        for key in keyspace
            .ranges
            .iter_mut()
            .flat_map(|range| [&mut range.start, &mut range.end])
        {
            if let Some(text) = bounds.and_then(|bounds| bounds[STANDARD.encode(&key)].as_str()) {
                *key = text.to_owned().into();
            }
        }
    }
    Ok(line::keyspaces(&listed, &server.names()?))
}

fn quota_of<'a>(
    overview: &'a pb::OverviewResponse,
    keyspace: &pb::RangedKeyspace,
) -> Option<&'a pb::KeyspaceQuota> {
    (overview.quotas.iter()).find(|quota| quota.keyspace == keyspace.name)
}

fn size(bytes: u64) -> String {
    match bytes % (1 << 20) {
        0 => format!("{} MiB", bytes >> 20),
        _ => format!("{bytes} bytes"),
    }
}

/// One line for each keyspace, with its quota and the fields that `complete` adds.
fn as_json(
    listed: &pb::RangesResponse,
    overview: &pb::OverviewResponse,
    complete: impl Fn(&mut Value, &pb::RangedKeyspace),
) -> String {
    let line = |(line, keyspace): (&str, &pb::RangedKeyspace)| {
        let mut line: Value = serde_json::from_str(line).expect("each line is a JSON object");
        if let Some(quota) = quota_of(overview, keyspace) {
            line["quota_bytes"] = json!(quota.bytes);
            line["full"] = json!(quota.full);
        }
        complete(&mut line, keyspace);
        format!("{line}\n")
    };
    let lines = line::keyspaces_as_json(listed);
    lines.lines().zip(&listed.keyspaces).map(line).collect()
}

impl Listing {
    fn total(&self, keyspace: &pb::RangedKeyspace) -> Option<u64> {
        // The server hides the ranges from a user who may not read them.
        keyspace.ranges.first()?;
        (keyspace.ranges.iter())
            .map(|range| self.sizes.get(&range.number))
            .sum()
    }

    /// The total size and the quota of a keyspace, if either is known.
    fn usage(&self, keyspace: &pb::RangedKeyspace) -> Option<String> {
        let quota = quota_of(&self.overview, keyspace).map(|quota| match quota.full {
            true => format!(
                "a quota of {}; it is full, and refuses puts",
                size(quota.bytes)
            ),
            false => format!("a quota of {}", size(quota.bytes)),
        });
        let total = self
            .total(keyspace)
            .map(|bytes| format!("{bytes} bytes in total"));
        let facts: Vec<_> = total.into_iter().chain(quota).collect();
        (!facts.is_empty()).then(|| {
            format!(
                "{} has {}\n",
                name_of(keyspace, &self.databases),
                facts.join(" and ")
            )
        })
    }

    fn text(&self, lines: &str, names: &Names) -> String {
        // The first lines are those of the ranges, in their order.
        let mut sizes = ranges(&self.listed).map(|range| self.sizes.get(&range));
        let with_size = |line: &str| match sizes.next().flatten() {
            Some(bytes) => format!("{line}, {bytes} bytes\n"),
            None => format!("{line}\n"),
        };
        let closed = (self.restoring.iter())
            .map(|name| format!("{name} is being restored, and refuses requests\n"));
        let zone = |one: &pb::MemberZone| {
            format!("{} is in the zone {}\n", names.label(one.member), one.zone)
        };
        lines
            .lines()
            .map(with_size)
            .chain(closed)
            .chain((self.listed.keyspaces.iter()).filter_map(|one| self.usage(one)))
            .chain(self.overview.zones.iter().map(zone))
            .collect()
    }

    fn json(&self) -> String {
        as_json(&self.listed, &self.overview, |line, keyspace| {
            line["restoring"] = json!(self.restoring.contains(&keyspace.name));
            if let Some(database) = self
                .databases
                .iter()
                .find(|one| one.keyspace == keyspace.name)
            {
                line["database"] = json!(database.name);
            }
            if let Some(bytes) = self.total(keyspace) {
                line["bytes"] = json!(bytes);
            }
            for (place, range) in keyspace.ranges.iter().enumerate() {
                if let Some(bytes) = self.sizes.get(&range.number) {
                    line["ranges"][place]["bytes"] = json!(bytes);
                }
            }
        })
    }
}
