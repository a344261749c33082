//! Properties of seeded random values, which are mutations of the recorded inputs.

use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::key::{self, Order};
use flotilla_sql_types::row::{self, Row};
use flotilla_sql_types::{
    Numeric, Type, Value, calendar, compare, from_binary, from_text, shape, to_text, write_binary,
};

use super::{context, hex};

/// A xorshift generator. The seeds are fixed, so every run has the same cases.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % bound
    }

    /// Replaces a few bytes by a few of `donor`.
    fn mutate(&mut self, bytes: &[u8], donor: &[u8]) -> Vec<u8> {
        let (at, from) = (self.below(bytes.len() + 1), self.below(donor.len() + 1));
        let inserted = donor[from..].iter().take(self.below(4));
        let rest = bytes[at..].iter().skip(self.below(3));
        bytes[..at]
            .iter()
            .chain(inserted)
            .chain(rest)
            .copied()
            .collect()
    }

    fn number(&mut self) -> Numeric {
        let alphabet = [&b"0123456789"[..], b"09", b"0000005", b"9"][self.below(4)];
        let digits = (0..=self.below(60)).map(|_| char::from(alphabet[self.below(alphabet.len())]));
        let digits: String = digits.collect();
        let text = format!("{}{digits}e-{}", ["", "-"][self.below(2)], self.below(30));
        Numeric::parse(&text).expect("the text is a number")
    }
}

/// Returns each type with null and with those mutated inputs that it accepts.
fn samples(random: &mut Random) -> Vec<(Type, Vec<Value>)> {
    let cx = context();
    let sections = include_str!("../inputs.txt")
        .split("\n== ")
        .skip(1)
        .map(|section| {
            let (header, body) = section.split_once('\n').expect("a section has inputs");
            let name = header.split(':').next().unwrap_or_default();
            let (ty, _) = Type::by_name(name, &[]).expect("the type exists");
            let inputs: Vec<_> = body.split(['|', '\n']).collect();
            let mut values = vec![Value::Null];
            values.extend(
                inputs
                    .iter()
                    .filter_map(|input| from_text(ty, input, &cx).ok()),
            );
            for _ in 0..1500 {
                let [input, donor] =
                    [(); 2].map(|()| inputs[random.below(inputs.len())].as_bytes());
                let once = random.mutate(input, donor);
                for bytes in [random.mutate(&once, "-+.:9é\\\" ".as_bytes()), once] {
                    values.extend(from_text(ty, &String::from_utf8_lossy(&bytes), &cx));
                }
            }
            values.retain(|value| value.memory_size() < 1000);
            values.truncate(300);
            (ty, values)
        });
    sections.collect()
}

fn key_of(ty: Type, value: &Value, order: Order) -> Vec<u8> {
    let mut bytes = Vec::new();
    key::write(ty, value, order, &mut bytes);
    bytes
}

fn binary_of(ty: Type, value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_binary(ty, value, &mut bytes);
    bytes
}

fn row_of(types: &[Type], values: &[Value]) -> Vec<u8> {
    let mut bytes = Vec::new();
    row::write(types, values, &mut bytes);
    bytes
}

#[test]
fn keys_sort_as_values_and_read_back() {
    for (ty, mut values) in samples(&mut Random(1)) {
        values.sort_by(|a, b| compare(ty, a, b));
        for is_descending in [false, true] {
            let order = Order {
                is_descending,
                nulls_first: is_descending,
                is_nullable: true,
            };
            for (a, b) in values.iter().zip(&values[1..]) {
                let (x, y) = (key_of(ty, a, order), key_of(ty, b, order));
                let [p, q] = [a, b].map(|value| {
                    let mut bytes = Vec::new();
                    key::write_sorted(ty, value, order, &mut bytes);
                    bytes
                });
                let found = if is_descending { q.cmp(&p) } else { p.cmp(&q) };
                assert_eq!(found, compare(ty, a, b), "{ty} {a:?} {b:?}");
                assert_eq!(x == y, p == q, "{ty} {a:?} {b:?}");
                if key::keeps_order(ty) || !(shape::is_shaped(a) || shape::is_shaped(b)) {
                    assert_eq!(x.cmp(&y), p.cmp(&q), "{ty} {a:?} {b:?}");
                }
                let both = [&x[..], &y].concat();
                let mut rest = &both[..];
                assert!(
                    compare(ty, &key::read(ty, order, &mut rest).unwrap(), a).is_eq(),
                    "{a:?}"
                );
                assert_eq!(rest, y);
            }
        }
    }
}

#[test]
fn text_binary_and_rows_read_back() {
    let cx = context();
    for (ty, values) in samples(&mut Random(2)) {
        let bytes = row_of(&vec![ty; values.len()], &values);
        let row = Row::new(&bytes).unwrap();
        assert_eq!((row.len(), row.get(0, ty)), (values.len(), Ok(Value::Null)));
        assert_eq!(row.get(values.len(), ty), Ok(Value::Null));
        for (position, value) in values.iter().enumerate().skip(1) {
            let text = to_text(ty, value, &cx);
            let binary = binary_of(ty, value);
            for copy in [
                from_text(ty, &text, &cx),
                from_binary(ty, &binary),
                row.get(position, ty),
            ] {
                assert_eq!(
                    copy.map(|copy| to_text(ty, &copy, &cx)),
                    Ok(text.clone()),
                    "{ty}"
                );
            }
        }
    }
}

#[test]
fn damaged_bytes_give_an_error_or_a_usable_value() {
    let cx = context();
    let random = &mut Random(3);
    let samples = samples(random);
    for &(ty, ref values) in &samples {
        for value in values {
            let row = row_of(&[ty, ty], &[value.clone(), value.clone()]);
            assert!(Row::new(&row[..random.below(row.len())]).is_err());
            let mut damage =
                |bytes: &[u8]| random.mutate(bytes, &[0, 1, 0x7F, 0xFF, 0xFF, 0x80, 0]);
            let stored = [
                Row::new(&damage(&row)).and_then(|row| row.get(1, ty)),
                key::read(
                    ty,
                    Order::ASCENDING,
                    &mut &damage(&key_of(ty, value, Order::ASCENDING))[..],
                ),
            ];
            assert!(
                stored
                    .iter()
                    .all(|result| result.as_ref().err().is_none_or(|e| e.code == "XX001"))
            );
            let sent = from_binary(ty, &damage(&binary_of(ty, value)));
            for value in stored.into_iter().chain([sent]).flatten() {
                let to = samples[random.below(samples.len())].0;
                let cast = cast::find(ty, to, Coercion::Explicit);
                to_text(ty, &value, &cx);
                if let Some(Ok(result)) = cast.map(|cast| cast.apply(value, &cx)) {
                    to_text(to, &result, &cx);
                }
            }
        }
    }
}

/// PostgreSQL makes a string with a zero byte here, which its own input functions refuse. A zero
/// would end a text within a key.
#[test]
fn empty_char_becomes_a_bpchar_without_a_zero_byte() {
    let cast = cast::find(Type::CHAR, Type::BPCHAR, Coercion::Assignment).unwrap();
    let value = cast.apply(Value::text(""), &context()).unwrap();
    assert_eq!(value.as_str(), Some(""));
}

#[test]
fn quotient_and_remainder_restore_the_dividend() {
    let random = &mut Random(4);
    for _ in 0..5000 {
        let (a, b) = (random.number(), random.number());
        assert_eq!(a.add(&b).unwrap().sub(&b).unwrap(), a, "{a} {b}");
        let (floor, ceil) = (a.floor().unwrap(), a.ceil().unwrap());
        assert!(
            floor <= a && a <= ceil && ceil.sub(&floor).unwrap() <= 1.into(),
            "{a}"
        );
        if !b.is_zero() {
            let (quotient, rest) = (a.div_trunc(&b).unwrap(), a.rem(&b).unwrap());
            assert_eq!(quotient.mul(&b).unwrap().add(&rest).unwrap(), a, "{a} {b}");
            assert!(
                rest.abs() < b.abs() && rest.signum() * a.signum() >= 0,
                "{a} {b}"
            );
        }
    }
}

#[test]
fn each_day_of_two_cycles_follows_the_one_before() {
    let mut days = calendar::days_from_civil(-400, 1, 1);
    for (year, month) in (-400..400).flat_map(|year| (1..=12).map(move |month| (year, month))) {
        for day in 1..=calendar::days_in_month(year, month) {
            assert_eq!(calendar::civil_from_days(days), (year, month, day));
            days += 1;
        }
    }
}

/// These bytes are on disks. See `docs/internals/format.md`.
#[test]
fn stored_forms_keep_their_bytes() {
    let cx = context();
    for (name, text, key, row) in [
        ("bool", "t", "01", "11010201"),
        ("int4", "-129", "7fffffffffffff7f", "110104ff7f"),
        ("float4", "1", "bff0000000000000", "1101103ff0000000000000"),
        ("numeric", "-1.230", "027ffffff2e0ff", "1101080003fb32"),
        ("numeric", "NaN", "06", "1101120100000000c0000000"),
        ("bpchar", "a ", "6100", "1101046120"),
        ("bytea", "\\x000102", "010101020200", "110106000102"),
        ("date", "2000-01-02", "80000001", "11010800000001"),
        (
            "timestamp",
            "2000-01-01",
            "8000000000000000",
            "1101100000000000000000",
        ),
        (
            "interval",
            "1 us",
            "80000000000000000000000000000001",
            "11012000000000000000010000000000000000",
        ),
        ("jsonb", "[true]", "05000000010401", "11010e015b747275655d"),
        ("_text", "{a,NULL}", "0161000200", "11010a1102020361"),
    ] {
        let ty = Type::by_name(name, &[]).unwrap().0;
        let value = from_text(ty, text, &cx).unwrap();
        assert_eq!(hex(&key_of(ty, &value, Order::NOT_NULL)), key, "{text}");
        assert_eq!(hex(&row_of(&[ty], &[value])), row, "{text}");
    }
}
