//! Measurements that need a process of their own: resident memory, and the time to open after a kill.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use benches::compare::{Failure, median, take_turns};

use crate::batches::Dataset;
use crate::data::{Read, Shape};
use crate::options::Options;
use crate::reads::{exercise, rate, reader};
use crate::report::{Table, latencies};
use crate::stores::{self, MEMORY};
use crate::system::{resident_bytes_max, wait_until_idle, warm};

/// The first argument of a child process.
pub(crate) const FLAG: &str = "--child";

/// Threads that put while the process is killed.
const WRITERS: u64 = 16;
/// The slices of puts before each kill. The lengths differ because the time to open depends on the length of the log.
const KILLS: [u32; 5] = [2, 5, 10, 15, 25];
/// A child that nobody kills exits after this time.
const WRITING_MAX: Duration = Duration::from_secs(120);

fn command(task: &str, name: &str, set: &Dataset, number: u64) -> Result<Command, Failure> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args([FLAG, task, name])
        .arg(set.dir(name))
        .arg(number.to_string());
    command.stdout(Stdio::piped()).stderr(Stdio::inherit());
    Ok(command)
}

/// The main function of a child process. `args` follow [`FLAG`].
pub(crate) fn child(args: &[String]) -> Result<(), Failure> {
    match args {
        [task, name, dir, keys] if task == "get" => get(name, Path::new(dir), keys.parse()?),
        [task, name, dir, run] if task == "put" => put(name, Path::new(dir), run.parse()?),
        [task, name, dir, keys] if task == "cold" => {
            crate::cold::child(name, Path::new(dir), keys.parse()?)
        }
        [task, name, dir, count] => crate::maps::child(task, name, Path::new(dir), count.parse()?),
        _ => Err("wrong arguments for a child process".into()),
    }
}

/// Gets random keys. Prints the microseconds per get, the latencies and the peak of resident bytes, one per line.
fn get(name: &str, dir: &Path, keys: u64) -> Result<(), Failure> {
    let store = stores::open(name, dir, MEMORY)?;
    let gets = || reader(&*store, Shape::Short, keys, Read::Get);
    // A larger database needs more reads until its tables are merged.
    exercise(
        gets(),
        Duration::from_micros(keys).max(Duration::from_secs(1)),
    )?;
    wait_until_idle();
    let series = take_turns(vec![("", vec![gets()])], 5, Duration::from_millis(100))?;
    println!("{}", 1e6 / rate(&series[0]));
    println!("{}", latencies(&series[0]));
    println!("{}", resident_bytes_max()?);
    Ok(())
}

/// Prints the seconds from the start of `open` to the end of the first get. Then puts new keys until the process is killed.
fn put(name: &str, dir: &Path, run: u64) -> Result<(), Failure> {
    let start = Instant::now();
    let store = stores::open(name, dir, MEMORY)?;
    Read::Get.run(&*store, Shape::Short, 0, &mut Vec::new())?;
    println!("{}", start.elapsed().as_secs_f64());
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let store = &*store;
            scope.spawn(move || {
                let mut number = (1 + run * WRITERS + writer) << 32;
                while start.elapsed() < WRITING_MAX {
                    number += 1;
                    if let Err(error) = store.put(&Shape::Short.put(number)) {
                        eprintln!("db-compare: {error}");
                        std::process::exit(1);
                    }
                }
            });
        }
    });
    Ok(())
}

pub(crate) fn memory(set: &Dataset) -> Result<Table, Failure> {
    let caption = format!(
        "Gets in a process of its own, with 64 MiB: {}. Resident memory includes the program and mapped files.",
        set.describe(),
    );
    let header = "database | get, us | p50, p99, us | peak resident, MiB | resident ÷ budget";
    let mut table = Table::new(&caption, header);
    let mut ours = None;
    for &name in &set.engines {
        warm(&set.dir(name))?;
        let output = command("get", name, set, set.keys)?.output()?;
        let text = String::from_utf8(output.stdout)?;
        let lines: Vec<&str> = text.lines().collect();
        let (true, &[cost, times, resident]) = (output.status.success(), &lines[..]) else {
            return Err(format!("the process of {name} failed: {}", output.status).into());
        };
        let (cost, resident) = (cost.parse::<f64>()?, resident.parse::<f64>()?);
        table.row(&[
            name.to_owned(),
            format!("{cost:.2} ({:.2})", cost / *ours.get_or_insert(cost)),
            times.to_owned(),
            format!("{:.0}", resident / f64::from(1 << 20)),
            format!("{:.2}", resident / MEMORY as f64),
        ]);
    }
    Ok(table)
}

/// Starts a child that puts, and kills it after `writing`. Returns the milliseconds that it took to open the database.
fn open_and_kill(name: &str, set: &Dataset, run: u64, writing: Duration) -> Result<f64, Failure> {
    let mut child = command("put", name, set, run)?.spawn()?;
    let mut line = String::new();
    let read = child
        .stdout
        .as_mut()
        .map(|output| BufReader::new(output).read_line(&mut line));
    std::thread::sleep(writing);
    let exited = child.try_wait();
    child.kill()?;
    child.wait()?;
    read.transpose()?;
    if exited?.is_some() || line.is_empty() {
        return Err(format!("the process of {name} exited before it was killed").into());
    }
    Ok(line.trim().parse::<f64>()? * 1e3)
}

pub(crate) fn open(set: &Dataset, options: &Options) -> Result<Table, Failure> {
    let mut times = vec![Vec::new(); set.engines.len()];
    for name in &set.engines {
        warm(&set.dir(name))?;
    }
    // The first child opens a closed database. Each later one recovers from the kill of its predecessor.
    for (run, slices) in KILLS.into_iter().chain([0]).enumerate() {
        for (name, times) in set.engines.iter().zip(&mut times) {
            times.push(open_and_kill(
                name,
                set,
                run as u64,
                slices * options.slice,
            )?);
        }
    }
    let caption = format!(
        "Milliseconds to open and get one key: {}. The process is killed {} times while {WRITERS} threads put single keys.",
        set.describe(),
        KILLS.len(),
    );
    let mut table = Table::new(
        &caption,
        "database | after a close | after a kill, median | slowest",
    );
    let ours = median(times[0][1..].to_vec());
    for (&name, times) in set.engines.iter().zip(&times) {
        let killed = median(times[1..].to_vec());
        table.row(&[
            name.to_owned(),
            format!("{:.1}", times[0]),
            format!("{killed:.1} ({:.2})", killed / ours),
            format!("{:.1}", times[1..].iter().copied().fold(0.0, f64::max)),
        ]);
    }
    Ok(table)
}
