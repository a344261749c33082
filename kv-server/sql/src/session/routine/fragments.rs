//! Prepares and evaluates the SQL within a routine.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use flotilla_sql_syntax::ast::routine::TypeReference;
use flotilla_sql_syntax::ast::{self, QueryBody, SelectItem, StatementKind};
use flotilla_sql_syntax::plpgsql::{self, FragmentId, Instruction, Slot};
use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Error, Modifier, NO_MODIFIER, Result, Type, Value, budget, code};

use super::exceptions::codes_of;
use super::frame::Frame;
use crate::query::{Binder, Expr};
use crate::schema::routine::{Declared, Language};
use crate::session::nested::Nested;
use crate::session::prepared::{Prepared, has_plan, parse_statements};
use crate::session::run::Outcome;
use crate::txn::{Charge, Context, VariableType, Variables};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Usage {
    /// One value, which is converted if a type is given.
    Value(Option<Declared>),
    Statement,
    Cursor,
}

/// A fragment, prepared for the types that its variables had.
pub(super) struct Bound {
    usage: Usage,
    pub(super) statement: Nested,
    /// The fragment as an expression over all variables, if it needs no query.
    pub(super) expression: Option<(Expr, Type)>,
    pub(super) modifier: Modifier,
    /// That expression neither waits nor has effects, so it can be evaluated again after a failure.
    is_pure: bool,
    /// The variables whose types can change, and on which it may depend.
    unsteady: Vec<Slot>,
    _memory: Charge,
}

fn only_expression(kind: &StatementKind) -> Option<&ast::Expr> {
    let StatementKind::Query(query) = kind else {
        return None;
    };
    let ast::Query {
        with: None,
        body: QueryBody::Select(select),
        limit: None,
        offset: None,
        ..
    } = &**query
    else {
        return None;
    };
    let is_bare = select.from.is_empty()
        && select.filter.is_none()
        && select.having.is_none()
        && select.group_by.is_empty()
        && query.order_by.is_empty();
    match &select.items[..] {
        [SelectItem::Expr { expr, .. }] if is_bare => Some(expr),
        _ => None,
    }
}

/// Parses the statements of a text. The query of a cursor becomes a `DECLARE`.
pub(super) async fn prepare(text: &str, usage: Usage, cx: &Context) -> Result<Vec<Arc<Prepared>>> {
    let (statements, source) = parse_statements(text, cx).await?;
    let prepare = |mut statement: ast::Statement| {
        // A value that is one subquery needs no query around it. `PERFORM`, which gives no type, counts the row of that query.
        if let Usage::Value(Some(_)) = usage
            && let Some(ast::ExprKind::Subquery(query)) =
                only_expression(&statement.kind).map(|it| &it.kind)
            && query.with.is_none()
        {
            statement.kind = StatementKind::Query(query.clone());
        }
        if let (Usage::Cursor, StatementKind::Query(query)) = (usage, &statement.kind) {
            let (name, query) = (
                ast::Name {
                    text: String::new(),
                    offset: 0,
                },
                ast::Query::clone(query),
            );
            statement.kind = StatementKind::Declare(Box::new(ast::Declare {
                name,
                is_binary: false,
                is_scroll: false,
                with_hold: false,
                query,
            }));
        }
        Arc::new(Prepared::unplanned(statement, text, source.clone()))
    };
    Ok(statements.into_iter().map(prepare).collect())
}

impl Frame {
    pub(super) fn is_volatile(&self) -> bool {
        self.call.routine.volatility == Volatility::Volatile
    }

    /// Forgets all that was bound for another catalog.
    #[inline]
    pub(super) fn follow_catalog(&mut self, cx: &Context) {
        if !Arc::ptr_eq(&self.catalog, cx.catalog()) {
            self.refit_variables(cx.catalog());
            (self.catalog, self.is_outdated) = (cx.catalog().clone(), true);
            self.fragments.fill(None);
            self.conversions.clear();
        }
    }

    /// A fragment that is bound already, as an expression over variables with fixed types.
    #[inline]
    pub(super) fn plain_expression(&self, id: FragmentId) -> Option<&Expr> {
        let bound = self.fragments[id]
            .as_ref()
            .filter(|it| it.unsteady.is_empty())?;
        Some(&bound.expression.as_ref()?.0)
    }

    /// The value of a pure fragment that is bound already. After a failure, [`Self::evaluate`] finds the error.
    pub(super) fn pure_value(
        &self,
        id: FragmentId,
        to: Declared,
        cx: &mut Context,
    ) -> Option<Value> {
        let bound = self.cached(id, Usage::Value(Some(to)))?;
        let (expr, _) =
            (bound.expression.as_ref()).filter(|_| bound.is_pure && self.appended.is_empty())?;
        cx.scratch = None;
        let value = cx
            .cancel
            .attempt(|| expr.eval_now(&self.values, cx))?
            .ok()?;
        cx.ledger.count(&value).ok().map(|()| value)
    }

    /// The collation of each variable.
    fn collations(&self) -> Vec<Option<&str>> {
        let is_inherited = self.call.has_collation && !self.call.routine.has_stored_body();
        let mut all: Vec<Option<&str>> = Vec::new();
        for (variable, ty) in self.compiled.program.variables.iter().zip(&self.declared) {
            let implied = match &variable.ty {
                plpgsql::VariableType::Like(other) => all[*other],
                plpgsql::VariableType::Declared(TypeReference::Column(name)) => {
                    let column = self.catalog.referenced_column(name).ok();
                    column.and_then(|it| it.collation.as_deref())
                }
                _ if is_inherited => self.call.collation,
                _ => self.catalog.domain_collation(ty.1),
            };
            all.push(variable.collation.as_deref().or(implied));
        }
        all
    }

    fn variables(&self, scope: usize, cx: &Context) -> Variables {
        let (program, collations) = (&self.compiled.program, self.collations());
        let slots = self.values.iter().enumerate().map(|(slot, value)| {
            let mut it = VariableType::new((self.actual[slot], self.declared[slot].1), value);
            it.shape = it.shape.or_else(|| {
                Some(
                    self.catalog
                        .fields_of(self.catalog.composite(it.ty.0)?)
                        .shape
                        .clone(),
                )
            });
            it.collation = collations[slot].map(str::to_owned);
            if let Some(shape) = &it.shape {
                it.field_collations = self.shapes.collations(shape);
            }
            it
        });
        let mut variables = Variables::new(program.names.clone(), slots.collect());
        variables.is_in_definition = self.call.routine.has_stored_body();
        (variables.scope, variables.trigger) = (
            scope,
            cx.routines
                .firing
                .as_ref()
                .map(|it| (it.table.clone(), it.trigger)),
        );
        variables
    }

    /// Whether a variable still has the type for which a fragment was bound.
    fn still_has(&self, slot: Slot, known: &VariableType) -> bool {
        !known.is_used.load(Relaxed)
            || self.actual[slot] == known.ty.0
                && match (&self.values[slot], &known.shape) {
                    (Value::Record(record), Some(shape)) => {
                        Arc::ptr_eq(&record.shape, shape) || record.shape == *shape
                    }
                    (Value::Record(_), None) => false,
                    (_, shape) => shape.is_none() || known.ty.0 != Type::RECORD,
                }
    }

    pub(super) fn cached(&self, id: FragmentId, usage: Usage) -> Option<&Arc<Bound>> {
        let fits = |it: &&Arc<Bound>| {
            it.usage == usage
                && it
                    .unsteady
                    .iter()
                    .all(|slot| self.still_has(*slot, &it.statement.variables.slots[*slot]))
        };
        self.fragments[id].as_ref().filter(fits)
    }

    pub(super) async fn bound(
        &mut self,
        id: FragmentId,
        usage: Usage,
        cx: &mut Context,
    ) -> Result<Arc<Bound>> {
        self.follow_catalog(cx);
        if let Some(bound) = self.cached(id, usage) {
            return Ok(bound.clone());
        }
        let bound = Arc::new(Box::pin(self.bind(id, usage, cx)).await?);
        Ok(self.fragments[id].insert(bound).clone())
    }

    async fn bind(&self, id: FragmentId, usage: Usage, cx: &Context) -> Result<Bound> {
        let fragment = &self.compiled.program.fragments[id];
        let prepared = prepare(&fragment.text, usage, cx)
            .await?
            .pop()
            .ok_or_else(|| Error::internal("a fragment has no statement"))?;
        let (variables, mut expression, mut bytes) = (
            Arc::new(self.variables(fragment.scope, cx)),
            None::<(Expr, Declared)>,
            0,
        );
        if let (Usage::Value(to), Some(expr)) = (usage, prepared.kind().and_then(only_expression)) {
            let bind = || {
                let frame = budget::frame();
                let bound = Binder::new(cx.catalog(), &cx.types, Vec::new())
                    .with_variables(variables.clone())
                    .over_variables(expr, to)?;
                budget::take_failure().map(|()| (bound, frame.bytes()))
            };
            (expression, bytes) = cx.cancel.compute(bind).await?;
        }
        let modifier = expression.as_ref().map_or(NO_MODIFIER, |it| it.1.1);
        let expression = expression.map(|(expr, (ty, _))| (expr, ty));
        let is_unsteady = |slot: &Slot| {
            self.takes_type_of_value(self.declared[*slot].0)
                && (expression.is_none() || variables.slots[*slot].is_used.load(Relaxed))
        };
        Ok(Bound {
            usage,
            unsteady: (0..self.declared.len()).filter(is_unsteady).collect(),
            is_pure: (expression.as_ref())
                .is_some_and(|(it, _): &(Expr, _)| !it.may_wait() && !it.is_volatile()),
            expression,
            modifier,
            _memory: cx.cancel.charge(bytes + size_of_val(&*variables.slots))?,
            statement: Nested {
                prepared,
                variables,
            },
        })
    }

    /// The value of an expression and its type, after its conversion to `to`.
    pub(super) async fn evaluate(
        &mut self,
        id: FragmentId,
        to: Option<Declared>,
        cx: &mut Context,
    ) -> Result<(Value, Type)> {
        let scalar = to.filter(|to| !self.takes_type_of_value(to.0));
        if self.cached(id, Usage::Value(scalar)).is_none() {
            self.bound(id, Usage::Value(scalar), cx).await?;
        }
        let bound = self.fragments[id].as_ref().expect("the fragment is bound");
        let (value, ty) = match &bound.expression {
            Some((expr, ty)) => {
                cx.routines.is_view_stale |= self.is_volatile();
                cx.scratch = None;
                let value = match expr.quick_integer(&self.values) {
                    Some(number) => Value::Int(number),
                    None => expr.eval(&self.values, cx).await?,
                };
                if scalar.is_some() {
                    return Ok((value, *ty));
                }
                (value, *ty)
            }
            None => Box::pin(self.query_value(&bound.statement, cx)).await?,
        };
        match to {
            Some(to) => self.convert(value, ty, to, cx).await,
            None => Ok((value, ty)),
        }
    }

    async fn query_value(&self, statement: &Nested, cx: &mut Context) -> Result<(Value, Type)> {
        let Outcome::Rows(mut rows) = self
            .execute(statement, &self.values, self.rules(usize::MAX), cx)
            .await?
        else {
            return Err(Error::new(
                code::WRONG_OBJECT_TYPE,
                "query did not return data",
            ));
        };
        if rows.columns.len() != 1 {
            return Err(Error::new(
                code::SYNTAX_ERROR,
                format!("query returned {} columns", rows.columns.len()),
            ));
        }
        let value = rows.next(2, cx).await?.and_then(|mut row| row.pop());
        if value.is_some() && rows.next(1, cx).await?.is_some() {
            return Err(Error::new(
                code::CARDINALITY_VIOLATION,
                "query returned more than one row",
            ));
        }
        Ok((value.unwrap_or_default(), rows.columns[0].ty))
    }

    pub(super) async fn condition(&mut self, id: FragmentId, cx: &mut Context) -> Result<bool> {
        Ok(matches!(
            self.evaluate(id, Some((Type::BOOL, NO_MODIFIER)), cx)
                .await?
                .0,
            Value::Bool(true)
        ))
    }

    /// Finds the faults that PostgreSQL finds when it creates a routine. SQL that only Flotilla lacks fails when PL/pgSQL reaches it.
    pub(super) async fn validate(&mut self, cx: &mut Context) -> Result<()> {
        let (compiled, routine) = (self.compiled.clone(), self.call.routine.clone());
        for fragment in &compiled.program.fragments {
            cx.checkpoint().await?;
            match parse_statements(&fragment.text, cx).await {
                Err(error)
                    if error.code == code::FEATURE_NOT_SUPPORTED
                        && routine.language == Language::Plpgsql => {}
                parsed => drop(parsed?),
            }
        }
        for step in &compiled.program.steps {
            match &step.instruction {
                Instruction::Try { handlers, .. } => {
                    handlers
                        .iter()
                        .flat_map(|it| &it.0)
                        .filter(|it| *it != "others")
                        .try_for_each(|it| codes_of(it).map(drop))?;
                }
                Instruction::Raise(raise) => raise
                    .condition
                    .iter()
                    .try_for_each(|it| codes_of(it).map(drop))?,
                Instruction::Open { cursor, .. } | Instruction::Close(cursor) => {
                    self.check_cursor(*cursor)?
                }
                Instruction::Fetch(fetch) => self.check_cursor(fetch.cursor)?,
                Instruction::Diagnostic { target, .. }
                    if target.path.is_empty() && self.declared[target.slot].0.is_record() =>
                {
                    let name = &compiled.program.variables[target.slot].name;
                    return Err(Error::new(
                        code::SYNTAX_ERROR,
                        format!("\"{name}\" is not a scalar variable"),
                    ));
                }
                Instruction::Run { targets, .. } | Instruction::Next(targets)
                    if targets.len() > 1
                        && targets.iter().any(|it| {
                            it.path.is_empty() && self.declared[it.slot].0.is_record()
                        }) =>
                {
                    return Err(Error::new(
                        code::SYNTAX_ERROR,
                        "record variable cannot be part of multiple-item INTO list",
                    ));
                }
                _ => {}
            }
        }
        if routine.language == Language::Plpgsql || routine.is_polymorphic() {
            return Ok(());
        }
        self.start(Vec::new(), cx);
        let mut columns = None;
        for id in 0..self.fragments.len() {
            let Nested {
                prepared,
                variables,
            } = self.bind(id, Usage::Statement, cx).await?.statement;
            cx.routines.variables = Some(variables);
            columns = match prepared
                .kind()
                .filter(|kind| has_plan(kind))
                .map(|kind| prepared.plan(kind, cx))
            {
                // These depend on the caller, or on the time of the call.
                Some(Err(error))
                    if [
                        code::INSUFFICIENT_PRIVILEGE,
                        code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                    ]
                    .contains(&error.code) =>
                {
                    return Ok(());
                }
                plan => plan.transpose()?.and_then(|plan| plan.columns.clone()),
            };
        }
        if routine.result.0 == Type::VOID {
            Ok(())
        } else {
            self.check_sql_result(columns.as_deref()).map(drop)
        }
    }
}
