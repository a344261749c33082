//! The identity of a session: its login, `SET SESSION AUTHORIZATION`, `SET ROLE`, and the owner of a `SECURITY DEFINER` routine.
//!
//! Any change of these, or of the roles, gives the session another [`Catalog`]. So it binds its statements again, and a cached plan
//! needs no check when it runs.

use std::sync::Arc;

use flotilla_sql_store::Timestamp;
use flotilla_sql_types::{Error, Result, code};

use super::context::{Access, Context, Isolation, Severity};
use super::locks::concurrent_update;
use super::role_changes::RoleChanges;
use super::settings::Settings;
use super::shared::store_error;
use crate::schema::acl::{Class, Security};
use crate::schema::roles::{
    ALL_DATABASES, Actor, BOOTSTRAP, PUBLIC, READ_ALL_STATS, Roles, SIGNAL_BACKEND, stored_oid,
};
use crate::schema::routine::Routine;
use crate::schema::{Catalog, Object, Objects, Present, Privileges, Space, is_temporary};

/// The catalogs that a session keeps for other roles and search paths, so that their plans stay valid.
const RECENT_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Authority {
    /// The access with which the session was opened. A background task has none, and ignores roles.
    given: Option<Access>,
    pub(super) committed: Arc<Roles>,
    /// The same with the transaction's changes, and with the session's user.
    current: Option<Arc<Roles>>,
    changes: Option<Arc<RoleChanges>>,
    login: u32,
    /// Whether the login is a user of the cluster. Then the session stays with its oid, even if the name passes to another.
    is_user: bool,
    /// The roles of the settings for which the catalog was built.
    chosen: [u32; 2],
    definer: Option<u32>,
    is_restricted: bool,
    recent: Vec<Arc<Catalog>>,
    /// The objects of the transaction's snapshot, and those of a newer schema stamp.
    present: Option<(Arc<Objects>, Timestamp, Present)>,
}

/// The state that [`Context::ascend`] restores.
pub(crate) struct Descent {
    definer: Option<u32>,
    is_restricted: bool,
    settings: [Arc<Settings>; 2],
}

fn denied(text: String) -> Error {
    Error::new(code::INSUFFICIENT_PRIVILEGE, text)
}

impl Context {
    /// Gives a new session the rights of its user.
    pub(crate) fn start_as(&mut self, access: Access) -> Result<()> {
        self.authority.given = Some(access);
        self.load_roles()
    }

    pub(crate) fn set_access(&mut self, access: Access) {
        if let Err(error) = self.start_as(access) {
            tracing::error!(%error, "an SQL session loses its rights");
            self.access = Access::None;
        }
    }

    fn load_roles(&mut self) -> Result<()> {
        let directory = self.store().directory();
        let cached = self
            .shared
            .caches()
            .roles
            .clone()
            .filter(|it| it.version == directory.map_or(0, |it| it.version()));
        let roles = match cached {
            Some(roles) => roles,
            None => Arc::new(Roles::decode(
                directory.map(|it| it.accounts()).unwrap_or_default(),
            )?),
        };
        self.shared.caches().roles = Some(roles.clone());
        (self.authority.committed, self.authority.current) = (roles, None);
        self.rebuild_catalog();
        Ok(())
    }

    /// Adopts the changes of roles that this member has applied.
    pub(super) fn follow_roles(&mut self) -> Result<()> {
        match self.store().directory() {
            Some(directory)
                if self.authority.given.is_some()
                    && directory.version() != self.authority.committed.version =>
            {
                self.load_roles()
            }
            _ => Ok(()),
        }
    }

    /// Adopts all changes of roles that any member has acknowledged.
    pub(crate) async fn refresh_roles(&mut self) -> Result<()> {
        if let Some(directory) = self.store().directory() {
            let caught_up = self.cancel.interruptible(directory.catch_up(), 0).await?;
            // A superuser must be able to drop a database when the disk is full. A change of stale roles fails at its commit.
            if self.access != Access::Root {
                caught_up.map_err(store_error)?;
            }
        }
        self.follow_roles()
    }

    /// Gives a statement that reads an older snapshot the privileges of the present. This takes one timestamp for each statement.
    pub(crate) async fn follow_privileges(&mut self) -> Result<()> {
        if self.txn.latest.timestamp == self.txn.before_statement
            && self.connection.stamp_now() != Some(self.txn.latest.stamp)
        {
            self.now().await?;
        }
        let (stamp, old) = (self.txn.latest.stamp, self.catalog.objects.clone());
        let known = self.authority.present.as_ref();
        if known.is_some_and(|it| Arc::ptr_eq(&it.0, &old) && it.1 == stamp) {
            return Ok(());
        }
        if let Some(objects) = self.newer_catalog().await? {
            let present = Present {
                objects,
                is_imported: self.txn.is_imported,
            };
            self.authority.present = Some((old, stamp, present));
            self.authority.recent.clear();
            self.rebuild_catalog();
        }
        Ok(())
    }

    /// Fails if a routine of an older snapshot would run with the rights of a definer, although it has changed since.
    pub(crate) fn check_routine_current(&self, oid: u32, routine: &Routine) -> Result<()> {
        let catalog = &self.catalog;
        if self.isolation() == Isolation::ReadCommitted
            || (self.authority.definer.is_none()
                && (!routine.is_security_definer || catalog.lends_nothing(oid)))
        {
            return Ok(());
        }
        // After DDL, the catalog is newer than the statement's plan.
        match catalog.routine(oid) {
            Some((_, new)) if !new.acts_like(routine) => Err(concurrent_update()),
            _ => catalog.check_current(oid),
        }
    }

    /// Whether the statement has changed the schema since [`Self::follow_privileges`], so that the catalog lacks the present.
    pub(crate) fn has_lost_present(&self) -> bool {
        (self.authority.present.as_ref())
            .is_some_and(|it| !Arc::ptr_eq(&it.0, &self.catalog.objects))
    }

    pub(super) fn forget_present(&mut self) {
        if self.authority.present.take().is_some() {
            self.authority.recent.clear();
            self.rebuild_catalog();
        }
    }

    fn has_other_changes(&self) -> bool {
        self.authority.changes.as_ref().map(Arc::as_ptr)
            != self.txn.state.role_changes.as_ref().map(Arc::as_ptr)
    }

    /// Whether the catalog was built for other roles than those of the transaction's state.
    pub(super) fn has_other_roles(&self) -> bool {
        self.authority.chosen != self.settings().roles || self.has_other_changes()
    }

    fn current_roles(&mut self) -> Arc<Roles> {
        if let Some(roles) = self
            .authority
            .current
            .as_ref()
            .filter(|_| !self.has_other_changes())
        {
            return roles.clone();
        }
        let (mut roles, own) = (
            Roles::clone(&self.authority.committed),
            &mut *self.authority,
        );
        own.changes.clone_from(&self.txn.state.role_changes);
        own.changes
            .iter()
            .for_each(|changes| changes.apply(&mut roles));
        if !own.is_user {
            own.is_user = own
                .committed
                .find(&self.user)
                .is_ok_and(|role| role.is_stored);
            own.login = roles
                .find(&self.user)
                .map(|role| role.oid)
                .unwrap_or_else(|_| roles.add_guest(&self.user));
        }
        own.current.insert(Arc::new(roles)).clone()
    }

    #[cold]
    pub(super) fn rebuild_catalog(&mut self) {
        self.count_schema();
        let roles = self.current_roles();
        let (objects, path) = (
            self.txn.state.schema.objects.clone(),
            self.settings().search_path.clone(),
        );
        self.authority.chosen = self.settings().roles;
        let role = self
            .authority
            .definer
            .or(Some(self.authority.chosen[1]).filter(|oid| *oid != 0))
            .unwrap_or(self.session_role());
        self.authority
            .recent
            .retain(|it| Arc::ptr_eq(&it.objects, &objects) && Arc::ptr_eq(&it.roles, &roles));
        let known = self
            .authority
            .recent
            .iter()
            .find(|it| it.actor.oid == role && it.search_path == path)
            .cloned();
        self.catalog = known.unwrap_or_else(|| {
            let actor = self.actor(role, &self.database_name);
            let present = (self.authority.present.as_ref())
                .filter(|it| Arc::ptr_eq(&it.0, &objects))
                .map(|it| it.2.clone());
            let catalog = Arc::new(Catalog::new(
                objects,
                path,
                roles,
                actor,
                present,
                &self.database_name,
            ));
            self.authority.recent.truncate(RECENT_MAX - 1);
            self.authority.recent.insert(0, catalog.clone());
            catalog
        });
        if !Arc::ptr_eq(&self.catalog.search_path, &self.settings().search_path) {
            Arc::make_mut(&mut self.txn.state.settings).search_path =
                self.catalog.search_path.clone();
        }
        self.types.names = Some(self.catalog.clone());
        self.access = self.current_access();
    }

    fn current_access(&self) -> Access {
        let (actor, login) = (&self.catalog.actor, self.authority.login);
        let is_shut_out = |it: &Actor| !it.can_own && it.blanket == Access::None;
        match actor.blanket {
            _ if actor.oid == login && is_shut_out(actor) => Access::None,
            _ if actor.oid != login
                && self.authority.definer.is_none()
                && is_shut_out(&self.actor(login, &self.database_name)) =>
            {
                Access::None
            }
            Access::Root => Access::Root,
            _ if actor.can_own => Access::Write,
            _ => Access::Read,
        }
    }

    /// The standing of a role in a database. The session's own user has the access with which it was opened, unless SQL has defined it,
    /// or authentication is disabled, which gives every session root's access.
    pub(crate) fn actor(&self, oid: u32, database: &str) -> Actor {
        let roles = self
            .authority
            .current
            .as_ref()
            .unwrap_or(&self.catalog.roles);
        let is_given = oid == self.authority.login
            && roles.get(oid).is_some_and(|it| {
                !(it.is_native || roles.is_open) || it.account.is_root || it.name() == "root"
            });
        match self.authority.given {
            None => Actor {
                oid,
                ..Actor::bootstrap()
            },
            Some(given)
                if is_given && (database == self.database_name || given == Access::Root) =>
            {
                roles.actor_with(oid, database, given)
            }
            Some(_) if is_given && !self.authority.is_user => {
                roles.actor_with(oid, database, Access::None)
            }
            Some(_) => roles.actor(oid, database),
        }
    }

    /// `session_user`.
    pub(crate) fn session_role(&self) -> u32 {
        match self.settings().roles[0] {
            0 => self.authority.login,
            oid => oid,
        }
    }

    pub(super) fn name_of(&self, role: u32) -> Result<&str> {
        self.catalog
            .role_name(role)
            .ok_or_else(|| Error::new(code::UNDEFINED_OBJECT, format!("invalid role OID: {role}")))
    }

    /// Makes a role the current one until a call with the result restores the previous.
    pub(crate) fn run_as(&mut self, role: Option<u32>) -> Option<u32> {
        let outer = std::mem::replace(&mut self.authority.definer, role);
        if outer != role {
            self.rebuild_catalog();
        }
        outer
    }

    /// Like [`Self::run_as`], so that the functions which an object's owner has chosen do not get the rights of a mightier role.
    pub(crate) fn descend_to_owner(&mut self, oid: u32) -> Descent {
        let (actor, owner) = (&self.catalog.actor, self.catalog.owner_of(oid));
        let role = if actor.inherits(owner) {
            owner
        } else {
            actor.oid
        };
        Descent {
            definer: self.run_as(Some(role)),
            is_restricted: std::mem::replace(&mut self.authority.is_restricted, true),
            settings: [
                self.settings().clone(),
                self.txn.state.lasting_settings.clone(),
            ],
        }
    }

    pub(crate) fn ascend(&mut self, outer: Descent) {
        [self.txn.state.settings, self.txn.state.lasting_settings] = outer.settings;
        self.authority.is_restricted = outer.is_restricted;
        self.run_as(outer.definer);
        self.apply_settings();
    }

    /// Fails between those two calls, for an action whose effect could later run with the session's own rights.
    pub(crate) fn check_unrestricted(&self, action: &str) -> Result<()> {
        if self.authority.is_restricted {
            Err(denied(format!(
                "cannot {action} within security-restricted operation"
            )))
        } else {
            Ok(())
        }
    }

    /// Changes the setting `role` or `session_authorization`.
    pub(super) fn set_role(
        &mut self,
        setting: &str,
        name: Option<&str>,
        is_local: bool,
    ) -> Result<()> {
        if self.authority.definer.is_some() {
            return Err(denied(format!(
                "cannot set parameter \"{setting}\" within security-definer function"
            )));
        }
        self.follow_roles()?;
        let is_role = setting == "role";
        let oid = match name {
            None => self.initial_settings.roles[usize::from(is_role)],
            Some("none") if is_role => 0,
            Some(name) => self.permitted_role(name, is_role)?,
        };
        let state = &mut self.txn.state;
        for settings in [&mut state.settings]
            .into_iter()
            .chain((!is_local).then_some(&mut state.lasting_settings))
        {
            Arc::make_mut(settings).roles = match (is_role, name) {
                (true, _) => [settings.roles[0], oid],
                (false, Some(_)) => [oid, 0],
                (false, None) => self.initial_settings.roles,
            };
        }
        self.apply_settings();
        Ok(())
    }

    fn permitted_role(&self, name: &str, is_role: bool) -> Result<u32> {
        let base = self.actor(
            if is_role {
                self.session_role()
            } else {
                self.authority.login
            },
            &self.database_name,
        );
        match self.catalog.role(name) {
            Ok(oid)
                if oid == base.oid
                    || base.is_superuser()
                    || (is_role && self.catalog.is_member(&base, oid)) =>
            {
                Ok(oid)
            }
            Err(error) if base.is_superuser() || self.catalog.roles.is_native(base.oid) => Err(
                Error::new(code::INVALID_PARAMETER_VALUE, error.message.clone()),
            ),
            _ => Err(denied(format!(
                "permission denied to set {} \"{name}\"",
                if is_role {
                    "role"
                } else {
                    "session authorization"
                }
            ))),
        }
    }

    pub(crate) fn check_login(&self) -> Result<()> {
        let (Catalog { roles, actor, .. }, user, database) =
            (&*self.catalog, &self.user, &self.database_name);
        let role = roles.find(user)?;
        // `root` must not be a way around the password of `postgres`.
        let is_built_in = user == "postgres"
            || (user == "root"
                && !(roles.find("postgres")).is_ok_and(|it| it.account.verifier.is_some()));
        if !role.is_stored && !role.is_predefined() && !is_built_in {
            return Err(Error::new(
                code::INVALID_AUTHORIZATION_SPECIFICATION,
                format!("role \"{user}\" does not exist"),
            ));
        } else if role.account.is_locked {
            return Err(Error::new(
                code::INVALID_AUTHORIZATION_SPECIFICATION,
                format!("role \"{user}\" is not permitted to log in"),
            ));
        } else if self.access == Access::None
            || !roles
                .on_database(actor, database)
                .granted
                .has(Privileges::CONNECT)
        {
            let hint = format!(
                "The user needs the privilege CONNECT, or read permission on the prefix @sql:{database}/."
            );
            return Err(
                denied(format!("permission denied for database \"{database}\"")).hint(hint),
            );
        } else if !actor.is_superuser()
            && role
                .connection_limit
                .is_some_and(|limit| self.sessions_of(user) >= limit as usize)
        {
            return Err(Error::new(
                code::TOO_MANY_CONNECTIONS,
                format!("too many connections for role \"{user}\""),
            ));
        }
        Ok(())
    }

    /// Applies `ALTER ROLE ... SET` and `ALTER DATABASE ... SET`, the most specific last.
    pub(crate) fn apply_stored_settings(&mut self) {
        let (roles, login) = (self.catalog.roles.clone(), self.authority.login);
        let (all, own) = (
            roles.database(ALL_DATABASES),
            roles.database(&self.database_name),
        );
        let lists = [
            all.settings_of(PUBLIC),
            own.settings_of(PUBLIC),
            all.settings_of(login),
            own.settings_of(login),
        ];
        for (name, value) in lists
            .into_iter()
            .flatten()
            .filter_map(|entry| entry.split_once('='))
        {
            // Whoever stored the setting had the right to.
            self.access = Access::Root;
            if let Err(error) = self.set(name, Some(value), false) {
                self.notice(Severity::Warning, error.code, error.message.clone());
            }
            self.access = self.current_access();
        }
    }

    /// Fails unless the session could change a setting.
    pub(crate) fn validate_setting(&mut self, name: &str, value: &str) -> Result<()> {
        let state = self.txn.state.clone();
        let result = self.set(name, Some(value), true);
        self.txn.state = state;
        self.apply_settings();
        result
    }

    /// Whether the current role may see the size and the locks of a database.
    pub(super) fn may_inspect(&self, database: &str) -> bool {
        let actor = self.actor(self.catalog.actor.oid, database);
        actor.inherits(READ_ALL_STATS)
            || (self
                .catalog
                .roles
                .on_database(&actor, database)
                .granted
                .has(Privileges::CONNECT)
                && (actor.can_own || actor.blanket >= Access::Read))
    }

    fn stands_for(&self, user: &str) -> bool {
        let actor = &self.catalog.actor;
        actor.is_superuser()
            || self
                .catalog
                .role(user)
                .is_ok_and(|oid| oid == actor.oid || actor.inherits(oid))
    }

    /// Whether the current role may see the sessions of a user.
    pub(super) fn may_watch(&self, user: &str) -> bool {
        self.stands_for(user) || self.catalog.actor.inherits(READ_ALL_STATS)
    }

    /// Whether the current role may cancel or end the sessions of a user.
    pub(super) fn may_signal(&self, user: &str) -> bool {
        self.stands_for(user)
            || (self.catalog.actor.inherits(SIGNAL_BACKEND)
                && self
                    .catalog
                    .roles
                    .find(user)
                    .is_ok_and(|role| !role.account.is_root))
    }

    /// The owner to store for a new object.
    pub(crate) fn recorded_owner(&mut self, role: u32) -> Result<u32> {
        if stored_oid(role) == BOOTSTRAP {
            return Ok(BOOTSTRAP);
        }
        self.start_using_roles().map(|()| role)
    }

    /// Checks that the current role may put an object into its schema and use its types. Returns what to store with the descriptor.
    pub(super) fn security_for(&mut self, object: &Object) -> Result<Security> {
        let (catalog, oid, schema) = (self.catalog.clone(), object.oid(), object.schema());
        let old = catalog.object(oid);
        if object.is_dropped() {
            return Ok(Security::initial(oid).clone());
        } else if old.is_none_or(|old| old.schema() != schema) {
            catalog.check_create(if object.space() == Space::Extensions {
                0
            } else {
                schema
            })?;
        }
        for used in object
            .uses()
            .difference(&old.map(Object::uses).unwrap_or_default())
        {
            if catalog
                .object(*used)
                .is_some_and(|it| Class::of(it) == Class::Type)
            {
                catalog.require(*used, Privileges::USAGE)?;
            }
        }
        if old.is_some() {
            let mut security = catalog.security(oid).clone();
            if let Object::Table(table) = object {
                security.columns.retain(|it| {
                    table
                        .columns
                        .get(it.0)
                        .is_some_and(|column| !column.is_dropped)
                });
            }
            return Ok(security);
        }
        if is_temporary(oid) {
            self.check_unrestricted("create temporary table")?;
        }
        let owner = match catalog.table_of_sequence(object) {
            Some(table) => catalog.owner_of(table),
            None => self.recorded_owner(catalog.actor.oid)?,
        };
        Ok(match object.space() {
            Space::Extensions => Security::new(owner, None),
            _ => catalog.new_security(owner, Class::of(object), schema),
        })
    }
}
