//! The names that a routine adds to its statements: variables and transition tables.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use flotilla_sql_syntax::ast;
use flotilla_sql_syntax::plpgsql::{Conflict, Slot};
use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, Value, budget, code};

use super::from::Sources;
use super::query::computed_column;
use super::scope::{Kind, Relation, open_fields};
use super::{Binder, Collation, OutputColumn, RowType, Scope, Typed, fail};
use crate::query::logical::{Derived, Query};
use crate::query::plan::{Expr, Op, SetCall, SetFunction};
use crate::schema::Table;
use crate::schema::routine::{Declared, Routine};
use crate::txn::{Reference, VariableType, Variables};

impl Binder<'_> {
    pub(crate) fn with_variables(mut self, variables: Arc<Variables>) -> Self {
        self.is_in_definition = variables.is_in_definition;
        self.variables = Some(variables);
        self
    }

    /// Makes the parameters of a routine in SQL visible.
    pub(crate) fn with_parameters_of(self, name: &str, routine: &Routine) -> Self {
        let slots = routine
            .parameters
            .iter()
            .map(|it| VariableType::new(it.ty, &Value::Null));
        self.with_variables(Arc::new(Variables::new(
            routine.sql_names(name).into(),
            slots.collect(),
        )))
    }

    fn is_table_column(&self, names: &[String]) -> bool {
        let (name, qualifier) = names.split_last().expect("a column has a name");
        match qualifier {
            [] => self
                .levels
                .iter()
                .flat_map(|level| open_fields(&level.scope.entries))
                .any(|it| it.column.name == *name),
            _ => self
                .relation(qualifier, 0)
                .is_ok_and(|(_, found)| found.fields.iter().any(|it| it.column.name == *name)),
        }
    }

    fn parameter_for(
        &mut self,
        variables: &Variables,
        reference: Reference,
        ty: Type,
    ) -> Result<Expr> {
        let mut all = variables.references();
        budget::spend(all.len())?;
        let number = all
            .iter()
            .position(|it| *it == reference)
            .unwrap_or(all.len());
        if number == all.len() {
            all.push(reference);
        }
        self.parameters
            .resize(all.len().max(self.parameters.len()), None);
        self.parameters[number] = Some(ty);
        Ok(Expr::Parameter(number))
    }

    /// A variable, without its expression. The fields of a record are those of its present value.
    fn typed_variable(&mut self, variables: &Variables, slot: Slot, offset: usize) -> Typed {
        let VariableType {
            ty: (ty, modifier),
            shape,
            collation,
            field_collations,
            is_used,
        } = &variables.slots[slot];
        is_used.store(true, Relaxed);
        match shape.as_ref().filter(|shape| {
            self.row_type(*ty, NO_MODIFIER)
                .is_none_or(|row| row.shape != **shape)
        }) {
            Some(shape) => self.shaped(
                Expr::Held,
                RowType {
                    shape: shape.clone(),
                    fields: (shape.iter().zip(field_collations))
                        .map(|(field, name)| {
                            (field.0.clone(), NO_MODIFIER, Collation::declared(*name))
                        })
                        .collect(),
                },
                offset,
            ),
            None => Typed {
                modifier: *modifier,
                ..Typed::new(Expr::Held, *ty, offset)
            }
            .collated(Collation::declared(collation.as_deref())),
        }
    }

    fn assigned_row(&self, record: &Typed, name: &str) -> Result<Arc<RowType>> {
        self.row_type(record.ty, record.modifier).ok_or_else(|| {
            Error::new(
                code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                format!("record \"{name}\" is not assigned yet"),
            )
            .detail("The tuple structure of a not-yet-assigned record is indeterminate.")
        })
    }

    /// Resolves a name, if it means a variable or a field of one.
    pub(super) fn variable(&mut self, names: &[String], offset: usize) -> Result<Option<Typed>> {
        let Some(variables) = self.variables.clone() else {
            return Ok(None);
        };
        budget::spend(variables.scope)?;
        let found = variables.names.find(variables.scope, names, &|slot| {
            variables.slots[slot].ty.0.is_record()
        });
        let Some((slot, used)) = found.filter(|found| names.len() <= found.1 + 1) else {
            return Ok(None);
        };
        let is_column =
            variables.names.conflict != Conflict::Variable && self.is_table_column(names);
        if is_column && variables.names.conflict == Conflict::Column {
            return Ok(None);
        }
        let (mut value, mut field) = (self.typed_variable(&variables, slot, offset), None);
        if let Some(name) = names.get(used) {
            let row = self.assigned_row(&value, &names[used - 1])?;
            field = row.shape.iter().position(|it| it.0 == *name);
            value = match field {
                Some(at) => row.select(value, at),
                None if is_column => return Ok(None),
                None => {
                    return fail(
                        code::UNDEFINED_COLUMN,
                        format!("record \"{}\" has no field \"{name}\"", names[used - 1]),
                        offset,
                    );
                }
            };
        }
        if is_column {
            return Err(Error::new(
                code::AMBIGUOUS_COLUMN,
                format!("column reference \"{}\" is ambiguous", names.join(".")),
            )
            .detail("It could refer to either a PL/pgSQL variable or a table column."));
        }
        if let Some(notes) = &mut self.notes {
            notes
                .variables
                .insert(offset, (slot, names.get(used).cloned()));
        }
        Ok(Some(Typed {
            expr: self.parameter_for(&variables, (slot, field), value.ty)?,
            ..value
        }))
    }

    /// `$1` within a routine.
    pub(super) fn numbered_variable(&mut self, number: usize, offset: usize) -> Result<Typed> {
        let found = self.variable(&[format!("${number}")], offset)?;
        found.map_or_else(
            || {
                fail(
                    code::UNDEFINED_PARAMETER,
                    format!("there is no parameter ${number}"),
                    offset,
                )
            },
            Ok,
        )
    }

    /// The record variable that the names before a star mean, if they mean no relation.
    pub(super) fn starred_variable(
        &mut self,
        names: &[String],
        offset: usize,
    ) -> Result<Option<Typed>> {
        if self.variables.is_none()
            || names.is_empty()
            || self.notes.is_some()
            || self.relation(names, offset).is_ok()
        {
            return Ok(None);
        }
        Ok(self.variable(names, offset)?.filter(|it| it.ty.is_record()))
    }

    pub(super) fn expand_variable(
        &self,
        record: &Typed,
        name: &str,
        values: &mut Vec<Typed>,
        columns: &mut Vec<OutputColumn>,
    ) -> Result<()> {
        let row = self.assigned_row(record, name)?;
        for (at, (name, ty)) in row.shape.iter().enumerate() {
            let field = row.select(record.clone(), at);
            columns.push(computed_column(name, *ty, field.modifier));
            values.push(field);
        }
        Ok(())
    }

    /// The table whose transition table a name means, and whether it is the new one.
    pub(crate) fn transition_table(&self, name: &ast::QualifiedName) -> Option<(Arc<Table>, bool)> {
        let (table, trigger) = self
            .variables
            .as_ref()?
            .trigger
            .as_ref()
            .filter(|_| name.schema.is_none())?;
        let trigger = &table.triggers[*trigger];
        let at = [&trigger.old_table, &trigger.new_table]
            .iter()
            .position(|it| it.as_ref() == Some(&name.name))?;
        Some((table.clone(), at == 1))
    }

    pub(super) fn transition_source(
        &mut self,
        (table, is_new): (Arc<Table>, bool),
        alias: &str,
        renamed: &[ast::Name],
    ) -> Result<Sources> {
        let call = SetCall {
            function: SetFunction::Transition(table.version, is_new),
            arguments: Vec::new(),
            shape: None,
        };
        let columns = Relation::table(&table, None, 0, Kind::Other)
            .fields
            .into_iter()
            .map(|it| it.column);
        self.add_source(
            Derived::new(Query::Function(Box::new(call)), alias, 0..0),
            Kind::Other,
            columns.collect(),
            renamed,
        )
    }

    /// Converts as PL/pgSQL does: by an assignment cast, or else through text.
    pub(crate) fn assign_variable(&mut self, mut value: Typed, to: Declared) -> Result<Expr> {
        if cast::find(value.ty, to.0, Coercion::Assignment).is_none() {
            let text = self.explicit(value, (Type::TEXT, NO_MODIFIER), 0)?;
            value = self.explicit(text, (to.0, NO_MODIFIER), 0)?;
        }
        self.convert_and_fit(value, to, Coercion::Assignment)?
            .ok_or_else(|| Error::internal("a value has no cast to its variable"))
    }

    /// Binds an expression that needs no query. Its row is the list of all variables. `None` leaves it, and its errors, to a query.
    pub(crate) fn over_variables(
        &mut self,
        expr: &ast::Expr,
        to: Option<Declared>,
    ) -> Result<Option<(Expr, Declared)>> {
        let value = match self.expression(expr, &Scope::empty(), "a simple expression") {
            Ok(value) if !self.has_subqueries => value,
            Err(error) if error.code.starts_with('5') => return Err(error),
            _ => return Ok(None),
        };
        let (mut expr, ty) = match to {
            Some(to) => (self.assign_variable(value, to)?, to),
            None => self
                .resolved(value)
                .map(|it| (it.expr, (it.ty, it.modifier)))?,
        };
        let references = self
            .variables
            .as_ref()
            .map(|it| it.references().clone())
            .unwrap_or_default();
        expr.replace(&mut |part| {
            let Expr::Parameter(number) = part else {
                return None;
            };
            let (slot, field) = references[*number];
            Some(field.map_or(Expr::column(slot), |at| {
                Expr::Apply(Op::Field(at), vec![Expr::column(slot)])
            }))
        });
        Ok(Some((expr, ty)))
    }
}

impl Scope {
    /// The scope of a trigger's `WHEN`.
    pub(crate) fn of_trigger(table: &Table) -> Self {
        let mut scope = Self::table(table, Some("old"));
        scope.push_table(table, Some("new"));
        scope
    }
}
