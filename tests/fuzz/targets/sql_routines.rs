#![no_main]

#[path = "../../../kv-server/sql/tests/suite/routines/target.rs"]
mod target;

libfuzzer_sys::fuzz_target!(|body: &str| {
    target::run(body);
});
