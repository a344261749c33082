//! The functions and operators of `pg_trgm`.

use super::call::{Builtin, Call, array, scalar};
use crate::trigram::{self, Trigram, Trigrams};
use crate::{Result, Value};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar(
        "similarity word_similarity strict_word_similarity(text, text) float4",
        |c| Ok(Value::Float(similarity(c)?.into())),
    ),
    scalar("<-> <<-> <->> <<<-> <->>>(text, text) float4", |c| {
        Ok(Value::Float((1.0 - similarity(c)?).into()))
    }),
    scalar("% <% %> <<% %>>(text, text) bool", |c| {
        let threshold = c.context.host.search_settings().thresholds[trigram::measure(c.name)];
        Ok(Value::Bool(f64::from(similarity(c)?) >= threshold))
    })
    .stable(),
    scalar("show_limit() float4", |c| {
        Ok(Value::Float(
            (c.context.host.search_settings().thresholds[0] as f32).into(),
        ))
    })
    .stable(),
    scalar("show_trgm(text) _text", |c| {
        array(&mut trigrams(c, 0)?.distinct()?.into_iter().map(shown))
    }),
];

fn trigrams(c: &Call<'_>, at: usize) -> Result<Trigrams> {
    Trigrams::of(c.text(at)?, c.context.has_ascii_locale())
}

fn similarity(c: &Call<'_>) -> Result<f32> {
    let first = usize::from(matches!(c.name, "%>" | "%>>" | "<->>" | "<->>>"));
    let (word, text) = (trigrams(c, first)?, trigrams(c, 1 - first)?);
    match trigram::measure(c.name) {
        0 => word.similarity(&text),
        measure => word.word_similarity(&text, measure == 2),
    }
}

fn shown(trigram: Trigram) -> Value {
    let bytes @ [a, b, c] = trigram::bytes(trigram);
    match bytes
        .iter()
        .all(|it| it.is_ascii_alphanumeric() || *it == b' ')
    {
        true => Value::text(&String::from_utf8_lossy(&bytes)),
        false => Value::text(&format!("0x{a:02x}{b:02x}{c:02x}")),
    }
}
