//! Turns and figures: engines work one after the other, each for a short while, over and over.
//!
//! The order within a round rotates, so that none always runs behind the same neighbour. A slice's rate counts what was
//! done from the start of its first thread to the end of its last.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Scope;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use rustix::time::{ClockId, clock_gettime};

/// An error of any step of a comparison.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Does one thing, and says how long that took; what is prepared for it does not count.
pub type Work<'a> = Box<dyn FnMut() -> Result<Duration, Failure> + Send + 'a>;

/// The figures of one engine at one workload.
pub struct Series {
    /// Its name.
    pub engine: &'static str,
    /// Things done per second, one figure per round.
    pub rates: Vec<f64>,
    /// Time of each in nanoseconds, over all rounds.
    pub times: Histogram<u64>,
    /// Processor time of this process meanwhile, in nanoseconds for each thing, one figure per round.
    pub processor: Vec<f64>,
}

/// Up to a minute, at a precision of one per cent; its memory is taken at once, and not while something is timed.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(60_000_000_000, 2).expect("two digits are within its bounds")
}

/// One thread's slice: works until the time is up.
fn slice(work: &mut Work<'_>, length: Duration) -> Result<Histogram<u64>, Failure> {
    let mut times = histogram();
    let end = Instant::now() + length;
    while Instant::now() < end {
        times.saturating_record(work()?.as_nanos() as u64);
    }
    Ok(times)
}

type Times = Result<Histogram<u64>, Failure>;

/// The threads of one engine. They live as long as the run, so that no slice pays for new threads' memory; dropping
/// `starts` ends them.
struct Crew {
    starts: Vec<Sender<Duration>>,
    times: Receiver<Times>,
}

impl Crew {
    fn start<'scope>(scope: &'scope Scope<'scope, '_>, works: Vec<Work<'scope>>) -> Self {
        let (done, times) = channel();
        let starts = works.into_iter().map(|mut work| {
            let (start, slices) = channel();
            let done = done.clone();
            scope.spawn(move || {
                // Nobody listens any more once another thread has failed.
                for length in slices {
                    let _ = done.send(slice(&mut work, length));
                }
            });
            start
        });
        Self {
            starts: starts.collect(),
            times,
        }
    }

    /// All threads' slice: things per second, and their times.
    fn slice(&self, length: Duration) -> Result<(f64, Histogram<u64>), Failure> {
        let begin = Instant::now();
        for start in &self.starts {
            start.send(length)?;
        }
        let mut times = histogram();
        for _ in &self.starts {
            times.add(self.times.recv()??)?;
        }
        Ok((times.len() as f64 / begin.elapsed().as_secs_f64(), times))
    }
}

/// The processor time of all threads of this process so far, in nanoseconds.
pub fn processor_time() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}

/// Lets each engine work in turn, one thread for each [`Work`]: a round to warm up, then `rounds` that count.
///
/// # Errors
/// The first of any engine.
pub fn take_turns(
    engines: Vec<(&'static str, Vec<Work<'_>>)>,
    rounds: usize,
    length: Duration,
) -> Result<Vec<Series>, Failure> {
    std::thread::scope(|scope| {
        let mut series = Vec::new();
        let mut crews = Vec::new();
        for (engine, works) in engines {
            crews.push(Crew::start(scope, works));
            series.push(Series {
                engine,
                rates: Vec::new(),
                times: histogram(),
                processor: Vec::new(),
            });
        }
        for round in 0..=rounds {
            for turn in 0..crews.len() {
                let engine = (turn + round) % crews.len();
                let before = processor_time();
                let (rate, times) = crews[engine].slice(length)?;
                if round > 0 {
                    let found = &mut series[engine];
                    found.rates.push(rate);
                    let spent = processor_time() - before;
                    found.processor.push(spent / times.len().max(1) as f64);
                    found.times.add(times)?;
                }
            }
        }
        Ok(series)
    })
}

/// A full-period generator: each number of 0..2^64 once, in an order without pattern.
pub fn random_bytes(seed: u64, len: usize) -> Bytes {
    let mut state = seed.wrapping_mul(0xD134_2543_DE82_EF95);
    let words = std::iter::repeat_with(|| {
        state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        mix(state).to_le_bytes()
    });
    words
        .take(len.div_ceil(8))
        .flatten()
        .collect::<Vec<u8>>()
        .into()
}

/// Another number for each number, without a pattern.
pub fn mix(number: u64) -> u64 {
    let mut z = number;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Random values out of a pool, at ever other offsets.
pub struct Values {
    pool: Bytes,
    bytes: usize,
    taken: usize,
}

impl Values {
    /// Bytes that they are taken from.
    const POOL_BYTES: usize = 1 << 20;

    /// Values of so many bytes.
    pub fn new(seed: u64, bytes: usize) -> Self {
        Self {
            pool: random_bytes(seed, Self::POOL_BYTES),
            bytes,
            taken: 0,
        }
    }
}

impl Iterator for Values {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let at = self.taken.wrapping_mul(self.bytes + 8) % (Self::POOL_BYTES - self.bytes);
        self.taken = self.taken.wrapping_add(1);
        Some(self.pool.slice(at..at + self.bytes))
    }
}

/// The bare disk as a yardstick: so many bytes, written and synced where a log would put them.
pub struct Disk {
    file: File,
    at: AtomicU64,
    bytes: Bytes,
}

impl Disk {
    /// Bytes of the file, which is filled with zeros beforehand.
    const FILE_BYTES: u64 = 64 << 20;
    const BEGIN: u64 = 4096;

    /// Writes of `len` random bytes to a new file.
    ///
    /// # Errors
    /// Of the file.
    pub fn open(path: &Path, len: u64) -> Result<Self, Failure> {
        let file = OpenOptions::new().write(true).create_new(true).open(path)?;
        let zeros = vec![0; 1 << 20];
        for at in (0..Self::FILE_BYTES).step_by(zeros.len()) {
            file.write_all_at(&zeros, at)?;
        }
        file.sync_all()?;
        Ok(Self {
            file,
            at: AtomicU64::new(Self::BEGIN),
            bytes: random_bytes(u64::MAX, len as usize).slice(..len as usize),
        })
    }

    /// One write, and its sync.
    ///
    /// # Errors
    /// Of the file.
    pub fn write(&self) -> Result<(), Failure> {
        self.write_first(self.bytes.len())
    }

    /// The same with only so many of the bytes.
    ///
    /// # Errors
    /// Of the file.
    pub fn write_first(&self, bytes: usize) -> Result<(), Failure> {
        let len = bytes as u64;
        let mut at = self.at.fetch_add(len, Ordering::Relaxed);
        if at + len > Self::FILE_BYTES {
            at = Self::BEGIN;
            self.at.store(at + len, Ordering::Relaxed);
        }
        self.file.write_all_at(&self.bytes[..bytes], at)?;
        Ok(self.file.sync_data()?)
    }
}

/// The middle one, or the mean of the two there.
pub fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    let middle = figures.len() / 2;
    if figures.len() % 2 == 1 {
        figures[middle]
    } else {
        (figures[middle - 1] + figures[middle]) / 2.0
    }
}

/// The median over the rounds of the one's figure divided by the other's of the same round.
pub fn ratio(over: &[f64], under: &[f64]) -> f64 {
    median(over.iter().zip(under).map(|(o, u)| o / u).collect())
}

/// A number with commas between thousands.
pub fn thousands(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Puts a table between the markers of a program in a Markdown file.
///
/// # Errors
/// Of the file, and where it has no such markers.
pub fn write_table(path: &Path, program: &str, table: &str) -> Result<(), Failure> {
    let (begin, end) = (
        format!("<!-- {program}: begin -->"),
        format!("<!-- {program}: end -->"),
    );
    let text = std::fs::read_to_string(path)?;
    let missing = || format!("{} has no {begin} … {end}", path.display());
    let (before, rest) = text.split_once(&begin).ok_or_else(missing)?;
    let (_, after) = rest.split_once(&end).ok_or_else(missing)?;
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let text = format!("{before}{begin}\nMeasured with {cpus} CPUs.\n\n{table}{end}{after}");
    Ok(std::fs::write(path, text)?)
}
