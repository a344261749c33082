//! A job queue under tokio, with maps and async transactions.
//!
//! ```text
//! $ cargo run -p flotilla-db --features json --example queue
//! ```
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use flotilla::{Db, Json, Map};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

#[derive(Serialize, Deserialize)]
struct Job {
    task: String,
}

const TODO: Map<'_, u64, Json<Job>> = Map::new("todo");
const DONE: Map<'_, u64, Json<Job>> = Map::new("done");

/// Moves jobs from `TODO` to `DONE` until none is left.
async fn work(db: Db) -> flotilla::Result<()> {
    loop {
        let moved = db.transact_async(async |txn| {
            let Some((id, job)) = txn.map(TODO)?.pop_first()? else {
                return Ok(None);
            };
            txn.map(DONE)?.put(id, &job)?;
            Ok(Some(job))
        });
        match moved.await? {
            Some(job) => println!("{}", job.task),
            None => return Ok(()),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let db = spawn_blocking(|| Db::open("queue.data")).await??;
    db.transact_async(async |txn| {
        for (id, task) in (1..).zip(["rig", "sail", "moor"]) {
            let task = task.to_owned();
            txn.map(TODO)?.put(id, &Job { task })?;
        }
        Ok(())
    })
    .await?;

    let workers = [db.clone(), db.clone()].map(|db| tokio::spawn(work(db)));
    for worker in workers {
        worker.await??;
    }
    Ok(spawn_blocking(|| db.close()).await??)
}
