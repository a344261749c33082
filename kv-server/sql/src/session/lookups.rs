//! Keeps the plans of queries that name one row by a literal key. Many clients send such a text again and again, each time with another key,
//! and parsing and planning it would take longer than reading the row.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, ExprKind, FromItem, QueryBody, SelectItem, StatementKind};
use flotilla_sql_types::{Result, Type, Value, from_text};

use super::Session;
use super::portal::Portal;
use super::prepared::{Prepared, SHOWN_BYTES_MAX};
use super::run::Call;
use crate::client::Client;
use crate::txn::Context;

const LOOKUPS_MAX: usize = 16;
/// Keeping a lookup takes a second plan, so the session keeps only one in this many.
const MISSES_PER_LOOKUP: usize = 16;

/// A statement with a parameter in the place of its key, and the bytes of its text that the key had.
struct Lookup {
    prepared: Arc<Prepared>,
    key: Range<usize>,
}

#[derive(Default)]
pub(super) struct Lookups {
    /// The newest is first.
    known: Vec<Lookup>,
    misses: usize,
}

fn is_plain(string: &str) -> bool {
    !string.contains(['\'', '\\', '\0'])
}

/// Replaces the literal of `SELECT columns FROM table WHERE column = literal` by `$1`. Returns its bytes, and its type if it has one.
fn extract_key(statement: &mut ast::Statement, text: &str) -> Option<(Range<usize>, Option<Type>)> {
    let StatementKind::Query(query) = &mut statement.kind else {
        return None;
    };
    let (QueryBody::Select(select), None) = (&mut query.body, &query.with) else {
        return None;
    };
    let ExprKind::Operator {
        left: Some(left),
        right,
        ..
    } = &mut select.filter.as_mut()?.kind
    else {
        return None;
    };
    // Another expression could depend on the time or on settings.
    let is_fixed =
        |expr: &ast::Expr| matches!(expr.kind, ExprKind::Column(_) | ExprKind::Integer(_));
    if !is_fixed(left)
        || !query.limit.as_deref().is_none_or(is_fixed)
        || !matches!(select.from[..], [FromItem::Table { .. }])
        || select
            .items
            .iter()
            .any(|item| matches!(item, SelectItem::Expr { expr, .. } if !is_fixed(expr)))
    {
        return None;
    }
    let (start, rest) = (right.offset, text.get(right.offset..)?);
    match std::mem::replace(&mut right.kind, ExprKind::Parameter(1)) {
        ExprKind::Integer(_) => {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            (digits > 0).then_some((start..start + digits, Some(Type::INT8)))
        }
        ExprKind::String(key) if is_plain(&key) && rest.starts_with(&format!("'{key}'")) => {
            Some((start + 1..start + 1 + key.len(), None))
        }
        _ => None,
    }
}

impl Lookup {
    /// The key of a text that differs in nothing else.
    fn key_of(&self, text: &str, cx: &Context) -> Option<Value> {
        let known = &self.prepared.text;
        let key = text
            .strip_prefix(&known[..self.key.start])?
            .strip_suffix(&known[self.key.end..])?;
        match known[..self.key.start].ends_with('\'') {
            true if is_plain(key) => {
                from_text(self.prepared.description.parameters[0], key, &cx.types).ok()
            }
            false if key.bytes().all(|byte| byte.is_ascii_digit()) => {
                key.parse().ok().map(Value::Int)
            }
            _ => None,
        }
    }
}

impl Lookups {
    /// Notes a statement that was a whole text, and has run.
    pub(super) fn add(&mut self, prepared: &Prepared, text: &str, cx: &Context) {
        if text.len() > SHOWN_BYTES_MAX || !prepared.is_lookup() {
            return;
        }
        self.misses += 1;
        if self.misses.is_multiple_of(MISSES_PER_LOOKUP)
            && cx.has_current_schema()
            && self.find(text, cx).is_none()
            && let Some(mut statement) = prepared.statement.clone()
            && let Some((key, ty)) = extract_key(&mut statement, text)
            && let Some(prepared) = prepared
                .with_parameter(statement, text, ty, cx)
                .map(Arc::new)
            && prepared.is_lookup()
            && let [
                Type::INT4 | Type::INT8 | Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::UUID,
            ] = prepared.description.parameters[..]
        {
            self.known.truncate(LOOKUPS_MAX - 1);
            self.known.insert(0, Lookup { prepared, key });
        }
    }

    fn find(&mut self, text: &str, cx: &Context) -> Option<Portal> {
        self.known
            .retain(|known| known.prepared.is_described_for(cx));
        let (known, key) = self
            .known
            .iter()
            .find_map(|known| Some((known, known.key_of(text, cx)?)))?;
        Some(Portal::new(known.prepared.clone(), vec![key]))
    }
}

impl Session {
    /// Runs a text by a kept plan. Returns false if it has to take the ordinary path.
    pub(super) fn look_up_again(&mut self, text: &str, client: &mut dyn Client) -> Result<bool> {
        let may_fit = text.len() <= SHOWN_BYTES_MAX && self.block == super::Block::None;
        let Some(mut portal) = may_fit.then(|| self.lookups.find(text, &self.cx)).flatten() else {
            return Ok(false);
        };
        self.cx.start_statement();
        self.cx.report(
            &self.activity,
            "active",
            Some(&text.trim().trim_end_matches(';').into()),
        );
        let call = Call {
            rows_max: usize::MAX,
            is_last: true,
            is_simple: true,
            has_others: false,
        };
        self.look_up(&mut portal, call, client)
    }
}
