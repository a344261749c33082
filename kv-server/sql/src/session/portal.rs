//! Portals and cursors: statements with their parameters, and the rows that the client has not fetched yet.

use std::any::Any;
use std::mem::swap;
use std::sync::Arc;

use flotilla_sql_types::{Error, Result, Value, code};

use super::Session;
use super::prepared::Prepared;
use crate::client::Column;
use crate::query::{Cursor, Plan};
use crate::txn::{Context, ListedCursor, Reservation, RowQueue, View};

const PORTALS_MAX: usize = 10_000;

type Row = Vec<Value>;

pub(super) struct Portal {
    pub(super) prepared: Arc<Prepared>,
    pub(super) parameters: Vec<Value>,
    pub(super) state: PortalState,
    /// The number of savepoints at its creation; `None` once it has outlived that transaction.
    pub(super) depth: Option<usize>,
    /// `WITH HOLD`.
    pub(super) is_held: bool,
    /// Accounts for the parameters of a named portal.
    memory: Option<Reservation>,
    listed: Option<Arc<ListedCursor>>,
}

pub(super) enum PortalState {
    New,
    Rows(Box<Rows>),
    /// A statement without rows has completed.
    Done,
    Failed,
}

/// The command tag of a statement with rows.
pub(super) enum Tag {
    /// The number of rows that the call has sent follows.
    Counted(&'static str),
    Plain(&'static str),
}

pub(super) struct Rows {
    pub(super) columns: Arc<[Column]>,
    pub(super) tag: Tag,
    /// The number of rows that were taken.
    pub(super) position: u64,
    buffered: RowQueue,
    running: Option<Running>,
}

/// A query that has more rows, with the state of its statement. Other statements may run between its batches.
struct Running {
    cursor: Cursor,
    view: View,
    parameters: Vec<Value>,
    scratch: Option<Box<dyn Any + Send + Sync>>,
}

pub(super) fn missing(kind: &str, name: &str) -> Error {
    Error::new(
        code::INVALID_CURSOR_NAME,
        format!("{kind} \"{name}\" does not exist"),
    )
}

impl Portal {
    pub(super) fn new(prepared: Arc<Prepared>, parameters: Vec<Value>) -> Self {
        Self {
            prepared,
            parameters,
            state: PortalState::New,
            depth: Some(0),
            is_held: false,
            listed: None,
            memory: None,
        }
    }

    pub(super) fn columns(&self) -> Option<Arc<[Column]>> {
        match &self.state {
            PortalState::Rows(rows) => Some(rows.columns.clone()),
            _ => self.prepared.description.columns.clone(),
        }
    }
}

impl Rows {
    pub(super) fn buffered(columns: Arc<[Column]>, tag: Tag, rows: RowQueue) -> Box<Self> {
        Box::new(Self {
            columns,
            tag,
            position: 0,
            buffered: rows,
            running: None,
        })
    }

    /// The rows of a query in the statement's view. They are computed as the client asks for them.
    pub(super) fn lazy(columns: Arc<[Column]>, plan: &Plan, cx: &mut Context) -> Box<Self> {
        let mut rows = Self::buffered(columns, Tag::Counted("SELECT"), RowQueue::default());
        let (view, parameters) = (cx.view.clone(), std::mem::take(&mut cx.parameters));
        rows.running = Some(Running {
            cursor: plan.start(),
            view,
            parameters,
            scratch: cx.scratch.take(),
        });
        rows
    }

    pub(super) fn is_lazy(&self) -> bool {
        self.running.is_some()
    }

    /// Computes all rows now.
    pub(super) async fn materialize(&mut self, cx: &mut Context) -> Result<()> {
        while let Some(rows) = self.compute(usize::MAX, cx).await? {
            for row in rows {
                self.buffered.push(row, &cx.spill)?;
            }
        }
        Ok(())
    }

    async fn compute(&mut self, rows_max: usize, cx: &mut Context) -> Result<Option<Vec<Row>>> {
        let Some(running) = &mut self.running else {
            return Ok(None);
        };
        running.swap(cx);
        let rows = running.cursor.next_at_most(cx, rows_max).await;
        running.swap(cx);
        if !matches!(rows, Ok(Some(_))) {
            self.running = None;
        }
        rows
    }

    /// The next row. The caller will ask for at most `rows_max` of them.
    pub(super) async fn next(&mut self, rows_max: usize, cx: &mut Context) -> Result<Option<Row>> {
        if self.buffered.is_empty() {
            if self.position > 1 {
                cx.checkpoint().await?;
            }
            self.buffered = self.compute(rows_max, cx).await?.unwrap_or_default().into();
        }
        let row = self.buffered.pop()?;
        self.position += u64::from(row.is_some());
        Ok(row)
    }
}

impl Running {
    fn swap(&mut self, cx: &mut Context) {
        swap(&mut self.view, &mut cx.view);
        swap(&mut self.parameters, &mut cx.parameters);
        swap(&mut self.scratch, &mut cx.scratch);
    }
}

impl Session {
    pub(super) fn check_portal_name(&self, name: &str) -> Result<()> {
        if self.portals.contains_key(name) {
            return Err(Error::new(
                code::DUPLICATE_CURSOR,
                format!("cursor \"{name}\" already exists"),
            ));
        }
        if self.portals.len() >= PORTALS_MAX {
            let text = format!("a session can have at most {PORTALS_MAX} portals and cursors");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
        Ok(())
    }

    pub(super) fn add_portal(&mut self, name: &str, mut portal: Portal) -> Result<()> {
        if !name.is_empty() {
            self.check_portal_name(name)?;
            let memory = portal.memory.insert(self.cx.reservation());
            memory.grow(name.len() + portal.prepared.text_bytes())?;
            memory.grow_by_row(&portal.parameters)?;
            portal.listed = Some(self.cx.list_cursor(
                name,
                portal.prepared.text.clone(),
                portal.is_held,
            ));
        }
        portal.depth = Some(self.savepoints.len());
        self.portals.insert(name.to_owned(), portal);
        Ok(())
    }

    /// Closes the portals that end with the transaction.
    pub(super) fn end_portals(&mut self, is_committed: bool) {
        self.portals
            .retain(|_, portal| portal.is_held && (portal.depth.take().is_none() || is_committed));
    }
}
