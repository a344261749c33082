//! `flotilla sql`: a shell for people without psql. It uses PostgreSQL's simple query protocol, and leaves all SQL to the server.

pub mod connection;
mod input;
mod meta;
mod output;
mod settings;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use flotilla_cli_common::connect::{ConnectArgs, runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::connection::{Connection, Report, Target, take_text};
use self::input::{Input, Statement};
use self::meta::{HELP, Meta};
use self::output::{Format, Printer, explain};
use crate::failure::{Failure, chain, print, warn};
use crate::text::one_line;

const AFTER_HELP: &str = "\
Without -c and -f, statements come from standard input. On a terminal that is an interactive shell with line editing and history.

A script stops at its first error, with exit code 1. Ctrl-C cancels the running statement.

COPY FROM STDIN reads standard input with -c. Otherwise it reads the lines after the statement, up to a line with only \\.

As in psql, PGHOST, PGPORT, PGUSER, PGPASSWORD, PGDATABASE and PGSSL* fill in what the flags and the URL leave open.

Examples:
  flotilla sql
  flotilla sql -d shop -f schema.sql
  flotilla sql postgresql://alice@db.example:2379/shop -c '\\dt'
  flotilla sql --json -c 'SELECT * FROM orders'
  flotilla sql -c 'COPY orders FROM STDIN (FORMAT csv, HEADER)' < orders.csv";

/// The flags of `flotilla sql`.
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP, disable_help_flag = true)]
pub struct SqlArgs {
    /// A database, or a connection URL: postgresql://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=MODE
    #[arg(value_name = "URL", conflicts_with = "database")]
    url: Option<String>,
    /// Run this SQL and exit; may be repeated. The statements of one -c are one transaction
    #[arg(
        long,
        short,
        value_name = "SQL",
        conflicts_with = "file",
        allow_hyphen_values = true
    )]
    command: Vec<String>,
    /// Run the statements of this file and exit; - is standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The database to connect to, or a connection URL [default: postgres, or the user that -U or a URL names]
    #[arg(long, short, value_name = "NAME", visible_alias = "dbname")]
    database: Option<String>,
    /// Comma-separated hosts or socket directories, as in psql
    #[arg(long, short, conflicts_with = "endpoints")]
    host: Option<String>,
    /// The port of those hosts [default: 5432]
    #[arg(long, short, conflicts_with = "endpoints")]
    port: Option<String>,
    /// The role to connect as
    #[arg(long, short = 'U', value_name = "NAME")]
    username: Option<String>,
    /// Print one line of JSON for each statement
    #[arg(long)]
    json: bool,
    /// Print rows as CSV with a header; NULL is an empty field, and empty text is ""
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Do not read or write the history file, ~/.local/state/flotilla/sql_history
    #[arg(long)]
    no_history: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    /// Seconds to wait for each endpoint to connect. Statements have no time limit
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

/// Runs `flotilla sql`.
pub fn run(args: &SqlArgs) -> Result<(), Failure> {
    let input = match &args.file {
        Some(path) if path.as_os_str() != "-" => {
            let file =
                File::open(path).map_err(|error| Failure::failed(path.display(), chain(&error)))?;
            Input::script(path.display().to_string(), Box::new(file))
        }
        None if args.command.is_empty() && io::stdin().is_terminal() => {
            Input::terminal(!args.no_history)?
        }
        _ => Input::script("stdin".to_owned(), Box::new(io::stdin())),
    };
    let target = settings::target(args)?;
    let runtime = runtime()?;
    let outcome = runtime.block_on(async {
        let connection = Some(target.connect().await?);
        let interrupts = signal(SignalKind::interrupt())
            .map_err(|error| Failure::failed("handling Ctrl-C", error))?;
        let mut shell = Shell {
            args,
            target,
            connection,
            input,
            restricted: None,
            interrupts,
        };
        let outcome = shell.run().await;
        if let Some(connection) = shell.connection {
            close(connection, outcome.is_ok()).await;
        }
        outcome
    });
    // A lookup of a host name may still be running.
    runtime.shutdown_background();
    outcome
}

struct Shell<'a> {
    args: &'a SqlArgs,
    target: Target,
    /// Missing after it was lost. On a terminal, the next statement connects again.
    connection: Option<Connection>,
    input: Input,
    /// The key of `\restrict`, while backslash commands are refused.
    restricted: Option<String>,
    interrupts: Signal,
}

/// The state of a query that the server has not finished.
#[derive(Default)]
struct Progress {
    /// Present while the server waits for COPY data. True if the line `\.` ends the data.
    copying: Option<bool>,
    is_interrupted: bool,
    /// Why the output failed. The query is canceled then.
    unprinted: Option<Failure>,
    error: Option<Report>,
}

async fn close(connection: Connection, warns: bool) {
    if connection.status != b'I' && warns {
        warn("the open transaction was rolled back; end it with COMMIT to keep its changes");
    }
    connection.close().await;
}

fn interrupted() -> Failure {
    Failure::Failed("interrupted".to_owned())
}

impl Shell<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        if !self.args.command.is_empty() {
            for text in self.args.command.clone() {
                if !self.obey(&Statement { text, origin: None }).await? {
                    break;
                }
            }
            return Ok(());
        }
        let is_terminal = self.input.is_terminal();
        if let (Some(connection), true) = (&self.connection, is_terminal) {
            print(&format!(
                "Connected to {}. Type \\? for help, \\q to quit.\n",
                connection.url
            ))?;
        }
        loop {
            let mark = match self.connection.as_ref().map(|connection| connection.status) {
                Some(b'T') => "*",
                Some(b'E') => "!",
                _ => "",
            };
            let prompts =
                ['=', '-'].map(|kind| format!("{}{kind}{mark}> ", one_line(&self.target.database)));
            let statement = tokio::select! {
                biased;
                _ = self.interrupts.recv() => None,
                statement = self.input.statement([&prompts[0], &prompts[1]]) => Some(statement?),
            };
            let outcome = match statement {
                None if is_terminal => {
                    self.input.discard();
                    continue;
                }
                None => Err(interrupted()),
                Some(None) => return Ok(()),
                Some(Some(statement)) => match statement.text.trim().trim_end_matches(';') {
                    "exit" | "quit" if is_terminal => return Ok(()),
                    "help" if is_terminal => print(HELP),
                    _ => match self.obey(&statement).await {
                        Ok(false) => return Ok(()),
                        outcome => outcome.map(drop),
                    },
                },
            };
            match outcome {
                Err(failure) if is_terminal => drop(failure.report()),
                outcome => outcome?,
            }
        }
    }

    /// Runs a statement or a backslash command. Returns whether the shell continues.
    async fn obey(&mut self, statement: &Statement) -> Result<bool, Failure> {
        match meta::parse(&statement.text)? {
            None => self.execute(statement).await?,
            Some(Meta::Unrestrict(key)) if self.restricted.as_ref() == Some(&key) => {
                self.restricted = None
            }
            Some(Meta::Unrestrict(_)) => {
                return Err(Failure::Failed(
                    "\\unrestrict does not match a \\restrict".to_owned(),
                ));
            }
            Some(_) if self.restricted.is_some() => {
                return Err(Failure::Failed(
                    "backslash commands are refused until \\unrestrict".to_owned(),
                ));
            }
            Some(Meta::Restrict(key)) => self.restricted = Some(key),
            Some(Meta::Quit) => return Ok(false),
            Some(Meta::Help) => print(HELP)?,
            Some(Meta::Connect(database)) => self.connect(database).await?,
            Some(Meta::Query(text)) => {
                // A position in the generated query would not help.
                let first_line = |text: String| text.lines().next().unwrap_or_default().to_owned();
                let outcome = self.execute(&Statement { text, origin: None }).await;
                outcome.map_err(|failure| failure.map(first_line))?;
            }
        }
        Ok(true)
    }

    /// Keeps the old session if the new one fails.
    async fn connect(&mut self, database: Option<String>) -> Result<(), Failure> {
        let database = database.unwrap_or_else(|| self.target.database.clone());
        let before = std::mem::replace(&mut self.target.database, database);
        let connected = self.target.connect().await;
        let connection = connected.inspect_err(|_| self.target.database = before)?;
        if let Some(old) = self.connection.replace(connection) {
            close(old, true).await;
        }
        Ok(())
    }

    /// Sends a query, and prints its results.
    async fn execute(&mut self, statement: &Statement) -> Result<(), Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self
                .target
                .connect()
                .await
                .inspect_err(|_| self.input.discard())?,
        };
        let format = match (self.args.json, self.args.csv) {
            (true, _) => Format::Json,
            (_, true) => Format::Csv,
            _ => Format::Table,
        };
        let (mut printer, mut progress) = (Printer::new(format), Progress::default());
        connection.send(b'Q', &[statement.text.as_bytes(), &[0]].concat());
        let ended = self
            .exchange(&mut connection, &mut printer, &mut progress)
            .await;
        let printed = printer.finish(None);
        if self.input.is_terminal() {
            // The rest of the data must not run as SQL.
            while progress.copying.is_some()
                && matches!(self.input.copy_data(true).await, Ok(Some(_)))
            {}
            if progress.is_interrupted || ended.is_err() {
                self.input.discard();
            }
        }
        let error = progress
            .error
            .map(|report| explain(&report, statement) + meta::hint(&statement.text));
        if let Err(cause) = ended {
            let lost = format!(
                "lost the connection to {}: {}; this statement may or may not have taken effect, and a transaction that was still open is rolled back",
                connection.url,
                chain(&cause)
            );
            return Err(Failure::Failed(
                error.map(|error| error + "\n").unwrap_or_default() + &lost,
            ));
        }
        self.connection = Some(connection);
        match (progress.unprinted, error) {
            (Some(failure), _) => Err(failure),
            (None, Some(error)) => Err(Failure::Failed(error)),
            (None, None) if progress.is_interrupted => Err(Failure::Failed(
                "interrupted, but the statement had already completed".to_owned(),
            )),
            (None, None) => printed,
        }
    }

    /// Runs until the server is ready for the next query. After an error the connection is unusable.
    async fn exchange(
        &mut self,
        connection: &mut Connection,
        printer: &mut Printer,
        progress: &mut Progress,
    ) -> io::Result<()> {
        loop {
            let wants_data = progress.copying.is_some() && !connection.is_sending;
            let (kind, mut body) = tokio::select! {
                biased;
                _ = self.interrupts.recv() => {
                    self.interrupt(connection, progress).await?;
                    continue;
                }
                message = connection.next() => match message? {
                    Some(message) => message,
                    None => continue,
                },
                data = self.input.copy_data(progress.copying == Some(true)), if wants_data => {
                    match &data {
                        Ok(Some(data)) => connection.send(b'd', data),
                        Ok(None) => connection.send(b'c', &[]),
                        Err(error) => connection.send(b'f', format!("{}\0", chain(error)).as_bytes()),
                    }
                    progress.copying = progress.copying.filter(|_| matches!(data, Ok(Some(_))));
                    continue;
                }
            };
            let mut printed = Ok(());
            match kind {
                b'T' => printer.describe(body)?,
                b'D' => printer.row(body)?,
                b'C' => printed = printer.finish(Some(&take_text(&mut body)?)),
                b'H' => printer.copy(&[]),
                b'd' => printer.copy(&body),
                b'G' if progress.is_interrupted => connection.send(b'f', b"canceled by the user\0"),
                b'G' => {
                    let is_inline = self.args.command.is_empty();
                    if is_inline {
                        self.input.start_copy().await?;
                    }
                    if self.input.is_terminal() {
                        printed = print("Enter the rows, and then a line with only \\.\n");
                    }
                    progress.copying = Some(is_inline && body.first() == Some(&0));
                }
                b'E' => progress.error = Some(Report::parse(&body)),
                b'N' | b'A' => show_notice(kind, body)?,
                b'Z' => {
                    connection.status = body.first().copied().unwrap_or(b'I');
                    return Ok(());
                }
                _ => {}
            }
            if let Err(failure) = printed.and_then(|()| printer.print_if_full())
                && progress.unprinted.replace(failure).is_none()
            {
                self.interrupt(connection, progress).await?;
            }
        }
    }

    /// Cancels the query the first time, and gives up the connection the second time.
    async fn interrupt(
        &mut self,
        connection: &mut Connection,
        progress: &mut Progress,
    ) -> io::Result<()> {
        if !std::mem::replace(&mut progress.is_interrupted, true) {
            if progress.copying.take().is_some() {
                connection.send(b'f', b"canceled by the user\0");
                return Ok(());
            }
            tokio::select! {
                canceled = self.target.cancel(connection) => return canceled,
                _ = self.interrupts.recv() => {}
            }
        }
        Err(io::Error::other("interrupted twice"))
    }
}

/// Writes a NoticeResponse or a NotificationResponse to standard error.
fn show_notice(kind: u8, mut body: Bytes) -> io::Result<()> {
    let text = if kind == b'N' {
        let report = Report::parse(&body);
        format!(
            "{}: {}{}",
            report.field(b'S').to_lowercase(),
            report.field(b'M'),
            report.details()
        )
    } else {
        let mut body = body.split_off(body.len().min(4));
        format!(
            "notification on channel {:?}: {}",
            take_text(&mut body)?,
            take_text(&mut body)?
        )
    };
    for line in text.lines() {
        // A closed standard error leaves nobody to tell.
        let _ = writeln!(io::stderr(), "{}", one_line(line));
    }
    Ok(())
}
