//! Orders of the lesson about SQL. They use the client of `flotilla sql`, in a database of their own.

use std::time::{Duration, Instant};

use flotilla_cli_common::connect::Connector;
use tokio::time::{sleep, timeout};

use super::orders::Who;
use super::run::Run;
use crate::demo::acts::PATIENCE;
use crate::demo::bytes::Row;
use flotilla_cli_data::sql::connection::Target;

const DATABASE: &str = "lesson";
const ASK_EVERY: Duration = Duration::from_millis(100);

impl Run<'_> {
    /// Replaces the database that an earlier run of the lesson has left.
    pub(super) async fn create_database(&mut self, who: Who) -> Result<(), String> {
        self.connect_to(who, "postgres").await?;
        self.query(&format!("DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)"))
            .await?;
        self.query(&format!("CREATE DATABASE {DATABASE}")).await?;
        self.connect(who).await
    }

    pub(super) async fn connect(&mut self, who: Who) -> Result<(), String> {
        self.connect_to(who, DATABASE).await
    }

    async fn connect_to(&mut self, who: Who, database: &str) -> Result<(), String> {
        let target = Target {
            must_be_flotilla: false,
            connector: Connector {
                urls: vec![format!("http://127.0.0.1:{}", self.port(who)?)],
                tls: None,
                user: None,
                timeout: PATIENCE,
                call_timeout: None,
            },
            user: "postgres".to_owned(),
            database: database.to_owned(),
        };
        let session = target.connect().await;
        self.session = Some(session.map_err(|failure| failure.text().to_owned())?);
        Ok(())
    }

    async fn query(&mut self, statement: &str) -> Result<Vec<String>, String> {
        let session = self.session.as_mut().ok_or("there is no SQL session")?;
        match timeout(PATIENCE, session.query(statement)).await {
            Ok(lines) => lines.map_err(|error| format!("`{statement}` failed: {error}")),
            Err(_) => Err(format!("`{statement}` got no response")),
        }
    }

    /// Runs a statement, and shows it with its result.
    pub(super) async fn show_sql(&mut self, statement: &str, expected: &str) -> Result<(), String> {
        let result = self.query(statement).await?.join(", ");
        if result != expected {
            return Err(format!("`{statement}` returned {result}, not {expected}"));
        }
        self.rows.push(Row {
            name: "sql>",
            value: format!("{statement};"),
            hex: format!("→ {result}"),
        });
        Ok(())
    }

    /// Lets these members lead the two ranges of `accounts`, and waits until SQL reports it.
    pub(super) async fn lead_accounts(&mut self, leaders: [Who; 2]) -> Result<(), String> {
        let begun = Instant::now();
        for (at, who) in leaders.into_iter().enumerate() {
            let name = self.name(who)?;
            let to = self
                .demo
                .picture()
                .member(&name)
                .map(|member| member.status.id);
            let to = to.ok_or("that member was removed")?;
            loop {
                let ranges = self.query("SELECT range_id, leader FROM flotilla_ranges('accounts')");
                let ranges = ranges.await?;
                let range = ranges.get(at).and_then(|row| row.split_once('|'));
                let (range, leader) = range.ok_or("the table does not have two ranges")?;
                if leader == format!("{to:x}") {
                    break;
                }
                if begun.elapsed() > PATIENCE {
                    return Err(format!("gave up waiting until {name} leads range {range}"));
                }
                let range = range
                    .parse()
                    .map_err(|_| format!("{range} is not a range"))?;
                self.demo.lead(range, to).await?;
                sleep(ASK_EVERY).await;
            }
        }
        Ok(())
    }
}
