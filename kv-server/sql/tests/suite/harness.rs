//! A member in memory, and a client that writes down what it receives.

use std::future::ready;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_sql::{Access, Client, Column, Engine, Limits, Notice, Session, SpillFile, Startup};
use flotilla_sql_store::Pending;
use flotilla_sql_store::memory::MemoryStore;
use flotilla_sql_types::{Context, Error, Result, Value, to_text};
use futures_lite::future::{block_on, poll_once};

pub(crate) struct Member {
    pub(crate) store: MemoryStore,
    pub(crate) engine: Engine,
}

impl Member {
    pub(crate) fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    pub(crate) fn with_limits(limits: Limits) -> Self {
        let store = MemoryStore::new();
        let engine = Engine::new(Arc::new(store.clone()), limits);
        Self { store, engine }
    }

    /// A member at which a transaction with more keys than these spills, locks intervals and uploads.
    pub(crate) fn with_thresholds(keys: usize) -> Self {
        let mut limits = Limits::default();
        limits.large_keys = Some(keys);
        Self::with_limits(limits)
    }

    pub(crate) fn spilling(limits: Limits, open: fn() -> io::Result<Box<dyn SpillFile>>) -> Self {
        let store = MemoryStore::new();
        let engine = Engine::spilling(Arc::new(store.clone()), limits, Box::new(open));
        Self { store, engine }
    }

    pub(crate) fn connect(&self) -> Session {
        self.connect_to("postgres")
    }

    pub(crate) fn connect_to(&self, database: &str) -> Session {
        let startup = Startup {
            user: "postgres",
            database,
            process_id: 1,
            access: Access::Root,
            settings: &[],
        };
        block_on(self.engine.connect(startup)).unwrap()
    }

    /// Runs a future, and lets time pass while it waits.
    pub(crate) fn finish<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        for _ in 0..10_000 {
            if let Some(output) = block_on(poll_once(future.as_mut())) {
                return output;
            }
            self.store.pass(Duration::from_millis(10));
        }
        panic!("the statement waits for ever");
    }

    /// Runs the janitors that sessions have started.
    pub(crate) fn sweep(&self) {
        self.store
            .take_tasks()
            .into_iter()
            .for_each(|task| self.finish(task));
    }

    /// The result of [`query`], which must not wait for another session.
    pub(crate) fn query(&self, session: &mut Session, text: &str) -> String {
        self.finish(query(session, text))
    }

    /// Runs statements that must succeed.
    #[track_caller]
    pub(crate) fn run(&self, session: &mut Session, text: &str) {
        if let Err(error) = self.finish(session.simple(text, &mut Transcript::default())) {
            panic!("{text}: {error}");
        }
    }
}

/// The rows of the last statement, separated by commas; or its tag if it has no columns; or the SQLSTATE of its error.
pub(crate) async fn query(session: &mut Session, text: &str) -> String {
    let mut client = Transcript::default();
    if let Err(error) = session.simple(text, &mut client).await {
        session.fail().await;
        return error.code.to_owned();
    }
    client.result
}

#[derive(Default)]
pub(crate) struct Transcript {
    pub(crate) lines: Vec<String>,
    pub(crate) copy_data: Option<Bytes>,
    pub(crate) only_code: bool,
    /// It waits for the first row, since a statement may fail before or after its description.
    header: Option<String>,
    rows: Option<Vec<String>>,
    result: String,
}

impl Transcript {
    /// Adds an error or a notice about a text.
    pub(crate) fn report(&mut self, severity: &str, error: &Error, text: &str) {
        self.header.take_if(|_| severity == "ERROR");
        if self.only_code {
            return self.lines.push(format!("{severity} {}", error.code));
        }
        self.lines
            .push(format!("{severity} {}: {}", error.code, error.message));
        let position = error
            .position
            .map(|at| (text[..at].chars().count() + 1).to_string());
        for (name, value) in [
            ("detail", &error.detail),
            ("position", &position),
            ("constraint", &error.constraint),
        ] {
            self.lines
                .extend(value.as_ref().map(|value| format!("  {name}: {value}")));
        }
    }
}

impl Client for Transcript {
    fn columns(&mut self, columns: &[Column]) {
        let columns: Vec<_> = columns
            .iter()
            .map(|c| {
                format!(
                    "{}:{}",
                    c.name,
                    if c.ty.0 >= flotilla_sql_types::Type::CITEXT.0 {
                        0
                    } else {
                        c.ty.0
                    }
                )
            })
            .collect();
        self.header = Some(columns.join(" | "));
        self.rows = Some(Vec::new());
    }

    fn row(&mut self, columns: &[Column], values: &[Value], context: &Context) -> Result<()> {
        assert_eq!(columns.len(), values.len());
        let text = |(column, value): (&Column, &Value)| match value {
            Value::Null => "NULL".to_owned(),
            _ => to_text(column.ty, value, context),
        };
        let line = columns
            .iter()
            .zip(values)
            .map(text)
            .collect::<Vec<_>>()
            .join(" | ");
        self.rows.get_or_insert_default().push(line.clone());
        self.lines.extend(self.header.take());
        self.lines.push(line);
        Ok(())
    }

    fn complete(&mut self, tag: &str) {
        self.result = self
            .rows
            .take()
            .map_or(tag.to_owned(), |rows| rows.join(", "));
        self.lines.extend(self.header.take());
        self.lines.push(tag.to_owned());
    }

    fn notice(&mut self, notice: &Notice) {
        self.report(notice.level(), &notice.fields, "");
    }

    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self) -> Pending<'_, Result<()>> {
        Box::pin(ready(Ok(())))
    }

    fn start_copy_in(&mut self, _: bool, _: usize) -> Result<()> {
        Ok(())
    }

    fn read_copy(&mut self) -> Pending<'_, Result<Option<Bytes>>> {
        Box::pin(ready(Ok(self.copy_data.take())))
    }

    fn start_copy_out(&mut self, _: bool, _: usize) -> Result<()> {
        Ok(())
    }

    fn write_copy(&mut self, data: &[u8]) {
        let text = String::from_utf8_lossy(data);
        self.lines
            .push(text.strip_suffix('\n').unwrap_or(&text).to_owned());
    }

    fn end_copy_out(&mut self) {}
}
