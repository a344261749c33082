//! The statements of [`crate::ast::roles`].

use std::mem::discriminant;

use super::Parser;
use crate::ast::roles::{Class, Grant, RoleCommand, RoleName, RoleOption, Setting, Targets};
use crate::ast::routine::RoutineName;
use crate::ast::{Name, StatementKind};
use crate::error::{Result, SYNTAX_ERROR, fail};

fn class_of(word: &str) -> Option<Class> {
    Some(match word {
        "table" => Class::Table,
        "sequence" => Class::Sequence,
        "function" => Class::Function,
        "procedure" => Class::Procedure,
        "routine" => Class::Routine,
        "type" => Class::Type,
        "domain" => Class::Domain,
        "schema" => Class::Schema,
        "database" => Class::Database,
        _ => return None,
    })
}

fn flag(word: &str) -> Option<RoleOption> {
    let is_on = !word.starts_with("no");
    Some(match word.strip_prefix("no").unwrap_or(word) {
        "superuser" => RoleOption::Superuser(is_on),
        "createdb" => RoleOption::CreateDatabase(is_on),
        "createrole" => RoleOption::CreateRole(is_on),
        "inherit" => RoleOption::Inherit(is_on),
        "login" => RoleOption::Login(is_on),
        "replication" => RoleOption::Replication(is_on),
        "bypassrls" => RoleOption::BypassPolicies(is_on),
        _ => return None,
    })
}

impl Parser<'_> {
    /// Takes a statement if it is about roles, owners or privileges.
    pub(super) fn role_statement(&mut self) -> Result<Option<RoleCommand>> {
        if !matches!(
            self.word,
            "create" | "alter" | "drop" | "comment" | "grant" | "revoke" | "reassign"
        ) {
            return Ok(None);
        }
        let rule: fn(&mut Self) -> Result<RoleCommand> =
            match (self.word, self.peek(1), self.peek(2), self.peek(3)) {
                ("grant" | "revoke", ..) => return self.grant().map(Some),
                (_, "user", "mapping", "for" | "if") => return Ok(None),
                ("create", "role" | "user" | "group", ..) => Self::create_role,
                ("alter", "role" | "user" | "group", ..) => Self::alter_role,
                ("drop", "role" | "user" | "group", ..) => Self::drop_roles,
                ("alter", "default", "privileges", _) => Self::default_privileges,
                ("alter", "database", _, "set" | "reset")
                    if self.peek(4) != "tablespace"
                        && (self.peek(4), self.peek(6)) != ("flotilla", "history") =>
                {
                    Self::configure_database
                }
                ("alter", "function" | "procedure" | "routine", ..) if self.ends_with_owner() => {
                    Self::routine_owner
                }
                ("comment", "on", "role", _) => Self::comment_on_role,
                ("drop", "owned", ..) => Self::drop_owned,
                ("reassign", ..) => Self::reassign_owned,
                _ => return Ok(None),
            };
        self.advance();
        rule(self).map(Some)
    }

    fn roles(&mut self) -> Result<Vec<RoleName>> {
        self.list(Self::role)
    }

    fn create_role(&mut self) -> Result<RoleCommand> {
        let (can_log_in, name) = (self.advance() == "user", self.name()?);
        let mut options = self.role_options(true)?;
        options.insert(0, RoleOption::Login(can_log_in));
        Ok(RoleCommand::Create(name, options))
    }

    fn role_options(&mut self, is_new: bool) -> Result<Vec<RoleOption>> {
        self.eat("with");
        let mut options = Vec::new();
        while !self.at_statement_end() {
            self.refuse("unencrypted", "UNENCRYPTED PASSWORD")?;
            let offset = self.offset();
            let option = match flag(self.word) {
                Some(option) => {
                    self.advance();
                    option
                }
                None if self.eat_all("password null") => RoleOption::Password(None),
                None if self.eat("password") || self.clause("encrypted", "password")? => {
                    RoleOption::Password(Some(self.string()?))
                }
                None if self.clause("connection", "limit")? => {
                    RoleOption::ConnectionLimit(self.signed_integer()?)
                }
                None if self.clause("valid", "until")? => RoleOption::ValidUntil(self.string()?),
                None if self.eat("user") || (is_new && self.eat("role")) => {
                    RoleOption::Members(self.roles()?)
                }
                None if is_new && self.eat("admin") => RoleOption::Admins(self.roles()?),
                None if is_new && (self.eat_all("in role") || self.eat_all("in group")) => {
                    RoleOption::InRoles(self.roles()?)
                }
                // PostgreSQL ignores it too.
                None if is_new && self.after("sysid", Self::small_integer)?.is_some() => continue,
                None => return self.unexpected(),
            };
            if options
                .iter()
                .any(|other| discriminant(other) == discriminant(&option))
            {
                return fail(SYNTAX_ERROR, "conflicting or redundant options", offset);
            }
            options.push(option);
        }
        Ok(options)
    }

    fn alter_role(&mut self) -> Result<RoleCommand> {
        let is_group = self.advance() == "group";
        let role = if self.eat("all") {
            None
        } else {
            Some(self.role()?)
        };
        Ok(match role {
            Some(role) if self.clause("rename", "to")? => RoleCommand::Rename(role, self.name()?),
            Some(role) if is_group && self.clause("drop", "user")? => {
                RoleCommand::Expel(role, self.roles()?)
            }
            Some(role) if is_group && self.clause("add", "user")? => {
                RoleCommand::Alter(role, vec![RoleOption::Members(self.roles()?)])
            }
            Some(role) if !matches!(self.word, "in" | "set" | "reset") => {
                RoleCommand::Alter(role, self.role_options(false)?)
            }
            role => {
                let database = if self.clause("in", "database")? {
                    Some(self.name()?)
                } else {
                    None
                };
                self.configure(role, database)?
            }
        })
    }

    fn configure_database(&mut self) -> Result<RoleCommand> {
        let database = self.after("database", Self::name)?;
        self.configure(None, database)
    }

    fn configure(&mut self, role: Option<RoleName>, database: Option<Name>) -> Result<RoleCommand> {
        let (name, value) = if self.either("reset", "set")? {
            (self.setting_or_all()?, Setting::Values(Vec::new()))
        } else if self.peek(1) == "from" || (self.peek(1), self.peek(3)) == (".", "from") {
            let name = self.setting_or_all()?;
            self.expect_all("from current")?;
            (name, Setting::Current)
        } else if let StatementKind::Set {
            name,
            values,
            is_local: false,
        } = self.set()?
        {
            (Some(name), Setting::Values(values))
        } else {
            return self.unsupported("storing this kind of SET");
        };
        Ok(RoleCommand::Configure {
            role,
            database,
            name,
            value,
        })
    }

    fn drop_roles(&mut self) -> Result<RoleCommand> {
        self.advance();
        Ok(RoleCommand::Drop {
            if_exists: self.eat_all("if exists"),
            roles: self.roles()?,
        })
    }

    fn comment_on_role(&mut self) -> Result<RoleCommand> {
        self.expect_all("on role")?;
        let role = self.role()?;
        self.expect("is")?;
        Ok(RoleCommand::Comment(
            role,
            if self.eat("null") {
                None
            } else {
                Some(self.string()?)
            },
        ))
    }

    fn drop_owned(&mut self) -> Result<RoleCommand> {
        self.expect_all("owned by")?;
        Ok(RoleCommand::DropOwned {
            roles: self.roles()?,
            is_cascade: self.is_cascade(),
        })
    }

    fn reassign_owned(&mut self) -> Result<RoleCommand> {
        self.expect_all("owned by")?;
        let roles = self.roles()?;
        self.expect("to")?;
        Ok(RoleCommand::ReassignOwned(roles, self.role()?))
    }

    fn ends_with_owner(&self) -> bool {
        let end = (0..)
            .take_while(|ahead| !matches!(self.peek(*ahead), ";" | ""))
            .count();
        end > 5
            && (self.peek(end - 3), self.peek(end - 2)) == ("owner", "to")
            && !matches!(self.peek(end - 4), "set" | ".")
    }

    fn routine_of(&mut self, class: Class) -> Result<RoutineName> {
        self.routine_name(match class {
            Class::Function => "function",
            Class::Procedure => "procedure",
            _ => "routine",
        })
    }

    fn routine_owner(&mut self) -> Result<RoleCommand> {
        let class = class_of(self.advance()).unwrap_or(Class::Routine);
        let name = self.routine_of(class)?;
        self.expect_all("owner to")?;
        Ok(RoleCommand::SetRoutineOwner(class, name, self.role()?))
    }

    fn privilege(&mut self) -> Result<(Name, Vec<Name>)> {
        self.refuse("alter system", "a privilege on a parameter")?;
        let name = if matches!(self.word, "all" | "select" | "references" | "create") {
            self.label()?
        } else {
            self.name()?
        };
        if name.text == "all" {
            self.eat("privileges");
        }
        Ok((name, self.optional_names()?))
    }

    /// Parses `GRANT` or `REVOKE` up to the objects.
    fn grant_start(&mut self) -> Result<Grant> {
        let is_revoke = self.either("revoke", "grant")?;
        let has_option =
            is_revoke && (self.clause("grant", "option for")? || self.eat_all("admin option for"));
        Ok(Grant {
            is_revoke,
            has_option,
            granted: self.list(Self::privilege)?,
            ..Grant::default()
        })
    }

    fn grant_end(&mut self, mut grant: Grant, option: &str) -> Result<Grant> {
        self.expect(if grant.is_revoke { "from" } else { "to" })?;
        grant.grantees = self.list(|parser| {
            parser.eat("group");
            parser.role()
        })?;
        grant.has_option |= !grant.is_revoke && self.clause("with", option)?;
        if self.clause("granted", "by")? {
            grant.grantor = Some(self.role()?);
        }
        grant.is_cascade = grant.is_revoke && self.is_cascade();
        Ok(grant)
    }

    fn plural_class(&mut self, allowed: &[Class]) -> Result<Class> {
        let Some(class) = self
            .word
            .strip_suffix('s')
            .and_then(class_of)
            .filter(|class| allowed.contains(class))
        else {
            return self.unexpected();
        };
        self.advance();
        Ok(class)
    }

    fn grant(&mut self) -> Result<RoleCommand> {
        use Class::{Function, Procedure, Routine, Sequence, Table};
        let grant = self.grant_start()?;
        if !self.eat("on") {
            return self
                .grant_end(grant, "admin option")
                .map(RoleCommand::Membership);
        }
        let (class, targets) = if self.eat("all") {
            let class = self.plural_class(&[Table, Sequence, Function, Procedure, Routine])?;
            self.expect_all("in schema")?;
            (class, Targets::InSchemas(self.list(Self::name)?))
        } else if matches!(self.peek(1), "to" | "from" | "," | ".") {
            (Table, Targets::Named(self.list(Self::qualified_name)?))
        } else {
            self.refuse_any(
                "foreign data wrapper,foreign server,language,large object,parameter,tablespace",
                "a privilege on",
            )?;
            let Some(class) = class_of(self.word) else {
                return self.unexpected();
            };
            self.advance();
            match class {
                Function | Procedure | Routine => {
                    let mut names = vec![self.routine_of(class)?];
                    while self.eat(",") {
                        names.push(self.routine_of(class)?);
                    }
                    (class, Targets::Routines(names))
                }
                _ => (class, Targets::Named(self.list(Self::qualified_name)?)),
            }
        };
        Ok(RoleCommand::Privileges(
            self.grant_end(grant, "grant option")?,
            class,
            targets,
        ))
    }

    fn default_privileges(&mut self) -> Result<RoleCommand> {
        use Class::{Function, Routine, Schema, Sequence, Table, Type};
        self.expect_all("default privileges")?;
        let (mut roles, mut schemas) = (Vec::new(), Vec::new());
        loop {
            if roles.is_empty() && self.eat("for") {
                self.either("role", "user")?;
                roles = self.roles()?;
            } else if schemas.is_empty() && self.clause("in", "schema")? {
                schemas = self.list(Self::name)?;
            } else {
                break;
            }
        }
        let grant = self.grant_start()?;
        self.expect("on")?;
        let class = self.plural_class(&[Table, Sequence, Function, Routine, Type, Schema])?;
        Ok(RoleCommand::Defaults {
            roles,
            schemas,
            class,
            grant: self.grant_end(grant, "grant option")?,
        })
    }
}
