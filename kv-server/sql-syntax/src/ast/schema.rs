//! Statements that change the schema.

use super::roles::RoleName;
use super::{Expr, Name, QualifiedName, Query, StatementKind, TypeName};

/// `CREATE UNLOGGED TABLE` is given as a storage parameter of this name, which descriptors store.
pub const UNLOGGED: &str = "flotilla.unlogged";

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

/// `TEMPORARY` is given as the schema `pg_temp`, here and for views and sequences.
#[derive(Clone, Debug)]
pub struct CreateTable {
    pub name: QualifiedName,
    pub if_not_exists: bool,
    pub columns: Vec<ColumnDefinition>,
    /// Those of columns and those of the table, in the order of the text.
    pub constraints: Vec<Constraint>,
    pub likes: Vec<Like>,
    pub options: Vec<NamedOption>,
    pub on_commit: Option<OnCommit>,
}

/// `LIKE table` among the columns of a new table.
#[derive(Clone, Debug)]
pub struct Like {
    pub table: QualifiedName,
    /// The number of column definitions before it.
    pub position: usize,
    /// The words after `INCLUDING` and `EXCLUDING`, each with whether it is included.
    pub options: Vec<(String, bool)>,
}

/// The effect of a commit on a temporary table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCommit {
    PreserveRows,
    DeleteRows,
    Drop,
}

#[derive(Clone, Debug)]
pub struct CreateTableAs {
    pub name: QualifiedName,
    pub if_not_exists: bool,
    pub columns: Vec<Name>,
    pub options: Vec<NamedOption>,
    pub query: Query,
    pub with_data: bool,
    pub on_commit: Option<OnCommit>,
    /// `CREATE MATERIALIZED VIEW`.
    pub is_view: bool,
}

#[derive(Clone, Debug)]
pub struct CreateView {
    pub name: QualifiedName,
    pub replaces: bool,
    pub columns: Vec<Name>,
    pub query: Query,
}

#[derive(Clone, Debug)]
pub enum EnumChange {
    Add {
        label: String,
        if_not_exists: bool,
        /// An existing label, and whether the new one comes before it.
        neighbor: Option<(String, bool)>,
    },
    Rename {
        label: String,
        to: String,
    },
}

/// The object of `COMMENT ON`.
#[derive(Clone, Debug)]
pub enum Commented {
    Object(ObjectKind, QualifiedName),
    Column(QualifiedName, Name),
    Constraint(QualifiedName, Name),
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
    /// `UNIQUE USING INDEX`, or with the flag `PRIMARY KEY USING INDEX`.
    OfIndex(Name, bool),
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
    View,
    MaterializedView,
    Type,
    Schema,
    Extension,
}

impl ObjectKind {
    /// Its keywords, in lower case.
    pub fn words(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Index => "index",
            Self::Sequence => "sequence",
            Self::View => "view",
            Self::MaterializedView => "materialized view",
            Self::Type => "type",
            Self::Schema => "schema",
            Self::Extension => "extension",
        }
    }
}

#[derive(Clone, Debug)]
pub struct DropObjects {
    pub kind: ObjectKind,
    pub names: Vec<QualifiedName>,
    pub if_exists: bool,
    pub is_cascade: bool,
    pub is_concurrent: bool,
}

/// The forms of `ALTER` that all kinds of objects have.
#[derive(Clone, Debug)]
pub struct AlterObject {
    pub kind: ObjectKind,
    pub name: QualifiedName,
    pub if_exists: bool,
    pub change: ObjectChange,
}

#[derive(Clone, Debug)]
pub enum ObjectChange {
    Rename(Name),
    SetSchema(Name),
    SetOwner(RoleName),
    Enum(EnumChange),
}

#[derive(Clone, Debug)]
pub struct AlterTable {
    /// A view can only have a column renamed.
    pub kind: ObjectKind,
    pub name: QualifiedName,
    pub if_exists: bool,
    pub actions: Vec<AlterAction>,
    /// These apply after the actions.
    pub properties: Vec<PropertyChange>,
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
    AlterConstraint {
        name: Name,
        is_deferrable: bool,
        is_initially_deferred: bool,
    },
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reindexed {
    Index,
    Table,
    Schema,
    Database,
    System,
}

#[derive(Clone, Debug)]
pub struct OtherObject {
    pub name: QualifiedName,
    /// The table of a rule or a policy.
    pub table: Option<QualifiedName>,
    /// The input parameters of an aggregate.
    pub parameters: Option<Vec<TypeName>>,
}

#[derive(Clone, Debug)]
pub enum PropertyChange {
    /// `SET (…)` or `RESET (…)`, of the relation or of a column.
    Options {
        column: Option<Name>,
        is_reset: bool,
        options: Vec<NamedOption>,
    },
    Statistics(Name, i64),
    Storage(Name, Name),
    Compression(Name, Name),
    Logged(bool),
    RowSecurity(bool),
    /// `ENABLE TRIGGER ALL`, or with `false` `DISABLE TRIGGER ALL`.
    AllTriggers(bool),
    /// Sets `tgenabled` of a trigger, or of all that users have created.
    Trigger(Option<Name>, u8),
    /// An action that asks for what all tables have, such as `SET WITHOUT OIDS`.
    None,
}

/// A statement about a domain or a composite type. A domain is given as a table with the one column `value`.
#[derive(Clone, Debug)]
pub enum TypeCommand {
    CreateDomain(QualifiedName, Box<ColumnDefinition>, Vec<Constraint>),
    CreateComposite(QualifiedName, Vec<ColumnDefinition>),
    AlterDomain(AlterTable),
    AlterComposite(AlterTable),
    /// `DROP`, `COMMENT` or another `ALTER` of types, which must be domains.
    OfDomains(Vec<QualifiedName>, StatementKind),
}
