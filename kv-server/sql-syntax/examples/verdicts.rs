//! Parses each line of standard input, and prints `ok` or the error. `tests/compare` runs it.

use std::io::{self, Write};

fn main() -> io::Result<()> {
    let mut out = io::stdout().lock();
    for line in io::stdin().lines() {
        match flotilla_sql_syntax::parse(&line?, || false) {
            Ok(_) => writeln!(out, "ok\t\t"),
            Err(error) => writeln!(out, "{}\t{}\t{error}", error.code, error.offset),
        }?;
    }
    Ok(())
}
