//! A job queue under tokio, with typed tables and async transactions.
//!
//! ```text
//! $ cargo run -p flotilla-db --features json --example queue
//! ```
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use flotilla::Db;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

#[derive(Serialize, Deserialize)]
struct Job {
    task: String,
}

/// Moves jobs from `todo` to `done` until none is left.
async fn work(db: Db) -> flotilla::Result<()> {
    let todo = db.table::<u64, Job>("todo");
    let done = db.table::<u64, Job>("done");
    loop {
        // A future that is spawned needs a closure that owns what it uses.
        let (todo, done) = (todo.clone(), done.clone());
        let moved = db.transact_async(async move |txn| {
            let Some((id, job)) = txn.table(&todo).iter().next().transpose()? else {
                return Ok(None);
            };
            txn.table(&todo).delete(&id)?;
            txn.table(&done).put(&id, &job)?;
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
    let todo = db.table::<u64, Job>("todo");
    db.transact_async(async |txn| {
        for (id, task) in (1..).zip(["rig", "sail", "moor"]) {
            let task = task.to_owned();
            txn.table(&todo).put(&id, &Job { task })?;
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
