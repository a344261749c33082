//! A hash of all that JSON can lose of a value: its structure, the types and variants in it, and the bits of its floats.
//!
//! A table compares the hash of a value with that of the value that it would read back, because values need not implement `PartialEq`.
//!
//! JSON keeps integers, booleans, text and order exactly, so the hash leaves them out. They may differ between two serializations of one
//! value: a `HashSet` has its own order, and an encrypted field a new nonce.

use serde::ser::{self, Serialize, Serializer};
use serde_json::Error;

pub(super) fn of<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    value.serialize(Shape)
}

/// For each `hash`, a different `word` gives a different result.
fn mix(hash: u64, word: u64) -> u64 {
    let mixed = (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

fn named(names: &[&str]) -> u64 {
    let bytes = names.iter().flat_map(|name| name.bytes().chain([u8::MAX]));
    bytes.fold(1, |hash, byte| mix(hash, byte.into()))
}

struct Shape;

/// A value with parts.
struct Parts {
    kind: u64,
    sum: u64,
    /// The hash of the key of a map's next value.
    key: u64,
}

impl Parts {
    fn of(names: &[&str]) -> Result<Self, Error> {
        let (kind, sum, key) = (named(names), 0, 0);
        Ok(Self { kind, sum, key })
    }

    fn add<T: Serialize + ?Sized>(&mut self, key: u64, value: &T) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(mix(key, of(value)?));
        Ok(())
    }
}

macro_rules! by_type {
    ($($method:ident($type:ty)),*) => {$(
        fn $method(self, _: $type) -> Result<u64, Error> {
            Ok(named(&[stringify!($type)]))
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
        Ok(mix(named(&[name]), of(value)?))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(named(&[name, variant]), of(value)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts, Error> {
        Parts::of(&["[]"])
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts, Error> {
        Parts::of(&["(,)"])
    }

    fn serialize_tuple_struct(self, name: Name, _: usize) -> Result<Parts, Error> {
        Parts::of(&[name])
    }

    fn serialize_tuple_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Parts, Error> {
        Parts::of(&[name, variant])
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts, Error> {
        Parts::of(&["{}"])
    }

    fn serialize_struct(self, name: Name, _: usize) -> Result<Parts, Error> {
        Parts::of(&[name])
    }

    fn serialize_struct_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Parts, Error> {
        Parts::of(&[name, variant])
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
        self.key = of(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key, value)
    }
});
