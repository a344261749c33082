//! Views, schemas, enums, extensions and comments.

use super::Parser;
use crate::ast::roles::RoleName;
use crate::ast::{Commented, CreateView, EnumChange, ObjectChange, ObjectKind, StatementKind};
use crate::error::{Result, SYNTAX_ERROR, fail};

impl Parser<'_> {
    pub(super) fn create_view(
        &mut self,
        replaces: bool,
        is_temporary: bool,
    ) -> Result<StatementKind> {
        let (name, columns) = (self.new_relation(is_temporary)?, self.optional_names()?);
        self.refuse("with", "a view with options")?;
        self.expect("as")?;
        let query = *self.query()?;
        self.refuse("with", "WITH CHECK OPTION")?;
        Ok(StatementKind::CreateView(Box::new(CreateView {
            name,
            replaces,
            columns,
            query,
        })))
    }

    pub(super) fn refresh(&mut self) -> Result<StatementKind> {
        self.expect_all("materialized view")?;
        // Readers never wait for a refresh.
        let (offset, is_concurrent) = (self.offset(), self.eat("concurrently"));
        let (view, with_data) = (self.qualified_name()?, self.with_data()?);
        if is_concurrent && !with_data {
            let message = "CONCURRENTLY and WITH NO DATA options cannot be used together";
            return fail(SYNTAX_ERROR, message, offset);
        }
        Ok(StatementKind::Refresh { view, with_data })
    }

    pub(super) fn role(&mut self) -> Result<RoleName> {
        if self.eat("session_user") {
            Ok(RoleName::SessionUser)
        } else if self.eat("current_user") || self.eat("current_role") {
            Ok(RoleName::CurrentUser)
        } else {
            self.name().map(RoleName::Named)
        }
    }

    pub(super) fn create_schema(&mut self) -> Result<StatementKind> {
        let if_not_exists = self.if_not_exists()?;
        let name = if self.word == "authorization" {
            None
        } else {
            Some(self.name()?)
        };
        let owner = self
            .after("authorization", Self::role)?
            .unwrap_or(RoleName::CurrentUser);
        let name = match (name, &owner) {
            (Some(name), _) => name,
            (None, RoleName::Named(owner)) => owner.clone(),
            (None, _) => return self.unsupported("CREATE SCHEMA without a name"),
        };
        self.refuse_any("create,grant", "CREATE SCHEMA with")?;
        Ok(StatementKind::CreateSchema {
            name,
            if_not_exists,
            owner,
        })
    }

    pub(super) fn create_type(&mut self) -> Result<StatementKind> {
        let name = self.qualified_name()?;
        if !self.eat_all("as enum") {
            return self.unsupported("this kind of CREATE TYPE");
        }
        let labels = if self.eat_all("( )") {
            Vec::new()
        } else {
            self.list_in_parentheses(Self::string)?
        };
        Ok(StatementKind::CreateEnum { name, labels })
    }

    pub(super) fn create_extension(&mut self) -> Result<StatementKind> {
        let (if_not_exists, name) = (self.if_not_exists()?, self.name()?);
        self.eat("with");
        let schema = self.after("schema", Self::name)?;
        self.refuse("version", "the version of an extension")?;
        self.eat("cascade");
        Ok(StatementKind::CreateExtension {
            name,
            if_not_exists,
            schema,
        })
    }

    /// Parses the change after the name in `ALTER`, unless it concerns a relation's content.
    pub(super) fn object_change(&mut self, kind: ObjectKind) -> Result<Option<ObjectChange>> {
        Ok(Some(if self.eat_all("rename to") {
            ObjectChange::Rename(self.name()?)
        } else if self.eat_all("owner to") {
            let owner = self.role()?;
            self.refuse(",", "OWNER TO with further changes")?;
            ObjectChange::SetOwner(owner)
        } else if !matches!(kind, ObjectKind::Index | ObjectKind::Schema)
            && self.eat_all("set schema")
        {
            ObjectChange::SetSchema(self.name()?)
        } else if kind == ObjectKind::Type && self.eat_all("add value") {
            let (if_not_exists, label) = (self.if_not_exists()?, self.string()?);
            let is_before = self.eat("before");
            let neighbor = if is_before || self.eat("after") {
                Some((self.string()?, is_before))
            } else {
                None
            };
            ObjectChange::Enum(EnumChange::Add {
                label,
                if_not_exists,
                neighbor,
            })
        } else if kind == ObjectKind::Type && self.eat_all("rename value") {
            let label = self.string()?;
            self.expect("to")?;
            ObjectChange::Enum(EnumChange::Rename {
                label,
                to: self.string()?,
            })
        } else {
            return Ok(None);
        }))
    }

    pub(super) fn comment(&mut self) -> Result<StatementKind> {
        self.expect("on")?;
        let object = if self.eat("column") {
            let offset = self.offset();
            let Ok(Some((table, column))) = self.owner() else {
                return fail(SYNTAX_ERROR, "column name must be qualified", offset);
            };
            Commented::Column(table, column)
        } else if self.eat("constraint") {
            let name = self.name()?;
            self.expect("on")?;
            self.refuse("domain", "COMMENT ON CONSTRAINT of a domain")?;
            Commented::Constraint(self.qualified_name()?, name)
        } else if let Some(kind) = self.object_kind() {
            Commented::Object(kind, self.qualified_name()?)
        } else {
            return self.other_object("COMMENT ON");
        };
        self.comment_text(object)
    }

    pub(super) fn comment_text(&mut self, object: Commented) -> Result<StatementKind> {
        self.expect("is")?;
        let text = if self.eat("null") {
            None
        } else {
            Some(self.string()?)
        };
        Ok(StatementKind::Comment {
            object: Box::new(object),
            text,
        })
    }
}
