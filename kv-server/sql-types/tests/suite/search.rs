//! Mutates valid inputs of the fuzz target, so that it runs without a nightly toolchain too.

mod target;

use flotilla_effort::{number, pick};

const INPUTS: [&str; 9] = [
    "a:1,3A b:2 'c d' ab:4\n(a:*A | !c) <-> b & !(b <2> a)\nMaxWords=2,MinWords=1",
    "Fat-cats ate <b x='é'>the</b> rat at a.bc:1/d, é@e.fg &lt; -1.2e3 ../h\n\"fat cat\" or -rat cats\nMaxFragments=2,MaxWords=3,MinWords=1",
    "cat, 1 the cat rats\ncat & cat:* | rat\nHighlightAll=1,MaxFragments=1,MaxWords=0,StartSel='a''b'",
    "\0\0\0\x01a\0\0\x02\0\x01\x40\x02\n\0\0\0\x03\x02\x04\0\x01\x01\0\x01a\0\x01\x01\0a\0",
    "Ébb tide_s flow\n%bb t_de\\_%",
    "Ébb tide flow\n^éb+ (tide|time)\\M.*f?low$",
    "{\"a\":[1,{\"b\":\"c\"},[2]]}\n{\"a\":[{\"b\":\"c\"},1.0]}",
    "[{\"a\":[1,{\"b\":null}]}]\n$.a[*]?(@==1||exists(@.*?(@==null)))",
    "{\"a\":{\"b\":[2]}}\n$.a.b==2&&!($.a==1)",
];

#[test]
fn mutated_inputs_read_back_and_indexes_miss_no_match() {
    let mut state = number("FLOTILLA_SEED").unwrap_or(1);
    let mut random = |bound: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize % bound
    };
    for original in INPUTS.iter().cycle().take(pick(200, 400, 40_000)) {
        let mut input: Vec<char> = original.chars().collect();
        for _ in 0..random(5) {
            let (from, to) = (random(input.len() - 3), random(input.len() - 3));
            let copied = input[from..from + random(4)].to_vec();
            input.splice(to..to + random(3), copied);
        }
        let input = String::from_iter(input);
        assert!(
            std::panic::catch_unwind(|| target::run(input.as_bytes())).is_ok(),
            "{input:?}"
        );
    }
}
