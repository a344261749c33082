//! The operators and functions of `tsvector` and `tsquery`.

use std::collections::BTreeSet;

use super::call::{Body, Builtin, Call, Rows, array, count, invalid, scalar, text};
use crate::search::query::{self, Node, Operator, Query};
use crate::search::rank::{self, DEFAULT_WEIGHTS, Weights};
use crate::search::vector::{self, Builder, Entry, Position, entries, weight_of};
use crate::text::{char_byte, printed};
use crate::{Error, Result, Type, Value, budget, code};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar(
        "@@ @@@(tsvector|tsquery, tsquery|tsvector) bool; ts_match_vq(tsvector, tsquery) bool",
        |c| {
            let at = usize::from(c.types[0] == Type::TSVECTOR);
            Query::decode(c.bytes(at)?)?
                .matches(c.bytes(1 - at)?)
                .map(Value::Bool)
        },
    ),
    scalar(
        "ts_rank ts_rank_cd(tsvector, tsquery) float4; ts_rank ts_rank_cd(tsvector, tsquery, int4) float4; \
         ts_rank ts_rank_cd(_float4, tsvector, tsquery) float4; ts_rank ts_rank_cd(_float4, tsvector, tsquery, int4) float4",
        |c| {
            let (weights, at) = match c.values[0].as_array() {
                Some(given) => (weights(given)?, 1),
                None => (DEFAULT_WEIGHTS, 0),
            };
            let rank = if c.name == "ts_rank" {
                rank::rank
            } else {
                rank::cover_density
            };
            Ok(Value::Float(
                rank(
                    c.bytes(at)?,
                    &Query::decode(c.bytes(at + 1)?)?,
                    weights,
                    c.int_or(at + 2, 0)?,
                )?
                .into(),
            ))
        },
    ),
    scalar("length(tsvector) int4", |c| {
        count(vector::length(c.bytes(0)?))
    }),
    scalar("|| tsvector_concat(tsvector, tsvector) tsvector", |c| {
        let mut builder = Builder::default();
        let last = entries(c.bytes(0)?)
            .flat_map(Entry::positions)
            .max()
            .map_or(0, Position::number);
        for (at, shift) in [(0, 0), (1, last)] {
            for entry in entries(c.bytes(at)?) {
                builder.add(
                    entry.lexeme,
                    &mut entry
                        .positions()
                        .map(|it| Position::new(it.number() + shift, it.weight())),
                )?;
            }
        }
        builder.finish().map(Value::Bytes)
    }),
    scalar("strip(tsvector) tsvector", |c| {
        rebuilt(c, &|entry, out| {
            out.add(entry.lexeme, &mut std::iter::empty())
        })
    }),
    scalar(
        "setweight(tsvector, char) tsvector; setweight(tsvector, char, _text) tsvector",
        |c| {
            let (letter, chosen) = (
                char_byte(c.text(1)?),
                c.values.get(2).map(lexeme_set).transpose()?,
            );
            let weight = weight_of(letter.into())
                .ok_or_else(|| Error::internal(format!("unrecognized weight: {letter}")))?;
            rebuilt(c, &|entry, out| match &chosen {
                Some(chosen) if !chosen.contains(entry.lexeme) => {
                    out.add(entry.lexeme, &mut entry.positions())
                }
                _ => out.add(
                    entry.lexeme,
                    &mut entry
                        .positions()
                        .map(|it| Position::new(it.number(), weight)),
                ),
            })
        },
    ),
    scalar("ts_delete(tsvector, text|_text) tsvector", |c| {
        let deleted = lexeme_set(&c.values[1])?;
        rebuilt(c, &|entry, out| match deleted.contains(entry.lexeme) {
            true => Ok(()),
            false => out.add(entry.lexeme, &mut entry.positions()),
        })
    }),
    scalar("ts_filter(tsvector, _char) tsvector", |c| {
        let mut is_kept = [false; 4];
        for name in c.array(1)? {
            let name = name
                .as_str()
                .ok_or_else(|| has_nulls("weight array may not contain nulls"))?;
            let weight = weight_of(char_byte(name).into())
                .ok_or_else(|| invalid(format!("unrecognized weight: \"{name}\"")))?;
            is_kept[usize::from(weight)] = true;
        }
        rebuilt(c, &|entry, out| {
            let mut kept = entry
                .positions()
                .filter(|it| is_kept[usize::from(it.weight())])
                .peekable();
            if kept.peek().is_some() {
                out.add(entry.lexeme, &mut kept)
            } else {
                Ok(())
            }
        })
    }),
    scalar("tsvector_to_array(tsvector) _text", |c| {
        array(&mut entries(c.bytes(0)?).map(lexeme))
    }),
    scalar("array_to_tsvector(_text) tsvector", |c| {
        let mut builder = Builder::default();
        for lexeme in c.array(0)? {
            match lexeme.as_str() {
                None => return Err(has_nulls("lexeme array may not contain nulls")),
                Some("") => {
                    return Err(Error::new(
                        "2200F",
                        "lexeme array may not contain empty strings",
                    ));
                }
                Some(lexeme) => builder.add(lexeme.as_bytes(), &mut std::iter::empty())?,
            }
        }
        builder.finish().map(Value::Bytes)
    }),
    Builtin::new(
        "unnest(tsvector) lexeme:text, positions:_int2, weights:_text",
        Body::Table(unnest),
    ),
    scalar("&& tsquery_and(tsquery, tsquery) tsquery", |c| {
        combined(c, Operator::And)
    }),
    scalar("|| tsquery_or(tsquery, tsquery) tsquery", |c| {
        combined(c, Operator::Or)
    }),
    scalar("!! tsquery_not(tsquery) tsquery", |c| {
        combined(c, Operator::Not)
    }),
    scalar(
        "<-> tsquery_phrase(tsquery, tsquery) tsquery; tsquery_phrase(tsquery, tsquery, int4) tsquery",
        |c| combined(c, Operator::phrase(c.int_or(2, 1)?)?),
    ),
    scalar("@> <@(tsquery, tsquery) bool", |c| {
        let at = usize::from(c.name == "<@");
        let (whole, part) = (
            Query::decode(c.bytes(at)?)?,
            Query::decode(c.bytes(1 - at)?)?,
        );
        let known = whole.distinct_terms()?;
        Ok(Value::Bool(part.terms().all(|(_, term)| {
            known
                .binary_search_by(|it| it.lexeme.cmp(&term.lexeme))
                .is_ok()
        })))
    }),
    scalar("numnode(tsquery) int4", |c| {
        count(Query::decode(c.bytes(0)?)?.nodes.len())
    }),
    scalar("querytree(tsquery) text", |c| {
        let whole = Query::decode(c.bytes(0)?)?;
        match (whole.nodes.len(), &whole.positive_part()[..]) {
            (1.., []) => text("T"),
            (_, nodes) => text(&printed(
                Type::TSQUERY,
                &Value::Bytes(query::encode(nodes)?),
                c.context,
            )?),
        }
    }),
];

fn has_nulls(message: &str) -> Error {
    Error::new(code::NULL_VALUE_NOT_ALLOWED, message)
}

fn lexeme(entry: Entry<'_>) -> Value {
    Value::text(&String::from_utf8_lossy(entry.lexeme))
}

fn lexeme_set(given: &Value) -> Result<BTreeSet<&[u8]>> {
    let mut set = BTreeSet::new();
    for lexeme in given.as_array().unwrap_or(std::slice::from_ref(given)) {
        lexeme.spend()?;
        set.extend(lexeme.as_str().map(str::as_bytes));
    }
    Ok(set)
}

fn rebuilt(c: &Call<'_>, copy: &dyn Fn(Entry<'_>, &mut Builder) -> Result<()>) -> Result<Value> {
    let mut builder = Builder::default();
    entries(c.bytes(0)?).try_for_each(|entry| copy(entry, &mut builder))?;
    builder.finish().map(Value::Bytes)
}

fn unnest(c: &Call<'_>) -> Result<Rows> {
    let mut rows = Vec::new();
    for entry in entries(c.values[0].as_bytes().unwrap_or_default()) {
        budget::allocate(3 * size_of::<Value>() * (2 + entry.positions().len()))?;
        let list = |part: fn(Position) -> Value| match entry.is_stripped() {
            true => Ok(Value::Null),
            false => array(&mut entry.positions().map(part)),
        };
        rows.push(Ok(vec![
            lexeme(entry),
            list(|it| Value::Int(it.number().into()))?,
            list(|it| Value::text(it.weight_name()))?,
        ]));
    }
    Ok(Box::new(rows.into_iter()))
}

/// An empty operand takes its operator with it.
fn combined(c: &Call<'_>, operator: Operator) -> Result<Value> {
    let (mut nodes, mut is_complete) = (Vec::new(), true);
    for bytes in c.values.iter().filter_map(Value::as_bytes) {
        let operand = Query::decode(bytes)?.nodes;
        is_complete &= !operand.is_empty();
        nodes.reserve_exact(operand.len() + 1);
        nodes.extend(operand);
    }
    nodes.extend(is_complete.then_some(Node::Operator(operator)));
    query::encode(&nodes).map(Value::Bytes)
}

fn weights(given: &[Value]) -> Result<Weights> {
    let mut weights = DEFAULT_WEIGHTS;
    if given.len() < weights.len() {
        return Err(Error::new(
            code::ARRAY_SUBSCRIPT_ERROR,
            "array of weight is too short",
        ));
    } else if given.iter().any(Value::is_null) {
        return Err(has_nulls("array of weight must not contain nulls"));
    }
    for (weight, given) in weights
        .iter_mut()
        .zip(given.iter().filter_map(Value::as_float))
    {
        if given > 1.0 {
            return Err(invalid("weight out of range"));
        } else if given >= 0.0 {
            *weight = given as f32;
        }
    }
    Ok(weights)
}
