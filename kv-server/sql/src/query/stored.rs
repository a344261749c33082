//! The expressions of a table's descriptor in bound form: defaults, generated columns, checks and index keys.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_syntax::ast::routine::fires::{BEFORE, ROW};
use flotilla_sql_types::{self as types, Error, Result, Type, Value, code, to_text};

use super::bind::{Binder, Scope};
use super::describe::{Style, show_expression};
use super::plan::{Expr, StateUse};
use crate::schema::{Catalog, ForeignKey, Index, Source, Table};
use crate::txn::Context;

/// The longest text of one value in the detail "Failing row contains".
const SHOWN_BYTES_MAX: usize = 64;

/// Everything that a writer must compute for a row of one table.
pub(crate) struct TableRules {
    pub(crate) table: Arc<Table>,
    /// The name of its schema.
    pub(crate) schema: String,
    /// The foreign keys that refer to it, oldest first.
    pub(crate) references: Vec<ForeignKey>,
    /// The columns to which a foreign key could refer.
    pub(crate) key_columns: Vec<usize>,
    /// Whether the statement is an `UPDATE` that may change one of those.
    pub(crate) changes_keys: bool,
    /// Whether the statement is the action of a foreign key.
    pub(crate) is_action: bool,
    /// In the order of `table.indexes`.
    pub(crate) indexes: Vec<IndexRules>,
    /// The `WHEN` of each of the table's triggers.
    pub(crate) trigger_conditions: Vec<Option<Expr>>,
    /// The columns that the statement's `SET` lists name, if the table has triggers.
    pub(crate) assigned: Vec<usize>,
    /// Whether each row must be written before the next is computed. See [`StateUse`].
    pub(crate) is_row_by_row: bool,
    defaults: Vec<Option<Expr>>,
    generated: Vec<(usize, Expr)>,
    checks: Vec<Expr>,
}

pub(crate) struct IndexRules {
    pub(crate) parts: Vec<Expr>,
    pub(crate) predicate: Option<Expr>,
}

impl IndexRules {
    /// Whether the entries depend on a column for which a test holds.
    pub(crate) fn reads(&self, test: &dyn Fn(usize) -> bool) -> bool {
        self.parts
            .iter()
            .chain(&self.predicate)
            .any(|expr| expr.reads(test))
    }
}

/// A row's entry in an index.
#[derive(PartialEq)]
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// Whether another row with the same values would have the same key.
    pub(crate) is_unique: bool,
}

impl TableRules {
    pub(crate) fn new(
        catalog: &Catalog,
        table: &Arc<Table>,
        types: &types::Context,
    ) -> Result<Self> {
        Self::bind(&mut Binder::new(catalog, types, Vec::new()), table)
            .map_err(Error::without_position)
    }

    fn bind(binder: &mut Binder<'_>, table: &Arc<Table>) -> Result<Self> {
        let (empty, scope) = (Scope::empty(), Scope::table(table, None));
        let mut rules = Self {
            table: table.clone(),
            schema: binder.catalog.schema_name(table.schema).to_owned(),
            references: Vec::new(),
            key_columns: table.key_columns().collect(),
            changes_keys: false,
            is_action: false,
            indexes: Vec::new(),
            defaults: vec![None; table.columns.len()],
            generated: Vec::new(),
            trigger_conditions: Vec::new(),
            assigned: Vec::new(),
            is_row_by_row: false,
            checks: Vec::new(),
        };
        for (_, key) in binder.catalog.references(table.oid) {
            let at = rules.references.partition_point(|it| it.oid < key.oid);
            rules.references.insert(at, key.clone());
        }
        for (position, column) in table.live_columns() {
            if let Some(default) = &column.default {
                let typed = binder.stored(default, &empty)?;
                rules.defaults[position] = Some(binder.assign(typed, column)?);
            } else {
                rules.defaults[position] = binder.domain_default(column)?;
            }
            if let Some(generated) = &column.generated {
                let typed = binder.stored(generated, &scope)?;
                rules
                    .generated
                    .push((position, binder.assign(typed, column)?));
            }
        }
        for check in &table.checks {
            rules
                .checks
                .push(binder.stored_condition(&check.expression, &scope)?);
        }
        for index in &table.indexes {
            let mut parts = Vec::with_capacity(index.parts.len());
            for part in &index.parts {
                parts.push(match &part.source {
                    Source::Column(position) => Expr::column(*position),
                    Source::Expression(stored) => {
                        let typed = binder.stored(stored, &scope)?;
                        binder.resolved(typed)?.expr
                    }
                });
            }
            let predicate = index.predicate.as_ref();
            let predicate = predicate
                .map(|p| binder.stored_condition(p, &scope))
                .transpose()?;
            rules.indexes.push(IndexRules { parts, predicate });
        }
        for trigger in &table.triggers {
            let condition = trigger
                .condition
                .as_ref()
                .map(|it| binder.stored_condition(it, &Scope::of_trigger(table)));
            rules.trigger_conditions.push(condition.transpose()?);
        }
        rules.is_row_by_row = binder.sees_writes || table.view.is_some();
        Ok(rules)
    }

    /// Adds the stages that follow the computation of a batch's values: the triggers for some events, and the checks of new rows.
    pub(crate) fn add_stages(
        &self,
        state: &mut StateUse,
        events: u8,
        has_new_rows: bool,
        catalog: &Catalog,
    ) {
        let (mut before, mut after) = (StateUse::default(), StateUse::default());
        for (trigger, condition) in self.table.triggers.iter().zip(&self.trigger_conditions) {
            if trigger.is_for(BEFORE | ROW, events) {
                before.add_routine(trigger.function, catalog);
                condition.iter().for_each(|it| before.add(it, catalog));
            } else if trigger.kind & events != 0 {
                condition.iter().for_each(|it| after.add(it, catalog));
            }
        }
        for check in self.checks.iter().filter(|_| has_new_rows) {
            before.add(check, catalog);
        }
        state.then(before);
        state.then(after);
    }

    /// The most rows of a batch, given the usual number.
    pub(crate) fn batch(&self, rows: usize) -> usize {
        if self.is_row_by_row { 1 } else { rows }
    }

    /// Whether the statement sets a column, or one from which that is generated.
    pub(crate) fn assigns(&self, position: usize) -> bool {
        let is_set = |at: usize| self.assigned.contains(&at);
        is_set(position)
            || self
                .generated
                .iter()
                .any(|it| it.0 == position && it.1.reads(&is_set))
    }

    /// Existing rows need not satisfy a check that is `NOT VALID`.
    pub(crate) fn skip_invalid_checks(&mut self) {
        for (check, expr) in self.table.checks.iter().zip(&mut self.checks) {
            if !check.is_valid {
                *expr = Expr::bool(true);
            }
        }
    }

    pub(crate) fn has_default(&self, position: usize) -> bool {
        self.defaults[position].is_some()
    }

    pub(crate) fn default_of(&self, position: usize) -> Option<&Expr> {
        self.defaults[position].as_ref()
    }

    /// Whether completing a row, or computing its keys, may read or have effects.
    pub(crate) fn may_wait(&self) -> bool {
        let keys = self
            .indexes
            .iter()
            .flat_map(|index| index.parts.iter().chain(&index.predicate));
        keys.chain(&self.checks)
            .chain(self.generated.iter().map(|column| &column.1))
            .any(Expr::may_wait)
    }

    /// The value of a column that a statement leaves out.
    pub(crate) async fn default(&self, position: usize, cx: &mut Context) -> Result<Value> {
        match &self.defaults[position] {
            Some(default) => default.eval(&[], cx).await,
            None => Ok(Value::Null),
        }
    }

    /// Computes the generated columns of a row, and checks `NOT NULL` and `CHECK`.
    pub(crate) async fn complete(&self, row: &mut [Value], cx: &mut Context) -> Result<()> {
        let name = &self.table.name;
        for (position, expr) in &self.generated {
            row[*position] = expr.eval(row, cx).await?;
        }
        for (position, column) in self.table.live_columns() {
            if column.is_not_null && row[position].is_null() {
                let column = &column.name;
                let text = format!(
                    "null value in column \"{column}\" of relation \"{name}\" violates not-null constraint"
                );
                return Err(self
                    .violation(code::NOT_NULL_VIOLATION, text, row, cx)
                    .column(column));
            }
        }
        for (check, expr) in self.table.checks.iter().zip(&self.checks) {
            if expr.eval(row, cx).await? == Value::Bool(false) {
                let check = &check.name;
                let text = format!(
                    "new row for relation \"{name}\" violates check constraint \"{check}\""
                );
                return Err(self
                    .violation(code::CHECK_VIOLATION, text, row, cx)
                    .constraint(check));
            }
        }
        Ok(())
    }

    fn violation(&self, code: &'static str, text: String, row: &[Value], cx: &Context) -> Error {
        let values = self.table.live_columns().map(|(position, column)| {
            let mut text = shown(column.ty, &row[position], cx);
            if text.len() > SHOWN_BYTES_MAX {
                text.truncate(text.floor_char_boundary(SHOWN_BYTES_MAX));
                text.push_str("...");
            }
            text
        });
        let detail = format!(
            "Failing row contains ({}).",
            values.collect::<Vec<_>>().join(", ")
        );
        cx.catalog()
            .with_values(Error::new(code, text), self.table.oid, detail)
            .schema(&self.schema)
            .table(&self.table.name)
    }

    /// The entry of a row in an index; `None` if a partial index leaves the row out.
    pub(crate) async fn entry(
        &self,
        index: usize,
        row: &[Value],
        row_key: &[u8],
        cx: &mut Context,
    ) -> Result<Option<Entry>> {
        // All sessions must compute the same entry, also from the text of a `bytea`.
        let _hex = cx.cancel.print_hex();
        if let Some(predicate) = &self.indexes[index].predicate
            && self.index_value(predicate, row, cx).await? != Value::Bool(true)
        {
            return Ok(None);
        }
        let values = match &self.indexes[index].parts[..] {
            [Expr::Column(at, _)] => std::slice::from_ref(&row[*at]),
            _ => &self.key_values(Some(index), row, cx).await?,
        };
        Value::reserve_copies(values)?;
        let index = &self.table.indexes[index];
        let (key, value) = index.entry(values, row_key)?;
        let is_unique = index.is_unique_for(values);
        Ok(Some(Entry {
            key,
            value,
            is_unique,
        }))
    }

    /// The keys and values of a row in a GIN index, in ascending order.
    pub(crate) async fn postings(
        &self,
        index: usize,
        row: &[Value],
        row_key: &[u8],
        cx: &mut Context,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let _hex = cx.cancel.print_hex();
        if let Some(predicate) = &self.indexes[index].predicate
            && self.index_value(predicate, row, cx).await? != Value::Bool(true)
        {
            return Ok(Vec::new());
        }
        let values = self.key_values(Some(index), row, cx).await?;
        cx.cancel
            .compute(|| self.table.indexes[index].postings(&values, row_key, &cx.types))
            .await
    }

    /// Evaluates an expression of an index. A superuser who builds the index must not run the owner's functions with its own rights.
    async fn index_value(&self, expr: &Expr, row: &[Value], cx: &mut Context) -> Result<Value> {
        let outer = expr.may_wait().then(|| cx.descend_to_owner(self.table.oid));
        let value = expr.eval(row, cx).await;
        if let Some(outer) = outer {
            cx.ascend(outer);
        }
        value
    }

    /// An index by its position; `None` is the primary key.
    fn index(&self, index: Option<usize>) -> Result<&Index> {
        let found = index.map_or(self.table.primary_key.as_ref(), |at| {
            self.table.indexes.get(at)
        });
        found.ok_or_else(|| Error::internal("the table has no such index"))
    }

    async fn key_values(
        &self,
        index: Option<usize>,
        row: &[Value],
        cx: &mut Context,
    ) -> Result<Vec<Value>> {
        let Some(index) = index else {
            let columns = self
                .index(None)?
                .parts
                .iter()
                .filter_map(|part| part.column());
            return Ok(columns.map(|position| row[position].clone()).collect());
        };
        let mut values = Vec::with_capacity(self.indexes[index].parts.len());
        for part in &self.indexes[index].parts {
            values.push(match part.as_column() {
                Some(at) => row[at].clone(),
                None => self.index_value(part, row, cx).await?,
            });
        }
        Ok(values)
    }

    /// A row's key in an index or in the primary key, as in `(a, b)=(1, 2)`.
    pub(crate) async fn key_text(
        &self,
        index: Option<usize>,
        row: &[Value],
        cx: &mut Context,
    ) -> Result<String> {
        let values = self.key_values(index, row, cx).await?;
        let (mut names, mut texts) = (Vec::new(), Vec::new());
        for (part, value) in self.index(index)?.parts.iter().zip(&values) {
            names.push(match &part.source {
                Source::Column(at) => {
                    flotilla_sql_syntax::quote_identifier(&self.table.columns[*at].name)
                }
                Source::Expression(stored) => {
                    show_expression(cx, &self.table, &stored.ast, None, Style::Pretty)?.into()
                }
            });
            texts.push(shown(part.ty, value, cx));
        }
        Ok(format!("({})=({})", names.join(", "), texts.join(", ")))
    }

    /// The error for a row whose key in an index, or in the primary key, is taken.
    pub(crate) async fn duplicate(
        &self,
        index: Option<usize>,
        row: &[Value],
        cx: &mut Context,
    ) -> Error {
        let (name, key) = match (self.index(index), self.key_text(index, row, cx).await) {
            (Ok(index), Ok(key)) => (&index.name, key),
            (Err(error), _) | (_, Err(error)) => return error,
        };
        let text = format!("duplicate key value violates unique constraint \"{name}\"");
        cx.catalog()
            .with_values(
                Error::new(code::UNIQUE_VIOLATION, text),
                self.table.oid,
                format!("Key {key} already exists."),
            )
            .schema(&self.schema)
            .table(&self.table.name)
            .constraint(name)
    }
}

pub(crate) fn shown(ty: Type, value: &Value, cx: &Context) -> String {
    match value {
        Value::Null => "null".to_owned(),
        _ => to_text(ty, value, &cx.types),
    }
}
