//! Conversions between types, and the types of literals and parameters that have none.

use flotilla_sql_types::cast::{self, Cast, Coercion};
use flotilla_sql_types::{
    Category, Error, Interval, Modifier, NO_MODIFIER, Result, Type, Value, budget, code, from_text,
};

use super::{Binder, Collation, Typed, fail};
use crate::query::plan::{Expr, Op};
use crate::schema::Column;

/// The words in a date or a time whose meaning depends on the start of the transaction.
const RELATIVE_TIMES: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

pub(super) fn array_of(element: Type, offset: usize) -> Result<Type> {
    element.array().ok_or_else(|| match element.element() {
        Some(_) => Error::unsupported("an array whose elements are arrays").at(offset),
        None => Error::unsupported(format_args!("an array of {element}")).at(offset),
    })
}

/// The type that all values convert to, and their modifier if they agree on it.
pub(super) fn common_type(construct: &str, values: &[&Typed]) -> Result<(Type, Modifier)> {
    let types: Vec<Type> = values.iter().map(|value| value.ty).collect();
    let ty = cast::common_type(construct, &types).map_err(|error| {
        // The error is at the first value that does not fit the first known type.
        let first = types
            .iter()
            .copied()
            .find(|ty| *ty != Type::UNKNOWN)
            .unwrap_or(Type::TEXT);
        match values
            .iter()
            .find(|v| cast::common_type(construct, &[first, v.ty]).is_err())
        {
            Some(value) => error.at(value.offset),
            None => error,
        }
    })?;
    let modifier = values.first().map_or(NO_MODIFIER, |value| value.modifier);
    let is_shared = values
        .iter()
        .all(|value| (value.ty, value.modifier) == (ty, modifier));
    Ok((ty, if is_shared { modifier } else { NO_MODIFIER }))
}

impl Binder<'_> {
    /// Gives a parameter the type that a later use has chosen for it.
    pub(super) fn refresh(&self, value: &mut Typed) {
        if let (Expr::Parameter(at), Type::UNKNOWN) = (&value.expr, value.ty) {
            value.ty = self.parameters[*at].unwrap_or(Type::UNKNOWN);
        }
    }

    /// Converts a value; `None` if there is no such cast.
    fn convert(&mut self, mut value: Typed, to: Type, coercion: Coercion) -> Result<Option<Expr>> {
        self.refresh(&mut value);
        budget::spend(budget::STEP)?;
        self.note_cast(&value, to, coercion);
        if to.is_composite()
            && value.ty == Type::RECORD
            && matches!(value.expr, Expr::Apply(Op::Record(_), _))
        {
            return self.row_as(value, to, coercion).map(Some);
        }
        Ok(match (value.ty, value.expr) {
            (from, expr) if from == to => Some(expr),
            (Type::UNKNOWN, Expr::Parameter(at)) => {
                self.parameters[at] = Some(to);
                Some(Expr::Parameter(at))
            }
            (Type::UNKNOWN, Expr::Constant(Value::Text(text))) => Some(
                self.literal(&text, to)
                    .map_err(|error| error.at(value.offset))?,
            ),
            (Type::UNKNOWN, null) => Some(null),
            (from, expr) => cast::find(from, to, coercion).map(|cast| match cast.is_noop() {
                true => expr,
                false => self.apply(self.cast_by_rules(cast), vec![expr]),
            }),
        })
    }

    fn literal(&self, text: &str, ty: Type) -> Result<Expr> {
        let value = from_text(ty, &self.literal_by_rules(ty, text), self.types)?;
        budget::allocate(value.owned_size().saturating_sub(text.len()))?;
        // A plan outlives its transaction.
        let is_relative = ty.element().unwrap_or(ty).category() == Category::DateTime
            && RELATIVE_TIMES
                .iter()
                .any(|word| text.to_ascii_lowercase().contains(word));
        if is_relative {
            let cast = Op::Cast(Cast {
                from: Type::TEXT,
                to: ty,
            });
            return Ok(Expr::Apply(cast, vec![Expr::Constant(Value::text(text))]));
        }
        Ok(Expr::Constant(value))
    }

    /// Converts a value, applies a modifier, and checks the constraints of domains.
    pub(super) fn convert_and_fit(
        &mut self,
        value: Typed,
        (ty, modifier): (Type, Modifier),
        coercion: Coercion,
    ) -> Result<Option<Expr>> {
        let is_checked = (value.ty, value.modifier) == (ty, modifier) && !ty.is_user_defined();
        if is_checked || (modifier >= NO_MODIFIER && !ty.is_user_defined()) {
            return self.convert_to_base(value, (ty, modifier), coercion);
        }
        let base = (ty, self.catalog.base_modifier(modifier));
        let converted = self.convert_to_base(value, base, coercion)?;
        converted
            .map(|expr| self.checked(expr, ty, modifier))
            .transpose()
    }

    fn convert_to_base(
        &mut self,
        value: Typed,
        (ty, modifier): (Type, Modifier),
        coercion: Coercion,
    ) -> Result<Option<Expr>> {
        let fits = modifier == NO_MODIFIER || (value.ty, value.modifier) == (ty, modifier);
        let expr = match (&value.expr, value.ty, ty) {
            // The modifier gives the unit of a bare number.
            (Expr::Constant(Value::Text(text)), Type::UNKNOWN, Type::INTERVAL) => {
                self.note_cast(&value, ty, coercion);
                let interval = Interval::parse(&self.literal_by_rules(ty, text), modifier)
                    .map_err(|e| e.at(value.offset))?;
                Some(Expr::Constant(Value::Interval(interval)))
            }
            // The length decides which of the number's bits remain.
            (_, Type::INT4 | Type::INT8, Type::BIT) if coercion == Coercion::Explicit => {
                let offset = value.offset;
                let length = Typed::new(
                    Expr::Constant(Value::Int(modifier.into())),
                    Type::INT4,
                    offset,
                );
                Some(self.scalar("bit", vec![value, length], offset)?.expr)
            }
            _ => self.convert(value, ty, coercion)?,
        };
        let fit = Op::Fit(ty, modifier, coercion == Coercion::Explicit);
        Ok(expr.map(|expr| {
            if fits {
                expr
            } else {
                self.apply(fit, vec![expr])
            }
        }))
    }

    /// Converts a value to the type that resolution has chosen for it.
    pub(super) fn implicit(&mut self, value: Typed, to: Type) -> Result<Expr> {
        let (from, offset) = (value.ty, value.offset);
        let parameter = if let Expr::Parameter(at) = value.expr {
            Some(at)
        } else {
            None
        };
        match (self.convert(value, to, Coercion::Implicit)?, parameter) {
            (Some(expr), _) => Ok(expr),
            (None, Some(at)) => {
                let message = format!("inconsistent types deduced for parameter ${}", at + 1);
                let detail = format!("{} versus {to}", self.parameters[at].unwrap_or(from));
                Err(Error::new(code::AMBIGUOUS_PARAMETER, message)
                    .detail(detail)
                    .at(offset))
            }
            (None, None) => fail(code::CANNOT_COERCE, cannot_cast(from, to), offset),
        }
    }

    pub(super) fn implicit_all(&mut self, values: Vec<Typed>, to: &[Type]) -> Result<Vec<Expr>> {
        values
            .into_iter()
            .zip(to)
            .map(|(value, to)| self.implicit(value, *to))
            .collect()
    }

    /// Converts values to their common type.
    pub(super) fn unify(
        &mut self,
        construct: &str,
        values: Vec<Typed>,
    ) -> Result<(Vec<Expr>, Type, Modifier, Collation)> {
        let collation = self.common_collation(&values)?;
        let (ty, modifier) = common_type(construct, &values.iter().collect::<Vec<_>>())?;
        let exprs = values.into_iter().map(|value| self.implicit(value, ty));
        Ok((exprs.collect::<Result<_>>()?, ty, modifier, collation))
    }

    /// `CAST`, whose keyword or operator is at `offset`.
    pub(super) fn explicit(
        &mut self,
        mut value: Typed,
        (ty, modifier): (Type, Modifier),
        offset: usize,
    ) -> Result<Typed> {
        let (from, start) = (value.ty, value.offset.min(offset));
        if ty == Type::UNKNOWN && from != Type::UNKNOWN {
            return super::unsupported("a cast to type unknown", offset);
        }
        self.collate_as(&mut value, (ty, modifier));
        let collation = self.common_collation([&value])?;
        match self.convert_and_fit(value, (ty, modifier), Coercion::Explicit)? {
            Some(expr) => Ok(Typed {
                modifier,
                ..Typed::new(expr, ty, start).collated(collation)
            }),
            None => fail(code::CANNOT_COERCE, cannot_cast(from, ty), offset),
        }
    }

    /// Converts a value that is stored in a column.
    pub(crate) fn assign(&mut self, value: Typed, column: &Column) -> Result<Expr> {
        let (from, offset) = (value.ty, value.offset);
        let (name, ty) = (&column.name, column.ty);
        self.convert_and_fit(value, (ty, column.modifier), Coercion::Assignment)?
            .ok_or_else(|| {
                let ty = self
                    .catalog
                    .format_type(ty, column.modifier.min(NO_MODIFIER));
                let message =
                    format!("column \"{name}\" is of type {ty} but expression is of type {from}");
                Error::new(code::DATATYPE_MISMATCH, message)
                    .hint("You will need to rewrite or cast the expression.")
                    .at(offset)
            })
    }

    /// Converts the argument of a clause to the type that the clause needs.
    pub(crate) fn coerce(&mut self, value: Typed, to: Type, clause: &str) -> Result<Expr> {
        let (from, offset) = (value.ty, value.offset);
        self.convert(value, to, Coercion::Assignment)?
            .ok_or_else(|| {
                let message = format!("argument of {clause} must be type {to}, not type {from}");
                Error::new(code::DATATYPE_MISMATCH, message).at(offset)
            })
    }

    /// Makes a value of unknown type text.
    pub(crate) fn resolved(&mut self, mut value: Typed) -> Result<Typed> {
        self.refresh(&mut value);
        if value.ty != Type::UNKNOWN {
            return Ok(value);
        }
        let (offset, collation) = (value.offset, value.collation);
        Ok(Typed::new(self.implicit(value, Type::TEXT)?, Type::TEXT, offset).collated(collation))
    }
}

fn cannot_cast(from: Type, to: Type) -> String {
    format!("cannot cast type {from} to {to}")
}
