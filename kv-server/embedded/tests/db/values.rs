//! Random keys and values of typed tables: each reads back exactly, or is refused.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Debug;

use flotilla::{Db, ErrorKind, Key};
use flotilla_effort::pick;
use raft_log::vfs::sim::Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(super) trait Random {
    fn random(rng: &mut Rng) -> Self;
}

macro_rules! random {
    ($($type:ty $([$($part:ident),*])? = |$rng:pat_param| $value:expr;)*) => {$(
        impl$(<$($part: Random),*>)? Random for $type {
            fn random($rng: &mut Rng) -> Self {
                $value
            }
        }
    )*};
}

macro_rules! random_integers {
    ($($type:ty),*) => {$(random! {
        $type = |rng| {
            let bits = u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64());
            let any = (bits >> rng.below(128)) as $type;
            one_of(rng, [0, <$type>::MIN, <$type>::MAX, any, any, !any])
        };
    })*};
}

fn one_of<T, const N: usize>(rng: &mut Rng, all: [T; N]) -> T {
    all.into_iter().nth(rng.below(N as u64) as usize).unwrap()
}

fn any<T: Random>(rng: &mut Rng) -> T {
    T::random(rng)
}

random_integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

#[derive(Debug, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, Serialize, Deserialize)]
struct Wrapper<T>(T);

#[derive(Debug, Serialize, Deserialize)]
enum Tagged<T> {
    Unit,
    Newtype(T),
    Tuple(T, bool),
    Struct { field: T },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Inner<T> {
    Unit,
    Struct { field: T },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged<A, B> {
    First(A),
    Second(B),
}

#[derive(Debug, Serialize, Deserialize)]
struct Flat<T> {
    id: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, T>,
}

random! {
    () = |_| ();
    Unit = |_| Unit;
    bool = |rng| rng.chance(1, 2);
    char = |rng| {
        let any = char::from_u32(rng.below(0x11_0000) as u32).unwrap_or('a');
        one_of(rng, ['\0', '\u{1}', '/', '"', '\\', char::MAX, any])
    };
    String = |rng| any::<Vec<char>>(rng).into_iter().collect();
    f64 = |rng| {
        let (bits, plain) = (f64::from_bits(rng.next_u64()), rng.below(10_000) as f64 * 1.1 / 7.0);
        let edge = one_of(rng, [0.0, f64::MAX, 5e-324, f64::MIN_POSITIVE, f64::INFINITY, f64::NAN]);
        one_of(rng, [bits, bits, bits, plain, plain, edge, -edge])
    };
    f32 = |rng| {
        let bits = f32::from_bits(rng.next_u64() as u32);
        // The last one changes if it is parsed as `f64` first.
        let edge = one_of(rng, [0.0, f32::MAX, 1e-45, f32::INFINITY, f32::NAN, 7.038_531e-26]);
        one_of(rng, [bits, bits, bits, edge, -edge])
    };
    Option<T> [T] = |rng| rng.chance(2, 3).then(|| any(rng));
    Vec<T> [T] = |rng| (0..rng.below(4)).map(|_| any(rng)).collect();
    (A, B) [A, B] = |rng| (any(rng), any(rng));
    BTreeMap<i64, T> [T] = |rng| any::<Vec<(i64, T)>>(rng).into_iter().collect();
    Wrapper<T> [T] = |rng| Wrapper(any(rng));
    Tagged<T> [T] = |rng| {
        let all = [Tagged::Unit, Tagged::Newtype(any(rng)), Tagged::Tuple(any(rng), true), Tagged::Struct { field: any(rng) }];
        one_of(rng, all)
    };
    Inner<T> [T] = |rng| any::<Option<T>>(rng).map_or(Inner::Unit, |field| Inner::Struct { field });
    Untagged<A, B> [A, B] = |rng| if any(rng) { Untagged::First(any(rng)) } else { Untagged::Second(any(rng)) };
    Flat<T> [T] = |rng| Flat { id: any(rng), rest: [(one_of(rng, ["id", "a", "b"]).to_owned(), any(rng))].into() };
}

/// Returns the refused values. `Debug` shows the difference between any two values here, except between two NaNs.
fn refusals<V: Random + Debug + Serialize + DeserializeOwned>(db: &Db) -> Vec<String> {
    let (table, name) = (db.table::<u64, V>("values"), std::any::type_name::<V>());
    let (mut txn, mut refused) = (db.begin().unwrap(), Vec::new());
    let (mut rows, count) = (txn.table(&table), pick(300, 3_000, 300_000));
    for seed in 0..count {
        let value = V::random(&mut Rng::new(seed));
        match rows.put(&0, &value) {
            Ok(()) => {
                let found = rows.get(&0).unwrap().unwrap();
                assert_eq!(
                    format!("{found:?}"),
                    format!("{value:?}"),
                    "{name}, seed {seed}"
                );
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Invalid);
                refused.push(format!("{value:?}"));
            }
        }
    }
    assert!(refused.len() < count as usize, "{name}");
    refused
}

#[test]
fn random_value_reads_back_exactly_or_is_refused_for_a_reason() {
    let db = Db::temporary().unwrap();
    macro_rules! check {
        ($($type:ty),* => $reasons:expr) => {$(
            let refused = refusals::<$type>(&db);
            let reasons: &[&str] = &$reasons;
            assert_eq!(refused.is_empty(), reasons.is_empty(), "{}: {refused:?}", stringify!($type));
            for value in refused {
                assert!(reasons.iter().any(|reason| value.contains(reason)), "{value}");
            }
        )*};
    }
    check!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128, bool, char, String, (), Unit => []);
    check!(Option<u8>, Option<Vec<()>>, Tagged<Option<String>>, Inner<i64>, Untagged<u8, String> => []);
    check!(f64, f32, Option<f64>, Option<f32>, Vec<Option<f64>>, BTreeMap<i64, Option<f32>> => ["NaN", "inf"]);
    check!(Tagged<Option<f64>>, Inner<Option<f64>>, (Wrapper<Option<f64>>, u8) => ["NaN", "inf"]);
    check!(Inner<f32>, Untagged<f32, String> => ["NaN", "inf", "7.038531e-26"]);
    check!(Option<Option<u8>>, Vec<Option<Option<bool>>>, Tagged<Option<Option<char>>> => ["Some(None)"]);
    check!(Option<()>, Option<Unit>, Option<Wrapper<Option<u8>>> => ["Some(())", "Some(Unit)", "Wrapper(None)"]);
    check!(Untagged<u8, i64>, Untagged<String, char>, Untagged<Option<u8>, ()> => ["Second"]);
    check!(Untagged<f64, u64>, Untagged<f32, f64> => ["Second", "NaN", "inf", "7.038531e-26"]);
    check!(Flat<u8> => ["\"id\""]);
}

#[test]
fn collections_without_an_order_are_accepted() {
    let db = Db::temporary().unwrap();
    let set = |n: u32| (0..n).map(|n| (n % 2 == 0).then_some(n)).collect();
    let value: HashMap<_, (f64, HashSet<_>)> =
        (0..50).map(|n| (n, (f64::from(n) / 7.0, set(n)))).collect();
    let table = db.table("maps");
    table.put(&1_u64, &value).unwrap();
    assert_eq!(table.get(&1).unwrap(), Some(value));
}

#[test]
fn values_that_releases_stored_still_read() {
    let db = Db::temporary().unwrap();
    let table = db.table::<u64, Vec<Option<f64>>>("floats");
    db.put(
        table.key(&1),
        "[1.2571428571428573,null,-0.0,1.7976931348623157e+308]",
    )
    .unwrap();
    let wanted = [
        Some(1.257_142_857_142_857_3),
        None,
        Some(-0.0),
        Some(f64::MAX),
    ];
    assert_eq!(
        format!("{:?}", table.get(&1).unwrap().unwrap()),
        format!("{wanted:?}")
    );
}

fn check_keys<K: Random + Key + Ord + Debug>(db: &Db) {
    let (table, mut rng) = (db.table::<K, usize>("keys"), Rng::new(1));
    let keys: BTreeSet<K> = (0..pick(300, 3_000, 30_000))
        .map(|_| any(&mut rng))
        .collect();
    let mut txn = db.begin().unwrap();
    let mut rows = txn.table(&table);
    for (place, key) in keys.iter().enumerate() {
        rows.put(key, &place).unwrap();
    }
    let found: Vec<_> = rows.iter().map(Result::unwrap).collect();
    assert_eq!(found, keys.into_iter().zip(0..).collect::<Vec<_>>());
}

#[test]
fn random_keys_of_each_type_read_back_in_order() {
    let db = Db::temporary().unwrap();
    macro_rules! check {
        ($($type:ty),*) => {$(
            check_keys::<$type>(&db);
            check_keys::<($type, u64)>(&db);
            check_keys::<($type, i64)>(&db);
            check_keys::<($type, String)>(&db);
        )*};
    }
    check!(u64, i64, String, (String, String));
    check_keys::<(String, (i64, String))>(&db);
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Id([u8; 4]);

impl Key for Id {
    fn write(&self, out: &mut Vec<u8>, _: bool) {
        out.extend(self.0);
    }

    fn read(bytes: &mut &[u8], _: bool) -> Option<Self> {
        Some(Self(bytes.split_off(..4)?.try_into().ok()?))
    }
}

random! {
    Id = |rng| Id([(); 4].map(|()| one_of(rng, [0, 0xff, b'/', b'a'])));
}

fn check_binary_keys<K: Random + Key + Ord + Debug>(db: &Db) {
    let (table, mut rng) = (db.table::<K, ()>("files"), Rng::new(2));
    let keys: BTreeSet<K> = (0..2_000).map(|_| any(&mut rng)).collect();
    let mut txn = db.begin().unwrap();
    let mut rows = txn.table(&table);
    keys.iter().for_each(|key| rows.put(key, &()).unwrap());
    let (listed, errors): (Vec<_>, Vec<_>) = rows.iter().partition(Result::is_ok);
    assert!(!errors.is_empty());
    assert_eq!(listed.len() + errors.len(), keys.len());
    assert!(listed.into_iter().all(|row| keys.contains(&row.unwrap().0)));
    assert!(keys.iter().all(|key| rows.get(key).unwrap().is_some()));
}

#[test]
fn binary_key_after_a_string_is_listed_or_reported_and_never_skipped() {
    let db = Db::temporary().unwrap();
    check_binary_keys::<(String, Id)>(&db);
    check_binary_keys::<((u64, String), (Id, i64))>(&db);

    // Such keys in a table within another one still do not disturb the outer one.
    let inner = db.raw().table::<(String, Id), ()>("jobs/files");
    inner
        .put(&("a long name of a tenant".to_owned(), Id([0xff; 4])), &())
        .unwrap();
    inner.put(&("a".to_owned(), Id([0xff; 4])), &()).unwrap();
    assert_eq!(db.table::<u64, ()>("jobs").range(..).count(), 0);
}
