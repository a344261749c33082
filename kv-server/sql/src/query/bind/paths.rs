//! Assignments to a field or an element of a column, as in `SET address.lines[1] = 'x'`.

use flotilla_sql_syntax::ast::{self, ExprKind, Selector};
use flotilla_sql_types::cast::Coercion;
use flotilla_sql_types::{Error, Modifier, Result, Type, code};

use super::expression::element_type;
use super::{Binder, Scope, Typed, unsupported};
use crate::query::plan::{Expr, PathStep, TypeOp};
use crate::schema::Column;

/// The most assignments to parts of one column. Each nests the expression one level deeper.
const PARTS_MAX: usize = 100;

/// A part of a column.
struct Part {
    ty: Type,
    modifier: Modifier,
    steps: Vec<PathStep>,
}

impl Binder<'_> {
    fn part(&self, column: &Column, path: &[Selector]) -> Result<Part> {
        let mut part = Part {
            ty: column.ty,
            modifier: column.modifier,
            steps: Vec::new(),
        };
        for selector in path {
            let whole = Typed::column(0, part.ty, part.modifier);
            match selector {
                Selector::Slice => {
                    return Err(Error::unsupported("assigning to a slice of an array"));
                }
                Selector::AllFields => {
                    return Err(Error::unsupported("row expansion via \"*\" in this place"));
                }
                Selector::Field(name) if !part.ty.is_record() => {
                    let text = format!(
                        "cannot assign to field \"{name}\" of column \"{}\" because its type {} is not a composite type",
                        column.name, part.ty
                    );
                    return Err(Error::new(code::DATATYPE_MISMATCH, text));
                }
                Selector::Field(name) => {
                    let (row, position) = self
                        .find_field(&whole, name)
                        .map_err(Error::without_position)?;
                    let field = row.select(whole, position);
                    (part.ty, part.modifier) = (field.ty, field.modifier);
                    part.steps
                        .push(PathStep::Field(row.shape.clone(), position));
                }
                Selector::Element(_) if part.ty == Type::JSONB => {
                    return Err(Error::unsupported("assigning to a subscript of jsonb")
                        .hint("Use jsonb_set."));
                }
                Selector::Element(_) if part.ty.is_vector() => {
                    return Err(Error::unsupported(
                        "assigning to a slice or to an element of a vector",
                    ));
                }
                Selector::Element(_) => {
                    // Further subscripts select from further dimensions of the same array.
                    if part.steps.last() != Some(&PathStep::Element) {
                        (part.ty, part.modifier) = (
                            element_type(&whole).map_err(Error::without_position)?,
                            self.catalog.without_domain(part.ty, part.modifier),
                        );
                    }
                    part.steps.push(PathStep::Element);
                }
            }
        }
        Ok(part)
    }

    pub(crate) fn part_type(&self, column: &Column, path: &[Selector]) -> Result<Type> {
        self.part(column, path).map(|part| part.ty)
    }

    pub(crate) fn part_value(
        &mut self,
        value: &ast::Expr,
        scope: &Scope,
        clause: &'static str,
    ) -> Result<Typed> {
        match value.kind {
            ExprKind::Default => {
                unsupported("setting a field or an element to DEFAULT", value.offset)
            }
            _ => self.expression(value, scope, clause),
        }
    }

    /// The value `whole` of a column with one part replaced. [`Self::check_whole`] follows the last such call.
    pub(crate) fn assign_part(
        &mut self,
        whole: Expr,
        column: &Column,
        path: &[Selector],
        value: Typed,
        scope: &Scope,
    ) -> Result<Expr> {
        if std::iter::successors(Some(&whole), |it| it.operands().first()).count() > PARTS_MAX {
            return Err(Error::new(
                code::STATEMENT_TOO_COMPLEX,
                format!("a statement can assign to at most {PARTS_MAX} parts of one column"),
            ));
        }
        let (part, from) = (self.part(column, path)?, value.ty);
        let Some(value) =
            self.convert_and_fit(value, (part.ty, part.modifier), Coercion::Assignment)?
        else {
            let text = format!(
                "assignment to a part of column \"{}\" requires type {} but expression is of type {from}",
                column.name, part.ty
            );
            return Err(Error::new(code::DATATYPE_MISMATCH, text)
                .hint("You will need to rewrite or cast the expression."));
        };
        let mut operands = vec![whole, value];
        for subscript in path.iter().filter_map(Selector::subscript) {
            let index = self.expression(subscript, scope, "UPDATE")?;
            operands.push(self.array_index(index)?);
        }
        Ok(TypeOp::Replace(part.steps).on(operands))
    }

    /// Adds the checks of a column's domains to a value that was put together from parts.
    pub(crate) fn check_whole(&mut self, whole: &mut Option<Expr>, column: &Column) -> Result<()> {
        *whole = whole
            .take()
            .map(|it| self.checked(it, column.ty, column.modifier))
            .transpose()?;
        Ok(())
    }
}
