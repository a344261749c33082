//! The flags and the output that the commands for members, access and upkeep share.

use std::time::Duration;

use clap::Args;
use flotilla_cli_common::connect::{ConnectArgs, Connection, Connector, runtime};
use flotilla_cli_common::failure::{Failure, print};
use flotilla_cli_common::text::one_line;
use serde_json::Value;

#[derive(Args, Debug)]
pub(crate) struct ServerArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Seconds to wait for a response
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
}

/// The result of a command, for people and for `--json`.
pub(crate) struct Report {
    pub(crate) text: String,
    pub(crate) json: Value,
}

impl Report {
    pub(crate) fn of_lines(lines: &[String], json: Value) -> Self {
        let text = lines.iter().map(|line| one_line(line) + "\n").collect();
        Self { text, json }
    }
}

impl ServerArgs {
    /// Connects, runs a command, and prints its report.
    pub(crate) fn run(
        &self,
        command: impl AsyncFnOnce(&Connector, &Connection) -> Result<Report, Failure>,
    ) -> Result<(), Failure> {
        let connector = self.connect.open(Duration::from_secs(self.timeout))?;
        let report = runtime()?.block_on(async {
            let connection = connector.connect().await?;
            command(&connector, &connection).await
        })?;
        print(&self.shown(report))
    }

    pub(crate) fn shown(&self, report: Report) -> String {
        match self.json {
            true => format!("{}\n", report.json),
            false => report.text,
        }
    }
}
