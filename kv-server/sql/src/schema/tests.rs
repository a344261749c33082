use bytes::Bytes;
use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Type, Value, code};

use super::codec::{Descriptor, decode};
use super::{
    Check, Column, Expression, Identity, Index, Part, Sequence, SequenceState, Source, Table,
};

const TABLE: &str = "0174 0000000174 00004001 00000003
    0000000161 00000017 ffffffff 0d 0000000131 00000000 00000003110101
    0000000162 00000413 00000009 00 00000000 0000000161 0000000411010278
    00000000 00000010 ffffffff 02 00000000 00000000 00000003110101
    00000002
    00004002 0000000170 00004001 03 00000000 00000001 00000017 00 00000000 00000000
    00004003 0000000169 00004004 05 00000003613e30 00000001 00000019 07 0000000162
    00000001 0000000163 00000003613c39";
const SEQUENCE: &str = "0173 0000000173 00000015
    0000000000000005 fffffffffffffffe 0000000000000001 0000000000000009 01 00004000 00000002 00000003";

fn bytes(hexadecimal: &str) -> Bytes {
    let digits: String = hexadecimal.split_whitespace().collect();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn expression(text: &str) -> Expression {
    Expression::parse(text).unwrap()
}

/// A table in which every field and flag of the format occurs.
fn table() -> Table {
    let mut columns = vec![
        Column::new("a", Type::INT4, -1),
        Column::new("b", Type::VARCHAR, 9),
        Column::new("", Type::BOOL, -1),
    ];
    columns[0].is_not_null = true;
    columns[0].identity = Some(Identity::Always);
    columns[0].default = Some(expression("1"));
    columns[1].generated = Some(expression("a"));
    columns[1].missing = Value::text("x");
    columns[2].is_dropped = true;
    let key = Index {
        oid: 0x4002,
        name: "p".to_owned(),
        storage: 0x4001,
        parts: vec![Part {
            source: Source::Column(0),
            ty: Type::INT4,
            order: Order::NOT_NULL,
        }],
        is_unique: true,
        nulls_are_equal: false,
        is_constraint: true,
        predicate: None,
    };
    let index = Index {
        oid: 0x4003,
        name: "i".to_owned(),
        storage: 0x4004,
        parts: vec![Part {
            source: Source::Expression(expression("b")),
            ty: Type::TEXT,
            order: Order {
                is_descending: true,
                nulls_first: true,
                is_nullable: true,
            },
        }],
        is_unique: true,
        nulls_are_equal: true,
        is_constraint: false,
        predicate: Some(expression("a>0")),
    };
    Table {
        oid: 0x4000,
        name: "t".to_owned(),
        version: 0,
        storage: 0x4001,
        columns,
        primary_key: Some(key),
        indexes: vec![index],
        checks: vec![Check {
            name: "c".to_owned(),
            expression: expression("a<9"),
        }],
    }
}

#[test]
fn table_has_fixed_bytes_and_decodes_to_itself() {
    let mut table = table();
    assert_eq!(table.encode(), bytes(TABLE));
    let Ok(Descriptor::Table(decoded)) = decode(table.oid, &bytes(TABLE)) else {
        panic!("no table");
    };
    table.version = decoded.version;
    assert_eq!(format!("{decoded:?}"), format!("{table:?}"));
}

#[test]
fn sequence_has_fixed_bytes_and_decodes_to_itself() {
    let sequence = Sequence {
        oid: 0x4005,
        name: "s".to_owned(),
        ty: Type::INT2,
        start: 5,
        step: -2,
        min: 1,
        max: 9,
        cycles: true,
        owner: Some((0x4000, 2)),
        generation: 3,
    };
    assert_eq!(sequence.encode(), bytes(SEQUENCE));
    let decoded = decode(sequence.oid, &bytes(SEQUENCE));
    assert!(matches!(decoded, Ok(Descriptor::Sequence(decoded)) if decoded == sequence));
    assert_eq!(sequence.state_key(), bytes("00000002 00004005 00000003"));
    let (last, is_called) = (-2, true);
    let state = SequenceState { last, is_called };
    assert_eq!(state.encode(), bytes("fffffffffffffffe 01"));
    assert_eq!(SequenceState::decode(&state.encode()), Ok(state));
    assert!(SequenceState::decode(&state.encode()[1..]).is_err());
}

#[test]
fn descriptor_that_is_cut_extended_or_of_a_later_format_is_refused() {
    for stored in [TABLE, SEQUENCE].map(bytes) {
        let cut = (0..stored.len()).map(|length| stored[..length].to_vec());
        let others = [[&stored[..], &[0]].concat(), [&[2], &stored[1..]].concat()];
        for damaged in cut.chain(others) {
            let error = decode(1, &damaged).err().map(|error| error.code);
            assert_eq!(error, Some(code::DATA_CORRUPTED), "{damaged:?}");
        }
    }
}

#[test]
fn descriptor_with_a_flipped_bit_is_refused_or_has_valid_positions() {
    let stored = bytes(TABLE);
    for bit in 0..stored.len() * 8 {
        let mut damaged = stored.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        match decode(1, &damaged) {
            Ok(Descriptor::Table(table)) => {
                let parts = table.all_indexes().flat_map(|index| &index.parts);
                assert!(parts.filter_map(Part::column).all(|position| position < 3));
            }
            Ok(Descriptor::Sequence(_)) => panic!("bit {bit} made a sequence"),
            Err(error) => assert_eq!(error.code, code::DATA_CORRUPTED),
        }
    }
}

#[test]
fn keys_of_rows_and_entries_have_fixed_bytes() {
    let table = table();
    let row_key = table.row_key(&[Value::Int(1)]).unwrap().unwrap();
    assert_eq!(row_key, bytes("00004001 8000000000000001"));
    let mut index = table.indexes[0].clone();
    for (is_unique, key, value) in [
        (true, "00004004 01 87ff", "00 8000000000000001"),
        (false, "00004004 01 87ff 8000000000000001", "01 0008"),
    ] {
        index.is_unique = is_unique;
        let (key, value) = (bytes(key), bytes(value));
        assert_eq!(table.row_key_of_entry(&key, &value).unwrap(), row_key);
        assert_eq!(index.entry(&[Value::text("x")], &row_key), Ok((key, value)));
    }
}
