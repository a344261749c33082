//! The utility statements that [`StatementKind`](crate::ast::StatementKind), whose variants are fixed, cannot represent.
//!
//! This module is internal: any release may change it.

use crate::ast::{
    AlterTable, ColumnDefinition, Constraint, Name, NamedOption, QualifiedName, StatementKind,
    TypeName,
};

/// `CREATE UNLOGGED TABLE` is given as a storage parameter of this name.
pub const UNLOGGED: &str = "flotilla.unlogged";

/// Each command of a text, after the offset at which its statement starts.
pub type Commands = Vec<(usize, Command)>;

#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Command {
    Role(Box<crate::roles::RoleCommand>),
    Type(Box<TypeCommand>),
    /// `CONCURRENTLY` is given as an option.
    Reindex {
        target: Reindexed,
        name: QualifiedName,
        options: Vec<NamedOption>,
    },
    RenameDatabase {
        name: Name,
        to: Name,
    },
    /// `None` is `CURRENT_USER`.
    SetDatabaseOwner {
        name: Name,
        owner: Option<Name>,
    },
    /// `ALTER` of a relation, with its ordinary actions and its changes of properties.
    Alter(Box<AlterTable>, Vec<PropertyChange>),
    Routine(Box<crate::routine::RoutineCommand>),
    /// `DROP` of a kind of object that no statement can create. The kind is in lower case.
    DropOther {
        kind: &'static str,
        if_exists: bool,
        objects: Vec<OtherObject>,
    },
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
#[non_exhaustive]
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

/// In the target of an assignment, this separates the column's name from the text of its fields and subscripts.
pub const PATH_MARK: char = '\0';

/// The name of the field in `(value).*`.
pub const ALL_FIELDS: &str = "\0*";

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
