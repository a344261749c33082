//! The statements about functions, procedures and triggers. A *routine* is a function or a procedure.
//!
//! This module is internal: any release may change it.

use crate::ast::{Expr, ExprKind, Name, QualifiedName, Statement, TypeName};

/// The schema of the calls that stand for syntax which [`ExprKind`] lacks.
pub(crate) const SYNTAX: &str = "pg_oid";
/// `name => value` is a call with the name as a string, and the value.
pub(crate) const NAMED: &str = "named";
/// `VARIADIC value`.
pub const VARIADIC: &str = "variadic";
/// `f() AS t(a int)` is a call with `f()`, and a typed null for each column. The alias has the names.
pub const DEFINED: &str = "defined";
/// In `SET (a, b) = (SELECT ...)` each value is such a call. The first has the subquery and the number of columns.
pub const SELECTED: &str = "selected";
/// `a[1:2][:3]` is one slice, whose lower bound is a call with both bounds of each dimension. An absent one is `DEFAULT`.
pub(crate) const BOUNDS: &str = "bounds";

/// The operands of an expression, if it is the syntax with this name.
pub fn operands_of<'a>(expr: &'a Expr, syntax: &str) -> Option<&'a [Expr]> {
    match &expr.kind {
        ExprKind::Call(call)
            if call.name.schema.as_deref() == Some(SYNTAX) && call.name.name == syntax =>
        {
            Some(&call.arguments)
        }
        _ => None,
    }
}

/// The lower and the upper bound of each dimension of a slice.
pub fn slice_bounds<'a>(low: Option<&'a Expr>, high: Option<&'a Expr>) -> Vec<Option<&'a Expr>> {
    let given = |bound: &'a Expr| (!matches!(bound.kind, ExprKind::Default)).then_some(bound);
    match low.and_then(|low| operands_of(low, BOUNDS)) {
        Some(all) => all.iter().map(given).collect(),
        None => vec![low, high],
    }
}

/// An argument of a call.
pub struct Argument<'a> {
    pub name: Option<&'a str>,
    pub is_variadic: bool,
    pub value: &'a Expr,
}

impl<'a> Argument<'a> {
    pub fn of(expr: &'a Expr) -> Self {
        let (is_variadic, expr) = match operands_of(expr, VARIADIC) {
            Some([inner]) => (true, inner),
            _ => (false, expr),
        };
        let (name, value) = match operands_of(expr, NAMED) {
            Some(
                [
                    Expr {
                        kind: ExprKind::String(name),
                        ..
                    },
                    value,
                ],
            ) => (Some(&**name), value),
            _ => (None, expr),
        };
        Self {
            name,
            is_variadic,
            value,
        }
    }
}

#[derive(Clone, Debug)]
pub enum RoutineCommand {
    Create(Box<CreateRoutine>),
    Change(RoutineName, RoutineChange),
    Drop {
        names: Vec<RoutineName>,
        if_exists: bool,
        is_cascade: bool,
    },
    CreateTrigger(Box<CreateTrigger>),
    ChangeTrigger {
        name: Name,
        table: QualifiedName,
        change: TriggerChange,
    },
}

/// A type, or that of a column: `t.a%TYPE`.
#[derive(Clone, Debug)]
pub enum TypeReference {
    Named(TypeName),
    Column(QualifiedName),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    In,
    Out,
    InOut,
    Variadic,
    /// A column of `RETURNS TABLE`.
    Table,
}

impl Mode {
    pub fn is_input(self) -> bool {
        matches!(self, Self::In | Self::InOut | Self::Variadic)
    }

    pub fn is_output(self) -> bool {
        matches!(self, Self::Out | Self::InOut | Self::Table)
    }
}

#[derive(Clone, Debug)]
pub struct Parameter {
    /// Empty if it has none.
    pub name: String,
    pub mode: Mode,
    pub ty: TypeReference,
    pub default: Option<Expr>,
}

#[derive(Clone, Debug)]
pub struct RoutineName {
    /// `function`, `procedure` or `routine`.
    pub kind: &'static str,
    pub name: QualifiedName,
    pub parameters: Option<Vec<Parameter>>,
}

#[derive(Clone, Debug)]
pub struct CreateRoutine {
    pub name: QualifiedName,
    pub replaces: bool,
    pub is_procedure: bool,
    pub parameters: Vec<Parameter>,
    pub result: Option<TypeReference>,
    pub returns_set: bool,
    pub language: Option<String>,
    pub attributes: Vec<Attribute>,
    pub body: Body,
}

#[derive(Clone, Debug)]
pub enum Body {
    Text(String),
    /// `RETURN value`, as a `SELECT`.
    Return(Statement),
    Atomic(Vec<Statement>),
}

#[derive(Clone, Debug)]
pub enum Attribute {
    /// The letter of `provolatile`.
    Volatility(u8),
    /// The letter of `proparallel`.
    Parallel(u8),
    Strict(bool),
    SecurityDefiner(bool),
    Leakproof(bool),
    Cost(f32),
    Rows(f32),
    /// No values mean `FROM CURRENT`.
    Set(String, Vec<String>),
    /// `None` is `ALL`.
    Reset(Option<String>),
}

#[derive(Clone, Debug)]
pub enum RoutineChange {
    Attributes(Vec<Attribute>),
    Rename(Name),
    SetSchema(Name),
    Comment(Option<String>),
}

/// The bits of `pg_trigger.tgtype`.
pub mod fires {
    pub const ROW: u8 = 1;
    pub const BEFORE: u8 = 2;
    pub const AFTER: u8 = 0;
    pub const INSERT: u8 = 4;
    pub const DELETE: u8 = 8;
    pub const UPDATE: u8 = 16;
    pub const TRUNCATE: u8 = 32;
    pub const INSTEAD: u8 = 64;
    pub const EVENTS: [(u8, &str); 4] = [
        (INSERT, "INSERT"),
        (DELETE, "DELETE"),
        (UPDATE, "UPDATE"),
        (TRUNCATE, "TRUNCATE"),
    ];
}

#[derive(Clone, Debug)]
pub struct CreateTrigger {
    pub name: Name,
    pub table: QualifiedName,
    pub replaces: bool,
    /// See [`fires`].
    pub kind: u8,
    pub columns: Vec<Name>,
    /// For a constraint trigger: whether it is deferrable, and whether initially deferred.
    pub constraint: Option<(bool, bool)>,
    pub referenced: Option<QualifiedName>,
    /// The names of the old and the new transition table.
    pub transitions: [Option<String>; 2],
    pub condition: Option<Expr>,
    pub function: QualifiedName,
    pub arguments: Vec<String>,
}

#[derive(Clone, Debug)]
pub enum TriggerChange {
    Drop { if_exists: bool },
    Rename(Name),
    Comment(Option<String>),
}
