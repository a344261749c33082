//! Transactions over keys that are spread over groups: the protocol of ranged keyspaces, without disks, sockets and clocks.
//!
//! A *range* is a group that holds an interval of keys. A [`Timestamp`] comes from one oracle and names one attempt of one
//! transaction. The order of all transactions is that of their timestamps: an attempt reads what lies below its own, and its writes
//! become versions at it.
//!
//! - [`Numbers`] gives a store its timestamps, which the [`Oracle`] of the group that leads all ranges hands out.
//! - [`Leader`] serves a range on the store that leads its group. Its gate says what may still be written: never below what was read.
//! - [`execute`] carries a client's request out, on whichever store was asked.
//!
//! A request that writes in several ranges sends each a [`Part`], and the range of its smallest key keeps a [`Record`] of them. It takes effect
//! if all parts are there, which is so before its client hears it, or if the record says so. A part that somebody asked for in vain can never
//! come: so a reader that meets values without a decision can have one, and the coordinator may be gone.
//!
//! The leader judges and the log entry only states: whatever the state machine is told to write was found possible before, and an entry
//! does nothing in another term than the one that it names. Reads and checks need no entry.
//!
//! All of it is written as tasks that wait for answers. [`Ground`], [`Source`] and [`Surroundings`] are what they wait for: real groups,
//! or a simulator that lets them go on in any order.
//!
//! # Why it is right
//!
//! *Reads fit the order.* Let an attempt at `T' < T` write a key that was read at `T`. If its leader took it before the read, the read waited
//! for it. If it came after, in the same term, the mark of the read refuses it. In a later term the gate refuses it, since that began at a
//! timestamp above all that was read before.
//!
//! *The order fits real time.* A timestamp is drawn after the request came, and what was answered before has lower ones.
//!
//! *All or nothing.* A part that is there stays until the attempt is decided, and one that was found absent stays absent: all who decide by
//! asking for the parts find the same. A coordinator that asks for an end has told nobody that the attempt takes effect, and will not. The
//! first decision in the log of the record counts, and the record outlives all values that it decides.
//!
//! *No deadlock.* Reads wait for smaller timestamps only, and writes wait for none.
//!
//! *Once.* A new attempt begins only after an answer that is final: nothing can complete the former one any more. After silence the same attempt
//! is sent again, to the range that holds its first key by then: that key tells whether it is there.

mod attempt;
mod coordinator;
mod evaluate;
mod frozen;
mod gate;
mod holds;
mod keys;
mod latch;
mod lateness;
mod layout;
mod leader;
mod marks;
mod numbers;
mod oracle;
mod outcomes;
mod page;
mod pairs;
mod recovery;
mod request;
mod sample;
mod shared_map;
mod split;
mod state;
mod timestamp;
mod together;
pub mod upload;

pub use attempt::{Answer, Attempt, Part, Question, Record, Share, Undecided, Wish};
pub use coordinator::{Done, Refusal, Request, Surroundings, execute, execute_once};
pub use evaluate::Limit;
pub use gate::MarkBudget;
pub use holds::Hold;
pub use keys::{Keys, Span};
pub use layout::{Layout, Piece};
pub use leader::{Closed, Fate, Full, Ground, Leader, No, Settled, Taken, Told};
pub use numbers::{Ask, Numbers};
pub use oracle::{Oracle, OracleMark, Source};
pub use page::{PageFilter, PageRead};
pub use pairs::Pairs;
pub use request::{
    Expected, Found, Operation, Outcome, RequestId, RequestName, RequestRow, RequestState,
};
pub use sample::Sample;
pub use shared_map::SharedMap;
pub use split::Split;
pub use state::{Change, Command, Standing, StateError, Version, View};
pub use timestamp::Timestamp;
pub use together::together;
