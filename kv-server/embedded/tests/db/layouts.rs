//! A map of `Postcard<T>` refuses a `T` with another layout.
#![expect(dead_code, reason = "most of these types are only described")]

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU8;
use std::time::Duration;

use flotilla::{Batch, Codec, Db, ErrorKind, Map, Postcard, Result};
use serde::{Deserialize, Serialize};

use super::kind;

/// The layout of the type `T` among these items.
macro_rules! layout {
    ($($item:item)*) => {{
        $(#[derive(Serialize, Deserialize)] $item)*
        Postcard::<T>::layout()
    }};
}

/// It refuses every sample.
#[derive(Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(try_from = "String")]
struct Strict(String);

impl TryFrom<String> for Strict {
    type Error = &'static str;

    fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
        (text == "secret").then_some(Self(text)).ok_or("wrong")
    }
}

#[test]
fn each_change_of_a_type_at_any_depth_changes_its_layout() {
    let all = [
        layout! { struct T { a: u64, b: u64 } },
        layout! { struct T { b: u64, a: u64 } },
        layout! { struct T { a: u64, b: i64 } },
        layout! { struct T { a: u64, b: u64, c: () } },
        layout! { struct T { a: u64, #[serde(skip)] b: u64 } },
        layout! { struct T(u64, u64); },
        layout! { struct T(u64, i64); },
        layout! { struct T(Option<Vec<U>>); struct U { a: u8, b: u8 } },
        layout! { struct T(Option<Vec<U>>); struct U { b: u8, a: u8 } },
        layout! { struct T(Vec<Option<U>>); struct U { b: u8, a: u8 } },
        layout! { enum T { A, B } },
        layout! { enum T { B, A } },
        layout! { enum T { A, B(u8) } },
        layout! { enum T { A, B(i8) } },
        layout! { enum T { A { x: u8 }, B { x: u8 } } },
        layout! { enum T { A { x: u8 }, B { x: i8 } } },
        layout! { enum T { A(u8, u8), B(u8, u8) } },
        layout! { enum T { A(u8, u8), B(u8, i8) } },
        // Recursive types.
        layout! { enum T { Pair(Box<T>, Box<T>, u8), End } },
        layout! { enum T { Pair(Box<T>, Box<T>, i8), End } },
        layout! { struct T { u: Vec<U> } struct U { next: Option<Box<T>> } },
        layout! { struct T { u: Vec<U> } struct U { next: Option<Box<U>> } },
        layout! { #[serde(transparent)] struct T(Vec<(T, T, u8)>); },
        layout! { #[serde(transparent)] struct T(Vec<(T, T, i8)>); },
        // Types that validate.
        layout! { struct T { a: Strict, b: u8 } },
        layout! { struct T { a: Strict, b: i8 } },
        layout! { struct T(BTreeMap<Strict, u8>); },
        layout! { struct T(BTreeMap<Strict, i8>); },
        layout! { struct T(NonZeroU8, Duration, std::net::IpAddr, [u8; 32], u8); },
        layout! { struct T(NonZeroU8, Duration, std::net::IpAddr, [u8; 32], i8); },
        // One generic type with two arguments.
        layout! { struct T(U<u8>, U<u8>); struct U<V> { v: V } },
        layout! { struct T(U<u8>, U<i8>); struct U<V> { v: V } },
    ];
    for (number, layout) in all.iter().enumerate() {
        assert_eq!(all.iter().position(|other| other == layout), Some(number));
    }
    let wrapped = <(u8, Option<Postcard<u8>>)>::layout();
    assert_eq!(wrapped, Postcard::<u8>::layout());
}

#[test]
fn layout_ignores_the_names_of_types_and_keeps_its_format() {
    let first = layout! { struct T { a: BTreeMap<u8, U> } enum U { A, B(String, Option<Box<U>>) } };
    let second =
        layout! { struct T { a: HashMap<u8, V> } enum V { A, B(Box<str>, Option<Box<V>>) } };
    assert_eq!(first, second);
    assert_eq!(first, "38aa3ceb642bc434");
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    balance: u64,
    limit: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct New {
    limit: u64,
    balance: u64,
}

const OLD: Map<'_, u8, Postcard<Old>> = Map::new("accounts");
const NEW: Map<'_, u8, Postcard<New>> = Map::new("accounts");
const ROW: Old = Old {
    balance: 5,
    limit: 1_000,
};

#[test]
fn changed_struct_is_refused_until_it_is_adopted() {
    let db = Db::in_memory().unwrap();
    let early = db.map(NEW).unwrap();
    db.map(OLD).unwrap().put(1, &ROW).unwrap();
    assert_eq!(kind(db.map(NEW)), ErrorKind::Invalid);
    assert_eq!(kind(db.snapshot().unwrap().map(NEW)), ErrorKind::Invalid);
    assert_eq!(kind(db.begin().unwrap().map(NEW)), ErrorKind::Invalid);
    assert_eq!(kind(early.get(1)), ErrorKind::Invalid);
    assert_eq!(db.maps().unwrap()[0].types, "key=u8 value=postcard");
    db.adopt_map(NEW).unwrap();
    assert_eq!(early.get(1).unwrap().unwrap().limit, ROW.balance);
    assert_eq!(kind(db.map(OLD)), ErrorKind::Invalid);
}

#[test]
fn watch_and_history_refuse_the_changes_that_another_struct_has_written() {
    let db = super::with_history().open_in_memory().unwrap();
    let mut watch = db.watch(OLD).unwrap();
    db.map(OLD).unwrap().put(1, &ROW).unwrap();
    db.update(|txn| {
        txn.drop_map("accounts")?;
        let (limit, balance) = (1, 2);
        txn.map(NEW)?.put(1, &New { limit, balance })
    })
    .unwrap();
    let first = watch.next().unwrap().unwrap().revision;
    assert_eq!(kind(watch.next().unwrap()), ErrorKind::Invalid);
    assert!(watch.next().is_none());
    assert_eq!(kind(db.history(NEW, 1).next().unwrap()), ErrorKind::Invalid);
    assert_eq!(db.history(NEW, first + 1).flatten().count(), 1);
    assert_eq!(db.raw().history(NEW, 1).flatten().count(), 2);
}

#[test]
fn map_of_an_earlier_release_opens_and_any_put_records_its_layout() {
    let db = Db::in_memory().unwrap();
    let puts: [&dyn Fn() -> Result<()>; 4] = [
        &|| db.map(OLD)?.put(2, &ROW),
        &|| db.map(OLD)?.replace(2, &ROW).map(drop),
        &|| db.transact(|txn| txn.map(OLD)?.put(2, &ROW)),
        &|| {
            let mut batch = Batch::new();
            batch.put_in(&db.map(OLD)?, 2, &ROW)?;
            db.submit(batch).wait().map(drop)
        },
    ];
    for put in puts {
        let stored: [(&str, &[u8]); 2] = [
            (".m/accounts", b"flotilla-map key=u8 value=postcard"),
            (".m/accounts/\x01", b"\x05\xe8\x07"),
        ];
        db.raw().load(stored).unwrap();
        let (other, mut batch) = (db.map(OLD).unwrap(), Batch::new());
        assert_eq!(other.get(1).unwrap(), Some(ROW));
        put().unwrap();
        assert_eq!(kind(db.map(NEW)), ErrorKind::Invalid);
        batch.delete_in(&other, 2).unwrap();
        db.submit(batch).wait().unwrap();
        assert_eq!(other.len().unwrap(), 1);
    }
}
