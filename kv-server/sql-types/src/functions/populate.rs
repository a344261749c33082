//! `json_populate_record` and its relatives, which fill the fields of a composite value from a JSON object.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::call::{Body, Builtin, Call, invalid, scalar};
use super::json::{Node, rows};
use crate::composite::Composite;
use crate::text::printed;
use crate::{Context, Error, NO_MODIFIER, Result, Type, Value, array, code, from_text};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("json_populate_record(anyelement, json) anyelement; jsonb_populate_record(anyelement, jsonb) anyelement",
        |c| match document(c)? {
            Some(node) => record(c.result, &c.values[0], node, c.context),
            None => Ok(c.values[0].clone()),
        }).with_nulls().stable(),
    Builtin::new("json_populate_recordset(anyelement, json) anyelement; jsonb_populate_recordset(anyelement, jsonb) anyelement",
        Body::Table(|c| {
            let all = document(c)?.map_or(Ok(Some(Vec::new())), Node::elements)?;
            let all = all.ok_or_else(|| invalid(format!("cannot call {} on a non-array", c.name)))?;
            rows(&mut all.iter().map(|node| Ok(vec![record(c.result, &c.values[0], *node, c.context)?])))
        })).with_nulls().stable(),
];

fn document<'a>(c: &Call<'a>) -> Result<Option<Node<'a>>> {
    if !c.result.is_record() {
        return Err(Error::new(
            code::DATATYPE_MISMATCH,
            format!("first argument of {} must be a row type", c.name),
        ));
    }
    Ok(match &c.values[1] {
        Value::Jsonb(json) => Some(Node::Binary(json)),
        other => other.as_str().map(|text| Node::Text(text.trim())),
    })
}

/// The fields that the object lacks come from `base`.
fn record(ty: Type, base: &Value, node: Node<'_>, cx: &Context) -> Result<Value> {
    let (fields, old) = match (ty, base) {
        (Type::RECORD, Value::Record(base)) => {
            let modifiers = vec![NO_MODIFIER; base.values.len()];
            (
                Arc::new(Composite {
                    shape: base.shape.clone(),
                    modifiers,
                    declared: Vec::new(),
                }),
                &base.values[..],
            )
        }
        (Type::RECORD, _) => {
            return Err(Error::unsupported(
                "populating a record whose type is not known",
            ));
        }
        (_, Value::Record(base)) => (Composite::of(ty, cx)?, &base.values[..]),
        _ => (Composite::of(ty, cx)?, &[][..]),
    };
    let kind = if node.type_name() == "array" {
        "an array"
    } else {
        "a scalar"
    };
    let mut members = BTreeMap::new();
    members.extend(
        node.members()?
            .ok_or_else(|| invalid(format!("cannot call populate_composite on {kind}")))?,
    );
    fields.build(&mut |at, ty| {
        let old = old.get(at).unwrap_or(&Value::Null);
        members
            .get(&*fields.shape[at].0)
            .map_or_else(|| Ok(old.clone()), |node| field(ty, old, *node, cx))
    })
}

fn field(ty: Type, base: &Value, node: Node<'_>, cx: &Context) -> Result<Value> {
    let parsed = || from_text(ty, node.value(true)?.as_str().unwrap_or_default(), cx);
    match (node.type_name(), ty.element()) {
        ("null", _) => Ok(Value::Null),
        _ if matches!(ty, Type::JSON | Type::JSONB) => {
            from_text(ty, &printed(ty, &node.value(false)?, cx)?, cx)
        }
        ("string", _) => parsed(),
        (_, Some(element)) => {
            let all = node.elements()?.ok_or_else(|| {
                Error::new(code::INVALID_TEXT_REPRESENTATION, "expected JSON array")
            })?;
            if all
                .first()
                .is_some_and(|first| first.type_name() == "array")
            {
                let rows = all.iter().map(|node| field(ty, &Value::Null, *node, cx));
                return crate::shape::stack(&rows.collect::<Result<Vec<_>>>()?, false).map_err(
                    |error| match error.code {
                        code::ARRAY_SUBSCRIPT_ERROR => {
                            Error::new(code::INVALID_TEXT_REPRESENTATION, "malformed JSON array")
                        }
                        _ => error,
                    },
                );
            }
            array::collect(
                &mut all
                    .iter()
                    .map(|node| field(element, &Value::Null, *node, cx)),
            )
        }
        _ if ty.is_record() => record(ty, base, node, cx),
        _ => parsed(),
    }
}
