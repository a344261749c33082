//! The session state that conversions and functions need.

use std::sync::Arc;

use crate::error::Result;
use crate::zone::TimeZone;

/// The clock, the randomness and the cancel flag of a session.
pub trait Host: Send + Sync {
    /// Returns the current time in microseconds since 2000-01-01 UTC, like a `timestamptz`.
    fn now_us(&self) -> i64;

    /// Returns 64 random bits. They go into UUIDs, so they must be unpredictable in production.
    fn random(&self) -> u64;

    /// Fails if the statement was canceled or has timed out. Long computations call it.
    fn check_cancel(&self) -> Result<()>;
}

/// The settings and times of a statement. `DateStyle` is always `ISO, MDY`, and `IntervalStyle`
/// is always `postgres`.
#[derive(Clone)]
pub struct Context {
    /// The setting `TimeZone`.
    pub time_zone: TimeZone,
    /// The start of the transaction in microseconds since 2000-01-01 UTC, like a `timestamptz`.
    pub transaction_us: i64,
    /// The start of the statement, in the same unit.
    pub statement_us: i64,
    /// The setting `extra_float_digits`, from -15 to 3. Above 0, floats are printed exactly.
    pub extra_float_digits: i32,
    /// The session.
    pub host: Arc<dyn Host>,
}

impl Context {
    /// Creates a context with default settings, whose transaction starts now.
    pub fn new(host: Arc<dyn Host>) -> Self {
        let now = host.now_us();
        Self {
            time_zone: TimeZone::utc(),
            transaction_us: now,
            statement_us: now,
            extra_float_digits: 1,
            host,
        }
    }
}
