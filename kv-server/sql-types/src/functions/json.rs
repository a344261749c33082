//! Operators and functions of `json`, which keeps its text, and of `jsonb`.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::call::{Body, Builtin, Call, Rows, append, check_size, count, invalid, scalar, text};
use crate::json::{elements, members, validate, write_string};
use crate::size::escapes;
use crate::text::printed;
use crate::{Context, Error, Jsonb, Result, Type, Value, budget, code};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar(
        "->(json|jsonb, text) json|jsonb; ->(json|jsonb, int4) json|jsonb",
        |c| descend(c, &c.values[1..], false),
    ),
    scalar(
        "->>(json|jsonb, text) text; ->>(json|jsonb, int4) text",
        |c| descend(c, &c.values[1..], false),
    ),
    scalar(
        "#>(json|jsonb, _text) json|jsonb; #>>(json|jsonb, _text) text",
        |c| descend(c, c.array(1)?, true),
    ),
    scalar(
        "json_extract_path(json, text...) json; json_extract_path_text(json, text...) text; \
         jsonb_extract_path(jsonb, text...) jsonb; jsonb_extract_path_text(jsonb, text...) text",
        |c| descend(c, &c.values[1..], true),
    ),
    scalar("@>(jsonb, jsonb) bool", |c| {
        contains_at_top(c.jsonb(0)?, c.jsonb(1)?)
    }),
    scalar("<@(jsonb, jsonb) bool", |c| {
        contains_at_top(c.jsonb(1)?, c.jsonb(0)?)
    }),
    scalar("? jsonb_exists(jsonb, text) bool", |c| {
        Ok(Value::Bool(has_key(c.jsonb(0)?, c.text(1)?)))
    }),
    scalar("?| ?&(jsonb, _text) bool", |c| {
        let json = c.jsonb(0)?;
        let mut found = c
            .array(1)?
            .iter()
            .filter_map(Value::as_str)
            .take_while(|_| budget::spend(budget::STEP + as_elements(json).len()).is_ok())
            .map(|key| has_key(json, key));
        Ok(Value::Bool(if c.name == "?|" {
            found.any(|is| is)
        } else {
            found.all(|is| is)
        }))
    }),
    scalar("||(jsonb, jsonb) jsonb", |c| {
        match (c.jsonb(0)?, c.jsonb(1)?) {
            (Jsonb::Object(left), Jsonb::Object(right)) => {
                jsonb(Jsonb::object([&left[..], right].concat()))
            }
            (left, right) => jsonb(Jsonb::Array(
                [as_elements(left), as_elements(right)].concat().into(),
            )),
        }
    }),
    scalar("-(jsonb, text|_text|int4) jsonb", delete),
    scalar("#-(jsonb, _text) jsonb", |c| edit(c, Edit::Delete)),
    scalar(
        "jsonb_set(jsonb, _text, jsonb) jsonb; jsonb_set(jsonb, _text, jsonb, bool) jsonb",
        |c| {
            edit(
                c,
                Edit::Set {
                    new: c.jsonb(2)?,
                    creates: !c.has(3) || c.bool(3)?,
                },
            )
        },
    ),
    scalar(
        "jsonb_insert(jsonb, _text, jsonb) jsonb; jsonb_insert(jsonb, _text, jsonb, bool) jsonb",
        |c| {
            edit(
                c,
                Edit::Insert {
                    new: c.jsonb(2)?,
                    is_after: c.has(3) && c.bool(3)?,
                },
            )
        },
    ),
    scalar("jsonb_strip_nulls(jsonb) jsonb", |c| {
        budget::allocate(2 * c.values[0].memory_size())?;
        jsonb(strip_nulls(c.jsonb(0)?))
    }),
    scalar("jsonb_pretty(jsonb) text", |c| {
        budget::allocate(c.values[0].memory_size())?;
        let mut out = String::new();
        pretty(c.jsonb(0)?, 0, &mut out)?;
        text(&out)
    }),
    scalar("json_typeof(json) text; jsonb_typeof(jsonb) text", |c| {
        text(Node::of(c)?.type_name())
    }),
    scalar(
        "json_array_length(json) int4; jsonb_array_length(jsonb) int4",
        |c| {
            let node = Node::of(c)?;
            let kind = if node.type_name() == "object" {
                "non-array"
            } else {
                "scalar"
            };
            count(
                node.elements()?
                    .ok_or_else(|| invalid(format!("cannot get array length of a {kind}")))?
                    .len(),
            )
        },
    ),
    scalar(
        "to_json(anyelement) json; to_jsonb(anyelement) jsonb; array_to_json(anyarray) json; \
         row_to_json(record) json",
        |c| {
            let mut out = String::new();
            write(c.types[0], &c.values[0], c.context, &mut out)?;
            built(c, &out)
        },
    )
    .stable(),
    scalar(
        "json_build_array() json; json_build_array(any...) json; \
         jsonb_build_array() jsonb; jsonb_build_array(any...) jsonb",
        build_array,
    )
    .with_nulls()
    .stable(),
    scalar(
        "json_build_object() json; json_build_object(any...) json; \
         jsonb_build_object() jsonb; jsonb_build_object(any...) jsonb",
        |c| build_object(c, ""),
    )
    .with_nulls()
    .stable(),
    Builtin::new(
        "json_array_elements(json) value:json; json_array_elements_text(json) value:text; \
         jsonb_array_elements(jsonb) value:jsonb; jsonb_array_elements_text(jsonb) value:text",
        Body::Table(|c| {
            let all = Node::of(c)?.elements()?;
            let all =
                all.ok_or_else(|| invalid(format!("cannot call {} on a non-array", c.name)))?;
            rows(
                &mut all
                    .iter()
                    .map(|node| Ok(vec![node.value(c.result == Type::TEXT)?])),
            )
        }),
    ),
    Builtin::new(
        "json_each(json) key:text, value:json; json_each_text(json) key:text, value:text; \
         jsonb_each(jsonb) key:text, value:jsonb; jsonb_each_text(jsonb) key:text, value:text; \
         json_object_keys(json) text; jsonb_object_keys(jsonb) text",
        Body::Table(|c| {
            let all = Node::of(c)?.members()?;
            let all =
                all.ok_or_else(|| invalid(format!("cannot call {} on a non-object", c.name)))?;
            let row = |(key, node): (Arc<str>, Node<'_>)| match c.name.ends_with("_keys") {
                true => Ok(vec![Value::Text(key)]),
                false => Ok(vec![
                    Value::Text(key),
                    node.value(c.name.ends_with("_text"))?,
                ]),
            };
            rows(&mut all.into_iter().map(row))
        }),
    ),
];

pub(super) fn rows(source: &mut dyn Iterator<Item = Result<Vec<Value>>>) -> Result<Rows> {
    let mut all = Vec::with_capacity(source.size_hint().0);
    for row in source {
        let size = |value: &Value| size_of::<Value>() + value.owned_size();
        budget::allocate(size_of_val(&row) + row.iter().flatten().map(size).sum::<usize>())?;
        all.push(row);
    }
    Ok(Box::new(all.into_iter()))
}

fn jsonb(json: Jsonb) -> Result<Value> {
    let value = Value::Jsonb(json.checked()?);
    check_size(value.memory_size())?;
    Ok(value)
}

/// A part of a document of either type.
#[derive(Clone, Copy)]
pub(super) enum Node<'a> {
    Text(&'a str),
    Binary(&'a Jsonb),
}

type Members<'a> = Vec<(Arc<str>, Node<'a>)>;

impl<'a> Node<'a> {
    fn of(c: &Call<'a>) -> Result<Self> {
        if c.types[0] == Type::JSON {
            Ok(Self::Text(c.text(0)?.trim()))
        } else {
            c.jsonb(0).map(Self::Binary)
        }
    }

    pub(super) fn type_name(self) -> &'static str {
        match self {
            Self::Binary(json) => json.type_name(),
            Self::Text(raw) => match raw.bytes().next() {
                Some(b'{') => "object",
                Some(b'[') => "array",
                Some(b'"') => "string",
                Some(b't' | b'f') => "boolean",
                Some(b'n') => "null",
                _ => "number",
            },
        }
    }

    pub(super) fn elements(self) -> Result<Option<Vec<Self>>> {
        Ok(match self {
            Self::Text(raw) => elements(raw)?.map(|all| all.into_iter().map(Self::Text).collect()),
            Self::Binary(Jsonb::Array(all)) => Some(all.iter().map(Self::Binary).collect()),
            Self::Binary(_) => None,
        })
    }

    pub(super) fn members(self) -> Result<Option<Members<'a>>> {
        Ok(match self {
            Self::Text(raw) => members(raw)?.map(|all| {
                all.into_iter()
                    .map(|(key, raw)| (key.into(), Self::Text(raw)))
                    .collect()
            }),
            Self::Binary(Jsonb::Object(all)) => Some(
                all.iter()
                    .map(|(key, json)| (key.clone(), Self::Binary(json)))
                    .collect(),
            ),
            Self::Binary(_) => None,
        })
    }

    fn member(self, key: &str) -> Result<Option<Self>> {
        if let Self::Binary(json) = self {
            return Ok(json.get(key).map(Self::Binary));
        }
        Ok(self
            .members()?
            .into_iter()
            .flatten()
            .rfind(|member| &*member.0 == key)
            .map(|member| member.1))
    }

    /// A negative index counts from the end.
    fn element(self, index: i64) -> Result<Option<Self>> {
        let all = match self {
            Self::Binary(json @ Jsonb::Array(_)) => {
                let all = as_elements(json);
                return Ok(position(index, all.len()).map(|at| Self::Binary(&all[at])));
            }
            _ => self.elements()?.unwrap_or_default(),
        };
        Ok(position(index, all.len()).map(|at| all[at]))
    }

    /// As text, a string loses its quotes and JSON's null is SQL's.
    pub(super) fn value(self, as_text: bool) -> Result<Value> {
        Ok(match self {
            _ if as_text && self.type_name() == "null" => Value::Null,
            Self::Text(raw) if as_text && raw.starts_with('"') => {
                Node::Binary(&Jsonb::parse(raw)?).value(true)?
            }
            Self::Text(raw) => Value::text(raw),
            Self::Binary(Jsonb::String(string)) if as_text => Value::Text(string.clone()),
            Self::Binary(json) if as_text => {
                budget::reserve(4 * Value::Jsonb(json.clone()).text_size())?;
                Value::text(&json.to_string())
            }
            Self::Binary(json) => Value::Jsonb(json.clone()),
        })
    }
}

fn position(index: i64, length: usize) -> Option<usize> {
    let at = if index < 0 {
        index + length as i64
    } else {
        index
    };
    usize::try_from(at).ok().filter(|&at| at < length)
}

/// Follows keys and indexes. In a path, a text can be an index too.
fn descend(c: &Call<'_>, steps: &[Value], is_path: bool) -> Result<Value> {
    let node = Node::of(c)?;
    // PostgreSQL decodes all strings of the document, also those that are not on the path.
    if let Node::Text(raw) = node
        && raw.contains("\\u")
    {
        crate::json::unquote(raw)?;
    }
    follow(c, steps, is_path)
}

/// Like [`descend`], without decoding the other strings.
pub(super) fn follow(c: &Call<'_>, steps: &[Value], is_path: bool) -> Result<Value> {
    let mut node = Node::of(c)?;
    if is_path && matches!(node, Node::Text(_)) {
        return last_at_path(node, steps)?
            .map_or(Ok(Value::Null), |node| node.value(c.result == Type::TEXT));
    }
    for step in steps {
        let next = match (step, node) {
            // PostgreSQL stores a scalar as an array of one element.
            (Value::Int(0 | -1), Node::Binary(_))
                if !matches!(node.type_name(), "array" | "object") =>
            {
                Some(node)
            }
            (Value::Int(index), _) => node.element(*index)?,
            (Value::Text(index), _) if is_path && node.type_name() == "array" => index
                .trim_ascii_start()
                .parse::<i32>()
                .map_or(Ok(None), |index| node.element(index.into()))?,
            (Value::Text(key), _) => node.member(key)?,
            _ => None,
        };
        let Some(next) = next else {
            return Ok(Value::Null);
        };
        node = next;
    }
    node.value(c.result == Type::TEXT)
}

/// `json` keeps duplicate keys. PostgreSQL follows all of them, and the last complete match wins.
fn last_at_path<'a>(root: Node<'a>, steps: &[Value]) -> Result<Option<Node<'a>>> {
    let mut nodes = vec![root];
    for step in steps {
        let Some(key) = step.as_str() else {
            return Ok(None);
        };
        let mut index = key.trim_ascii_start().parse::<i32>().ok().map(i64::from);
        for node in std::mem::take(&mut nodes) {
            if let Some(all) = node.members()? {
                nodes.extend(
                    all.into_iter()
                        .filter(|member| &*member.0 == key)
                        .map(|member| member.1),
                );
            } else if let Some(all) = node.elements()?
                && let Some(at) = index.and_then(|index| position(index, all.len()))
            {
                // The first array that is long enough resolves a negative index for the others too.
                index = Some(at as i64);
                nodes.push(all[at]);
            }
        }
    }
    Ok(nodes.pop())
}

/// Returns the elements of an array, or any other value as the only element.
fn as_elements(json: &Jsonb) -> &[Jsonb] {
    if let Jsonb::Array(all) = json {
        all
    } else {
        std::slice::from_ref(json)
    }
}

fn is_scalar(json: &Jsonb) -> bool {
    !matches!(json, Jsonb::Array(_) | Jsonb::Object(_))
}

fn has_key(json: &Jsonb, key: &str) -> bool {
    json.get(key).is_some()
        || as_elements(json)
            .iter()
            .any(|element| matches!(element, Jsonb::String(string) if &**string == key))
}

fn contains_at_top(whole: &Jsonb, part: &Jsonb) -> Result<Value> {
    Ok(Value::Bool(if is_scalar(part) {
        as_elements(whole).contains(part)
    } else {
        contains(whole, part)?
    }))
}

fn contains(whole: &Jsonb, part: &Jsonb) -> Result<bool> {
    budget::spend(budget::STEP)?;
    match (whole, part) {
        (Jsonb::Object(_), Jsonb::Object(wanted)) => {
            for (key, part) in wanted.iter() {
                if !whole
                    .get(key)
                    .map_or(Ok(false), |found| contains(found, part))?
                {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        (Jsonb::Array(all), Jsonb::Array(wanted)) => {
            for part in wanted.iter() {
                let mut verdicts = all.iter().map(|element| contains(element, part));
                if verdicts
                    .find(|verdict| !matches!(verdict, Ok(false)))
                    .transpose()?
                    .is_none()
                {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        _ => Ok(whole == part),
    }
}

fn delete(c: &Call<'_>) -> Result<Value> {
    let keys = c.values[1].as_array().unwrap_or(&c.values[1..]);
    let mut deleted = BTreeSet::new();
    for key in keys {
        key.spend()?;
        deleted.extend(key.as_str());
    }
    let stays = |key: &str| budget::spend(budget::STEP).is_ok() && !deleted.contains(key);
    jsonb(match (c.jsonb(0)?, c.values[1].as_int()) {
        (Jsonb::Object(_), Some(_)) => {
            return Err(invalid("cannot delete from object using integer index"));
        }
        (Jsonb::Object(all), None) => {
            Jsonb::Object(all.iter().filter(|pair| stays(&pair.0)).cloned().collect())
        }
        (Jsonb::Array(all), index) => {
            let deleted = index.and_then(|index| position(index, all.len()));
            let kept = all.iter().enumerate().filter(|&(at, element)| {
                Some(at) != deleted && !matches!(element, Jsonb::String(key) if !stays(key))
            });
            Jsonb::Array(kept.map(|pair| pair.1.clone()).collect())
        }
        _ => return Err(invalid("cannot delete from scalar")),
    })
}

/// What happens at the end of a path.
#[derive(Clone, Copy)]
enum Edit<'a> {
    Delete,
    Set { new: &'a Jsonb, creates: bool },
    Insert { new: &'a Jsonb, is_after: bool },
}

fn edit(c: &Call<'_>, edit: Edit<'_>) -> Result<Value> {
    match (c.jsonb(0)?, edit) {
        (json, Edit::Delete) if is_scalar(json) => Err(invalid("cannot delete path in scalar")),
        (json, _) if is_scalar(json) => Err(invalid("cannot set path in scalar")),
        (json @ Jsonb::Array(all), Edit::Delete | Edit::Set { creates: false, .. })
            if all.is_empty() =>
        {
            jsonb(json.clone())
        }
        (json, _) => jsonb(edited(json, c.array(1)?, 0, edit)?),
    }
}

fn edited(json: &Jsonb, path: &[Value], depth: usize, edit: Edit<'_>) -> Result<Jsonb> {
    let Some(step) = path.get(depth) else {
        return Ok(json.clone());
    };
    let place = || format!("path element at position {}", depth + 1);
    let step = step
        .as_str()
        .ok_or_else(|| Error::new(code::NULL_VALUE_NOT_ALLOWED, place() + " is null"))?;
    budget::allocate(4 * (step.len() + Value::Jsonb(json.clone()).shallow_size()))?;
    let is_last = depth + 1 == path.len();
    let added = match edit {
        Edit::Set { new, creates: true } | Edit::Insert { new, .. } if is_last => Some(new.clone()),
        _ => None,
    };
    let replaced = |old: &Jsonb| {
        Ok::<_, Error>(match edit {
            _ if !is_last => vec![edited(old, path, depth + 1, edit)?],
            Edit::Delete => Vec::new(),
            Edit::Set { new, .. } => vec![new.clone()],
            Edit::Insert {
                new,
                is_after: true,
            } => vec![old.clone(), new.clone()],
            Edit::Insert {
                new,
                is_after: false,
            } => vec![new.clone(), old.clone()],
        })
    };
    match json {
        Jsonb::Object(all) => {
            let new = json.get(step).map_or(Ok(Vec::from_iter(added)), replaced)?;
            if new.len() > 1 {
                return Err(invalid("cannot replace existing key")
                    .hint("Try using the function jsonb_set to replace key value."));
            }
            let others = all.iter().filter(|pair| &*pair.0 != step).cloned();
            Ok(Jsonb::object(
                others
                    .chain(new.into_iter().map(|new| (step.into(), new)))
                    .collect(),
            ))
        }
        Jsonb::Array(all) => {
            let index: i32 = step.trim_ascii_start().parse().map_err(|_| {
                let message = format!("{} is not an integer: \"{step}\"", place());
                Error::new(code::INVALID_TEXT_REPRESENTATION, message)
            })?;
            let (start, new, end) = match position(index.into(), all.len()) {
                Some(at) => (at, replaced(&all[at])?, at + 1),
                None if index < 0 => (0, Vec::from_iter(added), 0),
                None => (all.len(), Vec::from_iter(added), all.len()),
            };
            Ok(Jsonb::Array(
                [&all[..start], &new, &all[end..]].concat().into(),
            ))
        }
        _ => Ok(json.clone()),
    }
}

fn strip_nulls(json: &Jsonb) -> Jsonb {
    match json {
        Jsonb::Array(all) => Jsonb::Array(all.iter().map(strip_nulls).collect()),
        Jsonb::Object(all) => {
            let kept = all.iter().filter(|pair| !matches!(pair.1, Jsonb::Null));
            Jsonb::Object(
                kept.map(|(key, json)| (key.clone(), strip_nulls(json)))
                    .collect(),
            )
        }
        _ => json.clone(),
    }
}

fn pretty(json: &Jsonb, depth: usize, out: &mut String) -> Result<()> {
    let (open, close, children): (_, _, Vec<_>) = match json {
        Jsonb::Array(all) => ("[", "]", all.iter().map(|child| (None, child)).collect()),
        Jsonb::Object(all) => (
            "{",
            "}",
            all.iter().map(|(key, child)| (Some(key), child)).collect(),
        ),
        _ => return append(out, &json.to_string()),
    };
    out.push_str(open);
    for (at, (key, child)) in children.into_iter().enumerate() {
        append(out, if at == 0 { "\n" } else { ",\n" })?;
        append(out, &"    ".repeat(depth + 1))?;
        if let Some(key) = key {
            write_string(key, out);
            out.push_str(": ");
        }
        pretty(child, depth + 1, out)?;
    }
    append(out, &format!("\n{}{close}", "    ".repeat(depth)))
}

/// Returns the text of a scalar in JSON, without quotes. Timestamps follow ISO 8601.
pub(super) fn scalar_text(ty: Type, value: &Value, context: &Context) -> Result<String> {
    let printed = printed(ty, value, context)?;
    // An escape takes up to six bytes.
    if !matches!(ty, Type::JSON | Type::JSONB) {
        budget::reserve(2 * (printed.len() + 5 * escapes(&printed)))?;
    }
    Ok(match value {
        Value::Bool(is_true) => is_true.to_string(),
        Value::Timestamp(_) => {
            let (moment, era) = printed.split_at(printed.find(" BC").unwrap_or(printed.len()));
            let lacks_minutes =
                ty == Type::TIMESTAMPTZ && moment.rfind(['+', '-']) == Some(moment.len() - 3);
            [
                moment.replacen(' ', "T", 1).as_str(),
                if lacks_minutes { ":00" } else { "" },
                era,
            ]
            .concat()
        }
        _ => printed,
    })
}

fn write(ty: Type, value: &Value, context: &Context, out: &mut String) -> Result<()> {
    let is_bare = match value {
        Value::Null => return append(out, "null"),
        Value::Array(all) => {
            let rows = crate::shape::rows(value);
            let inner = ty.element().filter(|_| rows.is_none()).unwrap_or(ty);
            out.push('[');
            for (at, element) in rows.as_deref().unwrap_or(all).iter().enumerate() {
                out.extend((at > 0).then_some(','));
                write(inner, element, context, out)?;
            }
            return append(out, "]");
        }
        Value::Record(record) => {
            out.push('{');
            for (at, ((name, ty), value)) in record.shape.iter().zip(&record.values).enumerate() {
                out.extend((at > 0).then_some(','));
                write_string(name, out);
                out.push(':');
                write(*ty, value, context, out)?;
            }
            return append(out, "}");
        }
        Value::Float(number) => number.is_finite(),
        Value::Numeric(number) => number.is_finite(),
        _ => ty.is_integer() || matches!(ty, Type::BOOL | Type::JSON | Type::JSONB),
    };
    let printed = scalar_text(ty, value, context)?;
    if is_bare {
        out.push_str(&printed)
    } else {
        write_string(&printed, out)
    }
    check_size(out.len())
}

/// Turns a document into the type of the result. Either way its depth is checked.
fn built(c: &Call<'_>, document: &str) -> Result<Value> {
    if c.result == Type::JSONB {
        return jsonb(Jsonb::parse(document)?);
    }
    validate(document)?;
    text(document)
}

pub(super) fn build_array(c: &Call<'_>) -> Result<Value> {
    let mut out = String::from("[");
    for (at, (value, &ty)) in c.values.iter().zip(c.types).enumerate() {
        let breaks_line =
            c.name == "json_agg" && matches!(value, Value::Array(_) | Value::Record(_));
        out += if at == 0 {
            ""
        } else if breaks_line {
            ", \n "
        } else {
            ", "
        };
        write(ty, value, c.context, &mut out)?;
    }
    built(c, &(out + "]"))
}

/// Builds an object from alternating keys and values, with `margin` inside its braces.
pub(super) fn build_object(c: &Call<'_>, margin: &str) -> Result<Value> {
    let (pairs, []) = c.values.as_chunks::<2>() else {
        return Err(invalid("argument list must have even number of elements"));
    };
    let mut out = format!("{{{margin}");
    for (at, [key, value]) in pairs.iter().enumerate() {
        let key_type = c.types[2 * at];
        if key.is_null() {
            return Err(invalid(format!(
                "argument {}: key must not be null",
                2 * at + 1
            )));
        } else if matches!(key_type, Type::JSON | Type::JSONB)
            || key_type.is_record()
            || key_type.element().is_some()
        {
            return Err(invalid(
                "key value must be scalar, not array, composite, or json",
            ));
        }
        out += if at == 0 { "" } else { ", " };
        write_string(&scalar_text(key_type, key, c.context)?, &mut out);
        out += " : ";
        write(c.types[2 * at + 1], value, c.context, &mut out)?;
    }
    built(c, &(out + margin + "}"))
}
