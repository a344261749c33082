//! Composite values: `ROW(...)`, whole rows, and their fields.

use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, ExprKind};
use flotilla_sql_types::{Modifier, Result, Shape, Type, Value, budget, code};

use super::query::check_column_count;
use super::scope::Kind;
use super::size::{FIELD_BYTES, count_copy};
use super::{Binder, Collation, Typed, fail, unsupported};
use crate::query::plan::{Expr, Op};

/// The type of a record whose fields are known.
#[derive(Default, PartialEq)]
pub(super) struct RowType {
    pub(super) shape: Shape,
    /// The oid of the table or view whose row it is; otherwise 0.
    pub(super) table: u32,
    /// The name in this statement, the modifier and the collation of each field, if they are known.
    pub(super) fields: Vec<(String, Modifier, Collation)>,
}

impl Binder<'_> {
    /// A record of a type. Equal types share a modifier, so that it survives `UNION` and `CASE`.
    pub(super) fn shaped(&mut self, expr: Expr, row: RowType, offset: usize) -> Typed {
        const SEARCHED_MAX: usize = 64;
        let mut recent = self.row_types.iter().enumerate().rev().take(SEARCHED_MAX);
        let known = recent.find(|known| **known.1 == row).map(|known| known.0);
        let position = known.unwrap_or_else(|| {
            self.row_types.push(Arc::new(row));
            self.row_types.len() - 1
        });
        Typed {
            modifier: position as Modifier,
            ..Typed::new(expr, Type::RECORD, offset)
        }
    }

    pub(super) fn row_type(&self, ty: Type, modifier: Modifier) -> Option<Arc<RowType>> {
        let position = usize::try_from(modifier)
            .ok()
            .filter(|_| ty == Type::RECORD);
        self.row_types.get(position?).cloned()
    }

    /// Binds the fields of `ROW(...)`, or a row of `VALUES`. There `t.*` stands for the columns of `t`.
    pub(super) fn bind_fields(&mut self, fields: &[ast::Expr]) -> Result<Vec<Typed>> {
        let mut values = Vec::with_capacity(fields.len());
        for field in fields {
            match &field.kind {
                ExprKind::Star(qualifier) if !self.has_legacy_rules => {
                    self.expand_star(qualifier, field.offset, &mut values, &mut Vec::new())?;
                    check_column_count(values.len())?;
                }
                _ => values.push(self.bind(field)?),
            }
        }
        Ok(values)
    }

    pub(super) fn row(&mut self, exprs: &[ast::Expr], offset: usize) -> Result<Typed> {
        let (mut shape, mut fields, mut operands) = (Vec::new(), Vec::new(), Vec::new());
        for value in self.bind_fields(exprs)? {
            let (value, name) = (self.resolved(value)?, format!("f{}", shape.len() + 1));
            shape.push((name.clone(), value.ty));
            fields.push((name, value.modifier, value.collation));
            operands.push(value.expr);
        }
        let shape = Shape::from(shape);
        let expr = Expr::Apply(Op::Record(shape.clone()), operands);
        Ok(self.shaped(
            expr,
            RowType {
                shape,
                table: 0,
                fields,
            },
            offset,
        ))
    }

    /// The row of a relation. That of a function with a scalar result is the result itself.
    pub(super) fn whole_row(&mut self, qualifier: &[String], offset: usize) -> Result<Typed> {
        let (depth, relation) = self.relation(qualifier, offset)?;
        let relation = relation.clone();
        if let (Kind::Function, [only], false) =
            (&relation.kind, &relation.fields[..], self.has_legacy_rules)
        {
            self.note_fields(offset, depth, &relation.fields);
            let mut value = only.typed(offset);
            value.expr = self.capture(depth, value.expr);
            return Ok(value);
        }
        budget::allocate(2 * relation.fields.len() * FIELD_BYTES)?;
        relation
            .fields
            .iter()
            .try_for_each(|field| count_copy(&field.expr))?;
        if let Some(notes) = &mut self.notes {
            notes.pins_names = true;
            notes.uses.extend(
                relation
                    .fields
                    .iter()
                    .map(|field| (field.column.table, field.column.number as u32)),
            );
        }
        let (table, declared) = match &relation.kind {
            Kind::Table(table) | Kind::View(table) => (
                if table.is_system() { 0 } else { table.oid },
                &table.columns[..],
            ),
            Kind::Target(oid) => (*oid, &[][..]),
            _ => (0, &[][..]),
        };
        let columns = relation.fields.iter().map(|field| &field.column);
        // Aliases do not rename the fields of a table's row type.
        let shape: Shape = columns
            .clone()
            .map(|column| {
                let declared = declared.get((column.number as usize).wrapping_sub(1));
                (
                    declared.map_or(&column.name, |it| &it.name).clone(),
                    column.ty,
                )
            })
            .collect();
        let row = RowType {
            shape: shape.clone(),
            table,
            fields: columns
                .map(|it| (it.name.clone(), it.modifier, it.collation))
                .collect(),
        };
        let fields: Vec<Expr> = relation
            .fields
            .iter()
            .map(|field| field.typed(offset).expr)
            .collect();
        let mut expr = Expr::Apply(Op::Record(shape), fields);
        if self.levels[depth]
            .nullable
            .iter()
            .any(|slots| slots.contains(&relation.slots.start))
        {
            let slots = self.levels[depth].witnesses.iter().copied();
            let witnesses = match self.has_legacy_rules && !matches!(relation.kind, Kind::Table(_))
            {
                true => expr.operands().to_vec(),
                false => slots
                    .filter(|slot| relation.slots.contains(slot))
                    .map(Expr::column)
                    .collect(),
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
        Ok(self.shaped(expr, row, offset))
    }

    pub(super) fn field(&mut self, value: &ast::Expr, name: &str) -> Result<Typed> {
        let value = self.bind(value)?;
        self.field_of(value, name)
    }

    pub(super) fn field_of(&self, value: Typed, name: &str) -> Result<Typed> {
        if value.ty != Type::RECORD {
            let message = format!(
                "column notation .{name} applied to type {}, which is not a composite type",
                value.ty
            );
            return fail(code::WRONG_OBJECT_TYPE, message, value.offset);
        }
        let Some(row) = self.row_type(value.ty, value.modifier) else {
            return unsupported("a field of a record whose type is not known", value.offset);
        };
        let by_alias = row.fields.iter().position(|field| field.0 == name);
        let Some(position) =
            by_alias.or_else(|| row.shape.iter().position(|field| field.0 == name))
        else {
            return fail(
                code::UNDEFINED_COLUMN,
                format!("could not identify column \"{name}\" in record data type"),
                value.offset,
            );
        };
        let expr = Expr::Apply(Op::Field(position), vec![value.expr]);
        let mut field = Typed::new(expr, row.shape[position].1, value.offset);
        if let Some((_, modifier, collation)) = row.fields.get(position) {
            (field.modifier, field.collation) = (*modifier, collation.implicit());
        }
        Ok(field)
    }
}
