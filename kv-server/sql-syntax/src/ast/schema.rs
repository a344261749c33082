//! Statements that change the schema.

use super::{Expr, Name, QualifiedName, Query, TypeName};

/// An expression that a descriptor stores. `parse_expression(&text)` gives it again.
#[derive(Clone, Debug)]
pub struct StoredExpr {
    pub expr: Expr,
    pub text: String,
}

/// An option of `WITH (...)`, `COPY`, `EXPLAIN`, `VACUUM` or `CREATE DATABASE`.
#[derive(Clone, Debug)]
pub struct NamedOption {
    pub name: Name,
    pub value: OptionValue,
}

#[derive(Clone, Debug)]
pub enum OptionValue {
    None,
    /// A word, a string or a number.
    Text(String),
    Star,
    List(Vec<String>),
}

#[derive(Clone, Debug)]
pub struct CreateTable {
    pub name: QualifiedName,
    pub if_not_exists: bool,
    pub columns: Vec<ColumnDefinition>,
    /// Those of columns and those of the table, in the order of the text.
    pub constraints: Vec<Constraint>,
    pub options: Vec<NamedOption>,
}

#[derive(Clone, Debug)]
pub struct CreateTableAs {
    pub name: QualifiedName,
    pub if_not_exists: bool,
    pub columns: Vec<Name>,
    pub options: Vec<NamedOption>,
    pub query: Query,
    pub with_data: bool,
}

/// At most one of `default`, `identity` and `generated` is set.
#[derive(Clone, Debug)]
pub struct ColumnDefinition {
    pub name: Name,
    pub ty: TypeName,
    pub collation: Option<Name>,
    pub is_not_null: bool,
    pub default: Option<StoredExpr>,
    pub identity: Option<Identity>,
    /// `GENERATED ALWAYS AS (...) STORED`.
    pub generated: Option<StoredExpr>,
}

#[derive(Clone, Debug)]
pub struct Identity {
    pub is_always: bool,
    pub options: Vec<SequenceOption>,
}

/// A constraint of a column is given as one of the table that names the column.
#[derive(Clone, Debug)]
pub struct Constraint {
    pub name: Option<Name>,
    pub kind: ConstraintKind,
    pub is_deferrable: bool,
    pub is_initially_deferred: bool,
    pub is_not_valid: bool,
    pub offset: usize,
}

#[derive(Clone, Debug)]
pub enum ConstraintKind {
    Check(StoredExpr),
    PrimaryKey {
        columns: Vec<Name>,
        options: Vec<NamedOption>,
    },
    Unique {
        columns: Vec<Name>,
        nulls_not_distinct: bool,
        options: Vec<NamedOption>,
    },
    ForeignKey(ForeignKey),
}

#[derive(Clone, Debug)]
pub struct ForeignKey {
    pub columns: Vec<Name>,
    pub table: QualifiedName,
    /// Empty for the primary key.
    pub referenced: Vec<Name>,
    pub is_match_full: bool,
    pub on_delete: ReferentialAction,
    pub on_update: ReferentialAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReferentialAction {
    NoAction,
    Restrict,
    Cascade,
    SetNull,
    SetDefault,
}

#[derive(Clone, Debug)]
pub struct CreateIndex {
    pub name: Option<Name>,
    pub table: QualifiedName,
    pub is_unique: bool,
    pub is_concurrent: bool,
    pub if_not_exists: bool,
    /// `USING method`.
    pub method: Option<Name>,
    pub elements: Vec<IndexElement>,
    pub include: Vec<Name>,
    pub nulls_not_distinct: bool,
    pub options: Vec<NamedOption>,
    pub predicate: Option<StoredExpr>,
}

#[derive(Clone, Debug)]
pub struct IndexElement {
    /// A plain column is an `ExprKind::Column` with one name.
    pub key: StoredExpr,
    pub collation: Option<Name>,
    pub operator_class: Option<Name>,
    pub is_descending: bool,
    /// If not written, it equals `is_descending`.
    pub nulls_first: bool,
}

/// `CREATE SEQUENCE` or `ALTER SEQUENCE`.
#[derive(Clone, Debug)]
pub struct Sequence {
    pub name: QualifiedName,
    /// `IF NOT EXISTS` of `CREATE`, `IF EXISTS` of `ALTER`.
    pub is_conditional: bool,
    pub options: Vec<SequenceOption>,
}

#[derive(Clone, Debug)]
pub enum SequenceOption {
    As(TypeName),
    Increment(i64),
    MinValue(Option<i64>),
    MaxValue(Option<i64>),
    Start(i64),
    Restart(Option<i64>),
    Cache(i64),
    Cycle(bool),
    /// The table and the column, or `NONE`.
    OwnedBy(Option<(QualifiedName, Name)>),
    /// `SEQUENCE NAME`, of an identity column.
    Name(QualifiedName),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Table,
    Index,
    Sequence,
}

#[derive(Clone, Debug)]
pub struct DropObjects {
    pub kind: ObjectKind,
    pub names: Vec<QualifiedName>,
    pub if_exists: bool,
    pub is_cascade: bool,
    pub is_concurrent: bool,
}

/// `ALTER TABLE|INDEX|SEQUENCE name RENAME TO to`.
#[derive(Clone, Debug)]
pub struct Rename {
    pub kind: ObjectKind,
    pub name: QualifiedName,
    pub if_exists: bool,
    pub to: Name,
}

#[derive(Clone, Debug)]
pub struct AlterTable {
    pub name: QualifiedName,
    pub if_exists: bool,
    pub actions: Vec<AlterAction>,
}

#[derive(Clone, Debug)]
pub enum AlterAction {
    AddColumn {
        column: Box<ColumnDefinition>,
        constraints: Vec<Constraint>,
        if_not_exists: bool,
    },
    DropColumn {
        name: Name,
        if_exists: bool,
        is_cascade: bool,
    },
    RenameColumn {
        name: Name,
        to: Name,
    },
    AlterColumn {
        name: Name,
        change: ColumnChange,
    },
    AddConstraint(Box<Constraint>),
    DropConstraint {
        name: Name,
        if_exists: bool,
        is_cascade: bool,
    },
    RenameConstraint {
        name: Name,
        to: Name,
    },
    ValidateConstraint(Name),
    /// `SPLIT AT VALUES (...), (...)`, which PostgreSQL does not have.
    SplitAt(Vec<Vec<Expr>>),
}

#[derive(Clone, Debug)]
pub enum ColumnChange {
    SetType {
        ty: TypeName,
        collation: Option<Name>,
        using: Option<Expr>,
    },
    SetDefault(StoredExpr),
    DropDefault,
    SetNotNull,
    DropNotNull,
    AddIdentity(Identity),
    /// `SET GENERATED ...`, `SET option` and `RESTART`.
    SetIdentity {
        is_always: Option<bool>,
        options: Vec<SequenceOption>,
    },
    DropIdentity {
        if_exists: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Truncate {
    pub tables: Vec<QualifiedName>,
    pub restarts_identity: bool,
    pub is_cascade: bool,
}
