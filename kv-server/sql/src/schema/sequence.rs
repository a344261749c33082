//! The descriptor of a sequence, and its stored state.

use bytes::Bytes;
use flotilla_sql_types::{Error, Result, Type};

use super::keys;

/// The definition of a sequence.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sequence {
    pub(crate) oid: u32,
    pub(crate) schema: u32,
    pub(crate) name: String,
    pub(crate) comment: Option<String>,
    pub(crate) ty: Type,
    pub(crate) start: i64,
    /// Never 0.
    pub(crate) step: i64,
    pub(crate) min: i64,
    pub(crate) max: i64,
    pub(crate) cycles: bool,
    /// The oid of a table and the position of a column, with which the sequence is dropped.
    pub(crate) owner: Option<(u32, usize)>,
    /// Whether that column is an identity column, and takes its values from here.
    pub(crate) is_identity: bool,
    /// `CACHE`, which has no effect.
    pub(crate) cache: i64,
    /// Each generation has its own state. `ALTER SEQUENCE` starts a new one, so a rollback restores the old state.
    pub(crate) generation: u32,
}

impl Sequence {
    /// Its columns as a table.
    pub(crate) const COLUMNS: [(&str, Type); 3] = [
        ("last_value", Type::INT8),
        ("log_cnt", Type::INT8),
        ("is_called", Type::BOOL),
    ];

    /// The source of oids, storage numbers and generations. It has no descriptor.
    pub(crate) fn of_ids() -> Self {
        Self {
            oid: 0,
            name: "object ids".to_owned(),
            ty: Type::INT8,
            schema: 0,
            comment: None,
            is_identity: false,
            cache: 1,
            start: keys::FIRST_OID.into(),
            step: 1,
            min: keys::FIRST_OID.into(),
            // The upper bits mark enums and temporary relations.
            max: i64::from(super::extensions::FIRST) - 1,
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
