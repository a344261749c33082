//! The fuzz target for the bodies of routines.

use flotilla_sql_syntax::plpgsql::{Conflict, Namespace, Program, Returns, Signature, summarize};

/// Returns whether the body is valid PL/pgSQL for some signature.
pub(crate) fn run(body: &str) -> bool {
    let mut is_valid = false;
    for (returns, returns_set) in [
        (Returns::Value, false),
        (Returns::Value, true),
        (Returns::Outputs, true),
        (Returns::Void, false),
        (Returns::Procedure, false),
        (Returns::Trigger, false),
    ] {
        let signature = Signature {
            name: "f",
            parameters: vec!["n", ""],
            returns,
            returns_set,
        };
        match Program::parse(body, &signature, || false) {
            Ok(_) => is_valid = true,
            Err(error) => assert!(body.is_char_boundary(error.offset), "{body}"),
        }
    }
    Program::of_sql(
        body,
        Namespace::of_parameters("f", &[], Conflict::default()),
        0,
        true,
    );
    summarize(body);
    is_valid
}
