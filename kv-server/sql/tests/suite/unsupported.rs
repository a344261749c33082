//! What only PostgreSQL has fails with 0A000. `scripts/query_values.sql` has what both lack.

use flotilla_sql::types::{Type, reference};

use crate::harness::Member;

#[test]
fn missing_built_in_is_unsupported() {
    let member = Member::new();
    let mut session = member.connect();
    for text in [
        "select row_to_json(row(1), false)",
        "select ~ inet '10.0.0.1'",
        "select macaddr('a')",
        "select null::information_schema.sql_identifier",
        "select to_regtype('money')",
        "select to_regclass('pg_stats')",
        "select pg_get_functiondef('now'::regproc)",
        "select variance(1e-9000)",
        "select variance(1e70000)",
        "select timestamp 'Y2024M01D02'",
        "set enable_material = off",
        "show SHARED_BUFFERS",
        "select current_setting('wal_buffers', true)",
    ] {
        assert_eq!(member.query(&mut session, text), "0A000", "{text}");
    }
}

/// `flotilla-sql-types` tests the other functions.
#[test]
fn every_signature_of_a_system_function_has_its_result_type_or_is_unsupported() {
    let member = Member::new();
    let mut session = member.connect();
    let mut resolved = 0;
    for function in reference::FUNCTIONS.iter() {
        let name = function.name;
        if !["pg_", "has_", "to_reg", "current_", "set"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
            || function
                .parameters
                .iter()
                .any(|ty| Type::from_oid(ty.0).is_none())
        {
            continue;
        }
        let arguments: Vec<_> = function
            .parameters
            .iter()
            .map(|ty| format!("null::{ty}"))
            .collect();
        let text = format!("select \"{name}\"({})", arguments.join(", "));
        if let Err(error) = member.finish(session.parse("", &text, &[])) {
            assert_eq!(error.code, "0A000", "{text}");
            member.finish(session.fail());
        } else {
            let columns = session.statement("").unwrap().columns.clone().unwrap();
            assert_eq!(columns[0].ty, function.result, "{text}");
            resolved += 1;
        }
    }
    assert!(resolved > 100);
}
