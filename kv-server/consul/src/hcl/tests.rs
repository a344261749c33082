use proptest::prelude::*;
use serde_json::json;

use super::*;

fn read(text: &str) -> Value {
    match parse(text) {
        Ok(entries) => entries.into(),
        Err(error) => panic!("{text:?}: {error}"),
    }
}

fn refused(text: &str) -> String {
    match parse(text) {
        Ok(entries) => panic!("{text:?} is {entries:?}"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn configuration_file_is_read() {
    let text = r#"
# One kind of comment.
node_name = "a" // Another one.
"ports" { "http" = 8500, dns = -1 } performance { raft_multiplier = 1 }
/* The third
   kind. */
service {
  id   = "web/1"
  tags = ["v1",
          "primary",]
  check { ttl = "30s" }
  check { http = "http://localhost", interval = "5s" }
}
service { name = "db", enable_tag_override = true }
"#;
    let service = json!({
        "id": "web/1", "tags": ["v1", "primary"],
        "check": [{"ttl": "30s"}, {"http": "http://localhost", "interval": "5s"}],
    });
    let all = json!({
        "node_name": "a", "ports": {"http": 8500, "dns": -1}, "performance": {"raft_multiplier": 1},
        "service": [service, {"name": "db", "enable_tag_override": true}],
    });
    assert_eq!(read(text), all);
    assert_eq!(
        read(&format!("\u{feff}{}", text.replace('\n', "\r\n"))),
        all
    );
}

#[test]
fn values_are_read_as_the_library_of_hashicorp_does() {
    let cases = [
        ("", json!({})),
        (
            "a = 0x1F b = 010 c = -1.5e-1 d = 1e3 e = .5 f = 1.",
            json!({"a": 31, "b": 8, "c": -0.15, "d": 1000, "e": 0.5, "f": 1}),
        ),
        ("a=1b=2", json!({"a": 1, "b": 2})),
        ("a = 1\na = 2", json!({"a": 2})),
        (r#"a = "é\t\"\u00e9\x41\101" "#, json!({"a": "é\t\"éAA"})),
        (
            "a = \"$ ${b \"c\"\n\\n} \\\\\"",
            json!({"a": "$ ${b \"c\"\n\\n} \\"}),
        ),
        (
            "a-b.c_1 = [1, \"x\", true, [2,], {b = 1},]",
            json!({"a-b.c_1": [1, "x", true, [2], {"b": 1}]}),
        ),
        (
            "a \"b\" c { d = 1 } a \"e\" {}",
            json!({"a": [{"b": {"c": {"d": 1}}}, {"e": {}}]}),
        ),
        (
            "a { b = 1 } a = { c = 2 }",
            json!({"a": [{"b": 1}, {"c": 2}]}),
        ),
        (
            "a = [1] a = [2] a { b = 3 }",
            json!({"a": [1, 2, {"b": 3}]}),
        ),
        (
            "a = <<END\n x\\n\n\nEND\nb = 1",
            json!({"a": " x\\n\n\n", "b": 1}),
        ),
        (
            "a = <<-END\n    x\r\n      y\r\n    END\r\n",
            json!({"a": "x\n  y\n"}),
        ),
        ("a = <<-END\n  x\n y\n  END", json!({"a": "  x\n y\n"})),
        ("a = <<END\nx\n  END", json!({"a": "x\n  "})),
        ("a = [<<E\nx\nE\n, 1]", json!({"a": ["x\n", 1]})),
        (
            " {\"a\": [1.0, null, \"x,]\\\",}\", ], \"b\": {\"c\": 1,\n},}",
            json!({"a": [1, null, "x,]\",}"], "b": {"c": 1}}),
        ),
        (
            "{\"a\": {\"b\": 1}, \"a\": {\"b\": 2}}",
            json!({"a": [{"b": 1}, {"b": 2}]}),
        ),
    ];
    for (text, value) in cases {
        assert_eq!(read(text), value, "{text}");
    }
}

#[test]
fn comments_hide_nothing_behind_their_line() {
    for text in [
        "# a\ra = <<E\rx\rE\r",
        "# a\ra = \"x\\n\"\n\n# b\n",
        "// a\n/* b */ {\"a\": \"x\\n\"}",
        "# a\r{\"a\": \"x\\n\"}\r",
    ] {
        assert_eq!(read(text), json!({"a": "x\n"}), "{text:?}");
    }
    assert!(refused("# é\n{\n:").starts_with("line 3, column 1"));
}

#[test]
fn wrong_text_is_refused_with_its_place() {
    let cases = [
        (
            "a = 1\n  b = yes",
            "line 2, column 7: the string yes needs quotes",
        ),
        (
            "a = \"é\" b : 1",
            "line 1, column 11: expected \"=\" or a block after the name \"b\", found ':'",
        ),
        (
            "a \"b\" = 1",
            "line 1, column 7: expected a block after the labels of \"a\", found '='",
        ),
        (
            "a {\n b = 1",
            "line 2, column 7: expected a name, found the end",
        ),
        (
            "a = [1 2]",
            "line 1, column 8: expected a comma or the end of the list, found '2'",
        ),
        (
            "a = \"x\ny\"",
            "line 1, column 5: the string has no closing quote on its line",
        ),
        (
            "a = \"\\.\"",
            "line 1, column 5: unknown escape \\. in a string",
        ),
        (
            "a = 08",
            "line 1, column 5: 08 is not a number, or is too large; a number that begins with 0 is octal",
        ),
        ("/* a", "line 1, column 1: unterminated comment"),
        (
            "a = <<E\nx\n",
            "line 1, column 5: the heredoc that begins here has no closing line E",
        ),
        (
            "a = 1\na { b = 1 }",
            "line 2, column 1: \"a\" is defined twice, with different types",
        ),
        ("a = \0", "line 1, column 5: a zero byte"),
        ("{\"a\": 1,\n \"b\" 2}", "line 2, column 6: expected `:`"),
    ];
    for (text, why) in cases {
        assert_eq!(refused(text), why, "{text}");
    }
    let others = [
        "a",
        "a =",
        "= 1",
        "}",
        "a }",
        "a {} = 1",
        "a = {",
        "a = [",
        "a = [1",
        "a = 'x'",
        "a = \"${\"",
        "a = \"\\",
        "a = <E\nE\n",
        "a = << E\nE\n",
        "a = <<\n\n",
        "a = +1",
        "a = -",
        "a = 1e",
        "a = 0x",
        "a = 99999999999999999999",
        "a = 1e999",
        "a = 1; b = 2",
        "true = 1",
        "1 = 2",
        "a = null",
        ",a = 1",
        "a = 1,, b = 2",
        "[1]",
        "{",
        "{a = 1}",
        "{\"a\": 1} b",
    ];
    for text in others {
        refused(text);
    }
}

#[test]
fn text_nested_too_deep_is_refused() {
    let levels = 100_000;
    for part in ["a {", "a = {", "a = [", "a \"b\" ", "a = [[", "a = [{b="] {
        let text = part.repeat(levels);
        refused(&text);
        refused(&format!("a = {}", "[".repeat(levels)));
    }
    refused(&format!("a {} {{}}", "b ".repeat(levels)));
    refused(&"{\"a\":".repeat(levels));
    read(&format!(
        "{}{}",
        "a { b = 1 ".repeat(DEPTH_MAX - 1),
        "}".repeat(DEPTH_MAX - 1)
    ));
}

/// Any value, as HCL can hold it.
fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        // Some have no exact text in JSON.
        any::<i32>().prop_map(|eighths| number(f64::from(eighths) / 8.0)),
        "[ -~é\n]{0,8}".prop_map(Value::from),
    ];
    leaf.prop_recursive(5, 40, 5, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
            object(inner),
        ]
    })
}

fn object(inner: impl Strategy<Value = Value>) -> impl Strategy<Value = Value> {
    let entries = prop::collection::btree_map("[a-z \"]{0,3}", inner, 0..5);
    entries.prop_map(|entries| Value::Object(entries.into_iter().collect()))
}

fn write(value: &Value, text: &mut String) {
    match value {
        Value::String(content) => {
            // A template would be kept as it is written, with its escapes.
            *text += &format!("{content:?}").replace("${", "$ {");
        }
        Value::Array(items) => {
            *text += "[";
            for item in items {
                write(item, text);
                *text += " ,";
            }
            *text += "]";
        }
        Value::Object(entries) => {
            *text += "{ # c\n";
            for (name, value) in entries {
                *text += &format!("{name:?}=");
                write(value, text);
                *text += "/**/\n";
            }
            *text += "}";
        }
        scalar => *text += &scalar.to_string(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn written_value_is_read_again(value in value()) {
        let mut text = "a = ".to_owned();
        write(&value, &mut text);
        let expected = serde_json::to_string(&value).unwrap().replace("${", "$ {");
        let expected: Value = serde_json::from_str(&expected).unwrap();
        prop_assert_eq!(&read(&text)["a"], &expected);
        let text = json!({ "a": value }).to_string();
        prop_assert_eq!(&read(&text)["a"], &value);
    }

    #[test]
    fn any_text_is_read_or_refused(text in "\\PC{0,60}") {
        let _result = parse(&text);
    }

    #[test]
    fn any_tokens_are_read_or_refused(tokens in prop::collection::vec(
        prop::sample::select(vec!["a", "\"b\"", "{", "}", "[", "]", "=", ",", "1", "-", "0x", "true", "\n", "<<E\n", "E\n", "#", "/*", "*/", "\"", "${", "\\", "é", " "]), 0..24)
    ) {
        let _result = parse(&tokens.concat());
    }
}
