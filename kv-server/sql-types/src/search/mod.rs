//! Text search, by chapter 12 of PostgreSQL's manual.
//!
//! `tokens` splits a document, and a [`Config`] turns the tokens into *lexemes*. A `tsvector` lists lexemes with their positions, and a
//! `tsquery` is a condition on them. Values of both types are bytes. Indexes store the results of this module, so these must not change.

mod config;
pub(crate) mod headline;
mod matching;
pub(crate) mod query;
pub(crate) mod rank;
pub(crate) mod syntax;
pub(crate) mod tokens;
pub(crate) mod vector;

pub(crate) use config::Document;
pub use config::{Analyzer, Config, Dictionary, PARSER, Settings};
