//! Composite values, such as `ROW(1, 'a')` or a whole row of a table.

use std::sync::Arc;

use crate::context::Context;
use crate::reader::is_space;
use crate::types::Type;
use crate::value::Value;
use crate::{binary, text};

/// The names and types of the fields of a record.
pub type Shape = Arc<[(String, Type)]>;

/// A value of the type `record`.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// Its fields.
    pub shape: Shape,
    /// One value for each field.
    pub values: Vec<Value>,
}

impl Record {
    pub(crate) fn fields(&self) -> impl Iterator<Item = (Type, &Value)> {
        self.shape.iter().map(|field| field.1).zip(&self.values)
    }

    pub(crate) fn to_text(&self, cx: &Context) -> String {
        let is_special = |c: char| is_space(c) || matches!(c, '"' | '\\' | '(' | ')' | ',');
        let field = |(ty, value): (Type, &Value)| match text::to_text(ty, value, cx) {
            text if value.is_null() || !(text.is_empty() || text.contains(is_special)) => text,
            text => quoted(&text),
        };
        format!(
            "({})",
            self.fields().map(field).collect::<Vec<_>>().join(",")
        )
    }

    pub(crate) fn write_binary(&self, out: &mut Vec<u8>) {
        out.extend((self.values.len() as u32).to_be_bytes());
        for (ty, value) in self.fields() {
            out.extend(ty.0.to_be_bytes());
            binary::write_with_length(ty, value, out);
        }
    }
}

fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for letter in text.chars() {
        if matches!(letter, '"' | '\\') {
            out.push(letter);
        }
        out.push(letter);
    }
    out + "\""
}
