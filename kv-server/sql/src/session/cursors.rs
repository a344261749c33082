//! Declares and moves cursors. A cursor moves backward through the rows that it has kept.

use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, FetchDirection, StatementKind};
use flotilla_sql_syntax::declares_no_scroll;
use flotilla_sql_types::{Error, Result, Value, code};

use super::block::require_block;
use super::portal::{Portal, PortalState, Rows, add_portal, check_portal_name, missing, state};
use super::prepared::Prepared;
use super::run::{Outcome, run_plan};
use crate::client::Column;
use crate::txn::{Context, Reservation, RowQueue, without_restart};

/// The bytes of rows that a cursor without `SCROLL` keeps. PostgreSQL lets most of those move backward too.
const KEPT_BYTES_MAX: usize = 256 << 10;

pub(super) struct Scroll {
    /// `SCROLL` or `NO SCROLL`.
    declared: Option<bool>,
    /// 0 is before the first row.
    position: u64,
    /// The rows up to the one with the number `read`.
    kept: Vec<Vec<Value>>,
    read: u64,
    memory: Reservation,
}

pub(super) struct Fetched {
    pub(super) columns: Arc<[Column]>,
    pub(super) rows: RowQueue,
    pub(super) count: u64,
}

impl Scroll {
    fn new(declared: Option<bool>, cx: &Context) -> Box<Self> {
        Box::new(Self {
            declared,
            position: 0,
            kept: Vec::new(),
            read: 0,
            memory: cx.reservation(),
        })
    }

    fn current(&self) -> Option<&Vec<Value>> {
        self.kept
            .iter()
            .nth_back(usize::try_from(self.read.checked_sub(self.position)?).ok()?)
    }

    /// Moves to a row, or to the end before which it stops. `further` more rows will be wanted.
    async fn seek(
        &mut self,
        to: u64,
        further: u64,
        rows: &mut Rows,
        cx: &mut Context,
    ) -> Result<()> {
        if to <= self.position
            && (1..=self.read + u64::from(to < self.position)).contains(&self.position)
            && self.declared == Some(false)
        {
            return Err(Error::new(
                code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cursor can only scan forward",
            )
            .hint("Declare it with SCROLL option to enable backward scan."));
        }
        while self.read < to
            && let Some(row) = rows
                .next(
                    usize::try_from((to - self.read).saturating_add(further)).unwrap_or(usize::MAX),
                    cx,
                )
                .await?
        {
            if !self
                .declared
                .unwrap_or(self.memory.used() <= KEPT_BYTES_MAX)
            {
                self.kept.clear();
                self.memory.clear();
            }
            self.memory.grow_by_row(&row)?;
            self.kept.push(row);
            self.read += 1;
        }
        self.position = to.min(self.read + 1);
        if (1..=self.read).contains(&to) && self.current().is_none() {
            return Err(Error::unsupported("moving this cursor so far backward")
                .hint("Declare it with SCROLL."));
        }
        Ok(())
    }

    async fn fetch(
        &mut self,
        rows: &mut Rows,
        direction: FetchDirection,
        is_move: bool,
        cx: &mut Context,
    ) -> Result<Fetched> {
        if self.read != rows.position {
            // The protocol's Execute has taken rows.
            (self.position, self.read, self.kept) = (rows.position, rows.position, Vec::new());
        }
        let (step, count) = match direction {
            FetchDirection::Forward(count) => (count.signum(), count.max(1)),
            FetchDirection::Backward(count) => (-count.signum(), count.max(1)),
            FetchDirection::Relative(distance) => (distance, 1),
            FetchDirection::Absolute(to @ 0..) => (to - self.position.cast_signed(), 1),
            FetchDirection::Absolute(from_end) => self
                .seek(u64::MAX, 0, rows, cx)
                .await
                .map(|()| (from_end, 1))?,
        };
        let mut fetched = Fetched {
            columns: rows.columns.clone(),
            rows: RowQueue::default(),
            count: 0,
        };
        for further in (0..count.cast_unsigned()).rev() {
            if step != 0 || !is_move {
                self.seek(self.position.saturating_add_signed(step), further, rows, cx)
                    .await?;
            }
            let Some(row) = self.current() else { break };
            fetched.count += 1;
            if !is_move {
                fetched.rows.push(row.clone(), &cx.spill)?;
            }
            if fetched.count.is_multiple_of(256) {
                cx.checkpoint().await?;
            }
        }
        Ok(fetched)
    }
}

pub(super) fn add(
    cx: &mut Context,
    name: &str,
    prepared: Arc<Prepared>,
    rows: Box<Rows>,
    scrolls: Option<bool>,
    is_held: bool,
) -> Result<()> {
    let locks =
        matches!(prepared.kind(), Some(StatementKind::Declare(it)) if !it.query.locking.is_empty());
    if locks && (is_held || scrolls == Some(true)) {
        return Err(Error::unsupported(
            "FOR UPDATE in a cursor with SCROLL or WITH HOLD",
        ));
    }
    let reads_nothing = matches!(prepared.kind(), Some(StatementKind::Declare(it)) if matches!(&it.query.body, ast::QueryBody::Select(select) if select.from.is_empty()));
    let mut portal = Portal::new(prepared, Vec::new());
    (portal.state, portal.is_held) = (PortalState::Rows(rows), is_held);
    portal.scroll = Some(Scroll::new(scrolls.or(locks.then_some(false)), cx));
    add_portal(
        cx,
        name,
        portal,
        scrolls.unwrap_or(!locks && !reads_nothing),
    )
}

pub(super) async fn declare(
    cx: &mut Context,
    prepared: &Arc<Prepared>,
    kind: &StatementKind,
    declare: &ast::Declare,
) -> Result<()> {
    if declare.is_binary {
        return Err(Error::unsupported("DECLARE BINARY CURSOR"));
    } else if !declare.with_hold {
        require_block(cx, "DECLARE CURSOR")?;
    } else {
        cx.check_unrestricted("create a cursor WITH HOLD")?;
    }
    check_portal_name(cx, &declare.name.text)?;
    let Outcome::Rows(rows) = run_plan(cx, prepared, kind).await? else {
        return Err(Error::internal("a cursor's query has no rows"));
    };
    let scrolls =
        (declare.is_scroll || declares_no_scroll(&prepared.text)).then_some(declare.is_scroll);
    add(
        cx,
        &declare.name.text,
        prepared.clone(),
        rows,
        scrolls,
        declare.with_hold,
    )
}

pub(super) async fn fetch(
    cx: &mut Context,
    name: &str,
    direction: FetchDirection,
    is_move: bool,
) -> Result<Fetched> {
    let (name, mut portal) = state(cx)
        .portals
        .remove_entry(name)
        .ok_or_else(|| missing("cursor", name))?;
    let scroll = portal
        .scroll
        .get_or_insert_with(|| Scroll::new(Some(false), cx));
    let fetched = match &mut portal.state {
        PortalState::Rows(rows) => scroll.fetch(rows, direction, is_move, cx).await,
        _ => Err(Error::new(
            code::OBJECT_NOT_IN_PREREQUISITE_STATE,
            format!("portal \"{name}\" cannot be run"),
        )),
    };
    if fetched.is_err() {
        portal.state = PortalState::Failed;
    }
    state(cx).portals.insert(name, portal);
    fetched.map_err(without_restart)
}

/// Computes the remaining rows of the cursors `WITH HOLD`, before their transaction commits.
pub(super) async fn hold(cx: &mut Context) -> Result<()> {
    while let Some(name) = next_to_hold(cx) {
        let mut portal = state(cx).portals.remove(&name).expect("it was just found");
        if let PortalState::Rows(rows) = &mut portal.state {
            rows.materialize(usize::MAX, cx)
                .await
                .map_err(without_restart)?;
        }
        state(cx).portals.insert(name, portal);
    }
    Ok(())
}

pub(super) fn next_to_hold(cx: &mut Context) -> Option<String> {
    let is_pending = |portal: &Portal| {
        portal.is_held && matches!(&portal.state, PortalState::Rows(rows) if rows.is_lazy())
    };
    state(cx)
        .portals
        .iter()
        .find_map(|(name, portal)| is_pending(portal).then(|| name.clone()))
}

pub(super) fn close(cx: &mut Context, name: &str) -> Result<()> {
    state(cx)
        .portals
        .remove(name)
        .map(drop)
        .ok_or_else(|| missing("cursor", name))
}
