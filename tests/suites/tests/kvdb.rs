//! All cases of `kvdb-shared-tests` on the adapter for maps.

use flotilla::Db;
use flotilla_suites::kvdb::Columns;
use kvdb_shared_tests::{DELETE_PREFIX_NUM_COLUMNS, IO_STATS_NUM_COLUMNS};

macro_rules! cases {
    ($($case:ident: $columns:expr,)*) => {$(
        #[test]
        fn $case() -> std::io::Result<()> {
            kvdb_shared_tests::$case(&Columns::open(Db::temporary().unwrap(), $columns)?)
        }
    )*};
}

cases! {
    test_complex: 1,
    test_delete_and_get: 1,
    test_delete_prefix: DELETE_PREFIX_NUM_COLUMNS,
    test_get_fails_with_non_existing_column: 1,
    test_io_stats: IO_STATS_NUM_COLUMNS,
    test_iter: 1,
    test_iter_with_prefix: 1,
    test_put_and_get: 1,
    test_write_clears_buffered_ops: 1,
}
