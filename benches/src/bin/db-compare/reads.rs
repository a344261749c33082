//! A database with many keys: how long it takes to open after its process was killed, how fast it reads, and what it takes on disk.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use benches::compare::{Failure, Series, Values, Work, mix, take_turns};

use crate::key;
use crate::stores::{self, NAMES, RANGE, Store};

const VALUE_BYTES: usize = 100;
/// Keys that are written together.
const BATCH: u64 = 100;
/// Keys that are read again and again.
const HOT: u64 = 10_000;
/// How often each is killed and opened again.
const KILLS: usize = 3;
/// Keys that are written before each of these kills.
const WRITTEN: u64 = 10_000;

/// The figures of opening one database.
pub(crate) struct Opened {
    pub(crate) name: &'static str,
    /// Seconds, after each kill.
    pub(crate) open: Vec<f64>,
    /// Bytes on disk after it was closed.
    pub(crate) disk: u64,
}

/// All that was found.
pub(crate) struct Found {
    pub(crate) keys: u64,
    pub(crate) opened: Vec<Opened>,
    pub(crate) hot: Vec<Series>,
    pub(crate) any: Vec<Series>,
    pub(crate) range: Vec<Series>,
    /// Bytes of all keys and values.
    pub(crate) written: u64,
    /// Of our bytes on disk, those of the log and those of the engine's tables.
    pub(crate) log: u64,
    pub(crate) tables: u64,
}

/// The part of a process that is killed: opens a database, says how long that took, writes keys, and waits for its end.
pub(crate) fn child(name: &str, dir: &Path, first: u64, count: u64) -> Result<(), Failure> {
    let start = Instant::now();
    let store = stores::open(name, dir)?;
    if first > 0 && store.get(&key(1))?.is_none() {
        return Err(format!("{name} has lost a key").into());
    }
    println!("{}", start.elapsed().as_secs_f64());
    let mut values = Values::new(first, VALUE_BYTES);
    for begin in (first..first + count).step_by(BATCH as usize) {
        let keys = (begin..begin + BATCH).map(key);
        store.fill(&keys.zip(&mut values).collect::<Vec<_>>())?;
    }
    println!("written");
    loop {
        std::thread::park();
    }
}

/// Runs [`child`], and kills it once it has written. Gives the seconds that it took to open.
fn killed(name: &str, dir: &Path, first: u64, count: u64) -> Result<f64, Failure> {
    let mut child: Child = Command::new(std::env::current_exe()?)
        .args(["--child", name])
        .arg(dir)
        .args([first.to_string(), count.to_string()])
        .stdout(Stdio::piped())
        .spawn()?;
    let lines = child.stdout.take().ok_or("no output")?;
    let lines: Vec<_> = BufReader::new(lines).lines().take(2).collect();
    child.kill()?;
    child.wait()?;
    match &lines[..] {
        [Ok(took), Ok(_)] => Ok(took.parse()?),
        _ => Err(format!("{name} ended before it had written").into()),
    }
}

fn bytes_in(dir: &Path) -> Result<u64, Failure> {
    let mut sum = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        sum += match entry.file_type()?.is_dir() {
            true => bytes_in(&entry.path())?,
            // Blocks on disk: a sparse file is longer than the room it takes.
            false => std::os::unix::fs::MetadataExt::blocks(&entry.metadata()?) * 512,
        };
    }
    Ok(sum)
}

/// Reads all files. A kernel that drops idle pages would leave the database that was filled first to read from the disk.
fn warm(dir: &Path) -> Result<(), Failure> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            warm(&path)?;
            continue;
        }
        // A compaction may have removed it meanwhile.
        if let Ok(mut file) = std::fs::File::open(path) {
            std::io::copy(&mut file, &mut std::io::sink())?;
        }
    }
    Ok(())
}

/// Keys without a pattern, out of the first `of`.
fn read<'a>(
    store: &'a dyn Store,
    of: u64,
    look: fn(&dyn Store, &[u8]) -> Result<(), Failure>,
) -> Work<'a> {
    let mut drawn = 0;
    Box::new(move || {
        drawn += 1;
        let key = key(mix(drawn) % of);
        let start = Instant::now();
        look(store, &key)?;
        Ok(start.elapsed())
    })
}

fn get(store: &dyn Store, key: &[u8]) -> Result<(), Failure> {
    match store.get(key)? {
        Some(VALUE_BYTES) => Ok(()),
        other => Err(format!("a value has {other:?} bytes").into()),
    }
}

/// Near the end there may be fewer.
fn range(store: &dyn Store, key: &[u8]) -> Result<(), Failure> {
    match store.range(key)? {
        1..=RANGE => Ok(()),
        other => Err(format!("a range has {other} keys").into()),
    }
}

pub(crate) fn run(
    keys: u64,
    dir: &Path,
    rounds: usize,
    length: Duration,
) -> Result<Found, Failure> {
    let mut opened = Vec::new();
    for name in NAMES {
        eprintln!("  filling {name}");
        let dir = dir.join(name);
        killed(name, &dir, 0, keys)?;
        let mut open = Vec::new();
        for kill in 0..KILLS as u64 {
            open.push(killed(name, &dir, keys + kill * WRITTEN, WRITTEN)?);
        }
        opened.push(Opened {
            name,
            open,
            disk: 0,
        });
    }
    let open = |name: &'static str| Ok((name, stores::open(name, &dir.join(name))?));
    let all = NAMES
        .into_iter()
        .map(open)
        .collect::<Result<Vec<_>, Failure>>()?;
    let in_turn = |of, look| {
        warm(dir)?;
        let engines = all.iter();
        let engines = engines.map(|(name, store)| (*name, vec![read(&**store, of, look)]));
        take_turns(engines.collect(), rounds, length)
    };
    let (hot, any) = (in_turn(HOT, get)?, in_turn(keys, get)?);
    let range = in_turn(keys, range)?;
    drop(all);
    for one in &mut opened {
        one.disk = bytes_in(&dir.join(one.name))?;
    }
    Ok(Found {
        keys,
        opened,
        hot,
        any,
        range,
        written: (keys + KILLS as u64 * WRITTEN) * (key(0).len() + VALUE_BYTES) as u64,
        log: bytes_in(&dir.join(NAMES[0]).join("log"))?,
        tables: bytes_in(&dir.join(NAMES[0]).join("engine/4"))?,
    })
}
