//! The time, memory and stack of patterns. `calls.rs` compares their results with PostgreSQL's.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use flotilla_sql_types::{
    Context, Error, Host, Result, Type, Value, budget, code, functions, to_text,
};

/// Cancels the statement after a number of checks.
struct Budget(AtomicUsize);

impl Host for Budget {
    fn now_us(&self) -> i64 {
        0
    }

    fn random(&self) -> u64 {
        0
    }

    fn check_cancel(&self) -> Result<()> {
        match self.0.fetch_sub(1, Relaxed) {
            0 => Err(Error::new(code::QUERY_CANCELED, "canceled")),
            _ => Ok(()),
        }
    }
}

impl budget::Owner for Budget {
    fn check_time(&self) -> Result<()> {
        self.check_cancel()
    }

    fn reserve(&self, _: usize) -> Result<()> {
        Ok(())
    }
}

/// Returns the result or the SQLSTATE.
fn call(name: &str, text: &str, pattern: &str, checks: usize) -> String {
    let owner = Arc::new(Budget(checks.into()));
    let (cx, _scope) = (Context::new(owner.clone()), budget::enter(owner));
    let function = functions::function(name, &[Type::TEXT; 2]).expect("the function exists");
    match function.call(&[Value::text(text), Value::text(pattern)], &cx) {
        Ok(value) => to_text(function.result, &value, &cx),
        Err(error) => error.code.to_owned(),
    }
}

#[test]
fn expensive_pattern_is_canceled() {
    let text = "7".repeat(30_000);
    for (name, pattern) in [
        ("regexp_count", ".*x|7"),
        ("regexp_split_to_array", ".*x|7"),
        ("regexp_match", "(.*x|7)*"),
        ("regexp_match", &"(7*?)".repeat(5000)),
        ("regexp_like", "(.{200}){200}x"),
        (
            "regexp_like",
            &format!("(?i){}", r"[\x1-\x1ffff]".repeat(1000)),
        ),
        ("~~", &format!("%{}x", &text[..15_000])),
    ] {
        assert_eq!(
            call(name, &text, pattern, 40),
            "57014",
            "{name} {pattern:.20}"
        );
    }
}

#[test]
fn ordinary_pattern_takes_linear_time() {
    let text = "key=123, ".repeat(10_000);
    for (name, pattern, expected) in [
        ("regexp_count", r"\w+=\d+", "10000"),
        ("regexp_like", "(.*)*(.+)+x", "f"),
        ("regexp_match", r"^(?:(\w+)=(\d+), )*$", "{key,123}"),
    ] {
        assert_eq!(call(name, &text, pattern, 20), expected, "{pattern}");
    }
}

#[test]
fn pattern_with_more_states_than_the_cache_holds_matches() {
    let text: String = (0..1500)
        .map(|number| format!("{:b}", number * 7919))
        .collect();
    for (end, expected) in [("1000000000000000x", "t"), ("0111111111111111x", "f")] {
        assert_eq!(
            call("regexp_like", &(text.clone() + end), "1.{15}x", 1000),
            expected
        );
    }
}

#[test]
fn oversized_pattern_is_refused_and_deepest_one_fits_a_small_stack() {
    let nested = |depth| "(b|".repeat(depth) + "a" + &")+".repeat(depth);
    let test = move || {
        assert_eq!(call("substring", "a", &nested(100), 1000), "a");
        for pattern in [&*nested(101), "(((){255}){255}){255}", &"a".repeat(1 << 20)] {
            assert_eq!(call("substring", "a", pattern, 1000), "0A000");
        }
    };
    let thread = std::thread::Builder::new()
        .stack_size(512 << 10)
        .spawn(test);
    thread.unwrap().join().unwrap();
}
