//! Streams the whole state of one keyspace.

use std::fmt::Display;
use std::io::{self, BufWriter, Write};

use bytes::Bytes;

use super::{Backups, CallError, Result, Sink, record, unavailable};
use flotilla_engine::{EngineError, Trouble};
use flotilla_keyspace::ranged::RangedError;
use flotilla_machine::wait::block_on;
use flotilla_proto::backup::record::Is;
use flotilla_proto::backup::{Keyspace, Kind, Position};

/// Bytes of one record.
const RECORD_BYTES: usize = 256 << 10;
/// Attempts to read one page. Each waits for a leader.
const ATTEMPTS_MAX: usize = 6;

struct Pieces<'a>(Sink<'a>);

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = Bytes::copy_from_slice(&bytes[..bytes.len().min(RECORD_BYTES)]);
        let length = piece.len();
        (self.0)(record(0, Is::State(piece)))
            .map_err(|error| io::Error::other(error.to_string()))?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn unreadable(keyspace: &Keyspace, error: impl Display, is_damage: bool) -> CallError {
    match unavailable(keyspace, error) {
        CallError::Unavailable(text) if is_damage => CallError::Damaged(text),
        error => error,
    }
}

impl Backups {
    pub(super) fn base(&self, keyspace: &Keyspace, sink: Sink<'_>) -> Result<()> {
        let at = match keyspace.kind() {
            Kind::Ranged => self.ranged_base(keyspace, sink)?,
            Kind::Etcd | Kind::Consul => self.linear_base(keyspace, sink)?,
        };
        sink(record(0, Is::Done(at)))
    }

    /// The read barrier puts the base at or after every entry that the archive has.
    fn linear_base(&self, keyspace: &Keyspace, sink: Sink<'_>) -> Result<Position> {
        self.catch_up(keyspace)?;
        let state = self.state_of(keyspace)?.backup();
        let state = state.map_err(|error| unavailable(keyspace, error))?;
        let mut out = BufWriter::with_capacity(RECORD_BYTES, Pieces(sink));
        let written = state.write_content(&mut out).and_then(|()| out.flush());
        // Dropping the buffer would write it again.
        drop(out.into_parts());
        written.map_err(|error| {
            let of_engine = error.get_ref().and_then(|cause| cause.downcast_ref());
            let is_damage = of_engine.map(EngineError::trouble) == Some(Trouble::Damage);
            unreadable(keyspace, error, is_damage)
        })?;
        let (index, term) = state.applied();
        Ok(Position {
            index: index.0,
            term: term.0,
            checksum: 0,
            revision: state.revision(),
        })
    }

    fn ranged_base(&self, keyspace: &Keyspace, sink: Sink<'_>) -> Result<Position> {
        // The client retries with a newer timestamp, or learns that the keyspace is gone.
        let failed = |error: RangedError| {
            let is_damage = matches!(error, RangedError::Damaged(_));
            unreadable(keyspace, CallError::from(error), is_damage)
        };
        let settings = block_on(self.ranges.settings_of(keyspace)).map_err(failed)?;
        sink(record(0, Is::Settings(settings)))?;
        let (mut start, mut failures) = (Bytes::new(), 0);
        loop {
            let page = match block_on(self.ranges.page(keyspace, start.clone())) {
                Ok(page) => page,
                Err(error) => {
                    failures += 1;
                    match CallError::from(error.clone()) {
                        CallError::Unavailable(_) if failures < ATTEMPTS_MAX => continue,
                        _ => return Err(failed(error)),
                    }
                }
            };
            (start, failures) = (page.next.clone(), 0);
            sink(record(0, Is::Pairs(page)))?;
            if start.is_empty() {
                return Ok(keyspace.at.unwrap_or_default());
            }
        }
    }
}
