//! Tests of the SQL types: answers recorded from PostgreSQL, and properties of random values.

mod calls;
mod patterns;
mod properties;
mod recorded;
mod reference;
mod search;

use std::sync::Arc;

use flotilla_sql_types::{Context, Host, Result, TimeZone};

/// A session whose clock stands at 2024-01-02 03:04:05 UTC.
struct FixedHost;

impl Host for FixedHost {
    fn now_us(&self) -> i64 {
        757_479_845_000_000
    }

    fn random(&self) -> u64 {
        0x0123_4567_89AB_CDEF
    }

    fn check_cancel(&self) -> Result<()> {
        Ok(())
    }
}

fn context() -> Context {
    let time_zone = TimeZone::parse("America/New_York").expect("the zone is bundled");
    Context {
        time_zone,
        ..Context::new(Arc::new(FixedHost))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
