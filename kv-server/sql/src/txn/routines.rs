//! What statements and the routines that they call know of each other.
//!
//! Routines run statements, so their interpreter is a part of `session`. The layers below reach it through [`Context::invoke`].

use std::any::Any;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flotilla_sql_store::Pending;
use flotilla_sql_syntax::plpgsql::{Namespace, Slot};
use flotilla_sql_types::{Error, Modifier, Result, Shape, Value, code};

use super::account::Charge;
use super::constraints::Events;
use super::context::{Context, View};
use super::spill::{Records, RowQueue};
use crate::schema::routine::{Declared, Routine};
use crate::schema::{Named, Table};

pub(crate) type Interpreter =
    for<'a> fn(&'a mut Context, Invocation) -> Pending<'a, Result<Returned>>;

/// A routine with the types of one call.
pub(crate) struct RoutineCall {
    pub(crate) named: Arc<Named>,
    pub(crate) routine: Arc<Routine>,
    /// Those of all parameters.
    pub(crate) types: Vec<Declared>,
    pub(crate) result: Declared,
    /// The fields of a `record`, if output parameters or the caller define them.
    pub(crate) fields: Option<(Shape, Vec<Modifier>)>,
    /// The collation that the arguments give the routine's variables, unless it is the default or makes no difference.
    pub(crate) collation: Option<&'static str>,
    /// Whether the caller passes a value with a collation, if only the default. That replaces the collations of domains.
    pub(crate) has_collation: bool,
}

impl PartialEq for RoutineCall {
    fn eq(&self, other: &Self) -> bool {
        self.named.oid == other.named.oid
            && self.types == other.types
            && self.fields == other.fields
            && self.collation == other.collation
            && self.has_collation == other.has_collation
    }
}

impl RoutineCall {
    /// `resolve` replaces polymorphic types.
    pub(crate) fn new(
        (named, routine): (&Arc<Named>, &Arc<Routine>),
        resolve: &dyn Fn(Declared) -> Result<Declared>,
    ) -> Result<Self> {
        let types = routine
            .parameters
            .iter()
            .map(|it| resolve(it.ty))
            .collect::<Result<Vec<_>>>()?;
        let (mut shape, mut modifiers) = (Vec::new(), Vec::new());
        for (at, output) in routine.outputs() {
            let name = if output.name.is_empty() {
                format!("column{}", shape.len() + 1)
            } else {
                output.name.clone()
            };
            shape.push((name, types[at].0));
            modifiers.push(types[at].1);
        }
        let fields =
            (shape.len() > usize::from(!routine.is_procedure)).then(|| (shape.into(), modifiers));
        Ok(Self {
            named: named.clone(),
            routine: routine.clone(),
            types,
            result: resolve(routine.result)?,
            collation: None,
            has_collation: false,
            fields,
        })
    }
}

pub(crate) struct Invocation {
    pub(crate) call: Arc<RoutineCall>,
    /// The values of the input parameters; for a trigger, `OLD` and `NEW`.
    pub(crate) arguments: Vec<Value>,
    pub(crate) purpose: Purpose,
}

pub(crate) enum Purpose {
    Call {
        may_commit: bool,
    },
    Trigger(Firing),
    /// Checks the body without running it.
    Validation,
}

#[derive(Clone)]
pub(crate) struct Firing {
    pub(crate) table: Arc<Table>,
    /// A position among the table's triggers.
    pub(crate) trigger: usize,
    pub(crate) event: u8,
    /// The rows of the old and the new transition table.
    pub(crate) transitions: [Records; 2],
}

#[derive(Default)]
pub(crate) struct Returned {
    pub(crate) value: Value,
    /// The result of a function that returns a set. Each row has one value.
    pub(crate) rows: RowQueue,
}

/// The type that a variable has when a statement is bound.
pub(crate) struct VariableType {
    pub(crate) ty: Declared,
    /// The fields of a record, if they are known.
    pub(crate) shape: Option<Shape>,
    pub(crate) collation: Option<String>,
    /// Those of the fields in `shape`. It is empty if all have the default.
    pub(crate) field_collations: Vec<Option<&'static str>>,
    /// Whether the binder has looked at it.
    pub(crate) is_used: AtomicBool,
}

impl VariableType {
    pub(crate) fn new(ty: Declared, value: &Value) -> Self {
        let shape = if let Value::Record(record) = value {
            Some(record.shape.clone())
        } else {
            None
        };
        Self {
            ty,
            shape,
            collation: None,
            field_collations: Vec::new(),
            is_used: AtomicBool::new(false),
        }
    }
}

/// A variable, or one of its fields.
pub(crate) type Reference = (Slot, Option<usize>);

/// The variables that one statement of a routine can name. The binder turns them into parameters.
pub(crate) struct Variables {
    pub(crate) names: Arc<Namespace>,
    pub(crate) scope: usize,
    pub(crate) slots: Vec<VariableType>,
    /// The trigger whose transition tables are visible.
    pub(crate) trigger: Option<(Arc<Table>, usize)>,
    /// Whether the statement is built in or in its stored form, so that the search path does not apply.
    pub(crate) is_in_definition: bool,
    references: Mutex<Vec<Reference>>,
}

impl Variables {
    pub(crate) fn new(names: Arc<Namespace>, slots: Vec<VariableType>) -> Self {
        Self {
            scope: names.last_scope(),
            names,
            slots,
            trigger: None,
            is_in_definition: false,
            references: Mutex::default(),
        }
    }

    /// The source of each parameter. The list only grows, so all plans of the statement agree on it.
    pub(crate) fn references(&self) -> MutexGuard<'_, Vec<Reference>> {
        self.references
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The parameters, given the values of all variables.
    pub(crate) fn parameters(&self, values: &[Value]) -> Vec<Value> {
        let value = |&(slot, field): &Reference| match (&values[slot], field) {
            (Value::Record(record), Some(at)) => record.values.get(at).cloned().unwrap_or_default(),
            (whole, _) => whole.clone(),
        };
        self.references().iter().map(value).collect()
    }
}

/// The changes of one kind that a statement has made to a table with triggers, those of cascades included.
#[derive(Clone)]
pub(crate) struct Changed {
    pub(crate) table: u32,
    pub(crate) event: u8,
    pub(crate) transitions: [Records; 2],
    /// How often the triggers `AFTER STATEMENT` were queued. Only the last time counts.
    pub(crate) round: i64,
    /// Whether a trigger has seen the transition tables. Later cascades then count as another statement.
    pub(crate) is_closed: bool,
}

/// The context of the triggers that fire at the end of the statement.
#[derive(Clone, Default)]
pub(crate) struct DueTriggers {
    pub(crate) changed: Vec<Changed>,
}

/// A session's state for routines, triggers and cursors.
#[derive(Default)]
pub(crate) struct Routines {
    /// The number of calls in progress, and of those by triggers.
    pub(crate) depth: usize,
    pub(crate) trigger_depth: usize,
    /// Those of the running statement.
    pub(crate) variables: Option<Arc<Variables>>,
    /// The cause of the innermost call, if that is a trigger.
    pub(crate) firing: Option<Firing>,
    pub(crate) due: Option<Box<DueTriggers>>,
    /// Whether the next statement needs a new view even in a function that is not volatile.
    pub(crate) is_view_stale: bool,
    /// The tables that statements in progress are changing.
    pub(crate) busy: Vec<u32>,
    pub(super) raised_bytes: usize,
    /// Counts the queued notices, and their copy in the output.
    pub(crate) raised_memory: Option<Charge>,
    /// Counts the writes to tables that were busy, the transactions that routines have ended, and all portals.
    pub(crate) reentries: u64,
    pub(crate) commits: u64,
    pub(crate) portals: u64,
    /// The part whose types only `session` knows.
    pub(crate) session: Option<Box<dyn Any + Send + Sync>>,
    /// The interpreter's part, with the frames that it keeps.
    pub(crate) calls: Option<Box<dyn Any + Send + Sync>>,
}

/// The state of a statement that waits for a routine.
pub(crate) struct Suspended {
    view: View,
    parameters: Vec<Value>,
    scratch: Option<Box<dyn Any + Send + Sync>>,
    events: Events,
    due: Option<Box<DueTriggers>>,
    variables: Option<Arc<Variables>>,
    firing: Option<Firing>,
    is_view_stale: bool,
    is_in_block: bool,
}

impl Context {
    pub(crate) async fn invoke(
        &mut self,
        call: &Arc<RoutineCall>,
        arguments: Vec<Value>,
        purpose: Purpose,
    ) -> Result<Returned> {
        let interpreter = self
            .shared
            .interpreter
            .ok_or_else(|| Error::internal("the engine cannot run routines"))?;
        interpreter(
            self,
            Invocation {
                call: call.clone(),
                arguments,
                purpose,
            },
        )
        .await
    }

    pub(crate) fn suspend(&mut self, firing: Option<Firing>) -> Suspended {
        self.routines.depth += 1;
        self.routines.trigger_depth += usize::from(firing.is_some());
        Suspended {
            view: self.view.clone(),
            parameters: std::mem::take(&mut self.parameters),
            scratch: self.scratch.take(),
            events: std::mem::take(self.due_events()),
            due: self.routines.due.take(),
            variables: self.routines.variables.take(),
            firing: std::mem::replace(&mut self.routines.firing, firing),
            is_view_stale: self.routines.is_view_stale,
            is_in_block: std::mem::replace(&mut self.is_in_block, true),
        }
    }

    pub(crate) fn resume(&mut self, outer: Suspended) {
        *self.due_events() = outer.events;
        (self.view, self.parameters, self.scratch, self.is_in_block) = (
            outer.view,
            outer.parameters,
            outer.scratch,
            outer.is_in_block,
        );
        let routines = &mut self.routines;
        routines.depth -= 1;
        routines.trigger_depth -= usize::from(routines.firing.is_some());
        (routines.due, routines.variables, routines.firing) =
            (outer.due, outer.variables, outer.firing);
        routines.is_view_stale = outer.is_view_stale;
    }

    /// Marks the start or the end of a routine's statement, so that no statement releases the locks of another as needless.
    pub(crate) fn separate_statements(&mut self) {
        self.txn.statement += 1;
        self.end_shared_round();
    }

    /// Fails if a routine is about to redefine a table under a statement that is writing to it.
    pub(super) fn check_not_busy(&self, oid: u32) -> Result<()> {
        match self.catalog().object(oid) {
            Some(table) if self.routines.depth > 0 && self.routines.busy.contains(&oid) => {
                let text = format!(
                    "cannot alter \"{}\" because it is being used by active queries in this session",
                    table.name()
                );
                Err(Error::new(code::OBJECT_IN_USE, text))
            }
            _ => Ok(()),
        }
    }
}
