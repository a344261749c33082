#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    flotilla_keyspace::fuzzing::snapshot(data);
});
