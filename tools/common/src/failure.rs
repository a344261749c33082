//! How a subcommand ends: the exit codes of the binary, and writing to standard output.
//!
//! 0: fine. 1: the operation failed. 2: wrong usage. 3: data is damaged.

use std::error::Error;
use std::fmt::Display;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use flotilla_node::words::plain;

use flotilla_node::NodeError;

use crate::text::harmless;

/// Why a subcommand did not succeed.
#[derive(Debug)]
pub enum Failure {
    /// The operation failed; trying again may help. Exit code 1.
    Failed(String),
    /// The same, with a cause on which a caller acts.
    Because(Cause, String),
    /// Flags, environment or configuration file are wrong. Exit code 2.
    Usage(String),
    /// Data is damaged or missing; nothing was changed. Exit code 3.
    Damaged(String),
    /// Standard output says what is wrong already. Exit code 1.
    Told,
}

/// The causes of a failure that a command treats specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An endpoint serves something else.
    OtherService,
    /// An endpoint has a certificate that the client refuses.
    WrongCertificate,
    /// The server refused the user's name or password.
    WrongLogin,
    /// The login did not complete.
    NoLogin,
    /// The caller lacks a permission.
    Denied,
    /// No ranged keyspace has the name.
    NoKeyspace,
    /// This member was removed from its cluster.
    Removed,
}

impl Failure {
    /// Adds the cause to a [`Failure::Failed`].
    #[must_use]
    pub fn because(self, cause: impl Into<Option<Cause>>) -> Self {
        match (self, cause.into()) {
            (Self::Failed(text), Some(cause)) => Self::Because(cause, text),
            (failure, _) => failure,
        }
    }

    /// The cause, if it is a known one.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::Because(cause, _) => Some(*cause),
            _ => None,
        }
    }

    /// Wraps any error as [`Failure::Failed`], saying what was being done.
    pub fn failed(doing: impl Display, error: impl Display) -> Self {
        Self::Failed(format!("{doing}: {error}"))
    }

    /// For a file that cannot be read: invalid data is damage.
    pub fn of_file(file: &Path, error: &std::io::Error) -> Self {
        let text = format!("{}: {error}", file.display());
        match error.kind() {
            ErrorKind::InvalidData => Self::Damaged(text),
            _ => Self::Failed(text),
        }
    }

    /// Adds what went wrong after this; how the process ends stays as it is.
    pub fn then(self, next: &Self) -> Self {
        let after = next.text().to_owned();
        // The first cause no longer explains all of it.
        match self.map(|text| format!("{text}; while stopping: {after}")) {
            Self::Because(_, text) => Self::Failed(text),
            failure => failure,
        }
    }

    /// The same failure in other words.
    pub fn map(self, change: impl FnOnce(String) -> String) -> Self {
        match self {
            Self::Failed(text) => Self::Failed(change(text)),
            Self::Because(cause, text) => Self::Because(cause, change(text)),
            Self::Usage(text) => Self::Usage(change(text)),
            Self::Damaged(text) => Self::Damaged(change(text)),
            Self::Told => Self::Told,
        }
    }

    /// What is said on standard error; empty where nothing is.
    pub fn text(&self) -> &str {
        match self {
            Self::Failed(text)
            | Self::Because(_, text)
            | Self::Usage(text)
            | Self::Damaged(text) => text,
            Self::Told => "",
        }
    }

    /// Says on standard error what happened, and gives the exit code.
    pub fn report(&self) -> ExitCode {
        self.report_to(&mut std::io::stderr())
    }

    /// As [`Self::report`], to another output.
    pub(crate) fn report_to(&self, output: &mut dyn Write) -> ExitCode {
        let code = match self {
            Self::Failed(_) | Self::Because(..) | Self::Told => 1,
            Self::Usage(_) => 2,
            Self::Damaged(_) => 3,
        };
        if !matches!(self, Self::Told) {
            // A closed standard error leaves nobody to tell; the exit code still does.
            let _ = writeln!(output, "error: {}", harmless(self.text()));
        }
        ExitCode::from(code)
    }
}

/// What the system says of a connection that nobody takes.
pub const REFUSED: &str = "connection refused";

/// An error with its sources: the outermost alone often says only which layer failed. Each thing is said once, and what the system
/// says in its words without the number.
pub fn chain(error: &dyn Error) -> String {
    let mut texts: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        let text = plain(&error.to_string());
        if !texts.iter().any(|known| known.contains(&text)) {
            texts.push(text);
        }
        next = error.source();
    }
    if texts.len() > 1 {
        texts.retain(|text| text != "transport error");
    }
    texts.join(": ")
}

/// The failure, and so the exit code, for an error of a node.
pub fn failure_of(error: NodeError) -> Failure {
    match error {
        NodeError::Config(_) | NodeError::Initial(_) => Failure::Usage(error.to_string()),
        NodeError::Removed { .. } => Failure::Because(Cause::Removed, error.to_string()),
        _ if error.is_damage() => Failure::Damaged(error.to_string()),
        _ => Failure::Failed(error.to_string()),
    }
}

/// Writes a warning to standard error.
pub fn warn(text: &str) {
    // A closed standard error leaves nobody to warn.
    let _ = writeln!(std::io::stderr(), "warning: {}", harmless(text));
}

/// Writes to standard output. A reader that has gone away (`| head`) is not an error. Characters that would act on a terminal are escaped.
pub fn print(text: &str) -> Result<(), Failure> {
    print_verbatim(&harmless(text))
}

/// As [`print()`], for the program's own escape sequences.
pub fn print_verbatim(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::failed("writing to standard output", error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fmt;
    use std::io;

    use super::*;

    #[derive(Debug)]
    struct Layer(&'static str, Option<Box<dyn Error>>);

    impl fmt::Display for Layer {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Layer {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref()
        }
    }

    #[test]
    fn cause_survives_other_words_and_changes_no_exit_code() {
        let failure = Failure::Failed("a".to_owned()).because(Cause::NoLogin);
        let failure = failure.map(|_| "b".to_owned());
        assert_eq!(
            (failure.cause(), failure.text()),
            (Some(Cause::NoLogin), "b")
        );
        assert_eq!(failure.report_to(&mut io::sink()), ExitCode::from(1));
        assert_eq!(failure.then(&Failure::Told).cause(), None);
        let usage = Failure::Usage(String::new()).because(Cause::Denied);
        assert_eq!(usage.report_to(&mut io::sink()), ExitCode::from(2));
    }

    #[test]
    fn chain_says_each_cause_once_and_in_plain_words() {
        let refused = || Box::new(io::Error::from_raw_os_error(111));
        let twice = Layer("Connection refused (os error 111)", Some(refused()));
        let error = Layer("transport error", Some(Box::new(twice)));
        assert_eq!(chain(&error), REFUSED);
        let error = Layer("tcp connect error", Some(refused()));
        assert_eq!(chain(&error), "tcp connect error: connection refused");
        assert_eq!(chain(&Layer("transport error", None)), "transport error");
    }
}
