//! Operators, and the comparisons that are built of them: rows, `BETWEEN`, `IN`, `ANY` and `ALL`.

use std::cmp::Ordering;
use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, ExprKind};
use flotilla_sql_types::functions;
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, Value, code};

use super::coerce::{array_of, common_type};
use super::expression::{boolean, can_copy, hold, with_held};
use super::size::{count_copy, count_node};
use super::{Binder, Typed, fail, unsupported};
use crate::query::plan::{Comparison, Expr, Op, SubqueryKind, key_family};
use crate::schema::extensions;

impl Binder<'_> {
    pub(super) fn prefix(&mut self, name: &str, value: &ast::Expr, offset: usize) -> Result<Typed> {
        let value = self.bind(value)?;
        let function =
            functions::operator(name, None, value.ty, false).map_err(|e| e.at(offset))?;
        self.call_function(function, vec![value], offset)
    }

    pub(super) fn binary(
        &mut self,
        name: &str,
        left: &ast::Expr,
        right: &ast::Expr,
        offset: usize,
    ) -> Result<Typed> {
        if let (ExprKind::Row(ours), ExprKind::Row(theirs)) = (&left.kind, &right.kind) {
            let (ours, theirs) = (self.bind_fields(ours)?, self.bind_fields(theirs)?);
            return Ok(boolean(
                self.compare_rows(name, ours, theirs, offset)?,
                false,
                left.offset,
            ));
        }
        if let (ExprKind::Row(ours), ExprKind::Subquery(query)) = (&left.kind, &right.kind)
            && (ours.len() > 1 || !self.has_legacy_rules)
        {
            let (ours, bound) = (self.bind_fields(ours)?, self.subquery(query)?);
            check_widths(&ours, &bound.0.outputs, offset)?;
            let field = |(output, number): (&Typed, i64)| {
                let operands = vec![Expr::Held, Expr::Constant(Value::Int(number))];
                let expr = if ours.len() == 1 {
                    Expr::Held
                } else {
                    Expr::Apply(Op::Subscript, operands)
                };
                Typed::new(expr, output.ty, offset)
            };
            let theirs = bound.0.outputs.iter().zip(1..).map(field).collect();
            let row = self.run_subquery(bound, SubqueryKind::Scalar, Vec::new());
            let test = self.compare_rows(name, ours, theirs, offset)?;
            return Ok(boolean(with_held(Some(row), test), false, left.offset));
        }
        let (left, right) = (self.bind(left)?, self.bind(right)?);
        self.operate(name, left, right, offset)
    }

    /// Binds a long chain of operators as a list of steps, so that the expression stays low.
    pub(super) fn chain(&mut self, first: &ast::Expr, links: &[ast::Link]) -> Result<Typed> {
        let (mut value, mut steps) = (self.bind(first)?, Vec::new());
        for link in links {
            let right = self.bind(&link.right)?;
            if !matches!(value.expr, Expr::Constant(_)) && !value.expr.is_failure() {
                steps.push(std::mem::replace(&mut value.expr, Expr::Held));
            }
            value = self.operate(&link.name, value, right, link.offset)?;
        }
        if !steps.is_empty() && !value.expr.is_failure() {
            steps.push(value.expr);
            value.expr = Expr::Apply(Op::Let, steps);
        }
        Ok(value)
    }

    /// Applies a binary operator.
    pub(super) fn operate(
        &mut self,
        name: &str,
        mut left: Typed,
        mut right: Typed,
        offset: usize,
    ) -> Result<Typed> {
        let collation = self.common_collation([&left, &right])?;
        let (op, ty) = self.resolve_operator(name, &mut left, &mut right, offset)?;
        let expr = self.apply(op, vec![left.expr, right.expr]);
        count_node(&expr, false)?;
        Ok(Typed::new(expr, ty, left.offset.min(offset)).collated(collation))
    }

    /// An operator of an extension needs that to be installed, and may be qualified with its schema.
    fn find_operator(&self, name: &str, left: Type, right: Type) -> Result<functions::Function> {
        let (schema, bare) = name
            .rsplit_once('.')
            .map_or((None, name), |it| (Some(it.0), it.1));
        let has_trigrams = self.catalog.object(extensions::TRIGRAMS).is_some();
        let function = functions::operator(bare, Some(left), right, has_trigrams)?;
        match (extensions::of_overload(bare, function.arguments[0]), schema) {
            (_, None) => Ok(function),
            (Some(oid), _) if self.catalog.has_extension(oid, schema) => Ok(function),
            _ => Err(Error::new(
                code::UNDEFINED_FUNCTION,
                format!("operator does not exist: {left} {name} {right}"),
            )),
        }
    }

    /// Chooses a binary operator, and converts the operands for it.
    fn resolve_operator(
        &mut self,
        name: &str,
        left: &mut Typed,
        right: &mut Typed,
        offset: usize,
    ) -> Result<(Op, Type)> {
        self.refresh(left);
        self.refresh(right);
        self.adopt_composite(left, right.ty);
        self.adopt_composite(right, left.ty);
        // The commonest case needs no search.
        if let Some(comparison) = Comparison::by_name(name)
            && left.ty.is_integer()
            && right.ty.is_integer()
        {
            return Ok((Op::Compare(comparison, Type::INT8), Type::BOOL));
        }
        let function = self.find_operator(name, left.ty, right.ty);
        let function = function.map_err(|error| error.at(offset))?;
        if let Some(ours) = self.row_type(left.ty, left.modifier)
            && let Some(theirs) = self.row_type(right.ty, right.modifier)
            && ours
                .shape
                .iter()
                .map(|it| it.1)
                .ne(theirs.shape.iter().map(|it| it.1))
            && !self.has_legacy_rules
        {
            return unsupported("comparing records whose fields differ in type", offset);
        }
        let collation = self.common_collation([&*left, &*right])?;
        for (value, &ty) in [left, &mut *right].into_iter().zip(&function.arguments) {
            if value.ty != ty {
                let expr = std::mem::replace(&mut value.expr, Expr::Held);
                value.expr = self.implicit(Typed { expr, ..*value }, ty)?;
                (value.ty, value.modifier) = (ty, NO_MODIFIER);
            }
        }
        let ty = function.result;
        let [ours, theirs] = [0, 1].map(|at| key_family(function.arguments[at]));
        let op = match Comparison::by_name(function.name) {
            // Indexes and hash tables can answer this operation.
            Some(comparison) if ours == theirs => Op::Compare(comparison, ours),
            _ => {
                let mut function = function;
                self.apply_rules(&mut function, None, Some(&right.expr))?;
                self.collated_call(function, std::slice::from_ref(&right.expr), collation)?
            }
        };
        Ok((op, ty))
    }

    /// Like [`Self::resolve_operator`], for an operator that must return a boolean.
    pub(super) fn comparison(
        &mut self,
        name: &str,
        left: &mut Typed,
        right: &mut Typed,
        offset: usize,
    ) -> Result<Op> {
        match self.resolve_operator(name, left, right, offset)? {
            (op, Type::BOOL) => Ok(op),
            (_, ty) => {
                let message =
                    format!("row comparison operator must yield type boolean, not type {ty}");
                fail(code::DATATYPE_MISMATCH, message, offset)
            }
        }
    }

    fn compare(&mut self, name: &str, a: &Typed, b: &Typed, offset: usize) -> Result<Expr> {
        Ok(self.operate(name, a.clone(), b.clone(), offset)?.expr)
    }

    fn compare_rows(
        &mut self,
        name: &str,
        left: Vec<Typed>,
        right: Vec<Typed>,
        offset: usize,
    ) -> Result<Expr> {
        check_lengths(&left, &right, offset)?;
        let (strict, inclusive) = match name {
            "<" | "<=" => ("<", "<="),
            ">" | ">=" => (">", ">="),
            "=" | "<>" => {
                let pairs = left.into_iter().zip(right);
                let tests = pairs.map(|(a, b)| Ok(self.operate(name, a, b, offset)?.expr));
                let tests = tests.collect::<Result<_>>()?;
                return Ok(self.apply(if name == "=" { Op::And } else { Op::Or }, tests));
            }
            _ => return unsupported(&format!("operator {name} between rows"), offset),
        };
        check_copies(&left, offset)?;
        check_copies(&right, offset)?;
        // The first pair that is not equal decides.
        let (last, mut case) = (left.len() - 1, Vec::new());
        for (a, b) in left.iter().zip(&right).take(last) {
            let decision = self.compare(strict, a, b, offset)?;
            let differs = vec![self.compare("<>", a, b, offset)?, Expr::bool(true)];
            case.extend([self.apply(Op::Coalesce, differs), decision]);
        }
        case.push(self.compare(name, &left[last], &right[last], offset)?);
        // The bound follows from the rest, and lets a scan start at the first value.
        let bound = self.compare(inclusive, &left[0], &right[0], offset)?;
        let mut fields = left.into_iter().chain(right).map(|field| field.expr);
        // PostgreSQL folds the fields, but not their comparison.
        let test = Expr::Apply(Op::And, vec![bound, self.apply(Op::Case, case)]);
        Ok(fields.find(Expr::is_failure).unwrap_or(test))
    }

    pub(super) fn distinct(
        &mut self,
        left: &ast::Expr,
        right: &ast::Expr,
        is_negated: bool,
        offset: usize,
    ) -> Result<Typed> {
        let (ours, theirs) = match (&left.kind, &right.kind) {
            (ExprKind::Row(ours), ExprKind::Row(theirs)) => {
                (self.bind_fields(ours)?, self.bind_fields(theirs)?)
            }
            (_, ExprKind::Null) | (ExprKind::Null, _) => {
                let value = self.bind(if let ExprKind::Null = right.kind {
                    left
                } else {
                    right
                })?;
                let is_null = self.apply(Op::IsNull, vec![value.expr]);
                return Ok(boolean(is_null, !is_negated, value.offset.min(left.offset)));
            }
            _ => (vec![self.bind(left)?], vec![self.bind(right)?]),
        };
        check_lengths(&ours, &theirs, offset)?;
        let (start, mut tests) = (ours[0].offset, Vec::new());
        for (mut a, mut b) in ours.into_iter().zip(theirs) {
            let equal = self.comparison("=", &mut a, &mut b, offset)?;
            tests.push(self.apply(Op::Distinct(Box::new(equal)), vec![a.expr, b.expr]));
        }
        Ok(boolean(self.any_of(tests), is_negated, start))
    }

    fn any_of(&self, mut tests: Vec<Expr>) -> Expr {
        if tests.len() == 1 {
            tests.remove(0)
        } else {
            self.apply(Op::Or, tests)
        }
    }

    pub(super) fn between(
        &mut self,
        [value, low, high]: [&ast::Expr; 3],
        is_negated: bool,
        is_symmetric: bool,
        offset: usize,
    ) -> Result<Typed> {
        if let [ExprKind::Row(row), ExprKind::Row(low), ExprKind::Row(high)] =
            [&value.kind, &low.kind, &high.kind]
            && self.uses_current_rule()
        {
            let test = self.between_rows([row, low, high], is_symmetric, offset)?;
            return Ok(boolean(test, is_negated, value.offset));
        }
        let mut value = self.bind(value)?;
        let bounds = [self.bind(low)?, self.bind(high)?];
        let held = hold(&mut value);
        if is_symmetric {
            check_copies(&bounds, offset)?;
        }
        let mut ranges = Vec::new();
        for first in 0..=usize::from(is_symmetric) {
            let above = self.compare(">=", &value, &bounds[first], offset)?;
            let below = self.compare("<=", &value, &bounds[1 - first], offset)?;
            ranges.push(self.apply(Op::And, vec![above, below]));
        }
        Ok(boolean(
            with_held(held, self.any_of(ranges)),
            is_negated,
            value.offset,
        ))
    }

    fn between_rows(
        &mut self,
        [row, low, high]: [&[ast::Expr]; 3],
        is_symmetric: bool,
        offset: usize,
    ) -> Result<Expr> {
        let (row, mut ranges) = (self.bind_fields(row)?, Vec::new());
        let mut bounds = [self.bind_fields(low)?, self.bind_fields(high)?];
        for _ in 0..=usize::from(is_symmetric) {
            let above = self.compare_rows(">=", row.clone(), bounds[0].clone(), offset)?;
            let below = self.compare_rows("<=", row.clone(), bounds[1].clone(), offset)?;
            ranges.push(self.apply(Op::And, vec![above, below]));
            bounds.reverse();
        }
        Ok(self.any_of(ranges))
    }

    pub(super) fn in_list(
        &mut self,
        value: &ast::Expr,
        list: &[ast::Expr],
        is_negated: bool,
        offset: usize,
    ) -> Result<Typed> {
        if let ExprKind::Row(fields) = &value.kind {
            let test = self.in_rows(fields, list, offset)?;
            return Ok(boolean(test, is_negated, value.offset));
        }
        let (value, list) = (self.bind(value)?, self.bind_all(list)?);
        self.in_values(value, list, is_negated, offset)
    }

    fn in_rows(&mut self, fields: &[ast::Expr], list: &[ast::Expr], offset: usize) -> Result<Expr> {
        let fields = self.bind_fields(fields)?;
        check_copies(&fields, offset)?;
        let mut tests = Vec::with_capacity(list.len());
        for row in list {
            let ExprKind::Row(values) = &row.kind else {
                return unsupported("a composite value", row.offset);
            };
            let values = self.bind_fields(values)?;
            fields
                .iter()
                .try_for_each(|field| count_copy(&field.expr))?;
            tests.push(self.compare_rows("=", fields.clone(), values, offset)?);
        }
        Ok(self.any_of(tests))
    }

    /// Compares with an array of the values that read no column, if they have a common type, and
    /// with each other value alone.
    fn in_values(
        &mut self,
        mut value: Typed,
        mut list: Vec<Typed>,
        is_negated: bool,
        offset: usize,
    ) -> Result<Typed> {
        let name = if is_negated { "<>" } else { "=" };
        let held = if list.len() > 1 {
            hold(&mut value)
        } else {
            None
        };
        let is_fixed = |item: &Typed| !item.expr.reads(&|_| true);
        let fixed: Vec<_> = [&value]
            .into_iter()
            .chain(list.iter().filter(|i| is_fixed(i)))
            .collect();
        let common = (fixed.len() > 2)
            .then(|| common_type("IN", &fixed).ok())
            .flatten();
        let mut tests = Vec::new();
        if let Some((ty, array_type)) = common.and_then(|(ty, _)| Some((ty, ty.array()?))) {
            let elements = list.extract_if(.., |item| is_fixed(item));
            let elements = elements
                .map(|item| self.implicit(item, ty))
                .collect::<Result<_>>()?;
            let array = Typed::new(self.apply(Op::Array, elements), array_type, offset);
            tests.push(self.quantified(value.clone(), name, is_negated, array, offset)?);
        }
        for item in list {
            count_copy(&value.expr)?;
            tests.push(self.operate(name, value.clone(), item, offset)?.expr);
        }
        let test = match is_negated && tests.len() > 1 {
            true => self.apply(Op::And, tests),
            false => self.any_of(tests),
        };
        Ok(boolean(with_held(held, test), false, value.offset))
    }

    pub(super) fn any_array(
        &mut self,
        left: &ast::Expr,
        name: &str,
        is_all: bool,
        array: &ast::Expr,
        offset: usize,
    ) -> Result<Typed> {
        let (left, array) = (self.bind(left)?, self.bind(array)?);
        let start = left.offset;
        Ok(boolean(
            self.quantified(left, name, is_all, array, offset)?,
            false,
            start,
        ))
    }

    fn quantified(
        &mut self,
        mut left: Typed,
        name: &str,
        is_all: bool,
        array: Typed,
        offset: usize,
    ) -> Result<Expr> {
        let Some(ty) = array
            .ty
            .element()
            .or((array.ty == Type::UNKNOWN).then_some(array.ty))
        else {
            let message = "op ANY/ALL (array) requires array on right side";
            return fail(code::WRONG_OBJECT_TYPE, message, offset);
        };
        let mut element = Typed::new(Expr::Held, ty, offset).collated(array.collation);
        let (test, Type::BOOL) = self.resolve_operator(name, &mut left, &mut element, offset)?
        else {
            let message = "op ANY/ALL (array) requires operator to yield boolean";
            return fail(code::WRONG_OBJECT_TYPE, message, offset);
        };
        let array = self.implicit(array, array_of(element.ty, offset)?)?;
        Ok(self.apply(
            Op::Quantified(Arc::new(test), is_all),
            vec![left.expr, array],
        ))
    }

    pub(super) fn any_query(
        &mut self,
        left: &ast::Expr,
        name: &str,
        is_all: bool,
        query: &ast::Query,
        offset: usize,
    ) -> Result<Typed> {
        let (mut rows, dependencies) = self.subquery(query)?;
        let mut values = match &left.kind {
            ExprKind::Row(fields) => self.bind_fields(fields)?,
            _ => vec![self.bind(left)?],
        };
        check_widths(&values, &rows.outputs, offset)?;
        check_lengths(&values, &rows.outputs, offset)?;
        // Rows differ where they are not equal, so `<> ALL` is the negation of `= ANY`.
        let is_negated = name == "<>" && (is_all || values.len() > 1);
        let (name, is_all) = if is_negated {
            ("=", !is_all)
        } else {
            (name, is_all)
        };
        if values.len() > 1 && name != "=" {
            return unsupported(
                &format!("operator {name} between a row and a subquery"),
                offset,
            );
        }
        let mut tests = Vec::new();
        for (value, output) in values.iter_mut().zip(&mut rows.outputs) {
            tests.push(self.comparison(name, value, output, offset)?);
        }
        let start = values[0].offset.min(left.offset);
        let operands = values.into_iter().map(|value| value.expr).collect();
        let kind = SubqueryKind::Quantified { tests, is_all };
        let test = self.run_subquery((rows.converted(), dependencies), kind, operands);
        Ok(boolean(test, is_negated, start))
    }
}

fn check_widths(row: &[Typed], outputs: &[Typed], offset: usize) -> Result<()> {
    match row.len().cmp(&outputs.len()) {
        Ordering::Less => fail(code::SYNTAX_ERROR, "subquery has too many columns", offset),
        Ordering::Equal => Ok(()),
        Ordering::Greater => fail(code::SYNTAX_ERROR, "subquery has too few columns", offset),
    }
}

fn check_lengths(left: &[Typed], right: &[Typed], offset: usize) -> Result<()> {
    if left.len() != right.len() {
        return fail(
            code::SYNTAX_ERROR,
            "unequal number of entries in row expressions",
            offset,
        );
    }
    if left.is_empty() {
        return fail(
            code::FEATURE_NOT_SUPPORTED,
            "cannot compare rows of zero length",
            offset,
        );
    }
    Ok(())
}

fn check_copies(values: &[Typed], offset: usize) -> Result<()> {
    match values.iter().all(|value| can_copy(&value.expr)) {
        true => Ok(()),
        false => unsupported("a volatile or very long operand of this comparison", offset),
    }
}
