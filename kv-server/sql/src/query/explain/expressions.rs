//! Prints the expressions of a plan as SQL.

use std::cmp::Ordering;

use flotilla_sql_types::{Category, NO_MODIFIER, Result, Type, Value, budget, to_text};

use super::Builder;
use crate::query::plan::{Comparison, Expr, Key, Op, Subquery, SubqueryKind, key_family};

/// A computed column is printed wherever it is used, and may itself consist of such columns. So its text is cut at this length.
const LABEL_BYTES_MAX: usize = 2048;

/// The name of a value that expressions refer to.
#[derive(Clone, Default)]
pub(super) struct Label {
    pub(super) relation: Option<String>,
    pub(super) text: String,
    pub(super) ty: Option<Type>,
}

impl Label {
    pub(super) fn computed(mut text: String, ty: Option<Type>) -> Self {
        if text.len() > LABEL_BYTES_MAX {
            text = format!("{}...", &text[..text.floor_char_boundary(LABEL_BYTES_MAX)]);
        }
        Self {
            relation: None,
            text,
            ty,
        }
    }
}

/// Joins conditions with `AND` or `OR`.
pub(super) fn joined(mut parts: Vec<String>, word: &str) -> String {
    match parts.len() {
        0 | 1 => parts.pop().unwrap_or_default(),
        _ => format!("({})", parts.join(&format!(" {word} "))),
    }
}

fn operator(op: &Op) -> &'static str {
    match op {
        Op::Compare(Comparison::NotEqual, _) => "<>",
        Op::Compare(Comparison::Less, _) => "<",
        Op::Compare(Comparison::LessOrEqual, _) => "<=",
        Op::Compare(Comparison::Greater, _) => ">",
        Op::Compare(Comparison::GreaterOrEqual, _) => ">=",
        Op::Call(callee) | Op::AsciiCall(callee) => callee.0.name,
        _ => "=",
    }
}

/// The type of an operand, if the operation fixes it.
fn operand_type(op: &Op, at: usize) -> Option<Type> {
    match op {
        Op::Call(callee) | Op::AsciiCall(callee) => callee.0.arguments.get(at).copied(),
        Op::Compare(_, ty) | Op::Extreme(_, ty) | Op::Fit(ty, ..) => Some(*ty),
        Op::Cast(cast) => Some(cast.from),
        Op::Distinct(test) => operand_type(test, at),
        Op::Quantified(test, _) if at == 0 => operand_type(test, at),
        Op::Quantified(test, _) => operand_type(test, at)?.array(),
        _ => None,
    }
}

impl Builder<'_> {
    fn label_of(&self, expr: &Expr) -> Option<&Label> {
        match expr {
            Expr::Column(slot, _) => self.slots.get(slot),
            Expr::Outer(id) => self.captured.get(id),
            Expr::Held => Some(&self.held),
            _ => None,
        }
    }

    /// The label of a slot that receives the value of an expression.
    pub(super) fn label(&mut self, expr: &Expr) -> Result<Label> {
        match self.label_of(expr) {
            Some(label) => Ok(label.clone()),
            None => Ok(Label::computed(self.expr(expr, None)?, None)),
        }
    }

    pub(super) fn shown(&self, label: &Label) -> String {
        match &label.relation {
            Some(relation)
                if self.options.is_verbose
                    || (self.qualifies && label.relation != self.scanned) =>
            {
                format!("{relation}.{}", label.text)
            }
            _ => label.text.clone(),
        }
    }

    /// A constant does not know its type, so the caller passes it if it can.
    pub(super) fn expr(&mut self, expr: &Expr, ty: Option<Type>) -> Result<String> {
        let text = match expr {
            Expr::Constant(value) => self.constant(value, ty),
            Expr::Parameter(at) => match self.cx.parameters.get(*at) {
                Some(value) => self.constant(value, ty),
                None => format!("${}", at + 1),
            },
            Expr::Apply(op, operands) => self.apply(op, operands, ty)?,
            _ => (self.label_of(expr)).map_or_else(|| "NULL".to_owned(), |label| self.shown(label)),
        };
        budget::spend(budget::STEP)?;
        budget::allocate(size_of::<String>() + 2 * text.len())?;
        Ok(text)
    }

    pub(super) fn list(&mut self, exprs: &[Expr], types: &[Type]) -> Result<String> {
        let mut texts = Vec::new();
        for (at, expr) in exprs.iter().enumerate() {
            texts.push(self.expr(expr, types.get(at).copied())?);
        }
        Ok(texts.join(", "))
    }

    pub(super) fn keys(&mut self, keys: &[Key]) -> Result<Vec<String>> {
        let mut texts = Vec::new();
        for key in keys {
            let order = match (key.order.is_descending, key.order.nulls_first) {
                (false, false) => "",
                (false, true) => " NULLS FIRST",
                (true, true) => " DESC",
                (true, false) => " DESC NULLS LAST",
            };
            texts.push(self.expr(&key.expr, Some(key.ty))? + order);
        }
        Ok(texts)
    }

    fn constant(&self, value: &Value, ty: Option<Type>) -> String {
        let text = to_text(ty.unwrap_or(Type::BYTEA), value, &self.cx.types);
        let is_number = ty.is_none_or(|ty| ty.category() == Category::Numeric && !ty.is_named());
        match value {
            Value::Null => return "NULL".to_owned(),
            Value::Bool(value) => return value.to_string(),
            Value::Int(0..) if is_number => return text,
            Value::Numeric(_) if text.contains('.') && !text.starts_with('-') => return text,
            _ => {}
        }
        let cast = ty.map(|ty| format!("::{}", self.cx.catalog().format_type(ty, NO_MODIFIER)));
        format!("'{}'{}", text.replace('\'', "''"), cast.unwrap_or_default())
    }

    fn apply(&mut self, op: &Op, operands: &[Expr], ty: Option<Type>) -> Result<String> {
        match (op, operands) {
            (Op::Subquery(query) | Op::SubqueryValues(query), _) => {
                return self.subquery(query, operands);
            }
            (Op::Not, [Expr::Apply(Op::IsNull, value)]) => {
                return Ok(format!("({} IS NOT NULL)", self.list(value, &[])?));
            }
            (Op::Let, [steps @ .., last]) => {
                let outer = self.held.clone();
                for step in steps {
                    self.held = self.label(step)?;
                }
                let text = self.expr(last, ty);
                self.held = outer;
                return text;
            }
            _ => {}
        }
        // A comparison knows only the family of its type.
        let column = operands
            .iter()
            .find_map(|operand| self.label_of(operand)?.ty);
        let column = column.filter(|ty| ty.category() == Category::Numeric);
        let exact = |ty: Type| match column {
            Some(column) if key_family(column) == ty => Some(column),
            Some(column) if ty.element() == Some(key_family(column)) => column.array(),
            _ => Some(ty),
        };
        let mut texts = Vec::new();
        for (at, operand) in operands.iter().enumerate() {
            let ty = match op {
                Op::Coalesce | Op::Case => ty,
                Op::Array => ty.and_then(Type::element),
                Op::Stack(false) => ty,
                Op::Compare(..) | Op::Quantified(..) => operand_type(op, at).and_then(exact),
                _ => operand_type(op, at),
            };
            texts.push(self.expr(operand, ty)?);
        }
        Ok(self.combine(op, texts))
    }

    fn combine(&self, op: &Op, texts: Vec<String>) -> String {
        let (name, all) = (operator(op), texts.join(", "));
        let operand = |at: usize| texts.get(at).map_or("", String::as_str);
        let (a, b) = (operand(0), operand(1));
        let cast = |ty, modifier| format!("({a})::{}", self.cx.catalog().format_type(ty, modifier));
        match op {
            Op::Call(_) | Op::AsciiCall(_) | Op::Compare(..) => match texts.len() {
                _ if name.contains(char::is_alphabetic) => format!("{name}({all})"),
                1 => format!("({name} {a})"),
                _ => format!("({a} {name} {b})"),
            },
            Op::Routine(call) => format!("{}({all})", call.named.name),
            Op::Session(function, _) => format!("{}({all})", function.name()),
            Op::Catalog(function) => format!(
                "{}({all})",
                function.names.split(' ').next().unwrap_or_default()
            ),
            Op::Cast(to) => cast(to.to, NO_MODIFIER),
            Op::Fit(ty, modifier, _) => cast(*ty, *modifier),
            Op::Fail(error) => format!("error('{}')", error.code),
            Op::And => joined(texts, "AND"),
            Op::Or => joined(texts, "OR"),
            Op::Not => format!("(NOT {a})"),
            Op::IsNull | Op::FieldsAreNull(true) => format!("({a} IS NULL)"),
            Op::FieldsAreNull(false) => format!("({a} IS NOT NULL)"),
            Op::Distinct(_) => format!("({a} IS DISTINCT FROM {b})"),
            Op::Case => {
                let arms = texts.chunks(2).map(|arm| match arm {
                    [test, result] => format!("WHEN {test} THEN {result}"),
                    _ => format!("ELSE {}", arm[0]),
                });
                format!("CASE {} END", arms.collect::<Vec<_>>().join(" "))
            }
            Op::Coalesce => format!("COALESCE({all})"),
            Op::Extreme(Ordering::Greater, _) => format!("GREATEST({all})"),
            Op::Extreme(..) => format!("LEAST({all})"),
            Op::Array | Op::Stack(false) => format!("ARRAY[{all}]"),
            Op::Stack(true) => all,
            Op::Subscript => (2..texts.len()).fold(format!("{a}[{b}]"), |text, at| {
                format!("{text}[{}]", operand(at))
            }),
            Op::Slice => (1..texts.len()).step_by(2).fold(a.to_string(), |text, at| {
                format!("{text}[{}:{}]", operand(at), operand(at + 1))
            }),
            Op::Record(_) => format!("ROW({all})"),
            Op::Address(_) => cast(Type::TID, NO_MODIFIER),
            Op::Field(at) => format!("({a}).f{}", at + 1),
            Op::Quantified(test, false) => format!("({a} {} ANY ({b}))", operator(test)),
            Op::Quantified(test, true) => format!("({a} {} ALL ({b}))", operator(test)),
            Op::UserType(_) | Op::Let | Op::Subquery(_) | Op::SubqueryValues(_) => all,
        }
    }

    /// Describes a subquery at its first use, and returns the text that refers to it.
    fn subquery(&mut self, query: &Subquery, operands: &[Expr]) -> Result<String> {
        let is_quantified = matches!(query.kind, SubqueryKind::Quantified { .. });
        let is_initial = !query.is_correlated && !is_quantified;
        let next = self.numbers.len() + 1;
        let number = *self.numbers.entry(query.id).or_insert(next);
        if number == next {
            let (tested, captured) =
                operands.split_at(operands.len().saturating_sub(query.captures.len()));
            self.find_subplans(tested)?;
            let scanned = self.scanned.take();
            for (id, operand) in query.captures.iter().zip(captured) {
                let label = self.label(operand)?;
                self.captured.insert(*id, label);
            }
            let mut item = self.query(&query.node)?;
            self.scanned = scanned;
            (item.relationship, item.subplan_name) = match is_initial {
                true => (
                    "InitPlan",
                    Some(format!("InitPlan {number} (returns ${})", number - 1)),
                ),
                false => ("SubPlan", Some(format!("SubPlan {number}"))),
            };
            self.subplans.push(item);
        }
        Ok(match (is_initial, query.is_correlated) {
            (true, _) => format!("${}", number - 1),
            (_, true) => format!("(SubPlan {number})"),
            (_, false) => format!("(hashed SubPlan {number})"),
        })
    }

    /// Describes the subqueries of expressions that are not shown themselves.
    pub(super) fn find_subplans(&mut self, exprs: &[Expr]) -> Result<()> {
        (exprs.iter().filter(|expr| expr.may_wait()))
            .try_for_each(|expr| self.expr(expr, None).map(drop))
    }
}
