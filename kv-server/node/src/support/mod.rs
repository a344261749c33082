//! Small helpers that know nothing of a node.

pub(crate) mod clock;
pub(crate) mod random;
pub mod restored_name;
pub mod testing;
pub mod words;
