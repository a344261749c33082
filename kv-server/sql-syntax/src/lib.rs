//! A parser of PostgreSQL's SQL dialect.
//!
//! [`parse`] turns a text into the statements of [`ast`]. It follows the grammar of PostgreSQL 15:
//! its precedence of operators, its classes of keywords, and its forms of strings. It knows no
//! schema and no types; `flotilla-sql` resolves the names.
//!
//! ```
//! use flotilla_sql_syntax::ast::StatementKind;
//! use flotilla_sql_syntax::parse;
//!
//! let statements = parse("BEGIN; UPDATE accounts SET balance = balance - 10 WHERE id = $1", || false)?;
//! assert!(matches!(statements[1].kind, StatementKind::Update(_)));
//!
//! assert_eq!(parse("SELECT 1 +", || false).unwrap_err().code, "42601");
//! assert_eq!(parse("CREATE POLICY p ON t", || false).unwrap_err().code, "0A000");
//! # Ok::<(), flotilla_sql_syntax::SyntaxError>(())
//! ```
//!
//! Valid SQL that Flotilla lacks is refused with SQLSTATE 0A000 and the name of the feature. The
//! parser stops there, so it does not find a syntax error later in the text. A tree is at most
//! [`MAX_DEPTH`] levels high; a deeper statement is refused with 54001.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

pub mod ast;
mod error;
mod keyword;
mod lexer;
mod literal;
mod parser;
pub mod plpgsql;
mod size;
mod text;

pub use error::SyntaxError;
pub use parser::MAX_DEPTH;
use parser::Parser;
pub use size::token_sizes;
pub use text::{declares_no_scroll, is_blank, quote_identifier, rename_column, statement_length};

/// Parses statements with semicolons between them. Empty ones are left out.
///
/// # Errors
///
/// The first fault or unsupported feature in the text, or 57014 once `must_stop` returns true. The parser calls it for each expression.
pub fn parse(text: &str, must_stop: fn() -> bool) -> Result<Vec<ast::Statement>, SyntaxError> {
    Parser::run_until(text, must_stop, |parser| parser.statements()).map_err(|error| *error)
}

/// Parses one expression, such as the text of an [`ast::StoredExpr`].
///
/// # Errors
///
/// As [`parse`].
pub fn parse_expression(text: &str) -> Result<ast::Expr, SyntaxError> {
    Parser::run(text, |parser| parser.expression()).map_err(|error| *error)
}

/// Parses the name of a type, such as `timestamp(3) with time zone`.
///
/// # Errors
///
/// As [`parse`].
pub fn parse_type(text: &str) -> Result<ast::TypeName, SyntaxError> {
    Parser::run(text, |parser| parser.type_name()).map_err(|error| *error)
}

/// Parses a name that was given as a string, as in `nextval('public.ids')`. Keywords need no quotes.
///
/// # Errors
///
/// As [`parse`].
pub fn parse_name(text: &str) -> Result<ast::QualifiedName, SyntaxError> {
    Parser::run(text, |parser| parser.qualified_label()).map_err(|error| *error)
}
