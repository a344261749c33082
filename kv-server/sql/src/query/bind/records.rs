//! Composite values: `ROW(...)`, whole rows, and their fields.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, ExprKind};
use flotilla_sql_types::cast::Coercion;
use flotilla_sql_types::composite::record;
use flotilla_sql_types::{Error, Modifier, NO_MODIFIER, Result, Shape, Type, Value, budget, code};

use super::query::{check_column_count, computed_column};
use super::scope::{Field, Kind, Relation};
use super::size::{FIELD_BYTES, count_copy};
use super::{Binder, Collation, NodeId, OutputColumn, Typed, fail, unsupported};
use crate::query::plan::{Expr, Op, Position};

/// The type of a record whose fields are known.
#[derive(Default, PartialEq)]
pub(super) struct RowType {
    pub(super) shape: Shape,
    /// The name in this statement, the modifier and the collation of each field, if they are known.
    pub(super) fields: Vec<(String, Modifier, Collation)>,
}

/// The type, the offset and the node of a field of `ROW(...)`, before a literal or a parameter became text.
pub(super) type WrittenField = (Type, usize, Option<NodeId>);

/// A stored definition names a field by its column number, this mark and its name, so that it survives a rename.
pub(crate) const FIELD_MARK: char = '\u{1}';

/// Splits the name of a field at its [`FIELD_MARK`].
pub(crate) fn field_name(text: &str) -> (Option<usize>, &str) {
    text.split_once(FIELD_MARK)
        .map_or((None, text), |(number, name)| (number.parse().ok(), name))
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
        if let Ok(position) = usize::try_from(modifier)
            && ty.is_record()
        {
            return self.row_types.get(position).cloned();
        }
        let table = self.catalog.composite(ty)?;
        let fields = table.live_columns().map(|(_, it)| {
            (
                it.name.clone(),
                it.modifier,
                Collation::declared(it.collation.as_deref()),
            )
        });
        Some(Arc::new(RowType {
            shape: self.catalog.fields_of(table).shape.clone(),
            fields: fields.collect(),
        }))
    }

    /// Gives a parameter without a type the composite type that it is compared with.
    pub(super) fn adopt_composite(&mut self, value: &mut Typed, other: Type) {
        if let (Expr::Parameter(at), Type::UNKNOWN) = (&value.expr, value.ty)
            && other.is_composite()
        {
            (self.parameters[*at], value.ty) = (Some(other), other);
        }
    }

    /// Converts `ROW(...)` to a composite type, field by field.
    pub(super) fn row_as(&mut self, value: Typed, to: Type, coercion: Coercion) -> Result<Expr> {
        let offset = value.offset;
        let refuse = |detail: &str| {
            Error::new(
                code::CANNOT_COERCE,
                format!("cannot cast type record to {to}"),
            )
            .detail(detail)
        };
        let (Expr::Apply(Op::Record(shape), operands), Some(target)) =
            (value.expr, self.row_type(to, NO_MODIFIER))
        else {
            return Err(refuse("The type does not exist."));
        };
        if shape.len() != target.shape.len() {
            let amount = if shape.len() < target.shape.len() {
                "few"
            } else {
                "many"
            };
            return Err(refuse(&format!("Input has too {amount} columns.")).at(offset));
        }
        let (written, mut fields) = (
            self.written_rows.remove(&offset).unwrap_or_default(),
            Vec::new(),
        );
        for (at, operand) in operands.into_iter().enumerate() {
            let mut field = Typed::new(operand, shape[at].1, offset);
            if let Some(&(ty, offset, node)) = written.get(at) {
                (field.offset, field.node) = (offset, node);
                if (ty, field.ty) == (Type::UNKNOWN, Type::TEXT) {
                    self.forget_type(&mut field);
                }
            }
            let (from, ty, offset) = (field.ty, target.shape[at].1, field.offset);
            let converted = self.convert_and_fit(field, (ty, target.fields[at].1), coercion)?;
            fields.push(converted.ok_or_else(|| {
                refuse(&format!(
                    "Cannot cast type {from} to {ty} in column {}.",
                    at + 1
                ))
                .at(offset)
            })?);
        }
        Ok(Expr::Apply(Op::Record(target.shape.clone()), fields))
    }

    /// Takes the type `text` back from a literal, or from a parameter that has no other use.
    fn forget_type(&mut self, value: &mut Typed) {
        match value.expr {
            Expr::Constant(_) => {}
            Expr::Parameter(at)
                if self
                    .parameter_uses
                    .iter()
                    .filter(|used| **used == at)
                    .count()
                    == 1 =>
            {
                self.parameters[at] = None
            }
            _ => return,
        }
        value.ty = Type::UNKNOWN;
    }

    /// Replaces each composite result of a function in `FROM` by its fields.
    pub(super) fn expand_composite_result(&mut self, relation: &mut Relation) -> Result<()> {
        if !matches!(relation.kind, Kind::Function) {
            return Ok(());
        }
        if let [only] = &relation.fields[..]
            && only.column.ty.is_composite()
        {
            relation.kind = Kind::Composite(only.column.ty);
        }
        for result in std::mem::take(&mut relation.fields) {
            let Some(row) = self.row_type(result.column.ty, result.column.modifier) else {
                relation.fields.push(result);
                continue;
            };
            for (at, (name, modifier, collation)) in row.fields.iter().enumerate() {
                let mut column = OutputColumn {
                    collation: *collation,
                    ..computed_column(name, row.shape[at].1, *modifier)
                };
                // A view depends on the columns of the type that it reads.
                if self.notes.is_some()
                    && let Some(table) = self.catalog.composite(result.column.ty)
                    && let Some((position, _)) = table.live_columns().nth(at)
                {
                    (column.table, column.number) = (table.oid, position as i16 + 1);
                }
                let mut expr = Expr::Apply(Op::Field(at), vec![result.expr.clone()]);
                if result.column.ty == Type::RECORD
                    && self.catalog.base_modifier(*modifier) != NO_MODIFIER
                {
                    expr = Expr::Apply(
                        Op::Fit(column.ty, self.catalog.base_modifier(*modifier), false),
                        vec![expr],
                    );
                }
                relation.fields.push(Field {
                    expr: self.checked(expr, column.ty, *modifier)?,
                    column,
                });
            }
        }
        Ok(())
    }

    /// Appends the fields that `(value).*` stands for. Returns false for any other expression.
    pub(super) fn expand_record(
        &mut self,
        expr: &ast::Expr,
        values: &mut Vec<Typed>,
        columns: &mut Vec<OutputColumn>,
    ) -> Result<bool> {
        let ExprKind::AllFields(source) = &expr.kind else {
            return Ok(false);
        };
        let value = self.bind(source)?;
        if !value.ty.is_record() {
            return Err(Error::new(
                code::WRONG_OBJECT_TYPE,
                format!("type {} is not composite", value.ty),
            ));
        }
        let row = self.known_row_type(&value)?;
        self.note_selection(source, &value, &row, 0..row.shape.len());
        for (at, (name, _)) in row.shape.iter().enumerate() {
            count_copy(&value.expr)?;
            let field = row.select(value.clone(), at);
            columns.push(OutputColumn {
                collation: field.collation,
                ..computed_column(name, field.ty, field.modifier)
            });
            values.push(field);
        }
        check_column_count(values.len()).map(|()| true)
    }

    fn note_selection(
        &mut self,
        source: &ast::Expr,
        value: &Typed,
        row: &RowType,
        positions: Range<usize>,
    ) {
        let Some(notes) = &mut self.notes else { return };
        // A view pins the names of the tables that it reads.
        let is_whole_row = value
            .expr
            .any(&mut |it| matches!(it, Expr::Apply(Op::Record(_), _)));
        let table = self.catalog.composite(value.ty).filter(|_| !is_whole_row);
        notes.composites.extend(table.map(|it| it.oid));
        let mut selected = Vec::new();
        for at in positions {
            selected.push(
                match table.and_then(|it| Some((it.oid, it.live_columns().nth(at)?))) {
                    Some((oid, (position, column))) => {
                        notes.uses.insert((oid, position as u32 + 1));
                        (position + 1, column.name.clone())
                    }
                    None => (
                        0,
                        row.fields
                            .get(at)
                            .map_or(&row.shape[at].0, |it| &it.0)
                            .clone(),
                    ),
                },
            );
        }
        notes
            .fields
            .insert(std::ptr::from_ref(source).addr(), selected);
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
                _ if self.expand_record(field, &mut values, &mut Vec::new())? => {}
                _ => values.push(self.bind(field)?),
            }
        }
        Ok(values)
    }

    pub(super) fn row(&mut self, exprs: &[ast::Expr], offset: usize) -> Result<Typed> {
        let (mut shape, mut fields, mut operands) = (Vec::new(), Vec::new(), Vec::new());
        let values = self.bind_fields(exprs)?;
        budget::allocate(values.len() * size_of::<WrittenField>())?;
        self.written_rows.insert(
            offset,
            values
                .iter()
                .map(|it| (it.ty, it.offset, it.node))
                .collect(),
        );
        for value in values {
            let (value, name) = (self.resolved(value)?, format!("f{}", shape.len() + 1));
            shape.push((name.clone(), value.ty));
            fields.push((name, value.modifier, value.collation));
            operands.push(value.expr);
        }
        let shape = Shape::from(shape);
        let expr = Expr::Apply(Op::Record(shape.clone()), operands);
        Ok(self.shaped(expr, RowType { shape, fields }, offset))
    }

    /// The row of a relation. That of a function with a scalar result is the result itself.
    pub(super) fn whole_row(&mut self, qualifier: &[String], offset: usize) -> Result<Typed> {
        if let Some(record) = self.starred_variable(qualifier, offset)? {
            return Ok(record);
        }
        let (depth, relation) = self.relation(qualifier, offset)?;
        let mut relation = relation.clone();
        let is_nullable = self.levels[depth]
            .nullable
            .iter()
            .any(|slots| slots.contains(&relation.slots.start));
        if let Kind::Composite(ty) = relation.kind {
            let mut expr = Expr::Column(relation.slots.start, Position(offset));
            // A function's null is a row of nulls; that of an outer join is not.
            if let Some(row) = self.row_type(ty, NO_MODIFIER).filter(|_| !is_nullable) {
                let nulls = record(row.shape.clone(), vec![Value::Null; row.shape.len()]);
                expr = Expr::Apply(Op::Coalesce, vec![expr, Expr::Constant(nulls)]);
            }
            return Ok(Typed::new(self.capture(depth, expr), ty, offset));
        }
        if let (Kind::Table(table), false) = (&relation.kind, self.has_legacy_rules) {
            // The row has the table's present columns, also in a view that is older than some of them.
            let mut whole =
                Relation::table(table, None, relation.slots.start, relation.kind.clone());
            for field in &mut whole.fields {
                if let Ok(at) = relation
                    .fields
                    .binary_search_by_key(&field.column.number, |it| it.column.number)
                {
                    field.clone_from(&relation.fields[at]);
                }
            }
            relation = Arc::new(whole);
        }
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
        if is_nullable {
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
        let ty = Type::row_of(table);
        Ok(
            match self
                .row_type(ty, NO_MODIFIER)
                .filter(|_| !self.has_legacy_rules)
            {
                Some(declared) if *declared == row => Typed::new(expr, ty, offset),
                // The modifier keeps the aliases.
                Some(declared) if declared.shape == row.shape => Typed {
                    ty,
                    ..self.shaped(expr, row, offset)
                },
                _ => self.shaped(expr, row, offset),
            },
        )
    }

    pub(super) fn field(&mut self, source: &ast::Expr, name: &str) -> Result<Typed> {
        let value = self.bind(source)?;
        let (row, position) = self.find_field(&value, name)?;
        self.note_selection(source, &value, &row, position..position + 1);
        Ok(row.select(value, position))
    }

    pub(super) fn field_of(&self, value: Typed, name: &str) -> Result<Typed> {
        let (row, position) = self.find_field(&value, name)?;
        Ok(row.select(value, position))
    }

    fn known_row_type(&self, value: &Typed) -> Result<Arc<RowType>> {
        self.row_type(value.ty, value.modifier).map_or_else(
            || unsupported("a field of a record whose type is not known", value.offset),
            Ok,
        )
    }

    pub(super) fn find_field(&self, value: &Typed, name: &str) -> Result<(Arc<RowType>, usize)> {
        let ((number, name), ty) = (field_name(name), value.ty);
        if !ty.is_record() {
            let message = format!(
                "column notation .{name} applied to type {ty}, which is not a composite type"
            );
            return fail(code::WRONG_OBJECT_TYPE, message, value.offset);
        }
        let row = self.known_row_type(value)?;
        let position = match number.zip(self.catalog.composite(ty)) {
            Some((number, table)) => table.live_columns().position(|it| it.0 + 1 == number),
            None => (row.fields.iter().position(|it| it.0 == name))
                .or_else(|| row.shape.iter().position(|it| it.0 == name)),
        };
        let message = match position {
            Some(position) => return Ok((row, position)),
            None if self
                .catalog
                .routines(None, name)
                .iter()
                .any(|it| matches!(&it.1.parameters[..], [only] if only.ty.0 == ty)) =>
            {
                return unsupported("a call in the form (value).function", value.offset);
            }
            None if ty.is_composite() => format!("column \"{name}\" not found in data type {ty}"),
            None => format!("could not identify column \"{name}\" in record data type"),
        };
        fail(code::UNDEFINED_COLUMN, message, value.offset)
    }
}

impl RowType {
    pub(super) fn select(&self, value: Typed, position: usize) -> Typed {
        let expr = Expr::Apply(Op::Field(position), vec![value.expr]);
        let mut field = Typed::new(expr, self.shape[position].1, value.offset);
        if let Some((_, modifier, collation)) = self.fields.get(position) {
            (field.modifier, field.collation) = (*modifier, collation.implicit());
        }
        field
    }
}
