//! The steps that run SQL statements, use cursors, or end the transaction.

use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, FetchDirection, StatementKind};
use flotilla_sql_syntax::plpgsql::{
    Conflict, Fetch, FragmentId, Namespace, Query, Selector, Slot, Target,
};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, Value, code, to_text};

use super::control::State;
use super::fragments::{Usage, prepare};
use super::frame::{Frame, position};
use crate::query::Binder;
use crate::session::nested::{Nested, Rules};
use crate::session::portal::{PortalState, Rows, state};
use crate::session::prepared::has_plan;
use crate::session::run::Outcome;
use crate::session::{block, cursors};
use crate::txn::{Context, VariableType, Variables};

/// The last statement of a query that has run.
struct Executed {
    statement: Nested,
    /// The values of `USING`, for a dynamic query.
    using: Option<Vec<Value>>,
    outcome: Outcome,
}

fn count_in(tag: &str) -> u64 {
    tag.rsplit(' ')
        .next()
        .and_then(|count| count.parse().ok())
        .unwrap_or(0)
}

fn with_rows(executed: Option<Executed>) -> Result<(Nested, Box<Rows>)> {
    match executed {
        Some(Executed {
            statement,
            outcome: Outcome::Rows(rows),
            ..
        }) => Ok((statement, rows)),
        _ => Err(Error::new(
            code::INVALID_CURSOR_DEFINITION,
            "cannot open a statement that returns no rows as a cursor",
        )),
    }
}

async fn count_rows(outcome: Outcome, cx: &mut Context) -> Result<u64> {
    match outcome {
        Outcome::Done(tag) => Ok(count_in(&tag)),
        Outcome::Rows(mut rows) => {
            while rows.next(usize::MAX, cx).await?.is_some() {}
            Ok(rows.position)
        }
    }
}

impl Frame {
    pub(super) fn set_row_count(&mut self, count: u64) {
        self.row_count = count;
        self.set_found(count > 0);
    }

    pub(super) fn is_protected(&self) -> bool {
        self.regions
            .iter()
            .any(|it| matches!(it.state, State::Protected(_)))
    }

    pub(super) fn rules(&self, rows_max: usize) -> Rules {
        Rules {
            is_volatile: self.is_volatile(),
            may_commit: false,
            rows_max,
        }
    }

    pub(super) async fn execute(
        &self,
        statement: &Nested,
        values: &[Value],
        rules: Rules,
        cx: &mut Context,
    ) -> Result<Outcome> {
        position(cx).statement = Some(statement.prepared.text.clone());
        let outcome = statement.run(values, rules, cx).await?;
        position(cx).statement = None;
        Ok(outcome)
    }

    /// `None` if a dynamic query has no statement. As in PostgreSQL, such a query ignores `rows_max`.
    async fn run_query(
        &mut self,
        query: &Query,
        usage: Usage,
        rows_max: usize,
        cx: &mut Context,
    ) -> Result<Option<Executed>> {
        let statement = match query {
            Query::Static(id) => self.bound(*id, usage, cx).await?.statement.clone(),
            Query::Dynamic(text, using) => {
                return Box::pin(self.run_dynamic(*text, using, usage, cx)).await;
            }
        };
        let outcome = match statement.prepared.kind() {
            Some(StatementKind::Call(call)) => {
                Box::pin(self.call_procedure(&statement, Some(call), cx)).await?
            }
            Some(StatementKind::Do { .. }) => {
                Box::pin(self.call_procedure(&statement, None, cx)).await?
            }
            _ => {
                self.execute(&statement, &self.values, self.rules(rows_max), cx)
                    .await?
            }
        };
        Ok(Some(Executed {
            statement,
            using: None,
            outcome,
        }))
    }

    async fn run_dynamic(
        &mut self,
        text: FragmentId,
        using: &[FragmentId],
        usage: Usage,
        cx: &mut Context,
    ) -> Result<Option<Executed>> {
        let (Value::Text(text), _) = self
            .evaluate(text, Some((Type::TEXT, NO_MODIFIER)), cx)
            .await?
        else {
            return Err(Error::new(
                code::NULL_VALUE_NOT_ALLOWED,
                "query string argument of EXECUTE is null",
            ));
        };
        let (mut values, mut slots) = (Vec::new(), Vec::new());
        for id in using {
            let (value, ty) = self.evaluate(*id, None, cx).await?;
            let modifier = self.fragments[*id]
                .as_ref()
                .map_or(NO_MODIFIER, |it| it.modifier);
            slots.push(VariableType {
                collation: self.catalog.domain_collation(modifier).map(str::to_owned),
                ..VariableType::new((ty, NO_MODIFIER), &value)
            });
            values.push(value);
        }
        let mut variables = Variables::new(
            Namespace::of_parameters("", &vec![Some(""); using.len()], Conflict::Column).into(),
            slots,
        );
        variables.trigger = cx
            .routines
            .firing
            .as_ref()
            .map(|it| (it.table.clone(), it.trigger));
        let (variables, mut last) = (Arc::new(variables), None);
        for prepared in prepare(&text, usage, cx).await? {
            if let Some((_, outcome)) = last {
                count_rows(outcome, cx).await?;
                cx.checkpoint().await?;
            }
            let statement = Nested {
                prepared,
                variables: variables.clone(),
            };
            let outcome = self
                .execute(&statement, &values, self.rules(usize::MAX), cx)
                .await?;
            last = Some((statement, outcome));
        }
        Ok(last.map(|(statement, outcome)| Executed {
            statement,
            using: Some(values),
            outcome,
        }))
    }

    pub(super) async fn rows_of(&mut self, query: &Query, cx: &mut Context) -> Result<Box<Rows>> {
        Ok(with_rows(
            self.run_query(query, Usage::Statement, usize::MAX, cx)
                .await?,
        )?
        .1)
    }

    pub(super) async fn perform(&mut self, id: FragmentId, cx: &mut Context) -> Result<()> {
        let bound = self.bound(id, Usage::Value(None), cx).await?;
        let count = if bound.expression.is_some() {
            position(cx).statement = Some(bound.statement.prepared.text.clone());
            self.evaluate(id, None, cx).await?;
            position(cx).statement = None;
            1
        } else {
            count_rows(
                self.execute(&bound.statement, &self.values, self.rules(usize::MAX), cx)
                    .await?,
                cx,
            )
            .await?
        };
        self.set_row_count(count);
        Ok(())
    }

    pub(super) async fn run_statement(
        &mut self,
        query: &Query,
        targets: &[Target],
        is_strict: bool,
        cx: &mut Context,
    ) -> Result<()> {
        let rows_max = if targets.is_empty() {
            usize::MAX
        } else {
            1 + usize::from(is_strict)
        };
        let Some(Executed {
            statement,
            using,
            outcome,
        }) = self
            .run_query(query, Usage::Statement, rows_max, cx)
            .await?
        else {
            self.row_count = 0;
            return Ok(());
        };
        let (is_static, kind) = (using.is_none(), statement.prepared.kind());
        self.row_count = match (outcome, targets) {
            (Outcome::Rows(_), []) if is_static => {
                return Err(Error::new(
                    code::SYNTAX_ERROR,
                    "query has no destination for result data",
                )
                .hint("If you want to discard the results of a SELECT, use PERFORM instead."));
            }
            (outcome, []) => count_rows(outcome, cx).await?,
            (Outcome::Done(_), _) => {
                return Err(Error::new(
                    code::SYNTAX_ERROR,
                    "INTO used with a command that cannot return data",
                ));
            }
            (Outcome::Rows(mut rows), _) => {
                let wants_one = is_strict
                    || (is_static
                        && matches!(
                            kind,
                            Some(
                                StatementKind::Insert(_)
                                    | StatementKind::Update(_)
                                    | StatementKind::Delete(_)
                                    | StatementKind::Merge(_)
                            )
                        ));
                let row = rows.next(1 + usize::from(wants_one), cx).await?;
                if (row.is_none() && is_strict) || (wants_one && rows.next(1, cx).await?.is_some())
                {
                    let mut error = if row.is_none() {
                        Error::new("P0002", "query returned no rows")
                    } else {
                        Error::new("P0003", "query returned more than one row")
                    };
                    error.detail =
                        self.strict_parameters(&statement.variables, using.as_deref(), cx)?;
                    return Err(error);
                }
                let count = u64::from(row.is_some());
                let shape = self.shapes.of(&rows.columns);
                self.store_row(targets, row, &shape, cx).await?;
                if is_static {
                    count
                } else {
                    count_rows(Outcome::Rows(rows), cx).await?
                }
            }
        };
        if is_static && kind.is_some_and(has_plan) {
            self.set_found(self.row_count > 0);
        }
        Ok(())
    }

    /// The detail of `print_strict_params`.
    fn strict_parameters(
        &self,
        variables: &Variables,
        using: Option<&[Value]>,
        cx: &Context,
    ) -> Result<Option<String>> {
        const VALUE_BYTES_MAX: usize = 1 << 10;
        let program = &self.compiled.program;
        if !program
            .prints_parameters
            .unwrap_or(cx.show("plpgsql.print_strict_params")? == "on")
        {
            return Ok(None);
        }
        let mut texts = Vec::new();
        for (slot, value) in using.unwrap_or(&self.values).iter().enumerate() {
            let name = match using {
                Some(_) => &format!("${}", slot + 1),
                None if variables.references().contains(&(slot, None)) => {
                    &program.variables[slot].name
                }
                None => continue,
            };
            texts.push(match value {
                Value::Null => format!("{name} = NULL"),
                _ if value.text_size() > VALUE_BYTES_MAX => format!("{name} = ..."),
                _ => format!(
                    "{name} = '{}'",
                    to_text(variables.slots[slot].ty.0, value, &cx.types).replace('\'', "''")
                ),
            });
        }
        Ok((!texts.is_empty()).then(|| format!("parameters: {}", texts.join(", "))))
    }

    /// The variables that receive the output parameters of a `CALL`.
    fn call_targets(
        &self,
        variables: &Arc<Variables>,
        call: &ast::Call,
        cx: &Context,
    ) -> Result<Vec<Target>> {
        let bound = Binder::new(cx.catalog(), &cx.types, Vec::new())
            .with_variables(variables.clone())
            .procedure_call(call)?;
        let mut targets = Vec::new();
        for (source, (_, parameter)) in bound.outputs.iter().zip(bound.call.routine.outputs()) {
            let Some((slot, field)) = source.map(|number| variables.references()[number]) else {
                let text = format!(
                    "procedure parameter \"{}\" is an output parameter but corresponding argument is not writable",
                    parameter.name
                );
                return Err(Error::new(code::SYNTAX_ERROR, text));
            };
            let variable = &self.compiled.program.variables[slot];
            if variable.is_constant {
                return Err(Error::new(
                    "22005",
                    format!("variable \"{}\" is declared CONSTANT", variable.name),
                ));
            }
            let field = field
                .zip(variables.slots[slot].shape.as_ref())
                .map(|(at, shape)| Selector::Field(shape[at].0.clone()));
            targets.push(Target {
                slot,
                path: Vec::from_iter(field),
            });
        }
        Ok(targets)
    }

    /// `CALL`, or without a call `DO`.
    async fn call_procedure(
        &mut self,
        statement: &Nested,
        call: Option<&ast::Call>,
        cx: &mut Context,
    ) -> Result<Outcome> {
        let find = || {
            let _frame = flotilla_sql_types::budget::frame();
            call.map_or(Ok(Vec::new()), |call| {
                self.call_targets(&statement.variables, call, cx)
            })
        };
        let (targets, may_commit) = (
            cx.cancel.compute(find).await?,
            self.may_commit && !self.is_protected(),
        );
        if may_commit {
            self.hold_loops(cx).await?;
        }
        if let Outcome::Rows(mut rows) = self
            .execute(
                statement,
                &self.values,
                Rules {
                    may_commit,
                    ..self.rules(usize::MAX)
                },
                cx,
            )
            .await?
        {
            for (at, (target, value)) in targets
                .iter()
                .zip(rows.next(1, cx).await?.unwrap_or_default())
                .enumerate()
            {
                self.store(target, value, rows.columns[at].ty, cx).await?;
            }
        }
        Ok(Outcome::Done(String::new()))
    }

    /// Reads the remaining rows of all loops, so that they outlast the transaction.
    async fn hold_loops(&mut self, cx: &mut Context) -> Result<()> {
        for region in &mut self.regions {
            match &mut region.state {
                State::Rows(rows, _) => rows.materialize(usize::MAX, cx).await?,
                State::Cursor(name) => {
                    let Some(mut portal) = state(cx).portals.remove(name) else {
                        continue;
                    };
                    if let PortalState::Rows(rows) = &mut portal.state {
                        rows.materialize(usize::MAX, cx).await?;
                    }
                    (portal.is_held, portal.number) = (true, None);
                    state(cx).portals.insert(name.clone(), portal);
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) async fn end_transaction(
        &mut self,
        is_commit: bool,
        is_chained: bool,
        cx: &mut Context,
    ) -> Result<()> {
        if !self.may_commit {
            return Err(Error::new(
                code::INVALID_TRANSACTION_TERMINATION,
                "invalid transaction termination",
            ));
        } else if self.is_protected() {
            return Err(Error::new(
                code::INVALID_TRANSACTION_TERMINATION,
                format!(
                    "cannot {} while a subtransaction is active",
                    if is_commit { "commit" } else { "roll back" }
                ),
            ));
        }
        self.hold_loops(cx).await?;
        block::start_next_transaction(cx, is_commit, is_chained).await
    }

    pub(super) fn check_cursor(&self, slot: Slot) -> Result<()> {
        if self.declared[slot].0 == Type::REFCURSOR {
            return Ok(());
        }
        let name = &self.compiled.program.variables[slot].name;
        Err(Error::new(
            code::DATATYPE_MISMATCH,
            format!("variable \"{name}\" must be of type cursor or refcursor"),
        ))
    }

    pub(super) fn cursor_name(&self, slot: Slot) -> Result<String> {
        let is_null = || {
            Error::new(
                code::NULL_VALUE_NOT_ALLOWED,
                format!(
                    "cursor variable \"{}\" is null",
                    self.compiled.program.variables[slot].name
                ),
            )
        };
        self.values[slot]
            .as_str()
            .map(str::to_owned)
            .ok_or_else(is_null)
    }

    pub(super) async fn open(
        &mut self,
        slot: Slot,
        query: &Query,
        scrolls: Option<bool>,
        cx: &mut Context,
    ) -> Result<()> {
        self.check_cursor(slot)?;
        let variable = &self.compiled.program.variables[slot];
        let name = match self.values[slot].as_str() {
            Some(name) if state(cx).portals.contains_key(name) => {
                return Err(Error::new(
                    code::DUPLICATE_CURSOR,
                    format!("cursor \"{name}\" already in use"),
                ));
            }
            Some(name) if !name.is_empty() => name.to_owned(),
            _ if variable.is_constant => {
                return Err(Error::new(
                    "22005",
                    format!("variable \"{}\" is declared CONSTANT", variable.name),
                ));
            }
            _ => {
                state(cx).unnamed_cursors += 1;
                format!("<unnamed portal {}>", state(cx).unnamed_cursors)
            }
        };
        let (statement, rows) =
            with_rows(self.run_query(query, Usage::Cursor, usize::MAX, cx).await?)?;
        self.values[slot] = Value::text(&name);
        cursors::add(cx, &name, statement.prepared, rows, scrolls, false)
    }

    pub(super) async fn fetch(&mut self, fetch: &Fetch, cx: &mut Context) -> Result<()> {
        use FetchDirection::{Absolute, Backward, Forward, Relative};
        let (name, mut direction) = (self.cursor_name(fetch.cursor)?, fetch.direction);
        if let Some(count) = fetch.count {
            direction = match (
                direction,
                self.integer(count, "the position of a cursor", cx).await?,
            ) {
                (Absolute(_), count) => Absolute(count),
                (Relative(_), count) => Relative(count),
                (Forward(_), count @ 0..) | (Backward(_), count @ ..0) => Forward(count.abs()),
                (_, count) => Backward(count.abs()),
            };
        }
        let mut fetched = cursors::fetch(cx, &name, direction, fetch.targets.is_empty()).await?;
        self.set_row_count(fetched.count);
        let shape = self.shapes.of(&fetched.columns);
        self.store_row(&fetch.targets, fetched.rows.pop()?, &shape, cx)
            .await
    }
}
