//! `INSERT`: its columns, and its rows from `VALUES` or a query.

use flotilla_sql_syntax::ast::{self, ExprKind, Overriding, QueryBody, Selector};
use flotilla_sql_types::{Error, Result, Type, Value, budget, code};

use super::edit::Edit;
use super::upsert::Upsert;
use super::{BATCH_ROWS, Output, Row, bind_value, text_of, why_generated};
use crate::query::stored::TableRules;
use crate::query::{Binder, Expr, Plan, Scope, StateUse, Typed};
use crate::schema::{Catalog, Privileges, Table};
use crate::txn::Context;

/// The expression of each column of the table; `None` for its default.
pub(super) type Template = Vec<Option<Expr>>;

pub(super) struct Insert {
    /// One for each row of `VALUES`, or one over the rows of `query`.
    templates: Vec<Template>,
    /// For several rows of `VALUES`, their columns in the order of the statement. PostgreSQL computes those before the others.
    listed: Vec<usize>,
    pub(super) query: Option<Plan>,
    pub(super) upsert: Option<Upsert>,
}

/// The columns that a statement names.
pub(super) struct Targets<'a> {
    columns: &'a [ast::Target],
    overriding: Option<Overriding>,
    table: &'a Table,
    positions: Vec<usize>,
    /// The fields and subscripts after each name. The list is empty unless a name has any.
    paths: Vec<&'a [Selector]>,
}

impl<'a> Targets<'a> {
    pub(super) fn new(
        columns: &'a [ast::Target],
        overriding: Option<Overriding>,
        table: &'a Table,
    ) -> Result<Self> {
        let (mut positions, mut paths) = (Vec::new(), Vec::<&[Selector]>::new());
        for ast::Target { column: name, path } in columns {
            let column = &name.text;
            let position = table.find_column(column).map_err(|e| e.at(name.offset))?;
            let earlier = positions.iter().position(|it| *it == position);
            paths.push(path);
            if earlier.is_some_and(|at| path.is_empty() || paths[at].is_empty()) {
                let text = format!("column \"{column}\" specified more than once");
                return Err(Error::new(code::DUPLICATE_COLUMN, text).at(name.offset));
            }
            positions.push(position);
        }
        if positions.is_empty() {
            positions.extend(table.live_columns().map(|(position, _)| position));
        }
        if paths.iter().all(|path| path.is_empty()) {
            paths.clear();
        }
        Ok(Self {
            columns,
            overriding,
            table,
            positions,
            paths,
        })
    }

    /// Like [`Self::template`], where several values may be parts of one column. `None` is `DEFAULT`.
    fn assemble(&self, given: Vec<Option<Typed>>, binder: &mut Binder<'_>) -> Result<Template> {
        let (mut columns, mut values) = (
            vec![None; self.table.columns.len()],
            vec![None; given.len()],
        );
        for ((value, &at), path) in given.into_iter().zip(&self.positions).zip(&self.paths) {
            let (column, whole) = (
                &self.table.columns[at],
                columns[at].take().unwrap_or(Expr::Constant(Value::Null)),
            );
            columns[at] = match (value, *path) {
                (None, _) => None,
                (Some(value), []) => Some(binder.assign(value, column)?),
                (Some(value), _) => {
                    Some(binder.assign_part(whole, column, path, value, &Scope::empty())?)
                }
            };
        }
        // The last mention of a column gets its value.
        for (value, &at) in values.iter_mut().zip(&self.positions).rev() {
            *value = columns[at].take();
            binder.check_whole(value, &self.table.columns[at])?;
        }
        self.template(values)
    }

    fn check_count(&self, count: usize, excess: Option<&ast::Expr>) -> Result<()> {
        if count > self.positions.len() {
            let mut error = Error::new(
                code::SYNTAX_ERROR,
                "INSERT has more expressions than target columns",
            );
            error.position = excess.map(|expr| expr.offset);
            return Err(error);
        }
        match self.columns.get(count) {
            Some(target) => {
                let text = "INSERT has more target columns than expressions";
                Err(Error::new(code::SYNTAX_ERROR, text).at(target.column.offset))
            }
            None => Ok(()),
        }
    }

    /// Puts values in the order of the table, and applies the rules of identity and generated columns.
    fn template(&self, values: Vec<Option<Expr>>) -> Result<Template> {
        budget::allocate(
            (1 + self.table.columns.len().saturating_sub(values.len())) * size_of::<Expr>(),
        )?;
        let mut template = vec![None; self.table.columns.len()];
        for (&position, value) in self.positions.iter().zip(values) {
            let column = &self.table.columns[position];
            let overriding = self.overriding.filter(|_| column.identity.is_some());
            if let Some(reason) =
                why_generated(column).filter(|_| value.is_some() && overriding.is_none())
            {
                let text = format!(
                    "cannot insert a non-DEFAULT value into column \"{}\"",
                    column.name
                );
                let mut error = Error::new(code::GENERATED_ALWAYS, text).detail(reason);
                error.hint = column
                    .identity
                    .map(|_| "Use OVERRIDING SYSTEM VALUE to override.".to_owned());
                return Err(error);
            }
            template[position] = value.filter(|_| overriding != Some(Overriding::User));
        }
        Ok(template)
    }

    fn values(&self, rows: &[Vec<ast::Expr>], binder: &mut Binder<'_>) -> Result<Vec<Template>> {
        let (scope, mut templates) = (Scope::empty(), Vec::with_capacity(rows.len()));
        for row in rows {
            if row.len() != rows[0].len() {
                let mut error = Error::new(
                    code::SYNTAX_ERROR,
                    "VALUES lists must all be the same length",
                );
                error.position = row.first().map(|expr| expr.offset);
                return Err(error);
            }
            templates.push(self.row(row, &scope, binder)?);
        }
        Ok(templates)
    }

    pub(super) fn row(
        &self,
        row: &[ast::Expr],
        scope: &Scope,
        binder: &mut Binder<'_>,
    ) -> Result<Template> {
        if row.iter().any(is_star) {
            return Err(
                Error::unsupported("a star in the VALUES of MERGE").hint("List the fields.")
            );
        }
        self.check_count(row.len(), row.get(self.positions.len()))?;
        binder.require(
            self.table.oid,
            Privileges::INSERT,
            &self.positions[..row.len()],
        );
        if !self.paths.is_empty() {
            let values =
                row.iter()
                    .zip(&self.paths)
                    .map(|(value, path)| match (&value.kind, *path) {
                        (ExprKind::Default, []) => Ok(None),
                        _ => binder.part_value(value, scope, "VALUES").map(Some),
                    });
            return self.assemble(values.collect::<Result<_>>()?, binder);
        }
        let values = row.iter().zip(&self.positions);
        let values = values.map(|(value, at)| {
            bind_value(value, &self.table.columns[*at], scope, "VALUES", binder)
        });
        self.template(values.collect::<Result<_>>()?)
    }

    fn query(
        &self,
        query: &ast::Query,
        binder: &mut Binder<'_>,
    ) -> Result<(Vec<Template>, Option<Plan>)> {
        let columns = || self.positions.iter().map(|at| &self.table.columns[*at]);
        let mut types: Vec<Type> = columns().map(|column| column.ty).collect();
        for ((ty, column), path) in types.iter_mut().zip(columns()).zip(&self.paths) {
            *ty = binder.part_type(column, path)?;
        }
        let query = binder.query(query, &types)?;
        self.check_count(query.columns.len(), None)?;
        binder.require(
            self.table.oid,
            Privileges::INSERT,
            &self.positions[..query.columns.len()],
        );
        if !self.paths.is_empty() {
            let values = query
                .columns
                .iter()
                .enumerate()
                .map(|(slot, it)| Some(Typed::column(slot, it.ty, it.modifier)));
            return Ok((
                vec![self.assemble(values.collect(), binder)?],
                Some(query.plan),
            ));
        }
        let mut values = Vec::new();
        for (slot, (output, column)) in query.columns.iter().zip(columns()).enumerate() {
            let value = binder.assign(Typed::column(slot, output.ty, output.modifier), column);
            values.push(Some(value.map_err(|mut error| {
                error.position = None;
                error
            })?));
        }
        Ok((vec![self.template(values)?], Some(query.plan)))
    }
}

/// The rows of a source that is nothing but `VALUES`.
fn plain_values(query: &ast::Query) -> Option<&[Vec<ast::Expr>]> {
    let is_plain = query.with.is_none()
        && query.order_by.is_empty()
        && query.limit.is_none()
        && query.offset.is_none()
        && query.locking.is_empty();
    match &query.body {
        QueryBody::Values(rows) if is_plain => Some(rows),
        _ => None,
    }
}

/// Whether a value stands for all fields of a record, as `NEW.*` does.
fn is_star(expr: &ast::Expr) -> bool {
    matches!(expr.kind, ExprKind::Star(_) | ExprKind::AllFields(_))
}

fn returns_set(expr: &ast::Expr, binder: &Binder<'_>) -> bool {
    let mut found = matches!(&expr.kind, ExprKind::Call(call) if binder.may_return_set(call));
    expr.for_each_child(&mut |child| found = found || returns_set(child, binder));
    found
}

impl Insert {
    pub(super) fn plan(
        insert: &ast::Insert,
        rules: &TableRules,
        binder: &mut Binder<'_>,
    ) -> Result<Self> {
        let targets = Targets::new(&insert.columns, insert.overriding, &rules.table)?;
        let (templates, query) = match insert
            .source
            .as_ref()
            .map(|query| (query, plain_values(query)))
        {
            None => (vec![targets.row(&[], &Scope::empty(), binder)?], None),
            // PostgreSQL treats a single row as a select list, so `VALUES (generate_series(1, 3))` is three rows.
            Some((query, Some([row])))
                if row
                    .iter()
                    .any(|value| is_star(value) || returns_set(value, binder)) =>
            {
                let items = row.iter().cloned().map(|expr| match &expr.kind {
                    ExprKind::Star(names) => ast::SelectItem::Star {
                        qualifier: names.clone(),
                        offset: expr.offset,
                    },
                    _ => ast::SelectItem::Expr { expr, alias: None },
                });
                let select = ast::Select {
                    items: items.collect(),
                    ..ast::Select::default()
                };
                let body = QueryBody::Select(Box::new(select));
                targets.query(
                    &ast::Query {
                        body,
                        ..query.clone()
                    },
                    binder,
                )?
            }
            Some((_, Some(rows))) if !rows.iter().flatten().any(is_star) => {
                (targets.values(rows, binder)?, None)
            }
            Some((query, _)) => targets.query(query, binder)?,
        };
        let clause = insert.on_conflict.as_deref();
        let upsert =
            clause.map(|clause| Upsert::plan(clause, text_of(&insert.alias), rules, binder));
        let mut listed = Vec::new();
        if let Some([first, _, ..]) = insert.source.as_ref().and_then(plain_values)
            && query.is_none()
            && targets.paths.is_empty()
        {
            listed.extend(&targets.positions[..first.len()]);
        }
        Ok(Self {
            templates,
            listed,
            query,
            upsert: upsert.transpose()?,
        })
    }

    pub(super) fn add_stages(
        &mut self,
        state: &mut StateUse,
        rules: &TableRules,
        catalog: &Catalog,
    ) {
        let mut values = self.templates.iter().flat_map(|it| expressions(it, rules));
        state.add_stage(&mut values, catalog);
        if state.can_repeat() {
            self.listed.clear();
        }
        if let Some((assignments, filter)) = self.upsert.iter().flat_map(|it| &it.update).next() {
            state.add_stage(&mut assignments.values(rules).chain(filter), catalog);
            rules.add_stages(state, super::UPDATE, true, catalog);
        }
    }

    /// A row of `VALUES`.
    async fn listed_row(
        &self,
        template: &Template,
        rules: &TableRules,
        cx: &mut Context,
    ) -> Result<Row> {
        let mut row = vec![Value::Null; template.len() + 1];
        let others = (0..template.len()).filter(|at| !self.listed.contains(at));
        for position in self.listed.iter().copied().chain(others) {
            if let Some(expr) = template[position].as_ref().or(rules.default_of(position)) {
                row[position] = expr.eval(&[], cx).await?;
            }
        }
        Ok(row)
    }

    /// The sequences that its first row uses.
    pub(super) fn sequences(&self, rules: &TableRules, cx: &Context) -> Vec<u32> {
        sequences_of(&self.templates[..1], rules, cx)
    }

    /// Computes the rows before the statement has a view, so that their locks can come with its timestamp. `None` if that might read or have
    /// an effect. An error is left for [`Self::run`].
    pub(super) async fn compute_early(
        &self,
        rules: &TableRules,
        cx: &mut Context,
    ) -> Option<Vec<Edit>> {
        let is_short = self.query.is_none() && self.templates.len() <= BATCH_ROWS;
        let may_wait = |template| expressions(template, rules).any(Expr::may_wait);
        if !is_short
            || !rules.table.triggers.is_empty()
            || rules.is_row_by_row
            || rules.table.primary_key.is_none()
            || !cx.can_lock_early()
            || self.templates.iter().any(may_wait)
            || rules.may_wait()
        {
            return None;
        }
        let mut edits = Vec::with_capacity(self.templates.len());
        for template in &self.templates {
            let row = new_row(template, &[], rules, cx).await.ok()?;
            edits.push(Edit::new(rules, None, Some(row), cx).await.ok()?);
        }
        Some(edits)
    }

    pub(super) async fn run(
        &self,
        early: Vec<Edit>,
        rules: &TableRules,
        output: &mut Output<'_>,
        cx: &mut Context,
    ) -> Result<()> {
        if let Some(upsert) = &self.upsert {
            // It fails even without rows.
            upsert.arbiters(rules, cx)?;
        }
        if !early.is_empty() {
            return self.write_edits(early, rules, output, cx).await;
        }
        let Some(query) = &self.query else {
            for templates in self.templates.chunks(rules.batch(BATCH_ROWS)) {
                if templates.len() > 1 {
                    cx.expect_numbers(&sequences_of(templates, rules, cx), 1);
                }
                let mut rows = Vec::with_capacity(templates.len());
                for template in templates {
                    rows.push(self.listed_row(template, rules, cx).await?);
                }
                self.write(rows, rules, output, cx).await?;
            }
            return Ok(());
        };
        let mut cursor = query.start();
        while let Some(mut rows) = cursor.next_at_most(cx, rules.batch(usize::MAX)).await? {
            cx.expect_numbers(&self.sequences(rules, cx), rows.len());
            for row in &mut rows {
                *row = new_row(&self.templates[0], row, rules, cx).await?;
            }
            self.write(rows, rules, output, cx).await?;
        }
        Ok(())
    }

    async fn write(
        &self,
        rows: Vec<Row>,
        rules: &TableRules,
        output: &mut Output<'_>,
        cx: &mut Context,
    ) -> Result<()> {
        if rows.len() > 1 || rules.is_row_by_row {
            cx.checkpoint().await?;
        }
        let (mut edits, mut failure) = (Vec::with_capacity(rows.len()), Ok(()));
        for row in rows {
            failure = Edit::new(rules, None, Some(row), cx)
                .await
                .map(|edit| edits.push(edit));
            if failure.is_err() {
                break;
            }
        }
        // An earlier row may be a duplicate, and the first error is the one to report.
        self.write_edits(edits, rules, output, cx)
            .await
            .and(failure)
    }

    async fn write_edits(
        &self,
        mut edits: Vec<Edit>,

        rules: &TableRules,
        output: &mut Output<'_>,
        cx: &mut Context,
    ) -> Result<()> {
        if let Some(upsert) = &self.upsert {
            return Box::pin(upsert.write(&mut edits, rules, output, cx)).await;
        }
        super::parents::lock(&mut edits, rules, cx).await?;
        for edit in &mut edits {
            output.write(edit, &[], rules, cx).await?;
        }
        Ok(())
    }
}

pub(super) async fn new_row(
    template: &Template,
    input: &[Value],
    rules: &TableRules,
    cx: &mut Context,
) -> Result<Row> {
    let mut row = Vec::with_capacity(template.len() + 1);
    for (position, expr) in template.iter().enumerate() {
        row.push(match expr {
            Some(expr) => expr.eval(input, cx).await?,
            None => rules.default(position, cx).await?,
        });
    }
    // The slot of the row's key, which no expression can name.
    row.push(Value::Null);
    Ok(row)
}

pub(super) fn expressions<'a>(
    template: &'a Template,
    rules: &'a TableRules,
) -> impl Iterator<Item = &'a Expr> {
    template
        .iter()
        .enumerate()
        .filter_map(|(position, expr)| expr.as_ref().or(rules.default_of(position)))
}

/// The sequence of each number that these rows take.
fn sequences_of(templates: &[Template], rules: &TableRules, cx: &Context) -> Vec<u32> {
    let mut oids = Vec::new();
    templates
        .iter()
        .flat_map(|template| expressions(template, rules))
        .for_each(|expr| expr.sequences(cx, &mut oids));
    oids
}
