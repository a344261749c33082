//! The results of functions. PL/pgSQL wants rows with exactly the declared types; a function in SQL applies assignment casts.

use std::sync::Arc;

use flotilla_sql_syntax::ast::routine::fires;
use flotilla_sql_syntax::plpgsql::{FragmentId, Query};
use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Shape, Type, Value, code};

use super::fragments::Usage;
use super::frame::Frame;
use super::values::{Fields, checked_record, shape_of};
use crate::client::Column;
use crate::schema::routine::{Language, TRIGGER};
use crate::session::nested::Nested;
use crate::session::run::Outcome;
use crate::txn::Context;

fn check_types(given: &[(String, Type)], wanted: &[(String, Type)], message: &str) -> Result<()> {
    let detail = match given.iter().zip(wanted).position(|(a, b)| a.1 != b.1) {
        Some(at) => format!(
            "Returned type {} does not match expected type {} in column {}.",
            given[at].1,
            wanted[at].1,
            at + 1
        ),
        None if given.len() == wanted.len() => return Ok(()),
        None => format!(
            "Number of returned columns ({}) does not match expected column count ({}).",
            given.len(),
            wanted.len()
        ),
    };
    Err(Error::new(code::DATATYPE_MISMATCH, message).detail(detail))
}

fn is_assignable(from: Type, to: Type) -> bool {
    from == to || cast::find(from, to, Coercion::Assignment).is_some()
}

impl Frame {
    fn result_fields(&self) -> Option<Fields> {
        self.call
            .fields
            .clone()
            .or_else(|| self.fields_of(self.call.result.0))
    }

    /// The values of the output parameters as one result.
    fn outputs(&self) -> Result<Option<Value>> {
        let mut values: Vec<_> = self
            .call
            .routine
            .outputs()
            .map(|it| self.values[it.0].clone())
            .collect();
        match &self.call.fields {
            Some((shape, _)) if values.len() > 1 || self.call.routine.is_procedure => {
                checked_record(shape, values).map(Some)
            }
            Some((shape, _)) => {
                if let [Value::Record(row)] = &values[..] {
                    check_types(
                        &row.shape,
                        shape,
                        "returned record type does not match expected record type",
                    )?;
                }
                Ok(values.pop())
            }
            None => Ok(values.pop()),
        }
    }

    /// The result at `RETURN` without a value, or at the end of the body.
    pub(super) fn implicit_result(&self) -> Result<Value> {
        let routine = &self.call.routine;
        match self.outputs()? {
            _ if routine.returns_set || routine.language != Language::Plpgsql => Ok(Value::Null),
            Some(value) => Ok(value),
            None if routine.result.0 == Type::VOID => Ok(Value::void()),
            None if routine.result.0 == TRIGGER => Err(Error::new(
                "2F005",
                "control reached end of trigger procedure without RETURN",
            )),
            None => Err(Error::new(
                "2F005",
                "control reached end of function without RETURN",
            )),
        }
    }

    /// The value of `RETURN` or `RETURN NEXT`.
    pub(super) async fn result(&mut self, id: FragmentId, cx: &mut Context) -> Result<Value> {
        let is_row = cx.routines.firing.is_some() || self.call.result.0.is_record();
        let (value, ty) = self
            .evaluate(id, (!is_row).then_some(self.call.result), cx)
            .await?;
        match (&value, &cx.routines.firing) {
            _ if !is_row => Ok(value),
            (Value::Record(_) | Value::Null, Some(it))
                if value.is_null()
                    || ty == Type::row_of(it.table.oid)
                    || it.table.triggers[it.trigger].kind & fires::ROW == 0 =>
            {
                Ok(value)
            }
            _ => {
                Box::pin(self.row_result(
                    value,
                    "returned record type does not match expected record type",
                    cx,
                ))
                .await
            }
        }
    }

    async fn row_result(
        &mut self,
        mut value: Value,
        mut mismatch: &str,
        cx: &mut Context,
    ) -> Result<Value> {
        let (mut result, mut fields) = (self.call.result, self.result_fields());
        if let Some(firing) = &cx.routines.firing {
            result = (Type::row_of(firing.table.oid), NO_MODIFIER);
            (fields, mismatch) = (
                self.fields_of(result.0),
                "returned row structure does not match the structure of the triggering table",
            );
        }
        match (&value, fields) {
            (Value::Record(row), Some(fields)) if !Arc::ptr_eq(&row.shape, &fields.0) => {
                check_types(&row.shape, &fields.0, mismatch)?;
                value = self.reshape(row, &fields, cx).await?;
            }
            (Value::Null, Some((shape, _))) if self.call.routine.returns_set => {
                value = checked_record(&shape, vec![Value::Null; shape.len()])?
            }
            (Value::Record(_) | Value::Null, _) => {}
            _ => {
                return Err(Error::new(
                    code::DATATYPE_MISMATCH,
                    "cannot return non-composite value from function returning composite type",
                ));
            }
        }
        Ok(self.convert(value, result.0, result, cx).await?.0)
    }

    pub(super) async fn return_next(
        &mut self,
        id: Option<FragmentId>,
        cx: &mut Context,
    ) -> Result<()> {
        let value = match id {
            Some(id) => self.result(id, cx).await?,
            None => self.outputs()?.unwrap_or_default(),
        };
        self.rows.push(vec![value], &cx.spill)
    }

    /// Turns a row of a query into a result. `is_whole` says that its only column is the result.
    async fn converted(
        &mut self,
        mut row: Vec<Value>,
        shape: &Shape,
        is_whole: bool,
        fields: &Option<Fields>,
        cx: &mut Context,
    ) -> Result<Value> {
        let result = self.call.result;
        let (mut value, mut ty) = if is_whole {
            (row.swap_remove(0), shape[0].1)
        } else {
            (checked_record(shape, row)?, result.0)
        };
        if let (Value::Record(row), Some(fields)) = (&value, fields) {
            if is_whole && (result.0 == Type::RECORD || row.shape.len() != fields.0.len()) {
                check_types(
                    &row.shape,
                    &fields.0,
                    "function return row and query-specified return row do not match",
                )?;
            }
            (value, ty) = (self.reshape(row, fields, cx).await?, result.0);
        }
        Ok(self.convert(value, ty, result, cx).await?.0)
    }

    pub(super) async fn return_query(&mut self, query: &Query, cx: &mut Context) -> Result<()> {
        let (mut rows, fields, ty) = (
            self.rows_of(query, cx).await?,
            self.result_fields(),
            self.call.result.0,
        );
        let (shape, scalar) = (shape_of(&rows.columns), [(String::new(), ty)]);
        if fields.is_some() || ty != Type::RECORD {
            check_types(
                &shape,
                fields.as_ref().map_or(&scalar, |it| &it.0),
                "structure of query does not match function result type",
            )?;
        }
        while let Some(row) = rows.next(usize::MAX, cx).await? {
            let value = self
                .converted(row, &shape, !ty.is_record(), &fields, cx)
                .await?;
            self.rows.push(vec![value], &cx.spill)?;
        }
        self.set_row_count(rows.position);
        Ok(())
    }

    /// Checks the columns of the last statement of a function in SQL. Returns whether its only column is the whole result.
    pub(super) fn check_sql_result(&self, columns: Option<&[Column]>) -> Result<bool> {
        let ty = self.call.result.0;
        let detail = match (columns, self.result_fields()) {
            (None, _) => {
                "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING."
                    .to_owned()
            }
            (Some([only]), _) if is_assignable(only.ty, ty) && !self.call.routine.is_procedure => {
                return Ok(true);
            }
            (Some([only]), _) if !ty.is_record() => format!("Actual return type is {}.", only.ty),
            _ if !ty.is_record() => "Final statement must return exactly one column.".to_owned(),
            (Some(_), None) => return Ok(false),
            (Some(given), Some((wanted, _))) => match given
                .iter()
                .zip(&*wanted)
                .position(|(a, b)| !is_assignable(a.ty, b.1))
            {
                Some(at) => format!(
                    "Final statement returns {} instead of {} at column {}.",
                    given[at].ty,
                    wanted[at].1,
                    at + 1
                ),
                None if given.len() == wanted.len() => return Ok(false),
                None => format!(
                    "Final statement returns too {} columns.",
                    if given.len() < wanted.len() {
                        "few"
                    } else {
                        "many"
                    }
                ),
            },
        };
        Err(Error::new(
            code::INVALID_FUNCTION_DEFINITION,
            format!("return type mismatch in function declared to return {ty}"),
        )
        .detail(detail))
    }

    /// Runs the last statement of a function in SQL.
    pub(super) async fn sql_result(&mut self, id: FragmentId, cx: &mut Context) -> Result<Value> {
        let (bound, result) = (
            self.bound(id, Usage::Value(None), cx).await?,
            self.call.result,
        );
        if self.call.routine.returns_set
            || result.0.is_record()
            || !bound
                .expression
                .as_ref()
                .is_some_and(|it| is_assignable(it.1, result.0))
        {
            return Box::pin(self.sql_rows(&bound.statement, cx)).await;
        }
        let (value, ty) = self.evaluate(id, None, cx).await?;
        Ok(self.convert(value, ty, result, cx).await?.0)
    }

    async fn sql_rows(&mut self, statement: &Nested, cx: &mut Context) -> Result<Value> {
        let rows_max = if self.call.routine.returns_set {
            usize::MAX
        } else {
            1
        };
        let Outcome::Rows(mut rows) = self
            .execute(statement, &self.values, self.rules(rows_max), cx)
            .await?
        else {
            return self.check_sql_result(None).map(|_| Value::Null);
        };
        let (is_whole, returns_set) = (
            self.check_sql_result(Some(&rows.columns))?,
            self.call.routine.returns_set,
        );
        let (shape, fields) = (shape_of(&rows.columns), self.result_fields());
        while let Some(row) = rows.next(rows_max, cx).await? {
            let value = self.converted(row, &shape, is_whole, &fields, cx).await?;
            if !returns_set {
                return Ok(value);
            }
            self.rows.push(vec![value], &cx.spill)?;
        }
        Ok(Value::Null)
    }
}
