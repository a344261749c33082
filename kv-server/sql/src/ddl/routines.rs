//! Creates, changes and drops functions and procedures.

use std::sync::Arc;

use flotilla_sql_store::{Mode as LockMode, Wait};
use flotilla_sql_syntax::ast::routine::{
    self as syntax, Attribute, Body, CreateRoutine, Mode, RoutineChange, RoutineCommand,
    RoutineName, TriggerChange,
};
use flotilla_sql_syntax::ast::{self, StatementKind};
use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, code};

use super::dependencies::{self, Item};
use super::names::Need;
use super::{expressions, names, storages, triggers};
use crate::query::{Binder, Scope, bind_body};
use crate::schema::routine::{Declared, Language, Parameter, Routine, TRIGGER, polymorphism};
use crate::schema::{Definition, Expression, Named, Object, Space, is_temporary};
use crate::txn::settings::{joined, spelling};
use crate::txn::{Context, LockName, Purpose, RoutineCall};

const PARAMETERS_MAX: usize = 100;
const COLUMNS_MAX: usize = 1600;
/// Every member keeps all bodies in memory.
const BODY_BYTES_MAX: usize = 1 << 20;

fn invalid<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::new(code::INVALID_FUNCTION_DEFINITION, message))
}

/// Returns the command tag.
pub(super) async fn run(cx: &mut Context, command: &RoutineCommand) -> Result<String> {
    use RoutineCommand as C;
    let tag = match command {
        C::Create(it) => format!(
            "create {}",
            if it.is_procedure {
                "procedure"
            } else {
                "function"
            }
        ),
        C::Change(_, RoutineChange::Comment(_))
        | C::ChangeTrigger {
            change: TriggerChange::Comment(_),
            ..
        } => "comment".to_owned(),
        C::Change(name, _) => format!("alter {}", name.kind),
        C::Drop { names, .. } => format!("drop {}", names[0].kind),
        C::CreateTrigger(_) => "create trigger".to_owned(),
        C::ChangeTrigger {
            change: TriggerChange::Rename(_),
            ..
        } => "alter trigger".to_owned(),
        C::ChangeTrigger { .. } => "drop trigger".to_owned(),
    }
    .to_ascii_uppercase();
    cx.check_writable(&tag)?;
    match command {
        C::Create(statement) => Box::pin(create(cx, statement)).await?,
        C::Change(name, how) => Box::pin(change(cx, name, how)).await?,
        C::Drop {
            names,
            if_exists,
            is_cascade,
        } => Box::pin(remove(cx, names, *if_exists, *is_cascade)).await?,
        C::CreateTrigger(statement) => Box::pin(triggers::create(cx, statement)).await?,
        C::ChangeTrigger {
            name,
            table,
            change,
        } => Box::pin(triggers::change(cx, &name.text, table, change)).await?,
    }
    Ok(tag)
}

pub(crate) fn language(cx: &Context, name: &str) -> Result<Language> {
    match name {
        "sql" => Ok(Language::Sql),
        "plpgsql" if cx.catalog().in_schema(Space::Extensions, 0, name).is_some() => {
            Ok(Language::Plpgsql)
        }
        "c" | "internal" => Err(Error::unsupported(format_args!("language \"{name}\""))),
        _ => Err(Error::new(
            code::UNDEFINED_OBJECT,
            format!("language \"{name}\" does not exist"),
        )),
    }
}

fn default(cx: &Context, expr: &ast::Expr, ty: Declared) -> Result<Expression> {
    expressions::check_nodes(expr, "DEFAULT expression", true)?;
    let mut binder = Binder::new(cx.catalog(), &cx.types, Vec::new()).with_notes();
    let value = binder.expression(expr, &Scope::empty(), "DEFAULT")?;
    if polymorphism(ty.0).is_none() {
        binder.coerce(value, ty.0, "DEFAULT")?;
    }
    binder.current_expression(expr, false)
}

fn parameter(cx: &Context, given: &syntax::Parameter, routine: &Routine) -> Result<Parameter> {
    let (mode, ty, earlier) = (
        given.mode,
        cx.catalog().signature_type(&given.ty)?,
        &routine.parameters,
    );
    let default = given
        .default
        .as_ref()
        .map(|expr| default(cx, expr, ty))
        .transpose()?;
    let parameter = Parameter {
        name: given.name.clone(),
        mode,
        ty,
        default,
    };
    let is_passed = mode.is_input() || routine.is_procedure;
    let clashes = |it: &Parameter| {
        it.name == given.name
            && ((it.mode.is_input() && mode.is_input())
                || (it.mode.is_output() && mode.is_output()))
    };
    if earlier.len() >= COLUMNS_MAX || (is_passed && routine.input_types().len() >= PARAMETERS_MAX)
    {
        Err(Error::new(
            code::TOO_MANY_ARGUMENTS,
            format!("functions cannot have more than {PARAMETERS_MAX} arguments"),
        ))
    } else if is_passed && earlier.iter().any(|it| it.mode == Mode::Variadic) {
        invalid("VARIADIC parameter must be the last input parameter")
    } else if mode == Mode::Variadic && parameter.repeated().is_none() {
        invalid("VARIADIC parameter must be an array")
    } else if !given.name.is_empty() && earlier.iter().any(clashes) {
        invalid(format!(
            "parameter name \"{}\" used more than once",
            given.name
        ))
    } else if given.default.is_some() && !mode.is_input() {
        invalid("only input parameters can have default values")
    } else if is_passed && given.default.is_none() && earlier.iter().any(|it| it.default.is_some())
    {
        invalid("input parameters after one with a default value must also have defaults")
    } else if routine.language != Language::Plpgsql
        && mode.is_input()
        && matches!(ty.0, TRIGGER | Type::VOID | Type::UNKNOWN | Type::RECORD)
    {
        invalid(format!(
            "SQL functions cannot have arguments of type {}",
            ty.0
        ))
    } else if matches!(ty.0, TRIGGER | Type::VOID | Type::UNKNOWN) {
        Err(Error::unsupported(format_args!(
            "a parameter of type {}",
            ty.0
        )))
    } else {
        Ok(parameter)
    }
}

fn result(cx: &Context, statement: &CreateRoutine, routine: &Routine) -> Result<Declared> {
    let outputs: Vec<_> = routine.outputs().map(|it| it.1.ty).collect();
    let implied = match (&outputs[..], routine.is_procedure) {
        ([], is_procedure) => is_procedure.then_some((Type::VOID, NO_MODIFIER)),
        ([only], false) => Some(*only),
        _ => Some((Type::RECORD, NO_MODIFIER)),
    };
    let result = match (
        statement
            .result
            .as_ref()
            .map(|it| cx.catalog().signature_type(it))
            .transpose()?,
        implied,
    ) {
        (Some(given), Some(implied)) if given != implied => {
            return invalid(format!(
                "function result type must be {} because of OUT parameters",
                implied.0
            ));
        }
        (Some(ty), _) | (_, Some(ty)) => ty,
        (None, None) => return invalid("function result type must be specified"),
    };
    let (inputs, family) = (routine.input_types(), |ty: &Declared| {
        polymorphism(ty.0).map(|it| it.1)
    });
    match result.0 {
        _ if outputs
            .iter()
            .chain([&result])
            .filter_map(family)
            .any(|it| inputs.iter().all(|ty| family(ty) != Some(it))) =>
        {
            invalid("cannot determine result data type").map_err(|error| {
                error.detail("A polymorphic result needs a polymorphic input of its family.")
            })
        }
        TRIGGER | Type::UNKNOWN if routine.language != Language::Plpgsql => {
            invalid(format!("SQL functions cannot return type {}", result.0))
        }
        TRIGGER if !inputs.is_empty() => {
            invalid("trigger functions cannot have declared arguments")
        }
        Type::UNKNOWN => Err(Error::unsupported("a result of type unknown")),
        _ => Ok(result),
    }
}

fn set_attribute(cx: &mut Context, routine: &mut Routine, attribute: &Attribute) -> Result<()> {
    match attribute {
        Attribute::SecurityDefiner(is_on) => routine.is_security_definer = *is_on,
        Attribute::Reset(name) => routine
            .settings
            .retain(|it| name.as_ref().is_some_and(|name| it.0 != spelling(name))),
        Attribute::Set(name, values) => {
            let setting = (
                spelling(name).to_owned(),
                joined(name, values)?.map_or_else(|| cx.show(name), Ok)?,
            );
            let outer = cx.override_settings(std::slice::from_ref(&setting))?;
            cx.restore_settings(outer, std::slice::from_ref(&setting))?;
            match routine.settings.iter_mut().find(|it| it.0 == setting.0) {
                Some(old) => *old = setting,
                None => routine.settings.push(setting),
            }
        }
        _ if routine.is_procedure => return invalid("invalid attribute in procedure definition"),
        Attribute::Volatility(b'i') => routine.volatility = Volatility::Immutable,
        Attribute::Volatility(b's') => routine.volatility = Volatility::Stable,
        Attribute::Volatility(_) => routine.volatility = Volatility::Volatile,
        Attribute::Parallel(letter) => routine.parallel = *letter,
        Attribute::Strict(is_on) => routine.is_strict = *is_on,
        Attribute::Leakproof(true) if !cx.catalog().actor.is_superuser() => {
            return super::roles::denied("only superuser can define a leakproof function");
        }
        Attribute::Leakproof(is_on) => routine.is_leakproof = *is_on,
        Attribute::Cost(cost) => routine.cost = *cost,
        Attribute::Rows(rows) if routine.returns_set => routine.rows = *rows,
        Attribute::Rows(_) => {
            return Err(Error::new(
                code::INVALID_PARAMETER_VALUE,
                "ROWS is not applicable when function does not return a set",
            ));
        }
    }
    cx.cancel.check()
}

/// Gives a routine a body in the stored form of a view.
fn store_body(
    cx: &Context,
    name: &str,
    routine: &mut Routine,
    statements: &[ast::Statement],
) -> Result<()> {
    if routine.is_polymorphic() {
        return invalid(
            "SQL function with unquoted function body cannot have polymorphic arguments",
        );
    }
    let (mut body, mut uses) = (String::new(), std::collections::BTreeSet::new());
    for statement in statements {
        let StatementKind::Query(query) = &statement.kind else {
            return Err(
                Error::unsupported("a statement that writes in BEGIN ATOMIC")
                    .hint("Give the body as a string: AS $$ ... $$."),
            );
        };
        let view = bind_body(cx, name, routine, query)?.stored_view(query)?;
        body += &(view.text + ";");
        uses.extend(view.uses);
    }
    (routine.body, routine.uses) = (body, Vec::from_iter(uses));
    Ok(())
}

fn define(cx: &mut Context, statement: &CreateRoutine) -> Result<Routine> {
    let given = statement
        .language
        .as_deref()
        .map(|name| language(cx, name))
        .transpose()?;
    let (language, text, statements) = match (&statement.body, given) {
        (Body::Text(text), Some(language)) => (language, &**text, None),
        (Body::Text(_), None) => return invalid("no language specified"),
        (_, Some(Language::Plpgsql)) => {
            return invalid("inline SQL function body only valid for language SQL");
        }
        (Body::Return(only), _) => (Language::Return, "", Some(std::slice::from_ref(only))),
        (Body::Atomic(all), _) => (Language::Atomic, "", Some(&all[..])),
    };
    let mut routine = Routine {
        is_procedure: statement.is_procedure,
        returns_set: statement.returns_set,
        ..Routine::new(language, text.to_owned())
    };
    statement
        .attributes
        .iter()
        .try_for_each(|it| set_attribute(cx, &mut routine, it))?;
    for given in &statement.parameters {
        routine.parameters.push(parameter(cx, given, &routine)?);
    }
    routine.result = result(cx, statement, &routine)?;
    if let Some(statements) = statements {
        store_body(cx, &statement.name.name, &mut routine, statements)?;
    }
    if routine.body.len() > BODY_BYTES_MAX {
        return Err(Error::new(
            code::PROGRAM_LIMIT_EXCEEDED,
            format!("the body of a routine can have at most {BODY_BYTES_MAX} bytes"),
        ));
    }
    Ok(routine)
}

/// `OR REPLACE` must keep all that callers rely on.
fn check_replacement(old: &Routine, new: &Routine) -> Result<()> {
    let outputs = |it: &Routine| {
        it.outputs()
            .map(|it| (it.1.name.clone(), it.1.ty))
            .collect::<Vec<_>>()
    };
    if old.is_procedure != new.is_procedure {
        return Err(Error::new(
            code::WRONG_OBJECT_TYPE,
            "cannot change routine kind",
        ));
    } else if (old.result, old.returns_set) != (new.result, new.returns_set)
        || (old.result.0 == Type::RECORD && outputs(old) != outputs(new))
    {
        return invalid("cannot change return type of existing function");
    }
    let [old, new] = [old, new].map(|it| it.parameters.iter().filter(|it| it.mode.is_input()));
    for (old, new) in old.zip(new) {
        if !old.name.is_empty() && old.name != new.name {
            return invalid(format!(
                "cannot change name of input parameter \"{}\"",
                old.name
            ));
        } else if old.default.is_some() && new.default.is_none() {
            return invalid("cannot remove parameter defaults from existing function");
        }
    }
    Ok(())
}

/// Reserves a name, and finds the routine that has it with the same parameters.
async fn reserve(cx: &mut Context, named: &Named, routine: &Routine) -> Result<Option<u32>> {
    if !is_temporary(named.schema) {
        cx.lock(
            &[(
                LockName::Name(named.schema, &named.name),
                LockMode::Exclusive,
            )],
            Wait::Queue,
        )
        .await?;
        cx.advance().await?;
    }
    let mut all = cx
        .catalog()
        .routines_named(&named.name)
        .filter_map(|oid| cx.catalog().routine(oid));
    Ok(all
        .find(|it| it.0.schema == named.schema && it.1.input_types() == routine.input_types())
        .map(|it| it.0.oid))
}

/// Locks a routine, and restarts the statement if another transaction has changed it meanwhile.
async fn lock(cx: &mut Context, need: Need, oid: u32) -> Result<(Named, Routine)> {
    cx.catalog()
        .object(oid)
        .map_or(Ok(()), |it| need.check(cx.catalog(), it))?;
    let version = cx.catalog().version(oid);
    names::lock_oid(cx, oid, LockMode::AccessExclusive).await?;
    let found = cx
        .catalog()
        .routine(oid)
        .filter(|_| cx.catalog().version(oid) == version);
    found
        .map(|it| (Named::clone(it.0), Routine::clone(it.1)))
        .ok_or_else(|| cx.restart())
}

async fn create(cx: &mut Context, statement: &CreateRoutine) -> Result<()> {
    let (schema, routine) = (
        names::creation_schema(cx, &statement.name)?,
        Arc::new(define(cx, statement)?),
    );
    let mut named = Named::new(
        0,
        schema,
        &statement.name.name,
        Definition::Routine(routine.clone()),
    );
    cx.catalog().check_create(schema)?;
    match reserve(cx, &named, &routine).await? {
        None => named.oid = storages::new_id(cx, schema).await?,
        Some(oid) if statement.replaces => {
            let old = lock(cx, Need::Ownership, oid).await?;
            check_replacement(&old.1, &routine)
                .map_err(|error| error.hint(format!("Drop the {} first.", old.1.noun())))?;
            (named.oid, named.comment) = (oid, old.0.comment);
        }
        Some(_) => {
            return Err(Error::new(
                code::DUPLICATE_FUNCTION,
                format!(
                    "function \"{}\" already exists with same argument types",
                    named.name
                ),
            ));
        }
    }
    let named = Arc::new(named);
    storages::write(cx, Object::Named(named.clone())).await?;
    if cx.show("check_function_bodies")? == "on" {
        let call = Arc::new(RoutineCall::new((&named, &routine), &Ok)?);
        cx.invoke(&call, Vec::new(), Purpose::Validation).await?;
    }
    Ok(())
}

async fn change(cx: &mut Context, name: &RoutineName, how: &RoutineChange) -> Result<()> {
    let oid = cx.catalog().find_routine(name)?.oid;
    let (mut named, mut routine) = lock(cx, Need::Ownership, oid).await?;
    match how {
        RoutineChange::Attributes(all) => all
            .iter()
            .try_for_each(|it| set_attribute(cx, &mut routine, it))?,
        RoutineChange::Rename(new) => named.name.clone_from(&new.text),
        RoutineChange::SetSchema(new) => {
            named.schema = cx.catalog().creation_schema(Some(&new.text))?
        }
        RoutineChange::Comment(text) => named.comment.clone_from(text),
    }
    if is_temporary(named.schema) != is_temporary(oid) {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            "cannot move objects into or out of temporary schemas",
        ));
    } else if reserve(cx, &named, &routine)
        .await?
        .is_some_and(|other| other != oid)
    {
        let (types, schema) = (
            cx.catalog().type_list(&routine.input_types(), ", "),
            cx.catalog().schema_name(named.schema),
        );
        return Err(Error::new(
            code::DUPLICATE_FUNCTION,
            format!(
                "function {}({types}) already exists in schema \"{schema}\"",
                named.name
            ),
        ));
    }
    named.definition = Definition::Routine(Arc::new(routine));
    storages::write(cx, Object::Named(Arc::new(named))).await
}

async fn remove(
    cx: &mut Context,
    all: &[RoutineName],
    if_exists: bool,
    is_cascade: bool,
) -> Result<()> {
    const MISSING: [&str; 3] = [
        code::UNDEFINED_FUNCTION,
        code::UNDEFINED_OBJECT,
        code::INVALID_SCHEMA_NAME,
    ];
    let mut roots = Vec::new();
    for name in all {
        cx.checkpoint().await?;
        match cx.catalog().find_routine(name).map(|it| it.oid) {
            Ok(oid) => roots.push(Item::Object(lock(cx, Need::Removal, oid).await?.0.oid)),
            Err(mut error) => {
                if error.code == code::FEATURE_NOT_SUPPORTED {
                    error = super::other_objects::built_in_obstacle(cx, name, if_exists)
                        .unwrap_or(error);
                } else if if_exists && error.code == code::UNDEFINED_FUNCTION {
                    let bare = || format!("{} {}() does not exist", name.kind, name.name.name);
                    error.message = name
                        .parameters
                        .as_ref()
                        .map_or_else(bare, |_| error.message.replace(", ", ","));
                }
                names::skip_missing(cx, if_exists && MISSING.contains(&error.code), error)?;
            }
        }
    }
    dependencies::remove(cx, &roots, is_cascade).await
}
