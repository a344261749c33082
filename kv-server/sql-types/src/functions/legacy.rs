//! The *legacy rules* of immutable functions, casts and literals: the results from which stored index entries and generated values were
//! computed, where they differ from PostgreSQL's.
//!
//! A stored expression without a mark keeps these results, so writers find its entries, and all members compute the same ones. A variant
//! with other results has another name. So it equals no call of a query, and the planner does not answer that query from the index.
//!
//! A change to the result of an immutable function must keep the previous one in this way.

use std::borrow::Cow;
use std::net::Ipv6Addr;

use super::call::{Call, Scalar, text};
use super::{Function, Volatility, json};
use crate::cast::Cast;
use crate::network::Network;
use crate::regex::{self, Regex};
use crate::{Category, Result, TimeZone, Type, Value, case, code};

/// The bodies of these functions ask [`Call::is_legacy`].
const PATTERNS: &str = "~@1 !~@1 ~*@1 !~*@1 regexp_like@1 regexp_match@1 regexp_matches@1 regexp_count@1 regexp_substr@1 \
    regexp_replace@1 regexp_split_to_array@1 regexp_split_to_table@1 substring@1 similar_to_escape@1";

/// The legacy name of a function that takes a pattern.
pub fn pattern_name(name: &str, arguments: &[Type]) -> Option<&'static str> {
    if name != "similar_to_escape" && arguments.get(1) != Some(&Type::TEXT) {
        return None;
    }
    PATTERNS
        .split(' ')
        .find(|known| known.strip_suffix("@1") == Some(name))
}

/// Fails for a pattern that only the legacy rules accept.
pub fn check_pattern(pattern: &str) -> Result<()> {
    let is_refusal = |found| {
        [
            code::INVALID_REGULAR_EXPRESSION,
            code::FEATURE_NOT_SUPPORTED,
        ]
        .contains(&found)
    };
    match Regex::compile(pattern, "") {
        Err(error) if is_refusal(error.code) => match regex::legacy::compile(pattern, "") {
            Ok(_) => Err(error),
            Err(other) if is_refusal(other.code) => Ok(()),
            Err(interruption) => Err(interruption),
        },
        other => other.map(drop),
    }
}

/// Gives a function the legacy rules. `first` is its first argument, if that is a constant string.
pub fn apply(function: &mut Function, first: Option<&str>) {
    let (name, arguments) = (function.name, &function.arguments[..]);
    let (name, body): (_, Scalar) = match (name, arguments) {
        ("upper", [Type::TEXT]) => ("upper@1", change_case),
        ("initcap", _) => ("initcap@1", change_case),
        ("asinh", _) => ("asinh@1", |c| Ok(Value::Float(c.float(0)?.asinh()))),
        ("acosh", _) => ("acosh@1", |c| match c.float(0)? {
            large @ 1.0.. => Ok(Value::Float(large.acosh())),
            _ => super::function("acosh", c.types)?.call(c.values, c.context),
        }),
        ("timezone", [Type::TEXT, _]) if first.is_none_or(|zone| fixed_zone(zone).is_some()) => {
            ("timezone@1", at_time_zone)
        }
        ("host", _) => ("host@1", |c| text(&host(c.bytes(0)?))),
        ("||", [Type::TEXT, Type::INET | Type::CIDR] | [Type::INET | Type::CIDR, Type::TEXT]) => {
            ("||@1", |c| {
                let parts: Vec<_> = c.values.iter().map(address_text).collect();
                text(&parts.iter().filter_map(Value::as_str).collect::<String>())
            })
        }
        // These only accept more documents, so they keep their names.
        ("->" | "->>", [Type::JSON, _]) => (name, |c| json::follow(c, &c.values[1..], false)),
        ("#>" | "#>>", [Type::JSON, _]) => (name, |c| json::follow(c, c.array(1)?, true)),
        ("json_extract_path" | "json_extract_path_text", _) => {
            (name, |c| json::follow(c, &c.values[1..], true))
        }
        _ => (pattern_name(name, arguments).unwrap_or(name), function.body),
    };
    (function.name, function.body) = (name, body);
}

/// The function that stands for a cast, if the legacy rules differ.
pub fn cast(cast: Cast) -> Option<Function> {
    let category = |ty: Type| ty.element().unwrap_or(ty).category();
    let (name, body): (_, Scalar) = match (category(cast.from), category(cast.to)) {
        _ if !cast.is_immutable() => return None,
        (Category::Network, Category::String) => ("text@1", |c| Ok(address_text(&c.values[0]))),
        (Category::String, _) if cast.to == Type::INET => ("inet@1", |c| {
            crate::from_text(Type::INET, &literal(Type::INET, c.text(0)?), c.context)
        }),
        _ => return None,
    };
    Some(Function {
        name,
        arguments: vec![cast.from],
        result: cast.to,
        is_strict: true,
        volatility: Volatility::Immutable,
        body,
    })
}

/// Respells a literal, so that it parses to its legacy value.
pub fn literal(ty: Type, text: &str) -> Cow<'_, str> {
    match (ty, text.split_once('/')) {
        (Type::INET, Some((host, mask))) if !host.contains(':') => {
            let zeros = ".0".repeat(4_usize.saturating_sub(host.split('.').count()));
            format!("{host}{zeros}/{mask}").into()
        }
        // A time of day discards the fractions of the fields after it, so those come first.
        (Type::INTERVAL, _) if !text.contains('P') => {
            let mut words: Vec<_> = text.split_whitespace().collect();
            let end = words
                .iter()
                .position(|word| word.eq_ignore_ascii_case("ago"))
                .unwrap_or(words.len());
            if let Some(clock) = words[..end].iter().position(|word| word.contains(':')) {
                words[..end].rotate_left(clock + 1);
            }
            words.join(" ").into()
        }
        _ => text.into(),
    }
}

/// A letter whose upper case has several characters stays as it is.
fn change_case(c: &Call<'_>) -> Result<Value> {
    let mut is_in_word = false;
    let letters = c.text(0)?.chars().map(|letter| {
        let is_inner = std::mem::replace(&mut is_in_word, letter.is_alphanumeric());
        match letter.to_uppercase().len() {
            _ if is_inner && c.name == "initcap@1" => case::lower(letter),
            1 => case::upper(letter),
            _ => letter,
        }
    });
    text(&letters.collect::<String>())
}

fn fixed_zone(name: &str) -> Option<TimeZone> {
    let found = [("msk", 3), ("sgt", 8)]
        .into_iter()
        .find(|zone| zone.0.eq_ignore_ascii_case(name));
    found.map(|(_, hours)| TimeZone::fixed(hours * 3600))
}

fn at_time_zone(c: &Call<'_>) -> Result<Value> {
    match fixed_zone(c.text(0)?) {
        None => super::datetime::at_time_zone(c),
        Some(zone) if c.result == Type::TIMESTAMP => {
            zone.to_local(c.micros(1)?).map(Value::Timestamp)
        }
        Some(zone) => zone.to_utc(c.micros(1)?).map(Value::Timestamp),
    }
}

/// `::1.2.3.4` is `::102:304`.
fn host(bytes: &[u8]) -> String {
    let network = Network::of(bytes);
    <[u8; 16]>::try_from(network.address)
        .map_or_else(|_| network.host(), |long| Ipv6Addr::from(long).to_string())
}

fn address_text(value: &Value) -> Value {
    match value {
        Value::Bytes(bytes) => {
            Value::text(&format!("{}/{}", host(bytes), Network::of(bytes).mask_bits))
        }
        Value::Array(all) => {
            Value::Array(all.with_elements(all.iter().map(address_text).collect()))
        }
        other => other.clone(),
    }
}
