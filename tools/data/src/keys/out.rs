//! The output of the key commands, and the progress line on a terminal.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::failure::Failure;
use crate::text::one_line;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Moves to the start of the line, and erases the line.
const ERASE: &str = "\r\x1b[K";

/// A buffered output. Callers escape users' text.
pub(super) struct Out {
    writer: BufWriter<Box<dyn Write>>,
    name: String,
    is_terminal: bool,
    is_closed: bool,
}

impl Out {
    fn new(writer: Box<dyn Write>, name: String, is_terminal: bool) -> Self {
        Self {
            writer: BufWriter::with_capacity(64 << 10, writer),
            name,
            is_terminal,
            is_closed: false,
        }
    }

    pub(super) fn stdout() -> Self {
        let (name, is_terminal) = ("standard output".to_owned(), io::stdout().is_terminal());
        Self::new(Box::new(io::stdout()), name, is_terminal)
    }

    pub(super) fn file(file: File, path: &Path) -> Self {
        Self::new(Box::new(file), path.display().to_string(), false)
    }

    /// Lets `work` write to standard output. A reader that has gone away (`| head`) ends the work, and is not an error.
    pub(super) fn print(
        work: &mut dyn FnMut(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut out = Self::stdout();
        let done = work(&mut out).and_then(|()| out.flush());
        if out.is_closed { Ok(()) } else { done }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.writer.write_all(bytes);
        written.map_err(|error| self.failed(&error))
    }

    pub(super) fn line(&mut self, text: &str) -> Result<(), Failure> {
        self.write(text.as_bytes())?;
        self.write(b"\n")
    }

    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        let flushed = self.writer.flush();
        flushed.map_err(|error| self.failed(&error))
    }

    fn failed(&mut self, error: &io::Error) -> Failure {
        self.is_closed |= error.kind() == ErrorKind::BrokenPipe;
        Failure::failed(format!("writing to {}", self.name), error)
    }
}

/// Counts keys. While work takes long, it shows the count on standard error if that is a terminal.
pub(super) struct Progress {
    verb: &'static str,
    count: u64,
    total: Option<u64>,
    /// When to draw next; never if there is no terminal.
    due: Option<Instant>,
    is_drawn: bool,
}

impl Progress {
    pub(super) fn new(verb: &'static str, total: Option<u64>) -> Self {
        let due = Instant::now() + PROGRESS_INTERVAL;
        Self {
            verb,
            count: 0,
            total,
            due: io::stderr().is_terminal().then_some(due),
            is_drawn: false,
        }
    }

    /// Stays hidden if `out` writes to the terminal too.
    pub(super) fn beside(out: &Out, verb: &'static str) -> Self {
        let mut progress = Self::new(verb, None);
        if out.is_terminal {
            progress.due = None;
        }
        progress
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn add(&mut self, keys: u64) {
        self.count += keys;
        if self.due.is_some_and(|due| Instant::now() >= due) {
            let (verb, count) = (self.verb, self.count);
            let total = self.total.map(|total| format!(" of {total}"));
            let total = total.unwrap_or_default();
            let _ = write!(io::stderr(), "{ERASE}{verb} {count}{total} keys");
            (self.due, self.is_drawn) = (Some(Instant::now() + PROGRESS_INTERVAL), true);
        }
    }

    /// Makes room for other output on the terminal.
    pub(super) fn erase(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            let _ = write!(io::stderr(), "{ERASE}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.erase();
    }
}

/// Writes a line to standard error, which may be closed.
pub(super) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", one_line(text));
}

/// "1 key", "2 keys".
pub(super) fn count_of_keys(count: u64) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}
