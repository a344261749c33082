//! Expressions other than operators and calls: literals, casts, conditionals, arrays, subqueries.

use std::cmp::Ordering;
use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, ExprKind, IsTest};
use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::{Error, NO_MODIFIER, Numeric, Result, Type, Value, budget, code};

use super::call::SET_HINT;
use super::coerce::array_of;
use super::query::Rows;
use super::size::{count_copy, count_node};
use super::{Binder, Dependencies, Typed, fail, node_id, unsupported};
use crate::query::logical::Query;
use crate::query::plan::{Expr, Op, Step, Subquery, SubqueryKind};

/// The most nodes of an expression that is copied, rather than evaluated once and held.
const COPIED_NODES_MAX: usize = 32;

/// Whether an expression may be evaluated more than once.
pub(super) fn can_copy(expr: &Expr) -> bool {
    let mut nodes = 0;
    let is_large = expr.any(&mut |_| {
        nodes += 1;
        nodes > COPIED_NODES_MAX
    });
    !is_large && !expr.is_volatile()
}

/// Prepares a value for several uses. [`with_held`] takes the result.
pub(super) fn hold(value: &mut Typed) -> Option<Expr> {
    (!can_copy(&value.expr)).then(|| std::mem::replace(&mut value.expr, Expr::Held))
}

pub(super) fn with_held(held: Option<Expr>, body: Expr) -> Expr {
    match held {
        Some(value) if !body.is_failure() => Expr::Apply(Op::Let, vec![value, body]),
        _ => body,
    }
}

pub(super) fn boolean(expr: Expr, is_negated: bool, offset: usize) -> Typed {
    Typed::new(
        if is_negated { expr.negated() } else { expr },
        Type::BOOL,
        offset,
    )
}

impl Binder<'_> {
    /// Binds an expression at the current level.
    pub(super) fn bind(&mut self, expr: &ast::Expr) -> Result<Typed> {
        let outer = self.descend(1)?;
        let mut value = self.bind_node(expr);
        self.depth = outer;
        if let Ok(value) = &value {
            count_node(
                &value.expr,
                matches!(expr.kind, ExprKind::Numeric(_) | ExprKind::String(_)),
            )?;
        }
        if let (Some(notes), Ok(value)) = (&mut self.notes, &mut value) {
            value.node = Some(node_id(expr));
            notes.types.insert(node_id(expr), value.ty);
            notes
                .domains
                .extend(value.node.filter(|_| value.modifier < NO_MODIFIER));
        }
        value
    }

    /// Each arm is a single call, so that a level of recursion takes little stack.
    fn bind_node(&mut self, expr: &ast::Expr) -> Result<Typed> {
        use ExprKind as K;
        let at = expr.offset;
        match &expr.kind {
            K::Column(names) => self.column(names, at).map(|found| found.0),
            K::Operator {
                name,
                left: Some(left),
                right,
            } => self.binary(name, left, right, at),
            K::Operator {
                name,
                left: None,
                right,
            } => self.prefix(name, right, at),
            K::Chain { first, links } => self.chain(first, links),
            K::And(operands) => self.junction(Op::And, "AND", operands),
            K::Or(operands) => self.junction(Op::Or, "OR", operands),
            K::Not(value) => self.not(value, at),
            K::Is {
                value,
                test,
                is_negated,
            } => self.is(value, *test, *is_negated),
            K::Distinct {
                left,
                right,
                is_negated,
            } => self.distinct(left, right, *is_negated, at),
            K::Between {
                value,
                low,
                high,
                is_negated,
                is_symmetric,
            } => self.between([value, low, high], *is_negated, *is_symmetric, at),
            K::InList {
                value,
                list,
                is_negated,
            } => self.in_list(value, list, *is_negated, at),
            K::AnyArray {
                left,
                operator,
                is_all,
                array,
            } => self.any_array(left, operator, *is_all, array, at),
            K::AnyQuery {
                left,
                operator,
                is_all,
                query,
            } => self.any_query(left, operator, *is_all, query, at),
            K::Exists(query) => self.value_query(query, SubqueryKind::Exists, at),
            K::Subquery(query) => self.value_query(query, SubqueryKind::Scalar, at),
            K::ArrayQuery(query) => self.value_query(query, SubqueryKind::Array, at),
            K::Array(elements) => self.array(elements, None, at),
            K::Subscript { value, index } => self.subscript(value, index),
            K::Slice { value, dimensions } => self.slice(value, dimensions),
            K::Cast { value, to } => self.cast(value, to, at),
            K::Collate { value, collation } => self.with_collation(value, collation, at),
            K::Case {
                operand,
                branches,
                otherwise,
            } => self.case(operand.as_deref(), branches, otherwise.as_deref(), at),
            K::Coalesce(values) => self.choice("COALESCE", None, values, at),
            K::Greatest(values) => self.choice("GREATEST", Some(Ordering::Greater), values, at),
            K::Least(values) => self.choice("LEAST", Some(Ordering::Less), values, at),
            K::NullIf(left, right) => self.null_if(left, right, at),
            K::Grouping(keys) => self.grouping_call(keys, at),
            K::Call(call) => self.call(call, at),
            K::Row(fields) => self.row(fields, at),
            K::Star(names) => self.whole_row(names, at),
            K::Field { value, name } => self.field(value, name),
            K::AllFields(value) => {
                unsupported("row expansion via \"*\" in this place", value.offset)
            }
            leaf => self.leaf(leaf, at),
        }
    }

    pub(super) fn bind_all<'e>(
        &mut self,
        exprs: impl IntoIterator<Item = &'e ast::Expr, IntoIter: ExactSizeIterator>,
    ) -> Result<Vec<Typed>> {
        let exprs = exprs.into_iter();
        budget::allocate(exprs.len() * (size_of::<Typed>() - size_of::<Expr>()))?;
        let mut values = Vec::with_capacity(exprs.len());
        for expr in exprs {
            values.push(self.bind(expr)?);
        }
        Ok(values)
    }

    /// Binds an argument of `construct` that must be boolean.
    pub(super) fn test(&mut self, expr: &ast::Expr, construct: &str) -> Result<Expr> {
        let value = self.bind(expr)?;
        self.coerce(value, Type::BOOL, construct)
    }

    fn leaf(&mut self, kind: &ExprKind, offset: usize) -> Result<Typed> {
        let (value, ty) = match kind {
            ExprKind::Null => (Value::Null, Type::UNKNOWN),
            ExprKind::Bool(value) => (Value::Bool(*value), Type::BOOL),
            ExprKind::Integer(n) if i32::try_from(*n).is_ok() => (Value::Int(*n), Type::INT4),
            ExprKind::Integer(n) => (Value::Int(*n), Type::INT8),
            ExprKind::Numeric(text) => (
                Value::Numeric(Numeric::parse(text).map_err(|e| e.at(offset))?),
                Type::NUMERIC,
            ),
            ExprKind::String(text) => (Value::text(text), Type::UNKNOWN),
            ExprKind::Parameter(number) if self.variables.is_some() => {
                return self.numbered_variable(*number, offset);
            }
            ExprKind::Parameter(number) => {
                self.has_parameters = true;
                self.parameter_uses.push(number - 1);
                self.parameters
                    .resize(self.parameters.len().max(*number), None);
                let ty = self.parameters[number - 1].unwrap_or(Type::UNKNOWN);
                return Ok(Typed::new(Expr::Parameter(number - 1), ty, offset));
            }
            ExprKind::Default => {
                return fail(
                    code::SYNTAX_ERROR,
                    "DEFAULT is not allowed in this context",
                    offset,
                );
            }
            _ => return Err(Error::internal("the expression is no leaf")),
        };
        Ok(Typed::new(Expr::Constant(value), ty, offset))
    }

    fn junction(&mut self, op: Op, name: &str, operands: &[ast::Expr]) -> Result<Typed> {
        let (mut tests, mut offset) = (Vec::with_capacity(operands.len()), usize::MAX);
        for operand in operands {
            let value = self.bind(operand)?;
            offset = offset.min(value.offset);
            tests.push(self.coerce(value, Type::BOOL, name)?);
        }
        Ok(boolean(self.apply(op, tests), false, offset))
    }

    fn not(&mut self, value: &ast::Expr, offset: usize) -> Result<Typed> {
        Ok(boolean(self.test(value, "NOT")?, true, offset))
    }

    fn is(&mut self, value: &ast::Expr, test: IsTest, is_negated: bool) -> Result<Typed> {
        if let (ExprKind::Row(fields), IsTest::Null) = (&value.kind, test) {
            let tests = self
                .bind_fields(fields)?
                .into_iter()
                .map(|field| boolean(self.apply(Op::IsNull, vec![field.expr]), is_negated, 0).expr);
            return Ok(boolean(
                Expr::Apply(Op::And, tests.collect()),
                false,
                value.offset,
            ));
        }
        let value = self.bind(value)?;
        if value.ty.is_record()
            && test == IsTest::Null
            && (value.ty.is_composite()
                || value.modifier != NO_MODIFIER
                || self.uses_current_rule())
        {
            let test = Expr::Apply(Op::FieldsAreNull(!is_negated), vec![value.expr]);
            return Ok(boolean(test, false, value.offset));
        }
        let (offset, not) = (value.offset, if is_negated { "NOT " } else { "" });
        let operand = |binder: &mut Self, value, name: &str| {
            binder.coerce(value, Type::BOOL, &format!("IS {not}{name}"))
        };
        let (op, operands) = match test {
            IsTest::Null => (Op::IsNull, vec![value.expr]),
            IsTest::Unknown => (Op::IsNull, vec![operand(self, value, "UNKNOWN")?]),
            IsTest::True => (
                Op::Coalesce,
                vec![operand(self, value, "TRUE")?, Expr::bool(false)],
            ),
            IsTest::False => (
                Op::Coalesce,
                vec![operand(self, value, "FALSE")?.negated(), Expr::bool(false)],
            ),
        };
        Ok(boolean(self.apply(op, operands), is_negated, offset))
    }

    fn cast(&mut self, value: &ast::Expr, to: &ast::TypeName, offset: usize) -> Result<Typed> {
        let to = self.catalog.named_type(to)?;
        let value = match (&value.kind, to.0.element()) {
            // No array casts to a vector, but its constructor can build one.
            (ExprKind::Array(elements), Some(ty)) if to.0.is_vector() => self
                .array(elements, Some(ty), value.offset)
                .map(|array| Typed { ty: to.0, ..array }),
            (ExprKind::Array(elements), Some(ty)) => self.array(elements, Some(ty), value.offset),
            _ => self.bind(value),
        }?;
        self.explicit(value, to, offset)
    }

    fn with_collation(&mut self, value: &ast::Expr, name: &str, offset: usize) -> Result<Typed> {
        Self::collate(self.bind(value)?, name, offset)
    }

    fn case(
        &mut self,
        operand: Option<&ast::Expr>,
        branches: &[(ast::Expr, ast::Expr)],
        otherwise: Option<&ast::Expr>,
        offset: usize,
    ) -> Result<Typed> {
        let mut subject = None;
        if let Some(operand) = operand {
            let value = self.bind(operand)?;
            subject = Some(self.resolved(value)?);
        }
        let held = subject.as_mut().and_then(hold);
        // The default comes first, because it weighs most in the choice of the type.
        let null = Typed::new(Expr::Constant(Value::Null), Type::UNKNOWN, offset);
        let (mut tests, mut results) = (Vec::new(), vec![null]);
        for (condition, result) in branches {
            let mut test = self.bind(condition)?;
            if let Some(subject) = &subject {
                count_copy(&subject.expr)?;
                // PostgreSQL points at `WHEN`, whose position the syntax tree lacks.
                test = self.operate("=", subject.clone(), test, condition.offset)?;
            }
            tests.push(self.coerce(test, Type::BOOL, "CASE/WHEN")?);
            results.push(self.bind(result)?);
        }
        if let Some(otherwise) = otherwise {
            results[0] = self.bind(otherwise)?;
        }
        let (mut results, ty, modifier, collation) = self.unify("CASE", results)?;
        let default = results.remove(0);
        let pairs = tests.into_iter().zip(results).flat_map(<[Expr; 2]>::from);
        let expr = with_held(held, self.apply(Op::Case, pairs.chain([default]).collect()));
        self.refuse_sets(&expr, "CASE")?;
        Ok(Typed {
            expr,
            ty,
            modifier,
            collation,
            offset,
            node: None,
        })
    }

    /// `COALESCE`, or the value that compares to all others as `wanted`.
    fn choice(
        &mut self,
        name: &str,
        wanted: Option<Ordering>,
        values: &[ast::Expr],
        offset: usize,
    ) -> Result<Typed> {
        let values = self.bind_all(values)?;
        let (operands, ty, modifier, collation) = self.unify(name, values)?;
        let expr = match wanted {
            Some(_) if !ty.is_ordered() => {
                let message = format!("could not identify a comparison function for type {ty}");
                return Err(Error::new(code::UNDEFINED_FUNCTION, message));
            }
            Some(wanted) => self.apply(Op::Extreme(wanted, ty), operands),
            None => {
                let expr = self.apply(Op::Coalesce, operands);
                self.refuse_sets(&expr, name)?;
                expr
            }
        };
        Ok(Typed {
            expr,
            ty,
            modifier,
            collation,
            offset,
            node: None,
        })
    }

    /// Fails if a conditional expression has a set-returning function.
    fn refuse_sets(&mut self, expr: &Expr, construct: &str) -> Result<()> {
        let level = self.level();
        let Some(offset) = expr.find_column(&|slot| level.is_set(slot)) else {
            return Ok(());
        };
        let message = format!("set-returning functions are not allowed in {construct}");
        Err(Error::new(code::FEATURE_NOT_SUPPORTED, message)
            .hint(SET_HINT)
            .at(offset))
    }

    fn null_if(&mut self, left: &ast::Expr, right: &ast::Expr, offset: usize) -> Result<Typed> {
        let (mut left, mut right) = (self.bind(left)?, self.bind(right)?);
        let equal = self.comparison("=", &mut left, &mut right, offset)?;
        left.collation = self.common_collation([&left, &right])?;
        let held = hold(&mut left);
        let test = self.apply(equal, vec![left.expr.clone(), right.expr]);
        let case = self.apply(Op::Case, vec![test, Expr::Constant(Value::Null), left.expr]);
        Ok(Typed {
            expr: with_held(held, case),
            offset,
            ..left
        })
    }

    /// `ARRAY[...]`. A cast around it gives the type of the elements.
    fn array(&mut self, elements: &[ast::Expr], ty: Option<Type>, offset: usize) -> Result<Typed> {
        let values = self.bind_all(elements)?;
        if values.iter().any(|value| value.ty.is_vector()) {
            return unsupported("an array of vectors", offset);
        }
        let is_nested = values.iter().any(|value| value.ty.element().is_some());
        let ty = ty
            .map(|ty| {
                if is_nested {
                    array_of(ty, offset)
                } else {
                    Ok(ty)
                }
            })
            .transpose()?;
        let (operands, ty, modifier, collation) = match ty {
            Some(ty) => {
                let to = (ty, NO_MODIFIER);
                let collation = self.common_collation(&values)?;
                let cast = |value: Typed| {
                    let offset = value.offset;
                    Ok(self.explicit(value, to, offset)?.expr)
                };
                (
                    values.into_iter().map(cast).collect::<Result<_>>()?,
                    ty,
                    to.1,
                    collation,
                )
            }
            None if values.is_empty() => {
                let message = "cannot determine type of empty array";
                return Err(Error::new(code::INDETERMINATE_DATATYPE, message)
                    .hint("Explicitly cast to the desired type, for example ARRAY[]::integer[].")
                    .at(offset));
            }
            None => self.unify("ARRAY", values)?,
        };
        let (expr, ty, modifier) = match is_nested {
            // A domain's constraints hold for each row, but not for the whole.
            true => (
                self.apply(Op::Stack(false), operands),
                ty,
                self.catalog.without_domain(ty, modifier),
            ),
            false => (
                self.apply(Op::Array, operands),
                array_of(ty, offset)?,
                modifier,
            ),
        };
        Ok(Typed {
            modifier,
            ..Typed::new(expr, ty, offset).collated(collation)
        })
    }

    fn subscript(&mut self, value: &ast::Expr, index: &ast::Expr) -> Result<Typed> {
        let (mut array, mut subscripts) = (value, vec![index]);
        while let ExprKind::Subscript { value, index } = &array.kind {
            array = value;
            subscripts.insert(0, index);
        }
        if subscripts.len() > flotilla_sql_types::shape::DIMENSIONS_MAX
            && self.bind(array)?.ty != Type::JSONB
        {
            let message = format!(
                "number of array dimensions ({}) exceeds the maximum allowed (6)",
                subscripts.len()
            );
            return fail(code::PROGRAM_LIMIT_EXCEEDED, message, index.offset);
        }
        let (mut value, mut index) = (self.bind(value)?, self.bind(index)?);
        if value.ty == Type::JSONB {
            return self.json_subscript(value, index);
        }
        if subscripts.len() > 1 && value.ty != Type::NAME && value.ty.element().is_none() {
            // The subscripts select one element together, so the value so far is of no use.
            let mut operands = vec![self.bind(array)?.expr];
            for subscript in subscripts {
                let subscript = self.bind(subscript)?;
                operands.push(self.array_index(subscript)?);
            }
            return Ok(Typed {
                expr: self.apply(Op::Subscript, operands),
                ..value
            });
        }
        let (offset, one) = (
            index.offset,
            Typed::new(Expr::Constant(Value::Int(1)), Type::INT4, index.offset),
        );
        if value.ty.is_vector() || value.ty == Type::NAME {
            index = self.operate("+", index, one.clone(), offset)?;
        }
        if value.ty == Type::NAME {
            value = self.scalar("substr", vec![value, index, one], offset)?;
            return self.explicit(value, (Type::CHAR, NO_MODIFIER), offset);
        }
        let ty = element_type(&value)?;
        let index = self.array_index(index)?;
        Ok(Typed {
            expr: self.apply(Op::Subscript, vec![value.expr, index]),
            modifier: self.catalog.without_domain(value.ty, value.modifier),
            ty,
            ..value
        })
    }

    /// A subscript of `jsonb` is a step of a path: the container decides whether it is a key or a position.
    fn json_subscript(&mut self, value: Typed, index: Typed) -> Result<Typed> {
        let offset = index.offset;
        let is_key = matches!(&index.expr, Expr::Constant(Value::Text(key)) if key.trim().parse::<i64>().is_err());
        if is_key || !self.uses_current_rule() {
            return self.operate("->", value, index, offset);
        }
        let is_valid = [Type::INT4, Type::TEXT]
            .into_iter()
            .any(|to| cast::find(index.ty, to, Coercion::Implicit).is_some());
        if !is_valid && index.ty != Type::UNKNOWN {
            let message = format!("subscript type {} is not supported", index.ty);
            return Err(Error::new(code::DATATYPE_MISMATCH, message)
                .hint("jsonb subscript must be coercible to either integer or text.")
                .at(offset));
        }
        let step = self.explicit(index, (Type::TEXT, NO_MODIFIER), offset)?;
        let path = Typed::new(
            self.apply(Op::Array, vec![step.expr]),
            array_of(Type::TEXT, offset)?,
            offset,
        );
        self.operate("#>", value, path, offset)
    }

    fn slice(&mut self, value: &ast::Expr, dimensions: &[ast::SliceBounds]) -> Result<Typed> {
        let mut value = self.bind(value)?;
        element_type(&value)?;
        if value.ty.is_vector() {
            let array = array_of(element_type(&value)?, value.offset)?;
            value = self.explicit(value, (array, NO_MODIFIER), 0)?;
        }
        let mut operands = vec![value.expr];
        let bounds = dimensions
            .iter()
            .flat_map(|it| [(&it.low, i32::MIN), (&it.high, i32::MAX)]);
        for (bound, default) in bounds {
            operands.push(match bound {
                Some(bound) => self.bind(bound).and_then(|bound| self.array_index(bound))?,
                None => Expr::Constant(Value::Int(default.into())),
            });
        }
        Ok(Typed {
            expr: self.apply(Op::Slice, operands),
            modifier: self.catalog.without_domain(value.ty, value.modifier),
            ..value
        })
    }

    pub(super) fn array_index(&mut self, index: Typed) -> Result<Expr> {
        let offset = index.offset;
        self.coerce(index, Type::INT4, "a subscript")
            .or_else(|error| match error.code {
                code::DATATYPE_MISMATCH => {
                    fail(error.code, "array subscript must have type integer", offset)
                }
                _ => Err(error),
            })
    }

    /// Binds a query within an expression.
    pub(super) fn subquery(&mut self, query: &ast::Query) -> Result<(Rows, Dependencies)> {
        self.has_subqueries = true;
        self.capturing(|binder| binder.resolved_rows(query))
    }

    /// The expression that runs a subquery. `operands` are the left side of a comparison with it.
    pub(super) fn run_subquery(
        &mut self,
        (rows, dependencies): (Rows, Dependencies),
        kind: SubqueryKind,
        mut operands: Vec<Expr>,
    ) -> Expr {
        let (captures, values): (Vec<_>, Vec<_>) = dependencies.captures.into_iter().unzip();
        operands.extend(values);
        let id = self.statement.new_id();
        self.statement.subqueries.insert(id, rows.query);
        let query = Subquery {
            id,
            kind,
            node: Step::Seed.into(),
            captures,
            is_correlated: dependencies.reach.is_some(),
            is_volatile: dependencies.is_volatile,
            is_batched: false,
            is_condition: false,
            hashed: None,
        };
        Expr::Apply(Op::Subquery(Arc::new(query)), operands)
    }

    fn value_query(&mut self, query: &ast::Query, kind: SubqueryKind, at: usize) -> Result<Typed> {
        let mut bound = self.subquery(query)?;
        let is_stacked = matches!((&kind, &bound.0.columns[..]), (SubqueryKind::Array, [it]) if it.ty.element().is_some() && !it.ty.is_vector());
        let (ty, modifier) = match (&kind, &bound.0.columns[..]) {
            (SubqueryKind::Exists, _) => {
                if let Query::Select(select) = &mut bound.0.query {
                    select.outputs.clear();
                }
                (Type::BOOL, NO_MODIFIER)
            }
            (SubqueryKind::Array, [column]) if is_stacked => (
                column.ty,
                self.catalog.without_domain(column.ty, column.modifier),
            ),
            (SubqueryKind::Array, [column]) => (array_of(column.ty, at)?, column.modifier),
            (_, [column]) => (column.ty, column.modifier),
            _ => {
                return fail(
                    code::SYNTAX_ERROR,
                    "subquery must return only one column",
                    at,
                );
            }
        };
        let collation = self.common_collation(bound.0.outputs.first())?.implicit();
        let mut expr = self.run_subquery(bound, kind, Vec::new());
        if is_stacked {
            expr = self.apply(Op::Stack(true), vec![expr]);
        }
        Ok(Typed {
            modifier,
            ..Typed::new(expr, ty, at).collated(collation)
        })
    }
}

pub(super) fn element_type(array: &Typed) -> Result<Type> {
    array.ty.element().ok_or_else(|| {
        let ty = array.ty;
        let message =
            format!("cannot subscript type {ty} because it does not support subscripting");
        Error::new(code::DATATYPE_MISMATCH, message).at(array.offset)
    })
}
