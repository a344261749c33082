//! The health of a member and its cluster. `flotilla_local` has the rules; this module gives them what a node knows.

mod gather;
mod keeper;
mod standby;

pub use flotilla_local::health::*;
#[cfg(feature = "net")]
pub(crate) use gather::{Heard, Other, Reach};
pub(crate) use gather::{Known, Sources};
pub(crate) use keeper::Keeper;
pub use standby::{Lags, Standbys};

#[cfg(feature = "net")]
const _: () = assert!(report::BYTES_MAX == multiraft::transport::REPORT_BYTES_MAX);
