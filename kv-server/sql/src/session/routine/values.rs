//! Assignments and conversions.

use std::sync::Arc;

use flotilla_sql_store::Pending;
use flotilla_sql_syntax::plpgsql::{FragmentId, Selector, Slot, Target};
use flotilla_sql_types::composite::record;
use flotilla_sql_types::{
    Error, Modifier, NO_MODIFIER, Record, Result, Shape, Type, Value, budget, code,
};

use super::frame::Frame;
use crate::client::Column;
use crate::query::{Binder, PathStep, Typed, check_parts, replace_part};
use crate::schema::Catalog;
use crate::schema::routine::Declared;
use crate::txn::Context;

pub(super) type Fields = (Shape, Vec<Modifier>);

pub(super) fn shape_of(columns: &[Column]) -> Shape {
    columns.iter().map(|it| (it.name.clone(), it.ty)).collect()
}

/// The collations of the fields of the rows that queries have given to variables. A shape has only names and types.
#[derive(Default)]
pub(super) struct RowShapes(Vec<(Shape, Vec<Option<&'static str>>)>);

impl RowShapes {
    /// Like [`shape_of`], and remembers the collations for as long as a value has the shape.
    pub(super) fn of(&mut self, columns: &[Column]) -> Shape {
        let shape = shape_of(columns);
        if columns.iter().all(|it| it.collation.is_none()) {
            return shape;
        }
        let new = (shape, Vec::from_iter(columns.iter().map(|it| it.collation)));
        self.0.retain(|it| Arc::strong_count(&it.0) > 1);
        let known = self.0.iter().position(|it| *it == new);
        let at = known.unwrap_or(self.0.len());
        self.0.extend(known.is_none().then_some(new));
        self.0[at].0.clone()
    }

    pub(super) fn collations(&self, shape: &Shape) -> Vec<Option<&'static str>> {
        let known = self.0.iter().find(|it| Arc::ptr_eq(&it.0, shape));
        known.map(|it| it.1.clone()).unwrap_or_default()
    }
}

/// A record of values that a routine could nest without end.
pub(super) fn checked_record(shape: &Shape, values: Vec<Value>) -> Result<Value> {
    check_parts(&values).map(|()| record(shape.clone(), values))
}

/// Gives the composite values within a value the fields that their types have in a new catalog. An added field is null.
///
/// A value keeps its old fields if one has changed its type, and then counts as an anonymous record.
fn refit(value: &mut Value, ty: Type, [old, new]: [&Catalog; 2]) {
    match (value, ty.element()) {
        (Value::Array(all), Some(element)) if element.is_record() => {
            all.make_mut()
                .iter_mut()
                .for_each(|it| refit(it, element, [old, new]));
        }
        (Value::Record(record), _) => {
            let Record { shape, values } = Arc::make_mut(record);
            for (value, field) in values.iter_mut().zip(shape.iter()) {
                refit(value, field.1, [old, new]);
            }
            let Some((before, after)) = old.composite(ty).zip(new.composite(ty)) else {
                return;
            };
            let fields = new.fields_of(after);
            if before.version == after.version || *shape != old.fields_of(before).shape {
                return;
            }
            let moved = after.live_columns().map(|(position, column)| {
                match before
                    .live_columns()
                    .zip(values.iter())
                    .find(|it| it.0.0 == position)
                {
                    Some(((_, known), value)) => (known.ty == column.ty).then(|| value.clone()),
                    None => Some(Value::Null),
                }
            });
            if let Some(moved) = moved.collect() {
                (*shape, *values) = (fields.shape.clone(), moved);
            }
        }
        _ => {}
    }
}

/// A variable, or a part of one.
struct Place {
    slot: Slot,
    path: Vec<PathStep>,
    subscripts: Vec<Value>,
    ty: Declared,
}

impl Place {
    /// The part, if it exists. Nothing is copied unless another value shares the variable's.
    fn within<'a>(&self, mut value: &'a mut Value) -> Option<&'a mut Value> {
        let mut subscripts = self.subscripts.iter();
        for step in &self.path {
            value = match (step, value) {
                (PathStep::Field(_, at), Value::Record(record)) => {
                    Arc::make_mut(record).values.get_mut(*at)?
                }
                (PathStep::Element, Value::Array(all)) => {
                    let first = all.first_subscript()?;
                    let at = usize::try_from(subscripts.next()?.as_int()? - first).ok();
                    let at = at.filter(|at| *at < all.len())?;
                    &mut all.make_mut()[at]
                }
                _ => return None,
            };
        }
        Some(value)
    }
}

impl Frame {
    /// Adapts the variables to the attributes that the routine has added, dropped or renamed.
    #[cold]
    pub(super) fn refit_variables(&mut self, new: &Catalog) {
        if self.catalog.digest == new.digest {
            return;
        }
        for slot in 0..self.values.len() {
            let ty = self.actual[slot];
            // As in PostgreSQL, the row of a table keeps a dropped column, whose value a migration may still need.
            let is_row = new.composite(ty).is_some_and(|it| !it.is_type());
            if ty.element().unwrap_or(ty).is_record() && !is_row {
                self.complete_array(slot);
                refit(&mut self.values[slot], ty, [&self.catalog, new]);
            }
        }
    }

    /// Whether the type of a variable's value can differ between two assignments.
    pub(super) fn takes_type_of_value(&self, declared: Type) -> bool {
        declared.is_record() || declared == Type::UNKNOWN
    }

    pub(super) fn fields_of(&self, ty: Type) -> Option<Fields> {
        let table = self.catalog.composite(ty)?;
        Some((
            self.catalog.fields_of(table).shape.clone(),
            table.live_columns().map(|it| it.1.modifier).collect(),
        ))
    }

    /// Converts a value for a variable. Returns the type too, because `record` and `unknown` keep that of the value.
    pub(super) async fn convert(
        &mut self,
        value: Value,
        from: Type,
        to: Declared,
        cx: &mut Context,
    ) -> Result<(Value, Type)> {
        match to.0 {
            Type::UNKNOWN => Ok((value, from)),
            Type::RECORD if from.is_record() => Ok((value, from)),
            Type::RECORD if value.is_null() => Ok((value, to.0)),
            Type::RECORD => Err(Error::new(
                code::DATATYPE_MISMATCH,
                "cannot assign non-composite value to a record variable",
            )),
            _ if to == (from, NO_MODIFIER) => Ok((value, from)),
            _ => Ok((self.cast(value, from, to, cx).await?, to.0)),
        }
    }

    fn cast<'a>(
        &'a mut self,
        mut value: Value,
        mut from: Type,
        to: Declared,
        cx: &'a mut Context,
    ) -> Pending<'a, Result<Value>> {
        Box::pin(async move {
            if let (Value::Record(row), Some(fields)) = (&value, self.fields_of(to.0)) {
                (value, from) = (self.reshape(row, &fields, cx).await?, to.0);
            }
            let known = self.conversions.iter().position(|it| it.0 == (from, to));
            if known.is_none() {
                let _frame = budget::frame();
                let expr = Binder::new(cx.catalog(), &cx.types, Vec::new())
                    .assign_variable(Typed::column(0, from, NO_MODIFIER), to)?;
                self.conversions.push(((from, to), expr));
            }
            cx.routines.is_view_stale |= self.is_volatile();
            self.conversions[known.unwrap_or(self.conversions.len() - 1)]
                .1
                .eval(&[value], cx)
                .await
        })
    }

    /// Converts a record by the positions of its fields. Missing ones are null.
    pub(super) async fn reshape(
        &mut self,
        row: &Record,
        (shape, modifiers): &Fields,
        cx: &mut Context,
    ) -> Result<Value> {
        let mut values = Vec::with_capacity(shape.len());
        for (at, field) in shape.iter().enumerate() {
            let (value, from) = (
                row.values.get(at).cloned().unwrap_or_default(),
                row.shape.get(at).unwrap_or(field).1,
            );
            values.push(
                self.convert(value, from, (field.1, modifiers[at]), cx)
                    .await?
                    .0,
            );
        }
        Ok(record(shape.clone(), values))
    }

    fn select_field(&self, place: &mut Place, name: &str) -> Result<()> {
        let (variable, is_whole) = (
            &self.compiled.program.variables[place.slot].name,
            place.path.is_empty(),
        );
        let ty = if is_whole {
            self.actual[place.slot]
        } else {
            place.ty.0
        };
        let table = self.catalog.composite(ty);
        let shape = match (&self.values[place.slot], table) {
            (Value::Record(record), _) if is_whole => record.shape.clone(),
            (_, Some(table)) => self.catalog.fields_of(table).shape.clone(),
            _ if ty == Type::RECORD => {
                return Err(Error::new(
                    code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                    format!("record \"{variable}\" is not assigned yet"),
                ));
            }
            _ => {
                return Err(Error::new(
                    code::DATATYPE_MISMATCH,
                    format!("cannot assign to field \"{name}\" because type {ty} is not composite"),
                ));
            }
        };
        let Some(at) = shape.iter().position(|it| it.0 == name) else {
            return Err(Error::new(
                code::UNDEFINED_COLUMN,
                format!("record \"{variable}\" has no field \"{name}\""),
            ));
        };
        let column = table
            .and_then(|it| it.live_columns().nth(at))
            .filter(|it| it.1.ty == shape[at].1);
        place.ty = (shape[at].1, column.map_or(NO_MODIFIER, |it| it.1.modifier));
        place.path.push(PathStep::Field(shape, at));
        Ok(())
    }

    fn select_element(&self, place: &mut Place, subscript: Value) -> Result<()> {
        let (ty, modifier) = place.ty;
        place.ty = match ty.element() {
            Some(element) if !ty.is_vector() => {
                (element, self.catalog.without_domain(ty, modifier))
            }
            _ if ty.is_vector() => {
                return Err(Error::unsupported("assigning to an element of a vector"));
            }
            _ if place.path.last() == Some(&PathStep::Element) => place.ty,
            _ => {
                return Err(Error::new(
                    code::DATATYPE_MISMATCH,
                    format!("cannot subscript type {ty} because it does not support subscripting"),
                ));
            }
        };
        place.path.push(PathStep::Element);
        place.subscripts.push(subscript);
        Ok(())
    }

    async fn place(&mut self, target: &Target, cx: &mut Context) -> Result<Place> {
        let mut place = Place {
            slot: target.slot,
            path: Vec::new(),
            subscripts: Vec::new(),
            ty: self.declared[target.slot],
        };
        for selector in &target.path {
            match selector {
                Selector::Field(name) => self.select_field(&mut place, name)?,
                Selector::Element(_) if place.ty.0 == Type::JSONB => {
                    return Err(Error::unsupported("assigning to a subscript of jsonb")
                        .hint("Use jsonb_set."));
                }
                Selector::Element(id) => {
                    let subscript = self
                        .evaluate(*id, Some((Type::INT4, NO_MODIFIER)), cx)
                        .await?
                        .0;
                    self.select_element(&mut place, subscript)?;
                }
            }
        }
        Ok(place)
    }

    pub(super) fn count(&mut self, slot: Slot, bytes: usize) -> Result<()> {
        self.bytes = self.bytes + bytes - std::mem::replace(&mut self.sizes[slot], bytes);
        self.memory
            .grow_to(self.bytes)
            .inspect_err(|_| self.memory.clear())
    }

    /// Writes a converted value to a whole variable.
    pub(super) fn put_whole(&mut self, slot: Slot, (value, ty): (Value, Type)) -> Result<()> {
        let (variable, bytes) = (&self.compiled.program.variables[slot], value.memory_size());
        budget::spend(bytes)?;
        if variable.is_not_null && value.is_null() {
            let text = format!(
                "null value cannot be assigned to variable \"{}\" declared NOT NULL",
                variable.name
            );
            return Err(Error::new(code::NULL_VALUE_NOT_ALLOWED, text));
        }
        self.count(slot, bytes)?;
        self.appended.remove(&slot);
        (self.values[slot], self.actual[slot]) = (value, ty);
        Ok(())
    }

    /// Writes a converted value.
    async fn put(
        &mut self,
        place: Place,
        (mut value, ty): (Value, Type),
        cx: &mut Context,
    ) -> Result<()> {
        let (slot, declared) = (place.slot, self.declared[place.slot]);
        if place.path.is_empty() {
            return self.put_whole(slot, (value, ty));
        }
        if let ([PathStep::Element], [Value::Int(at)], Some(next)) = (
            &place.path[..],
            &place.subscripts[..],
            self.next_subscript(slot),
        ) && *at == next
        {
            return self.append(slot, value);
        }
        self.complete_array(slot);
        let mut bytes = value.memory_size();
        budget::spend(bytes)?;
        check_parts(std::slice::from_ref(&value))?;
        // A domain over the whole variable, or over a part on the way, must accept the result first.
        let needs_check =
            declared.1 < NO_MODIFIER || (place.path.len() > 1 && self.actual[slot].is_composite());
        if !needs_check && let Some(part) = place.within(&mut self.values[slot]) {
            let old = std::mem::replace(part, value).memory_size();
            return self.count(slot, self.sizes[slot].saturating_sub(old) + bytes);
        }
        value = replace_part(&self.values[slot], &place.path, &value, &place.subscripts)?;
        if needs_check {
            value = self
                .cast(
                    value,
                    self.actual[slot],
                    (self.actual[slot], declared.1),
                    cx,
                )
                .await?;
        }
        bytes = value.memory_size();
        self.count(slot, bytes).map(|()| self.values[slot] = value)
    }

    pub(super) async fn assign(
        &mut self,
        target: &Target,
        id: FragmentId,
        cx: &mut Context,
    ) -> Result<()> {
        if self.values[target.slot].as_array().is_some() && self.try_append(target, id, cx).await? {
            return Ok(());
        }
        if target.path.is_empty() {
            let to = Some(self.declared[target.slot]);
            let value = self.evaluate(id, to, cx).await?;
            return self.put_whole(target.slot, value);
        }
        let place = self.place(target, cx).await?;
        let value = self.evaluate(id, Some(place.ty), cx).await?;
        self.put(place, value, cx).await
    }

    pub(super) async fn store(
        &mut self,
        target: &Target,
        value: Value,
        ty: Type,
        cx: &mut Context,
    ) -> Result<()> {
        let place = self.place(target, cx).await?;
        let value = self.convert(value, ty, place.ty, cx).await?;
        self.put(place, value, cx).await
    }

    /// Assigns a row to one record, or its columns to a list of targets. Without a row all are null.
    pub(super) async fn store_row(
        &mut self,
        targets: &[Target],
        row: Option<Vec<Value>>,
        shape: &Shape,
        cx: &mut Context,
    ) -> Result<()> {
        let mut row = row.unwrap_or_else(|| vec![Value::Null; shape.len()]);
        if let [only] = targets
            && only.path.is_empty()
            && self.declared[only.slot].0.is_record()
        {
            let value = checked_record(shape, row)?;
            return match self.declared[only.slot].0 {
                Type::RECORD => self.put_whole(only.slot, (value, Type::RECORD)),
                _ => self.store(only, value, Type::RECORD, cx).await,
            };
        }
        row.resize(targets.len(), Value::Null);
        for (at, (target, value)) in targets.iter().zip(row).enumerate() {
            self.store(
                target,
                value,
                shape.get(at).map_or(Type::TEXT, |it| it.1),
                cx,
            )
            .await?;
        }
        Ok(())
    }
}
