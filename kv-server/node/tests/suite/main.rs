//! The integration tests of this package in one binary, because linking one for each file takes longer than running them.

mod alerts;
mod alone;
mod deferred;
mod slow_disk;
mod sql;
mod transactions;
