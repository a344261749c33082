//! The statements `DO` and `CALL`.

use std::sync::Arc;

use flotilla_sql_syntax::ast;
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, Value, code, names_to_numbers};

use super::portal::{Rows, Tag};
use super::prepared::Prepared;
use super::run::Outcome;
use crate::client::Column;
use crate::ddl;
use crate::query::Binder;
use crate::schema::routine::{Language, Routine};
use crate::schema::{Definition, Named};
use crate::txn::{Context, Purpose, RoutineCall};

/// `DO`. Its routine has the oid 0.
pub(super) async fn run_block(
    cx: &mut Context,
    language: &str,
    body: &str,
    may_commit: bool,
) -> Result<Outcome> {
    if ddl::routines::language(cx, language)? != Language::Plpgsql {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            format!("language \"{language}\" does not support inline code execution"),
        ));
    }
    let routine = Arc::new(Routine::new(Language::Plpgsql, body.to_owned()));
    let named = Arc::new(Named::new(
        0,
        0,
        "inline_code_block",
        Definition::Routine(routine.clone()),
    ));
    let call = Arc::new(RoutineCall::new((&named, &routine), &Ok)?);
    cx.invoke(&call, Vec::new(), Purpose::Call { may_commit })
        .await?;
    Ok(Outcome::Done("DO".to_owned()))
}

/// The columns of the row that `CALL` returns.
pub(super) fn output_columns(call: &RoutineCall) -> Option<Arc<[Column]>> {
    let column = |(name, ty): &(String, Type)| Column {
        name: name.clone(),
        ty: *ty,
        modifier: NO_MODIFIER,
        table: 0,
        number: 0,
        collation: None,
    };
    call.fields
        .as_ref()
        .map(|fields| fields.0.iter().map(column).collect())
}

/// `CALL`.
pub(super) async fn run_procedure(
    cx: &mut Context,
    statement: &ast::Call,
    prepared: &Prepared,
    may_commit: bool,
) -> Result<Outcome> {
    let types = &prepared.description.parameters;
    let bind = || {
        let mut binder = Binder::for_session(cx, types.iter().copied().map(Some).collect(), false);
        let bound = binder.procedure_call(statement)?;
        match binder.parameter_types()?.len() {
            count if count > types.len() => Err(Error::new(
                code::UNDEFINED_PARAMETER,
                format!("there is no parameter ${count}"),
            )),
            _ => Ok(bound),
        }
    };
    let (bound, mut arguments) = (cx.cancel.compute(bind).await?, Vec::new());
    for (ty, value) in types.iter().zip(&mut cx.parameters) {
        names_to_numbers(*ty, value, &cx.types)?;
    }
    for argument in &bound.arguments {
        arguments.push(argument.eval(&[], cx).await?);
    }
    let call = Arc::new(bound.call);
    prepared.check_columns(output_columns(&call).as_deref())?;
    match (
        cx.invoke(&call, arguments, Purpose::Call { may_commit })
            .await?
            .value,
        output_columns(&call),
    ) {
        (_, None) => Ok(Outcome::Done("CALL".to_owned())),
        (Value::Record(row), Some(columns)) => Ok(Outcome::Rows(Rows::buffered(
            columns,
            Tag::Plain("CALL"),
            vec![row.values.clone()].into(),
        ))),
        _ => Err(Error::new(
            code::NULL_VALUE_NOT_ALLOWED,
            "procedure returned null record",
        )),
    }
}
