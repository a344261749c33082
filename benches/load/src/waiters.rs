//! `flotilla bench waiters`: clients that wait for the instances of a service, as proxies and templates do, and as many that ask for them
//! each time. Compares the CPU that an answer costs the server.

use std::time::Duration;

use clap::{Args, value_parser};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::compare::Ratios;
use super::consul::{Consul, WAITING};
use super::http1::{self, Connection, Page};
use super::load::runtime;
use super::procs;
use flotilla_cli_common::failure::{Failure, print};
use flotilla_cli_common::files;

/// The name of the service, and the beginning of those of its nodes.
const NAME: &str = "flotilla-bench";
/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// Flags of `flotilla bench waiters`.
#[derive(Args, Clone, Debug)]
pub(super) struct WaitersArgs {
    /// URL of Consul's API
    #[arg(
        long = "endpoints",
        visible_alias = "endpoint",
        default_value = "http://127.0.0.1:8500",
        value_name = "URL"
    )]
    endpoint: String,
    /// Local process ids of the server
    #[arg(long, value_name = "PID", value_delimiter = ',', required = true)]
    pids: Vec<u32>,
    /// Number of clients, each with its own connection
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=20_000))]
    clients: u32,
    /// Number of service instances; they are registered first and removed at the end
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    instances: u32,
    /// Responses per client and round, both when polling and when blocking
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=10_000))]
    answers: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Accept compressed responses, as the Go client does
    #[arg(long)]
    gzip: bool,
}

/// Registers a service, measures, and removes it again.
pub(super) fn run(args: &WaitersArgs) -> Result<(), Failure> {
    // What is missing shows in the first connection that fails.
    let _ = files::raise_limit();
    runtime()?.block_on(async {
        let consul = Consul::open(&args.endpoint).await?;
        let measured = measure(args, &consul).await;
        for number in 0..args.instances {
            let node = json!({ "Node": format!("{NAME}-{number}") });
            consul.put("/v1/catalog/deregister", &node).await?;
        }
        measured
    })
}

/// Registers an instance, or changes its port.
async fn register(consul: &Consul, number: u32, port: u32) -> Result<(), Failure> {
    let (node, id) = (format!("{NAME}-{number}"), format!("{NAME}-{number}"));
    let check = format!("service:{id}");
    let registration = json!({
        "Node": node,
        "Address": "192.0.2.1",
        "Service": { "ID": id, "Service": NAME, "Port": port, "Tags": ["primary", "v1"], "Meta": { "version": "1.0.0" } },
        "Check": { "CheckID": check, "Name": "alive", "Status": "passing", "ServiceID": id },
    });
    consul.put("/v1/catalog/register", &registration).await?;
    Ok(())
}

async fn measure(args: &WaitersArgs, consul: &Consul) -> Result<(), Failure> {
    for number in 0..args.instances {
        register(consul, number, 0).await?;
    }
    let mut clients = Vec::new();
    for _ in 0..args.clients {
        clients.push(Connection::open(&consul.url).await?);
    }
    let answers = f64::from(args.answers) * f64::from(args.clients);
    let micros = |cpu: Duration| cpu.as_secs_f64() * 1e6 / answers;
    let mut ratios = Vec::new();
    for round in 1..=args.rounds {
        let before = procs::cpu(&args.pids)?;
        for _ in 0..args.answers {
            answered(begin(args, &clients, "?")).await?;
        }
        let between = procs::cpu(&args.pids)?;
        for change in 1..=args.answers {
            wait(args, consul, &clients, change + round * args.answers).await?;
        }
        let after = procs::cpu(&args.pids)?;
        let (asked, waited) = (micros(between - before), micros(after - between));
        print(&format!(
            "round {round}: {asked:.1} us of the server's CPU for a client that asks, {waited:.1} us for one that waits\n"
        ))?;
        ratios.push(waited / asked);
    }
    let ratios = Ratios::new(ratios);
    print(&format!(
        "one that waits over one that asks, median [95 % of the mean] (rounds): {ratios}\n"
    ))
}

/// Sends the query of all clients.
fn begin(
    args: &WaitersArgs,
    clients: &[Connection],
    query: &str,
) -> JoinSet<Result<Page, tonic::Status>> {
    let path = format!("/v1/health/service/{NAME}{query}");
    let request = match args.gzip {
        false => http1::get(path),
        true => http1::get_compressed(path),
    };
    let mut asking = JoinSet::new();
    for client in clients {
        let (client, request) = (client.clone(), request.clone());
        asking.spawn(async move { client.ask(&request, false).await });
    }
    asking
}

/// Waits for all answers. Returns the lowest index among them.
async fn answered(mut asking: JoinSet<Result<Page, tonic::Status>>) -> Result<u64, Failure> {
    let mut index = u64::MAX;
    let all = async {
        while let Some(done) = asking.join_next().await {
            let page = done.expect("a client does not panic");
            let page =
                page.map_err(|status| Failure::failed("querying a service", status.message()))?;
            index = index.min(page.index);
        }
        Ok(index)
    };
    let late = |_| Err(Failure::Failed("a client's request timed out".to_owned()));
    timeout(PATIENCE, all).await.unwrap_or_else(late)
}

/// Has all clients wait, changes an instance, and sees that all hear of it.
async fn wait(
    args: &WaitersArgs,
    consul: &Consul,
    clients: &[Connection],
    port: u32,
) -> Result<(), Failure> {
    let others = consul.gauge(WAITING).await?;
    let index = consul
        .get(&format!("/v1/health/service/{NAME}"))
        .await?
        .index;
    let waiting = begin(args, clients, &format!("?index={index}"));
    let all = others + clients.len() as u64;
    consul.until_waiting(|waiting| waiting >= all).await?;
    register(consul, 0, port).await?;
    match answered(waiting).await? {
        newest if newest > index => Ok(()),
        _ => Err(Failure::Failed(
            "a blocking query returned although nothing had changed".to_owned(),
        )),
    }
}
