//! JSON of requests, as leniently as Consul's clients need it: keys in any letter case and in snake_case, `null` for a field that
//! keeps its default, unknown keys ignored. Handlers call [`refuse_misspelt`] where an ignored key would do harm.
//!
//! Types derive `Deserialize` with `#[serde(rename_all = "PascalCase", default)]`. Keys of maps, such as those of `Meta`, stay as they are.
//!
//! As Go's decoder does, it replaces invalid UTF-8 and unpaired surrogates with U+FFFD, and ignores what follows the first value.

use std::borrow::Cow;
use std::convert::Infallible;
use std::fmt::{self, Display};

use serde::Deserialize;
use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, Expected, IntoDeserializer,
    MapAccess, SeqAccess, Visitor,
};
use serde::forward_to_deserialize_any;
use serde_json::{Error, Map, Value};

use crate::answer::Failure;
use crate::spelling::{is_comment, nearest};

/// Objects and lists in one body at most. Each takes hundreds of bytes in memory, but only two in the body.
const CONTAINERS_MAX: usize = 16_384;

/// Reads a body. An empty one is an object without fields.
///
/// # Errors
/// As [`parse`]; 400 for another shape.
pub(crate) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    decode(parse(body)?)
}

/// The first half of [`read`].
///
/// # Errors
/// 400 with the reason; 413 for too many objects and lists.
pub(crate) fn parse(body: &[u8]) -> Result<Value, Failure> {
    let text = String::from_utf8_lossy(body.trim_ascii());
    if text.is_empty() {
        return Ok(Value::Object(Map::new()));
    }
    let text = prepare(&text)?;
    Value::deserialize(&mut serde_json::Deserializer::from_str(&text))
        .map_err(|error| wrong(&error))
}

/// The second half of [`read`].
///
/// # Errors
/// 400 for another shape.
pub(crate) fn decode<T: DeserializeOwned>(value: Value) -> Result<T, Failure> {
    from_value(value).map_err(|error| wrong(&error))
}

/// Refuses an unknown key that resembles one of `fields`, if `counts` says that its value would have had an effect there.
///
/// # Errors
/// 400 with both names.
pub(crate) fn refuse_misspelt(
    body: &Value,
    fields: &[&str],
    counts: fn(&Value) -> bool,
) -> Result<(), Failure> {
    for (key, value) in body.as_object().into_iter().flatten() {
        if counts(value)
            && !is_comment(key)
            && !fields.iter().any(|field| is_same(key, field))
            && let Some(field) = nearest(key, fields.iter().copied())
        {
            return Err(wrong(&format!(
                "json: unknown field {key:?} (did you mean {field}?)"
            )));
        }
    }
    Ok(())
}

/// Refuses a registration that would lose its checks to a misspelt key, and so count as healthy.
///
/// # Errors
/// As [`refuse_misspelt`].
pub(crate) fn refuse_misspelt_checks(body: &Value) -> Result<(), Failure> {
    refuse_misspelt(body, &["Check", "Checks"], |value| match value {
        Value::Object(fields) => !fields.is_empty(),
        Value::Array(checks) => checks.iter().any(Value::is_object),
        _ => false,
    })
}

fn wrong(error: &dyn Display) -> Failure {
    Failure::bad(format!("Request decode failed: {error}"))
}

/// Counts the objects and lists before any of them is allocated, and replaces the escapes of unpaired surrogates.
fn prepare(text: &str) -> Result<Cow<'_, str>, Failure> {
    let bytes = text.as_bytes();
    let code_unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let mut prepared = Cow::Borrowed(text);
    let (mut at, mut containers, mut is_in_string) = (0, 0, false);
    while let Some(byte) = bytes.get(at) {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
            (b'{' | b'[', false) => containers += 1,
            (b'\\', true) => {
                match (code_unit(at), code_unit(at + 6)) {
                    (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => at += 6,
                    (Some(0xd800..0xe000), _) => {
                        prepared.to_mut().replace_range(at + 2..at + 6, "fffd")
                    }
                    _ => {}
                }
                at += 1;
            }
            _ => {}
        }
        at += 1;
    }
    if containers > CONTAINERS_MAX {
        return Err(Failure::large(format!(
            "Request decode failed: the body is too large: it has more than {CONTAINERS_MAX} objects and lists"
        )));
    }
    Ok(prepared)
}

/// Reads a value that was parsed already.
///
/// # Errors
/// It has another shape.
pub(crate) fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(Lenient(value))
}

/// Reads stored JSON of a type that requests have too, so that the type is compiled for one deserializer. It builds a tree first, so
/// frequent reads use `serde_json` itself.
///
/// # Errors
/// It is not JSON, or has another shape.
pub(crate) fn from_stored<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    from_value(serde_json::from_slice(json)?)
}

/// Whether a key of a request names a field.
fn is_same(key: &str, field: &str) -> bool {
    fn letters(text: &str) -> impl Iterator<Item = u8> {
        let bytes = text.bytes().filter(|byte| *byte != b'_');
        bytes.map(|byte| byte.to_ascii_lowercase())
    }
    key == field || letters(key).eq(letters(field))
}

/// Each method calls only those methods of a visitor that can succeed, because every call is compiled for every type.
struct Lenient(Value);

impl Lenient {
    /// The fields of a struct, or without `names` the entries of a map.
    #[inline(never)]
    fn fields(
        self,
        names: &'static [&'static str],
        expected: &dyn Expected,
    ) -> Result<Fields, Error> {
        match self.0 {
            Value::Object(object) => Ok(Fields::of(object, names)),
            Value::Null => Ok(Fields::of(Map::new(), names)),
            Value::Array(_) if !names.is_empty() => {
                Err(Error::custom("expected an object, found a list"))
            }
            _ => Err(self.invalid_type(expected)),
        }
    }

    #[inline(never)]
    fn items(self, expected: &dyn Expected) -> Result<Items, Error> {
        match self.0 {
            Value::Array(items) => Ok(Items(items.into_iter())),
            Value::Null => Ok(Items(Vec::new().into_iter())),
            _ => Err(self.invalid_type(expected)),
        }
    }

    /// The error of a visitor that accepts nothing.
    fn invalid_type(self, expected: &dyn Expected) -> Error {
        struct Nothing<'a>(&'a dyn Expected);

        impl Visitor<'_> for Nothing<'_> {
            type Value = Infallible;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                Expected::fmt(self.0, f)
            }
        }

        let Err(error) = self.deserialize_any(Nothing(expected));
        error
    }
}

macro_rules! or_default {
    ($($method:ident $visit:ident $default:expr;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.0 {
                Value::Null => visitor.$visit($default),
                _ => self.deserialize_any(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for Lenient {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(Items(items.into_iter())),
            Value::Object(fields) => visitor.visit_map(Fields::of(fields, &[])),
            Value::String(text) => visitor.visit_string(text),
            Value::Number(number) => number.deserialize_any(visitor),
            Value::Bool(is_true) => visitor.visit_bool(is_true),
            Value::Null => visitor.visit_unit(),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let fields = self.fields(fields, &visitor)?;
        visitor.visit_map(fields)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let items = self.items(&visitor)?;
        visitor.visit_seq(items)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let Value::String(text) = self.0 else {
            return Err(Error::custom("expected a string"));
        };
        let variant = variants.iter().find(|variant| is_same(&text, variant));
        let name = variant.map_or(text.as_str(), |variant| variant);
        let name: StrDeserializer<'_, Error> = name.into_deserializer();
        name.deserialize_enum("", variants, visitor)
    }

    or_default! {
        deserialize_str visit_borrowed_str "";
        deserialize_string visit_borrowed_str "";
        deserialize_bool visit_bool false;
        deserialize_u64 visit_u64 0;
        deserialize_i64 visit_i64 0;
        deserialize_f64 visit_f64 0.0;
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i128 u8 u16 u32 u128 f32 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct Items(std::vec::IntoIter<Value>);

impl<'de> SeqAccess<'de> for Items {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let item = self.0.next();
        item.map(|item| seed.deserialize(Lenient(item))).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

/// The fields of an object, under the names that its type has for them.
struct Fields {
    fields: std::vec::IntoIter<(String, Value)>,
    value: Option<Value>,
    /// Empty for a map.
    names: &'static [&'static str],
    /// The field that `value` belongs to.
    name: Option<&'static str>,
}

impl Fields {
    fn of(object: Map<String, Value>, names: &'static [&'static str]) -> Self {
        let mut fields: Vec<(String, Value)> = Vec::with_capacity(object.len());
        for (key, value) in object {
            let known = names.iter().find(|name| is_same(&key, name));
            // `null` leaves a field as it is; a map may have it.
            if !names.is_empty() && (known.is_none() || value.is_null()) {
                continue;
            }
            let key = known.map_or(key, |name| (*name).to_owned());
            // Only a field can come twice, in two spellings. A map has any number of keys, so they are not searched.
            match known.and_then(|_| fields.iter_mut().find(|(other, _)| *other == key)) {
                Some(twice) => twice.1 = value,
                None => fields.push((key, value)),
            }
        }
        Self {
            fields: fields.into_iter(),
            value: None,
            names,
            name: None,
        }
    }

    /// Moves to the next field, and returns its key.
    #[inline(never)]
    fn advance(&mut self) -> Option<String> {
        let (key, value) = self.fields.next()?;
        self.value = Some(value);
        self.name = self
            .names
            .iter()
            .copied()
            .find(|name| *name == key.as_str());
        Some(key)
    }
}

impl<'de> MapAccess<'de> for Fields {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let key = self.advance().map(String::into_deserializer);
        key.map(|key| seed.deserialize(key)).transpose()
    }

    #[inline(never)]
    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        let value = self.value.take().expect("a key comes before its value");
        let name = self.name;
        seed.deserialize(Lenient(value))
            .map_err(|error| in_field(name, error))
    }
}

/// Adds the name of the innermost field to an error about a type or a range. Other errors have Consul's text.
fn in_field(name: Option<&str>, error: Error) -> Error {
    let text = error.to_string();
    match name.filter(|_| text.starts_with("invalid ") || text.starts_with("expected ")) {
        Some(name) => Error::custom(format!("field {name}: {text}")),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Inner {
        enable_tag_override: bool,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Outer {
        #[serde(rename = "ID")]
        id: String,
        tags: Vec<String>,
        checks: Option<Vec<Inner>>,
        meta: BTreeMap<String, String>,
        port: i64,
    }

    #[test]
    fn keys_of_any_case_are_read_and_those_of_maps_stay() {
        let body = br#"{"id": "a", "TAGS": null, "Checks": [{"enable_tag_override": true}, {"enabletagoverride": false}],
            "meta": {"Snake_Case": "x", "none": null}, "unknown": [1], "Port": 5}"#;
        let read: Outer = read(body).unwrap();
        let checks = [true, false].map(|enable_tag_override| Inner {
            enable_tag_override,
        });
        let expected = Outer {
            id: "a".into(),
            tags: Vec::new(),
            checks: Some(checks.into()),
            meta: [
                ("Snake_Case".into(), "x".into()),
                ("none".into(), "".into()),
            ]
            .into(),
            port: 5,
        };
        assert_eq!(read, expected);
    }

    #[test]
    fn large_map_is_read_whole_and_a_field_in_two_spellings_once() {
        let pairs: Vec<_> = (0..200_000).map(|n| format!(r#""{n}": """#)).collect();
        let body = format!(
            r#"{{"Meta": {{{}}}, "Port": 1, "port": 1}}"#,
            pairs.join(",")
        );
        let read: Outer = read(body.as_bytes()).unwrap();
        assert_eq!((read.meta.len(), read.port), (pairs.len(), 1));
    }

    #[test]
    fn wrong_and_hostile_bodies_are_refused_with_a_reason() {
        assert_eq!(read::<Outer>(b" ").unwrap(), Outer::default());
        let deep = "[".repeat(100_000);
        for body in ["{", "[]", r#"{"Port": "x"}"#, r#"{"Tags": "x"}"#, &deep] {
            let failure = read::<Outer>(body.as_bytes()).unwrap_err();
            assert!(
                failure.to_string().starts_with("Request decode failed: "),
                "{failure}"
            );
        }
    }

    #[test]
    fn value_of_a_wrong_type_is_refused_with_the_name_of_its_field() {
        for (body, name) in [
            (r#"{"port": "8080"}"#, "Port"),
            (r#"{"Port": 8080.0}"#, "Port"),
            (r#"{"Meta": {"a": 1}}"#, "Meta"),
            (
                r#"{"Checks": [{"enable_tag_override": 1}]}"#,
                "EnableTagOverride",
            ),
        ] {
            let text = read::<Outer>(body.as_bytes()).unwrap_err().to_string();
            let expected = format!("Request decode failed: field {name}: invalid type");
            assert!(text.starts_with(&expected), "{text}");
        }
    }

    #[test]
    fn wrong_type_for_a_list_or_an_object_is_refused_with_both_types() {
        for (body, expected) in [
            ("[]", "expected an object, found a list"),
            ("-1", "integer `-1`, expected struct Outer"),
            (r#"{"Tags": {}}"#, "map, expected a sequence"),
            (r#"{"Meta": []}"#, "sequence, expected a map"),
        ] {
            let text = read::<Outer>(body.as_bytes()).unwrap_err().to_string();
            assert!(text.ends_with(expected), "{text}");
        }
    }

    #[test]
    fn text_that_go_repairs_is_read_as_go_reads_it() {
        for (body, expected) in [
            (&b"{\"ID\": \"caf\xe9\"}"[..], "caf\u{fffd}"),
            (br#"{"ID": "a\ud83d"}"#, "a\u{fffd}"),
            (
                br#"{"ID": "\ude00\ud83d\ud83d\ude00"}"#,
                "\u{fffd}\u{fffd}\u{1f600}",
            ),
            (br#"{"ID": "\\ud83d\"{"}"#, "\\ud83d\"{"),
            (br#"{"ID": "a"} {"ID": "#, "a"),
        ] {
            assert_eq!(read::<Outer>(body).unwrap().id, expected);
        }
    }

    #[test]
    fn body_with_too_many_objects_is_refused_and_brackets_in_strings_do_not_count() {
        let checks = |count: usize| {
            let body = format!(r#"{{"Checks": [{}]}}"#, vec!["{}"; count].join(","));
            read::<Outer>(body.as_bytes())
        };
        assert!(checks(CONTAINERS_MAX - 2).is_ok());
        assert_eq!(checks(CONTAINERS_MAX - 1).unwrap_err().status, 413);
        let body = format!(r#"{{"ID": "\"{}"}}"#, "{".repeat(2 * CONTAINERS_MAX));
        assert!(read::<Outer>(body.as_bytes()).is_ok());
    }
}
