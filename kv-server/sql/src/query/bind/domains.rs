//! The constraints and defaults of domains.

use std::sync::Arc;

use flotilla_sql_types::{Error, Modifier, NO_MODIFIER, Result, Type, Value, budget, code};

use super::{Binder, Scope, Typed};
use crate::query::plan::{Expr, Op, TypeOp};
use crate::schema::{Column, Expression, Table};

/// An expression that reads the checked value from slot 0, and the error if it is false.
type Condition = (Expr, Error);

fn needs_session(expr: &Expr) -> bool {
    expr.may_wait() || expr.any(&mut |it| matches!(it, Expr::Apply(Op::Catalog(_), _)))
}

/// Makes an expression read [`Expr::Held`] in place of its one column.
fn read_held(expr: &mut Expr) -> Result<()> {
    let hides = |it: &Expr| matches!(it, Expr::Apply(Op::Let, steps) if steps[1..].iter().any(|step| step.reads(&|_| true)));
    if expr.any(&mut { hides }) {
        return Err(Error::unsupported("this constraint of a domain")
            .hint("Move the whole condition into one function."));
    }
    expr.replace(&mut |it| it.as_column().map(|_| Expr::Held));
    Ok(())
}

impl Binder<'_> {
    /// Binds an expression of a domain, which sees nothing of the statement. It counts as a view, since it too can refer to itself.
    pub(super) fn domain_expression(
        &mut self,
        stored: &Expression,
        scope: &Scope,
    ) -> Result<Typed> {
        let outer = (
            std::mem::take(&mut self.levels),
            self.notes.take(),
            self.views,
            self.needs_current_rules,
        );
        self.views += 1;
        let depth = self.descend(4)?;
        let typed = self.stored(stored, scope).map_err(Error::without_position);
        (
            self.levels,
            self.notes,
            self.views,
            self.needs_current_rules,
        ) = outer;
        self.depth = depth;
        typed.map(|typed| Typed {
            node: None,
            ..typed
        })
    }

    fn conditions(&mut self, ty: Type, modifier: Modifier) -> Result<Vec<Condition>> {
        let (catalog, mut conditions) = (self.catalog, Vec::new());
        let domains: Vec<_> = std::iter::successors(catalog.domain(ty, modifier), |it| {
            catalog.domain(ty, it.columns[0].modifier)
        })
        .collect();
        let name = || catalog.format_type(ty, modifier);
        if domains.iter().any(|it| it.columns[0].is_not_null) {
            let error = Error::new(
                code::NOT_NULL_VIOLATION,
                format!("domain {} does not allow null values", name()),
            );
            conditions.push((Expr::column(0).not_null(), error));
        }
        for domain in domains.iter().rev() {
            for check in &domain.checks {
                let condition =
                    self.domain_expression(&check.expression, &Scope::table(domain, None))?;
                let text = format!(
                    "value for domain {} violates check constraint \"{}\"",
                    name(),
                    check.name
                );
                let error = Error::new(code::CHECK_VIOLATION, text)
                    .schema(catalog.schema_name(domain.schema))
                    .constraint(&check.name);
                conditions.push((self.coerce(condition, Type::BOOL, "CHECK")?, error));
            }
        }
        Ok(conditions)
    }

    /// The first check of a domain, or else `NOT NULL`, for a value in slot 0.
    pub(crate) fn first_condition(&mut self, domain: &Table) -> Result<Expr> {
        match domain.checks.first() {
            Some(check) => self.stored_condition(&check.expression, &Scope::table(domain, None)),
            None => Ok(Expr::column(0).not_null()),
        }
    }

    /// Wraps a value in the checks of its domains, and of those of its elements and fields.
    pub(crate) fn checked(&mut self, expr: Expr, ty: Type, modifier: Modifier) -> Result<Expr> {
        budget::spend(budget::STEP)?;
        let mut checks = Vec::from_iter(self.check_of_parts(ty, modifier)?);
        for (condition, error) in self.conditions(ty, modifier)? {
            checks.push(TypeOp::Assert(error).on(vec![condition]));
        }
        if checks.is_empty() {
            return Ok(expr);
        }
        // The checks raise their own errors, so their results only have to be computed.
        let mut all = Expr::Apply(Op::Array, checks);
        if needs_session(&all) {
            read_held(&mut all)?;
            let value = TypeOp::Check(Expr::bool(true)).on(vec![Expr::Held, all]);
            return Ok(Expr::Apply(Op::Let, vec![expr, value]));
        }
        Ok(self.apply(Op::UserType(Arc::new(TypeOp::Check(all))), vec![expr]))
    }

    /// Checks the elements or fields of the value in slot 0, if any of them has a constraint.
    fn check_of_parts(&mut self, ty: Type, modifier: Modifier) -> Result<Option<Expr>> {
        let (catalog, value) = (self.catalog, Expr::column(0));
        if let Some(element) = ty.element() {
            let check =
                self.checked(value.clone(), element, catalog.without_domain(ty, modifier))?;
            if needs_session(&check) {
                return Err(Error::unsupported(
                    "an array of a domain whose constraint calls a user-defined or session function",
                ));
            }
            return Ok((check != value).then(|| TypeOp::CheckElements(check).on(vec![value])));
        }
        let mut checks = Vec::new();
        for (at, (_, column)) in catalog
            .composite(ty)
            .iter()
            .flat_map(|it| it.live_columns())
            .enumerate()
        {
            let field = Expr::Apply(Op::Field(at), vec![value.clone()]);
            let check = self.checked(field.clone(), column.ty, column.modifier)?;
            checks.extend((check != field).then_some(check));
        }
        Ok((!checks.is_empty()).then(|| {
            Expr::Apply(
                Op::Case,
                vec![
                    value.not_null(),
                    Expr::Apply(Op::Array, checks),
                    Expr::Constant(Value::Null),
                ],
            )
        }))
    }

    /// The value of a column without a default of its own, if it has a domain.
    pub(crate) fn domain_default(&mut self, column: &Column) -> Result<Option<Expr>> {
        let Some(domain) = self
            .catalog
            .domain(column.ty, column.modifier)
            .filter(|_| column.generated.is_none())
        else {
            return Ok(None);
        };
        let value = match &domain.columns[0].default {
            Some(default) => self.domain_expression(default, &Scope::empty())?,
            None => Typed::new(Expr::Constant(Value::Null), Type::UNKNOWN, 0),
        };
        self.assign(value, column).map(Some)
    }

    /// For those of the columns that involve a domain, an expression over the row that checks a value of the base type.
    pub(crate) fn input_checks(
        &mut self,
        table: &Table,
        positions: &[usize],
    ) -> Result<Vec<(usize, Expr)>> {
        let mut checks = Vec::new();
        for &at in positions {
            let column = &table.columns[at];
            let check = self.assign(
                Typed::column(at, column.ty, column.modifier.max(NO_MODIFIER)),
                column,
            )?;
            checks.extend(check.as_column().is_none().then_some((at, check)));
        }
        Ok(checks)
    }
}
