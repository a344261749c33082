//! What a data directory records about the members of its cluster, even if there is only one.

pub mod bootstrap;
pub mod initial;
pub mod levels;
pub mod peers;
pub mod roster;
