//! The types of keys and values, and their bytes. These encodings are a stored format.

use std::fmt::Display;

use bytes::Bytes;

use crate::{Error, ErrorKind, Result};

/// A type that a [`Map`](crate::Map) can have as its values.
///
/// It is implemented for integers, `f32`, `f64`, `bool`, `char`, `()`, `String`, `Vec<u8>`, [`Bytes`] and `[u8; N]`, for `Option`s and
/// tuples of up to four of those, and for `Postcard<T>` and `Json<T>`, which store any type that serde knows.
///
/// ```
/// use flotilla::{Bytes, Codec, Db, Map, Ordered, Result};
///
/// #[derive(Debug, PartialEq)]
/// struct Id([u8; 16]);
///
/// impl Codec for Id {
///     type Item = Self;
///     fn name() -> String {
///         "id".into()
///     }
///     fn encode(id: &Self, out: &mut Vec<u8>) -> Result<()> {
///         <[u8; 16]>::encode(&id.0, out)
///     }
///     fn decode(bytes: Bytes) -> Result<Self> {
///         <[u8; 16]>::decode(bytes).map(Self)
///     }
/// }
/// impl Ordered for Id {}
///
/// let owners = Db::in_memory()?.map(Map::<Id, String>::new("owners"))?;
/// owners.put(&Id([7; 16]), "Anna")?;
/// assert_eq!(owners.first()?, Some((Id([7; 16]), "Anna".into())));
/// # Ok::<(), flotilla::Error>(())
/// ```
#[doc(alias = "Value")]
pub trait Codec {
    /// The type that reads return.
    type Item;

    /// The length of all encodings, if they have the same. A tuple then stores the part without a terminator, so this must never change.
    const WIDTH: Option<usize> = None;

    /// The name that a map stores, and compares when it is opened. Change it when the encoding changes.
    fn name() -> String;

    /// A fingerprint, without spaces, of the structure that the name does not show. A map compares it too. A codec that wraps
    /// `Postcard<T>` should return the layout of that.
    #[must_use]
    fn layout() -> String {
        String::new()
    }

    /// Appends the bytes of an item. They need not show where they end.
    ///
    /// # Errors
    /// For an item that would not read back as it is; see [`Error::other`].
    fn encode(item: &Self::Item, out: &mut Vec<u8>) -> Result<()>;

    /// Reads exactly the bytes that `encode` has appended.
    ///
    /// # Errors
    /// For other bytes.
    fn decode(bytes: Bytes) -> Result<Self::Item>;
}

/// A [`Codec`] whose bytes sort like its items, so that a map can have it as its keys. Floats and serde's formats are not.
#[doc(alias = "Key")]
pub trait Ordered: Codec {}

/// An argument that a map accepts for the type `C`. A reference to an item always is one. So are numbers and tuples, `&str` for `String`,
/// and text, slices and arrays for bytes.
pub trait Encode<C> {
    /// Appends the bytes of the item that it stands for.
    ///
    /// # Errors
    /// As for [`Codec::encode`].
    fn encode_into(&self, out: &mut Vec<u8>) -> Result<()>;
}

impl<C: Codec> Encode<C> for &C::Item {
    #[inline]
    fn encode_into(&self, out: &mut Vec<u8>) -> Result<()> {
        C::encode(self, out)
    }
}

fn invalid(text: impl Display) -> Error {
    Error::new(ErrorKind::Invalid, text.to_string())
}

#[cold]
fn not_a(name: &str, bytes: &[u8]) -> Error {
    invalid(format!(
        "expected {name}, found {} bytes that are none",
        bytes.len()
    ))
}

/// Implements the traits for a type of a fixed width, given its conversions to and from an array.
macro_rules! fixed {
    ($type:ty, $width:expr, $to:expr, $from:expr) => {
        impl Codec for $type {
            type Item = Self;
            const WIDTH: Option<usize> = Some($width);

            fn name() -> String {
                stringify!($type).to_owned()
            }

            #[inline]
            fn encode(item: &Self, out: &mut Vec<u8>) -> Result<()> {
                let to: fn(Self) -> [u8; $width] = $to;
                out.extend_from_slice(&to(*item));
                Ok(())
            }

            #[inline]
            fn decode(bytes: Bytes) -> Result<Self> {
                let from: fn([u8; $width]) -> Option<Self> = $from;
                let item = bytes[..].try_into().ok().and_then(from);
                item.ok_or_else(|| not_a(stringify!($type), &bytes))
            }
        }

        impl Encode<$type> for $type {
            #[inline]
            fn encode_into(&self, out: &mut Vec<u8>) -> Result<()> {
                <$type>::encode(self, out)
            }
        }
    };
}

/// Big-endian, with the sign bit flipped.
macro_rules! integers {
    ($($type:ty),*) => {$(
        fixed!($type, size_of::<$type>(), |n| (n ^ Self::MIN).to_be_bytes(), |bytes| Some(Self::from_be_bytes(bytes) ^ Self::MIN));
        impl Ordered for $type {}
    )*};
}

integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);
fixed!(f32, 4, Self::to_be_bytes, |bytes| Some(
    Self::from_be_bytes(bytes)
));
fixed!(f64, 8, Self::to_be_bytes, |bytes| Some(
    Self::from_be_bytes(bytes)
));
fixed!(bool, 1, |flag| [flag.into()], |[byte]| (byte < 2)
    .then_some(byte == 1));
fixed!(char, 4, |c| u32::from(c).to_be_bytes(), |bytes| {
    Self::from_u32(u32::from_be_bytes(bytes))
});
fixed!((), 0, |()| [], |[]| Some(()));
impl Ordered for bool {}
impl Ordered for char {}
impl Ordered for () {}

impl<const N: usize> Codec for [u8; N] {
    type Item = Self;
    const WIDTH: Option<usize> = Some(N);

    fn name() -> String {
        format!("[u8;{N}]")
    }

    fn encode(item: &Self, out: &mut Vec<u8>) -> Result<()> {
        out.extend_from_slice(item);
        Ok(())
    }

    fn decode(bytes: Bytes) -> Result<Self> {
        bytes[..]
            .try_into()
            .map_err(|_| not_a(&Self::name(), &bytes))
    }
}

impl<const N: usize> Ordered for [u8; N] {}

/// Implements the traits for a type that is stored as it is.
macro_rules! raw {
    ($($type:ty, $name:literal, $from:expr;)*) => {$(
        impl Codec for $type {
            type Item = Self;

            fn name() -> String {
                $name.to_owned()
            }

            #[inline]
            fn encode(item: &Self, out: &mut Vec<u8>) -> Result<()> {
                out.extend_from_slice(item.as_ref());
                Ok(())
            }

            #[inline]
            fn decode(bytes: Bytes) -> Result<Self> {
                $from(bytes)
            }
        }

        impl Ordered for $type {}
    )*};
}

raw! {
    Bytes, "bytes", Ok;
    Vec<u8>, "bytes", |bytes: Bytes| Ok(bytes.to_vec());
    String, "string", |bytes: Bytes| Self::from_utf8(bytes.to_vec()).map_err(invalid);
}

/// Lets an argument stand for a type with the same bytes.
macro_rules! accepts {
    ($($codec:ty: $($argument:ty $(where $n:ident)?),*;)*) => {$($(
        impl$(<const $n: usize>)? Encode<$codec> for $argument {
            #[inline]
            fn encode_into(&self, out: &mut Vec<u8>) -> Result<()> {
                out.extend_from_slice(self.as_ref());
                Ok(())
            }
        }
    )*)*};
}

accepts! {
    String: String, &str;
    Bytes: Bytes, Vec<u8>, &Vec<u8>, &[u8], [u8; N] where N, &[u8; N] where N, String, &String, &str;
    Vec<u8>: Bytes, &Bytes, Vec<u8>, &[u8], [u8; N] where N, &[u8; N] where N, String, &String, &str;
    [u8; N]: [u8; N] where N;
}

/// `None` is the byte 0, and `Some` the byte 1 before its item.
impl<C: Codec> Codec for Option<C> {
    type Item = Option<C::Item>;

    fn name() -> String {
        format!("option<{}>", C::name())
    }

    fn layout() -> String {
        C::layout()
    }

    fn encode(item: &Self::Item, out: &mut Vec<u8>) -> Result<()> {
        Encode::<Self>::encode_into(&item.as_ref(), out)
    }

    fn decode(bytes: Bytes) -> Result<Self::Item> {
        match bytes[..] {
            [0] => Ok(None),
            [1, ..] => C::decode(bytes.slice(1..)).map(Some),
            _ => Err(not_a("an option", &bytes)),
        }
    }
}

impl<C: Ordered> Ordered for Option<C> {}

impl<C, Q: Encode<C>> Encode<Option<C>> for Option<Q> {
    fn encode_into(&self, out: &mut Vec<u8>) -> Result<()> {
        out.push(self.is_some().into());
        self.as_ref().map_or(Ok(()), |item| item.encode_into(out))
    }
}

/// A key of several parts, whose rows [`Rows::under`](crate::Rows::under) selects by the first one.
pub trait Tuple: Ordered {
    /// The type of the first part.
    type First: Codec;
}

/// Appends a part of a tuple that others follow. Without a fixed width, a zero becomes `00 FF`, and the part ends with `00 01`.
pub(super) fn put_part<C: Codec>(part: &impl Encode<C>, out: &mut Vec<u8>) -> Result<()> {
    let start = out.len();
    part.encode_into(out)?;
    frame(out, start, C::WIDTH)
}

fn frame(out: &mut Vec<u8>, start: usize, width: Option<usize>) -> Result<()> {
    let len = out.len() - start;
    if let Some(width) = width {
        let wrong = || {
            invalid(format!(
                "a codec with a `WIDTH` of {width} has encoded {len} bytes"
            ))
        };
        return (len == width).then_some(()).ok_or_else(wrong);
    }
    if out[start..].contains(&0) {
        for byte in out.split_off(start) {
            out.extend_from_slice(&[byte, u8::MAX][..1 + usize::from(byte == 0)]);
        }
    }
    out.extend_from_slice(&[0, 1]);
    Ok(())
}

fn take_part(bytes: &mut Bytes, width: Option<usize>) -> Result<Bytes> {
    let mut ends = bytes
        .windows(2)
        .enumerate()
        .filter(|(_, pair)| pair[0] == 0 && pair[1] != u8::MAX);
    let len = width.or_else(|| ends.next().filter(|(_, end)| end[1] == 1).map(|(at, _)| at));
    let len = len.filter(|len| *len <= bytes.len());
    let part = bytes.split_to(len.ok_or_else(|| not_a("a tuple", bytes))?);
    if width.is_some() {
        return Ok(part);
    }
    *bytes = bytes.slice(2..);
    if !part.contains(&0) {
        return Ok(part);
    }
    let kept = (0..part.len()).filter(|at| *at == 0 || part[at - 1] != 0);
    Ok(kept.map(|at| part[at]).collect())
}

macro_rules! tuples {
    ($($first:ident: $($part:ident $argument:ident $at:tt),* + $last:ident $last_argument:ident $last_at:tt;)*) => {$(
        impl<$($part: Codec,)* $last: Codec> Codec for ($($part,)* $last) {
            type Item = ($($part::Item,)* $last::Item);

            fn name() -> String {
                format!("({})", [$($part::name(),)* $last::name()].join(","))
            }

            fn layout() -> String {
                [$($part::layout(),)* $last::layout()].concat()
            }

            fn encode(item: &Self::Item, out: &mut Vec<u8>) -> Result<()> {
                $(put_part::<$part>(&&item.$at, out)?;)*
                $last::encode(&item.$last_at, out)
            }

            fn decode(mut bytes: Bytes) -> Result<Self::Item> {
                Ok(($($part::decode(take_part(&mut bytes, $part::WIDTH)?)?,)* $last::decode(bytes)?))
            }
        }

        impl<$($part: Ordered,)* $last: Ordered> Ordered for ($($part,)* $last) {}

        impl<$($part: Ordered,)* $last: Ordered> Tuple for ($($part,)* $last) {
            type First = $first;
        }

        impl<$($part: Codec, $argument: Encode<$part>,)* $last, $last_argument: Encode<$last>> Encode<($($part,)* $last)>
            for ($($argument,)* $last_argument)
        {
            fn encode_into(&self, out: &mut Vec<u8>) -> Result<()> {
                $(put_part::<$part>(&self.$at, out)?;)*
                self.$last_at.encode_into(out)
            }
        }
    )*};
}

tuples! {
    A: A P 0 + B Q 1;
    A: A P 0, B Q 1 + C R 2;
    A: A P 0, B Q 1, C R 2 + D S 3;
}

/// Stores a type that serde knows in the compact binary format of the crate `postcard`. It needs the feature `postcard`.
///
/// The format has no field names. So a map stores a fingerprint of the names, order and types of all fields and variants, at any depth, and
/// refuses to open with a changed type. Copy the rows to a new map then, or see [`Db::adopt_map`](crate::Db::adopt_map).
///
/// The fingerprint cannot see a new meaning of the same layout, such as another unit, or another format inside a string. Nor does it see the
/// parts of a tuple behind one that refuses all sample values. Change the map's [schema](crate::Map::schema) for those.
///
/// A put fails if its bytes would not decode, as with `skip_serializing_if`, `flatten` or an untagged enum.
///
/// ```
/// use flotilla::{Db, Map, Postcard};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Boat {
///     length: f64,
/// }
/// const BOATS: Map<u64, Postcard<Boat>> = Map::new("boats");
///
/// let boats = Db::in_memory()?.map(BOATS)?;
/// boats.put(7, &Boat { length: 8.25 })?;
/// assert_eq!(boats.get(7)?.map(|boat| boat.length), Some(8.25));
/// # Ok::<(), flotilla::Error>(())
/// ```
#[cfg(feature = "postcard")]
#[derive(Debug)]
pub struct Postcard<T>(std::marker::PhantomData<fn() -> T>);

#[cfg(feature = "postcard")]
impl<T: serde::Serialize + serde::de::DeserializeOwned> Codec for Postcard<T> {
    type Item = T;

    fn name() -> String {
        "postcard".to_owned()
    }

    fn layout() -> String {
        super::layout::of::<T>()
    }

    fn encode(item: &T, out: &mut Vec<u8>) -> Result<()> {
        let start = out.len();
        *out = postcard::to_extend(item, std::mem::take(out)).map_err(invalid)?;
        let copy = from_postcard(&out[start..]);
        let copy = copy.map_err(|error| invalid(format!("it would not read back: {error}")))?;
        super::shape::check_same(item, &copy).map_err(invalid)
    }

    fn decode(bytes: Bytes) -> Result<T> {
        from_postcard(&bytes)
    }
}

#[cfg(feature = "postcard")]
fn from_postcard<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    match postcard::take_from_bytes(bytes).map_err(invalid)? {
        (item, []) => Ok(item),
        (_, rest) => Err(invalid(format!(
            "{} bytes are left after the value",
            rest.len()
        ))),
    }
}

/// Stores a type that serde knows as JSON, which `flotilla get` and etcd's clients show as text. It needs the feature `json`.
///
/// Fields can be added later with `#[serde(default)]`. A put fails if the value would not read back exactly, such as one with a NaN.
///
/// ```
/// use flotilla::{Db, Json, Map};
/// const CREWS: Map<String, Json<Vec<String>>> = Map::new("crews");
///
/// let db = Db::in_memory()?;
/// db.map(CREWS)?.put("Anna", &vec!["Bert".to_owned()])?;
/// assert_eq!(db.raw().get(".m/crews/Anna")?, Some(r#"["Bert"]"#.into()));
/// # Ok::<(), flotilla::Error>(())
/// ```
#[cfg(feature = "json")]
#[derive(Debug)]
pub struct Json<T>(std::marker::PhantomData<fn() -> T>);

#[cfg(feature = "json")]
impl<T: serde::Serialize + serde::de::DeserializeOwned> Codec for Json<T> {
    type Item = T;

    fn name() -> String {
        "json".to_owned()
    }

    fn encode(item: &T, out: &mut Vec<u8>) -> Result<()> {
        let start = out.len();
        serde_json::to_writer(&mut *out, item).map_err(invalid)?;
        let copy = serde_json::from_slice(&out[start..]).map_err(invalid)?;
        super::shape::check_same(item, &copy).map_err(|error| {
            invalid(format!(
                "{error}; JSON has no NaN or infinity, stores `Some(None)` and `Some(())` as `None`, and loses the variant of an untagged enum"
            ))
        })
    }

    fn decode(bytes: Bytes) -> Result<T> {
        serde_json::from_slice(&bytes).map_err(invalid)
    }
}
