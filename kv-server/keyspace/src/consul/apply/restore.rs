//! Takes the state out as an archive, and puts another one in its place.
//!
//! The rows of an archive are written in an epoch of their own, beside those in force, and its catalog fills in memory as they come. One
//! entry then makes it the state: it ends the leases of the old sessions, grants those of the new ones, and raises the index above all
//! that either state has ever told. So no client sees an index go back, and all that wait hear of it.
//!
//! The rows that are in no epoch any more are removed by entries too, some by each, so that members stay equal.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use raft_log::Index;

use super::documents::DOCUMENT_NAME_BYTES_MAX;
use super::keys::decode;
use super::work::{LeaseStep, Stop, Work};
use super::{CATALOG_BYTES_MAX, EPOCH, State};
use crate::Error;
use crate::consul::archive::{self, Archive};
use crate::consul::{
    Answer, Catalog, Document, Item, Kind, NAME_BYTES_MAX, Refusal, RestoreOperation,
    RestoreStep as Step, Session, Why,
};
use crate::mvcc::check::KEY_BYTES_MAX;
use crate::mvcc::read::{Fail, Read};
use crate::state::batch::Batch;
use crate::state::codec::{CATALOG, ConsulMeta, ENTRY, HELD, Keys, Meta, PREFIX};
use crate::state::opened::Opened;
use crate::state::store::Store;
use crate::state::tables::Tables;
use crate::testing::{Bug, bug};
use flotilla_engine::EngineError;

/// The tables whose rows have an epoch.
const TABLES: [u8; 3] = [ENTRY, HELD, CATALOG];
/// Rows of former epochs that one entry removes. All replicas must agree on it.
const SWEPT_MAX: usize = 8_192;
/// The row of an unfinished epoch that says for which restore it is, and which index the archive has.
const MARK: &[u8] = b"restore";
/// Rows of an epoch that nothing was restored to.
const MARKS_MAX: usize = 1;
/// Clients read indexes as numbers with 53 bits.
const INDEX_MAX: u64 = 1 << 53;
const KIND: &str = "the kind was looked at";

fn answer(done: Result<(), Stop>) -> Result<Answer, Fail> {
    match done {
        Ok(()) => Ok(Ok(Vec::new())),
        Err(Stop::Refused(why)) => Ok(Err(vec![Refusal { operation: 0, why }])),
        Err(Stop::Failed(error)) => Err(error.into()),
    }
}

/// The state as of one moment.
struct Cut(Opened);

impl Archive for Cut {
    fn index(&self) -> u64 {
        self.0.meta.revision.unsigned_abs()
    }

    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        let Opened {
            snapshot,
            keys,
            meta,
            ..
        } = &self.0;
        let epoch = meta.consul.expect(KIND).epoch;
        archive::begin(out)?;
        for table in [CATALOG, ENTRY] {
            let (from, to) = (keys.epoch(table, epoch), keys.epoch(table, epoch + 1));
            for pair in snapshot.scan(&from, &to) {
                let (key, record) = pair.map_err(io::Error::other)?;
                archive::add(out, table, &key[PREFIX + EPOCH..], &record)?;
            }
        }
        archive::end(out)
    }
}

impl Store {
    /// All that was applied to a keyspace of Consul's kind, to be written as an archive.
    ///
    /// # Errors
    /// A keyspace of another kind; an internal error when the engine fails.
    pub fn archive(&self) -> Result<Box<dyn Archive>, Error> {
        Ok(Box::new(Cut(self.open_keys()?)))
    }
}

impl Tables {
    /// Does a step of a restore.
    pub(super) fn restore(
        &mut self,
        operation: RestoreOperation,
        entry: Index,
        batch: &mut Batch<'_>,
    ) -> Result<Answer, Fail> {
        let id = operation.id;
        answer(match operation.step {
            Some(Step::Begin(index)) => self.begin_restore(id, index, entry, batch),
            Some(Step::Rows(_)) if self.alarms.is_full() => return Err(Error::NoSpace.into()),
            Some(Step::Rows(chunk)) => self.add_rows(&id, chunk, entry, batch),
            Some(Step::Finish(_)) => self.finish_restore(&id, entry, batch),
            Some(Step::Sweep(_)) => self.sweep_epochs(batch),
            None => Err(Why::Empty("step").into()),
        })
    }

    fn begin_restore(
        &mut self,
        id: String,
        index: u64,
        entry: Index,
        batch: &mut Batch<'_>,
    ) -> Result<(), Stop> {
        if index > INDEX_MAX {
            return Err(Why::Damaged("its index is too high").into());
        }
        let consul = batch.meta.consul.as_mut().expect(KIND);
        // Rows of one that was given up are in the way of nobody.
        consul.filling = consul.epoch.max(consul.filling) + 1;
        let mark = Document {
            kind: Kind::Setting as i32,
            name: Bytes::from_static(MARK),
            body: id.into(),
            modify_index: index,
            ..Document::default()
        };
        let state = self.state();
        (state.filling, state.filled) = (Some(Catalog::default()), Index::ZERO);
        state.begin_sweep();
        self.fill(entry, batch, |work| {
            work.put(Item::Document(Arc::new(mark)));
            Ok(())
        })
    }

    fn add_rows(
        &mut self,
        id: &str,
        chunk: Bytes,
        entry: Index,
        batch: &mut Batch<'_>,
    ) -> Result<(), Stop> {
        let newest = self.mark(id)?.modify_index;
        self.fill(entry, batch, |work| {
            for row in archive::rows(chunk) {
                let (table, name, record) = row.ok_or(Why::Damaged("a row is truncated"))?;
                let index = match table {
                    CATALOG => add_item(work, name, record)?,
                    ENTRY => add_key(work, name, record)?,
                    _ => return Err(Why::Damaged("it contains an unknown table").into()),
                };
                if index > newest {
                    return Err(Why::Damaged("a row is newer than the archive").into());
                }
            }
            match work.catalog().bytes > CATALOG_BYTES_MAX {
                true => Err(Why::Full.into()),
                false => Ok(()),
            }
        })?;
        self.state().filled = entry;
        Ok(())
    }

    /// The mark of the restore that is under way, if it is this one.
    fn mark(&mut self, id: &str) -> Result<Arc<Document>, Why> {
        let filling = self.state().filling.as_ref();
        let mark = filling.and_then(|catalog| catalog.document(Kind::Setting, MARK));
        let mark = mark.filter(|mark| mark.body == id.as_bytes());
        mark.cloned().ok_or(Why::OtherRestore)
    }

    /// Writes rows in the epoch that is not in force yet. A refusal has changed nothing.
    fn fill(
        &mut self,
        entry: Index,
        batch: &mut Batch<'_>,
        write: impl FnOnce(&mut Work<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let state = self.consul.0.as_mut().expect(KIND);
        let filling = state.filling.as_mut().ok_or(Why::OtherRestore)?;
        let at = (batch.rows.keys, &batch.meta);
        let mut work = Work::new(&*batch, at, &self.leases, filling, entry);
        work.meta.epoch = work.meta.filling;
        write(&mut work)?;
        let mut done = work.finish();
        done.write(batch);
        if let Some(catalog) = done.catalog {
            *filling = catalog;
        }
        Ok(())
    }

    fn finish_restore(
        &mut self,
        id: &str,
        entry: Index,
        batch: &mut Batch<'_>,
    ) -> Result<(), Stop> {
        let mark = self.mark(id)?;
        let state = self.consul.0.as_mut().expect(KIND);
        let filling = state.filling.take().expect("it has the mark");
        // Its rows keep their indexes, and whatever comes is above them.
        let index = i64::try_from(mark.modify_index).expect("it was looked at when it began");
        batch.meta.revision = batch.meta.revision.max(index);
        let at = (batch.rows.keys, &batch.meta);
        let mut work = Work::new(&*batch, at, &self.leases, &filling, entry);
        let floor = match bug(Bug::ArchiveLowersIndex) {
            true => 0,
            false => work.index,
        };
        work.meta = ConsulMeta {
            epoch: work.meta.filling,
            filling: 0,
            gone: floor,
            floor,
        };
        work.remove(&Item::Document(mark));
        work.begin_sessions();
        let former = state.catalog.all_leases();
        work.leases.extend(former.map(LeaseStep::End));
        work.tell_everybody();
        work.finish().join(state, &mut self.leases, batch);
        state.catalog.floor = floor;
        state.filled = Index::ZERO;
        state.begin_sweep();
        Ok(())
    }

    /// Removes rows of former epochs. Refused once there are none.
    fn sweep_epochs(&mut self, batch: &mut Batch<'_>) -> Result<(), Stop> {
        let consul = batch.meta.consul.expect(KIND);
        let state = self.consul.0.as_mut().expect(KIND);
        let found = leftovers(&*batch, batch.rows.keys, consul, &state.swept, SWEPT_MAX)?;
        let Some((last, _)) = found.last() else {
            state.has_leftovers = false;
            return Err(Why::Missing.into());
        };
        state.swept = last.clone();
        for (key, record) in found {
            batch.remove(key, record);
        }
        Ok(())
    }

    fn state(&mut self) -> &mut State {
        self.consul.0.as_mut().expect(KIND)
    }
}

impl State {
    /// Some rows may be in no epoch any more.
    fn begin_sweep(&mut self) {
        (self.swept, self.has_leftovers) = (Bytes::new(), true);
    }

    /// Finds out what restores have left: after a start nobody may go on with one.
    pub(super) fn look_for_leftovers(
        &mut self,
        read: &dyn Read,
        keys: Keys,
        meta: &Meta,
    ) -> Result<(), EngineError> {
        let consul = meta.consul.expect(KIND);
        self.has_leftovers = match leftovers(read, keys, consul, &Bytes::new(), 1) {
            // The search reads the pages with the first and the last key, which an open does not need.
            Err(error) if error.is_table_damage() => false,
            found => !found?.is_empty(),
        };
        // One row is the mark.
        let filled = [(consul.filling, consul.filling + 1)];
        let has_begun = consul.filling != 0
            && rows(read, keys, &filled, &Bytes::new(), MARKS_MAX + 1)?.len() > MARKS_MAX;
        self.filled = if has_begun { meta.index } else { Index::ZERO };
        Ok(())
    }
}

/// Rows of epochs that are neither in force nor being filled, with the lengths of their records. `from` is behind all that were removed.
fn leftovers(
    read: &dyn Read,
    keys: Keys,
    consul: ConsulMeta,
    from: &Bytes,
    rows_max: usize,
) -> Result<Vec<(Bytes, usize)>, EngineError> {
    // One that is being filled is newer.
    let (first, last) = (consul.epoch, consul.epoch.max(consul.filling));
    let others = [(0, first), (first + 1, last), (last + 1, u32::MAX)];
    rows(read, keys, &others, from, rows_max)
}

/// The first rows of some epochs, from a key on.
fn rows(
    read: &dyn Read,
    keys: Keys,
    epochs: &[(u32, u32)],
    from: &Bytes,
    rows_max: usize,
) -> Result<Vec<(Bytes, usize)>, EngineError> {
    let mut found = Vec::new();
    for table in TABLES {
        for (begin, end) in epochs.iter().filter(|(begin, end)| begin < end) {
            let begin = keys.epoch(table, *begin).max(from.clone());
            for pair in read.scan(&begin, &keys.epoch(table, *end)) {
                let (key, record) = pair?;
                found.push((key, record.len()));
                if found.len() == rows_max {
                    return Ok(found);
                }
            }
        }
    }
    Ok(found)
}

/// Adds a row of the catalog, and gives its index. The order of an archive is that of the kinds, so that a node comes before what is on it.
fn add_item(work: &mut Work<'_>, name: Bytes, record: Bytes) -> Result<u64, Stop> {
    let is_short = |names: &[&String]| names.iter().all(|name| name.len() <= NAME_BYTES_MAX);
    let item = Item::decode(&name, &record);
    let item = item.ok_or(Why::Damaged("a row of the catalog cannot be read"))?;
    let catalog = work.catalog();
    let is_on = |node: &str| catalog.node(node).is_some();
    let (has_place, index) = match &item {
        // It would end with a lease that nobody counts. And all indexes begin anew, above all that are in the archive.
        Item::Delay(_) | Item::List(..) | Item::Own(..) => return Ok(0),
        Item::Node(node) => (is_short(&[&node.name]), node.modify_index),
        Item::Service(service) => {
            let is_short = is_short(&[&service.id, &service.name]);
            (is_short && is_on(&service.node), service.modify_index)
        }
        Item::Check(check) => {
            let has_place = is_short(&[&check.id]) && is_on(&check.node);
            (has_place, check.modify_index)
        }
        Item::Session(session) => {
            let has_place = is_short(&[&session.id]) && is_on(&session.node);
            (has_place, session.modify_index)
        }
        Item::Document(document) => (document.kind() != Kind::None, document.modify_index),
    };
    if !has_place || name.len() > DOCUMENT_NAME_BYTES_MAX + EPOCH + 1 || item.name() != name {
        return Err(Why::Damaged("a catalog row has an invalid name").into());
    }
    work.put(match item {
        Item::Session(session) => Item::Session(Arc::new(Session {
            lease: 0,
            ..Session::clone(&session)
        })),
        item => item,
    });
    Ok(index)
}

fn add_key(work: &mut Work<'_>, key: Bytes, record: Bytes) -> Result<u64, Stop> {
    let found = decode(record).map_err(|_| Why::Damaged("a key cannot be read"))?;
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Err(Why::Damaged("the name of a key is empty, or too long").into());
    }
    if work.entry(&key)?.is_some() {
        return Err(Why::Damaged("it contains a duplicate key").into());
    }
    let mut entry = found.entry;
    let index = entry.modify_index;
    if work.catalog().session(&entry.session).is_none() {
        entry.session.clear();
    }
    work.put_entry(key, None, entry);
    Ok(index)
}
