//! The descriptor of a sequence, and its stored state.

use bytes::Bytes;
use flotilla_sql_types::{Error, Result, Type};

use super::keys;

/// The definition of a sequence.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sequence {
    pub(crate) oid: u32,
    pub(crate) name: String,
    pub(crate) ty: Type,
    pub(crate) start: i64,
    /// Never 0.
    pub(crate) step: i64,
    pub(crate) min: i64,
    pub(crate) max: i64,
    pub(crate) cycles: bool,
    /// The oid of a table and the position of a column, with which the sequence is dropped.
    pub(crate) owner: Option<(u32, usize)>,
    /// Each generation has its own state. `ALTER SEQUENCE` starts a new one, so a rollback restores the old state.
    pub(crate) generation: u32,
}

impl Sequence {
    /// The source of oids, storage numbers and generations. It has no descriptor.
    pub(crate) fn of_ids() -> Self {
        Self {
            oid: 0,
            name: "object ids".to_owned(),
            ty: Type::INT8,
            start: 16384,
            step: 1,
            min: 16384,
            max: i64::from(u32::MAX) - 1,
            cycles: false,
            owner: None,
            generation: 0,
        }
    }

    /// The key of the [`SequenceState`]. If it is absent, the next number is `start`.
    pub(crate) fn state_key(&self) -> Bytes {
        keys::numbers(&[keys::SEQUENCE_STATES, self.oid, self.generation])
    }
}

/// The high-water mark of a sequence.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct SequenceState {
    /// The last reserved number.
    pub(crate) last: i64,
    /// If false, `last` is the next number.
    pub(crate) is_called: bool,
}

impl SequenceState {
    pub(crate) fn encode(self) -> Bytes {
        let number = self.last.to_be_bytes().into_iter();
        number.chain([u8::from(self.is_called)]).collect()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        match bytes.split_first_chunk() {
            Some((last, &[is_called @ (0 | 1)])) => Ok(Self {
                last: i64::from_be_bytes(*last),
                is_called: is_called == 1,
            }),
            _ => Err(Error::corrupt("the state of a sequence is malformed")),
        }
    }
}
