//! The objects of an archive, and the chain of its moments.
//!
//! Objects never change. A moment is written after its data, and counts if its name was free and the previous moment still exists. The name
//! of a data object starts with the number of the only moment that may list it, so whoever writes that moment can remove all others.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Deref, Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::error::unless_damaged;
use crate::objects::{Fetcher, Packed, concurrently};
use crate::pb::{Cut, Moment, Object};
use crate::{Error, Result, random, sha256, today_ms};

pub(crate) const DATA: &str = "data";
pub(crate) const MOMENTS: &str = "moments";
/// The bounds of all names.
pub(crate) const ALL: Range<&str> = "".."\u{10ffff}";
const HEADER: &[u8; 8] = b"FLOTMOM\x01";
const HASH_BYTES: usize = 32;
/// Moments that are read at a time.
const FETCHED_MAX: usize = 16;
/// Attempts to write a moment whose name is neither free nor taken, as during a concurrent write to S3.
const ATTEMPTS_MAX: usize = 3;
/// A damaged object whose number is further than this above the previous one is not a moment of this archive.
const HOLE_MAX: u64 = 1_000_000;
/// The error of a file with an unreadable sector.
const EIO: i32 = 5;

/// The sizes of objects, by their names without the folder.
pub type Sizes = BTreeMap<String, Option<u64>>;

/// A directory or a bucket. Names have the form `FOLDER/NAME`.
pub trait Storage: Send + Sync {
    /// Its name in messages.
    fn location(&self) -> String;

    /// None if the object does not exist.
    ///
    /// # Errors
    /// Of the storage, as for all methods.
    fn get(&self, name: &str) -> io::Result<Option<Bytes>>;

    /// Stores an object atomically and durably. False if the name is taken, perhaps by an earlier attempt of this call.
    fn put_new(&self, name: &str, content: Bytes) -> io::Result<bool>;

    /// The names in a folder that lie within bounds, without the folder, in order.
    fn list(&self, folder: &str, names: Range<&str>) -> io::Result<Vec<String>>;

    /// As [`Self::list`], with the sizes that the storage knows without reading the objects.
    fn list_sizes(&self, folder: &str, names: Range<&str>) -> io::Result<Sizes> {
        Ok(self
            .list(folder, names)?
            .into_iter()
            .map(|name| (name, None))
            .collect())
    }

    /// Removes objects. A missing one is no error.
    fn delete(&self, names: &[String]) -> io::Result<()>;
}

/// A moment as the archive has it.
#[derive(Clone, Debug)]
pub struct Stored {
    /// Its content.
    pub moment: Moment,
    pub(crate) sha256: Bytes,
}

impl Deref for Stored {
    type Target = Moment;

    fn deref(&self) -> &Moment {
        &self.moment
    }
}

impl Stored {
    /// Milliseconds since 1970. They grow with each moment, unless a clock was wrong.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.cut.as_ref().map_or(0, |cut| cut.time_ms)
    }

    pub(crate) fn cluster(&self) -> Cut {
        self.cut.clone().unwrap_or_default()
    }

    /// The first moment with objects that this one needs.
    pub(crate) fn needs_from(&self) -> u64 {
        let firsts = self
            .keyspaces
            .iter()
            .filter_map(|saved| Some(saved.base?.first));
        firsts.fold(self.number, u64::min)
    }

    /// The oldest moment that has not expired.
    pub(crate) fn oldest(&self) -> u64 {
        self.spans.first().map_or(self.first, |span| span.first)
    }

    /// Refuses the moment of a newer cluster.
    pub(crate) fn check_level(&self) -> Result<()> {
        if self.cluster().level > flotilla_node::Level::NEWEST.0 {
            let text = "the cluster ran a newer version of flotilla, whose data this one may misread; use that version";
            return Err(Error::Refused(text.to_owned()));
        }
        Ok(())
    }
}

/// The start of an archive after old moments have expired. As an object it is empty, and has the name `moments/FIRST-OLDEST-DATE`.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    /// The first moment that the archive has to contain.
    pub(crate) first: u64,
    /// The oldest one that can be restored.
    oldest: u64,
    oldest_ms: u64,
}

impl Start {
    pub(crate) fn at(oldest: &Stored) -> Self {
        Self {
            first: oldest.needs_from(),
            oldest: oldest.number,
            oldest_ms: oldest.time_ms(),
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (oldest, oldest_ms) = name.get(20..)?.strip_prefix('-')?.split_once('-')?;
        let start = Self {
            first: number_in(name)?,
            oldest: oldest.parse().ok()?,
            oldest_ms: oldest_ms.parse().ok()?,
        };
        (start.first <= start.oldest).then_some(start)
    }

    /// Lets the history of a later moment start here. False if that frees nothing.
    pub(crate) fn apply(self, moment: &mut Moment) -> bool {
        if self.first <= moment.first || self.oldest > moment.number {
            return false;
        }
        moment.first = self.first;
        moment.spans.retain(|span| span.last >= self.oldest);
        if let Some(span) = moment
            .spans
            .first_mut()
            .filter(|span| span.first < self.oldest)
        {
            (span.first, span.first_ms) = (self.oldest, self.oldest_ms);
        }
        true
    }
}

/// The end of the chain.
pub(crate) struct Tip {
    /// The highest number that is taken.
    pub(crate) number: u64,
    /// Why that moment cannot be read.
    pub(crate) damage: Option<String>,
    /// The newest moment that can.
    pub(crate) head: Option<Stored>,
}

impl Tip {
    pub(crate) fn readable(&self) -> Result<&Stored> {
        self.head
            .as_ref()
            .ok_or_else(|| Error::Damaged(self.damage.clone().unwrap_or_default()))
    }
}

/// Selects a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// The newest one.
    Latest,
    /// The newest one at or before a time, in milliseconds since 1970.
    Time(u64),
    /// The one with this number.
    Moment(u64),
}

/// An archive. Cheap to clone.
#[derive(Clone)]
pub struct Archive {
    storage: Arc<dyn Storage>,
    clock: Arc<dyn Fn() -> u64 + Send + Sync>,
}

pub(crate) fn padded(number: u64) -> String {
    format!("{number:020}")
}

pub(crate) fn moment_name(number: u64) -> String {
    format!("{MOMENTS}/{}", padded(number))
}

/// The number at the start of a name.
pub(crate) fn number_in(name: &str) -> Option<u64> {
    let digits = name
        .get(..20)
        .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    digits?.parse().ok()
}

/// Whether a moment refers only to moments from 1 up to itself, in ascending spans. Searches and pruning rely on that.
fn has_ordered_numbers(moment: &Moment) -> bool {
    let last = moment.spans.iter().try_fold(0, |previous, span| {
        (previous < span.first && span.first <= span.last).then_some(span.last)
    });
    last.is_some_and(|last| last <= moment.number) && (1..=moment.number).contains(&moment.first)
}

impl Archive {
    /// Reads and writes nothing yet.
    #[must_use]
    pub fn new(storage: Arc<dyn Storage>) -> Self {
        let clock = Arc::new(today_ms);
        Self { storage, clock }
    }

    /// Replaces this machine's clock, in milliseconds since 1970, for tests.
    #[must_use]
    pub fn with_clock(self, clock: Arc<dyn Fn() -> u64 + Send + Sync>) -> Self {
        Self { clock, ..self }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.clock)()
    }

    /// The directory or the URL.
    #[must_use]
    pub(crate) fn location(&self) -> String {
        self.storage.location()
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.location().trim_end_matches('/'))
    }

    pub(crate) fn damaged(&self, name: &str, how: &str) -> Error {
        Error::Damaged(format!("{} {how}", self.path(name)))
    }

    pub(crate) fn lacks(&self, what: &str) -> Error {
        Error::Refused(format!(
            "{} has {what}; `flotilla backup list` shows its moments",
            self.location()
        ))
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Bytes>> {
        self.storage
            .get(name)
            .map_err(|error| match error.raw_os_error() {
                Some(EIO) => self.damaged(name, &format!("cannot be read: {error}")),
                _ => Error::io(format!("read {}", self.path(name)))(error),
            })
    }

    fn put_new(&self, name: &str, content: Bytes) -> Result<bool> {
        self.storage
            .put_new(name, content)
            .map_err(Error::io(format!("write {}", self.path(name))))
    }

    pub(crate) fn list(&self, folder: &str, names: Range<&str>) -> Result<Vec<String>> {
        self.storage
            .list(folder, names)
            .map_err(Error::io(format!("list {}", self.path(folder))))
    }

    pub(crate) fn delete(&self, names: &[String]) -> Result<()> {
        self.storage
            .delete(names)
            .map_err(Error::io(format!("delete from {}", self.location())))
    }

    /// The end of the chain, if it is above `after`.
    pub(crate) fn tip(&self, after: u64) -> Result<Option<Tip>> {
        let names = self.list(MOMENTS, &padded(after + 1)..ALL.end)?;
        let moments = names.iter().filter(|name| name.len() == 20);
        let mut numbers = moments.filter_map(|name| number_in(name)).rev().peekable();
        let Some(&number) = numbers.peek() else {
            return Ok(None);
        };
        let mut tip = Tip {
            number,
            damage: None,
            head: None,
        };
        for older in numbers {
            if number - older > HOLE_MAX {
                return Err(self.damaged(
                    &moment_name(number),
                    "is not a moment of this archive; delete it",
                ));
            }
            match self.moment(older) {
                Err(Error::Damaged(text)) => tip.damage = tip.damage.or(Some(text)),
                head => {
                    let head = tip.head.insert(head?);
                    for start in names.iter().filter_map(|name| Start::parse(name)) {
                        start.apply(&mut head.moment);
                    }
                    break;
                }
            }
        }
        Ok(Some(tip))
    }

    pub(crate) fn existing_tip(&self) -> Result<Tip> {
        self.tip(0)?.ok_or_else(|| {
            Error::Refused(format!(
                "{} contains no backup of `flotilla backup save`",
                self.location()
            ))
        })
    }

    /// The newest moment.
    ///
    /// # Errors
    /// There is none, or it is damaged.
    pub fn head(&self) -> Result<Stored> {
        let tip = self.existing_tip()?;
        let head = tip.readable()?;
        match &tip.damage {
            None => Ok(head.clone()),
            Some(text) => Err(Error::Damaged(format!(
                "{text}. It is the newest moment; --moment {} selects the last readable one",
                head.number
            ))),
        }
    }

    /// Checks that no moment up to the newest one is missing, without reading them.
    ///
    /// # Errors
    /// It names the last one that is.
    pub fn check_listing(&self, head: &Moment) -> Result<()> {
        self.check_moment_names(head.first..head.number)
    }

    pub(crate) fn check_moment_names(&self, mut numbers: Range<u64>) -> Result<()> {
        let names = self.list(MOMENTS, &padded(numbers.start)..ALL.end)?;
        match numbers.rfind(|number| names.binary_search(&padded(*number)).is_err()) {
            Some(number) => Err(self.damaged(
                &moment_name(number),
                "is missing, so later moments may not be restorable",
            )),
            None => Ok(()),
        }
    }

    /// The data objects from a moment on.
    pub(crate) fn data_sizes(&self, first: u64) -> Result<Sizes> {
        let sizes = self.storage.list_sizes(DATA, &padded(first)..ALL.end);
        sizes.map_err(Error::io(format!("list {}", self.path(DATA))))
    }

    /// Checks that objects exist and have their sizes. It reads only those that look wrong, because a listing may be stale.
    pub(crate) fn check_sizes(&self, sizes: &Sizes, objects: &[Object]) -> Result<()> {
        let looks_wrong = |object: &&Object| {
            let size = object
                .name
                .split_once('/')
                .and_then(|(_, name)| sizes.get(name));
            size.is_none_or(|size| size.is_some_and(|size| size != object.bytes))
        };
        Fetcher::new(self, objects.iter().filter(looks_wrong).cloned())
            .try_for_each(|(_, frames)| frames.map(drop))
    }

    pub(crate) fn moment(&self, number: u64) -> Result<Stored> {
        let name = moment_name(number);
        let damaged = |how| self.damaged(&name, how);
        let content = self.get(&name)?.ok_or_else(|| damaged("is missing"))?;
        let (body, hash) = content.split_at(content.len().saturating_sub(HASH_BYTES));
        if sha256(body) != hash || !body.starts_with(&HEADER[..7]) {
            return Err(damaged("is damaged or truncated: its SHA-256 differs"));
        }
        let Some(body) = body.strip_prefix(HEADER) else {
            return Err(Error::Refused(format!(
                "a newer version of flotilla wrote {}; use that version",
                self.path(&name)
            )));
        };
        let moment = Moment::decode(body)
            .ok()
            .filter(|moment| moment.number == number)
            .ok_or_else(|| damaged("has the content of another moment"))?;
        if !has_ordered_numbers(&moment) {
            return Err(damaged("refers to moments that cannot exist"));
        }
        let sha256 = Bytes::copy_from_slice(hash);
        Ok(Stored { moment, sha256 })
    }

    /// A moment after a damaged one has no link.
    fn check_link(&self, previous: &Bytes, stored: &Stored) -> Result<()> {
        if stored.previous.is_empty() || stored.previous == *previous {
            return Ok(());
        }
        let how = format!(
            "does not follow {}: one of them belongs to another archive",
            moment_name(stored.number - 1)
        );
        Err(self.damaged(&moment_name(stored.number), &how))
    }

    /// Reads a moment, and refuses one of another archive. If the link to the previous moment is broken, the links on either side of the
    /// two show which one is foreign.
    pub(crate) fn own_moment(&self, number: u64) -> Result<Stored> {
        let (stored, read) = (self.moment(number)?, |number| {
            unless_damaged(self.moment(number))
        });
        let previous = if number > stored.first {
            read(number - 1)?
        } else {
            None
        };
        if let Some(previous) = previous
            && let Err(error) = self.check_link(&previous.sha256, &stored)
            && read(number + 1)?.is_none_or(|next| next.previous != stored.sha256)
            && read(number.saturating_sub(2))?
                .is_none_or(|older| self.check_link(&older.sha256, &previous).is_ok())
        {
            return Err(error);
        }
        Ok(stored)
    }

    /// Reads moments, several at a time.
    pub(crate) fn read_each(
        &self,
        numbers: &mut dyn Iterator<Item = u64>,
        each: &mut dyn FnMut(Result<Stored>) -> Result<()>,
    ) -> Result<()> {
        loop {
            let batch: Vec<_> = (&mut *numbers).take(FETCHED_MAX).collect();
            if batch.is_empty() {
                return Ok(());
            }
            concurrently(&batch, &|number| self.moment(*number))
                .into_iter()
                .try_for_each(&mut *each)?;
        }
    }

    /// Reads consecutive moments, and checks that each follows the one before.
    pub(crate) fn chain(
        &self,
        mut numbers: RangeInclusive<u64>,
        each: &mut dyn FnMut(Result<Stored>) -> Result<()>,
    ) -> Result<()> {
        let mut previous: Option<Bytes> = None;
        self.read_each(&mut numbers, &mut |stored| {
            let hash = stored.as_ref().ok().map(|one| one.sha256.clone());
            each(match (std::mem::replace(&mut previous, hash), stored) {
                (Some(previous), Ok(stored)) => {
                    self.check_link(&previous, &stored).map(|()| stored)
                }
                (_, stored) => stored,
            })
        })
    }

    /// Refuses a storage that overwrites objects despite the condition: two writers would corrupt the chain there.
    pub(crate) fn probe(&self) -> Result<()> {
        // It has no number, or another writer might remove it in between.
        let name = format!("{DATA}/probe-{:016x}", random()?);
        self.put_new(&name, "first".into())?;
        let is_overwritten = self.put_new(&name, "second".into());
        self.delete(&[name])?;
        match is_overwritten? {
            false => Ok(()),
            true => Err(Error::Refused(format!(
                "{} ignores conditional writes (If-None-Match), which backups need; use a newer version of that server, or a directory",
                self.location()
            ))),
        }
    }

    /// Stores a data object for the moment with this number.
    pub(crate) fn put_data(
        &self,
        number: u64,
        Packed {
            mut object,
            content,
        }: Packed,
    ) -> Result<Object> {
        object.name = format!("{DATA}/{}-{:016x}", padded(number), random()?);
        if !self.put_new(&object.name, content.clone())? && self.get(&object.name)? != Some(content)
        {
            let conflict =
                io::Error::other("the storage reported a conflict, and does not have the object");
            return Err(Error::Io(
                format!("write {}", self.path(&object.name)),
                conflict,
            ));
        }
        Ok(object)
    }

    /// Appends a moment to the chain. None if another writer was first.
    pub(crate) fn put_moment(&self, moment: Moment) -> Result<Option<Stored>> {
        let (name, mut content) = (moment_name(moment.number), HEADER.to_vec());
        content.extend(moment.encode_to_vec());
        let sha256 = sha256(&content);
        content.extend(&sha256);
        let content = Bytes::from(content);
        for _ in 0..ATTEMPTS_MAX {
            // After an error the moment may or may not be durable, so the writer stops and keeps its objects.
            let found = match self.put_new(&name, content.clone())? {
                true => Some(content.clone()),
                false => self.get(&name)?,
            };
            match found {
                Some(found) if found != content => return Ok(None),
                Some(_) if self.is_in_chain(&moment)? => {
                    return Ok(Some(Stored { moment, sha256 }));
                }
                Some(_) => return self.delete(&[name]).map(|()| None),
                None => {}
            }
        }
        let conflict =
            io::Error::other("the storage reported conflicts, and does not have the object");
        Err(Error::Io(format!("write {}", self.path(&name)), conflict))
    }

    pub(crate) fn has_moment(&self, number: u64) -> Result<bool> {
        Ok(unless_damaged(self.get(&moment_name(number)))? != Some(None))
    }

    /// The name of a moment is free again once another writer has removed it as too old.
    fn is_in_chain(&self, moment: &Moment) -> Result<bool> {
        if moment.number > 1 && self.has_moment(moment.number - 1)? {
            return Ok(true);
        }
        match self.tip(moment.number)?.and_then(|tip| tip.head) {
            Some(head) => Ok(head.first <= moment.number),
            None if moment.number == 1 => Ok(true),
            None => Ok(false),
        }
    }

    /// Removes the objects that other writers have stored for a moment that this one has written.
    pub(crate) fn remove_orphans(&self, moment: &Moment) -> Result<()> {
        let names = self.list(DATA, &padded(moment.number)..&padded(moment.number + 1))?;
        let names = names.iter().map(|name| format!("{DATA}/{name}"));
        let orphans = names.filter(|name| moment.objects.iter().all(|object| object.name != *name));
        self.delete(&orphans.collect::<Vec<_>>())
    }

    pub(crate) fn put_start(&self, start: Start) -> Result<()> {
        let name = format!(
            "{}-{}-{}",
            moment_name(start.first),
            start.oldest,
            start.oldest_ms
        );
        self.put_new(&name, Bytes::new()).map(drop)
    }

    /// Removes the records of starts that a stored moment has absorbed.
    pub(crate) fn remove_starts(&self, moment: &Moment) -> Result<()> {
        let names = self.list(MOMENTS, &padded(moment.first)..&padded(moment.first + 1))?;
        let starts = names.iter().filter(|name| Start::parse(name).is_some());
        self.delete(
            &starts
                .map(|name| format!("{MOMENTS}/{name}"))
                .collect::<Vec<_>>(),
        )
    }

    /// Removes all moments before one, and their data. Returns the number of these objects.
    pub(crate) fn remove_before(&self, first: u64) -> Result<usize> {
        let mut removed = 0;
        for folder in [MOMENTS, DATA] {
            let names = self.list(folder, ALL.start..&padded(first))?;
            let names = names.iter().filter(|name| number_in(name).is_some());
            let names: Vec<_> = names.map(|name| format!("{folder}/{name}")).collect();
            self.delete(&names)?;
            removed += names.len();
        }
        Ok(removed)
    }
}
