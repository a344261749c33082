//! The cost of deleted keys: in time for the reader of a queue, and in disk space.

use std::time::{Duration, Instant};

use benches::compare::{Failure, median, thousands};

use crate::data::{BATCH, BULK, Shape, write_all};
use crate::options::Options;
use crate::report::{Table, megabytes};
use crate::stores::{self, Change, MEMORY, OURS, Store, TABLES, Tally};
use crate::system::{bytes_in, wait_until_idle};

const JOBS: Shape = Shape::Ascending;
/// The take is timed after each of this many equal parts of the jobs.
const STAGES: u64 = 10;
/// The single jobs that are timed after a stage.
const TIMED: usize = 31;
/// The longest wait for Flotilla, at a queue or for its space.
const WAIT_MAX: Duration = Duration::from_secs(90);

/// The jobs `head..tail` are waiting.
struct Queue<'a> {
    store: &'a dyn Store,
    head: u64,
    tail: u64,
}

impl Queue<'_> {
    fn append(&mut self, count: u64) -> Vec<Change> {
        self.tail += count;
        (self.tail - count..self.tail)
            .map(|job| JOBS.put(job))
            .collect()
    }

    /// Appends `count` jobs, finds the first job, and deletes `count` jobs. Returns the microseconds that finding it took.
    fn work(&mut self, count: u64) -> Result<f64, Failure> {
        let appended = self.append(count);
        self.store.write(&appended)?;
        let (mut tally, start) = (Tally::up_to(1), Instant::now());
        // The consumer does not remember its position, so the scan starts before all deleted keys.
        self.store.scan(b"0", &mut tally)?;
        let took = start.elapsed();
        if tally.first != JOBS.digest(self.head) {
            return Err(format!("the first key of the queue is not job {}", self.head).into());
        }
        let deleted: Vec<_> = (self.head..self.head + count)
            .map(|job| JOBS.delete(job))
            .collect();
        self.head += count;
        self.store.write(&deleted)?;
        Ok(took.as_secs_f64() * 1e6)
    }

    /// The median cost of a take over single jobs.
    fn cost(&mut self) -> Result<f64, Failure> {
        let times: Result<Vec<f64>, Failure> = (0..TIMED).map(|_| self.work(1)).collect();
        Ok(median(times?))
    }
}

/// Returns the cost of a take at the start and after each stage. Stops after the stage in which `limit` passes.
fn costs(
    store: &dyn Store,
    backlog: u64,
    stage: u64,
    limit: Duration,
) -> Result<Vec<f64>, Failure> {
    write_all(
        store,
        (0..backlog).map(|job| JOBS.put(job)),
        BULK,
        Duration::MAX,
    )?;
    wait_until_idle();
    let mut queue = Queue {
        store,
        head: 0,
        tail: backlog,
    };
    let mut costs = vec![queue.cost()?];
    let start = Instant::now();
    for _ in 0..STAGES {
        for _ in 0..stage / BATCH as u64 {
            queue.work(BATCH as u64)?;
        }
        costs.push(queue.cost()?);
        if start.elapsed() > limit {
            break;
        }
    }
    Ok(costs)
}

pub(crate) fn queue(options: &Options) -> Result<Table, Failure> {
    let caption = "Microseconds to take the first key of a queue, with 64 MiB. Jobs pass in batches of 1,000. Single jobs are timed at \
                   the start and after each tenth. Slow databases stop early.";
    let header =
        "backlog | database | jobs | at the start | at the end | end ÷ start | worst tenth ÷ start";
    let mut table = Table::new(caption, header);
    let stage = (options.keys / STAGES).next_multiple_of(BATCH as u64);
    for backlog in [0, options.keys] {
        for &name in &options.engines {
            eprintln!("  queue in {name}");
            let dir = tempfile::tempdir_in(&options.dir)?;
            let store = stores::open(name, dir.path(), MEMORY)?;
            let limit = if name == OURS {
                WAIT_MAX
            } else {
                options.limit / 2
            };
            let costs = costs(&*store, backlog, stage, limit)?;
            let stages = costs.len() - 1;
            let (first, last) = (costs[0], costs[stages]);
            let worst = costs[1..].iter().copied().fold(0.0, f64::max);
            table.row(&[
                thousands(backlog as f64),
                name.to_owned(),
                thousands(stages as f64 * stage as f64),
                format!("{first:.1}"),
                format!("{last:.1}"),
                format!("{:.1}", last / first),
                format!("{:.1}", worst / first),
            ]);
        }
    }
    Ok(table)
}

/// Deletes 19 of 20 keys and compacts the history. Then only watches the size of the tables.
pub(crate) fn space(options: &Options) -> Result<Table, Failure> {
    let dir = tempfile::tempdir_in(&options.dir)?;
    let db = flotilla::Db::options().memory(MEMORY).open(dir.path())?;
    let tables = dir.path().join(TABLES);
    let puts = (0..options.keys).map(|number| Shape::Short.put(number));
    write_all(&db, puts, BATCH, Duration::MAX)?;
    wait_until_idle();
    let filled = bytes_in(&tables)?;
    let deleted = (0..options.keys).filter(|number| !number.is_multiple_of(20));
    write_all(
        &db,
        deleted.map(|number| Shape::Short.delete(number)),
        BATCH,
        Duration::MAX,
    )?;
    // An empty batch returns the current revision.
    db.compact(db.write(flotilla::Batch::new())?)?;
    let start = Instant::now();
    let seconds = loop {
        if bytes_in(&tables)? <= filled / 10 {
            break format!("{:.1}", start.elapsed().as_secs_f64());
        }
        if start.elapsed() > WAIT_MAX {
            break format!("more than {}", WAIT_MAX.as_secs());
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    wait_until_idle();
    let caption = format!(
        "Flotilla's disk space after deleting 95 % of {} keys and compacting the history, with no reads or writes afterwards.",
        thousands(options.keys as f64),
    );
    let header = "tables before, MB | seconds until a tenth is left | tables after, MB | all files after, MB";
    let mut table = Table::new(&caption, header);
    table.row(&[
        megabytes(filled),
        seconds,
        megabytes(bytes_in(&tables)?),
        megabytes(bytes_in(dir.path())?),
    ]);
    Ok(table)
}
