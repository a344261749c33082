//! The objects of an archive, and the chain of its moments.
//!
//! Objects never change. A moment is written after its data, and counts if its name was free and the previous moment still exists. The name
//! of a data object starts with the number of the only moment that may list it, so whoever writes that moment can remove all others.

use std::io;
use std::ops::{Deref, Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::objects::{Packed, concurrently};
use crate::pb::{Cut, Moment, Object};
use crate::{Error, Result, random, sha256};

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
    /// Milliseconds since 1970. They grow with each moment.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.cut.as_ref().map_or(0, |cut| cut.time_ms)
    }

    pub(crate) fn cluster(&self) -> Cut {
        self.cut.clone().unwrap_or_default()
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
pub struct Archive(Arc<dyn Storage>);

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

impl Archive {
    /// Reads and writes nothing yet.
    #[must_use]
    pub fn new(storage: Arc<dyn Storage>) -> Self {
        Self(storage)
    }

    /// The directory or the URL.
    #[must_use]
    pub fn location(&self) -> String {
        self.0.location()
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.location().trim_end_matches('/'))
    }

    pub(crate) fn damaged(&self, name: &str, how: &str) -> Error {
        Error::Damaged(format!("{} {how}", self.path(name)))
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Bytes>> {
        self.0
            .get(name)
            .map_err(Error::io(format!("read {}", self.path(name))))
    }

    fn put_new(&self, name: &str, content: Bytes) -> Result<bool> {
        self.0
            .put_new(name, content)
            .map_err(Error::io(format!("write {}", self.path(name))))
    }

    pub(crate) fn list(&self, folder: &str, names: Range<&str>) -> Result<Vec<String>> {
        self.0
            .list(folder, names)
            .map_err(Error::io(format!("list {}", self.path(folder))))
    }

    pub(crate) fn delete(&self, names: &[String]) -> Result<()> {
        self.0
            .delete(names)
            .map_err(Error::io(format!("delete from {}", self.location())))
    }

    /// The newest moment, if its number is above `after`.
    pub(crate) fn newest(&self, after: u64) -> Result<Option<Stored>> {
        let names = self.list(MOMENTS, &padded(after + 1)..ALL.end)?;
        let moments = names.iter().filter(|name| name.len() == 20);
        let number = moments.filter_map(|name| number_in(name)).next_back();
        let with_advice = |number: u64| match self.moment(number) {
            Err(Error::Damaged(text)) => Err(Error::Damaged(format!(
                "{text}. It is the newest moment: delete that object, and the archive continues from the one before"
            ))),
            result => result,
        };
        number.map(with_advice).transpose()
    }

    /// The newest moment.
    ///
    /// # Errors
    /// There is none, or it is damaged.
    pub fn head(&self) -> Result<Stored> {
        self.newest(0)?.ok_or_else(|| {
            Error::Refused(format!(
                "{} contains no backup of `flotilla backup save`",
                self.location()
            ))
        })
    }

    /// Checks that no moment up to the newest one is missing, without reading them.
    ///
    /// # Errors
    /// It names the last one that is.
    pub fn check_listing(&self, head: &Moment) -> Result<()> {
        let names = self.list(MOMENTS, &padded(head.first)..ALL.end)?;
        match (head.first..head.number)
            .rfind(|number| names.binary_search(&padded(*number)).is_err())
        {
            Some(number) => Err(self.damaged(
                &moment_name(number),
                "is missing, so later moments may not be restorable",
            )),
            None => Ok(()),
        }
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
        match Moment::decode(body) {
            Ok(moment) if moment.number == number => Ok(Stored {
                moment,
                sha256: Bytes::copy_from_slice(hash),
            }),
            _ => Err(damaged("has the content of another moment")),
        }
    }

    /// Reads consecutive moments, and checks that each follows the one before.
    pub(crate) fn chain(
        &self,
        numbers: RangeInclusive<u64>,
        each: &mut dyn FnMut(Result<Stored>) -> Result<()>,
    ) -> Result<()> {
        let mut previous: Option<Bytes> = None;
        for start in numbers.clone().step_by(FETCHED_MAX) {
            let batch: Vec<_> = (start..=*numbers.end()).take(FETCHED_MAX).collect();
            for stored in concurrently(&batch, &|number| self.moment(*number)) {
                let expected = std::mem::replace(
                    &mut previous,
                    stored.as_ref().ok().map(|one| one.sha256.clone()),
                );
                each(stored.and_then(|stored| match expected {
                    Some(expected) if expected != stored.previous => {
                        let how = format!(
                            "does not follow {}: one of them belongs to another archive",
                            moment_name(stored.number - 1)
                        );
                        Err(self.damaged(&moment_name(stored.number), &how))
                    }
                    _ => Ok(stored),
                }))?;
            }
        }
        Ok(())
    }

    /// The last of the moments up to `head` for which `is_early` holds, which must be true up to some moment and false after it.
    pub(crate) fn search(
        &self,
        head: &Stored,
        is_early: &dyn Fn(&Stored) -> bool,
    ) -> Result<Option<Stored>> {
        if is_early(head) {
            return Ok(Some(head.clone()));
        }
        let (mut low, mut high) = (
            head.spans.first().map_or(head.first, |span| span.first),
            head.number,
        );
        let mut found = None;
        while low < high {
            let middle = self.moment(low + (high - low) / 2)?;
            match is_early(&middle) {
                true => (low, found) = (middle.number + 1, Some(middle)),
                false => high = middle.number,
            }
        }
        Ok(found)
    }

    /// The newest complete moment at or before this one.
    pub(crate) fn complete_at(&self, moment: Stored) -> Result<Option<Stored>> {
        match moment.spans.last() {
            Some(span) if span.last != moment.number => self.moment(span.last).map(Some),
            span => Ok(span.is_some().then_some(moment)),
        }
    }

    /// Finds a moment. It skips partial ones unless they are accepted.
    ///
    /// # Errors
    /// There is no such moment, or one on the way to it is damaged.
    pub fn select(&self, when: When, accepts_partial: bool) -> Result<Stored> {
        let refused = |text: String| {
            Error::Refused(format!(
                "{} has {text}; `flotilla backup list` shows its moments",
                self.location()
            ))
        };
        let found = match when {
            When::Latest => Some(self.head()?),
            When::Time(time) => self.search(&self.head()?, &|moment| moment.time_ms() <= time)?,
            // A damaged head must not keep anybody from an older moment.
            When::Moment(number) if self.get(&moment_name(number))?.is_none() => {
                return Err(refused(format!("no moment {number}")));
            }
            When::Moment(number) => Some(self.moment(number)?),
        };
        let found = found.ok_or_else(|| refused("no moment at or before that time".to_owned()))?;
        if accepts_partial || found.defect.is_empty() {
            return Ok(found);
        }
        let defect = format!(
            "moment {} is partial, because {}; --accept-partial restores what it has",
            found.number, found.defect
        );
        match when {
            When::Moment(_) => None,
            _ => self.complete_at(found)?,
        }
        .ok_or(Error::Refused(defect))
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

    /// The name of a moment is free again once another writer has removed it as too old.
    fn is_in_chain(&self, moment: &Moment) -> Result<bool> {
        if moment.number > 1 && self.get(&moment_name(moment.number - 1))?.is_some() {
            return Ok(true);
        }
        match self.newest(moment.number)? {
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

    /// Removes all moments before one, and their data.
    pub(crate) fn remove_before(&self, first: u64) -> Result<()> {
        for folder in [MOMENTS, DATA] {
            let mut names = self.list(folder, ALL.start..&padded(first))?;
            names.retain(|name| number_in(name).is_some());
            self.delete(
                &names
                    .iter()
                    .map(|name| format!("{folder}/{name}"))
                    .collect::<Vec<_>>(),
            )?;
        }
        Ok(())
    }
}
