//! The state of one call, and its start and end.

use std::sync::Arc;

use flotilla_sql_syntax::ast::routine::fires;
use flotilla_sql_syntax::plpgsql::{Address, Program, Returns, Signature, VariableType};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, Value, budget, code, shape};

use super::calls;
use super::control::Region;
use super::fragments::Bound;
use super::values::RowShapes;
use crate::query::Expr;
use crate::schema::Catalog;
use crate::schema::routine::{Declared, Language, TRIGGER, polymorphism};
use crate::txn::{Charge, Context, Reservation, Returned, RoutineCall, RowQueue};

/// An upper estimate of the bytes that the compiler needs for each byte of a body, and of those that the program keeps.
const COMPILER_FACTOR: usize = 96;
const PROGRAM_FACTOR: usize = 4;
/// A longer body is compiled on a thread that serves no other clients.
const SHORT_BODY_BYTES: usize = 16 << 10;

pub(super) struct Compiled {
    pub(super) program: Program,
    /// The routine as the context of an error names it.
    title: String,
    reads_trigger_data: bool,
    _memory: Charge,
}

/// The place that a call has reached.
pub(super) struct Position {
    compiled: Arc<Compiled>,
    pub(super) address: Address,
    /// The statement that it is running.
    pub(super) statement: Option<Arc<str>>,
}

impl Position {
    /// The lines that it adds to the context of an error.
    pub(super) fn describe(&self) -> String {
        const SHOWN_BYTES_MAX: usize = 4 << 10;
        let title = &self.compiled.title;
        match (
            self.compiled.program.steps.get(self.address),
            &self.statement,
        ) {
            (None, _) => title.clone(),
            (Some(step), _) if step.place.is_empty() => format!("{title} statement {}", step.line),
            (Some(step), None) => format!("{title} line {} {}", step.line, step.place),
            (Some(step), Some(text)) => {
                format!(
                    "SQL statement \"{}\"\n{title} line {} {}",
                    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)],
                    step.line,
                    step.place
                )
            }
        }
    }
}

pub(super) fn position(cx: &mut Context) -> &mut Position {
    calls(cx)
        .positions
        .last_mut()
        .expect("a call is in progress")
}

pub(super) struct Frame {
    pub(super) compiled: Arc<Compiled>,
    pub(super) call: Arc<RoutineCall>,
    /// The catalog for which the fragments and the conversions are bound.
    pub(super) catalog: Arc<Catalog>,
    /// Whether the declarations were resolved in another catalog.
    pub(super) is_outdated: bool,
    pub(super) fragments: Vec<Option<Arc<Bound>>>,
    pub(super) conversions: Vec<((Type, Declared), Expr)>,
    /// The type of each variable. `record` and `unknown` stand for the type of the value, which is in `actual`.
    pub(super) declared: Vec<Declared>,
    pub(super) actual: Vec<Type>,
    pub(super) values: Vec<Value>,
    pub(super) shapes: RowShapes,
    /// The bytes of each value that the call has assigned, and their sum. `memory` has the greatest sum so far.
    pub(super) sizes: Vec<usize>,
    pub(super) bytes: usize,
    pub(super) memory: Reservation,
    /// The next step.
    pub(super) next: Address,
    pub(super) regions: Vec<Region>,
    /// The last elements of arrays in `values`. See `appends`.
    pub(super) appended: std::collections::BTreeMap<usize, Vec<Value>>,
    pub(super) row_count: u64,
    /// The result so far, if it is a set.
    pub(super) rows: RowQueue,
    pub(super) may_commit: bool,
}

fn compile(call: &RoutineCall, cx: &Context) -> Result<Compiled> {
    let (name, routine) = (&call.named.name, &call.routine);
    let mut memory = cx.cancel.charge(COMPILER_FACTOR * routine.body.len())?;
    let (program, title) = if routine.language == Language::Plpgsql {
        let returns = match routine.result.0 {
            _ if routine.is_procedure => Returns::Procedure,
            _ if routine.outputs().next().is_some() => Returns::Outputs,
            Type::VOID => Returns::Void,
            TRIGGER => Returns::Trigger,
            _ => Returns::Value,
        };
        let signature = Signature {
            name,
            parameters: routine.parameters.iter().map(|it| &*it.name).collect(),
            returns,
            returns_set: routine.returns_set,
        };
        let parsed = Program::parse(&routine.body, &signature, || {
            budget::spend(32 * budget::STEP).is_err()
        });
        budget::take_failure()?;
        let program = parsed.map_err(|error| {
            let line = routine.body[..error.offset].matches('\n').count() + 1;
            Error::new(error.code, error.message).context(format!(
                "compilation of PL/pgSQL function \"{name}\" near line {line}"
            ))
        })?;
        let shown = if call.named.oid == 0 {
            name.clone()
        } else {
            cx.catalog().routine_signature((&call.named, routine))
        };
        (program, format!("PL/pgSQL function {shown}"))
    } else {
        let program = Program::of_sql(
            &routine.body,
            routine.sql_names(name),
            routine.parameters.len(),
            routine.result.0 != Type::VOID,
        );
        (program, format!("SQL function \"{name}\""))
    };
    memory.resize(
        PROGRAM_FACTOR
            * (routine.body.len()
                + size_of_val(&*program.steps)
                + size_of_val(&*program.variables)),
    )?;
    Ok(Compiled {
        program,
        title,
        reads_trigger_data: routine.body.to_ascii_lowercase().contains("tg_"),
        _memory: memory,
    })
}

fn declared_types(
    program: &Program,
    call: &RoutineCall,
    catalog: &Catalog,
) -> Result<Vec<Declared>> {
    let mut all = Vec::with_capacity(program.variables.len());
    for (slot, variable) in program.variables.iter().enumerate() {
        all.push(match &variable.ty {
            VariableType::Parameter => call.types[slot],
            VariableType::Result => call.result,
            VariableType::Like(other) => all[*other],
            VariableType::Any => (Type::UNKNOWN, NO_MODIFIER),
            VariableType::Row(name) => (
                Type::row_of(catalog.row_source(name.schema.as_deref(), &name.name)?.oid),
                NO_MODIFIER,
            ),
            VariableType::Declared(reference) => match catalog.referenced_type(reference)? {
                (ty, _)
                    if matches!(ty, Type::VOID | Type::UNKNOWN | TRIGGER)
                        || polymorphism(ty).is_some() =>
                {
                    return Err(Error::new(
                        code::FEATURE_NOT_SUPPORTED,
                        format!("variable \"{}\" has pseudo-type {ty}", variable.name),
                    ));
                }
                declared => declared,
            },
        });
        if let Some(name) = &variable.collation {
            let name = flotilla_sql_syntax::ast::Name {
                text: name.clone(),
                offset: 0,
            };
            crate::ddl::options::collation(Some(&name), all[slot].0)?;
        }
    }
    Ok(all)
}

impl Frame {
    pub(super) async fn new(call: &Arc<RoutineCall>, cx: &mut Context) -> Result<Box<Self>> {
        if call.routine.body.len() > SHORT_BODY_BYTES {
            cx.cancel.leave_shared_thread().await?;
        }
        let compiled = Arc::new(compile(call, cx)?);
        Ok(Box::new(Self {
            declared: declared_types(&compiled.program, call, cx.catalog())?,
            fragments: vec![None; compiled.program.fragments.len()],
            compiled,
            call: call.clone(),
            catalog: cx.catalog().clone(),
            is_outdated: false,
            conversions: Vec::new(),
            actual: Vec::new(),
            values: Vec::new(),
            shapes: RowShapes::default(),
            sizes: Vec::new(),
            bytes: 0,
            memory: cx.reservation(),
            next: 0,
            regions: Vec::new(),
            appended: Default::default(),
            row_count: 0,
            rows: RowQueue::default(),
            may_commit: false,
        }))
    }

    pub(super) fn serves(&self, call: &Arc<RoutineCall>, catalog: *const Catalog) -> bool {
        Arc::as_ptr(&self.catalog) == catalog
            && (Arc::ptr_eq(&self.call, call)
                || (self.call.routine == call.routine && self.call == *call))
    }

    /// Sets the variables for a new call.
    pub(super) fn start(&mut self, arguments: Vec<Value>, cx: &Context) {
        self.actual.clear();
        self.actual.extend(self.declared.iter().map(|it| it.0));
        self.values.resize(self.declared.len(), Value::Null);
        self.sizes.resize(self.declared.len(), 0);
        self.set_found(false);
        let Some(firing) = &cx.routines.firing else {
            let inputs = self
                .values
                .iter_mut()
                .zip(&self.call.routine.parameters)
                .filter(|it| it.1.mode.is_input());
            return inputs
                .zip(arguments)
                .for_each(|((variable, _), value)| *variable = value);
        };
        let (table, trigger, old) = (
            &firing.table,
            &firing.table.triggers[firing.trigger],
            self.compiled.program.found + 1,
        );
        self.actual[old..old + 2].fill(Type::row_of(table.oid));
        self.values[old..]
            .iter_mut()
            .zip(arguments)
            .for_each(|(variable, value)| *variable = value);
        if self.compiled.reads_trigger_data {
            let event = fires::EVENTS
                .iter()
                .find(|it| it.0 == firing.event)
                .map_or("", |it| it.1);
            let (name, arguments) = (Value::text(&table.name), &trigger.arguments);
            let data = [
                Value::text(&trigger.name),
                Value::text(trigger.when()),
                Value::text(trigger.level()),
                Value::text(event),
                Value::Int(table.oid.into()),
                name.clone(),
                name,
                Value::text(cx.catalog().schema_name(table.schema)),
                Value::Int(arguments.len() as i64),
                if arguments.is_empty() {
                    Value::Null
                } else {
                    let all = arguments.iter().map(|it| Value::text(it)).collect();
                    shape::bounded(all, &[arguments.len()], &[0]).unwrap_or(Value::Null)
                },
            ];
            self.values[old + 2..]
                .iter_mut()
                .zip(data)
                .for_each(|(variable, value)| *variable = value);
        }
    }

    pub(super) fn set_found(&mut self, is_found: bool) {
        self.values[self.compiled.program.found] = Value::Bool(is_found);
    }

    pub(super) async fn run(
        &mut self,
        arguments: Vec<Value>,
        cx: &mut Context,
    ) -> Result<Returned> {
        let compiled = self.compiled.clone();
        self.start(arguments, cx);
        calls(cx).positions.push(Position {
            compiled: compiled.clone(),
            address: 0,
            statement: None,
        });
        let result = self.interpret(&compiled.program, cx).await;
        self.jump(Address::MAX, cx);
        calls(cx).positions.pop();
        self.values.clear();
        self.sizes.clear();
        self.appended.clear();
        self.memory.clear();
        (self.bytes, self.next, self.row_count) = (0, 0, 0);
        let rows = std::mem::take(&mut self.rows);
        result.map(|value| Returned { value, rows })
    }
}
