//! Data objects: a header, then frames that each hold one record, compressed with LZ4. The moment that lists an object has its checksum.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;

use crate::archive::Archive;
use crate::pb::record::Is;
use crate::pb::{Object, Record};
use crate::{Error, Result, share_of_memory};

const HEADER: &[u8; 8] = b"FLOTARC\x01";
/// The longest record: a log entry of the greatest size, with its framing.
const RECORD_BYTES_MAX: usize = 80 << 20;
/// LZ4 cannot expand its input more than this.
const LZ4_RATIO_MAX: usize = 255;
/// No object is longer.
pub(crate) const OBJECT_BYTES_MAX: u64 = 128 << 20;
/// A reader fetches this many objects at a time, within this many bytes.
const FETCHED_MAX: usize = 16;
const FETCHED_BYTES: u64 = 48 << 20;

/// Nothing is signed, so a cryptographic hash would protect no better. SHA-256 takes 40 % of a writer's time on processors without
/// instructions for it.
fn checksum(content: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&xxhash_rust::xxh3::xxh3_128(content).to_be_bytes())
}

/// An object that is not stored yet, and has no name.
pub(crate) struct Packed {
    pub(crate) object: Object,
    pub(crate) content: Bytes,
}

/// Collects records.
pub(crate) struct Packer {
    /// An object ends with the frame that reaches this size.
    object_bytes: usize,
    content: Vec<u8>,
    streams: BTreeSet<u64>,
}

impl Packer {
    pub(crate) fn new(object_bytes: usize) -> Self {
        Self {
            object_bytes,
            content: Vec::new(),
            streams: BTreeSet::new(),
        }
    }

    /// Returns the object if it is full.
    pub(crate) fn push(&mut self, record: &Record) -> Option<Packed> {
        if self.content.is_empty() {
            self.content.extend(HEADER);
        }
        let plain = record.encode_to_vec();
        let compressed = lz4_flex::compress(&plain);
        for length in [compressed.len(), plain.len()] {
            self.content
                .put_u32_le(u32::try_from(length).expect("a record is short"));
        }
        self.content.extend(compressed);
        self.streams.insert(record.stream);
        (self.content.len() >= self.object_bytes)
            .then(|| self.take())
            .flatten()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.content.is_empty()
    }

    pub(crate) fn take(&mut self) -> Option<Packed> {
        let Self {
            content, streams, ..
        } = std::mem::replace(self, Self::new(self.object_bytes));
        (!content.is_empty()).then(|| Packed {
            object: Object {
                name: String::new(),
                bytes: content.len() as u64,
                checksum: checksum(&content),
                streams: streams.into_iter().collect(),
            },
            content: content.into(),
        })
    }
}

/// Takes the next record from the frames of an object.
pub(crate) fn unpack(frames: &mut Bytes) -> Option<Record> {
    let (stored, plain) = (
        frames.try_get_u32_le().ok()? as usize,
        frames.try_get_u32_le().ok()? as usize,
    );
    if stored > frames.len() || plain > RECORD_BYTES_MAX.min(stored * LZ4_RATIO_MAX) {
        return None;
    }
    let plain = lz4_flex::decompress(&frames.split_to(stored), plain).ok()?;
    Record::decode(Bytes::from(plain)).ok()
}

/// Reads objects in order, several at a time, and checks each against its moment.
pub(crate) struct Fetcher {
    archive: Archive,
    waiting: VecDeque<Object>,
    fetched: VecDeque<(Object, Result<Bytes>)>,
}

impl Fetcher {
    pub(crate) fn new(archive: &Archive, objects: impl IntoIterator<Item = Object>) -> Self {
        Self {
            archive: archive.clone(),
            waiting: objects.into_iter().collect(),
            fetched: VecDeque::new(),
        }
    }

    fn fetch(&self, object: &Object) -> Result<Bytes> {
        let damaged = |how: &str| self.archive.damaged(&object.name, how);
        let content = self
            .archive
            .get(&object.name)?
            .ok_or_else(|| damaged("is missing"))?;
        if content.len() as u64 != object.bytes {
            let (found, expected) = (content.len(), object.bytes);
            return Err(damaged(&format!("has {found} bytes instead of {expected}")));
        }
        if checksum(&content) != object.checksum || !content.starts_with(HEADER) {
            return Err(damaged(
                "is damaged, or belongs to another archive: its checksum differs",
            ));
        }
        Ok(content.slice(HEADER.len()..))
    }
}

impl Iterator for Fetcher {
    /// An object with its frames.
    type Item = (Object, Result<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.fetched.is_empty() {
            let (mut bytes, bytes_max) = (0, share_of_memory(64, FETCHED_BYTES));
            let fit = self.waiting.iter().take(FETCHED_MAX).take_while(|object| {
                let fits = bytes < bytes_max;
                bytes = object.bytes.saturating_add(bytes);
                fits
            });
            let count = fit.count();
            let batch: Vec<_> = self.waiting.drain(..count).collect();
            let contents = concurrently(&batch, &|object| self.fetch(object));
            self.fetched.extend(batch.into_iter().zip(contents));
        }
        self.fetched.pop_front()
    }
}

/// Runs `work` for each item on a thread of its own, because the storage may be far away.
pub(crate) fn concurrently<T: Sync, R: Send>(
    items: &[T],
    work: &(dyn Fn(&T) -> R + Sync),
) -> Vec<R> {
    // Under the sanitizer a thread takes a millisecond to start.
    if cfg!(feature = "fuzzing") {
        return items.iter().map(work).collect();
    }
    std::thread::scope(|scope| {
        let start = |item| {
            let builder = std::thread::Builder::new().name("backup-fetch".to_owned());
            (item, builder.spawn_scoped(scope, move || work(item)))
        };
        let threads: Vec<_> = items.iter().map(start).collect();
        let results = threads.into_iter().map(|(item, thread)| match thread {
            Ok(thread) => thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => work(item),
        });
        results.collect()
    })
}

/// The records of one stream.
pub(crate) struct Records {
    objects: Fetcher,
    stream: u64,
    name: String,
    frames: Bytes,
    /// The stored bytes of the objects that were read so far, and of all.
    pub(crate) progress: (u64, u64),
    /// For [`Read`]: the rest of the last piece of a state.
    piece: Bytes,
}

impl Records {
    pub(crate) fn new(archive: &Archive, objects: &[Object], stream: u64) -> Self {
        let objects = objects
            .iter()
            .filter(|object| object.streams.contains(&stream));
        Self {
            progress: (0, objects.clone().map(|object| object.bytes).sum()),
            objects: Fetcher::new(archive, objects.cloned()),
            stream,
            name: String::new(),
            frames: Bytes::new(),
            piece: Bytes::new(),
        }
    }

    pub(crate) fn next(&mut self) -> Result<Option<Is>> {
        loop {
            while !self.frames.is_empty() {
                let record = unpack(&mut self.frames)
                    .ok_or_else(|| self.damaged("has a frame that cannot be decoded"))?;
                if record.stream == self.stream {
                    return record.is.map(Some).ok_or_else(|| self.unexpected());
                }
            }
            let Some((object, frames)) = self.objects.next() else {
                return Ok(None);
            };
            (self.name, self.frames) = (object.name, frames?);
            self.progress.0 += object.bytes;
        }
    }

    /// An error about the object of the last record.
    pub(crate) fn damaged(&self, how: &str) -> Error {
        self.objects.archive.damaged(&self.name, how)
    }

    pub(crate) fn unexpected(&self) -> Error {
        self.damaged(
            "has an unexpected record, or ends too early; a newer version may have written it",
        )
    }
}

/// The content of a snapshot, if the stream is the base of an etcd or Consul keyspace.
impl Read for Records {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.next()? {
                Some(Is::State(piece)) => self.piece = piece,
                Some(Is::Done(_)) | None => return Ok(0),
                Some(_) => return Err(self.unexpected().into()),
            }
        }
        let length = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_that_is_cut_or_changed_never_panics() {
        let record = Record {
            stream: 7,
            is: Some(Is::State("abcabcabcabcabcabcabcabcabc".into())),
        };
        let mut packer = Packer::new(1 << 20);
        assert!(packer.push(&record).is_none());
        let frames = packer.take().unwrap().content.slice(HEADER.len()..);
        assert_eq!(unpack(&mut frames.clone()), Some(record));
        for bit in 0..8 * frames.len() {
            assert_eq!(unpack(&mut frames.slice(..bit / 8)), None);
            let mut flipped = frames.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            unpack(&mut flipped.into());
        }
    }
}
