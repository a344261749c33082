//! The memory that parsing a text takes, known before the parser allocates any.

use crate::ast::{Argument, Expr, Query, Select, Statement};
use crate::lexer::{Kind, Lexer, Token};

/// For each token an upper estimate of the bytes that it adds to the syntax tree, and those that only the parser needs.
pub fn token_sizes(text: &str) -> impl Iterator<Item = (usize, usize)> {
    // For each open bracket, whether it may be that of a call.
    let (mut calls, mut follows_name) = (Vec::new(), false);
    Lexer::new(text).map(move |token| {
        let word = &text.as_bytes()[token.start..token.end];
        let is_any = |words: &[&str]| {
            words
                .iter()
                .any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
        };
        let node = match (token.kind, word) {
            (_, b";") => 2 * size_of::<Statement>(),
            (_, b"," | b")" | b"]") => 0,
            (Kind::Word, _) if is_any(&["null", "true", "false", "default"]) => size_of::<Expr>(),
            (Kind::Word, _) if is_any(&["select", "values", "table"]) => {
                size_of::<Query>() + size_of::<Select>()
            }
            (Kind::Word | Kind::QuotedName, _) => 2 * size_of::<Expr>() + 64,
            _ => size_of::<Expr>(),
        };
        match word {
            b"(" | b"[" => calls.push(follows_name && word == b"("),
            b")" | b"]" => _ = calls.pop(),
            _ => {}
        }
        follows_name =
            matches!(token.kind, Kind::Word | Kind::QuotedName) && !is_any(&["in", "values"]);
        let starts_argument = matches!(word, b"(" | b",") && calls.last() == Some(&true);
        let argument = usize::from(starts_argument) * (size_of::<Argument>() - size_of::<Expr>());
        (
            node + argument + word.len(),
            2 * (size_of::<Token>() + word.len()),
        )
    })
}
