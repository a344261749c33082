//! Computes the fingerprint of a type's layout in postcard's format. The fingerprint is a stored format.
//!
//! A type describes itself through the calls that its `Deserialize` makes. One *probe* follows a path of parts, such as the second field and
//! then the first variant, records the call that it meets there, and fails on purpose. So no value has to pass a type's validation, and a
//! probe for each part reveals the whole type. Only the parts of a tuple must be read in order; the probe gives the earlier ones sample values.
//!
//! The description has the names of fields and variants, but not those of types, which programs may change freely.

use std::any::type_name;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{PoisonError, RwLock};

use serde::de::value::Error;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, IntoDeserializer, Visitor};

/// The text, the number of bytes and the number that each attempt offers as samples.
const SAMPLES: [(&str, usize, u8); 6] = [
    ("1", 16, 1),
    ("2000-01-01T00:00:00Z", 32, 0),
    ("2000-01-01T00:00:00", 0, 1),
    ("2000-01-01", 20, 2),
    ("00:00:00", 64, 1),
    ("a://a@a.a", 1, 1),
];
/// Ends the sample of a recursive type.
const SAMPLE_DEPTH_MAX: usize = 32;
/// Serde's tuples have at most 16 parts. Anything longer is an array, whose parts are alike.
const TUPLE_PARTS_MAX: usize = 64;

type Names = &'static [&'static str];
type Run = fn(Probe<'_>);

/// The fingerprint of a type.
pub(super) fn of<T: DeserializeOwned>() -> String {
    cached(|probe| drop(T::deserialize(probe)))
}

/// A `TypeId` would need `T: 'static`, and two types can have the same name. Functions share an address only if they do the same.
fn cached(run: Run) -> String {
    static KNOWN: RwLock<BTreeMap<usize, String>> = RwLock::new(BTreeMap::new());
    let known = KNOWN.read().unwrap_or_else(PoisonError::into_inner);
    if let Some(layout) = known.get(&(run as usize)) {
        return layout.clone();
    }
    drop(known);
    let mut text = String::new();
    describe(run, &mut Vec::new(), &mut Vec::new(), &mut text);
    // FNV-1a.
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let layout = format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, mix));
    let mut known = KNOWN.write().unwrap_or_else(PoisonError::into_inner);
    known.insert(run as usize, layout.clone());
    layout
}

/// The call at the end of a path.
#[derive(Clone, Copy, PartialEq)]
struct Call {
    kind: &'static str,
    /// Those of its fields or variants.
    names: Names,
    parts: usize,
    /// The name of a struct or an enum, or else empty. With the visitor's type it identifies the type within one program.
    name: &'static str,
    visitor: &'static str,
}

/// Appends the description of the part at `path`. A named type that has been `seen`, or a type inside itself, is only a number.
fn describe(run: Run, path: &mut Vec<usize>, seen: &mut Vec<Option<Call>>, text: &mut String) {
    let found = Cell::new(None);
    let call = (0..2 * SAMPLES.len()).find_map(|attempt| {
        let probe = Probe {
            path: Some(path),
            attempt,
            depth: 0,
            found: &found,
        };
        // A conversion may panic at a sample.
        drop(catch_unwind(AssertUnwindSafe(|| run(probe))));
        found.get()
    });
    let Some(call) = call else {
        return text.push('?');
    };
    if let Some(number) = seen.iter().position(|other| *other == Some(call)) {
        return text.push_str(&format!("#{number}"));
    }
    let (number, kind, parts) = (seen.len(), call.kind, call.parts);
    seen.push(Some(call));
    text.push_str(&format!("{kind} {parts} {}(", call.names.join(",")));
    let is_array = call.names.is_empty() && parts > TUPLE_PARTS_MAX;
    for part in 0..if is_array { 1 } else { parts } {
        path.push(part);
        describe(run, path, seen, text);
        path.pop();
        text.push(',');
    }
    text.push(')');
    seen[number].take_if(|call| call.name.is_empty());
}

#[derive(Clone, Copy)]
struct Probe<'a> {
    /// The way from here to the wanted part. `None` off that way, where it returns a sample.
    path: Option<&'a [usize]>,
    attempt: usize,
    /// The depth within a sample.
    depth: usize,
    found: &'a Cell<Option<Call>>,
}

impl<'a> Probe<'a> {
    /// Records the call and fails if it is the wanted one. Otherwise returns the part through which the path continues.
    fn enter<V>(
        self,
        kind: &'static str,
        (name, names): (&'static str, Names),
        parts: usize,
    ) -> Result<Option<usize>, Error> {
        match self.path {
            Some([next, ..]) => return Ok(Some(*next)),
            None if self.depth < SAMPLE_DEPTH_MAX => return Ok(None),
            None => {}
            Some([]) => self.found.set(Some(Call {
                kind,
                names,
                parts,
                name,
                visitor: type_name::<V>(),
            })),
        }
        Err(Error::custom("the probe has ended"))
    }

    fn part(self, number: usize) -> Self {
        let path = self.path.and_then(|path| path.strip_prefix(&[number]));
        let depth = self.depth + usize::from(path.is_none());
        Self {
            path,
            depth,
            ..self
        }
    }

    fn parts(self, parts: std::ops::Range<usize>) -> Parts<'a> {
        let (probe, field) = (self, None);
        Parts {
            probe,
            parts,
            field,
        }
    }

    fn sample(self) -> (&'static str, usize, u8) {
        SAMPLES[self.attempt % SAMPLES.len()]
    }
}

const UNNAMED: (&str, Names) = ("", &[]);

macro_rules! leaves {
    ($($($method:ident)|+: $kind:literal, |$visitor:ident, $sample:pat_param| $visit:expr;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, $visitor: V) -> Result<V::Value, Error> {
            self.enter::<V>($kind, UNNAMED, 0)?;
            let $sample = self.sample();
            $visit
        }
    )+)*};
}

impl<'de> de::Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    leaves! {
        deserialize_bool: "bool", |v, _| v.visit_bool(false);
        deserialize_u8: "u8", |v, (.., n)| v.visit_u8(n);
        deserialize_u16: "u16", |v, (.., n)| v.visit_u16(n.into());
        deserialize_u32: "u32", |v, (.., n)| v.visit_u32(n.into());
        deserialize_u64: "u64", |v, (.., n)| v.visit_u64(n.into());
        deserialize_u128: "u128", |v, (.., n)| v.visit_u128(n.into());
        deserialize_i8: "i8", |v, (.., n)| v.visit_i8(n.cast_signed());
        deserialize_i16: "i16", |v, (.., n)| v.visit_i16(n.into());
        deserialize_i32: "i32", |v, (.., n)| v.visit_i32(n.into());
        deserialize_i64: "i64", |v, (.., n)| v.visit_i64(n.into());
        deserialize_i128: "i128", |v, (.., n)| v.visit_i128(n.into());
        deserialize_f32: "f32", |v, (.., n)| v.visit_f32(n.into());
        deserialize_f64: "f64", |v, (.., n)| v.visit_f64(n.into());
        deserialize_char: "char", |v, _| v.visit_char('a');
        deserialize_str | deserialize_string: "string", |v, (text, ..)| v.visit_str(text);
        deserialize_bytes | deserialize_byte_buf: "bytes", |v, (_, len, n)| v.visit_bytes(&vec![n; len]);
        deserialize_unit: "unit", |v, _| v.visit_unit();
        deserialize_any | deserialize_identifier | deserialize_ignored_any: "any", |v, _| v.visit_unit();
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        v: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(v)
    }

    fn deserialize_option<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        match self.enter::<V>("option", UNNAMED, 1)? {
            Some(_) => v.visit_some(self.part(0)),
            None => v.visit_none(),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        v: V,
    ) -> Result<V::Value, Error> {
        self.enter::<V>("newtype", (name, &[]), 1)?;
        v.visit_newtype_struct(self.part(0))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        let next = self.enter::<V>("seq", UNNAMED, 1)?;
        v.visit_seq(self.parts(0..next.map_or(self.attempt % 2, |_| 1)))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, v: V) -> Result<V::Value, Error> {
        self.deserialize_tuple_struct("", len, v)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        len: usize,
        v: V,
    ) -> Result<V::Value, Error> {
        self.enter::<V>("tuple", (name, &[]), len)?;
        v.visit_seq(self.parts(0..len))
    }

    fn deserialize_map<V: Visitor<'de>>(self, v: V) -> Result<V::Value, Error> {
        let next = self.enter::<V>("map", UNNAMED, 2)?;
        v.visit_map(self.parts(0..next.map_or(0, |_| 2)))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: Names,
        v: V,
    ) -> Result<V::Value, Error> {
        match self.enter::<V>("struct", (name, fields), fields.len())? {
            // By its name, a field needs no samples for the earlier ones. A visitor that was written by hand may not accept names.
            Some(next) if self.attempt < SAMPLES.len() => v.visit_map(Parts {
                field: fields.get(next).copied(),
                ..self.parts(next..next + 1)
            }),
            _ => v.visit_seq(self.parts(0..fields.len())),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: Names,
        v: V,
    ) -> Result<V::Value, Error> {
        let next = self.enter::<V>("enum", (name, variants), variants.len())?;
        let variant = next.unwrap_or(self.attempt % variants.len().max(1));
        v.visit_enum(self.parts(variant..variant + 1))
    }
}

/// The parts of a sequence or a map, one field of a struct, or one variant of an enum.
struct Parts<'a> {
    probe: Probe<'a>,
    parts: std::ops::Range<usize>,
    field: Option<&'static str>,
}

impl<'de> de::SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let part = self.parts.next().map(|number| self.probe.part(number));
        part.map(|part| seed.deserialize(part)).transpose()
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        match self.field.take() {
            Some(name) => seed.deserialize(name.into_deserializer()).map(Some),
            None => de::SeqAccess::next_element_seed(self, seed),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        de::SeqAccess::next_element_seed(self, seed)?
            .ok_or_else(|| Error::custom("no value is left"))
    }

    /// Reads the value even if the key refuses its sample.
    fn next_entry_seed<K: DeserializeSeed<'de>, S: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: S,
    ) -> Result<Option<(K::Value, S::Value)>, Error> {
        let Some(key) = self.next_key_seed(key).transpose() else {
            return Ok(None);
        };
        let value = self.next_value_seed(value)?;
        Ok(Some((key?, value)))
    }
}

impl<'de, 'a> de::EnumAccess<'de> for Parts<'a> {
    type Error = Error;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Probe<'a>), Error> {
        let number = self.parts.start;
        let variant =
            seed.deserialize(IntoDeserializer::<Error>::into_deserializer(number as u32))?;
        Ok((variant, self.probe.part(number)))
    }
}

impl<'de> de::VariantAccess<'de> for Probe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.enter::<()>("unit", UNNAMED, 0).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, v: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self, len, v)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, v: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_struct(self, "", fields, v)
    }
}
