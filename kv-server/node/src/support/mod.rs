//! Small helpers that know nothing of a node.

pub(crate) mod clock;
pub(crate) mod random;
#[doc(hidden)]
pub mod restored_name;
#[doc(hidden)]
pub mod testing;
#[doc(hidden)]
pub mod wait;
pub mod words;
