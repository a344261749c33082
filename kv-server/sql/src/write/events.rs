//! Fires the events of a statement in PostgreSQL's order.
//!
//! The queue is first in, first out. The action of a foreign key is a statement whose own events join the end of the queue, so cascades run
//! level by level. The statements of a trigger function fire their own events before they return.
//!
//! One statement for each event would be slow. So consecutive events of constraints form a [`Batch`], in which one statement serves all events
//! of a constraint. A batch notices when the order of its events matters. It is then undone, and tried again with fewer events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_types::{Error, Result, Value, budget, code};

use super::constraints::{self, Rule, Rules};
use super::edit::Edit;
use super::{BATCH_ROWS, triggers};
use crate::txn::{Cause, Context, Event, Events};

/// The most events of a batch.
const BATCH_EVENTS: usize = 8 * BATCH_ROWS;

/// Ends a statement: runs the checks, the actions and the triggers that are due.
pub(crate) async fn enforce(cx: &mut Context) -> Result<()> {
    let busy = cx.routines.busy.len();
    let fired = fire_all(cx).await;
    cx.routines.busy.truncate(busy);
    cx.routines.due = None;
    fired
}

async fn fire_all(cx: &mut Context) -> Result<()> {
    // Constraints advance the view. A trigger function that is not volatile reads the statement's.
    let view = cx.routines.due.is_some().then(|| cx.view.clone());
    for oid in std::mem::take(&mut cx.due_events().validations) {
        Box::pin(constraints::validate(cx, oid)).await?;
    }
    let (mut rules, mut size) = (Rules::default(), BATCH_EVENTS);
    loop {
        let mut round = cx.take_round().await?;
        if round.records.is_empty() {
            return Ok(());
        }
        for (table, _) in &round.sources {
            if !cx.routines.busy.contains(table) {
                cx.routines.busy.push(*table);
            }
        }
        let mut ahead = Lookahead::default();
        while let events @ [first, ..] = ahead.fill(&mut round, size, cx)? {
            cx.checkpoint().await?;
            let mut count = 1;
            if first.cause != Cause::Trigger {
                let groups;
                (groups, count) = group(events, &mut rules, cx).await?;
                if !fire_groups(groups, &events[..count], cx).await? {
                    size = count / 2;
                    continue;
                }
                size = (size + size / 8 + 1).min(BATCH_EVENTS);
            }
            for _ in 0..count {
                if let Some(event) = ahead.pop().filter(|it| it.cause == Cause::Trigger) {
                    if let Some(view) = &view {
                        cx.view = view.clone();
                    }
                    Box::pin(triggers::fire_event(event, cx)).await?;
                    cx.checkpoint().await?;
                }
            }
        }
    }
}

/// The first events of a round.
#[derive(Default)]
struct Lookahead {
    events: VecDeque<Event>,
    bytes: usize,
}

impl Lookahead {
    fn size(event: &Event) -> usize {
        event.values.iter().map(Value::memory_size).sum()
    }

    /// Returns up to `count` events.
    fn fill(&mut self, round: &mut Events, count: usize, cx: &Context) -> Result<&[Event]> {
        // Adding to the queue may move all of it.
        let is_short = self.events.len() <= count / 2;
        while is_short
            && self.events.len() < count
            && self.bytes < cx.batch_bytes()
            && let Some(event) = round.pop()?
        {
            if !triggers::is_cancelled(&event, cx) {
                self.bytes += Self::size(&event);
                self.events.push_back(event);
            }
        }
        let events = self.events.make_contiguous();
        Ok(&events[..count.min(events.len())])
    }

    fn pop(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        self.bytes -= Self::size(&event);
        Some(event)
    }
}

/// The events of a batch that have one constraint and cause.
struct Group {
    rule: Arc<Rule>,
    positions: Vec<usize>,
}

impl Group {
    async fn fire(
        &self,
        events: &[Event],
        batch: Option<&mut Batch>,
        cx: &mut Context,
    ) -> Result<()> {
        let own: Vec<_> = self.positions.iter().map(|at| &events[*at]).collect();
        self.rule.fire(&own, batch, cx).await
    }
}

/// Groups as many of the first events as may form a batch, and returns their number. The triggers among them fire afterwards.
async fn group(
    events: &[Event],
    rules: &mut Rules,
    cx: &mut Context,
) -> Result<(Vec<Group>, usize)> {
    let (mut groups, mut count) = (Vec::<Group>::new(), 0);
    for (at, event) in events.iter().enumerate() {
        if event.cause == Cause::Trigger {
            if rules.can_overtake(event.oid, cx.catalog()) {
                continue;
            }
            break;
        }
        if let Some(group) = groups.iter_mut().find(|group| group.rule.serves(event)) {
            if group.positions.len() == BATCH_ROWS {
                break;
            }
            group.positions.push(at);
        } else if let Some(rule) = rules.get(event, cx).await? {
            let is_alone = !rule.can_repeat(cx);
            let depends = |other: &Group| {
                other.rule.changes_lookup_of(&rule) || rule.changes_lookup_of(&other.rule)
            };
            if at > 0 && (is_alone || groups.iter().any(depends)) {
                break;
            }
            let positions = vec![at];
            groups.push(Group { rule, positions });
            if is_alone {
                return Ok((groups, 1));
            }
        }
        count = at + 1;
    }
    Ok((groups, count))
}

/// Returns false, and has no effect but locks, if the outcome may differ from that of firing the events one by one.
async fn fire_groups(mut groups: Vec<Group>, events: &[Event], cx: &mut Context) -> Result<bool> {
    let is_in_order = matches!(&groups[..], [only] if !only.rule.is_action())
        || groups.iter().all(|group| group.positions.len() == 1);
    if is_in_order && events.iter().all(|event| event.cause != Cause::Trigger) {
        for group in &groups {
            group.fire(events, None, cx).await?;
        }
        return Ok(true);
    }
    // An action may replace a row that an earlier event must still check.
    let mut actions: Vec<_> = groups.extract_if(.., |it| it.rule.is_of_parent()).collect();
    groups.append(&mut actions);
    let (start, due) = (cx.mark_statement(), cx.routines.due.clone());
    match Box::pin(Batch::fire(groups.into(), events, cx)).await {
        // Another event may fail first, or prevent this failure.
        Err(error)
            if ["22", "23", "P0"]
                .iter()
                .any(|it| error.code.starts_with(it)) =>
        {
            cx.undo_statement(&start);
            cx.routines.due = due;
            budget::release();
            Ok(false)
        }
        fired => fired.map(|()| true),
    }
}

fn order_matters() -> Error {
    let text = "the events of a batch depend on their order";
    Error::new(code::FOREIGN_KEY_VIOLATION, text)
}

/// The place of new events: the position of their cause, and the key of their row if the order of its rows is not the order of the writes.
type Rank = (usize, Bytes);

/// Watches the rows that actions change while their events fire group by group, and puts the new events into the order of their causes.
pub(super) struct Batch {
    groups: Arc<[Group]>,
    /// For each group, the position of the event of each lost key of a parent.
    parents: Vec<BTreeMap<Bytes, usize>>,
    /// The group that is firing.
    current: usize,
    /// Each rank, and the offset in the queue from which on the new events have it.
    runs: Vec<(Rank, u64)>,
    is_sorted: bool,
}

impl Batch {
    async fn fire(groups: Arc<[Group]>, events: &[Event], cx: &mut Context) -> Result<()> {
        let mut batch = Self {
            groups: groups.clone(),
            parents: vec![BTreeMap::new(); groups.len()],
            current: 0,
            runs: Vec::new(),
            is_sorted: true,
        };
        for (group, Group { rule, positions }) in groups.iter().enumerate() {
            if rule.is_of_parent() && batch.changes(rule.table.oid) {
                for at in positions {
                    let key = rule.lost_key(&events[*at], cx)?;
                    if batch.parents[group].insert(key, *at).is_some() {
                        return Err(order_matters());
                    }
                }
            }
        }
        let notices = cx.notices.len();
        for (at, group) in groups.iter().enumerate() {
            batch.current = at;
            group.fire(events, Some(&mut batch), cx).await?;
            if cx.notices.len() != notices {
                return Err(order_matters());
            }
        }
        if !batch.is_sorted {
            let bytes = batch.queued_bytes(cx);
            let _memory = cx.hold(4 * bytes)?;
            let mut records = std::mem::take(&mut cx.due_events().records);
            records.sort_runs(&batch.runs, &cx.spill)?;
            cx.due_events().records = records;
        }
        Ok(())
    }

    /// Whether one of its actions writes to a table.
    pub(super) fn changes(&self, table: u32) -> bool {
        (self.groups.iter()).any(|it| it.rule.is_action() && it.rule.table.oid == table)
    }

    fn queued_bytes(&self, cx: &mut Context) -> usize {
        let end = cx.due_events().records.end();
        self.runs.first().map_or(0, |first| end - first.1) as usize
    }

    /// Gives the next events a rank.
    fn attribute(&mut self, rank: Rank, cx: &mut Context) -> Result<()> {
        let end = cx.due_events().records.end();
        self.runs.pop_if(|last| last.1 == end);
        let last = self.runs.last().map(|last| &last.0);
        if last != Some(&rank) {
            self.is_sorted &= last < Some(&rank);
            self.runs.push((rank, end));
        }
        match self.is_sorted || self.queued_bytes(cx) <= 2 * cx.batch_bytes() {
            true => Ok(()),
            false => Err(order_matters()),
        }
    }

    /// The current action is about to write an edit of a child.
    pub(super) fn before_write(
        &mut self,
        old: &[Value],
        edit: &Edit,
        cx: &mut Context,
    ) -> Result<()> {
        let own = &self.groups[self.current].rule;
        let shares_table = |it: &Rule| it.is_of_parent() && it.table.oid == own.table.oid;
        let mut peers = self.groups.iter().filter(|it| shares_table(&it.rule));
        if own.is_deletion() && !edit.has_events() && peers.all(|it| it.rule.is_deletion()) {
            return Ok(());
        }
        // The position of the event of a group that concerns a row.
        let find = |at: usize, row: &[Value]| -> Result<Option<usize>> {
            let key = self.groups[at].rule.key_of_child(row, cx)?;
            Ok(key.and_then(|key| self.parents[at].get(&key).copied()))
        };
        let mut cause = find(self.current, old)?.ok_or_else(order_matters)?;
        for (at, Group { rule, .. }) in self.groups.iter().enumerate() {
            if !shares_table(rule) {
                continue;
            }
            let before = match at == self.current {
                true => Some(cause),
                false => find(at, old)?,
            };
            if let Some(earlier) = before.filter(|it| at > self.current && *it < cause) {
                // It makes no difference which of two cascades deletes a row.
                if !(own.is_deletion() && rule.is_deletion()) {
                    return Err(order_matters());
                }
                cause = earlier;
            }
            if !edit.is_skipped
                && !edit.row.is_empty()
                && find(at, &edit.row)?.is_some_and(|after| Some(after) != before)
            {
                return Err(order_matters());
            }
        }
        for claim in &edit.claims {
            // A later event may have freed the unique key.
            if cx.is_written(&claim.key)? {
                return Err(order_matters());
            }
        }
        let is_rival = |it: &&Group| shares_table(&it.rule) && it.rule.is_deletion();
        let mut key = Bytes::new();
        if own.is_deletion() && self.groups.iter().filter(is_rival).count() > 1 {
            key =
                Bytes::copy_from_slice(old[own.table.columns.len()].as_bytes().unwrap_or_default());
            // This bounds the number of runs.
            self.is_sorted = false;
        }
        self.attribute((cause, key), cx)
    }

    /// The current action is about to queue its triggers `AFTER STATEMENT`. They follow the last action of its kind.
    pub(super) fn after_statement(&mut self, cx: &mut Context) -> Result<()> {
        let own = &self.groups[self.current].rule;
        let alike = self.groups.iter().filter(|it| {
            it.rule.is_action()
                && (it.rule.table.oid, it.rule.is_deletion()) == (own.table.oid, own.is_deletion())
        });
        let last = alike.filter_map(|it| it.positions.last()).max();
        let after_rows = Bytes::from_static(&[u8::MAX; 8]);
        self.attribute((last.copied().unwrap_or(0), after_rows), cx)
    }
}
