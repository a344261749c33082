//! Works on SQL as text: quotes names, renames columns, and splits scripts.

use std::borrow::Cow;

use crate::ast::{Expr, ExprKind};
use crate::error::SyntaxError;
use crate::keyword::{Class, class};
use crate::lexer::{Kind, Lexer};
use crate::parser::Parser;

/// Puts a name in double quotes if it needs them, as PostgreSQL's `quote_ident` does.
pub fn quote_identifier(name: &str) -> Cow<'_, str> {
    let is_plain = name.starts_with(|first: char| !first.is_ascii_digit())
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && class(name) == Class::Unreserved;
    if is_plain {
        name.into()
    } else {
        format!("\"{}\"", name.replace('"', "\"\"")).into()
    }
}

/// Returns the text of an expression with each reference to the column `old` changed to `new`.
/// Functions, types and strings of that name stay, and so do subqueries.
///
/// # Errors
///
/// If `text` is not an expression.
pub fn rename_column(text: &str, old: &str, new: &str) -> Result<String, SyntaxError> {
    let expr = Parser::run(text, |parser| parser.expression()).map_err(|error| *error)?;
    let mut references = Vec::new();
    find_references(&expr, old, &mut references);
    references.sort_unstable();
    let (mut renamed, mut copied) = (String::new(), 0);
    for (offset, qualifiers) in references {
        let source = &text[offset..];
        let mut tokens = Lexer::new(source).peekable();
        for _ in 0..qualifiers {
            tokens.find(|token| &source[token.start..token.end] == ".");
        }
        let Some(name) = tokens.next() else { continue };
        let escape = tokens.next_if(|next| {
            source[name.start..]
                .get(..2)
                .is_some_and(|prefix| prefix.eq_ignore_ascii_case("u&"))
                && source[next.start..next.end].eq_ignore_ascii_case("uescape")
        });
        let end = offset + escape.and_then(|_| tokens.next()).unwrap_or(name).end;
        // Quotes keep a name apart from its neighbours: `"a"and"b"`.
        let replacement = match name.kind {
            Kind::QuotedName => format!("\"{}\"", new.replace('"', "\"\"")).into(),
            _ => quote_identifier(new),
        };
        renamed.extend([&text[copied..offset + name.start], &replacement]);
        copied = end;
    }
    Ok(renamed + &text[copied..])
}

/// Collects the offset and the number of qualifiers of each reference to `column`.
fn find_references(expr: &Expr, column: &str, found: &mut Vec<(usize, usize)>) {
    match &expr.kind {
        ExprKind::Column(names) if names.last().is_some_and(|name| name == column) => {
            found.push((expr.offset, names.len() - 1));
        }
        _ => expr.for_each_child(&mut |child| find_references(child, column, found)),
    }
}

/// Returns the length of a script's first statement with its semicolon, or `None` if that has not
/// come yet. Semicolons in strings, comments, parentheses and `BEGIN ATOMIC` do not count. The text need not be valid.
pub fn statement_length(script: &str) -> Option<usize> {
    let (mut depth, mut blocks, mut previous) = (0_usize, 0_usize, "");
    for token in Lexer::new(script) {
        let word = &script[token.start..token.end];
        let is = |keyword| word.eq_ignore_ascii_case(keyword);
        match word {
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            ";" if depth + blocks == 0 => return Some(token.end),
            _ if is("atomic") && previous.eq_ignore_ascii_case("begin") => blocks += 1,
            _ if blocks > 0 && is("case") => blocks += 1,
            _ if blocks > 0 && is("end") => blocks -= 1,
            _ => {}
        }
        previous = word;
    }
    None
}

/// Whether a text has only white space and complete comments.
pub fn is_blank(text: &str) -> bool {
    Lexer::new(text).next().is_none()
}

/// Whether the text of a `DECLARE` has `NO SCROLL`, which its syntax tree does not record.
pub fn declares_no_scroll(text: &str) -> bool {
    let words = Lexer::new(text).map(|token| &text[token.start..token.end]);
    let mut options = words
        .skip(2)
        .take_while(|word| !word.eq_ignore_ascii_case("cursor"));
    options.any(|word| word.eq_ignore_ascii_case("no"))
}
