//! Hash joins. If the inner rows outgrow memory, both sides are sorted by key and joined interval by interval, and the result is sorted back
//! into the order of the outer rows. The inner rows of one key must fit in memory.

use std::sync::Arc;

use flotilla_sql_types::{Result, Value};

use super::columns::{
    BATCH_ROWS, Batch, Column, Columns, KEY_SLOT, KeyColumn, KeyTable, Keys, NO_ROW, POSITION_SLOT,
    Sorter, TEMPORARY_SLOTS, all_rows, pick,
};
use super::count_removed;
use super::input::{Input, Next, Operator, Setup, key_columns};
use super::loops::{Outer, needs_one_match};
use super::project::{conjuncts, filter};
use crate::query::plan::JoinKind::{Anti, Full, Left, Right, RightAnti, RightSemi};
use crate::query::plan::{self, Expr, JoinKind, Node, Step};
use crate::txn::{Context, Reservation};

/// A semi join first tests this many candidates of an outer row, and twice as many each time after that.
const CANDIDATES_MIN: usize = 16;

fn keeps_inner(kind: JoinKind) -> bool {
    matches!(kind, Right | Full | RightAnti)
}

fn null_keys(keys: &[KeyColumn]) -> Vec<bool> {
    Column::nulls_of(&keys.iter().map(|key| &*key.column).collect::<Vec<_>>())
}

/// A join without keys compares all pairs. This takes out the rows of one side whose nulls make its condition fail.
fn exclude_nulls(plan: &plan::HashJoin, batch: &Batch, numbers: &mut [u32]) {
    let (Some(condition), []) = (&plan.condition, &plan.inner_keys[..]) else {
        return;
    };
    for (slot, column) in &batch.columns {
        let nulls = Column::nulls_of(&[column]);
        if nulls.contains(&true) && condition.rejects_nulls(&|it| it == *slot) {
            exclude(numbers, nulls);
        }
    }
}

fn exclude(numbers: &mut [u32], nulls: Vec<bool>) {
    let excluded = numbers.iter_mut().zip(nulls).filter(|it| it.1);
    excluded.for_each(|it| *it.0 = NO_ROW);
}

fn without_nulls(batch: &Batch, nulls: &[bool]) -> Batch {
    let mut rows = all_rows(batch.len);
    rows.retain(|row| nulls.get(*row as usize) != Some(&true));
    batch.gather(&rows)
}

/// The inner rows, in one chain for each key.
struct Table {
    rows: Batch,
    keys: KeyTable,
    /// The first row of each key.
    first: Vec<u32>,
    /// The next row with the same key. Before [`Self::link`], the number of the key.
    next: Vec<u32>,
    /// Empty unless the kind of join asks.
    is_matched: Vec<bool>,
    /// All rows before this one have a match.
    matched_prefix: usize,
    /// The rows that [`Self::sweep`] has passed.
    swept: usize,
    memory: Reservation,
}

impl Table {
    fn new(cx: &Context) -> Self {
        Self {
            rows: Batch::default(),
            keys: KeyTable::default(),
            first: Vec::new(),
            next: Vec::new(),
            is_matched: Vec::new(),
            matched_prefix: 0,
            swept: 0,
            memory: cx.reservation(),
        }
    }

    fn add(&mut self, plan: &plan::HashJoin, mut batch: Batch) -> Result<()> {
        let keys = key_columns(&plan.inner_keys, 0, &batch);
        let (mut numbers, new) = self.keys.insert(&Keys::new(&keys, batch.len)?);
        exclude(&mut numbers, null_keys(&keys));
        exclude_nulls(plan, &batch, &mut numbers);
        if needs_one_match(plan.kind) && plan.condition.is_none() {
            (batch, numbers) = (batch.gather(&new), pick(&numbers, &new));
        }
        self.rows.append(&batch);
        self.next.extend(numbers);
        self.memory
            .grow_to(self.rows.size() + self.keys.size() + 2 * size_of_val(&*self.next))
    }

    fn link(&mut self, kind: JoinKind) {
        self.rows
            .columns
            .retain(|column| column.0 < TEMPORARY_SLOTS);
        self.first = vec![NO_ROW; self.keys.len()];
        for (row, next) in self.next.iter_mut().enumerate().rev() {
            if let Some(first) = self.first.get_mut(*next as usize) {
                *next = std::mem::replace(first, row as u32);
            }
        }
        if keeps_inner(kind) || kind == RightSemi {
            self.is_matched = vec![false; self.rows.len];
        }
    }

    /// Whether no further outer row can change the result.
    fn is_decided(&mut self, kind: JoinKind) -> bool {
        if !matches!(kind, RightSemi | RightAnti) {
            return false;
        }
        while self.is_matched.get(self.matched_prefix) == Some(&true) {
            self.matched_prefix += 1;
        }
        self.matched_prefix == self.rows.len
    }

    /// The next inner rows that the join returns after the last outer row.
    fn sweep(&mut self, kind: JoinKind, setup: &Setup, cx: &Context) -> Option<Batch> {
        let rows = self.swept
            ..self
                .is_matched
                .len()
                .min(self.swept + self.rows.gathered_max(cx));
        self.swept = rows.end;
        let wanted = rows
            .clone()
            .filter(|row| self.is_matched[*row] == (kind == RightSemi));
        let wanted: Vec<u32> = wanted.map(|row| row as u32).collect();
        (!rows.is_empty()).then(|| self.rows.clone().only(&setup.needed).gather(&wanted))
    }
}

/// Candidates for a match: for each side, its batch and the rows in it.
struct Pairs<'a>([(&'a Batch, &'a [u32]); 2]);

impl Columns for Pairs<'_> {
    fn len(&self) -> usize {
        self.0[0].1.len()
    }

    fn read(&self, slot: usize, rows: &[u32]) -> Result<Option<Arc<Column>>> {
        Ok(self
            .0
            .iter()
            .find_map(|(batch, all)| Some(batch.get(slot)?.gather(&pick(all, rows)).into())))
    }

    fn json_texts(&self, slot: usize, rows: &[u32]) -> Option<Vec<Option<&[u8]>>> {
        let (batch, all) = self.0.iter().find(|it| it.0.get(slot).is_some())?;
        batch.json_texts(slot, &pick(all, rows))
    }
}

/// A batch of outer rows that is being joined.
#[derive(Default)]
struct Probe {
    batch: Batch,
    outer: Outer,
    /// The number of each row's key in the table.
    numbers: Vec<u32>,
    /// The next outer row, and its next candidate if it has had some.
    position: (usize, Option<u32>),
    /// The most candidates of one outer row in the next step.
    candidates_max: usize,
    /// For each outer row, an inner row that is known to match, or [`NO_ROW`]. It may be empty.
    partners: Vec<u32>,
}

impl Probe {
    fn new(plan: &plan::HashJoin, setup: &Setup, table: &Table, batch: Batch) -> Result<Self> {
        let mut numbers = table.keys.find(&Keys::new(
            &key_columns(&plan.outer_keys, 0, &batch),
            batch.len,
        )?);
        exclude_nulls(plan, &batch, &mut numbers);
        let mut rows = batch.clone();
        rows.columns
            .retain(|column| column.0 == POSITION_SLOT || setup.needed.contains(column.0));
        Ok(Self {
            batch,
            outer: Outer { rows, decided: 0 },
            numbers,
            position: (0, None),
            candidates_max: CANDIDATES_MIN,
            partners: Vec::new(),
        })
    }

    fn is_done(&self) -> bool {
        self.position.0 == self.batch.len
    }

    /// The outer and the inner rows of at most `count` pairs with equal keys.
    fn candidates(&mut self, kind: JoinKind, table: &mut Table, count: usize) -> [Vec<u32>; 2] {
        let (mut ours, mut theirs) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let ((start, mut resumed), only_marks) =
            (self.position, matches!(kind, RightSemi | RightAnti));
        let each_max = if needs_one_match(kind) {
            self.candidates_max
        } else {
            count
        };
        for (row, number) in self.numbers.iter().enumerate().skip(start) {
            if let Some(partner) = self
                .partners
                .get(row)
                .filter(|it| **it != NO_ROW && ours.len() < count)
            {
                resumed = None;
                ours.push(row as u32);
                theirs.push(*partner);
                continue;
            }
            let Some(first) = table.first.get_mut(*number as usize) else {
                continue;
            };
            while only_marks && table.is_matched.get(*first as usize) == Some(&true) {
                *first = table.next[*first as usize];
            }
            let (mut other, end) = (
                resumed.take().unwrap_or(*first),
                count.min(ours.len() + each_max),
            );
            while other != NO_ROW {
                if ours.len() == end {
                    self.position = (row, Some(other));
                    return [ours, theirs];
                }
                ours.push(row as u32);
                theirs.push(other);
                other = table.next[other as usize];
                while only_marks && table.is_matched.get(other as usize) == Some(&true) {
                    other = table.next[other as usize];
                    table.next[theirs[theirs.len() - 1] as usize] = other;
                }
            }
        }
        self.position = (self.batch.len, None);
        [ours, theirs]
    }

    /// Tries a few scattered inner rows with all outer rows at once. Without keys, as in a semi join by `<>`, that decides most of them.
    async fn guess_partners(
        &mut self,
        condition: &Expr,
        setup: &Setup,
        table: &Table,
        cx: &mut Context,
    ) -> Result<()> {
        let mut open = all_rows(self.batch.len.min(table.rows.gathered_max(cx)));
        self.partners = vec![NO_ROW; self.batch.len];
        for other in (0..table.rows.len as u32).step_by(1 + table.rows.len / CANDIDATES_MIN) {
            let theirs = vec![other; open.len()];
            let pairs = Pairs([(&self.batch, &open), (&table.rows, &theirs)]);
            for at in filter(condition.conjuncts(), &pairs, &setup.seed, usize::MAX, cx)
                .await?
                .0
            {
                self.partners[open[at as usize] as usize] = other;
            }
            open.retain(|row| self.partners[*row as usize] == NO_ROW);
        }
        Ok(())
    }

    async fn step(
        &mut self,
        plan: &plan::HashJoin,
        setup: &Setup,
        table: &mut Table,
        want: usize,
        cx: &mut Context,
    ) -> Result<Batch> {
        let count = self.batch.gathered_max(cx).min(table.rows.gathered_max(cx));
        if self.partners.is_empty()
            && plan.inner_keys.is_empty()
            && needs_one_match(plan.kind)
            && let Some(condition) = plan.condition.as_ref().filter(|it| is_safe(it))
        {
            Box::pin(self.guess_partners(condition, setup, table, cx)).await?;
        }
        let [mut ours, mut theirs] = self.candidates(plan.kind, table, count);
        if plan.condition.is_some() {
            let pairs = Pairs([(&self.batch, &ours), (&table.rows, &theirs)]);
            let (passed, done) = filter(
                conjuncts(plan.condition.as_ref()),
                &pairs,
                &setup.seed,
                want,
                cx,
            )
            .await?;
            if done < ours.len() {
                self.position = (ours[done] as usize, Some(theirs[done]));
            }
            count_removed(cx, &setup.node, done - passed.len());
            (ours, theirs) = (pick(&ours, &passed), pick(&theirs, &passed));
        }
        self.candidates_max = BATCH_ROWS.min(2 * self.candidates_max);
        if needs_one_match(plan.kind) && ours.last() == Some(&(self.position.0 as u32)) {
            (self.position, self.candidates_max) = ((self.position.0 + 1, None), CANDIDATES_MIN);
        }
        if !table.is_matched.is_empty() {
            theirs
                .iter()
                .for_each(|row| table.is_matched[*row as usize] = true);
        }
        Ok(match plan.kind {
            RightSemi | RightAnti => Batch::default(),
            kind => self.outer.join(
                kind,
                [&ours, &theirs],
                &table.rows.clone().only(&setup.needed),
                self.position.0 as u32,
            ),
        })
    }
}

/// Either side may be empty, which spares the other. The inner one goes first if it is far cheaper and cannot fail.
fn starts_with_inner(plan: &plan::HashJoin) -> bool {
    const CHEAPER: f64 = 100.0;
    CHEAPER * plan.inner.estimate.total < plan.outer.estimate.total
        && plan.inner.estimate.rows < 2.0
        && plan.inner_keys.iter().all(|key| is_safe(&key.expr))
        && cannot_fail(&plan.inner)
}

fn is_safe(expr: &Expr) -> bool {
    !expr.can_fail() && !expr.may_wait()
}

fn cannot_fail(node: &Node) -> bool {
    let mut holds = match &node.step {
        Step::Scan(scan) => scan.access.probed().all(|it| it.operands().is_empty()),
        Step::Limit(limit) => {
            limit.offset.is_none() && matches!(limit.count, Some(Expr::Constant(Value::Int(0..))))
        }
        step => matches!(
            step,
            Step::Filter(_) | Step::NestedLoop(_) | Step::Sort(_) | Step::Unique(_)
        ),
    };
    node.step
        .visit_exprs(&mut |expr| holds = holds && is_safe(expr));
    node.step
        .visit_inputs(&mut |input| holds = holds && cannot_fail(input));
    holds
}

pub(super) struct HashJoin {
    plan: Arc<plan::HashJoin>,
    setup: Setup,
    outer: Input,
    inner: Input,
    table: Option<Table>,
    probe: Probe,
    /// The whole result, if the inner rows did not fit in memory.
    spilled: Option<Box<Sorter>>,
}

impl HashJoin {
    pub(super) fn start(plan: &Arc<plan::HashJoin>, outer: Input, setup: Setup) -> Box<Self> {
        let mut kept = setup.clone();
        if let Some(condition) = &plan.condition {
            condition.visit_columns(&mut |slot| kept.needed.insert(slot));
        }
        let (outer, inner) = (
            kept.computing(outer, false),
            kept.computing(
                Input::new(&plan.inner, setup.seed.clone(), setup.read()),
                true,
            ),
        );
        Box::new(Self {
            plan: plan.clone(),
            setup,
            outer,
            inner,
            table: None,
            probe: Probe::default(),

            spilled: None,
        })
    }

    /// Sets `table` or `spilled`, unless the result is empty.
    async fn build(&mut self, want: usize, cx: &mut Context) -> Result<()> {
        let plan = self.plan.clone();
        if !keeps_inner(plan.kind) && !starts_with_inner(&plan) {
            let want = self.outer.sparing(want, cx);
            let Some(first) = self.outer.next(cx, want).await? else {
                return Ok(());
            };
            self.outer.unread(first.len, cx);
        }
        let (mut table, mut sorter) = (Table::new(cx), None::<Sorter>);
        while let Some(mut batch) = self.inner.next(cx, BATCH_ROWS).await? {
            let nulls = null_keys(&key_columns(&plan.inner_keys, 0, &batch));
            if nulls.contains(&true) && !keeps_inner(plan.kind) {
                batch = without_nulls(&batch, &nulls);
            }
            if sorter.is_none() {
                table.add(&plan, batch)?;
                if plan.inner_keys.is_empty() || !table.memory.should_spill(cx) {
                    continue;
                }
                // The sorter counts each row again.
                batch = std::mem::replace(&mut table, Table::new(cx)).rows;
            }
            let (sorter, mut done) = (sorter.get_or_insert_with(|| Sorter::new(cx)), 0);
            while done < batch.len {
                let part = batch.slice(batch.fitting(done..batch.len, cx.batch_bytes()));
                done += part.len;
                sorter.push(&key_columns(&plan.inner_keys, 0, &part), part, cx)?;
            }
        }
        if let Some(inner) = sorter {
            self.spilled = Some(Box::new(Box::pin(self.join_sorted(inner, cx)).await?));
        } else if table.rows.len > 0 || matches!(plan.kind, Left | Full | Anti) {
            self.table.insert(table).link(plan.kind);
        }
        Ok(())
    }

    async fn join_sorted(&mut self, mut inner: Sorter, cx: &mut Context) -> Result<Sorter> {
        let (mut outer, mut joined, mut count) = (Sorter::new(cx), Sorter::new(cx), 0);
        inner.spill(cx)?;
        while let Some(mut batch) = self.outer.next(cx, BATCH_ROWS).await? {
            batch.set(
                POSITION_SLOT,
                Column::counting(&mut count, batch.len).into(),
            );
            outer.push(&key_columns(&self.plan.outer_keys, 0, &batch), batch, cx)?;
        }
        let (plan, setup) = (&*self.plan, &self.setup);
        loop {
            // Once the table is full, it takes only the other rows with its last key. A key with a null has none that matter.
            let (mut table, mut last) = (Table::new(cx), None::<Vec<u8>>);
            while let Some(batch) = inner.take_up_to(last.as_deref(), cx)? {
                cx.checkpoint().await?;
                let keys = batch.column(KEY_SLOT);
                table.add(plan, batch.without(KEY_SLOT))?;
                if table.memory.should_spill(cx) {
                    last = Some(keys.bytes(keys.len() - 1).to_vec());
                    if table.next.last() == Some(&NO_ROW) {
                        break;
                    }
                }
            }
            table.link(plan.kind);
            while let Some(batch) = outer.take_up_to(last.as_deref(), cx)? {
                let mut probe = Probe::new(plan, setup, &table, batch)?;
                while !probe.is_done() {
                    cx.checkpoint().await?;
                    joined.push_by_position(
                        probe.step(plan, setup, &mut table, BATCH_ROWS, cx).await?,
                        cx,
                    )?;
                }
            }
            while let Some(batch) = table.sweep(plan.kind, setup, cx) {
                joined.push_by_position(batch, cx)?;
            }
            if last.is_none() {
                return Ok(joined);
            }
        }
    }
}

impl Operator for HashJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            if self.table.is_none() && self.spilled.is_none() {
                Box::pin(self.build(want, cx)).await?;
            }
            if let Some(rows) = &mut self.spilled {
                return rows.next(cx, want).await;
            }
            let is_open = self
                .table
                .as_mut()
                .is_some_and(|it| !it.is_decided(self.plan.kind));
            let batch = match is_open && self.probe.is_done() {
                true => {
                    let rows = self.outer.sparing(want, cx);
                    let ahead = self.outer.ahead(rows, cx);
                    self.outer.next(cx, ahead).await?
                }
                false => None,
            };
            let (plan, Some(table)) = (&*self.plan, &mut self.table) else {
                return Ok(None);
            };
            match batch {
                Some(batch) => self.probe = Probe::new(plan, &self.setup, table, batch)?,
                None if self.probe.is_done() => return Ok(table.sweep(plan.kind, &self.setup, cx)),
                None => {}
            }
            self.probe
                .step(plan, &self.setup, table, want, cx)
                .await
                .map(Some)
        })
    }
}
