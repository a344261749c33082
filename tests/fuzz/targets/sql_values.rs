#![no_main]

use std::sync::Arc;

use flotilla_sql_types::composite::Composite;
use flotilla_sql_types::key::{self, Order};
use flotilla_sql_types::row::{self, Row};
use flotilla_sql_types::{
    Context, Host, Names, Result, Type, compare, from_binary, from_text, functions,
    names_to_numbers, to_text, utf8, write_binary,
};

const TYPES: [Type; 27] = [
    Type::BOOL,
    Type::INT2,
    Type::INT4,
    Type::INT8,
    Type::OID,
    Type::FLOAT4,
    Type::FLOAT8,
    Type::NUMERIC,
    Type::TEXT,
    Type::BPCHAR,
    Type::CHAR,
    Type::NAME,
    Type::BYTEA,
    Type::UUID,
    Type::DATE,
    Type::TIME,
    Type::TIMESTAMP,
    Type::TIMESTAMPTZ,
    Type::INTERVAL,
    Type::JSON,
    Type::JSONB,
    Type::INET,
    Type::CIDR,
    Type::BIT,
    Type::VARBIT,
    Type::TIMETZ,
    Type::JSONPATH,
];

struct FixedHost;

impl Host for FixedHost {
    fn now_us(&self) -> i64 {
        0
    }

    fn random(&self) -> u64 {
        0
    }

    fn check_cancel(&self) -> Result<()> {
        Ok(())
    }
}

/// Has the composite types of the relations 1 and 2. The second contains the first.
struct FixedCatalog;

impl Names for FixedCatalog {
    fn number(&self, _: Type, text: &str) -> Result<i64> {
        Ok(text.len() as i64)
    }

    fn text(&self, _: Type, number: i64) -> String {
        number.to_string()
    }

    fn fields(&self, ty: Type) -> Option<Arc<Composite>> {
        let types = [
            Type::TEXT,
            if ty.relation()? == 2 {
                Type::row_of(1).array()?
            } else {
                Type::INT4
            },
        ];
        Some(Arc::new(Composite {
            shape: types.map(|ty| (ty.0.to_string(), ty)).into(),
            modifiers: vec![-1; 2],
            declared: types.map(|ty| (ty.0, ty.element().map(|it| it.0))).into(),
        }))
    }
}

fn check_with_catalog(input: &[u8]) {
    let cx = Context {
        names: Some(Arc::new(FixedCatalog)),
        ..Context::new(Arc::new(FixedHost))
    };
    let (ty, text) = (Type::row_of(2), utf8(input).unwrap_or_default());
    let _ = from_text(Type::ACLITEM, text, &cx);
    let binary = from_binary(ty, input)
        .and_then(|mut value| names_to_numbers(ty, &mut value, &cx).map(|()| value));
    for value in [binary, from_text(ty, text, &cx)].into_iter().flatten() {
        assert_eq!(
            from_text(ty, &to_text(ty, &value, &cx), &cx),
            Ok(value.clone())
        );
        let mut stored = Vec::new();
        row::write(&[ty], std::slice::from_ref(&value), &mut stored);
        assert_eq!(Row::new(&stored).and_then(|row| row.get(0, ty)), Ok(value));
    }
}

// The first byte chooses the type, an array of it (32), and the binary form (64). The rest is a value from a client.
libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Some((&choice, input)) = data.split_first() else {
        return;
    };
    check_with_catalog(input);
    let ty = TYPES[usize::from(choice & 31) % TYPES.len()];
    let ty = ty.array().filter(|_| choice & 32 != 0).unwrap_or(ty);
    let cx = Context::new(Arc::new(FixedHost));
    let parsed = match choice & 64 {
        0 => utf8(input).and_then(|text| from_text(ty, text, &cx)),
        _ => from_binary(ty, input),
    };
    let Ok(value) = parsed else { return };
    let (text, mut binary, mut stored) = (to_text(ty, &value, &cx), Vec::new(), Vec::new());
    write_binary(ty, &value, &mut binary);
    let copy = from_binary(ty, &binary).expect("the binary form reads back");
    assert_eq!(to_text(ty, &copy, &cx), text);
    row::write(&[ty], std::slice::from_ref(&value), &mut stored);
    let copy = Row::new(&stored)
        .and_then(|row| row.get(0, ty))
        .expect("the row reads back");
    assert_eq!(to_text(ty, &copy, &cx), text);
    if ty == Type::JSONPATH && text.len() < 40 {
        let document = from_text(Type::JSONB, r#"{"a": [1, "2024-01-02", {"b": null}]}"#, &cx)
            .expect("it is JSON");
        let query = functions::function("jsonb_path_query_array", &[Type::JSONB, ty])
            .expect("the function exists");
        let result = query.call(&[document, value.clone()], &cx);
        assert!(!result.is_err_and(|error| error.code == "XX000"));
    }
    if ty.is_ordered() {
        let mut bytes = Vec::new();
        key::write(ty, &value, Order::ASCENDING, &mut bytes);
        let copy = key::read(ty, Order::ASCENDING, &mut &bytes[..]).expect("the key reads back");
        assert!(compare(ty, &copy, &value).is_eq());
    }
});
