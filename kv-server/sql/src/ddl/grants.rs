//! `GRANT` and `REVOKE` of privileges, and `ALTER DEFAULT PRIVILEGES`.

use flotilla_sql_syntax::ast::roles::{Class as Word, Grant, RoleName, Targets};
use flotilla_sql_syntax::ast::{Name, ObjectKind, QualifiedName};

use flotilla_sql_types::acl::Item;
use flotilla_sql_types::{Error, Result, Value, code, reference};

use super::roles::{self, INVALID_GRANT_OPERATION, denied};
use super::{domains, names, owners};
use crate::schema::Space;
use crate::schema::acl::{self, Acl, Class, Defaults, Held, Security};
use crate::schema::roles::{Actor, PUBLIC, stored_oid};
use crate::schema::system::PG_CATALOG;
use crate::schema::{Object, Privileges, Relation, refuse_system_column, wrong_kind};
use crate::txn::{Access, Context, Severity};

fn invalid<T>(text: impl Into<String>) -> Result<T> {
    Err(Error::new(INVALID_GRANT_OPERATION, text))
}

fn class_of(word: Word) -> (Class, &'static str) {
    match word {
        Word::Table => (Class::Table, "relation"),
        Word::Sequence => (Class::Sequence, "sequence"),
        Word::Function => (Class::Routine, "function"),
        Word::Procedure => (Class::Routine, "procedure"),
        Word::Routine => (Class::Routine, "routine"),
        Word::Type => (Class::Type, "type"),
        Word::Domain => (Class::Type, "domain"),
        Word::Schema => (Class::Schema, "schema"),
        Word::Database => (Class::Database, "database"),
    }
}

/// A statement with its names resolved. [`Privileges::ALL`] stands for all that apply.
struct Request<'a> {
    grant: &'a Grant,
    grantees: Vec<u32>,
    whole: Privileges,
    columns: Vec<(&'a str, Privileges)>,
}

/// The part of an object that a request changes.
struct Target<'a> {
    class: Class,
    name: &'a str,
    column: Option<usize>,
    wanted: Privileges,
}

fn check_valid(wanted: Privileges, valid: Privileges, noun: &str) -> Result<()> {
    match (wanted - valid).each().next() {
        Some((.., name)) if wanted != Privileges::ALL => {
            invalid(format!("invalid privilege type {name} for {noun}"))
        }
        _ => Ok(()),
    }
}

impl<'a> Request<'a> {
    fn new(cx: &Context, grant: &'a Grant, word: Word) -> Result<Self> {
        let mut request = Self {
            grant,
            grantees: Vec::new(),
            whole: Privileges::NONE,
            columns: Vec::new(),
        };
        if roles::find(cx, grant.grantor.as_ref().unwrap_or(&RoleName::CurrentUser))?.oid
            != cx.catalog().actor.oid
        {
            return Err(Error::new(
                code::FEATURE_NOT_SUPPORTED,
                "grantor must be current user",
            ));
        }
        for name in &grant.grantees {
            request.grantees.push(match name {
                RoleName::Named(name)
                    if name.text == "public" && grant.has_option && !grant.is_revoke =>
                {
                    return invalid("grant options can only be granted to roles");
                }
                RoleName::Named(name) if name.text == "public" => PUBLIC,
                _ => stored_oid(roles::find(cx, name)?.oid),
            });
        }
        let (class, noun) = class_of(word);
        for (Name { text, .. }, columns) in &grant.granted {
            let wanted = match &**text {
                "all" => Privileges::ALL,
                "rule" => continue,
                _ => Privileges::by_name(text).ok_or_else(|| {
                    Error::new(
                        code::SYNTAX_ERROR,
                        format!("unrecognized privilege type \"{text}\""),
                    )
                })?,
            };
            if columns.is_empty() {
                // `TABLE` may name a sequence.
                check_valid(
                    wanted,
                    class.all() | Privileges::USAGE.only_if(class == Class::Table),
                    noun,
                )?;
                request.whole |= wanted;
            } else if class == Class::Table {
                check_valid(wanted, Class::Column.all(), "column")?;
                request
                    .columns
                    .extend(columns.iter().map(|column| (&*column.text, wanted)));
            } else {
                return invalid("column privileges are only valid for relations");
            }
        }
        Ok(request)
    }

    fn apply(&self, list: &mut Acl, grantor: u32, privileges: Privileges) {
        let Grant {
            is_revoke,
            has_option,
            ..
        } = *self.grant;
        for &grantee in &self.grantees {
            match is_revoke {
                true => acl::remove(
                    list,
                    Item {
                        grantee,
                        grantor,
                        granted: privileges.only_if(!has_option),
                        options: privileges,
                    },
                ),
                false => acl::add(
                    list,
                    Item {
                        grantee,
                        grantor,
                        granted: privileges,
                        options: privileges.only_if(has_option),
                    },
                ),
            }
        }
    }

    /// Grants or revokes as much as the grant options of the current role allow.
    fn change(
        &self,
        cx: &mut Context,
        actor: &Actor,
        security: &mut Security,
        target: &Target<'_>,
    ) -> Result<()> {
        cx.cancel.check()?;
        let (wanted, is_revoke) = (target.wanted & target.class.all(), self.grant.is_revoke);
        let (grantor, possible) = best_grantor(actor, security, target.column, wanted);
        if possible.is_empty() || (possible != wanted && target.wanted != Privileges::ALL) {
            let (code, verb) = if is_revoke {
                ("01006", "could be revoked")
            } else {
                ("01007", "were granted")
            };
            let amount = if possible.is_empty() { "no" } else { "not all" };
            cx.notice(
                Severity::Warning,
                code,
                format!("{amount} privileges {verb} for \"{}\"", target.name),
            );
        }
        if self.grant.has_option && !is_revoke && grantor != security.owner {
            let mut without = security.clone();
            without
                .lists_mut()
                .for_each(|list| list.retain(|item| !self.grantees.contains(&item.grantee)));
            without.prune();
            if options_of(&without, target.column, grantor) & possible != possible {
                return invalid("grant options cannot be granted back to your own grantor");
            }
        }
        match target.column {
            Some(position) => {
                let at = security.columns.partition_point(|it| it.0 < position);
                if security.columns.get(at).is_none_or(|it| it.0 != position) {
                    security.columns.insert(at, (position, Acl::new()));
                }
                self.apply(&mut security.columns[at].1, grantor, possible);
            }
            None => {
                security
                    .acl
                    .get_or_insert_with(|| target.class.default_acl(security.owner));
                // Revoking from a table also revokes from its columns.
                let count = if is_revoke { usize::MAX } else { 1 };
                security
                    .lists_mut()
                    .take(count)
                    .for_each(|list| self.apply(list, grantor, possible));
            }
        }
        if security.prune() && !self.grant.is_cascade {
            return Err(Error::new(
                code::DEPENDENT_OBJECTS_STILL_EXIST,
                "dependent privileges exist",
            )
            .hint("Use CASCADE to revoke them too."));
        }
        Ok(())
    }

    /// A permission on a database's prefix is no privilege, and `REVOKE` must not seem to remove it.
    fn warn_of_blankets(&self, cx: &mut Context, database: &str) {
        let roles = cx.catalog().roles.clone();
        for role in self.grantees.iter().filter_map(|oid| roles.get(*oid)) {
            if self.grant.is_revoke
                && matches!(
                    roles.actor(role.oid, database).blanket,
                    Access::Read | Access::Write
                )
            {
                let text = format!(
                    "role \"{}\" keeps its permission on all of database \"{database}\"; remove that with `flotilla role revoke`",
                    role.name()
                );
                cx.notice(Severity::Warning, "01006", text);
            }
        }
    }

    fn on_database(&self, cx: &mut Context, name: &str) -> Result<()> {
        let actor = cx.actor(cx.catalog().actor.oid, name);
        if !has_any(cx.catalog().roles.on_database(&actor, name)) {
            return denied(format!("permission denied for database {name}"));
        }
        let mut security = owners::of_database(cx, name);
        self.change(
            cx,
            &actor,
            &mut security,
            &Target {
                class: Class::Database,
                name,
                column: None,
                wanted: self.whole,
            },
        )?;
        self.warn_of_blankets(cx, name);
        owners::stage_database(cx, name, security);
        Ok(())
    }

    fn on_object(&self, cx: &mut Context, oid: u32) -> Result<Security> {
        let catalog = cx.catalog().clone();
        let object = catalog.object(oid).ok_or_else(|| cx.restart())?;
        let (mut security, class, name) = (
            catalog.security(oid).clone(),
            Class::of(object),
            object.name(),
        );
        let mut wanted = self.whole;
        if class != Class::Sequence {
            check_valid(wanted, class.all(), "table")?;
        } else if check_valid(wanted, class.all(), "").is_err() {
            cx.notice(
                Severity::Warning,
                INVALID_GRANT_OPERATION,
                format!("sequence \"{name}\" only supports USAGE, SELECT, and UPDATE privileges"),
            );
            wanted = wanted & class.all();
        }
        if !wanted.is_empty() {
            self.change(
                cx,
                &catalog.actor,
                &mut security,
                &Target {
                    class,
                    name,
                    column: None,
                    wanted,
                },
            )?;
        }
        for &(column, wanted) in &self.columns {
            let Object::Table(table) = object else {
                return Err(Error::unsupported("a privilege on a column of a sequence"));
            };
            refuse_system_column(column)?;
            self.change(
                cx,
                &catalog.actor,
                &mut security,
                &Target {
                    class: Class::Column,
                    name,
                    column: Some(table.find_column(column)?),
                    wanted,
                },
            )?;
        }
        Ok(security)
    }
}

fn has_any(held: Held) -> bool {
    !(held.granted | held.options).is_empty()
}

/// The grant options that were given to a role itself.
fn options_of(security: &Security, column: Option<usize>, role: u32) -> Privileges {
    let lists = security.acl.iter().chain(
        security
            .columns
            .iter()
            .filter(|it| Some(it.0) == column)
            .map(|it| &it.1),
    );
    lists
        .flatten()
        .filter(|item| item.grantee == role)
        .fold(Privileges::NONE, |all, item| all | item.options)
}

/// The role in whose name the actor can grant the most of some privileges, and those privileges.
fn best_grantor(
    actor: &Actor,
    security: &Security,
    column: Option<usize>,
    wanted: Privileges,
) -> (u32, Privileges) {
    if actor.owns(security.owner) {
        return (security.owner, wanted);
    }
    let candidates = actor
        .inherited
        .iter()
        .rev()
        .map(|role| (*role, options_of(security, column, *role) & wanted));
    candidates
        .max_by_key(|it| it.1.0.count_ones())
        .unwrap_or_default()
}

fn built_in() -> Error {
    Error::unsupported("changing the owner or the privileges of a built-in object")
}

fn fits(word: Word, object: &Object) -> bool {
    Class::of(object) == class_of(word).0
        && (!matches!(word, Word::Function | Word::Procedure) || object.noun() == class_of(word).1)
}

fn find(cx: &Context, word: Word, name: &QualifiedName) -> Result<u32> {
    names::check(cx, name)?;
    let (catalog, schema) = (cx.catalog(), name.schema.as_deref());
    if word == Word::Domain {
        domains::refuse_other_type(cx, name)?;
    }
    match word {
        Word::Schema => catalog.schema(&name.name),
        Word::Type | Word::Domain => match catalog.find_type(schema, &name.name) {
            Some(object) if fits(word, object) => Ok(object.oid()),
            Some(_) => Err(Error::unsupported("a privilege on the row type of a table")),
            None if name
                .name
                .strip_prefix('_')
                .is_some_and(|it| catalog.find_type(schema, it).is_some()) =>
            {
                invalid("cannot set privileges of array types")
            }
            None if reference::has_type(&name.name) => Err(built_in()),
            None => Err(names::missing(ObjectKind::Type, name)),
        },
        _ => match catalog.relation(schema, &name.name)? {
            Relation::Index(_) => Err(Error::new(
                code::WRONG_OBJECT_TYPE,
                format!("\"{}\" is an index", name.name),
            )),
            Relation::Table(_) if word == Word::Sequence => {
                Err(wrong_kind(&name.name, "a sequence"))
            }
            relation => Ok(relation.oid()),
        },
    }
}

fn find_all(cx: &Context, word: Word, targets: &Targets) -> Result<Vec<u32>> {
    let (catalog, mut oids) = (cx.catalog(), Vec::new());
    match targets {
        Targets::Named(names) => {
            for name in names {
                oids.push(find(cx, word, name)?);
            }
        }
        Targets::Routines(names) => {
            for name in names {
                oids.push(catalog.find_routine(name)?.oid);
            }
        }
        Targets::InSchemas(names) => {
            for name in names {
                cx.cancel.check()?;
                catalog.check_qualifier(Some(&name.text))?;
                match catalog.schema(&name.text)? {
                    PG_CATALOG => return Err(built_in()),
                    schema => oids.extend(
                        catalog
                            .users(schema)
                            .filter(|it| it.schema() == schema && fits(word, it))
                            .map(Object::oid),
                    ),
                }
            }
        }
    }
    Ok(oids)
}

pub(super) async fn run(
    cx: &mut Context,
    grant: &Grant,
    word: Word,
    targets: &Targets,
) -> Result<()> {
    if let (Word::Database, Targets::Named(names)) = (word, targets) {
        for name in names {
            cx.database_argument(&Value::text(&name.name)).await?;
            Request::new(cx, grant, word)?.on_database(cx, &name.name)?;
        }
        return Ok(());
    }
    let (oids, request) = (find_all(cx, word, targets)?, Request::new(cx, grant, word)?);
    if let (Targets::InSchemas(names), Class::Routine) = (targets, class_of(word).0)
        && grant.is_revoke
    {
        for name in names {
            let mut objects = cx.catalog().users(cx.catalog().schema(&name.text)?);
            let has_extension = objects.any(|it| it.space() == Space::Extensions);
            drop(objects);
            if has_extension {
                let text = format!(
                    "everybody may still call the functions of the extensions in schema \"{}\"",
                    name.text
                );
                cx.notice(Severity::Warning, "01006", text);
            }
        }
    }
    for oid in oids {
        cx.checkpoint().await?;
        let held = cx.catalog().held_on_column(&cx.catalog().actor, oid, None);
        if acl::is_fixed(oid) {
            return Err(built_in());
        } else if !has_any(held) {
            return Err(cx.catalog().denied(oid));
        } else if held.options.is_empty() {
            // This only warns, and must not let the role hold a lock.
            request.on_object(cx, oid)?;
            continue;
        }
        names::lock_descriptor(cx, oid).await?;
        let security = request.on_object(cx, oid)?;
        cx.write_security(oid, &security).await?;
    }
    request.warn_of_blankets(cx, &cx.database_name.clone());
    Ok(())
}

/// The default privileges of a schema add to those of the database, which replace the built-in ones.
fn initial_defaults(schema: u32, role: u32, class: Class) -> Acl {
    if schema == PG_CATALOG {
        class.default_acl(role)
    } else {
        Acl::new()
    }
}

pub(super) fn remove_idle_defaults(security: &mut Security, schema: u32) {
    security
        .defaults
        .retain(|it| !acl::is_same(&it.acl, &initial_defaults(schema, it.role, it.class)));
}

pub(super) async fn alter_defaults(
    cx: &mut Context,
    creators: &[RoleName],
    schemas: &[Name],
    grant: &Grant,
    word: Word,
) -> Result<()> {
    let (request, (class, noun)) = (Request::new(cx, grant, word)?, class_of(word));
    check_valid(request.whole, class.all(), noun)?;
    if !request.columns.is_empty() {
        return invalid("default privileges cannot be set for columns");
    } else if class == Class::Schema && !schemas.is_empty() {
        return invalid("cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS");
    }
    let mut oids = Vec::from_iter(schemas.is_empty().then_some(PG_CATALOG));
    for name in schemas {
        oids.push(
            Some(cx.catalog().schema(&name.text)?)
                .filter(|oid| !acl::is_fixed(*oid))
                .ok_or_else(built_in)?,
        );
    }
    for creator in if creators.is_empty() {
        &[RoleName::CurrentUser]
    } else {
        creators
    } {
        let role = stored_oid(roles::find(cx, creator)?.oid);
        owners::check_member(cx, role)?;
        for &schema in &oids {
            names::lock_descriptor(cx, schema).await?;
            let mut security = cx.catalog().security(schema).clone();
            let known = security
                .defaults
                .iter()
                .position(|it| (it.role, it.class) == (role, class));
            let mut acl = known.map_or_else(
                || initial_defaults(schema, role, class),
                |at| security.defaults.remove(at).acl,
            );
            request.apply(&mut acl, role, request.whole & class.all());
            security.defaults.push(Defaults { role, class, acl });
            remove_idle_defaults(&mut security, schema);
            cx.write_security(schema, &security).await?;
        }
    }
    Ok(())
}
