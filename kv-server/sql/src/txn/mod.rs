//! Transactions: the [`Context`] through which every statement reads, locks and writes.
//!
//! Writes stay in the session until the commit. A statement reads one *view*: a timestamp, and the transaction's writes from before the
//! statement. Every writer locks what it writes, and reads it again at a timestamp that the oracle allocated after the grant. So no update
//! is lost at any isolation level, and only SERIALIZABLE needs checks at the commit.

mod account;
mod activity;
mod authority;
mod background;
mod batches;
mod cancel;
mod catalog;
mod checks;
mod commit;
mod constraints;
mod context;
mod functions;
mod held;
mod limits;
mod listed_locks;
mod listed_sessions;
mod locks;
mod memory;
mod pins;
mod privileges;
mod reads;
mod role_changes;
mod role_rows;
mod rounds;
mod routines;
mod samples;
mod send;
mod sequences;
pub(crate) mod settings;
mod shared;
pub(crate) mod spill;
mod system;
#[cfg(test)]
mod tests;
mod writes;

pub use account::Charge;
pub(crate) use activity::Activity;
pub use cancel::Cancel;
pub(crate) use commit::Savepoint;
pub(crate) use constraints::{Cause, Event, Events};
pub use context::{Access, Notice, Severity};
pub(crate) use context::{
    Context, EMPTY_TEMPLATE, IMPLICIT_DATABASES, Isolation, UNFINISHED_PREFIX, View,
};
pub(crate) use functions::{SessionFunction, session_forms, session_function};
pub(crate) use limits::{OpenSpill, Reservation};
pub(crate) use listed_sessions::serve_members;
pub(crate) use locks::{LockName, Locked, address_of_new_version, is_restart, without_restart};
pub(crate) use memory::output_size;
pub(crate) use pins::PlanCache;

pub(crate) use routines::{
    Changed, Firing, Invocation, Purpose, Reference, Returned, RoutineCall, VariableType, Variables,
};

pub use limits::{Limits, SpillFile};
pub(crate) use shared::{Shared, store_error};
pub(crate) use spill::RowQueue;

pub(crate) use context::error_size;
pub(crate) use system::{ListedCursor, ListedStatement};
