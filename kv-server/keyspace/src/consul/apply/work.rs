//! One entry in progress: what it changes lies on top of the batch, so that it can be dropped.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use raft_log::Index;

use crate::consul::{Catalog, Change, Item, Row, Subject, TOPICS_MAX, Why};
use crate::mvcc::read::{Fail, Pairs, Read};
use crate::state::batch::{Batch, overlay};
use crate::state::codec::{CATALOG, ConsulMeta, Keys, Meta};
use crate::state::spill::{KEY_COST, interrupted};
use crate::state::tables::leases::Leases;
use flotilla_engine::{Change as RowChange, EngineError};
use flotilla_proto::command::LeaseGrant;
use flotilla_proto::consul::{CheckOperation, Verb, operation::Op};

/// Why an operation ends early.
pub(super) enum Stop {
    /// It cannot be done, and has changed nothing.
    Refused(Why),
    /// The engine's error: nobody can say what the state is.
    Failed(EngineError),
}

impl From<Why> for Stop {
    fn from(why: Why) -> Self {
        Self::Refused(why)
    }
}

impl From<EngineError> for Stop {
    fn from(error: EngineError) -> Self {
        Self::Failed(error)
    }
}

/// What an entry does to leases, in order.
pub(super) enum LeaseStep {
    Grant { id: i64, ttl: i64 },
    End(i64),
}

impl LeaseStep {
    pub(super) fn take(self, leases: &mut Leases, entry: Index, batch: &mut Batch<'_>) {
        match self {
            Self::Grant { id, ttl } => leases
                .grant(&LeaseGrant { id, ttl }, entry, batch)
                .expect("the id was looked for"),
            // An entry may name one twice.
            Self::End(id) if leases.contains(id) => leases.remove(id, batch),
            Self::End(_) => {}
        }
    }
}

/// An entry in progress.
pub(super) struct Work<'w> {
    /// The state before it.
    under: &'w dyn Read,
    pub(super) granted: &'w Leases,
    /// The batch that is charged for it; none if its size bounds its work.
    pub(super) batch: Option<&'w Batch<'w>>,
    /// The cost of the rows that were neither charged nor spilled yet.
    held: usize,
    pub(super) entry: Index,
    /// The index of all that it changes.
    pub(super) index: u64,
    pub(super) keys: Keys,
    pub(super) meta: ConsulMeta,
    changes: BTreeMap<Bytes, RowChange>,
    /// Bytes by which all rows have grown.
    grown: i64,
    /// Bytes of the trees that were read.
    pub(super) read: usize,
    /// A copy from the first change on.
    catalog: Cow<'w, Catalog>,
    /// What changed; none for more than can be named.
    topics: Option<BTreeSet<Bytes>>,
    pub(super) leases: Vec<LeaseStep>,
    /// The leases of the lock-delays that begin with it, by their seconds.
    pub(super) delays: BTreeMap<i64, i64>,
    /// The place of the last lease that it granted, among those that it may.
    pub(super) last_grant: u64,
}

/// What an entry leaves.
pub(super) struct Done {
    pub(super) entry: Index,
    pub(super) changes: BTreeMap<Bytes, RowChange>,
    pub(super) grown: i64,
    pub(super) catalog: Option<Catalog>,
    pub(super) meta: ConsulMeta,
    pub(super) leases: Vec<LeaseStep>,
    /// None if nothing has another index now.
    pub(super) change: Option<Change>,
}

impl<'w> Work<'w> {
    /// Begins on top of `under`, whose meta record is `meta`.
    pub(super) fn new(
        under: &'w dyn Read,
        (keys, meta): (Keys, &Meta),
        granted: &'w Leases,
        catalog: &'w Catalog,
        entry: Index,
    ) -> Self {
        Self {
            under,
            granted,
            batch: None,
            held: 0,
            entry,
            index: meta.revision.unsigned_abs() + 1,
            keys,
            meta: meta.consul.expect("the keyspace is of Consul's kind"),
            changes: BTreeMap::new(),
            grown: 0,
            read: 0,
            catalog: Cow::Borrowed(catalog),
            topics: Some(BTreeSet::new()),
            leases: Vec::new(),
            delays: BTreeMap::new(),
            last_grant: 0,
        }
    }

    pub(super) fn finish(self) -> Done {
        let (index, topics) = (self.index, self.topics);
        let is_changed = topics.as_ref().is_none_or(|topics| !topics.is_empty());
        let topics = topics.map(|topics| topics.into_iter().collect());
        Done {
            entry: self.entry,
            changes: self.changes,
            grown: self.grown,
            catalog: match self.catalog {
                Cow::Owned(catalog) => Some(catalog),
                Cow::Borrowed(_) => None,
            },
            meta: self.meta,
            leases: self.leases,
            change: is_changed.then_some(Change { index, topics }),
        }
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub(super) fn grown(&self) -> i64 {
        self.grown
    }

    /// Tells of a change: it has the index of the entry.
    pub(super) fn tell(&mut self, subject: &Subject) {
        if let Some(topics) = &mut self.topics {
            topics.insert(subject.published_topic());
            if topics.len() > TOPICS_MAX {
                self.topics = None;
            }
        }
    }

    /// Everything may be different now.
    pub(super) fn tell_everybody(&mut self) {
        self.topics = None;
    }

    /// Charges work to the batch. The error ends an entry that does not fit; the state machine then repeats it.
    pub(super) fn spend(&self, cost: usize) -> Result<(), EngineError> {
        match self.batch {
            Some(batch) if batch.spill.is_none() && !batch.spend(cost) => {
                Err(interrupted("it exceeds the budget of its batch"))
            }
            _ => Ok(()),
        }
    }

    /// Bounds the rows in memory. Each loop that may write many rows calls it.
    pub(super) fn relieve(&mut self) -> Result<(), EngineError> {
        match self.batch.and_then(|batch| batch.spill) {
            Some(spill) if spill.is_due(self.held) => spill.take(&mut self.changes)?,
            Some(_) => return Ok(()),
            None => self.spend(self.held)?,
        }
        self.held = 0;
        Ok(())
    }

    /// Writes a row, or removes it. `before` are the bytes of the record that it had.
    pub(super) fn write(&mut self, key: Bytes, before: Option<usize>, record: Option<Bytes>) {
        let bytes = |record: Option<usize>| {
            let bytes = record.map_or(0, |record| key.len() + record);
            i64::try_from(bytes).expect("a row is in memory")
        };
        let grown = bytes(record.as_ref().map(Bytes::len)) - bytes(before);
        self.grown += grown;
        self.held += KEY_COST / 2 + key.len() + record.as_ref().map_or(0, Bytes::len);
        let change = record.map_or(RowChange::Delete, RowChange::Put);
        self.changes.insert(key, change);
    }

    /// Writes a row of the catalog.
    pub(super) fn put(&mut self, item: Item) {
        let key = self.key_of(&item);
        let before = self.catalog.at(&item).map(|former| former.record_bytes());
        let record = Bytes::from(item.record());
        let catalog = self.catalog.to_mut();
        let row = |record: usize| (key.len() + record) as u64;
        catalog.bytes += row(record.len());
        catalog.bytes -= before.map_or(0, row);
        catalog.put(item);
        self.write(key, before, Some(record));
    }

    /// Removes a row of the catalog, which is there.
    pub(super) fn remove(&mut self, item: &Item) {
        let (key, before) = (self.key_of(item), item.record_bytes());
        let catalog = self.catalog.to_mut();
        catalog.bytes -= (key.len() + before) as u64;
        catalog.remove(item);
        self.write(key, Some(before), None);
    }

    fn key_of(&self, item: &Item) -> Bytes {
        (self.keys).in_epoch(CATALOG, self.meta.epoch, &item.name())
    }

    /// A list has another content.
    pub(super) fn touch_list(&mut self, list: &Subject, has_lost: bool) {
        let topic = list.topic();
        let mut family = self.catalog.list(&topic);
        let former = family;
        family.changed = self.index;
        if has_lost {
            family.gone = self.index;
        }
        if family != former {
            self.put(Item::List(topic, family));
        }
        self.tell(list);
    }

    /// A node or a service that there is has another content.
    pub(super) fn touch(&mut self, one: &Subject) {
        let own = Item::Own(one.topic(), self.index);
        if self.catalog.at(&own).as_ref() != Some(&own) {
            self.put(own);
        }
        self.tell(one);
    }

    /// A node or a service is gone, and the list of its kind has it no longer.
    pub(super) fn forget(&mut self, one: &Subject, list: &Subject) {
        if let Some(own) = self.catalog.at(&Item::Own(one.topic(), 0)) {
            self.remove(&own);
        }
        self.touch_list(list, true);
        self.tell(one);
    }

    /// Whether an operation may take more room than there was before it. What ends something or tells of health always may go on.
    pub(super) fn may_grow(&self, op: &Op) -> bool {
        use flotilla_proto::consul::key_operation::Verb::{Cas, Lock, Set};
        let writes = |verb: i32| [Verb::Set as i32, Verb::Cas as i32].contains(&verb);
        match op {
            Op::Key(key) => [Set as i32, Cas as i32, Lock as i32].contains(&key.verb),
            Op::Node(node) => writes(node.verb),
            Op::Service(service) => writes(service.verb),
            Op::Check(CheckOperation { verb, check }) => {
                let known = check.as_ref();
                let known = known.and_then(|check| self.catalog.check(&check.node, &check.id));
                writes(*verb) && known.is_none()
            }
            Op::CreateSession(_) => true,
            Op::DestroySession(_) | Op::Restore(_) => false,
            Op::Document(document) => writes(document.verb),
        }
    }

    /// Does one operation, and adds the rows that it gives.
    pub(super) fn execute(&mut self, op: Op, rows: &mut Vec<Row>) -> Result<(), Stop> {
        let missing = || Why::Empty("operation");
        let verb = |verb: i32| Verb::try_from(verb).map_err(|_| Why::Empty("verb"));
        match op {
            Op::Key(op) => self.key(op, rows),
            Op::Node(op) => self.node(verb(op.verb)?, op.node.ok_or_else(missing)?, rows),
            Op::Service(op) => self.service(verb(op.verb)?, op.service.ok_or_else(missing)?, rows),
            Op::Check(op) => self.check(verb(op.verb)?, op.check.ok_or_else(missing)?, rows),
            Op::CreateSession(session) => self.create_session(session, rows),
            Op::DestroySession(id) => Ok(self.end_session(&id)?),
            Op::Restore(_) => Err(Why::OtherRestore.into()),
            Op::Document(op) => {
                self.document(verb(op.verb)?, op.document.ok_or_else(missing)?, rows)
            }
        }
    }
}

impl Read for Work<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.changes.get(key) {
            Some(RowChange::Put(record)) => Ok(Some(record.clone())),
            Some(RowChange::Delete) => Ok(None),
            None => self.under.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Pairs<'_> {
        if from >= to {
            return Box::new(std::iter::empty());
        }
        let bounds = (Bound::Included(from), Bound::Excluded(to));
        let over = self.changes.range::<[u8], _>(bounds);
        overlay(over, self.under.scan(from, to))
    }
}

/// Refuses a comparison that does not hold, as the verb asks for it. `current` is the index of the row that there is.
pub(super) fn compare(verb: Verb, current: Option<u64>, wanted: u64) -> Result<(), Why> {
    match (verb, current) {
        (Verb::Cas, current) if current.unwrap_or(0) != wanted => Err(Why::OtherIndex),
        (Verb::DeleteCas, Some(current)) if current != wanted => Err(Why::OtherIndex),
        (Verb::Get, None) => Err(Why::Missing),
        _ => Ok(()),
    }
}

/// Refuses a name that is empty, or has no room in a key.
pub(super) fn check_name(what: &'static str, name: &[u8], bytes_max: usize) -> Result<(), Why> {
    match name.len() {
        0 => Err(Why::Empty(what)),
        bytes if bytes > bytes_max => Err(Why::TooLong(what)),
        _ => Ok(()),
    }
}

impl From<Stop> for Fail {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Failed(error) => error.into(),
            Stop::Refused(why) => crate::Error::Internal(format!("{why:?}")).into(),
        }
    }
}
