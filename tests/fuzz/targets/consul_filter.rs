#![no_main]

use flotilla_consul::filter::{Filter, HEALTH_SERVICE};

// The first line is an expression, the rest an item to judge.
libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let (expression, item) = text.split_once('\n').unwrap_or((text, "{}"));
    if let Ok(filter) = Filter::new(expression, &HEALTH_SERVICE) {
        let item = serde_json::from_str(item).unwrap_or_default();
        let _passes = filter.matches(&item);
    }
});
