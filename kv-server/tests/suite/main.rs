//! The integration tests of this package in one binary, because linking one for each file takes longer than running them.

mod alarms;
mod assembly;
mod compatibility;
mod forwarding;
mod leases;
mod release;
mod snapshots;
