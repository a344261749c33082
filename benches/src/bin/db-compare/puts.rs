//! Puts that are on disk when they return, by one thread and by sixteen.

use std::path::Path;
use std::time::{Duration, Instant};

use benches::compare::{Disk, Failure, Series, Values, Work, take_turns};

use crate::bare::SharedSync;
use crate::key;
use crate::stores::{self, NAMES, Store};

/// One thread's puts, each of a key that no other thread writes.
fn puts<'a>(store: &'a dyn Store, thread: u64, bytes: usize) -> Work<'a> {
    let mut values = Values::new(thread, bytes);
    let mut next = thread << 32;
    Box::new(move || {
        next += 1;
        let (key, value) = (key(next), values.next().ok_or("values do not end")?);
        let start = Instant::now();
        store.put(&key, &value)?;
        Ok(start.elapsed())
    })
}

/// Bytes that a put of ours writes.
fn bytes_of_put(store: &dyn Store, bytes: usize) -> Result<u64, Failure> {
    const PUTS: u64 = 100;
    let written = || -> Result<u64, Failure> {
        let counts = std::fs::read_to_string("/proc/self/io")?;
        let count = counts.lines().find_map(|line| line.strip_prefix("wchar: "));
        Ok(count.ok_or("the kernel does not count writes")?.parse()?)
    };
    let mut put = puts(store, u64::from(u32::MAX), bytes);
    let before = written()?;
    for _ in 0..PUTS {
        put()?;
    }
    Ok((written()? - before) / PUTS)
}

pub(crate) fn run(
    (threads, bytes): (u64, usize),
    dir: &Path,
    rounds: usize,
    length: Duration,
) -> Result<Vec<Series>, Failure> {
    let open = |name: &'static str| Ok((name, stores::open(name, &dir.join(name))?));
    let all = NAMES
        .into_iter()
        .map(open)
        .collect::<Result<Vec<_>, Failure>>()?;
    let disk = Disk::open(&dir.join("disk"), bytes_of_put(&*all[0].1, bytes)?)?;
    let each = key(0).len() + bytes;
    let shared = Disk::open(&dir.join("shared"), threads * each as u64)?;
    let shared = &SharedSync::new(shared, each);
    let mut engines: Vec<(&'static str, Vec<Work<'_>>)> = Vec::new();
    for (name, store) in &all {
        let works = (0..threads).map(|thread| puts(&**store, thread, bytes));
        engines.push((name, works.collect()));
    }
    if threads == 1 {
        let write = || {
            let start = Instant::now();
            disk.write()?;
            Ok(start.elapsed())
        };
        engines.push(("write and sync", vec![Box::new(write)]));
    } else {
        let write = move || -> Result<Duration, Failure> {
            let start = Instant::now();
            shared.write()?;
            Ok(start.elapsed())
        };
        let works = (0..threads).map(|_| Box::new(write) as Work<'_>);
        engines.push(("shared sync", works.collect()));
    }
    take_turns(engines, rounds, length)
}
