//! Portals and cursors: statements with their parameters, and the rows that the client has not fetched yet.

use std::any::Any;
use std::collections::BTreeMap;
use std::mem::swap;
use std::sync::Arc;

use flotilla_sql_types::{Error, Result, Value, code};

use super::cursors::Scroll;
use super::prepared::Prepared;
use crate::client::Column;
use crate::query::{Cursor, Plan};
use crate::txn::{Charge, Context, ListedCursor, Reservation, RowQueue, Savepoint, View};

const PORTALS_MAX: usize = 10_000;

type Row = Vec<Value>;

pub(super) struct Portal {
    pub(super) prepared: Arc<Prepared>,
    pub(super) parameters: Vec<Value>,
    pub(super) state: PortalState,
    /// Its place in the order of creation; `None` once it has outlived its transaction.
    pub(super) number: Option<u64>,
    pub(super) scroll: Option<Box<Scroll>>,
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
    /// Counts the rows that a routine has read ahead.
    memory: Option<Charge>,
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
            number: Some(0),
            scroll: None,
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
            memory: None,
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

    /// Computes up to `rows_max` rows now, and ends the query.
    pub(super) async fn materialize(
        &mut self,
        mut rows_max: usize,
        cx: &mut Context,
    ) -> Result<()> {
        while rows_max > 0
            && let Some(rows) = self.compute(rows_max, cx).await?
        {
            rows_max -= rows.len();
            for row in rows {
                self.buffered.push(row, &cx.spill)?;
            }
        }
        self.running = None;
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
            self.memory = None;
            let rows = self.compute(rows_max, cx).await?.unwrap_or_default();
            if cx.routines.depth > 0 {
                let bytes: usize = rows.iter().flatten().map(Value::memory_size).sum();
                // The ledger counts large values.
                self.memory = cx.hold(bytes.min(2 * cx.batch_bytes()))?;
            }
            self.buffered = rows.into();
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

/// The part of a session that routines reach through its context.
#[derive(Default)]
pub(super) struct State {
    pub(super) portals: BTreeMap<String, Portal>,
    pub(super) unnamed_cursors: u64,
}

#[inline]
pub(super) fn state(cx: &mut Context) -> &mut State {
    let any = cx
        .routines
        .session
        .get_or_insert_with(|| Box::new(State::default()));
    any.downcast_mut()
        .expect("only this function fills the slot")
}

pub(super) fn find_portal<'a>(cx: &'a Context, name: &str) -> Option<&'a Portal> {
    cx.routines
        .session
        .as_ref()?
        .downcast_ref::<State>()?
        .portals
        .get(name)
}

/// Closes the portals that were opened after a savepoint.
pub(super) fn close_since(cx: &mut Context, savepoint: &Savepoint) {
    if cx.routines.portals != savepoint.portals {
        state(cx)
            .portals
            .retain(|_, portal| portal.number < Some(savepoint.portals));
    }
}

/// Undoes a statement that starts again, with all that its routines and triggers have done.
pub(super) fn undo_statement(cx: &mut Context, start: &Savepoint) {
    close_since(cx, start);
    cx.undo_statement(start);
}

pub(super) fn check_portal_name(cx: &mut Context, name: &str) -> Result<()> {
    if state(cx).portals.contains_key(name) {
        return Err(Error::new(
            code::DUPLICATE_CURSOR,
            format!("cursor \"{name}\" already exists"),
        ));
    }
    if state(cx).portals.len() >= PORTALS_MAX {
        let text = format!("a session can have at most {PORTALS_MAX} portals and cursors");
        return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
    }
    Ok(())
}

pub(super) fn add_portal(
    cx: &mut Context,
    name: &str,
    mut portal: Portal,
    is_scrollable: bool,
) -> Result<()> {
    if !name.is_empty() {
        check_portal_name(cx, name)?;
        let memory = portal.memory.insert(cx.reservation());
        // The only portal costs no more than the session's catalog.
        let pinned = cx.pin_catalog() * usize::from(!state(cx).portals.is_empty());
        memory.grow(name.len() + portal.prepared.text_bytes() + pinned)?;
        memory.grow_by_row(&portal.parameters)?;
        portal.listed = Some(cx.list_cursor(
            name,
            portal.prepared.text.clone(),
            portal.is_held,
            is_scrollable,
        ));
    }
    portal.number = Some(cx.routines.portals);
    cx.routines.portals += 1;
    state(cx).portals.insert(name.to_owned(), portal);
    Ok(())
}

/// Closes the portals that end with the transaction.
pub(super) fn end_portals(cx: &mut Context, is_committed: bool) {
    state(cx)
        .portals
        .retain(|_, portal| portal.is_held && (portal.number.take().is_none() || is_committed));
}
