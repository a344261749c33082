//! `flotilla keyspaces`: the names that `--keyspace` takes, with their kinds.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use flotilla::{Db, KeyspaceKind};
use flotilla_cli_common::connect::{ConnectArgs, Connector, runtime};
use flotilla_cli_common::table::columns;
use flotilla_client::{ErrorKind, pb};
use serde_json::{Value, json};

use super::{local, ranged, target};
use crate::failure::{Failure, print};

#[derive(Args)]
pub(super) struct KeyspacesArgs {
    /// Use the data directory of a stopped server instead of connecting
    #[arg(long, value_name = "DIR", conflicts_with_all = ["endpoints", "timeout"])]
    data_dir: Option<PathBuf>,
    /// Print JSON Lines
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    /// Seconds to wait for a response
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
}

/// Names and kinds.
type Listed = Vec<(String, &'static str)>;

pub(super) fn run(args: &KeyspacesArgs) -> Result<(), Failure> {
    let all = match &args.data_dir {
        Some(dir) => of_directory(dir).map_err(local::failed)?,
        None => {
            let connector = args.connect.open(Duration::from_secs(args.timeout))?;
            runtime()?.block_on(of_server(&connector))?
        }
    };
    let mut text = String::new();
    if args.json {
        text.extend(
            all.iter()
                .map(|(name, kind)| format!("{}\n", json!({ "name": name, "kind": kind }))),
        );
    } else {
        let rows = all
            .into_iter()
            .map(|(name, kind)| vec![name, kind.to_owned()]);
        columns(&mut text, &["NAME", "KIND"], rows.collect());
    }
    print(&text)
}

fn of_directory(dir: &Path) -> flotilla::Result<Listed> {
    let all = Db::options()
        .create(false)
        .read_only(true)
        .open(dir)?
        .all_keyspaces()?;
    let named = all.into_iter().map(|one| match one.kind {
        KeyspaceKind::Etcd => (one.name, "etcd"),
        KeyspaceKind::Consul => (one.name, "consul"),
        KeyspaceKind::Ranged => (one.name, "ranged"),
        _ => (format!("sql:{}", one.name), "sql"),
    });
    Ok(named.collect())
}

async fn of_server(connector: &Connector) -> Result<Listed, Failure> {
    let connection = connector.connect().await?;
    let page = flotilla_cli_common::http::page(
        &connection.url,
        "/health?detail&serializable=true",
        connector.tls.as_ref(),
    );
    let page = tokio::time::timeout(connector.timeout, page)
        .await
        .ok()
        .flatten();
    let health: Value = serde_json::from_str(&page.unwrap_or_default()).unwrap_or_default();
    let Some(replicated) = health["keyspaces"].as_array() else {
        let text = "it does not list keyspaces; use a client URL of Flotilla's default keyspace";
        return Err(Failure::failed(&connection.url, text));
    };
    let mut all = vec![("default".to_owned(), "etcd")];
    for name in replicated
        .iter()
        .skip(1)
        .filter_map(|one| one["name"].as_str())
    {
        if let Ok(found) = target::locate(&connection, name).await? {
            all.push((
                name.to_owned(),
                if found.is_consul { "consul" } else { "etcd" },
            ));
        }
    }
    let client = ranged::client(&connection, connector.timeout, connector.timeout)?;
    let sharded = match client.list(pb::ListRequest::default()).await {
        Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(all),
        listed => listed.map_err(ranged::failed)?.keyspaces,
    };
    let databases = crate::ranges::databases(&connection).await?;
    all.extend(sharded.into_iter().map(|one| {
        match databases
            .iter()
            .find(|database| database.keyspace == one.name)
        {
            Some(database) => (format!("sql:{}", database.name), "sql"),
            None => (one.name, "ranged"),
        }
    }));
    Ok(all)
}
