//! The server's log: to standard error or output, as text or JSON.
//!
//! Threads that log never write to the output themselves, because its reader may stall. They hand their lines to a [`Queue`]. So do
//! panics and the error that ends the process.

mod etcd;
mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::panic::{self, PanicHookInfo};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use tracing::Level;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::config::{LogFormat, LogOutput, ServerConfig};
use crate::failure::Failure;
use queue::Queue;

/// Crates whose lines mean nothing to an operator: what fails in them is reported by whoever called them.
const CHATTY: &[&str] = &["lsm_tree"];

/// The queues of this process.
struct Outputs {
    log: Arc<Queue>,
    /// Standard error. It is the same queue as `log`, unless the log goes to standard output.
    errors: Arc<Queue>,
}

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
        lines,
        "dropped log lines because the output did not accept them"
    );
}

/// Installs the subscriber. Called once, before anything is logged.
pub(crate) fn init(config: &ServerConfig) {
    let level = config.log_level;
    // At debug and trace whoever asked wants all of it.
    let chatty = if level > Level::INFO {
        LevelFilter::from_level(level)
    } else {
        LevelFilter::OFF
    };
    let filter = Targets::new()
        .with_default(level)
        .with_targets(CHATTY.iter().map(|name| (*name, chatty)));
    let outputs = Outputs::start(config.log_output);
    let outputs = outputs.map(|outputs| OUTPUTS.get_or_init(|| outputs));
    let writer = match (&outputs, config.log_output) {
        (Ok(outputs), _) => BoxMakeWriter::new(Arc::clone(&outputs.log)),
        (Err(_), LogOutput::Stderr) => BoxMakeWriter::new(io::stderr),
        (Err(_), LogOutput::Stdout) => BoxMakeWriter::new(io::stdout),
    };
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(false);
    let lines = match config.log_format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
        LogFormat::Etcd => lines.event_format(etcd::EtcdFormat).boxed(),
    };
    tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .with(kv_server::consul::log_layer())
        .init();
    match outputs {
        Ok(outputs) => panic::set_hook(Box::new(move |panic| {
            outputs.errors.push(describe(panic).as_bytes());
            // The process may abort next.
            flush();
        })),
        Err(error) => tracing::warn!(%error, "cannot start the thread that writes the log"),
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
pub(crate) fn flush() {
    if let Some(outputs) = OUTPUTS.get() {
        outputs.log.drain();
        outputs.errors.drain();
    }
}

/// As [`Failure::report`], but the message follows the log's last line and does not wait for a stalled reader.
pub(crate) fn report(failure: &Failure) -> ExitCode {
    let Some(outputs) = OUTPUTS.get() else {
        return failure.report();
    };
    outputs.log.drain();
    let mut message = Vec::new();
    let code = failure.report_to(&mut message);
    outputs.errors.push(&message);
    code
}
