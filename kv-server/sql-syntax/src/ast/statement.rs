//! Statements, except those that change the schema.

use std::ops::Range;

use super::{
    AlterObject, AlterTable, Call, Commented, CreateIndex, CreateTable, CreateTableAs, CreateView,
    DropObjects, Expr, FromItem, IndexElement, Name, NamedOption, OtherObject, QualifiedName,
    Query, Reindexed, SelectItem, Sequence, Truncate, TypeCommand, TypeName, With,
};
use crate::ast::roles::{RoleCommand, RoleName};
use crate::ast::routine::RoutineCommand;

#[derive(Clone, Debug)]
pub struct Statement {
    pub kind: StatementKind,
    /// From the first token to the last, without the semicolon.
    pub span: Range<usize>,
}

#[derive(Clone, Debug)]
pub enum StatementKind {
    Query(Box<Query>),
    Insert(Box<Insert>),
    Update(Box<Update>),
    Delete(Box<Delete>),
    Merge(Box<Merge>),
    Copy(Box<Copy>),
    Call(Box<Call>),
    Do {
        language: String,
        body: String,
    },

    CreateTable(Box<CreateTable>),
    CreateTableAs(Box<CreateTableAs>),
    CreateIndex(Box<CreateIndex>),
    CreateSequence(Box<Sequence>),
    AlterSequence(Box<Sequence>),
    AlterTable(Box<AlterTable>),
    AlterObject(Box<AlterObject>),
    CreateView(Box<CreateView>),
    Refresh {
        view: QualifiedName,
        with_data: bool,
    },
    CreateSchema {
        name: Name,
        if_not_exists: bool,
        owner: RoleName,
    },
    CreateEnum {
        name: QualifiedName,
        labels: Vec<String>,
    },
    CreateExtension {
        name: Name,
        if_not_exists: bool,
        schema: Option<Name>,
    },
    Comment {
        object: Box<Commented>,
        text: Option<String>,
    },
    Role(Box<RoleCommand>),
    Type(Box<TypeCommand>),
    Routine(Box<RoutineCommand>),
    Drop(DropObjects),
    /// `DROP` of a kind of object that no statement can create. The kind is in lower case.
    DropOther {
        kind: &'static str,
        if_exists: bool,
        objects: Vec<OtherObject>,
    },
    /// `CONCURRENTLY` is given as an option.
    Reindex {
        target: Reindexed,
        name: QualifiedName,
        options: Vec<NamedOption>,
    },
    Truncate(Truncate),
    CreateDatabase {
        name: Name,
        options: Vec<NamedOption>,
    },
    /// `ALTER DATABASE … SET flotilla.history`; `None` resets it.
    SetHistory {
        database: Name,
        value: Option<String>,
    },
    RenameDatabase {
        name: Name,
        to: Name,
    },
    SetDatabaseOwner {
        name: Name,
        owner: RoleName,
    },
    DropDatabase {
        name: Name,
        if_exists: bool,
        is_forced: bool,
    },

    /// `is_start` tells `START TRANSACTION`, which has its own command tag.
    Begin {
        modes: TransactionModes,
        is_start: bool,
    },
    Commit {
        is_chained: bool,
    },
    Rollback {
        is_chained: bool,
    },
    Savepoint(Name),
    Release(Name),
    RollbackTo(Name),
    /// `is_session` tells `SET SESSION CHARACTERISTICS AS TRANSACTION`.
    SetTransaction {
        modes: TransactionModes,
        is_session: bool,
    },
    SetSnapshot(String),
    /// No names mean `ALL`.
    SetConstraints {
        names: Vec<QualifiedName>,
        is_deferred: bool,
    },
    Lock {
        tables: Vec<QualifiedName>,
        mode: TableLockMode,
        is_nowait: bool,
    },

    /// The name is in lower case; no values mean `DEFAULT`. `TIME ZONE` is `timezone`, `NAMES` is
    /// `client_encoding`, `SCHEMA` is `search_path`, `SESSION AUTHORIZATION` is
    /// `session_authorization`, and `ROLE` is `role`.
    Set {
        name: String,
        values: Vec<String>,
        is_local: bool,
    },
    /// `None` is `ALL`, here and below.
    Reset(Option<String>),
    /// `TRANSACTION ISOLATION LEVEL` is `transaction_isolation`.
    Show(Option<String>),
    Discard(Discard),

    Listen(Name),
    Unlisten(Option<Name>),
    Notify {
        channel: Name,
        payload: String,
    },

    Prepare {
        name: Name,
        types: Vec<TypeName>,
        statement: Box<Statement>,
    },
    Execute {
        name: Name,
        arguments: Vec<Expr>,
    },
    Deallocate(Option<Name>),
    Declare(Box<Declare>),
    Fetch {
        cursor: Name,
        direction: FetchDirection,
        is_move: bool,
    },
    Close(Option<Name>),

    /// `EXPLAIN ANALYZE VERBOSE` gives the options `analyze` and `verbose`.
    Explain {
        options: Vec<NamedOption>,
        statement: Box<Statement>,
    },
    Vacuum {
        options: Vec<NamedOption>,
        tables: Vec<QualifiedName>,
    },
    Analyze {
        options: Vec<NamedOption>,
        tables: Vec<QualifiedName>,
    },
    Checkpoint,
}

#[derive(Clone, Debug)]
pub struct Insert {
    pub with: Option<With>,
    pub table: QualifiedName,
    pub alias: Option<Name>,
    pub columns: Vec<Target>,
    pub overriding: Option<Overriding>,
    /// `None` is `DEFAULT VALUES`.
    pub source: Option<Query>,
    pub on_conflict: Option<Box<OnConflict>>,
    pub returning: Vec<SelectItem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overriding {
    System,
    User,
}

#[derive(Clone, Debug)]
pub struct OnConflict {
    pub target: ConflictTarget,
    pub action: ConflictAction,
}

#[derive(Clone, Debug)]
pub enum ConflictTarget {
    /// Only with `DO NOTHING`.
    Any,
    Index {
        elements: Vec<IndexElement>,
        predicate: Option<Expr>,
    },
    Constraint(Name),
}

#[derive(Clone, Debug)]
pub enum ConflictAction {
    Nothing,
    Update {
        assignments: Vec<Assignment>,
        filter: Option<Expr>,
    },
}

#[derive(Clone, Debug)]
pub enum Assignment {
    /// `SET (a, b) = (1, 2)` is given as two of these.
    Value { target: Target, value: Expr },
    /// `SET (a, b) = (SELECT ...)`. The offset is that of the subquery.
    Subquery {
        targets: Vec<Target>,
        query: Box<Query>,
        offset: usize,
    },
}

impl Assignment {
    pub fn targets(&self) -> &[Target] {
        match self {
            Self::Value { target, .. } => std::slice::from_ref(target),
            Self::Subquery { targets, .. } => targets,
        }
    }
}

/// A column that a statement writes, or a part of it, as in `SET address.lines[1] = 'x'`.
#[derive(Clone, Debug)]
pub struct Target {
    pub column: Name,
    pub path: Vec<Selector>,
}

#[derive(Clone, Debug)]
pub enum Selector {
    Field(String),
    Element(Expr),
    /// The binder refuses these two.
    Slice,
    AllFields,
}

impl Selector {
    pub fn subscript(&self) -> Option<&Expr> {
        match self {
            Self::Element(index) => Some(index),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Update {
    pub with: Option<With>,
    pub table: QualifiedName,
    pub alias: Option<Name>,
    pub assignments: Vec<Assignment>,
    pub from: Vec<FromItem>,
    pub filter: Option<Expr>,
    pub returning: Vec<SelectItem>,
}

#[derive(Clone, Debug)]
pub struct Delete {
    pub with: Option<With>,
    pub table: QualifiedName,
    pub alias: Option<Name>,
    pub using: Vec<FromItem>,
    pub filter: Option<Expr>,
    pub returning: Vec<SelectItem>,
}

#[derive(Clone, Debug)]
pub struct Merge {
    pub with: Option<With>,
    pub table: QualifiedName,
    pub alias: Option<Name>,
    pub source: FromItem,
    pub on: Expr,
    pub clauses: Vec<MergeClause>,
}

/// `WHEN [NOT] MATCHED [AND condition] THEN action`.
#[derive(Clone, Debug)]
pub struct MergeClause {
    pub is_matched: bool,
    pub condition: Option<Expr>,
    pub action: MergeAction,
}

#[derive(Clone, Debug)]
pub enum MergeAction {
    Nothing,
    Delete,
    Update(Vec<Assignment>),
    /// Without values it is `DEFAULT VALUES`.
    Insert {
        columns: Vec<Target>,
        overriding: Option<Overriding>,
        values: Vec<Expr>,
    },
}

/// `COPY ... FROM STDIN` or `TO STDOUT`. The parser refuses files and programs.
#[derive(Clone, Debug)]
pub struct Copy {
    pub source: CopySource,
    pub is_from: bool,
    /// The old syntax is given as the new: `CSV` is `format csv`, `FORCE QUOTE` is `force_quote`.
    pub options: Vec<NamedOption>,
}

#[derive(Clone, Debug)]
pub enum CopySource {
    Table {
        name: QualifiedName,
        columns: Vec<Name>,
    },
    Query(Box<Query>),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct TransactionModes {
    pub isolation: Option<Isolation>,
    pub is_read_only: Option<bool>,
    pub is_deferrable: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableLockMode {
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discard {
    All,
    Plans,
    Sequences,
    Temp,
}

#[derive(Clone, Debug)]
pub struct Declare {
    pub name: Name,
    pub is_binary: bool,
    /// `SCROLL` was written.
    pub is_scroll: bool,
    pub with_hold: bool,
    pub query: Query,
}

/// `NEXT` is `Forward(1)`, `ALL` is `Forward(i64::MAX)`, `PRIOR` is `Backward(1)`, `FIRST` is
/// `Absolute(1)`, and `LAST` is `Absolute(-1)`. The counts of the first two are not negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchDirection {
    Forward(i64),
    Backward(i64),
    Absolute(i64),
    Relative(i64),
}
