//! Composite values: `ROW(...)`, whole rows, and their fields.

use flotilla_sql_syntax::ast;
use flotilla_sql_types::{Modifier, NO_MODIFIER, Result, Shape, Type, Value, code};

use super::scope::Kind;
use super::{Binder, OutputColumn, Typed, fail};
use crate::query::plan::{Expr, Op};

/// The modifier of a record means nothing outside of its binder.
pub(super) fn hide_shapes(columns: &mut [OutputColumn]) {
    for column in columns
        .iter_mut()
        .filter(|column| column.ty.element().unwrap_or(column.ty) == Type::RECORD)
    {
        column.modifier = NO_MODIFIER;
    }
}

impl Binder<'_> {
    /// A record whose fields are known.
    pub(super) fn shaped(&mut self, expr: Expr, shape: Shape, offset: usize) -> Typed {
        self.shapes.push(shape);
        Typed {
            modifier: self.shapes.len() as Modifier - 1,
            ..Typed::new(expr, Type::RECORD, offset)
        }
    }

    pub(super) fn shape_of(&self, value: &Typed) -> Option<Shape> {
        let position = usize::try_from(value.modifier)
            .ok()
            .filter(|_| value.ty == Type::RECORD);
        self.shapes.get(position?).cloned()
    }

    pub(super) fn row(&mut self, fields: &[ast::Expr], offset: usize) -> Result<Typed> {
        let (mut shape, mut operands) = (Vec::new(), Vec::new());
        for value in self.bind_all(fields)? {
            let value = self.resolved(value)?;
            shape.push((format!("f{}", shape.len() + 1), value.ty));
            operands.push(value.expr);
        }
        let shape = Shape::from(shape);
        Ok(self.shaped(
            Expr::Apply(Op::Record(shape.clone()), operands),
            shape,
            offset,
        ))
    }

    pub(super) fn whole_row(&mut self, qualifier: &[String], offset: usize) -> Result<Typed> {
        let (depth, relation) = self.relation(qualifier, offset)?;
        let relation = relation.clone();
        if let Some(notes) = &mut self.notes {
            notes.pins_names = true;
            notes.uses.extend(
                relation
                    .fields
                    .iter()
                    .map(|field| (field.column.table, field.column.number as u32)),
            );
        }
        let shape: Shape = relation
            .fields
            .iter()
            .map(|field| (field.column.name.clone(), field.column.ty))
            .collect();
        let fields: Vec<Expr> = relation
            .fields
            .iter()
            .map(|field| field.typed(offset).expr)
            .collect();
        let mut expr = Expr::Apply(Op::Record(shape.clone()), fields.clone());
        if self.levels[depth]
            .nullable
            .iter()
            .any(|slots| slots.contains(&relation.slots.start))
        {
            // An outer join without a match leaves the row's key null. Without a key, only the columns tell.
            let witnesses = match relation.kind {
                Kind::Table(_) => vec![Expr::column(relation.slots.end - 1)],
                _ => fields,
            };
            let nulls = witnesses
                .into_iter()
                .map(|field| Expr::Apply(Op::IsNull, vec![field]));
            expr = Expr::Apply(
                Op::Case,
                vec![
                    Expr::Apply(Op::And, nulls.collect()),
                    Expr::Constant(Value::Null),
                    expr,
                ],
            );
        }
        let expr = self.capture(depth, expr);
        Ok(self.shaped(expr, shape, offset))
    }

    pub(super) fn field(&mut self, value: &ast::Expr, name: &str) -> Result<Typed> {
        let value = self.bind(value)?;
        if value.ty != Type::RECORD {
            let message = format!(
                "column notation .{name} applied to type {}, which is not a composite type",
                value.ty
            );
            return fail(code::WRONG_OBJECT_TYPE, message, value.offset);
        }
        let shape = self.shape_of(&value).unwrap_or_default();
        let Some(position) = shape.iter().position(|field| field.0 == name) else {
            return fail(
                code::UNDEFINED_COLUMN,
                format!("could not identify column \"{name}\" in record data type"),
                value.offset,
            );
        };
        Ok(Typed::new(
            Expr::Apply(Op::Field(position), vec![value.expr]),
            shape[position].1,
            value.offset,
        ))
    }
}
