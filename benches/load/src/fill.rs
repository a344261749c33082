//! Writes every key once, so that workloads that read find something.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::task::JoinSet;
use tonic::Status;

use super::args::LoadArgs;
use super::ledger::Ledger;
use super::load::runtime;
use super::target::{Api, Connection, Target};
use super::workload::{Shared, Source};
use flotilla_cli_common::failure::Failure;

/// Puts per transaction: below etcd's default limits of 128 operations and 1.5 MiB.
const KEYS: u64 = 100;
const BYTES: u64 = 1 << 20;
/// Connections that write, each one request at a time: transactions by etcd's API, single keys by Consul's.
const CONNS_ETCD: usize = 4;
const CONNS_CONSUL: usize = 64;

/// Fills a server.
pub(super) fn fill(args: &LoadArgs, target: &Target, ledger: &Arc<Ledger>) -> Result<(), Failure> {
    let shared = Shared::new(args, args.seed);
    let next = Arc::new(AtomicU64::new(0));
    let batch = (BYTES / (args.val_size + args.key_size).max(1) as u64).clamp(1, KEYS);
    let conns = match target.api {
        Api::Etcd | Api::Ranged(_) => CONNS_ETCD,
        Api::Consul => CONNS_CONSUL,
    };
    runtime()?.block_on(async {
        let mut tasks = JoinSet::new();
        for (number, connection) in target.connect(conns).await?.into_iter().enumerate() {
            let seed = args.seed + number as u64;
            let mut source = Source::new(args, target.api.clone(), shared.clone(), seed);
            let (next, keys, ledger) = (next.clone(), args.key_space, ledger.clone());
            tasks.spawn(async move {
                loop {
                    let from = next.fetch_add(batch, Ordering::Relaxed);
                    if from >= keys {
                        return Ok(());
                    }
                    let some = from..keys.min(from + batch);
                    write(&connection, &mut source, &ledger, some).await?;
                }
            });
        }
        while let Some(joined) = tasks.join_next().await {
            let result: Result<(), Status> = joined.expect("a filling task does not panic");
            result.map_err(|status| {
                let doing = format!("filling {}", target.name);
                Failure::failed(doing, format!("{:?}: {}", status.code(), status.message()))
            })?;
        }
        Ok(())
    })
}

async fn write(
    connection: &Connection,
    source: &mut Source,
    ledger: &Ledger,
    keys: Range<u64>,
) -> Result<(), Status> {
    if let Connection::Consul(_) = connection {
        for key in keys {
            let put = source.put(key, None);
            ledger.send(connection, put).await?;
        }
        return Ok(());
    }
    ledger
        .send(connection, source.put_all(keys))
        .await
        .map(drop)
}
