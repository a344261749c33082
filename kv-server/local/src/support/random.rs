//! Random numbers for ids.

use crate::error::NodeError;

/// From the operating system: store ids and seeds are drawn here, before anything deterministic begins.
pub fn random_u64() -> Result<u64, NodeError> {
    getrandom::u64().map_err(|error| NodeError::Random(error.to_string()))
}

/// An id of a lease, or of whatever else nobody gave one.
///
/// # Errors
/// The operating system gives no random numbers.
pub fn random_id() -> Result<i64, NodeError> {
    let drawn = random_u64()? >> 1;
    Ok(i64::try_from(drawn.max(1)).expect("the highest bit is gone"))
}
