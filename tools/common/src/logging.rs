//! The server's log: to standard error or output, as text or JSON.
//!
//! Threads that log never write to the output themselves, because its reader may stall. They hand their lines to a queue. So do
//! panics and the error that ends the process.

mod etcd;
mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::panic::{self, PanicHookInfo};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use tracing_subscriber::Layer;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::failure::Failure;
use queue::Queue;

/// How log lines look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object per line.
    Json,
    /// The same with the keys of etcd's log.
    Etcd,
}

/// Where log lines go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
}

/// The queues of this process.
struct Outputs {
    log: Arc<Queue>,
    /// Standard error. It is the same queue as `log`, unless the log goes to standard output.
    errors: Arc<Queue>,
}

/// The field `target` of this module's lines, which filters may match.
const TARGET: &str = "flotilla::logging";

static OUTPUTS: OnceLock<Outputs> = OnceLock::new();

impl Outputs {
    fn start(output: LogOutput) -> io::Result<Self> {
        let errors = Queue::start(Box::new(io::stderr()), Box::new(report_dropped))?;
        let log = match output {
            LogOutput::Stderr => Arc::clone(&errors),
            LogOutput::Stdout => Queue::start(Box::new(io::stdout()), Box::new(report_dropped))?,
        };
        Ok(Self { log, errors })
    }
}

/// An error, so that it is logged at every level.
fn report_dropped(lines: u64) {
    tracing::error!(
        target: TARGET,
        lines,
        "dropped log lines because the output did not accept them"
    );
}

/// Installs the subscriber. Called once, before anything is logged.
pub fn init(level: tracing::Level, format: LogFormat, output: LogOutput) {
    let filter = LevelFilter::from_level(level);
    let outputs = Outputs::start(output);
    let outputs = outputs.map(|outputs| OUTPUTS.get_or_init(|| outputs));
    let writer = match (&outputs, output) {
        (Ok(outputs), _) => BoxMakeWriter::new(Arc::clone(&outputs.log)),
        (Err(_), LogOutput::Stderr) => BoxMakeWriter::new(io::stderr),
        (Err(_), LogOutput::Stdout) => BoxMakeWriter::new(io::stdout),
    };
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(false);
    let lines = match format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
        LogFormat::Etcd => lines.event_format(etcd::EtcdFormat).boxed(),
    };
    tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .with(flotilla_consul::log_layer())
        .init();
    match outputs {
        Ok(outputs) => panic::set_hook(Box::new(move |panic| {
            outputs.errors.push(describe(panic).as_bytes());
            // The process may abort next.
            flush();
        })),
        Err(error) => {
            tracing::warn!(target: TARGET, %error, "cannot start the thread that writes the log")
        }
    }
    if let Some(warning) = crate::version::UNOPTIMISED {
        tracing::warn!(target: TARGET, "{warning}");
    }
}

/// A panic, in the form of the default hook.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let backtrace = Backtrace::capture();
    let more = match backtrace.status() {
        BacktraceStatus::Captured => format!("stack backtrace:\n{backtrace}"),
        _ => "note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace"
            .to_owned(),
    };
    format!("\nthread '{name}' {panic}\n{more}\n")
}

/// Waits until all lines are written, for a few seconds at most. Call it before the process exits.
pub fn flush() {
    if let Some(outputs) = OUTPUTS.get() {
        outputs.log.drain();
        outputs.errors.drain();
    }
}

/// As [`Failure::report`], but the message follows the log's last line and does not wait for a stalled reader.
pub fn report(failure: &Failure) -> ExitCode {
    let Some(outputs) = OUTPUTS.get() else {
        return failure.report();
    };
    outputs.log.drain();
    let mut message = Vec::new();
    let code = failure.report_to(&mut message);
    outputs.errors.push(&message);
    code
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Names the log output in the child process. The subscriber and the panic hook are global, so the test needs a process of its own.
    const CHILD: &str = "FLOTILLA_TEST_LOG_OUTPUT";
    const LINES: usize = 1_000;

    /// Exits right after the panic, without a flush, as a process does that aborts.
    fn log_and_panic(output: &str) -> ! {
        let output = match output {
            "stdout" => LogOutput::Stdout,
            _ => LogOutput::Stderr,
        };
        init(tracing::Level::INFO, LogFormat::Text, output);
        for number in 0..LINES {
            tracing::info!("queued line {number:1000}");
        }
        let outcome: std::thread::Result<()> = panic::catch_unwind(|| panic!("on purpose"));
        std::process::exit(i32::from(outcome.is_ok()))
    }

    #[test]
    fn panic_flushes_queued_lines_and_its_message() {
        if let Ok(output) = std::env::var(CHILD) {
            log_and_panic(&output);
        }
        let test = "logging::tests::panic_flushes_queued_lines_and_its_message";
        for output in ["stderr", "stdout"] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let child = child.args(["--exact", test]).env(CHILD, output);
            let ended = child.output().unwrap();
            assert!(ended.status.success(), "{output}: {}", ended.status);
            let errors = String::from_utf8_lossy(&ended.stderr);
            let log = match output {
                "stdout" => String::from_utf8_lossy(&ended.stdout),
                _ => errors.clone(),
            };
            assert_eq!(log.matches("queued line").count(), LINES, "{output}");
            assert!(errors.contains("on purpose"), "{output}");
        }
    }
}
