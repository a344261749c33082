//! `INSERT`, `UPDATE`, `DELETE` and `MERGE`.
//!
//! A statement locks its table, then works in batches of rows. For each batch it computes the keys that change, locks the unique ones in
//! one request, checks them as of that grant, and buffers the writes in the transaction.

mod constraints;
mod edit;
mod events;
mod insert;
mod merge;
mod modify;
mod parents;
mod search_trigger;
pub(crate) mod triggers;
mod upsert;

use std::sync::Arc;

use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{Confirmation, Mode, Wait};
use flotilla_sql_syntax::ast::routine::fires::{BEFORE, DELETE, INSERT, INSTEAD, ROW, UPDATE};
use flotilla_sql_syntax::ast::{self, Assignment, ExprKind, StatementKind};
use flotilla_sql_types::{Error, Result, Value, budget, code};

pub(crate) use edit::insert_rows;
pub(crate) use events::enforce;

use crate::client::Column;
use crate::query::explain::Subject;
use crate::query::stored::TableRules;
use crate::query::{Binder, Expr, Plan, Scope, StateUse};
use crate::schema::{self, Catalog, Identity, Kind, Privileges, Relation, Table};
use crate::txn::{Context, Isolation, LockName, RowQueue};

type Row = Vec<Value>;

/// The most rows whose keys one request locks.
const BATCH_ROWS: usize = 256;

/// The plan of a statement that writes.
pub(crate) struct Write {
    /// Those of `RETURNING`; empty without it.
    pub(crate) columns: Vec<Column>,
    rules: TableRules,
    action: Action,
    returning: Vec<Expr>,
    /// The kinds of change for which the triggers `FOR EACH STATEMENT` fire.
    events: u8,
    state: StateUse,
    /// Whether it is a `WITH` query whose reader would notice that it computes all rows first.
    is_observed: bool,
}

enum Action {
    Insert(insert::Insert),
    Modify(modify::Modify),
    Merge(merge::Merge),
}

impl Action {
    fn plan(&mut self) -> Option<&mut Plan> {
        match self {
            Self::Insert(insert) => insert.query.as_mut(),
            Self::Modify(modify) => Some(&mut modify.plan),
            Self::Merge(merge) => Some(&mut merge.plan),
        }
    }

    /// Adds up the stages through which a batch of rows passes.
    fn state_use(
        &mut self,
        rules: &TableRules,
        events: u8,
        returning: &[Expr],
        catalog: &Catalog,
    ) -> StateUse {
        let mut state = StateUse::default();
        if let Some(plan) = self.plan() {
            state.add_plan(plan, catalog);
        }
        match self {
            Self::Insert(insert) => insert.add_stages(&mut state, rules, catalog),
            Self::Modify(modify) => {
                let lists = modify.assignments.iter();
                state.add_stage(&mut lists.flat_map(|it| it.values(rules)), catalog);
            }
            Self::Merge(merge) => merge.add_stages(&mut state, rules, catalog),
        }
        let is_deletion = matches!(self, Self::Modify(it) if it.assignments.is_none());
        rules.add_stages(&mut state, events, !is_deletion, catalog);
        state.add_stage(&mut returning.iter(), catalog);
        state
    }
}

/// The rows of an `INSERT`, if [`Write::open_view`] has computed them.
#[derive(Default)]
pub(crate) struct EarlyRows(Vec<edit::Edit>);

/// The outcome of a statement that writes.
pub(crate) struct Written {
    pub(crate) count: u64,
    /// The rows of `RETURNING`.
    pub(crate) rows: RowQueue,
}

impl Write {
    /// Plans a statement; `None` if it is of another kind.
    pub(crate) fn plan(
        statement: &StatementKind,
        binder: &mut Binder<'_>,
        catalog: &Catalog,
        types: &flotilla_sql_types::Context,
    ) -> Result<Option<Self>> {
        let (with, name, returning) = match statement {
            StatementKind::Merge(s) => (&s.with, &s.table, &Vec::new()),
            StatementKind::Insert(s) => (&s.with, &s.table, &s.returning),
            StatementKind::Update(s) => (&s.with, &s.table, &s.returning),
            StatementKind::Delete(s) => (&s.with, &s.table, &s.returning),
            _ => return Ok(None),
        };
        if let Some(with) = with {
            binder.with(with)?;
        }
        if binder.transition_table(name).is_some() {
            return Err(Error::unsupported("writing to a transition table"));
        }
        let table = target(statement, name, catalog).map_err(|error| error.at(name.offset))?;
        // The rules and the plan have a place for an expression for each column.
        budget::allocate(2 * table.columns.len() * size_of::<Option<Expr>>())?;
        let mut rules = TableRules::new(catalog, table, types)?;
        let mut outputs = (Vec::new(), Vec::new());
        let mut bind_returning = |binder: &mut Binder<'_>, scope: &Scope| -> Result<()> {
            if !returning.is_empty() {
                outputs = binder.select_list(returning, scope)?;
            }
            Ok(())
        };
        let mut action = match statement {
            StatementKind::Insert(insert) => {
                let plan = insert::Insert::plan(insert, &rules, binder)?;
                let mut scope = Scope::table(table, text_of(&insert.alias));
                binder.restrict(&mut scope, table);
                scope.has_xmax = table.view.is_none();
                bind_returning(binder, &scope)?;
                Action::Insert(plan)
            }
            StatementKind::Merge(s) => Action::Merge(merge::Merge::plan(s, table, binder)?),
            StatementKind::Update(s) => {
                let rows =
                    binder.target_rows(table, text_of(&s.alias), &s.from, s.filter.as_ref())?;
                bind_returning(binder, &rows.scope)?;
                let assignments = Assignments::bind(&s.assignments, table, &rows.scope, binder)?;
                Action::Modify(modify::Modify::new(
                    rows,
                    Some(assignments),
                    &outputs.0,
                    binder,
                )?)
            }
            StatementKind::Delete(s) => {
                binder.require(table.oid, Privileges::DELETE, &[]);
                let rows =
                    binder.target_rows(table, text_of(&s.alias), &s.using, s.filter.as_ref())?;
                bind_returning(binder, &rows.scope)?;
                Action::Modify(modify::Modify::new(rows, None, &outputs.0, binder)?)
            }
            _ => return Ok(None),
        };
        let (events, lists) = match &action {
            _ if table.triggers.is_empty() => (0, Vec::new()),
            Action::Insert(insert) => (
                INSERT,
                Vec::from_iter(
                    insert
                        .upsert
                        .iter()
                        .flat_map(|it| &it.update)
                        .map(|it| &it.0),
                ),
            ),
            Action::Modify(modify) => (
                if modify.assignments.is_some() {
                    UPDATE
                } else {
                    DELETE
                },
                Vec::from_iter(&modify.assignments),
            ),
            Action::Merge(merge) => merge.changes(),
        };
        let events = if lists.is_empty() {
            events
        } else {
            events | UPDATE
        };
        rules
            .assigned
            .extend(lists.iter().flat_map(|list| &list.0).map(|it| it.0));
        if let Action::Modify(modify) = &action {
            let mut assigned = modify.assignments.iter().flat_map(|list| &list.0);
            rules.changes_keys = table
                .triggers
                .iter()
                .any(|it| it.is_for(BEFORE | ROW, UPDATE))
                || assigned.any(|it| rules.key_columns.contains(&it.0));
        }
        if table
            .triggers
            .iter()
            .any(|it| it.is_for(BEFORE | ROW, UPDATE))
        {
            // That trigger can change the inputs of any generated column.
            let generated = table.live_columns().filter(|it| it.1.generated.is_some());
            rules.assigned.extend(generated.map(|it| it.0));
        }
        let state = action.state_use(&rules, events, &outputs.0, catalog);
        rules.is_row_by_row |= binder.sees_writes || state.needs_row_order();
        if rules.is_row_by_row
            && let Some(plan) = action.plan()
        {
            plan.keep_row_order(catalog);
        }
        binder.raise_denial()?;
        let (returning, columns) = outputs;
        Ok(Some(Self {
            events,
            state,
            is_observed: false,
            columns,
            rules,
            action,
            returning,
        }))
    }

    /// `INSERT`, `UPDATE`, `DELETE` or `MERGE`.
    pub(crate) fn command(&self) -> &'static str {
        match &self.action {
            Action::Insert(_) => "INSERT",
            Action::Modify(modify) => modify.command(),
            Action::Merge(_) => "MERGE",
        }
    }

    fn source(&self) -> Option<&Plan> {
        match &self.action {
            Action::Insert(insert) => insert.query.as_ref(),
            Action::Modify(modify) => Some(&modify.plan),
            Action::Merge(merge) => Some(&merge.plan),
        }
    }

    pub(crate) fn explain(&self) -> Subject<'_> {
        Subject::Write(self.command(), &self.rules.table, self.source())
    }

    /// Finds the `WITH` queries whose functions change what their readers use. `main` or `query` is the rest of the statement.
    pub(crate) fn find_observed(
        steps: &mut [(usize, Self)],
        main: Option<&Self>,
        query: Option<&Plan>,
        catalog: &Catalog,
    ) {
        for at in 0..steps.len() {
            let ((id, own), nothing) = (&steps[at], StateUse::default());
            let later = steps[at + 1..].iter().map(|step| &step.1).chain(main);
            let is_observed = later
                .filter_map(|write| Some((write.source()?, &write.state)))
                .chain(query.map(|plan| (plan, &nothing)))
                .any(|(plan, rest)| own.state.is_observed(*id, plan, rest, catalog));
            steps[at].1.is_observed = is_observed;
        }
    }

    /// Opens the statement's view. The timestamp comes with the locks that are known in advance, if they are free.
    pub(crate) async fn open_view(&self, cx: &mut Context) -> Result<EarlyRows> {
        let (mut row, mut edits, mut sequences, mut confirmation) =
            (None, Vec::new(), Vec::new(), Confirmation::Once);
        match &self.action {
            Action::Modify(modify) => row = modify.known_lock(cx),
            Action::Insert(insert) => {
                edits = Box::pin(insert.compute_early(&self.rules, cx))
                    .await
                    .unwrap_or_default();
                (sequences, confirmation) = (
                    insert.sequences(&self.rules, cx),
                    Confirmation::OnceForNewKeys,
                );
            }
            Action::Merge(_) => {}
        }
        let mut locks = Vec::with_capacity(4);
        locks.push((LockName::Relation(self.rules.table.oid), table_mode()));
        locks.extend(
            sequences
                .iter()
                .map(|oid| (LockName::Relation(*oid), Mode::RowExclusive)),
        );
        locks.extend(row.iter().map(|(key, mode)| (LockName::Key(key), *mode)));
        locks.extend(edit::locks_of(&edits));
        let catalog = cx.catalog().clone();
        cx.share_round(confirmation);
        cx.open_view_with(&locks).await?;
        if !Arc::ptr_eq(&catalog, cx.catalog()) && !bug(Bug::EarlyRowsSurviveSchema) {
            cx.unlock(&edit::locks_of(&edits));
            edits.clear();
        }
        Ok(EarlyRows(edits))
    }

    /// Locks the table. [`Self::run`] follows.
    pub(crate) async fn lock(&self, cx: &mut Context) -> Result<()> {
        cx.check_relation_writable(self.rules.table.oid, self.command())?;
        cx.lock_table(&self.rules.table, table_mode(), Wait::Queue)
            .await?;
        if cx.isolation() == Isolation::ReadCommitted {
            // The statement must see what the holder of a conflicting table lock has committed.
            let catalog = cx.catalog().clone();
            cx.advance().await?;
            if !Arc::ptr_eq(&catalog, cx.catalog()) {
                return Err(cx.restart());
            }
        }
        Ok(())
    }

    pub(crate) fn run(&self, cx: &mut Context) -> impl Future<Output = Result<Written>> {
        self.run_with(EarlyRows::default(), cx)
    }

    pub(crate) fn run_with(
        &self,
        early: EarlyRows,
        cx: &mut Context,
    ) -> impl Future<Output = Result<Written>> {
        self.run_in(early, None, cx)
    }

    async fn run_in(
        &self,
        early: EarlyRows,
        batch: Option<&mut events::Batch>,
        cx: &mut Context,
    ) -> Result<Written> {
        let oid = self.rules.table.oid;
        cx.routines.reentries += u64::from(cx.routines.busy.contains(&oid));
        let mut output = Output {
            reentries: cx.routines.reentries,
            returning: &self.returning,
            batch,
            written: Written {
                count: 0,
                rows: RowQueue::default(),
            },
        };
        cx.routines.busy.push(oid);
        let result = async {
            if self.events != 0 {
                Box::pin(triggers::before_statement(&self.rules, self.events, cx)).await?;
            }
            match &self.action {
                Action::Insert(insert) => insert.run(early.0, &self.rules, &mut output, cx).await?,
                Action::Merge(merge) => Box::pin(merge.run(&self.rules, &mut output, cx)).await?,
                Action::Modify(modify) => modify.run(&self.rules, &mut output, cx).await?,
            }
            if cx.routines.due.is_some() {
                if let Some(batch) = &mut output.batch {
                    batch.after_statement(cx)?;
                }
                Box::pin(triggers::after_statement(&self.rules, self.events, cx)).await?;
            }
            Ok(())
        }
        .await;
        cx.routines.busy.pop();
        if result.is_ok() && self.is_observed && output.written.rows.len() > 1 {
            let what = "reading the session's state between the rows of a WITH query that writes";
            return Err(Error::unsupported(what).hint("Return the value with RETURNING."));
        }
        result.map(|()| output.written)
    }
}

/// The table that a statement changes, or a view with an `INSTEAD OF` trigger for it.
fn target<'a>(
    statement: &StatementKind,
    name: &ast::QualifiedName,
    catalog: &'a Catalog,
) -> Result<&'a Arc<Table>> {
    catalog.check_database(name)?;
    let event = match statement {
        StatementKind::Insert(_) => INSERT,
        StatementKind::Merge(_) => 0,
        StatementKind::Update(_) => UPDATE,
        _ => DELETE,
    };
    match catalog.relation(name.schema.as_deref(), &name.name)? {
        Relation::Table(view)
            if view
                .triggers
                .iter()
                .any(|it| it.is_for(INSTEAD | ROW, event)) =>
        {
            Ok(view)
        }
        Relation::Table(view) if view.kind == Kind::View || (view.view.is_some() && event == 0) => {
            Err(Error::unsupported("writing through a view")
                .hint("Write to its table, or create an INSTEAD OF trigger."))
        }
        _ => catalog.table(name.schema.as_deref(), &name.name),
    }
}

/// The mode in which a writer locks its table.
fn table_mode() -> Mode {
    match bug(Bug::WriterWithoutTableLock) {
        true => Mode::RowShare,
        false => Mode::RowExclusive,
    }
}

fn text_of(name: &Option<ast::Name>) -> Option<&str> {
    name.as_ref().map(|name| name.text.as_str())
}

/// Counts the rows that a statement has written, and computes `RETURNING`.
struct Output<'a> {
    returning: &'a [Expr],
    /// Present if the statement is the action of a foreign key for several events.
    batch: Option<&'a mut events::Batch>,
    written: Written,
    /// The session's count at the start of the statement.
    reentries: u64,
}

impl Output<'_> {
    /// Fails if a routine that the statement has called has changed a row since the statement read it.
    fn check_untouched(&self, key: &[u8], is_update: bool, cx: &Context) -> Result<()> {
        match cx.routines.reentries != self.reentries
            && !key.is_empty()
            && cx.is_written_since_view(key)?
        {
            true => Err(triggers::already_modified(is_update)),
            false => Ok(()),
        }
    }

    /// Writes an edit whose locks the transaction holds, and adds its row or else the old one.
    async fn write(
        &mut self,
        edit: &mut edit::Edit,
        old: &[Value],
        rules: &TableRules,
        cx: &mut Context,
    ) -> Result<()> {
        if let Some(batch) = &mut self.batch {
            batch.before_write(old, edit, cx)?;
        }
        if edit.is_skipped {
            return Ok(());
        }
        edit.write(rules, cx).await?;
        // Where the rows of other statements have their key, those of an `INSERT` have `xmax`.
        if let Some(slot @ Value::Null) = edit
            .row
            .get_mut(rules.table.columns.len())
            .filter(|_| !self.returning.is_empty())
        {
            *slot = Value::Int(0);
        }
        self.add(if edit.row.is_empty() { old } else { &edit.row }, cx)
            .await
    }
    async fn add(&mut self, row: &[Value], cx: &mut Context) -> Result<()> {
        self.written.count += 1;
        if !self.returning.is_empty() {
            let mut values = Vec::with_capacity(self.returning.len());
            for expr in self.returning {
                values.push(expr.eval(row, cx).await?);
            }
            self.written.rows.push(values, &cx.spill)?;
        }
        Ok(())
    }
}

/// The `SET` list of an update, by the positions of its columns. `None` is `DEFAULT`.
struct Assignments(Vec<(usize, Option<Expr>)>);

impl Assignments {
    fn bind(
        list: &[Assignment],
        table: &Table,
        scope: &Scope,
        binder: &mut Binder<'_>,
    ) -> Result<Self> {
        let mut bound: Vec<(usize, Option<Expr>)> = Vec::with_capacity(list.len());
        let (mut partial, mut selected) = (Vec::new(), Vec::new().into_iter());
        let targets =
            (list.iter()).flat_map(|it| it.targets().iter().map(move |target| (target, it)));
        for (target, assignment) in targets {
            let (name, offset, path) =
                (&target.column.text, target.column.offset, &target.path[..]);
            let position = table.find_column(name).map_err(|e| e.at(offset))?;
            binder.require(table.oid, Privileges::UPDATE, &[position]);
            let column = &table.columns[position];
            if let Assignment::Subquery {
                targets,
                query,
                offset,
            } = assignment
                && selected.as_slice().is_empty()
            {
                selected = binder
                    .selected_values(query, targets.len(), scope, *offset)?
                    .into_iter();
            }
            let mut next = || {
                selected
                    .next()
                    .expect("a subquery has a value for each target")
            };
            let expr = match (path, assignment) {
                ([], Assignment::Value { value, .. }) => {
                    bind_value(value, column, scope, "UPDATE", binder)?
                }
                ([], Assignment::Subquery { .. }) => Some(binder.assign(next(), column)?),
                _ => {
                    let earlier = bound
                        .iter()
                        .position(|it| it.0 == position && partial.contains(&position));
                    let whole = earlier
                        .and_then(|at| bound.remove(at).1)
                        .unwrap_or(Expr::column(position));
                    let value = match assignment {
                        Assignment::Value { value, .. } => {
                            binder.part_value(value, scope, "UPDATE")?
                        }
                        Assignment::Subquery { .. } => next(),
                    };
                    partial.push(position);
                    Some(
                        binder
                            .assign_part(whole, column, path, value, scope)
                            .map_err(|e| e.at(offset))?,
                    )
                }
            };
            if bound.iter().any(|(other, _)| *other == position) {
                let text = format!("multiple assignments to same column \"{name}\"");
                return Err(Error::new(code::SYNTAX_ERROR, text));
            }
            if let Some(reason) = why_generated(column).filter(|_| expr.is_some()) {
                let text = format!("column \"{name}\" can only be updated to DEFAULT");
                return Err(Error::new(code::GENERATED_ALWAYS, text).detail(reason));
            }
            bound.push((position, expr));
        }
        for (position, expr) in bound.iter_mut().filter(|it| partial.contains(&it.0)) {
            binder.check_whole(expr, &table.columns[*position])?;
        }
        bound.sort_by_key(|(position, _)| *position);
        Ok(Self(bound))
    }

    /// The expressions that it evaluates.
    fn values<'a>(&'a self, rules: &'a TableRules) -> impl Iterator<Item = &'a Expr> {
        (self.0.iter()).filter_map(|(at, value)| value.as_ref().or(rules.default_of(*at)))
    }

    /// The updated row, with the slots that follow the table's columns.
    async fn apply(&self, row: &[Value], rules: &TableRules, cx: &mut Context) -> Result<Row> {
        let mut updated = row.to_vec();
        for (position, expr) in &self.0 {
            updated[*position] = match expr {
                Some(expr) => expr.eval(row, cx).await?,
                None => rules.default(*position, cx).await?,
            };
        }
        Ok(updated)
    }
}

/// The value for a column; `None` for `DEFAULT`.
fn bind_value(
    value: &ast::Expr,
    column: &schema::Column,
    scope: &Scope,
    clause: &'static str,
    binder: &mut Binder<'_>,
) -> Result<Option<Expr>> {
    if matches!(value.kind, ExprKind::Default) {
        return Ok(None);
    }
    let typed = binder.expression(value, scope, clause)?;
    binder.assign(typed, column).map(Some)
}

/// The reason why a statement may not give a column a value.
fn why_generated(column: &schema::Column) -> Option<String> {
    let kind = match (&column.generated, column.identity) {
        (Some(_), _) => "a generated column",
        (None, Some(Identity::Always)) => "an identity column defined as GENERATED ALWAYS",
        _ => return None,
    };
    Some(format!("Column \"{}\" is {kind}.", column.name))
}
