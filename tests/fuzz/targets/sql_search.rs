#![no_main]

#[path = "../../../kv-server/sql-types/tests/suite/search/target.rs"]
mod target;

libfuzzer_sys::fuzz_target!(|data: &[u8]| target::run(data));
