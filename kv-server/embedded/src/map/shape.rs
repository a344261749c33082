//! Refuses a value that would not read back from its JSON or postcard.
//!
//! Values need not implement `PartialEq`, so the check compares a hash of the value with that of the value that it would read back. The
//! hash covers the structure, types, variants and contents. It leaves out the order of elements, because a `HashSet` has its own.
//!
//! Some values differ between two serializations, such as an encrypted field with its nonce. For those the hash leaves out integers,
//! booleans and text, which both formats keep exactly.

use std::hash::{Hash, Hasher};

use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};

/// Compares a value with the copy that was decoded from its bytes.
pub(super) fn check_same<T: Serialize>(value: &T, copy: &T) -> Result<(), Error> {
    let hash = |value: &T, has_contents| value.serialize(Shape { has_contents });
    let exact = hash(value, true)?;
    if exact == hash(copy, true)?
        || (exact != hash(value, true)? && hash(value, false)? == hash(copy, false)?)
    {
        return Ok(());
    }
    Err(Error::custom(
        "it would read back as another value, as it does if serde skips a field only when it reads, or reads it under another name",
    ))
}

/// For each `hash`, a different `word` gives a different result.
const fn mix(hash: u64, word: u64) -> u64 {
    let mixed = (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// Hashes eight bytes at a time.
const fn mix_bytes(hash: u64, mut bytes: &[u8]) -> u64 {
    let mut hash = mix(hash, bytes.len() as u64);
    while let Some((word, rest)) = bytes.split_first_chunk() {
        (hash, bytes) = (mix(hash, u64::from_le_bytes(*word)), rest);
    }
    let mut last = [0; 8];
    last.split_at_mut(bytes.len()).0.copy_from_slice(bytes);
    mix(hash, u64::from_le_bytes(last))
}

const fn named(mut names: &[&str]) -> u64 {
    let mut hash = 1;
    while let Some((name, rest)) = names.split_first() {
        (hash, names) = (mix_bytes(hash, name.as_bytes()), rest);
    }
    hash
}

struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = mix_bytes(self.0, bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Clone, Copy)]
struct Shape {
    has_contents: bool,
}

impl Shape {
    fn of<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        value.serialize(self)
    }

    fn parts(self, names: &[&str]) -> Result<Parts, Error> {
        let (shape, kind, sum, key) = (self, named(names), 0, 0);
        Ok(Parts {
            shape,
            kind,
            sum,
            key,
        })
    }
}

/// A value with parts.
struct Parts {
    shape: Shape,
    kind: u64,
    sum: u64,
    /// The hash of the key of a map's next value.
    key: u64,
}

impl Parts {
    fn add<T: Serialize + ?Sized>(&mut self, key: u64, value: &T) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(mix(key, self.shape.of(value)?));
        Ok(())
    }
}

macro_rules! by_type {
    ($($method:ident($type:ty)),*) => {$(
        fn $method(self, value: $type) -> Result<u64, Error> {
            let mut contents = Mixer(const { named(&[stringify!($type)]) });
            self.has_contents.then_some(value).hash(&mut contents);
            Ok(contents.finish())
        }
    )*};
}

type Name = &'static str;

impl Serializer for Shape {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    /// The compact form of a type such as `IpAddr` tells it from a string with the same text.
    fn is_human_readable(&self) -> bool {
        false
    }

    by_type! {
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8])
    }

    fn serialize_f32(self, value: f32) -> Result<u64, Error> {
        Ok(mix(named(&["f32"]), value.to_bits().into()))
    }

    fn serialize_f64(self, value: f64) -> Result<u64, Error> {
        Ok(mix(named(&["f64"]), value.to_bits()))
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(named(&["None"]))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        self.serialize_newtype_struct("Some", value)
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(named(&["()"]))
    }

    fn serialize_unit_struct(self, name: Name) -> Result<u64, Error> {
        Ok(named(&[name]))
    }

    fn serialize_unit_variant(self, name: Name, _: u32, variant: Name) -> Result<u64, Error> {
        Ok(named(&[name, variant]))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(named(&[name]), self.of(value)?))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(named(&[name, variant]), self.of(value)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts, Error> {
        self.parts(&["[]"])
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts, Error> {
        self.parts(&["(,)"])
    }

    fn serialize_tuple_struct(self, name: Name, _: usize) -> Result<Parts, Error> {
        self.parts(&[name])
    }

    fn serialize_tuple_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Parts, Error> {
        self.parts(&[name, variant])
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts, Error> {
        self.parts(&["{}"])
    }

    fn serialize_struct(self, name: Name, _: usize) -> Result<Parts, Error> {
        self.parts(&[name])
    }

    fn serialize_struct_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Parts, Error> {
        self.parts(&[name, variant])
    }
}

macro_rules! parts {
    ($($trait:ident),* => $methods:tt) => {$(parts!($trait $methods);)*};
    ($trait:ident {$($method:tt)*}) => {
        impl ser::$trait for Parts {
            type Ok = u64;
            type Error = Error;

            $($method)*

            fn end(self) -> Result<u64, Error> {
                Ok(mix(self.kind, self.sum))
            }
        }
    };
}

parts!(SerializeSeq, SerializeTuple => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(0, value)
    }
});

parts!(SerializeTupleStruct, SerializeTupleVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(0, value)
    }
});

parts!(SerializeStruct, SerializeStructVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
        self.add(named(&[name]), value)
    }
});

parts!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.shape.of(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key, value)
    }
});
