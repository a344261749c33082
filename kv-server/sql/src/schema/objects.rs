//! A snapshot of all descriptors of a database. A changed snapshot shares the rest with its predecessor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::Span;
use flotilla_sql_syntax::ast::ObjectKind;
use flotilla_sql_types::Result;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::acl::Security;
use super::cache::{Cache, Contents, Journal, Pairs, differences};
use super::{
    CONSTRAINT, Column, Definition, ForeignKey, Named, Sequence, Statistics, Table, codec,
    format_1, keys,
};

/// A journal restarts once it is this much longer than four times the number of objects.
const JOURNAL_SLACK: usize = 1024;
/// Estimates of the memory of a descriptor: a fixed part, and the bytes for each stored byte and for each byte of an expression's text.
const ENTRY_BYTES: usize = 1024;
const STORED_FACTOR: usize = 2;
const EXPRESSION_FACTOR: usize = 32;
/// The nodes of a snapshot's trees that a change of one descriptor copies.
const PATH_BYTES: usize = 4096;

/// A decoded descriptor.
#[derive(Clone, Debug)]
pub(crate) enum Object {
    Table(Arc<Table>),
    Sequence(Arc<Sequence>),
    Named(Arc<Named>),
}

/// Objects whose names must differ. Tables, views, indexes and sequences are relations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Space {
    Relations,
    Types,
    Schemas,
    Extensions,
    /// These differ in their names or in their parameters.
    Routines,
}

impl Object {
    fn identity(&self) -> (u32, u32, &str) {
        match self {
            Self::Table(it) => (it.oid, it.schema, &it.name),
            Self::Sequence(it) => (it.oid, it.schema, &it.name),
            Self::Named(it) => (it.oid, it.schema, &it.name),
        }
    }

    pub(crate) fn oid(&self) -> u32 {
        self.identity().0
    }

    pub(crate) fn schema(&self) -> u32 {
        self.identity().1
    }

    pub(crate) fn name(&self) -> &str {
        self.identity().2
    }

    pub(crate) fn kind(&self) -> ObjectKind {
        match self {
            Self::Table(table) => table.object_kind(),
            Self::Sequence(_) => ObjectKind::Sequence,
            Self::Named(named) => match named.definition {
                Definition::Schema | Definition::Dropped => ObjectKind::Schema,
                Definition::Enum(_) => ObjectKind::Type,
                // `ObjectKind` has no routines. No statement that takes a kind can find one.
                Definition::Extension | Definition::Routine(_) => ObjectKind::Extension,
            },
        }
    }

    /// The word for its kind.
    pub(crate) fn noun(&self) -> &'static str {
        let routine = if let Self::Named(named) = self {
            named.routine()
        } else {
            None
        };
        routine.map_or(self.kind().words(), |it| it.noun())
    }

    pub(crate) fn space(&self) -> Space {
        match self {
            Self::Table(table) if table.kind == super::Kind::Composite => Space::Relations,
            Self::Named(named) if named.routine().is_some() => Space::Routines,
            _ => Space::of(self.kind()),
        }
    }

    /// The key of one of its names. That of a routine has its oid in place of its schema.
    fn key(&self, name: &str) -> NameKey {
        match self.space() {
            Space::Routines => Space::Routines.key(self.oid(), name),
            space => space.key(self.schema(), name),
        }
    }

    /// Its own name, and those of its indexes.
    pub(crate) fn names(&self) -> Vec<&str> {
        let mut names = vec![self.name()];
        if let Self::Table(table) = self
            && !table.is_system()
        {
            names.extend(table.all_indexes().map(|index| &*index.name));
        }
        names
    }

    /// The oids of its indexes, constraints and triggers.
    fn parts(&self) -> Vec<u32> {
        match self {
            Self::Table(table) if !table.is_system() => {
                let indexes = table.indexes.iter().map(|index| index.oid);
                indexes
                    .chain(table.constraints().map(|found| found.0))
                    .chain(table.triggers.iter().map(|trigger| trigger.oid))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn user_table(&self) -> Option<&Table> {
        match self {
            Self::Table(table) if !table.is_system() => Some(table),
            _ => None,
        }
    }

    /// The other objects that it needs.
    pub(crate) fn uses(&self) -> BTreeSet<u32> {
        let mut uses = BTreeSet::from([self.schema()]);
        match self {
            Self::Table(table) => {
                uses.extend(table.column_types());
                uses.extend(
                    table
                        .triggers
                        .iter()
                        .flat_map(super::routine::Trigger::used),
                );
                uses.extend(table.expressions().flat_map(|expression| &expression.uses));
                uses.extend(table.foreign_keys.iter().map(|key| key.parent));
                uses.extend(table.indexes.iter().flat_map(super::Index::extensions));
                let read = table.view.iter().flat_map(|view| &view.uses);
                uses.extend(read.filter(|used| used.1 != CONSTRAINT).map(|used| used.0));
            }
            Self::Sequence(sequence) => uses.extend(sequence.owner.map(|owner| owner.0)),
            Self::Named(named) => uses.extend(named.routine().iter().flat_map(|it| it.used())),
        }
        uses.retain(|oid| ![0, self.oid()].contains(oid));
        uses
    }

    pub(crate) fn is_dropped(&self) -> bool {
        matches!(self, Self::Named(named) if named.definition == Definition::Dropped)
    }
}

impl Space {
    pub(crate) fn of(kind: ObjectKind) -> Self {
        match kind {
            ObjectKind::Type => Self::Types,
            ObjectKind::Schema => Self::Schemas,
            ObjectKind::Extension => Self::Extensions,
            _ => Self::Relations,
        }
    }

    fn key(self, schema: u32, name: &str) -> NameKey {
        (
            self,
            name.to_owned(),
            if self == Self::Extensions { 0 } else { schema },
        )
    }
}

type NameKey = (Space, String, u32);

pub(super) struct Entry {
    /// A hash of the stored descriptor; 0 for a built-in one.
    version: u128,
    pub(super) object: Object,
    security: Option<Security>,
    /// An estimate of its memory; 0 for a built-in one.
    bytes: usize,
    pub(super) rows: Cache<Pairs>,
}

pub(super) type Entries = RedBlackTreeMapSync<u32, Arc<Entry>>;

#[derive(Default)]
pub(crate) struct Objects {
    pub(super) entries: Entries,
    /// For each name in a schema, the oid of the descriptor that defines it.
    names: RedBlackTreeMapSync<NameKey, u32>,
    /// The table of each index and constraint.
    owners: RedBlackTreeMapSync<u32, u32>,
    /// Pairs of an object and one that uses it.
    users: RedBlackTreeSetSync<(u32, u32)>,
    /// The table of each storage.
    storages: RedBlackTreeMapSync<u32, u32>,
    /// The schema, the name and the table of each constraint.
    constraints: RedBlackTreeSetSync<(u32, String, u32)>,
    /// The sum of all versions.
    pub(crate) digest: u128,
    /// Estimates of the memory of the permanent descriptors, and of the temporary ones.
    pub(crate) bytes: [usize; 2],
    pub(super) rows: Cache<Contents>,
    pub(super) journal: Journal,
    /// The contents that were computed last for any snapshot whose journal has the same start, with that snapshot's entries and journal.
    pub(super) related_rows: Arc<Cache<(Contents, Entries, Journal)>>,
}

impl Objects {
    /// About the memory that this snapshot does not share with another.
    pub(crate) fn bytes_beyond(&self, other: &Self) -> usize {
        if std::ptr::eq(self, other) {
            return 0;
        }
        let own = |oid| match [self, other].map(|objects| objects.entries.get(&oid)) {
            [Some(a), Some(b)] if Arc::ptr_eq(a, b) => 0,
            [entry, _] => PATH_BYTES + entry.map_or(0, |entry| entry.bytes),
        };
        (differences(&self.journal, &other.journal)
            .into_iter()
            .map(own))
        .sum()
    }

    /// The keys of all statistics, and then of all descriptors.
    pub(crate) fn span() -> Span {
        Span {
            start: keys::storage_span(keys::STATISTICS).start,
            end: keys::storage_span(keys::DESCRIPTORS).end,
        }
    }

    pub(super) fn built_in(objects: Vec<Object>) -> Self {
        let entry = |object: Object| {
            (
                object.oid(),
                Some(Arc::new(Entry {
                    version: 0,
                    object,
                    security: None,
                    bytes: 0,
                    rows: Cache::default(),
                })),
            )
        };
        Self {
            // So no two databases share their `related_rows`.
            journal: Journal::default(),
            ..Self::default().changed(objects.into_iter().map(entry).collect())
        }
    }

    /// The snapshot for the contents of [`Self::span`]. It decodes only the descriptors that differ from this one's.
    pub(crate) fn load(
        self: &Arc<Self>,
        pairs: &[(Bytes, Bytes)],
        built_in: &Self,
    ) -> Result<Arc<Self>> {
        self.replace(&mut self.entries.keys(), pairs, built_in)
    }

    /// Like [`Self::load`], given the pairs of only those objects that may have changed. `None` if it cannot decode them alone.
    pub(crate) fn update(
        self: &Arc<Self>,
        oids: &BTreeSet<u32>,
        pairs: &[(Bytes, Bytes)],
        built_in: &Self,
    ) -> Result<Option<Arc<Self>>> {
        if pairs.iter().any(format_1::is_descriptor) {
            return Ok(None);
        }
        self.replace(&mut oids.iter(), pairs, built_in).map(Some)
    }

    fn replace(
        self: &Arc<Self>,
        oids: &mut dyn Iterator<Item = &u32>,
        pairs: &[(Bytes, Bytes)],
        built_in: &Self,
    ) -> Result<Arc<Self>> {
        let stored = oids.filter(|oid| self.version(**oid).is_some_and(|version| version != 0));
        let mut changes: BTreeMap<_, _> = stored
            .map(|oid| (*oid, built_in.entries.get(oid).cloned()))
            .collect();
        let mut all_statistics = BTreeMap::new();
        for (key, bytes) in pairs {
            let oid = keys::number_in(key)?;
            if key.starts_with(&keys::STATISTICS.to_be_bytes()) {
                all_statistics.insert(oid, Statistics::decode(bytes)?);
                continue;
            }
            let statistics = all_statistics.remove(&oid);
            if self.version(oid) == Some(codec::version(bytes))
                && self.statistics(oid) == statistics.as_ref()
            {
                changes.remove(&oid);
            } else {
                changes.insert(oid, Some(Entry::decode(oid, bytes, statistics, pairs)?));
            }
        }
        Ok(if changes.is_empty() {
            self.clone()
        } else {
            Arc::new(self.changed(changes))
        })
    }

    fn statistics(&self, oid: u32) -> Option<&Statistics> {
        self.table_by_oid(oid)?.statistics.as_ref()
    }

    /// The snapshot with one descriptor written or deleted.
    pub(crate) fn with(&self, oid: u32, bytes: Option<&[u8]>) -> Result<Arc<Self>> {
        let entry = bytes
            .map(|bytes| Entry::decode(oid, bytes, self.statistics(oid).cloned(), &[]))
            .transpose()?;
        Ok(Arc::new(self.changed([(oid, entry)].into())))
    }

    fn changed(&self, changes: BTreeMap<u32, Option<Arc<Entry>>>) -> Self {
        let mut new = Self {
            entries: self.entries.clone(),
            names: self.names.clone(),
            owners: self.owners.clone(),
            users: self.users.clone(),
            storages: self.storages.clone(),
            constraints: self.constraints.clone(),
            digest: self.digest,
            bytes: self.bytes,
            ..Self::default()
        };
        if (1..4 * self.entries.size() + JOURNAL_SLACK).contains(&self.journal.len()) {
            (new.journal, new.related_rows) = (self.journal.clone(), self.related_rows.clone());
        }
        changes
            .keys()
            .for_each(|oid| new.journal.push_front_mut(*oid));
        // All old names go first, because objects may have exchanged them.
        for (oid, old) in changes
            .keys()
            .filter_map(|oid| Some((*oid, self.entries.get(oid)?)))
        {
            let object = &old.object;
            new.digest = new.digest.wrapping_sub(old.version);
            new.bytes[usize::from(keys::is_temporary(oid))] -= old.bytes;
            new.entries.remove_mut(&oid);
            for name in object.names() {
                new.names.remove_mut(&object.key(name));
            }
            for part in object.parts() {
                new.owners.remove_mut(&part);
            }
            for used in object.uses() {
                new.users.remove_mut(&(used, oid));
            }
            if let Some(table) = object.user_table() {
                for storage in table.storages() {
                    new.storages.remove_mut(&storage);
                }
                for (_, name, _) in table.constraints() {
                    new.constraints
                        .remove_mut(&(table.schema, name.to_owned(), oid));
                }
            }
        }
        for entry in changes.into_values().flatten() {
            let (object, oid) = (&entry.object, entry.object.oid());
            new.digest = new.digest.wrapping_add(entry.version);
            new.bytes[usize::from(keys::is_temporary(oid))] += entry.bytes;
            for name in object.names() {
                new.names.insert_mut(object.key(name), oid);
            }
            for part in object.parts() {
                new.owners.insert_mut(part, oid);
            }
            for used in object.uses() {
                new.users.insert_mut((used, oid));
            }
            if let Some(table) = object.user_table() {
                for storage in table.storages() {
                    new.storages.insert_mut(storage, oid);
                }
                for (_, name, _) in table.constraints() {
                    new.constraints
                        .insert_mut((table.schema, name.to_owned(), oid));
                }
            }
            new.entries.insert_mut(oid, entry);
        }
        new
    }

    pub(crate) fn version(&self, oid: u32) -> Option<u128> {
        self.entries.get(&oid).map(|entry| entry.version)
    }

    pub(crate) fn oids(&self) -> impl Iterator<Item = u32> {
        self.entries.keys().copied()
    }

    pub(crate) fn security(&self, oid: u32) -> &Security {
        self.entries
            .get(&oid)
            .and_then(|entry| entry.security.as_ref())
            .unwrap_or_else(|| Security::initial(oid))
    }

    /// The objects that have an owner or privileges of their own.
    pub(crate) fn secured(&self) -> impl Iterator<Item = (&Object, &Security)> {
        self.entries
            .values()
            .filter_map(|entry| Some((&entry.object, entry.security.as_ref()?)))
    }

    pub(crate) fn object(&self, oid: u32) -> Option<&Object> {
        self.entries
            .get(&oid)
            .map(|entry| &entry.object)
            .filter(|object| !object.is_dropped())
    }

    /// The descriptor that defines a name in a schema. For an index that is its table.
    pub(crate) fn in_schema(&self, space: Space, schema: u32, name: &str) -> Option<&Object> {
        self.object(*self.names.get(&space.key(schema, name))?)
    }

    /// The oids of the routines with a name, in all schemas.
    pub(crate) fn routines_named(&self, name: &str) -> impl Iterator<Item = u32> + use<'_> {
        let has_any = self
            .names
            .last()
            .is_some_and(|(key, _)| key.0 == Space::Routines);
        let found = has_any.then(|| {
            self.names
                .range(Space::Routines.key(0, name)..=Space::Routines.key(u32::MAX, name))
        });
        found.into_iter().flatten().map(|(_, oid)| *oid)
    }

    /// The tables and views that users have created.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.entries
            .range(keys::FIRST_OID..)
            .filter_map(|(_, entry)| match &entry.object {
                Object::Table(table) if !table.is_type() => Some(table),
                _ => None,
            })
    }

    pub(crate) fn table_by_oid(&self, oid: u32) -> Option<&Arc<Table>> {
        match self.object(oid)? {
            Object::Table(table) => Some(table),
            _ => None,
        }
    }

    /// The user's table whose rows or index are in a storage.
    pub(crate) fn table_by_storage(&self, storage: u32) -> Option<&Arc<Table>> {
        self.table_by_oid(*self.storages.get(&storage)?)
    }

    /// The oids of the tables of a schema that have a constraint with this name.
    pub(crate) fn tables_with_constraint(
        &self,
        schema: u32,
        name: &str,
    ) -> impl Iterator<Item = u32> {
        let [first, last] = [0, u32::MAX].map(|oid| (schema, name.to_owned(), oid));
        self.constraints.range(first..=last).map(|found| found.2)
    }

    pub(crate) fn sequence_by_oid(&self, oid: u32) -> Option<&Arc<Sequence>> {
        match self.object(oid)? {
            Object::Sequence(sequence) => Some(sequence),
            _ => None,
        }
    }

    pub(crate) fn named_by_oid(&self, oid: u32) -> Option<&Arc<Named>> {
        match self.object(oid)? {
            Object::Named(named) => Some(named),
            _ => None,
        }
    }

    /// The table of an index or a constraint.
    pub(crate) fn owner(&self, part: u32) -> Option<&Arc<Table>> {
        self.table_by_oid(*self.owners.get(&part)?)
    }

    /// The objects whose [`Object::uses`] include this one, oldest first. For a schema they are its contents.
    pub(crate) fn users(&self, oid: u32) -> impl Iterator<Item = &Object> {
        self.users
            .range((oid, 0)..=(oid, u32::MAX))
            .filter_map(|(_, user)| self.object(*user))
    }

    /// The existing table to whose column a sequence belongs.
    pub(crate) fn table_of_sequence(&self, object: &Object) -> Option<u32> {
        match object {
            Object::Sequence(sequence) => self.object(sequence.owner?.0).map(Object::oid),
            _ => None,
        }
    }

    /// The sequences that the columns of a table own.
    pub(crate) fn owned_sequences(&self, table: u32) -> impl Iterator<Item = &Arc<Sequence>> {
        self.users(table)
            .filter_map(|user| self.sequence_by_oid(user.oid()))
    }

    /// The foreign keys that refer to a table, each with its own table.
    pub(crate) fn references(
        &self,
        parent: u32,
    ) -> impl Iterator<Item = (&Arc<Table>, &ForeignKey)> {
        let oids = self.users(parent).map(Object::oid).chain([parent]);
        let keys = oids
            .filter_map(|oid| self.table_by_oid(oid))
            .flat_map(|table| table.foreign_keys.iter().map(move |key| (table, key)));
        keys.filter(move |(_, key)| key.parent == parent)
    }

    pub(crate) fn schema_name(&self, schema: u32) -> &str {
        self.object(schema).map_or("", Object::name)
    }
}

impl Entry {
    fn decode(
        oid: u32,
        bytes: &[u8],
        statistics: Option<Statistics>,
        all: &[(Bytes, Bytes)],
    ) -> Result<Arc<Self>> {
        let mut descriptor = bytes;
        let security = Security::unwrap(oid, &mut descriptor)?;
        let mut object = format_1::decode_any(oid, descriptor, all)?;
        let version = codec::version(bytes);
        if let Object::Table(table) = &mut object {
            let table = Arc::make_mut(table);
            (table.version, table.statistics) = (version, statistics);
        }
        let expressions: usize = match &object {
            Object::Table(table) => {
                let conditions = table.triggers.iter().flat_map(|it| &it.condition);
                table
                    .expressions()
                    .chain(conditions)
                    .map(|it| it.text.len())
                    .sum()
            }
            Object::Named(named) => {
                let parameters = named.routine().into_iter().flat_map(|it| &it.parameters);
                parameters
                    .flat_map(|it| &it.default)
                    .map(|it| it.text.len())
                    .sum()
            }
            Object::Sequence(_) => 0,
        };
        let columns = match &object {
            Object::Table(table) => table.columns.capacity() * size_of::<Column>(),
            _ => 0,
        };
        Ok(Arc::new(Self {
            version,
            object,
            security,
            bytes: ENTRY_BYTES
                + columns
                + STORED_FACTOR * bytes.len()
                + EXPRESSION_FACTOR * expressions,
            rows: Cache::default(),
        }))
    }
}
