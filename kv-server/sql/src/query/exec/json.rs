//! Operators on the stored text of `jsonb`, which find a member of an object without parsing the others.
//!
//! That text is canonical: a string has one spelling, no key repeats, and one space follows each comma and colon. Like a kernel, this
//! returns `None` for whatever it does not handle.

use flotilla_sql_types::functions::Function;
use flotilla_sql_types::{Context, Jsonb, Type, Value, budget};

use super::columns::{Column, Columns, Kind, Slots, Strings};
use crate::query::plan::{Expr, Op};

/// The text of each row; `None` for a null.
type Texts<'a> = Vec<Option<&'a [u8]>>;

/// The length of the key or the value at the start of a text.
fn length(text: &[u8]) -> usize {
    let (mut at, mut depth) = (0, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => {
                at += 1;
                while let Some(byte) = text.get(at).filter(|byte| **byte != b'"') {
                    at += 1 + usize::from(*byte == b'\\');
                }
            }
            b',' | b':' | b'}' | b']' if depth == 0 => return at,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    text.len()
}

/// The value for a quoted key, if the text is an object that has it.
fn member<'a>(text: &'a [u8], key: &str) -> Option<&'a [u8]> {
    let mut rest = text.strip_prefix(b"{")?;
    loop {
        let (name, after) = rest.split_at(length(rest));
        let after = after.strip_prefix(b": ")?;
        let (value, after) = after.split_at(length(after));
        if name == key.as_bytes() {
            return Some(value);
        }
        rest = after.strip_prefix(b", ")?;
    }
}

/// The element at an index, if the text is an array that has it. A negative index counts from the end.
fn element(text: &[u8], index: i32) -> Option<&[u8]> {
    let mut rest = text.strip_prefix(b"[").filter(|rest| *rest != b"]");
    let mut elements = std::iter::from_fn(move || {
        let (element, after) = rest?.split_at(length(rest?));
        rest = after.strip_prefix(b", ");
        Some(element)
    });
    let at = match usize::try_from(index) {
        Ok(at) => at,
        Err(_) => (elements.clone().count()).checked_sub(index.unsigned_abs() as usize)?,
    };
    elements.nth(at)
}

fn quoted(key: &str) -> String {
    Jsonb::String(key.into()).to_string()
}

fn parse(text: &[u8]) -> Option<Jsonb> {
    Jsonb::parse(str::from_utf8(text).ok()?).ok()
}

/// Adds the slots that an expression reads, and notes those that it only searches.
pub(super) fn add_slots(expr: &Expr, slots: &mut Slots) {
    match (expr, expr.operands()) {
        (Expr::Column(slot, _), _) => slots.insert(*slot),
        (
            Expr::Apply(Op::Call(callee), _),
            [
                Expr::Column(slot, _),
                Expr::Constant(_) | Expr::Parameter(_),
            ],
        ) if callee.0.arguments[0] == Type::JSONB
            && callee.0.arguments[1] != Type::INT4
            && matches!(callee.0.name, "->" | "->>" | "#>" | "#>>" | "?" | "@>") =>
        {
            slots.insert_searched(*slot)
        }
        (_, operands) => operands.iter().for_each(|it| add_slots(it, slots)),
    }
}

/// The arguments of an evaluation.
pub(super) struct Search<'a> {
    pub(super) source: &'a dyn Columns,
    pub(super) rows: &'a [u32],
    pub(super) parameters: &'a [Value],
    pub(super) types: &'a Context,
}

impl<'a> Search<'a> {
    /// The operator, its left texts and its constant right side.
    fn operands(
        &self,
        op: &'a Op,
        operands: &'a [Expr],
    ) -> Option<(&'a Function, Texts<'a>, &'a Value)> {
        let (Op::Call(callee), [left, right]) = (op, operands) else {
            return None;
        };
        let right = match right {
            _ if callee.0.arguments[0] != Type::JSONB => return None,
            Expr::Constant(value) => value,
            Expr::Parameter(number) => self.parameters.get(*number)?,
            _ => return None,
        };
        let texts = match left {
            Expr::Column(slot, _) => self.source.json_texts(*slot, self.rows)?,
            Expr::Apply(op, operands) => {
                let (function, texts, path) = self.operands(op, operands)?;
                matches!(function.name, "->" | "#>").then(|| follow(texts, path))??
            }
            _ => return None,
        };
        Some((&callee.0, texts, right))
    }

    pub(super) fn apply(&self, op: &'a Op, operands: &'a [Expr]) -> Option<Column> {
        let ((function, texts, right), mut results) =
            (self.operands(op, operands)?, Column::default());
        let (are_objects, _frame) = (
            texts.iter().flatten().all(|text| text.starts_with(b"{")),
            budget::frame(),
        );
        match (function.name, right) {
            ("->>" | "#>>", _) => return as_text(follow(texts, right)?),
            ("->" | "#>", _) => {
                for text in follow(texts, right)? {
                    results.push(
                        text.map_or(Some(Value::Null), |text| parse(text).map(Value::Jsonb))?,
                    );
                }
            }
            ("?", Value::Text(_)) if are_objects => {
                for (text, found) in texts.iter().zip(follow(texts.clone(), right)?) {
                    results.push(text.map_or(Value::Null, |_| Value::Bool(found.is_some())));
                }
            }
            ("@>", Value::Jsonb(Jsonb::Object(wanted))) if are_objects => {
                let mut holds = vec![true; texts.len()];
                for (key, wanted) in wanted.iter() {
                    let (text, alone) = (wanted.to_string(), |value| {
                        Value::Jsonb(Jsonb::Object([(key.clone(), value)].into()))
                    });
                    for (holds, found) in holds
                        .iter_mut()
                        .zip(follow(texts.clone(), &Value::Text(key.clone()))?)
                    {
                        *holds = match (found.filter(|_| *holds), wanted) {
                            (None, _) => false,
                            (Some(found), Jsonb::Null | Jsonb::Bool(_) | Jsonb::String(_)) => {
                                found == text.as_bytes()
                            }
                            (Some(found), Jsonb::Number(_))
                                if !found.contains(&b'.') && !text.contains('.') =>
                            {
                                found == text.as_bytes()
                            }
                            (Some(found), _) => function
                                .call(&[parse(found)?, wanted.clone()].map(alone), self.types)
                                .ok()?
                                .as_bool()?,
                        };
                    }
                }
                texts.iter().zip(holds).for_each(|(text, holds)| {
                    results.push(text.map_or(Value::Null, |_| Value::Bool(holds)))
                });
            }
            _ => return None,
        }
        Some(results)
    }
}

/// Follows a key, or a path, in which a text can be an index too.
fn follow<'a>(mut texts: Texts<'a>, path: &Value) -> Option<Texts<'a>> {
    for key in path.as_array().unwrap_or(std::slice::from_ref(path)) {
        let text = key.as_str()?;
        let index = text.trim_ascii_start().parse().ok();
        let (key, index) = (quoted(text), index.filter(|_| path.as_array().is_some()));
        budget::spend(
            key.len() + texts.len() + texts.iter().flatten().map(|text| text.len()).sum::<usize>(),
        )
        .ok()?;
        for text in &mut texts {
            *text = text.and_then(|text| member(text, &key).or_else(|| element(text, index?)));
        }
    }
    Some(texts)
}

fn as_text(texts: Texts<'_>) -> Option<Column> {
    let (mut strings, mut nulls) = (
        Strings::with_capacity(texts.len(), 16 * texts.len()),
        Vec::new(),
    );
    for (row, text) in texts.into_iter().enumerate() {
        match text {
            None | Some(b"null") => {
                Column::mark_null(&mut nulls, row);
                strings.finish();
            }
            Some([b'"', content @ .., b'"']) if !content.contains(&b'\\') => strings.push(content),
            Some(text @ [b'"', ..]) => match parse(text)? {
                Jsonb::String(content) => strings.push(content.as_bytes()),
                _ => return None,
            },
            Some(text) => strings.push(text),
        }
    }
    strings
        .is_text()
        .then(|| Column::of_strings(Kind::Text, strings, nulls))
}
