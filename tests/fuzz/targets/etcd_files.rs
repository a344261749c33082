#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    flotilla_keyspace::import::testing::fuzz(data, &|| {
        unreachable!("the keys of a small file are sorted in memory")
    });
});
