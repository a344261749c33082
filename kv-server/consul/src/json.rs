//! JSON of requests, as leniently as Consul's clients need it: keys in any letter case and in snake_case, `null` for a field that
//! keeps its default, unknown keys ignored.
//!
//! Types derive `Deserialize` with `#[serde(rename_all = "PascalCase", default)]`. Keys of maps, such as those of `Meta`, stay as they are.

use std::fmt::Display;

use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, SeqAccess,
    Visitor,
};
use serde::forward_to_deserialize_any;
use serde_json::{Error, Map, Value};

use crate::answer::Failure;

/// Reads a body. An empty one is an object without fields.
///
/// # Errors
/// 400, with the reason.
pub(crate) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let wrong = |error: &dyn Display| Failure::bad(format!("Request decode failed: {error}"));
    let value = match body.trim_ascii() {
        [] => Value::Object(Map::new()),
        body => serde_json::from_slice(body).map_err(|error| wrong(&error))?,
    };
    from_value(value).map_err(|error| wrong(&error))
}

/// Reads a value that was parsed already.
///
/// # Errors
/// It has another shape.
pub(crate) fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(Lenient(value))
}

/// Whether a key of a request names a field.
fn is_same(key: &str, field: &str) -> bool {
    let letters = |text: &str| {
        let bytes: Vec<u8> = text.bytes().filter(|byte| *byte != b'_').collect();
        bytes.to_ascii_lowercase()
    };
    key == field || letters(key) == letters(field)
}

struct Lenient(Value);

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
            simple => simple.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Value::Object(object) => visitor.visit_map(Fields::of(object, fields)),
            Value::Null => visitor.visit_map(Fields::of(Map::new(), fields)),
            // An array would be read as the fields in their order.
            Value::Array(_) => Err(serde::de::Error::custom("expected an object, found a list")),
            _ => self.deserialize_any(visitor),
        }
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
            return Err(serde::de::Error::custom("expected a string"));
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
        deserialize_seq visit_seq Items(Vec::new().into_iter());
        deserialize_map visit_map Fields::of(Map::new(), &[]);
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
        }
    }
}

impl<'de> MapAccess<'de> for Fields {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let Some((key, value)) = self.fields.next() else {
            return Ok(None);
        };
        self.value = Some(value);
        seed.deserialize(Lenient(Value::String(key))).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        let value = self.value.take().expect("a key comes before its value");
        seed.deserialize(Lenient(value))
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
}
