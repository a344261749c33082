//! `REINDEX`, `ALTER DATABASE`, the properties of relations, and `DROP` of objects that no statement can create.

use super::Parser;
use crate::ast::routine::TypeReference;
use crate::ast::{
    Name, NamedOption, OptionValue, OtherObject, PropertyChange, Reindexed, StatementKind,
    TypeName, UNLOGGED,
};
use crate::error::Result;

const TRIGGER_STATES: [(&str, u8); 4] = [
    ("disable trigger", b'D'),
    ("enable trigger", b'O'),
    ("enable always trigger", b'A'),
    ("enable replica trigger", b'R'),
];

const OTHER_OBJECTS: &str = "aggregate,event trigger,foreign data wrapper,foreign table,policy,\
    publication,rule,server,statistics,subscription";
const WITHOUT_EFFECT: &str = "set access method heap,set tablespace pg_default,\
    set without cluster,set without oids,no force row level security,replica identity default";

impl Parser<'_> {
    pub(super) fn unlogged_option(&self) -> NamedOption {
        let name = Name {
            text: UNLOGGED.to_owned(),
            offset: self.offset(),
        };
        NamedOption {
            name,
            value: OptionValue::None,
        }
    }

    pub(super) fn unlogged_table(&mut self) -> Result<StatementKind> {
        let (option, mut kind) = (self.unlogged_option(), self.create_table(false)?);
        match &mut kind {
            StatementKind::CreateTable(create) => create.options.push(option),
            StatementKind::CreateTableAs(create) => create.options.push(option),
            _ => {}
        }
        Ok(kind)
    }

    pub(super) fn reindex(&mut self) -> Result<StatementKind> {
        let mut options = self.utility_options(&[])?;
        let target = match self.word {
            "index" => Reindexed::Index,
            "table" => Reindexed::Table,
            "schema" => Reindexed::Schema,
            "database" => Reindexed::Database,
            "system" => Reindexed::System,
            _ => return self.unexpected(),
        };
        self.advance();
        if self.word == "concurrently" {
            options.extend(self.utility_options(&["concurrently"])?);
        }
        if !matches!(target, Reindexed::Index | Reindexed::Table) && self.peek(1) == "." {
            self.advance();
            return self.unexpected();
        }
        let name = self.qualified_name()?;
        Ok(StatementKind::Reindex {
            target,
            name,
            options,
        })
    }

    pub(super) fn alter_database(&mut self) -> Result<StatementKind> {
        let name = self.name()?;
        Ok(if self.clause("rename", "to")? {
            StatementKind::RenameDatabase {
                name,
                to: self.name()?,
            }
        } else {
            self.expect_all("owner to")?;
            StatementKind::SetDatabaseOwner {
                name,
                owner: self.role()?,
            }
        })
    }

    pub(super) fn drop_other(&mut self) -> Result<StatementKind> {
        let Some(kind) = OTHER_OBJECTS.split(',').find(|kind| self.eat_all(kind)) else {
            return self.other_object("DROP");
        };
        let (if_exists, mut objects) = (self.eat_all("if exists"), Vec::new());
        let has_table = matches!(kind, "policy" | "rule");
        while objects.is_empty() || (!has_table && self.eat(",")) {
            let mut object = OtherObject {
                name: self.qualified_name()?,
                table: None,
                parameters: None,
            };
            if has_table {
                self.expect("on")?;
                object.table = Some(self.qualified_name()?);
            } else if kind == "aggregate" {
                let is_empty = self.eat_all("( )") || self.eat_all("( * )");
                let all = if is_empty {
                    Vec::new()
                } else {
                    self.list_in_parentheses(Self::routine_parameter)?
                };
                object.parameters = Some(all.into_iter().flatten().collect());
            }
            objects.push(object);
        }
        self.is_cascade();
        Ok(StatementKind::DropOther {
            kind,
            if_exists,
            objects,
        })
    }

    /// The type, unless the parameter is only for output.
    fn routine_parameter(&mut self) -> Result<Option<TypeName>> {
        self.refuse("order by", "an ordered-set aggregate")?;
        let parameter = self.declared_parameter()?;
        self.refuse("order by", "an ordered-set aggregate")?;
        match parameter.ty {
            TypeReference::Named(ty) => Ok(parameter.mode.is_input().then_some(ty)),
            TypeReference::Column(_) => self.unsupported("a parameter of an aggregate with %TYPE"),
        }
    }

    /// Takes an action of `ALTER` if it changes a property.
    pub(super) fn property_change(&mut self) -> Result<Option<PropertyChange>> {
        let after_column = 2 + usize::from(self.peek(1) == "column");
        let is_of_column = self.word == "alter"
            && matches!(
                (self.peek(after_column), self.peek(after_column + 1)),
                ("set" | "reset", "(") | ("set", "statistics" | "storage" | "compression")
            );
        let mut column = None;
        if is_of_column {
            self.advance();
            self.eat("column");
            if self.at_number() {
                return self.unsupported("ALTER COLUMN with a number");
            }
            column = Some(self.name()?);
        }
        Ok(Some(match (column, self.word, self.peek(1)) {
            (column, "set" | "reset", "(") => PropertyChange::Options {
                column,
                is_reset: self.advance() == "reset",
                options: self.list_in_parentheses(Self::storage_option)?,
            },
            (Some(column), _, property) => {
                self.advance();
                self.advance();
                match property {
                    "statistics" => PropertyChange::Statistics(column, self.signed_integer()?),
                    "storage" => PropertyChange::Storage(column, self.name()?),
                    _ => PropertyChange::Compression(column, self.label()?),
                }
            }
            (_, "set", "logged" | "unlogged") => {
                self.advance();
                PropertyChange::Logged(self.advance() == "logged")
            }
            _ if WITHOUT_EFFECT.split(',').any(|words| self.eat_all(words)) => PropertyChange::None,
            _ if self.eat_all("enable row level security") => PropertyChange::RowSecurity(true),
            _ if self.eat_all("disable row level security") => PropertyChange::RowSecurity(false),
            _ if self.eat_all("enable trigger all") => PropertyChange::AllTriggers(true),
            _ if self.eat_all("disable trigger all") => PropertyChange::AllTriggers(false),
            _ => match TRIGGER_STATES.iter().find(|state| self.eat_all(state.0)) {
                Some((_, state)) => PropertyChange::Trigger(self.name_or("user")?, *state),
                None => return Ok(None),
            },
        }))
    }
}
