//! A snapshot of the cluster's roles, and of the owners, privileges and settings of its databases.
//!
//! Each user of the cluster is a role. A *native* one was created in SQL, and has PostgreSQL's rights. Any other has no rights in a
//! database until it gets a permission on the database's prefix, which is its *blanket* access, or a grant of `CONNECT`.

use std::collections::BTreeSet;

use bytes::Bytes;
use flotilla_sql_store::accounts::{Account, Accounts, Permissions};
use flotilla_sql_types::acl::Privileges as P;
use flotilla_sql_types::{Error, Result, code};
use rpds::RedBlackTreeMapSync;

use super::acl::{Acl, Class, Held};
use super::codec::Field;
use super::derived_oid;

pub(crate) const PUBLIC: u32 = 0;
/// The superuser that owns every object without another owner: `root`, or `postgres` while neither is a user.
pub(crate) const BOOTSTRAP: u32 = 10;
/// A client that is no user, while a user is [`BOOTSTRAP`]. Nothing stores this oid.
pub(crate) const GUEST: u32 = 9;
pub(crate) const DATABASE_OWNER: u32 = 6171;
pub(crate) const READ_ALL_DATA: u32 = 6181;
pub(crate) const WRITE_ALL_DATA: u32 = 6182;
pub(crate) const READ_ALL_STATS: u32 = 3375;
pub(crate) const SIGNAL_BACKEND: u32 = 4200;

/// The oid, the name and the memberships of each predefined role.
const PREDEFINED: [(u32, &str, &[u32]); 8] = [
    (3373, "pg_monitor", &[3374, READ_ALL_STATS, 3377]),
    (3374, "pg_read_all_settings", &[]),
    (READ_ALL_STATS, "pg_read_all_stats", &[]),
    (3377, "pg_stat_scan_tables", &[]),
    (SIGNAL_BACKEND, "pg_signal_backend", &[]),
    (DATABASE_OWNER, "pg_database_owner", &[]),
    (READ_ALL_DATA, "pg_read_all_data", &[]),
    (WRITE_ALL_DATA, "pg_write_all_data", &[]),
];

/// The oids of users with a serial are above those that derive from names, and those of native roles above both.
const FIRST_SERIAL_OID: u32 = 5 << 28;
const FIRST_NATIVE_OID: u32 = 6 << 28;

/// The name of the record with the settings for all databases. It exists once anything refers to a role.
pub(crate) const ALL_DATABASES: &str = "";

/// The permissions of a user in a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Every statement fails with 42501.
    None,
    /// Queries, and `LISTEN`.
    Read,
    /// Everything within the database.
    Write,
    /// Also creating and dropping databases.
    Root,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Membership {
    pub(crate) role: u32,
    pub(crate) grantor: u32,
    pub(crate) is_admin: bool,
}

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Role {
    pub(crate) oid: u32,
    /// The part that all front ends share. Its data is the stored form of the rest.
    pub(crate) account: Account,
    /// False for a predefined role, and for a client that is no user.
    pub(crate) is_stored: bool,
    pub(crate) is_native: bool,
    pub(crate) inherits: bool,
    pub(crate) creates_roles: bool,
    pub(crate) creates_databases: bool,
    pub(crate) replicates: bool,
    pub(crate) bypasses_policies: bool,
    pub(crate) connection_limit: Option<u32>,
    /// The roles of which it is a member.
    pub(crate) memberships: Vec<Membership>,
    pub(crate) comment: Option<String>,
}

impl Role {
    pub(crate) fn new(oid: u32, name: &str) -> Self {
        Self {
            oid,
            account: Account {
                name: name.to_owned(),
                ..Account::default()
            },
            is_native: true,
            inherits: true,
            ..Self::default()
        }
    }

    fn superuser(oid: u32, name: &str) -> Self {
        let mut role = Self {
            creates_roles: true,
            creates_databases: true,
            replicates: true,
            bypasses_policies: true,
            ..Self::new(oid, name)
        };
        role.account.is_root = true;
        role
    }

    pub(crate) fn name(&self) -> &str {
        &self.account.name
    }

    pub(crate) fn is_predefined(&self) -> bool {
        PREDEFINED.iter().any(|it| it.0 == self.oid)
    }

    pub(crate) fn encode(&self) -> Account {
        Account {
            data: encode(self),
            ..self.account.clone()
        }
    }
}

#[derive(Clone, PartialEq)]
pub(crate) struct Database {
    pub(crate) owner: u32,
    pub(crate) acl: Option<Acl>,
    /// The entries `NAME=VALUE` for each role, or for [`PUBLIC`].
    pub(crate) settings: Vec<(u32, Vec<String>)>,
}

static UNCHANGED_DATABASE: Database = Database {
    owner: BOOTSTRAP,
    acl: None,
    settings: Vec::new(),
};

impl Default for Database {
    fn default() -> Self {
        UNCHANGED_DATABASE.clone()
    }
}

impl Database {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn settings_of(&self, role: u32) -> &[String] {
        self.settings
            .iter()
            .find(|it| it.0 == role)
            .map_or(&[], |it| &it.1)
    }
}

fn encode(value: &impl Field) -> Bytes {
    let mut out = Vec::new();
    value.write(&mut out);
    out.into()
}

fn decode<T: Field>(name: &str, mut bytes: &[u8]) -> Result<T> {
    T::read(&mut bytes).map_err(|error| {
        Error::corrupt(format!(
            "cannot read the attributes of \"{name}\": {}",
            error.message
        ))
    })
}

/// A role with its standing in one database.
#[derive(Clone, PartialEq)]
pub(crate) struct Actor {
    pub(crate) oid: u32,
    /// What it may do with all objects, whatever their privileges.
    pub(crate) blanket: Access,
    /// False for a user who may only read, or not connect. It has no rights from the objects that it created earlier.
    pub(crate) can_own: bool,
    /// The roles whose privileges it has, itself first.
    pub(crate) inherited: Vec<u32>,
}

/// The oid under which descriptors refer to a role.
pub(crate) fn stored_oid(role: u32) -> u32 {
    if role == GUEST { BOOTSTRAP } else { role }
}

impl Actor {
    pub(crate) fn bootstrap() -> Self {
        Self {
            oid: BOOTSTRAP,
            blanket: Access::Root,
            can_own: true,
            inherited: Vec::new(),
        }
    }

    pub(crate) fn stored_oid(&self) -> u32 {
        stored_oid(self.oid)
    }

    pub(crate) fn is_superuser(&self) -> bool {
        self.blanket == Access::Root
    }

    pub(crate) fn inherits(&self, role: u32) -> bool {
        self.is_superuser() || self.inherited.contains(&role)
    }

    pub(crate) fn owns(&self, owner: u32) -> bool {
        self.can_own && self.inherits(owner)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Roles {
    pub(crate) version: u64,
    /// Whether authentication is disabled.
    pub(crate) is_open: bool,
    permissions: Option<Permissions>,
    by_oid: RedBlackTreeMapSync<u32, Role>,
    by_name: RedBlackTreeMapSync<String, u32>,
    pub(crate) databases: RedBlackTreeMapSync<String, Database>,
}

impl Roles {
    pub(crate) fn decode(accounts: Accounts) -> Result<Self> {
        let mut roles = Self {
            version: accounts.version,
            is_open: accounts.is_open,
            permissions: accounts.permissions,
            ..Self::default()
        };
        for (oid, name, parents) in PREDEFINED {
            let mut role = Role::new(oid, name);
            role.account.is_locked = true;
            role.memberships
                .extend(parents.iter().map(|&role| Membership {
                    role,
                    grantor: BOOTSTRAP,
                    is_admin: false,
                }));
            roles.put(role);
        }
        // Stored oids go first, so that a derived one yields to them.
        let (unchanged, changed): (Vec<_>, Vec<_>) = accounts
            .users
            .into_iter()
            .partition(|it| it.data.is_empty());
        for account in changed.into_iter().chain(unchanged) {
            let oid = match account.serial {
                _ if account.name == "root"
                    && account.is_root
                    && roles.get(BOOTSTRAP).is_none() =>
                {
                    BOOTSTRAP
                }
                0 => derived_oid(&account.name),
                serial => FIRST_SERIAL_OID + (serial % (1 << 28)) as u32,
            };
            let mut role = match account.data.is_empty() {
                true => Role {
                    is_native: false,
                    ..Role::new(oid, "")
                },
                false => decode(&account.name, &account.data)?,
            };
            role.oid = roles.free_oid(role.oid);
            roles.put(Role {
                account,
                is_stored: true,
                ..role
            });
        }
        if roles.get(BOOTSTRAP).is_none() {
            let name = if roles.by_name.contains_key("postgres") {
                "pg_bootstrap"
            } else {
                "postgres"
            };
            roles.put(Role::superuser(BOOTSTRAP, name));
        }
        for (name, data) in accounts.databases {
            roles
                .databases
                .insert_mut(name.clone(), decode(&name, &data)?);
        }
        Ok(roles)
    }

    fn free_oid(&self, mut oid: u32) -> u32 {
        while self.get(oid).is_some() {
            oid += 1;
        }
        oid
    }

    pub(crate) fn new_oid(&self, random: u64) -> u32 {
        self.free_oid(FIRST_NATIVE_OID + (random % ((1 << 29) - (1 << 20))) as u32)
    }

    /// Makes a client that is no user a superuser, and returns its oid.
    pub(crate) fn add_guest(&mut self, name: &str) -> u32 {
        let oid = if self.get(BOOTSTRAP).is_some_and(|it| it.is_stored) {
            GUEST
        } else {
            BOOTSTRAP
        };
        self.remove(oid);
        self.put(Role::superuser(oid, name));
        oid
    }

    pub(crate) fn put(&mut self, role: Role) {
        self.by_name.insert_mut(role.name().to_owned(), role.oid);
        self.by_oid.insert_mut(role.oid, role);
    }

    pub(crate) fn remove(&mut self, oid: u32) {
        if let Some(old) = self.by_oid.get(&oid) {
            self.by_name.remove_mut(old.name());
        }
        self.by_oid.remove_mut(&oid);
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Role> {
        self.by_oid.values()
    }

    pub(crate) fn get(&self, oid: u32) -> Option<&Role> {
        self.by_oid.get(&oid)
    }

    pub(crate) fn find(&self, name: &str) -> Result<&Role> {
        let found = self.by_name.get(name).and_then(|oid| self.get(*oid));
        found.ok_or_else(|| {
            Error::new(
                code::UNDEFINED_OBJECT,
                format!("role \"{name}\" does not exist"),
            )
        })
    }

    pub(crate) fn is_native(&self, oid: u32) -> bool {
        self.get(oid).is_some_and(|role| role.is_native)
    }

    pub(crate) fn database(&self, name: &str) -> &Database {
        self.databases.get(name).unwrap_or(&UNCHANGED_DATABASE)
    }

    /// A role and those of which it is a member, the nearest first.
    pub(crate) fn closure(&self, oid: u32, database: &str, needs_inherit: bool) -> Vec<u32> {
        let (mut all, mut seen) = (Vec::from_iter(self.get(oid)), BTreeSet::from([oid]));
        let mut next = 0;
        while let Some(&role) = all.get(next) {
            next += 1;
            if role.inherits || !needs_inherit {
                let as_owner =
                    (role.oid == self.database(database).owner).then_some(DATABASE_OWNER);
                let parents = role.memberships.iter().map(|it| it.role).chain(as_owner);
                all.extend(
                    parents
                        .filter(|oid| seen.insert(*oid))
                        .filter_map(|oid| self.get(oid)),
                );
            }
        }
        all.iter().map(|role| role.oid).collect()
    }

    pub(crate) fn is_admin(&self, actor: &Actor, role: u32) -> bool {
        let has_option = |member: &Role| {
            member
                .memberships
                .iter()
                .any(|it| it.role == role && it.is_admin)
        };
        actor.is_superuser()
            || self
                .closure(actor.oid, ALL_DATABASES, false)
                .into_iter()
                .filter_map(|oid| self.get(oid))
                .any(has_option)
    }

    pub(crate) fn actor(&self, oid: u32, database: &str) -> Actor {
        let blanket = match (self.get(oid), &self.permissions) {
            (Some(role), _) if role.account.is_root => Access::Root,
            (Some(role), Some(permissions)) if role.account.has_roles => {
                match permissions(role.name(), database) {
                    (true, true) => Access::Write,
                    (true, false) => Access::Read,
                    (false, _) => Access::None,
                }
            }
            _ => Access::None,
        };
        self.actor_with(oid, database, blanket)
    }

    pub(crate) fn actor_with(&self, oid: u32, database: &str, blanket: Access) -> Actor {
        let mut actor = Actor {
            oid,
            blanket,
            can_own: blanket >= Access::Write,
            inherited: Vec::new(),
        };
        // A superuser whose session was opened with less has only that.
        if actor.is_superuser() || self.get(oid).is_none_or(|role| !role.account.is_root) {
            (actor.inherited, actor.can_own) = (self.closure(oid, database, true), true);
            actor.can_own = blanket >= Access::Write
                || self.is_native(oid)
                || self
                    .granted_on_database(&actor, database)
                    .granted
                    .has(P::CONNECT);
        }
        actor
    }

    fn granted_on_database(&self, actor: &Actor, name: &str) -> Held {
        let Database { owner, acl, .. } = self.database(name);
        let mut acl = acl
            .clone()
            .unwrap_or_else(|| Class::Database.default_acl(*owner));
        acl.retain(|item| {
            item.grantee != PUBLIC || actor.oid == PUBLIC || self.is_native(actor.oid)
        });
        Held::default().add(actor, *owner, &acl)
    }

    pub(crate) fn on_database(&self, actor: &Actor, name: &str) -> Held {
        let mut held = self.granted_on_database(actor, name);
        held.granted |= match actor.blanket {
            Access::Root | Access::Write => P::ALL,
            Access::Read => P::CONNECT,
            Access::None => P::NONE,
        };
        held
    }
}
