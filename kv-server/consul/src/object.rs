//! JSON objects in responses. Collecting a `BTreeMap` would compile about 10 kB for each type of value.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

/// Entries that are written as a `BTreeMap` would be: sorted by key, and with the last value of each key.
pub(crate) struct Object<'a, T>(pub(crate) Vec<(&'a str, T)>);

impl<T: Serialize> Serialize for Object<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let positions = positions(&mut self.0.iter().map(|(key, _)| *key));
        serializer.collect_map(positions.iter().map(|(key, at)| (key, &self.0[*at].1)))
    }
}

fn positions<'a>(keys: &mut dyn Iterator<Item = &'a str>) -> BTreeMap<&'a str, usize> {
    keys.zip(0..).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_and_the_last_value_wins() {
        let object = Object(vec![("b", 1), ("a", 2), ("b", 3)]);
        assert_eq!(serde_json::to_string(&object).unwrap(), r#"{"a":2,"b":3}"#);
    }
}
