//! Decides what a role may do with the objects of a database.

use std::sync::Arc;

use flotilla_sql_types::acl::Privileges as P;
use flotilla_sql_types::{Error, Result, code};

use super::Catalog;
use crate::schema::acl::{self, Class, Held, Security};
use crate::schema::keys::{FIRST_OID, TEMPORARY};
use crate::schema::roles::{Access, Actor, DATABASE_OWNER, PUBLIC, READ_ALL_DATA, WRITE_ALL_DATA};
use crate::schema::system::PG_CATALOG;
use crate::schema::{Object, Objects, Sequence, Space};

/// The system relations that only superusers may read.
const SECRET: [&str; 4] = [
    "pg_authid",
    "pg_largeobject",
    "pg_shadow",
    "pg_user_mapping",
];

/// The newest descriptors, for a transaction that reads an older snapshot.
#[derive(Clone)]
pub(crate) struct Present {
    pub(crate) objects: Arc<Objects>,
    /// Whether the snapshot comes from `SET TRANSACTION SNAPSHOT`, so that the role may not have existed at its time.
    pub(crate) is_imported: bool,
}

/// Whether privileges on the new definition of an object also cover everything that the old one shows.
fn covers(new: &Object, old: &Object) -> bool {
    match (new, old) {
        (Object::Table(new), Object::Table(old)) => {
            let is_live = |at: usize| new.columns.get(at).is_some_and(|it| !it.is_dropped);
            new.view.as_ref().map(|it| &it.text) == old.view.as_ref().map(|it| &it.text)
                && old.live_columns().all(|it| is_live(it.0))
        }
        (Object::Named(new), Object::Named(old)) => {
            (new.routine().zip(old.routine())).is_none_or(|(new, old)| new.acts_like(old))
        }
        _ => true,
    }
}

impl Catalog {
    /// The owner and the privileges that count: those of the present. An object that has since been dropped, or has lost a column or its
    /// definition, is closed to everybody. In a transaction's own snapshot, the owner keeps a dropped one, and a changed one stays open
    /// while its privileges are the same.
    fn security_now(&self, oid: u32) -> &Security {
        static CLOSED: Security = Security::new(u32::MAX, Some(Vec::new()));
        let then = self.security(oid);
        let Some((present, old)) = self.present.as_ref().zip(self.object(oid)) else {
            return then;
        };
        let now = present.objects.security(oid);
        match present.objects.object(oid).filter(|it| !it.is_dropped()) {
            // The role may have no privilege on the new schema.
            Some(new) if new.schema() != old.schema() => &CLOSED,
            Some(new) if present.objects.version(oid) == self.version(oid) || covers(new, old) => {
                now
            }
            Some(_) if now != then => &CLOSED,
            None if !self.actor.inherits(then.owner) => &CLOSED,
            _ if present.is_imported => &CLOSED,
            _ => then,
        }
    }

    /// The definition of an object in the present, if that is known and differs from the snapshot's. It is `None` for a dropped one.
    fn redefined(&self, oid: u32) -> Option<Option<&Object>> {
        let (present, old) = self.present.as_ref().zip(self.object(oid))?;
        let new = present.objects.object(oid);
        new.is_none_or(|new| !covers(new, old)).then_some(new)
    }

    /// Fails if a view or a routine has been replaced or dropped. Its old text must not run with the rights of another role.
    pub(crate) fn check_current(&self, oid: u32) -> Result<()> {
        if self.redefined(oid).is_none() {
            return Ok(());
        }
        let name = self.noun_and_name(oid);
        let text = format!("could not serialize access due to a concurrent change of {name}");
        Err(Error::new(code::SERIALIZATION_FAILURE, text))
    }

    /// Whether an object of the snapshot can give the current role no rights beyond its own.
    pub(crate) fn lends_nothing(&self, oid: u32) -> bool {
        self.actor.is_superuser() || self.actor.oid == self.security(oid).owner
    }

    /// The descriptor of an object, or of the table of an index.
    fn securable(&self, oid: u32) -> Option<&Object> {
        self.object(oid)
            .or_else(|| self.object(self.owner(oid)?.oid))
    }

    pub(crate) fn owner_of(&self, oid: u32) -> u32 {
        self.security_now(self.securable(oid).map_or(oid, Object::oid))
            .owner
    }

    /// The owner in the snapshot, for the system catalogs.
    pub(crate) fn shown_owner(&self, oid: u32) -> u32 {
        let oid = self.securable(oid).map_or(oid, Object::oid);
        self.shown_role(self.security(oid).owner)
    }

    /// Another front end can delete a user who owns objects. Tools fail on an owner without a name, so the catalog shows
    /// `pg_database_owner`. With the superuser in its place, a restored dump would run that user's functions with all rights.
    pub(crate) fn shown_role(&self, oid: u32) -> u32 {
        self.roles.get(oid).map_or(DATABASE_OWNER, |_| oid)
    }

    pub(crate) fn actor_of(&self, role: u32) -> Actor {
        if role == self.actor.oid && self.actor.is_superuser() {
            self.actor.clone()
        } else {
            self.roles.actor(role, &self.database)
        }
    }

    /// Whether a role may become another.
    pub(crate) fn is_member(&self, actor: &Actor, role: u32) -> bool {
        actor.is_superuser()
            || self
                .roles
                .closure(actor.oid, &self.database, false)
                .contains(&role)
    }

    pub(crate) fn held(&self, actor: &Actor, oid: u32) -> Held {
        if actor.is_superuser() {
            return Held::ALL;
        }
        let Some(object) = self.securable(oid) else {
            return Held::default();
        };
        let (class, Security { owner, acl, .. }) =
            (Class::of(object), self.security_now(object.oid()));
        let reading = if matches!(class, Class::Schema | Class::Type) {
            P::USAGE
        } else {
            P::SELECT
        };
        let writing = if class == Class::Schema {
            P::USAGE
        } else {
            P::INSERT | P::UPDATE | P::DELETE
        };
        let granted = match actor.blanket {
            _ if oid == TEMPORARY => {
                P::USAGE
                    | P::CREATE.only_if(
                        self.roles
                            .on_database(actor, &self.database)
                            .granted
                            .has(P::TEMPORARY),
                    )
            }
            _ if acl::is_fixed(oid) => reading.only_if(!SECRET.contains(&object.name())),
            // A routine can run with the rights of its owner, so no blanket covers it.
            _ if class == Class::Routine => P::NONE,
            Access::Write => P::ALL,
            blanket => {
                reading.only_if(blanket == Access::Read || actor.inherits(READ_ALL_DATA))
                    | writing.only_if(actor.inherits(WRITE_ALL_DATA))
            }
        };
        let held = Held {
            granted,
            options: P::NONE,
        };
        match acl {
            _ if acl::is_fixed(oid) => held,
            Some(acl) => held.add(actor, *owner, acl),
            None => held.add(actor, *owner, &class.default_acl(*owner)),
        }
    }

    /// The privileges of a role on a relation or on one of its columns; with `None`, on any column.
    pub(crate) fn held_on_column(&self, actor: &Actor, oid: u32, position: Option<usize>) -> Held {
        let Security { owner, columns, .. } = self.security_now(oid);
        let lists = columns
            .iter()
            .filter(|it| position.is_none_or(|at| at == it.0));
        lists.fold(self.held(actor, oid), |held, it| {
            held.add(actor, *owner, &it.1)
        })
    }

    /// Whether row security hides the rows of a table from a role, in the snapshot or in the present.
    pub(crate) fn hides_rows(&self, actor: &Actor, oid: u32) -> bool {
        let now = self.present.as_ref().and_then(|it| it.objects.object(oid));
        let is_secured =
            |it: &Object| matches!(it, Object::Table(table) if table.has_row_security());
        self.object(oid).into_iter().chain(now).any(is_secured)
            && !actor.is_superuser()
            && !actor.owns(self.owner_of(oid))
            && self
                .roles
                .get(actor.oid)
                .is_none_or(|role| !role.bypasses_policies)
    }

    fn refusal(&self, text: String) -> Error {
        let error = Error::new(code::INSUFFICIENT_PRIVILEGE, text);
        match self.actor.can_own {
            true => error,
            false => error.hint(format!(
                "The user needs write permission on the prefix @sql:{}/, or a GRANT.",
                self.database
            )),
        }
    }

    pub(crate) fn noun_and_name(&self, oid: u32) -> String {
        self.securable(oid).map_or_else(
            || format!("object {oid}"),
            |it| format!("{} {}", it.noun(), it.name()),
        )
    }

    pub(crate) fn denied(&self, oid: u32) -> Error {
        let name = self.noun_and_name(oid);
        let code = match (self.redefined(oid), self.object(oid).map(Class::of)) {
            (Some(None), Some(Class::Table | Class::Sequence)) => code::UNDEFINED_TABLE,
            (Some(None), Some(Class::Routine)) => code::UNDEFINED_FUNCTION,
            _ => return self.refusal(format!("permission denied for {name}")),
        };
        Error::new(code, format!("{name} was dropped"))
    }

    /// Fails unless the current role has one of the privileges.
    pub(crate) fn require(&self, oid: u32, wanted: P) -> Result<()> {
        if self.held(&self.actor, oid).granted.has(wanted) {
            Ok(())
        } else {
            Err(self.denied(oid))
        }
    }

    /// Fails unless a role has a privilege on each of some columns. Without columns, any one is enough.
    pub(crate) fn require_columns(
        &self,
        actor: &Actor,
        oid: u32,
        wanted: P,
        positions: &[usize],
    ) -> Result<()> {
        let has = |position| {
            self.held_on_column(actor, oid, position)
                .granted
                .has(wanted)
        };
        let is_allowed = self.held(actor, oid).granted.has(wanted)
            || (has(None) && positions.iter().all(|at| has(Some(*at))));
        if is_allowed {
            Ok(())
        } else {
            Err(self.denied(oid))
        }
    }

    /// Each call of a routine makes this check.
    pub(crate) fn check_execute(&self, oid: u32) -> Result<()> {
        if self.actor.is_superuser() || self.security_now(oid).acl.is_none() {
            Ok(())
        } else {
            self.require(oid, P::EXECUTE)
        }
    }

    /// A role that may fill an identity column needs no privilege on its sequence.
    pub(crate) fn check_next_value(&self, sequence: &Sequence) -> Result<()> {
        let fills = |(table, _)| {
            self.held_on_column(&self.actor, table, None)
                .granted
                .has(P::INSERT | P::UPDATE)
        };
        if self.actor.blanket >= Access::Write
            || sequence.oid < FIRST_OID
            || (sequence.is_identity && sequence.owner.is_some_and(fills))
        {
            return Ok(());
        }
        self.require(sequence.oid, P::USAGE | P::UPDATE)
    }

    /// Adds a detail with values of a table's row to an error, if the current role may read the table.
    pub(crate) fn with_values(&self, error: Error, table: u32, detail: String) -> Error {
        if self.held(&self.actor, table).granted.has(P::SELECT) {
            error.detail(detail)
        } else {
            error
        }
    }

    pub(crate) fn check_owner(&self, oid: u32) -> Result<()> {
        let is_covered = self.securable(oid).is_some_and(|it| {
            it.space() == Space::Extensions
                || (!acl::is_fixed(oid) && it.space() != Space::Routines)
        });
        match self.actor.owns(self.owner_of(oid))
            || (is_covered && self.actor.blanket == Access::Write)
        {
            true => Ok(()),
            false => Err(self.refusal(format!("must be owner of {}", self.noun_and_name(oid)))),
        }
    }

    pub(super) fn may_use_schema(&self, schema: u32) -> bool {
        self.actor.blanket >= Access::Read || self.held(&self.actor, schema).granted.has(P::USAGE)
    }

    /// Fails if a name is qualified with a schema that the current role may not use.
    pub(crate) fn check_qualifier(&self, schema: Option<&str>) -> Result<()> {
        match schema
            .filter(|_| self.actor.blanket == Access::None)
            .map(|name| self.schema(name))
        {
            Some(Ok(schema)) if !self.may_use_schema(schema) => Err(self.denied(schema)),
            _ => Ok(()),
        }
    }

    /// Fails unless the current role may create objects in a schema, or with 0 in the database.
    pub(crate) fn check_create(&self, schema: u32) -> Result<()> {
        let (wanted, text) = match schema {
            0 => (
                P::CREATE,
                format!("permission denied for database {}", self.database),
            ),
            TEMPORARY => (
                P::TEMPORARY,
                format!(
                    "permission denied to create temporary tables in database \"{}\"",
                    self.database
                ),
            ),
            _ => return self.require(schema, P::CREATE),
        };
        if self
            .roles
            .on_database(&self.actor, &self.database)
            .granted
            .has(wanted)
        {
            Ok(())
        } else {
            Err(self.refusal(text))
        }
    }

    /// The owner and the default privileges of a new object.
    pub(crate) fn new_security(&self, owner: u32, class: Class, schema: u32) -> Security {
        let defaults = |schema| {
            self.security(schema)
                .defaults
                .iter()
                .find(|it| (it.role, it.class) == (owner, class))
                .map(|it| &it.acl)
        };
        let built_in = class.default_acl(owner);
        let mut list = defaults(PG_CATALOG).unwrap_or(&built_in).clone();
        defaults(schema)
            .into_iter()
            .flatten()
            .for_each(|item| acl::add(&mut list, *item));
        if let Some(at) = list.iter().position(|item| item.grantee == PUBLIC) {
            list[..=at].rotate_right(1);
        }
        Security::new(owner, (!acl::is_same(&list, &built_in)).then_some(list))
    }
}
