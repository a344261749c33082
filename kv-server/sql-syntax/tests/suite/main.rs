//! Tests of the parser through its public interface.

use flotilla_sql_syntax::ast::{Argument, Expr, ExprKind, Statement};
use flotilla_sql_syntax::{
    SyntaxError, parse_expression, rename_column, statement_length, token_sizes,
};

/// Statements that PostgreSQL 15 parses, one on each line.
const SUPPORTED: &str = include_str!("../supported.sql");

fn parse(text: &str) -> Result<Vec<Statement>, SyntaxError> {
    flotilla_sql_syntax::parse(text, || false)
}

fn code(text: &str) -> Option<&'static str> {
    parse(text).err().map(|error| error.code)
}

#[test]
fn supported_statement_parses_whole() {
    for text in SUPPORTED.lines() {
        let statements = parse(text).unwrap_or_else(|error| panic!("{text}: {error:?}"));
        assert_eq!(statements.len(), 1, "{text}");
        assert_eq!(statements[0].span, 0..text.len(), "{text}");
    }
}

#[test]
fn expressions_that_differ_in_argument_names_or_slice_bounds_are_not_the_same() {
    let texts = [
        "f(1)",
        "f(a => 1)",
        "f(b => 1)",
        "f(VARIADIC 1)",
        "f(VARIADIC a => 1)",
        "f(pg_oid.named('a', 1))",
        "a[1:]",
        "a[:1]",
        "a[1:][:]",
        "a[:][1:]",
        "a[1:DEFAULT][:]",
    ];
    let exprs = texts.map(|text| (text, parse_expression(text).unwrap()));
    for (a, left) in &exprs {
        for (b, right) in &exprs {
            assert_eq!(left.is_same(right), a == b, "{a} and {b}");
        }
    }
}

#[test]
fn valid_statement_that_is_not_implemented_is_0a000() {
    for text in [
        "CREATE AGGREGATE a (int) (sfunc = f, stype = int)",
        "CREATE POLICY p ON t",
        "CREATE TABLE t (a int) PARTITION BY RANGE (a)",
        "PREPARE TRANSACTION 'a'",
        "WITH m AS (MERGE INTO t USING s ON true WHEN MATCHED THEN DELETE) SELECT 1",
    ] {
        assert_eq!(code(text), Some("0A000"), "{text}");
    }
}

#[test]
fn valid_statement_is_never_a_syntax_error() {
    // `tests/compare` checks that PostgreSQL parses these.
    for text in include_str!("../valid.sql").lines() {
        assert!(
            matches!(code(text), None | Some("0A000")),
            "{text}: {:?}",
            parse(text).err()
        );
    }
}

#[test]
fn invalid_statement_is_42601_with_its_position() {
    for (text, offset) in [
        ("SELEC 1", 0),
        ("SELECT 1 +", 10),
        ("SELECT 1 < 2 < 3", 13),
        ("SELECT * FROM order", 14),
        ("SELECT 'open", 7),
        ("SELECT 1 OFFSET a + 1 ROWS", 22),
        ("SELECT FROM s.t FOR UPDATE OF s.t", 30),
        ("CREATE DATABASE d size 1", 18),
        ("SELECT 1 /* open", 9),
    ] {
        let error = parse(text).unwrap_err();
        assert_eq!((error.code, error.offset), ("42601", offset), "{text}");
    }
}

fn parenthesized(expr: &Expr) -> String {
    match &expr.kind {
        ExprKind::Column(names) => names.join("."),
        ExprKind::Operator { name, left, right } => {
            let left = left.as_deref().map(parenthesized).unwrap_or_default();
            format!("({left}{name}{})", parenthesized(right))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn operators_bind_as_in_postgresql() {
    for (text, expected) in [
        ("a + b * c", "(a+(b*c))"),
        ("a - b - c", "((a-b)-c)"),
        ("-a ^ b", "((-a)^b)"),
        ("~a + b", "(~(a+b))"),
        ("a ~ b || c", "((a~b)||c)"),
        ("a = b LIKE c", "(a=(b~~c))"),
    ] {
        assert_eq!(parenthesized(&parse_expression(text).unwrap()), expected);
    }
}

#[test]
fn deep_statement_is_54001_and_overflows_no_stack() {
    for (before, after) in [
        ("(", ")"),
        ("(SELECT ", ")"),
        ("f(", ")"),
        ("f(VARIADIC a => ", ")"),
        ("NOT ", ""),
        ("CASE WHEN a THEN ", " END"),
        ("1 FROM (SELECT ", ") t"),
        ("1 GROUP BY GROUPING SETS ((SELECT ", "))"),
        ("", " + a"),
        ("", "::int"),
        ("", " UNION SELECT a"),
        ("", " EXCEPT SELECT a"),
        ("", " || ANY (a) || a"),
    ] {
        let text = format!("SELECT {}a{}", before.repeat(20_000), after.repeat(20_000));
        assert_eq!(code(&text), Some("54001"), "{before}a{after}");
    }
}

#[test]
fn estimate_of_a_call_covers_its_arguments() {
    let text = format!("f((1)[1]{})", ",1".repeat(99));
    let bytes: usize = token_sizes(&text).map(|(tree, _)| tree).sum();
    assert!(bytes >= 100 * size_of::<Argument>());
}

#[test]
fn long_chain_is_a_low_tree() {
    for link in [
        " + a * 2 - 1",
        " || a::text",
        " UNION SELECT a UNION ALL SELECT a",
    ] {
        let statements = parse(&format!("SELECT a{}", link.repeat(4_999))).unwrap();
        // Cloning and printing recurse.
        assert!(format!("{:?}", statements.clone()).len() > 4_999);
    }
    let renamed = rename_column(&["a"; 100].join("+"), "a", "b").unwrap();
    assert_eq!(renamed, ["b"; 100].join("+"));
    let chain = |last| parse_expression(&format!("{renamed} {last} 1")).unwrap();
    assert!(chain('+').is_same(&chain('+')) && !chain('+').is_same(&chain('-')));
}

#[test]
fn statement_with_a_part_missing_parses_or_fails_within_its_text() {
    for text in SUPPORTED.lines() {
        for at in 0..text.len() {
            let next_word = text[at..].find(' ').map_or("", |end| &text[at + end..]);
            for damaged in [&text[..at], &format!("{}é{next_word}", &text[..at])] {
                if let Err(error) = parse(damaged) {
                    assert!(damaged.is_char_boundary(error.offset), "{damaged}");
                }
            }
        }
    }
}

#[test]
fn renaming_a_column_leaves_functions_and_strings_alone() {
    let renamed = rename_column("a(a) || 'a'", "a", "New").unwrap();
    assert_eq!(renamed, "a(\"New\") || 'a'");
}

#[test]
fn semicolon_in_a_string_or_comment_ends_no_statement() {
    assert_eq!(statement_length("SELECT ';' /* ; */"), None);
    assert_eq!(statement_length("SELECT $$;$$; SELECT"), Some(13));
}
