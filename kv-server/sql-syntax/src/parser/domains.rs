//! Domains and composite types.

use super::Parser;
use crate::ast::{
    AlterAction, AlterObject, AlterTable, ColumnChange, ColumnDefinition, Commented, DropObjects,
    Name, ObjectKind, QualifiedName, StatementKind, TypeCommand,
};
use crate::error::Result;

fn changes(name: QualifiedName, actions: Vec<AlterAction>) -> AlterTable {
    AlterTable {
        kind: ObjectKind::Type,
        name,
        if_exists: false,
        actions,
        properties: Vec::new(),
    }
}

impl Parser<'_> {
    /// Takes a statement if it is about a domain or a composite type.
    pub(super) fn type_statement(&mut self) -> Result<Option<TypeCommand>> {
        if !matches!(self.word, "create" | "alter" | "drop" | "comment") {
            return Ok(None);
        }
        let mut after_name = 3;
        while self.peek(after_name) == "." {
            after_name += 2;
        }
        let rule: fn(&mut Self) -> Result<TypeCommand> = match (
            self.word,
            self.peek(1),
            self.peek(after_name),
            self.peek(after_name + 1),
        ) {
            ("create", "domain", ..) => Self::create_domain,
            ("alter", "domain", ..) => Self::alter_domain,
            ("drop", "domain", ..) => Self::drop_domains,
            ("create", "type", "as", "(") => Self::create_composite,
            ("alter", "type", _, "attribute") => Self::alter_composite,
            ("comment", "on", ..) if self.peek(2) == "domain" => Self::comment_on_domain,
            ("comment", "on", _, "on")
                if self.peek(5) == "domain" && !matches!(self.peek(6), "is" | ".") =>
            {
                Self::comment_on_domain
            }
            _ => return Ok(None),
        };
        self.advance();
        self.advance();
        rule(self).map(Some)
    }

    fn domain_value(&self) -> Name {
        Name {
            text: "value".to_owned(),
            offset: self.offset(),
        }
    }

    fn create_domain(&mut self) -> Result<TypeCommand> {
        let (name, mut constraints) = (self.qualified_name()?, Vec::new());
        self.eat("as");
        let column = self.column_after_name(self.domain_value(), &name.name, &mut constraints)?;
        Ok(TypeCommand::CreateDomain(
            name,
            Box::new(column),
            constraints,
        ))
    }

    fn alter_domain(&mut self) -> Result<TypeCommand> {
        let name = self.qualified_name()?;
        if let Some(change) = self.object_change(ObjectKind::Table)? {
            let alter = AlterObject {
                kind: ObjectKind::Type,
                name: name.clone(),
                if_exists: false,
                change,
            };
            return Ok(TypeCommand::OfDomains(
                vec![name],
                StatementKind::AlterObject(Box::new(alter)),
            ));
        }
        let action = match (self.word, self.peek(1)) {
            ("set" | "drop", "default" | "not") => AlterAction::AlterColumn {
                name: self.domain_value(),
                change: self.column_change()?,
            },
            ("drop" | "validate", "constraint") => self.alter_action(&name.name)?,
            ("rename", "constraint") => {
                self.advance();
                self.rename_part()?
            }
            _ => {
                self.expect("add")?;
                AlterAction::AddConstraint(Box::new(self.table_constraint()?))
            }
        };
        Ok(TypeCommand::AlterDomain(changes(name, vec![action])))
    }

    fn drop_domains(&mut self) -> Result<TypeCommand> {
        let objects = DropObjects {
            kind: ObjectKind::Type,
            is_concurrent: false,
            if_exists: self.eat_all("if exists"),
            names: self.list(Self::qualified_name)?,
            is_cascade: self.is_cascade(),
        };
        Ok(TypeCommand::OfDomains(
            objects.names.clone(),
            StatementKind::Drop(objects),
        ))
    }

    fn comment_on_domain(&mut self) -> Result<TypeCommand> {
        let constraint = self.after("constraint", Self::name)?;
        self.expect_all(if constraint.is_some() {
            "on domain"
        } else {
            "domain"
        })?;
        let name = self.qualified_name()?;
        let object = match constraint {
            Some(constraint) => Commented::Constraint(name.clone(), constraint),
            None => Commented::Object(ObjectKind::Type, name.clone()),
        };
        Ok(TypeCommand::OfDomains(
            vec![name],
            self.comment_text(object)?,
        ))
    }

    fn attribute(&mut self) -> Result<ColumnDefinition> {
        Ok(ColumnDefinition {
            name: self.name()?,
            ty: self.type_name()?,
            collation: self.after("collate", Self::catalog_name)?,
            is_not_null: false,
            default: None,
            identity: None,
            generated: None,
        })
    }

    fn create_composite(&mut self) -> Result<TypeCommand> {
        let name = self.qualified_name()?;
        self.expect("as")?;
        let columns = if self.eat_all("( )") {
            Vec::new()
        } else {
            self.list_in_parentheses(Self::attribute)?
        };
        Ok(TypeCommand::CreateComposite(name, columns))
    }

    fn alter_composite(&mut self) -> Result<TypeCommand> {
        let name = self.qualified_name()?;
        Ok(TypeCommand::AlterComposite(changes(
            name,
            self.list(Self::attribute_change)?,
        )))
    }

    fn attribute_change(&mut self) -> Result<AlterAction> {
        let action = if self.eat_all("drop attribute") {
            return Ok(AlterAction::DropColumn {
                if_exists: self.eat_all("if exists"),
                name: self.name()?,
                is_cascade: self.is_cascade(),
            });
        } else if self.eat_all("add attribute") {
            AlterAction::AddColumn {
                column: Box::new(self.attribute()?),
                constraints: Vec::new(),
                if_not_exists: false,
            }
        } else if self.eat_all("rename attribute") {
            let name = self.name()?;
            self.expect("to")?;
            AlterAction::RenameColumn {
                name,
                to: self.name()?,
            }
        } else {
            self.expect_all("alter attribute")?;
            let name = self.name()?;
            self.clause("set", "data")?;
            self.expect("type")?;
            let change = ColumnChange::SetType {
                ty: self.type_name()?,
                collation: self.after("collate", Self::catalog_name)?,
                using: None,
            };
            AlterAction::AlterColumn { name, change }
        };
        // It applies only to typed tables.
        self.is_cascade();
        Ok(action)
    }
}
