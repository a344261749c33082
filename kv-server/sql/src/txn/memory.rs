//! Accounting of the memory that statements hold.

use flotilla_sql_types::{Error, Result, Value, budget, code};

use super::account::Charge;
use super::context::Context;
use super::limits::{Reservation, STEP_BYTES};

const BATCH_BYTES_MAX: usize = 1 << 20;
/// In a routine even such small buffers count, because recursion multiplies them.
const NESTED_BYTES_MIN: usize = 2 << 10;
/// Each column can repeat the same large value, so the memory of a row does not bound its text.
const OUTPUT_BYTES_MAX: usize = 256 << 20;

/// An upper estimate of the bytes that a client receives for a row. Fails with 54000.
pub(crate) fn output_size(row: &[Value]) -> Result<usize> {
    let mut bytes = 0_usize;
    for value in row {
        bytes = bytes.saturating_add(value.text_size());
        if bytes > OUTPUT_BYTES_MAX {
            let text = format!("a result row exceeds {OUTPUT_BYTES_MAX} bytes");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
    }
    budget::spend(bytes).map(|()| bytes)
}

impl Context {
    /// The size of a buffer for a temporary file.
    pub(crate) fn spill_buffer_bytes(&self) -> usize {
        (self.shared.limits.session_bytes / 4096).max(256)
    }

    /// The size at which a batch of rows ends.
    pub(crate) fn batch_bytes(&self) -> usize {
        let limits = self.shared.limits;
        (limits.session_bytes.min(limits.member_bytes) / 32).clamp(1, BATCH_BYTES_MAX)
    }

    /// Counts a buffer, unless it is small.
    pub(crate) fn hold(&self, bytes: usize) -> Result<Option<Charge>> {
        let bytes_min = match self.routines.depth {
            0 => STEP_BYTES,
            _ => NESTED_BYTES_MIN,
        };
        (bytes >= bytes_min)
            .then(|| self.cancel.charge(bytes))
            .transpose()
    }

    /// Prepares for encoding a row. The caller keeps the charge until the client has received it.
    pub(crate) async fn hold_output(&self, row: &[Value]) -> Result<Option<Charge>> {
        let bytes = output_size(row)?;
        if bytes > budget::FREE_BYTES {
            self.cancel.leave_shared_thread().await?;
        }
        self.hold(2 * bytes)
    }

    /// An empty reservation.
    pub(crate) fn reservation(&self) -> Reservation {
        self.spill.reservation()
    }
}

impl Reservation {
    /// Whether its owner should continue on disk.
    pub(crate) fn should_spill(&self, cx: &Context) -> bool {
        cx.shared.open_spill.is_some() && self.is_large()
    }
}
