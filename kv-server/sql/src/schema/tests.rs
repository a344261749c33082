use bytes::Bytes;
use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Type, Value, code};

use flotilla_sql_syntax::ast::{OnCommit, ReferentialAction};

use super::codec::decode;
use super::{
    Check, Column, Definition, Expression, ForeignKey, Identity, Index, Kind, Named, Object, Part,
    Sequence, SequenceState, Source, Table, Timing, View,
};

const TABLE: &str = "0274 00004000 00000898 0000000174 02 00004001 00000003
    0000000161 00000017 ffffffff 01 00 0100 01 0000000131 0000000100004005 00 00000000 00
    0000000162 00000413 00000009 00 00 00 00 01 0000000161 0000000100004005 00004006 010000000143
    00000000 00000010 ffffffff 00 01 00 00 00 00000000 00
    01 00004002 0000000170 00004001 00000001 00 00000000 00000017 000000 00 00
    01 00 01 00 00 00 00000000 00 00000000
    00000001 00004003 0000000169 00004004 00000001 01 0000000162 0000000100004005 00000019 010101
    010000000143 01000000016f 01 01 00 01 00000003613e30 0000000100004005 01 01 0000000100000001 01
    00000001000000016f
    00000001 00004007 0000000163 00000003613c39 0000000100004005 01
    00000001 00004008 0000000166 0000000100000001 00004009 0000400a 0000000100000004 01 02 04 02 00
    00000006 01 0000000171 00000001 00004009 00000005 00000001 00004000 00000001 000000016e
    000000010000000177 0102 110301020378";
const SEQUENCE: &str = "0273 00004005 00000898 0000000173 01000000016e 00000015
    0000000000000005 fffffffffffffffe 0000000000000001 0000000000000009 01 0000000000000004
    01 00004000 00000002 01 00000003";
const ENUM: &str = "026e 40008000 00000898 0000000165 00 03 00000001 ffffffffffffffff 0000000161";

fn bytes(hexadecimal: &str) -> Bytes {
    let digits: String = hexadecimal.split_whitespace().collect();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn hex(object: Object) -> String {
    object
        .encode()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn expression(text: &str) -> Expression {
    Expression::parse(text, vec![0x4005]).unwrap()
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
    columns[1].default_oid = 0x4006;
    columns[1].collation = Some("C".to_owned());
    let key = Index {
        oid: 0x4002,
        name: "p".to_owned(),
        storage: 0x4001,
        parts: vec![Part::new(Source::Column(0), Type::INT4, Order::NOT_NULL)],
        is_unique: true,
        is_constraint: true,
        ..Index::default()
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
            collation: Some("C".to_owned()),
            operator_class: Some("o".to_owned()),
        }],
        is_unique: true,
        nulls_are_equal: true,
        is_constraint: false,
        predicate: Some(expression("a>0")),
        timing: Timing::InitiallyImmediate,
        is_filling: true,
        included: vec![1],
        is_hash: true,
        options: vec!["o".to_owned()],
    };
    Table {
        triggers: Vec::new(),
        composite: Default::default(),
        oid: 0x4000,
        name: "t".to_owned(),
        version: 0,
        statistics: None,
        storage: 0x4001,
        columns,
        primary_key: Some(key),
        indexes: vec![index],
        checks: vec![Check {
            oid: 0x4007,
            name: "c".to_owned(),
            expression: expression("a<9"),
            is_valid: true,
        }],
        foreign_keys: vec![ForeignKey {
            oid: 0x4008,
            name: "f".to_owned(),
            columns: vec![1],
            parent: 0x4009,
            index: 0x400A,
            referenced: vec![4],
            is_match_full: true,
            on_delete: ReferentialAction::Cascade,
            on_update: ReferentialAction::SetDefault,
            timing: Timing::InitiallyDeferred,
            is_valid: false,
        }],
        schema: 2200,
        kind: Kind::MaterializedView,
        view: Some(View {
            text: "q".to_owned(),
            uses: vec![(0x4009, 5)],
            ..View::default()
        }),
        references: 6,
        comments: [((0x4000, 1), "n".to_owned())].into(),
        options: vec!["w".to_owned()],
        on_commit: Some(OnCommit::Drop),
    }
}

#[test]
fn table_has_fixed_bytes_and_decodes_to_itself() {
    let mut table = table();
    assert_eq!(
        hex(Object::Table(table.clone().into())),
        TABLE.replace([' ', '\n'], "")
    );
    let Ok(Object::Table(decoded)) = decode(table.oid, &bytes(TABLE)) else {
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
        schema: 2200,
        comment: Some("n".to_owned()),
        is_identity: true,
        cache: 4,
    };
    assert_eq!(
        hex(Object::Sequence(sequence.clone().into())),
        SEQUENCE.replace([' ', '\n'], "")
    );
    let decoded = decode(sequence.oid, &bytes(SEQUENCE));
    assert!(matches!(decoded, Ok(Object::Sequence(decoded)) if *decoded == sequence));
    assert_eq!(sequence.state_key(), bytes("00000002 00004005 00000003"));
    let (last, is_called) = (-2, true);
    let state = SequenceState { last, is_called };
    assert_eq!(state.encode(), bytes("fffffffffffffffe 01"));
    assert_eq!(SequenceState::decode(&state.encode()), Ok(state));
    assert!(SequenceState::decode(&state.encode()[1..]).is_err());
}

#[test]
fn enum_has_fixed_bytes() {
    let labels = Definition::Enum(vec![(-1, "a".to_owned())]);
    let named = Named::new(Type::enumeration(0x4000).0, 2200, "e", labels);
    assert_eq!(hex(Object::Named(named.into())), ENUM.replace(' ', ""));
}

#[test]
fn descriptor_that_is_cut_extended_or_of_a_later_format_is_refused() {
    for (stored, oid) in
        [TABLE, SEQUENCE, ENUM]
            .map(bytes)
            .into_iter()
            .zip([0x4000, 0x4005, 0x4000_8000])
    {
        assert!(decode(oid, &stored).is_ok());
        let cut = (0..stored.len()).map(|length| stored[..length].to_vec());
        let others = [[&stored[..], &[0]].concat(), [&[3], &stored[1..]].concat()];
        for damaged in cut.chain(others) {
            let error = decode(oid, &damaged).err().map(|error| error.code);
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
        match decode(0x4000, &damaged) {
            Ok(Object::Table(table)) => {
                let parts = table.all_indexes().flat_map(|index| &index.parts);
                assert!(parts.filter_map(Part::column).all(|position| position < 3));
            }
            Ok(other) => panic!("bit {bit} made {other:?}"),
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
