//! The syntax tree.
//!
//! It has only what Flotilla can run: the parser refuses the rest. Identifiers are folded to lower
//! case unless quoted, and cut to 63 bytes. Each `offset` counts bytes in the text that was parsed.

#![expect(
    missing_docs,
    reason = "nodes and fields are named after the syntax that they stand for"
)]

mod expression;
pub mod roles;
pub mod routine;
mod schema;
mod statement;
mod walk;

pub use expression::*;
pub use schema::*;
pub use statement::*;
