//! The privileges that a statement needs. The binder remembers the first that is missing, and fails at the end of a query or an expression.

use std::sync::Arc;

use flotilla_sql_types::{Error, Result, Type, code};

use super::scope::{Kind, Relation};
use super::{Binder, Scope};
use crate::query::plan::{Expr, Op};
use crate::schema::roles::{Access, Actor};
use crate::schema::{Privileges, Table};

/// The columns of system tables that depend on the roles, which the cached rows cannot. A function computes each from the row's oid.
const COMPUTED: [(&str, &str); 11] = [
    ("relowner", "flotilla_owner"),
    ("nspowner", "flotilla_owner"),
    ("typowner", "flotilla_owner"),
    ("proowner", "flotilla_owner"),
    ("extowner", "flotilla_owner"),
    ("relacl", "flotilla_acl"),
    ("nspacl", "flotilla_acl"),
    ("typacl", "flotilla_acl"),
    ("proacl", "flotilla_acl"),
    ("attacl", "flotilla_acl"),
    ("typdefault", "flotilla_type_default"),
];

/// The role whose privileges on relations count.
#[derive(Clone, Default)]
pub(super) enum Reader {
    #[default]
    Current,
    /// The owner of the view that is being bound.
    Owner(Arc<Actor>),
    Trusted,
}

#[derive(Default)]
pub(super) struct Rights {
    pub(super) reader: Reader,
    denial: Option<Error>,
    is_deferred: bool,
}

impl Binder<'_> {
    /// For the statements that enforce foreign keys, which need no privileges.
    pub(crate) fn trusted(mut self) -> Self {
        self.rights.reader = Reader::Trusted;
        self
    }

    /// Lets binding succeed without privileges. The caller must not run the plan if [`Self::take_denial`] returns an error.
    pub(crate) fn defer_denial(&mut self) {
        self.rights.is_deferred = true;
    }

    pub(crate) fn take_denial(&mut self) -> Option<Error> {
        self.rights.denial.take()
    }

    pub(crate) fn raise_denial(&mut self) -> Result<()> {
        match &self.rights.denial {
            Some(error) if !self.rights.is_deferred => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// `None` if there is nothing to check.
    fn reader(&self) -> Option<&Actor> {
        let actor = match &self.rights.reader {
            Reader::Current => &self.catalog.actor,
            Reader::Owner(owner) => owner,
            Reader::Trusted => return None,
        };
        (!actor.is_superuser() && !self.is_dry_run && self.rights.denial.is_none()).then_some(actor)
    }

    /// Requires a privilege on some columns of a relation. Without columns, any one is enough.
    pub(crate) fn require(&mut self, oid: u32, wanted: Privileges, positions: &[usize]) {
        let (catalog, Some(actor)) = (self.catalog, self.reader()) else {
            return;
        };
        // A statement can name a relation by its oid, without the schema.
        let usage = match (&self.rights.reader, catalog.object(oid)) {
            (Reader::Current, Some(object)) => catalog.require(object.schema(), Privileges::USAGE),
            _ => Ok(()),
        };
        self.rights.denial = usage
            .and_then(|()| catalog.require_columns(actor, oid, wanted, positions))
            .err();
        if wanted == Privileges::INSERT && self.hides_rows(oid) {
            let name = catalog.object(oid).map_or("", |it| it.name());
            let text = format!("new row violates row-level security policy for table \"{name}\"");
            self.rights.denial = Some(Error::new(code::INSUFFICIENT_PRIVILEGE, text));
        }
    }

    fn hides_rows(&self, oid: u32) -> bool {
        self.reader()
            .is_some_and(|actor| self.catalog.hides_rows(actor, oid))
    }

    /// The condition that row security puts on a table's rows, if any.
    pub(super) fn row_filter(&mut self, table: &Table) -> Option<Expr> {
        if !self.hides_rows(table.oid) {
            return None;
        }
        // `pg_dump` relies on this error, instead of saving an empty table.
        if self.types.host.needs_all_rows() {
            let text = format!(
                "query would be affected by row-level security policy for table \"{}\"",
                table.name
            );
            self.rights.denial = Some(Error::new(code::INSUFFICIENT_PRIVILEGE, text));
        }
        Some(Expr::bool(false))
    }

    /// Switches to the rights of a view's owner, and returns the previous ones.
    pub(super) fn enter_view(&mut self, view: &Table) -> Reader {
        let (catalog, owner) = (self.catalog, self.catalog.owner_of(view.oid));
        let reader = match catalog.actor.blanket {
            // A permission on the whole database does not depend on those of other users.
            Access::Read | Access::Write => Reader::Current,
            Access::Root if !catalog.roles.is_native(owner) => Reader::Current,
            _ => Reader::Owner(Arc::new(catalog.actor_of(owner))),
        };
        if matches!(reader, Reader::Owner(_))
            && !self.is_dry_run
            && !catalog.lends_nothing(view.oid)
        {
            self.rights.denial =
                (self.rights.denial.take()).or(catalog.check_current(view.oid).err());
        }
        std::mem::replace(&mut self.rights.reader, reader)
    }

    /// Those of the slots of a relation that may not be read.
    fn forbidden_slots(&self, oid: u32, slots: std::ops::Range<usize>) -> Vec<(usize, u32)> {
        let Some(actor) = self.reader().filter(|actor| {
            !self
                .catalog
                .held(actor, oid)
                .granted
                .has(Privileges::SELECT)
        }) else {
            return Vec::new();
        };
        let is_readable = |position| {
            self.catalog
                .held_on_column(actor, oid, Some(position))
                .granted
                .has(Privileges::SELECT)
        };
        slots
            .enumerate()
            .filter(|it| !is_readable(it.0))
            .map(|it| (it.1, oid))
            .collect()
    }

    /// Requires `SELECT` on those columns of a scope's last table that expressions read.
    pub(crate) fn restrict(&self, scope: &mut Scope, table: &Table) {
        scope.forbidden.extend(self.forbidden_slots(
            table.oid,
            scope.width - table.columns.len() - 1..scope.width,
        ));
    }

    /// Like [`Self::restrict`], for an item of `FROM`. It also gives a system table its computed columns.
    pub(super) fn secure(&mut self, relation: &mut Relation) -> Result<()> {
        let (Kind::Table(table) | Kind::View(table)) = &relation.kind else {
            return Ok(());
        };
        let forbidden = self.forbidden_slots(table.oid, relation.slots.clone());
        self.level().scope.forbidden.extend(forbidden);
        let Some(key) = table.is_system().then(|| table.position("attnum")) else {
            return Ok(());
        };
        for field in relation.fields.iter_mut().filter(|_| table.view.is_none()) {
            if let Some((_, name)) = COMPUTED.iter().find(|it| it.0 == field.column.name)
                && let Some((function, _)) =
                    Self::catalog_function(name, &[Type::OID]).transpose()?
            {
                let operands = [0]
                    .into_iter()
                    .chain(key)
                    .map(|at| Expr::column(relation.slots.start + at));
                field.expr = Expr::Apply(Op::Catalog(function), operands.collect());
            }
        }
        Ok(())
    }

    /// Notes that an expression reads slots of the level at `depth`.
    pub(super) fn check_read(&mut self, depth: usize, expr: &Expr) {
        if let Some((_, oid)) = self.levels[depth]
            .scope
            .forbidden
            .iter()
            .find(|it| expr.reads(&|slot| slot == it.0))
        {
            self.rights
                .denial
                .get_or_insert_with(|| self.catalog.denied(*oid));
        }
    }
}
