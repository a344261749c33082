//! The statements about functions, procedures and triggers. A *routine* is a function or a procedure.

use crate::ast::{Expr, Name, QualifiedName, Statement, TypeName};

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
