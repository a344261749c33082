//! The owner and the access control lists of an object.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use flotilla_sql_types::acl::{Item, Privileges as P};

use super::keys::{FIRST_OID, TEMPORARY};
use super::roles::{Actor, BOOTSTRAP, DATABASE_OWNER, PUBLIC};
use super::{Object, Space, system};

pub(crate) type Acl = Vec<Item>;

/// The kinds of objects that differ in their privileges.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Class {
    Table,
    Sequence,
    Routine,
    Type,
    Schema,
    Database,
    Column,
}

impl Class {
    pub(crate) fn of(object: &Object) -> Self {
        match (object, object.space()) {
            (Object::Table(table), _) if !table.is_type() => Self::Table,
            (Object::Sequence(_), _) => Self::Sequence,
            (_, Space::Schemas) => Self::Schema,
            (_, Space::Routines) => Self::Routine,
            _ => Self::Type,
        }
    }

    pub(crate) fn all(self) -> P {
        match self {
            Self::Column => P::INSERT | P::SELECT | P::UPDATE | P::REFERENCES,
            Self::Table => Self::Column.all() | P::DELETE | P::TRUNCATE | P::TRIGGER,
            Self::Sequence => P::SELECT | P::UPDATE | P::USAGE,
            Self::Routine => P::EXECUTE,
            Self::Type => P::USAGE,
            Self::Schema => P::USAGE | P::CREATE,
            Self::Database => P::CREATE | P::TEMPORARY | P::CONNECT,
        }
    }

    /// The list of an object that has none.
    pub(crate) fn default_acl(self, owner: u32) -> Acl {
        let public = match self {
            Self::Routine | Self::Type => self.all(),
            Self::Database => P::TEMPORARY | P::CONNECT,
            Self::Column => return Acl::new(),
            _ => P::NONE,
        };
        granted_by(owner, [(PUBLIC, public), (owner, self.all())])
    }
}

fn granted_by(grantor: u32, grants: [(u32, P); 2]) -> Acl {
    grants
        .into_iter()
        .filter(|it| !it.1.is_empty())
        .map(|(grantee, granted)| Item {
            grantee,
            grantor,
            granted,
            options: P::NONE,
        })
        .collect()
}

/// The privileges that a role has, and those that it may pass on.
#[derive(Clone, Copy, Default)]
pub(crate) struct Held {
    pub(crate) granted: P,
    pub(crate) options: P,
}

impl Held {
    pub(super) const ALL: Self = Self {
        granted: P::ALL,
        options: P::ALL,
    };

    /// Adds what a list gives a role. An owner may always grant, but can revoke its own privileges.
    pub(super) fn add(mut self, actor: &Actor, owner: u32, acl: &[Item]) -> Self {
        self.options |= P::ALL.only_if(actor.owns(owner));
        for item in acl {
            if item.grantee == PUBLIC
                || (actor.inherits(item.grantee) && (actor.can_own || item.grantee != owner))
            {
                self.granted |= item.granted;
                self.options |= item.options;
            }
        }
        self
    }
}

/// The privileges that the new objects of a role get.
#[derive(Clone, PartialEq)]
pub(crate) struct Defaults {
    pub(crate) role: u32,
    pub(crate) class: Class,
    pub(crate) acl: Acl,
}

#[derive(Clone, PartialEq)]
pub(crate) struct Security {
    pub(crate) owner: u32,
    /// `None` stands for [`Class::default_acl`].
    pub(crate) acl: Option<Acl>,
    /// By the positions of the columns that have any.
    pub(crate) columns: Vec<(usize, Acl)>,
    /// Those of a schema. `pg_catalog` has the ones for the whole database.
    pub(crate) defaults: Vec<Defaults>,
}

impl Security {
    pub(crate) const fn new(owner: u32, acl: Option<Acl>) -> Self {
        Self {
            owner,
            acl,
            columns: Vec::new(),
            defaults: Vec::new(),
        }
    }

    /// That of an object whose descriptor has none.
    pub(crate) fn initial(oid: u32) -> &'static Self {
        static PLAIN: Security = Security::new(BOOTSTRAP, None);
        static OF_PUBLIC: LazyLock<Security> = LazyLock::new(|| {
            Security::new(
                DATABASE_OWNER,
                Some(granted_by(
                    DATABASE_OWNER,
                    [(DATABASE_OWNER, Class::Schema.all()), (PUBLIC, P::USAGE)],
                )),
            )
        });
        if oid == system::PUBLIC {
            &OF_PUBLIC
        } else {
            &PLAIN
        }
    }

    pub(crate) fn lists_mut(&mut self) -> impl Iterator<Item = &mut Acl> {
        self.acl
            .iter_mut()
            .chain(self.columns.iter_mut().map(|it| &mut it.1))
    }

    /// The owner and all roles in its lists, possibly repeated.
    pub(crate) fn roles(&self) -> Vec<u32> {
        let lists = self
            .acl
            .iter()
            .chain(self.columns.iter().map(|it| &it.1))
            .chain(self.defaults.iter().map(|it| &it.acl));
        let mut roles = vec![self.owner];
        lists
            .flatten()
            .for_each(|item| roles.extend([item.grantee, item.grantor]));
        roles.extend(self.defaults.iter().map(|it| it.role));
        roles
    }

    /// The new owner takes the place of the old one in all lists.
    pub(crate) fn set_owner(&mut self, new: u32) {
        let old = std::mem::replace(&mut self.owner, new);
        let moved = |role| if role == old { new } else { role };
        for acl in self.lists_mut() {
            for item in std::mem::take(acl) {
                add(
                    acl,
                    Item {
                        grantee: moved(item.grantee),
                        grantor: moved(item.grantor),
                        ..item
                    },
                );
            }
        }
    }

    /// Removes the privileges whose grant options no longer come from the owner. Returns whether there were any.
    pub(crate) fn prune(&mut self) -> bool {
        let mut options = BTreeMap::from([(self.owner, P::ALL)]);
        let mut has_lost = self
            .acl
            .as_mut()
            .is_some_and(|acl| prune(acl, &mut options));
        for (_, acl) in &mut self.columns {
            has_lost |= prune(acl, &mut options.clone());
        }
        self.columns.retain(|it| !it.1.is_empty());
        has_lost
    }
}

/// Whether the privileges of an object cannot be changed.
pub(crate) fn is_fixed(oid: u32) -> bool {
    (oid < FIRST_OID && oid != system::PUBLIC) || oid == TEMPORARY
}

pub(crate) fn is_same(a: &[Item], b: &[Item]) -> bool {
    a.len() == b.len() && a.iter().all(|item| b.contains(item))
}

pub(crate) fn add(acl: &mut Acl, new: Item) {
    match acl
        .iter_mut()
        .find(|it| (it.grantee, it.grantor) == (new.grantee, new.grantor))
    {
        Some(item) => {
            (item.granted, item.options) = (item.granted | new.granted, item.options | new.options)
        }
        None => acl.extend((!new.granted.is_empty()).then_some(new)),
    }
}

pub(crate) fn remove(acl: &mut Acl, old: Item) {
    for item in acl
        .iter_mut()
        .filter(|it| (it.grantee, it.grantor) == (old.grantee, old.grantor))
    {
        (item.granted, item.options) = (item.granted - old.granted, item.options - old.options);
    }
    acl.retain(|item| !item.granted.is_empty());
}

/// `options` has the grant options of each role, and gains those that follow from the list.
fn prune(acl: &mut Acl, options: &mut BTreeMap<u32, P>) -> bool {
    let mut grows = true;
    while std::mem::take(&mut grows) {
        for item in &*acl {
            let passed = item.options & options.get(&item.grantor).copied().unwrap_or_default();
            let known = options.entry(item.grantee).or_default();
            grows |= !(passed - *known).is_empty();
            *known |= passed;
        }
    }
    let mut has_lost = false;
    acl.retain_mut(|item| {
        let valid = options.get(&item.grantor).copied().unwrap_or_default();
        has_lost |= !(item.granted - valid).is_empty();
        (item.granted, item.options) = (item.granted & valid, item.options & valid);
        !item.granted.is_empty()
    });
    has_lost
}
