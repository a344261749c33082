//! Reads a long JSON array one element at a time, so that memory does not grow with its length.

use std::fmt;
use std::io::Read;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::failure::Failure;

/// Visits the elements of an array. If the document is an object, the array is its field `kvs`, and the other fields are returned.
pub(super) fn each_element(
    reader: &mut dyn Read,
    visit: &mut dyn FnMut(Value) -> Result<(), Failure>,
    invalid: &dyn Fn(serde_json::Error) -> Failure,
) -> Result<Map<String, Value>, Failure> {
    let mut walk = Walk {
        visit,
        failure: None,
        others: Map::new(),
    };
    let mut json = serde_json::Deserializer::from_reader(reader);
    let walked = json.deserialize_any(&mut walk);
    match walked.and_then(|()| json.end()) {
        Ok(()) => Ok(walk.others),
        Err(error) => Err(walk.failure.unwrap_or_else(|| invalid(error))),
    }
}

struct Walk<'a> {
    visit: &'a mut dyn FnMut(Value) -> Result<(), Failure>,
    /// The failure of `visit`, which serde's error cannot carry.
    failure: Option<Failure>,
    others: Map<String, Value>,
}

impl<'de> DeserializeSeed<'de> for &mut Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for &mut Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element::<Value>()? {
            if let Err(failure) = (self.visit)(element) {
                self.failure = Some(failure);
                return Err(A::Error::custom("stopped"));
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            if name == "kvs" {
                fields.next_value_seed(&mut *self)?;
            } else {
                self.others.insert(name, fields.next_value()?);
            }
        }
        Ok(())
    }
}
