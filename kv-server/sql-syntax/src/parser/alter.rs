//! `ALTER`, `DROP` and `TRUNCATE`.

use super::Parser;
use crate::ast::{
    AlterAction, AlterObject, AlterTable, ColumnChange, DropObjects, ObjectKind, Sequence,
    StatementKind, Truncate,
};
use crate::error::Result;

/// The first words of the actions on a table, index or sequence that Flotilla lacks.
const OTHER_ACTIONS: &str = "attach partition,cluster on,depends on,\
    detach partition,disable row level security,disable rule,disable trigger,enable always,\
    enable replica,enable row level security,enable rule,enable trigger,force row level security,\
    inherit,no depends on,no force row level security,no inherit,not of,of,options,\
    replica identity,reset,set access method,set logged,set tablespace,set unlogged,\
    set without cluster,set without oids,set (";

/// The same for a column.
const OTHER_COLUMN_CHANGES: &str =
    "drop expression,options,reset,set compression,set statistics,set storage,set (";

impl Parser<'_> {
    pub(super) fn object_kind(&mut self) -> Option<ObjectKind> {
        use ObjectKind::{Extension, Index, MaterializedView, Schema, Sequence, Table, Type, View};
        [
            Table,
            Index,
            Sequence,
            View,
            MaterializedView,
            Type,
            Schema,
            Extension,
        ]
        .into_iter()
        .find(|kind| self.eat_all(kind.words()))
    }

    fn set_history(&mut self) -> Result<StatementKind> {
        self.expect("database")?;
        let database = self.name()?;
        let is_set = self.either("set", "reset")?;
        self.expect("flotilla")?;
        self.expect(".")?;
        if !self.eat("history") {
            return self.unexpected();
        }
        let has_value = is_set && {
            self.either("=", "to")?;
            !self.eat("default")
        };
        let value = has_value.then(|| self.setting_value()).transpose()?;
        Ok(StatementKind::SetHistory { database, value })
    }

    /// Parses the text after `ALTER`.
    pub(super) fn alter(&mut self) -> Result<StatementKind> {
        self.refuse("extension", "ALTER EXTENSION")?;
        if self.word == "database"
            && matches!(self.peek(2), "set" | "reset")
            && self.peek(3) == "flotilla"
        {
            return self.set_history();
        }
        if matches!(self.peek(2), "rename" | "owner") && self.eat("database") {
            return self.alter_database();
        }
        let Some(kind) = self.object_kind() else {
            return self.other_object("ALTER");
        };
        let statement = format!("ALTER {}", kind.words().to_ascii_uppercase());
        self.refuse_any("all in tablespace", &statement)?;
        let if_exists = self.eat_all("if exists");
        let name = if kind == ObjectKind::Table {
            self.relation()?
        } else {
            self.qualified_name()?
        };
        if let Some(change) = self.object_change(kind)? {
            let alter = AlterObject {
                kind,
                name,
                if_exists,
                change,
            };
            return Ok(StatementKind::AlterObject(Box::new(alter)));
        }
        if matches!(
            kind,
            ObjectKind::Table | ObjectKind::Index | ObjectKind::MaterializedView
        ) && let Some(first) = self.property_change()?
        {
            return self.further_actions(AlterTable {
                kind,
                name,
                if_exists,
                actions: Vec::new(),
                properties: vec![first],
            });
        }
        self.refuse_any(OTHER_ACTIONS, &statement)?;
        let renames_column = matches!(kind, ObjectKind::View | ObjectKind::MaterializedView)
            && self.word == "rename";
        if kind != ObjectKind::Table && !renames_column {
            self.refuse_any("add,alter,drop,validate,rename attribute", &statement)?;
            if kind != ObjectKind::Sequence || self.at_statement_end() {
                return self.unexpected();
            }
            let sequence = Sequence {
                name,
                is_conditional: if_exists,
                options: self.sequence_options()?,
            };
            return Ok(StatementKind::AlterSequence(Box::new(sequence)));
        }
        let mut actions = Vec::new();
        if self.eat("rename") {
            actions.push(self.rename_part()?);
        } else if self.clause("split", "at")? {
            actions.push(AlterAction::SplitAt(self.values()?));
        } else {
            actions.push(self.alter_action(&name.name)?);
            return self.further_actions(AlterTable {
                kind,
                name,
                if_exists,
                actions,
                properties: Vec::new(),
            });
        }
        Ok(StatementKind::AlterTable(Box::new(AlterTable {
            kind,
            name,
            if_exists,
            actions,
            properties: Vec::new(),
        })))
    }

    fn further_actions(&mut self, mut alter: AlterTable) -> Result<StatementKind> {
        while self.eat(",") {
            match self.property_change()? {
                Some(change) => alter.properties.push(change),
                None => alter.actions.push(self.alter_action(&alter.name.name)?),
            }
        }
        Ok(StatementKind::AlterTable(Box::new(alter)))
    }

    pub(super) fn rename_part(&mut self) -> Result<AlterAction> {
        let is_constraint = !self.eat("column") && self.eat("constraint");
        let name = self.name()?;
        self.expect("to")?;
        let to = self.name()?;
        Ok(if is_constraint {
            AlterAction::RenameConstraint { name, to }
        } else {
            AlterAction::RenameColumn { name, to }
        })
    }

    pub(super) fn alter_action(&mut self, table: &str) -> Result<AlterAction> {
        self.refuse_any(OTHER_ACTIONS, "ALTER TABLE")?;
        if self.eat("add") {
            if self.at_table_constraint() {
                return Ok(AlterAction::AddConstraint(Box::new(
                    self.table_constraint()?,
                )));
            }
            self.eat("column");
            let (if_not_exists, mut constraints) = (self.if_not_exists()?, Vec::new());
            let column = Box::new(self.column_definition(table, &mut constraints)?);
            return Ok(AlterAction::AddColumn {
                column,
                constraints,
                if_not_exists,
            });
        }
        if self.eat("drop") {
            let is_constraint = !self.eat("column") && self.eat("constraint");
            let (if_exists, name) = (self.eat_all("if exists"), self.name()?);
            let is_cascade = self.is_cascade();
            return Ok(if is_constraint {
                AlterAction::DropConstraint {
                    name,
                    if_exists,
                    is_cascade,
                }
            } else {
                AlterAction::DropColumn {
                    name,
                    if_exists,
                    is_cascade,
                }
            });
        }
        if self.clause("validate", "constraint")? {
            return self.name().map(AlterAction::ValidateConstraint);
        }
        self.expect("alter")?;
        if self.eat("constraint") {
            let name = self.name()?;
            let (is_deferrable, is_initially_deferred, _) =
                self.constraint_attributes(false, name.offset)?;
            return Ok(AlterAction::AlterConstraint {
                name,
                is_deferrable,
                is_initially_deferred,
            });
        }
        self.eat("column");
        Ok(AlterAction::AlterColumn {
            name: self.name()?,
            change: self.column_change()?,
        })
    }

    pub(super) fn column_change(&mut self) -> Result<ColumnChange> {
        self.refuse_any(OTHER_COLUMN_CHANGES, "ALTER COLUMN")?;
        Ok(if self.eat("type") || self.eat_all("set data type") {
            let (ty, collation) = (
                self.type_name()?,
                self.after("collate", Self::catalog_name)?,
            );
            ColumnChange::SetType {
                ty,
                collation,
                using: self.after("using", Self::expression)?,
            }
        } else if self.eat_all("set default") {
            ColumnChange::SetDefault(self.stored(Self::expression)?)
        } else if self.eat_all("set not") {
            self.expect("null")?;
            ColumnChange::SetNotNull
        } else if self.clause("add", "generated")? {
            let is_always = self.is_always()?;
            self.expect("as")?;
            ColumnChange::AddIdentity(self.identity(is_always)?)
        } else if !self.eat("drop") {
            self.identity_changes()?
        } else if self.clause("not", "null")? {
            ColumnChange::DropNotNull
        } else if self.either("default", "identity")? {
            ColumnChange::DropDefault
        } else {
            ColumnChange::DropIdentity {
                if_exists: self.clause("if", "exists")?,
            }
        })
    }

    fn is_always(&mut self) -> Result<bool> {
        if self.clause("by", "default")? {
            Ok(false)
        } else {
            self.expect("always").map(|()| true)
        }
    }

    fn identity_changes(&mut self) -> Result<ColumnChange> {
        let (mut is_always, mut options) = (None, Vec::new());
        loop {
            if self.eat_all("set generated") {
                is_always = Some(self.is_always()?);
            } else if self.word == "restart" {
                options.push(self.sequence_option()?);
            } else if self.eat("set") {
                if matches!(self.word, "as" | "restart" | "owned") {
                    return self.unexpected();
                }
                options.push(self.sequence_option()?);
            } else if is_always.is_none() && options.is_empty() {
                return self.unexpected();
            } else {
                return Ok(ColumnChange::SetIdentity { is_always, options });
            }
        }
    }

    pub(super) fn is_cascade(&mut self) -> bool {
        !self.eat("restrict") && self.eat("cascade")
    }

    /// Parses the text after `DROP`.
    pub(super) fn drop_objects(&mut self) -> Result<StatementKind> {
        if self.eat("database") {
            let (if_exists, name) = (self.eat_all("if exists"), self.name()?);
            let is_forced = self.eat("with") || self.word == "(";
            if is_forced {
                self.list_in_parentheses(|parser| parser.expect("force"))?;
            }
            return Ok(StatementKind::DropDatabase {
                name,
                if_exists,
                is_forced,
            });
        }
        let Some(kind) = self.object_kind() else {
            return self.drop_other();
        };
        Ok(StatementKind::Drop(DropObjects {
            kind,
            is_concurrent: kind == ObjectKind::Index && self.eat("concurrently"),
            if_exists: self.eat_all("if exists"),
            names: self.list(Self::qualified_name)?,
            is_cascade: self.is_cascade(),
        }))
    }

    /// Parses the text after `TRUNCATE`.
    pub(super) fn truncate(&mut self) -> Result<StatementKind> {
        self.eat("table");
        Ok(StatementKind::Truncate(Truncate {
            tables: self.list(Self::relation)?,
            restarts_identity: !self.clause("continue", "identity")?
                && self.clause("restart", "identity")?,
            is_cascade: self.is_cascade(),
        }))
    }
}
