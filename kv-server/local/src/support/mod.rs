//! Small helpers that know nothing of a data directory.

pub mod clock;
pub mod memory_limit;
pub mod random;
pub mod restored_name;
pub mod testing;
