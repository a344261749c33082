#![no_main]

use flotilla_sql_syntax::{parse, parse_expression, rename_column, statement_length};

libfuzzer_sys::fuzz_target!(|text: &str| {
    match parse(text, || false) {
        Ok(statements) => {
            for statement in statements {
                parse(&text[statement.span], || false).expect("a statement also parses alone");
            }
        }
        Err(error) => assert!(text.is_char_boundary(error.offset)),
    }
    assert!(text.is_char_boundary(statement_length(text).unwrap_or(0)));
    if parse_expression(text).is_ok() {
        let renamed = rename_column(text, "a", "New").expect("it is an expression");
        parse_expression(&renamed).expect("renaming keeps an expression valid");
    }
});
