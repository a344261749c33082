//! `flotilla bench checks`: services with HTTP checks whose results stay the same. Says what they cost the server: CPU, and entries in its
//! log. The checks ask this process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::args::parse_duration;
use super::consul::{Consul, LAST_INDEX};
use super::load::runtime;
use super::procs;
use flotilla_cli_common::failure::{Failure, print};

/// What the names of the services begin with.
const NAME: &str = "flotilla-bench";
/// Connections that register services, and remove them.
const CONNS: u32 = 64;
/// Until all checks have passed.
const PATIENCE: Duration = Duration::from_secs(120);
/// Without a new entry for so long, the log is at rest.
const REST: Duration = Duration::from_millis(500);
/// The part of the probes that has to come, or the figures are of something else.
const PROBES_MIN: f64 = 0.8;
const REQUEST_BYTES_MAX: usize = 8 << 10;
const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

/// Flags of `flotilla bench checks`.
#[derive(Args, Clone, Debug)]
pub(super) struct ChecksArgs {
    /// URL of Consul's API; the server must run on this machine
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
    /// Number of services, each with one check; they are registered first and removed at the end
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u32).range(1..=100_000))]
    checks: u32,
    /// Interval between the probes of a check
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    interval: Duration,
    /// How long to measure
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    duration: Duration,
}

/// Registers the services, measures, and removes them again.
pub(super) fn run(args: &ChecksArgs) -> Result<(), Failure> {
    if args.interval < Duration::from_secs(1) || args.duration.is_zero() {
        let text = "--interval must be at least 1s, and --duration must not be zero";
        return Err(Failure::Usage(text.to_owned()));
    }
    let probes = Arc::new(AtomicU64::new(0));
    let port = listen(&probes)?;
    runtime()?.block_on(async {
        let consul = Consul::open(&args.endpoint).await?;
        let measured = measure(args, &consul, port, &probes).await;
        let deregister = |number| {
            let path = format!("/v1/agent/service/deregister/{NAME}-{number}");
            (path, Value::Null)
        };
        // One that was never registered is missing, and says nothing new.
        let removed = put_each(args, deregister).await;
        measured.and(removed)
    })
}

/// Answers probes on a thread of its own, until the process ends, and counts them. Returns its port.
fn listen(probes: &Arc<AtomicU64>) -> Result<u16, Failure> {
    let failed = |error| Failure::failed("listening for the checks", error);
    let runtime = runtime()?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"));
    let listener = listener.map_err(failed)?;
    let port = listener.local_addr().map_err(failed)?.port();
    let probes = Arc::clone(probes);
    let serve = async move {
        loop {
            // A check that is not answered fails, and shows in the log.
            let Ok((socket, _)) = listener.accept().await else {
                continue;
            };
            let probes = Arc::clone(&probes);
            tokio::spawn(async move {
                if answer(socket).await.is_ok() {
                    probes.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    };
    let thread = thread::Builder::new().name("bench-answers".to_owned());
    let spawned = thread.spawn(move || runtime.block_on(serve));
    spawned.map_err(failed)?;
    Ok(port)
}

async fn answer(mut socket: TcpStream) -> std::io::Result<()> {
    let mut request = Vec::with_capacity(512);
    while !request.ends_with(b"\r\n\r\n") && request.len() < REQUEST_BYTES_MAX {
        if socket.read_buf(&mut request).await? == 0 {
            break;
        }
    }
    socket.write_all(ANSWER).await
}

/// Sends a request about each service, by its number, on several connections.
async fn put_each(
    args: &ChecksArgs,
    request: impl Fn(u32) -> (String, Value),
) -> Result<(), Failure> {
    let mut tasks = JoinSet::new();
    for first in 0..CONNS.min(args.checks) {
        let consul = Consul::open(&args.endpoint).await?;
        let some = (first..args.checks).step_by(CONNS as usize);
        let requests: Vec<_> = some.map(&request).collect();
        tasks.spawn(async move {
            for (path, body) in requests {
                consul.put(&path, &body).await?;
            }
            Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.expect("a registration does not panic")?;
    }
    Ok(())
}

/// Waits until all checks pass, and the log is at rest.
async fn settle(args: &ChecksArgs, consul: &Consul, probes: &AtomicU64) -> Result<(), Failure> {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        let index = consul.gauge(LAST_INDEX).await?;
        sleep(REST).await;
        if consul.gauge(LAST_INDEX).await? != index
            || probes.load(Ordering::Relaxed) < args.checks.into()
        {
            continue;
        }
        let critical = consul.json("/v1/health/state/critical").await?;
        let is_own = |check: &Value| {
            let name = check["ServiceName"].as_str();
            name.is_some_and(|name| name.starts_with(NAME))
        };
        if !critical.as_array().into_iter().flatten().any(is_own) {
            return Ok(());
        }
    }
    Err(Failure::Failed(format!(
        "after {PATIENCE:?} some checks still do not pass, or another client is writing to {}",
        consul.url
    )))
}

async fn measure(
    args: &ChecksArgs,
    consul: &Consul,
    port: u16,
    probes: &AtomicU64,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let register = |number| {
        let check = json!({
            "HTTP": format!("http://127.0.0.1:{port}/health/{number}"),
            "Interval": format!("{}ms", args.interval.as_millis()),
        });
        let name = format!("{NAME}-{number}");
        let service = json!({ "Name": name, "Port": port, "Check": check });
        ("/v1/agent/service/register".to_owned(), service)
    };
    put_each(args, register).await?;
    let registered = begun.elapsed().as_secs_f64();
    settle(args, consul, probes).await?;
    print(&format!(
        "{} services registered in {registered:.2} s; all pass after {:.2} s\n",
        args.checks,
        begun.elapsed().as_secs_f64()
    ))?;
    let index = consul.gauge(LAST_INDEX).await?;
    let (cpu, probed) = (procs::cpu(&args.pids)?, probes.load(Ordering::Relaxed));
    let begun = Instant::now();
    sleep(args.duration).await;
    let (took, cpu) = (begun.elapsed().as_secs_f64(), procs::cpu(&args.pids)? - cpu);
    let probed = probes.load(Ordering::Relaxed) - probed;
    let entries = consul.gauge(LAST_INDEX).await? - index;
    let cores = cpu.as_secs_f64() / took;
    print(&format!(
        "{probed} probes in {took:.1} s: {cores:.3} cores of the server, {entries} entries in its log\n"
    ))?;
    let expected = f64::from(args.checks) * took / args.interval.as_secs_f64();
    if (probed as f64) < expected.floor() * PROBES_MIN {
        return Err(Failure::Failed(format!(
            "received {probed} probes, expected {expected:.0}: the server or this machine is too busy"
        )));
    }
    Ok(())
}
