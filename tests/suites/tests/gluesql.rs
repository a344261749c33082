//! All groups of `gluesql-test-suite` on the adapter for maps.

use flotilla::Db;
use flotilla_suites::gluesql::Storage;
use gluesql_core::prelude::Glue;
use gluesql_test_suite::*;

struct OnMaps(Glue<Storage>);

impl Tester<Storage> for OnMaps {
    fn new(_: &str) -> Self {
        Self(Glue::new(Storage::new(Db::temporary().unwrap())))
    }

    fn get_glue(&mut self) -> &mut Glue<Storage> {
        &mut self.0
    }
}

macro_rules! groups {
    ($($group:ident: $generate:ident,)*) => {$(
        mod $group {
            use super::*;
            $generate!(test, OnMaps);
        }
    )*};
}

groups! {
    alter_table: generate_alter_table_tests,
    alter_table_index: generate_alter_table_index_tests,
    custom_function: generate_custom_function_tests,
    index: generate_index_tests,
    metadata_index: generate_metadata_index_tests,
    metadata_table: generate_metadata_table_tests,
    stores: generate_store_tests,
    transactions: generate_transaction_tests,
    transaction_alter_table: generate_transaction_alter_table_tests,
    transaction_index: generate_transaction_index_tests,
}
