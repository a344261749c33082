//! The operator classes of GIN: the *terms* under which an index lists a value, and the search that answers an operator.
//!
//! A term is a short string of bytes, and none is a prefix of another of its class. `docs/internals/format.md` describes them.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

mod json;
mod search;
mod text;

pub use search::{Search, Shape, Term};

use crate::key::{self, Order};
use crate::search::vector;
use crate::trigram::{self, Trigrams};
use crate::{Context, Result, Type, Value, budget};
use search::shortened;

/// The term of an empty array. Those of elements start with 1, or 2 for null.
const EMPTY: u8 = 0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Class {
    Array,
    Json,
    JsonPaths,
    Lexemes,
    Trigrams,
    /// The classes of `btree_gin`.
    Scalar,
}

fn encoded(ty: Type, value: &Value) -> Result<Term> {
    let mut term = Vec::new();
    key::write(ty, value, Order::ASCENDING, &mut term);
    budget::allocate(2 * size_of::<Search>() + term.len()).map(|()| term)
}

impl Class {
    /// The class of an index that names one, or that has the type's default.
    pub fn of(ty: Type, name: Option<&str>) -> Self {
        match (name, ty) {
            (Some("gin_trgm_ops"), _) => Self::Trigrams,
            (Some("jsonb_path_ops"), _) => Self::JsonPaths,
            (_, Type::JSONB) => Self::Json,
            (_, Type::TSVECTOR) => Self::Lexemes,
            _ if ty.element().is_some() => Self::Array,
            _ => Self::Scalar,
        }
    }

    /// The operators that it answers, with the indexed value on the left.
    pub fn operators(self) -> &'static [&'static str] {
        match self {
            Self::Array => &["@>", "<@", "&&", "="],
            Self::Json => &["@>", "?", "?|", "?&", "@?", "@@"],
            Self::JsonPaths => &["@>", "@?", "@@"],
            Self::Lexemes => &["@@", "@@@"],
            Self::Trigrams => &["~~", "~~*", "~", "~*", "=", "%", "%>", "%>>"],
            Self::Scalar => &["=", "<", "<=", ">", ">="],
        }
    }

    /// The distinct terms of a value, in ascending order. Null has none.
    pub fn terms(self, ty: Type, value: &Value, cx: &Context) -> Result<Vec<Term>> {
        let (mut terms, _frame) = (Vec::new(), budget::frame());
        let add = &mut |term: Term| {
            budget::allocate(2 * size_of::<Term>() + term.len())
                .map(|()| terms.push(shortened(term)))
        };
        match (self, value) {
            (_, Value::Null) => {}
            (Self::Array, Value::Array(all)) if all.is_empty() => add(vec![EMPTY])?,
            (Self::Array, Value::Array(all)) => all
                .iter()
                .try_for_each(|it| add(encoded(ty.element().unwrap_or(ty), it)?))?,
            (_, Value::Jsonb(json)) => json::terms(json, self == Self::Json, add)?,
            (Self::Lexemes, Value::Bytes(bytes)) => {
                vector::entries(bytes).try_for_each(|it| add([it.lexeme, &[0]].concat()))?
            }
            (Self::Trigrams, Value::Text(text)) => {
                let all = Trigrams::of(text, cx.has_ascii_locale())?.distinct()?;
                all.into_iter()
                    .try_for_each(|it| add(trigram::bytes(it).into()))?;
            }
            _ => add(encoded(ty, value)?)?,
        }
        budget::sort_by(&mut terms, &Term::cmp)?;
        terms.dedup();
        Ok(terms)
    }

    /// A search that finds all rows for which one of its [`Self::operators`] holds.
    pub fn search(self, ty: Type, operator: &str, operand: &Value, cx: &Context) -> Result<Search> {
        let search = match (self, operand) {
            (_, Value::Null) => Search::any(Vec::new()),
            (Self::Array, Value::Array(all)) => {
                of_array(ty.element().unwrap_or(ty), operator, all)?
            }
            (Self::Json | Self::JsonPaths, _) => {
                json::search(operator, operand, self == Self::Json)?
            }
            (Self::Lexemes, Value::Bytes(query)) => text::of_query(query)?,
            (Self::Trigrams, Value::Text(pattern)) => {
                text::of_trigrams(operator, pattern, cx)?.lossy()
            }
            _ => Search::compared(operator, encoded(ty, operand)?),
        };
        // The absence of a term does not tell a null from other values.
        Ok(if search.is_bounded() {
            search
        } else {
            Search::everything()
        })
    }
}

fn of_array(element: Type, operator: &str, values: &[Value]) -> Result<Search> {
    let mut terms = Vec::new();
    for value in values {
        terms.push(match value {
            Value::Null if operator != "=" => Search::any(Vec::new()),
            _ => Search::term(encoded(element, value)?),
        });
    }
    if operator == "<@" || (operator == "=" && values.is_empty()) {
        terms.push(Search::term(vec![EMPTY]));
    }
    Ok(match operator {
        "@>" => Search::all(terms),
        "&&" => Search::any(terms),
        "<@" => Search::any(terms).lossy(),
        _ => Search::all(terms).lossy(),
    })
}
