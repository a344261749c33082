use proptest::prelude::*;

use super::*;

const DENY: Defaults = Defaults {
    allow: false,
    list_needs_rule: true,
};
const ALLOW: Defaults = Defaults {
    allow: true,
    list_needs_rule: false,
};

fn rules(text: &str) -> Rules {
    Rules::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn exact_rule_beats_prefixes_and_a_longer_prefix_a_shorter_one() {
    let rules = rules(
        r#"
        key_prefix "" { policy = "read" }
        key_prefix "app/" { policy = "write" }
        key_prefix "app/secret/" { policy = "deny" }
        key_prefix "app/s" { policy = "read" }
        key "app/secret/shown" { policy = "read" }
        "#,
    );
    let level = |name: &str| {
        let may = |access| rules.may(Resource::Key, name, access, DENY);
        (may(Access::Read), may(Access::Write))
    };
    assert_eq!(level("other"), (true, false));
    assert_eq!(level("app"), (true, false));
    assert_eq!(level("app/a"), (true, true));
    assert_eq!(level("app/secret"), (true, false));
    assert_eq!(level("app/secret/a"), (false, false));
    assert_eq!(level("app/secret/shown"), (true, false));
    assert_eq!(level("app/secret/shown2"), (false, false));
}

#[test]
fn policy_is_read_in_any_letter_case_and_with_any_line_end() {
    let rules = rules("# a\rKey \"A\" { Policy = \"Read\" }\roperator = \"\"\r");
    assert!(rules.may(Resource::Key, "A", Access::Read, DENY));
    assert!(!rules.may(Resource::Key, "a", Access::Read, DENY));
    assert!(!rules.may(Resource::Operator, "", Access::Read, DENY));
    assert!(Rules::parse(r#"key "a" { policy = "deny" Policy = "read" }"#).is_err());
}

#[test]
fn strictest_of_equal_rules_counts() {
    let mut joined =
        rules(r#"key "a" { policy = "write" } key "b" { policy = "deny" } operator = "read""#);
    joined.join(&rules(
        r#"{"key": {"a": {"policy": "read"}, "b": {"policy": "write"}}, "operator": "write"}"#,
    ));
    assert!(joined.may(Resource::Key, "a", Access::Write, DENY));
    assert!(!joined.may(Resource::Key, "b", Access::Read, ALLOW));
    assert!(joined.may(Resource::Operator, "", Access::Write, DENY));
    joined.join(&rules("operator = \"deny\""));
    assert!(!joined.may(Resource::Operator, "", Access::Read, ALLOW));
}

#[test]
fn default_policy_decides_where_no_rule_does_but_not_about_tokens() {
    let none = Rules::default();
    for resource in [Resource::Key, Resource::Service, Resource::Operator] {
        assert!(none.may(resource, "a", Access::Write, ALLOW));
        assert!(!none.may(resource, "a", Access::Read, DENY));
    }
    assert!(!none.may(Resource::Acl, "", Access::Read, ALLOW));
    assert!(rules("acl = \"read\"").may(Resource::Acl, "", Access::Read, DENY));
}

#[test]
fn tree_of_keys_may_be_written_only_if_no_rule_below_it_forbids() {
    let tree = |text: &str, prefix: &str| {
        rules(text).may(Resource::KeyPrefix, prefix, Access::Write, DENY)
    };
    let all = r#"key_prefix "a/" { policy = "write" }"#;
    assert!(tree(all, "a/") && tree(all, "a/b"));
    assert!(!tree(all, "a") && !tree(all, ""));
    let exact = format!(r#"{all} key "a/b/c" {{ policy = "read" }}"#);
    assert!(!tree(&exact, "a/") && !tree(&exact, "a/b"));
    assert!(tree(&exact, "a/c"));
    let below = format!(r#"{all} key_prefix "a/b/" {{ policy = "deny" }}"#);
    assert!(!tree(&below, "a/") && !tree(&below, "a/b/c") && tree(&below, "a/c"));
    // The rule for the key itself says nothing about those below it.
    assert!(!tree(r#"key "a" { policy = "write" }"#, "a"));
}

#[test]
fn keys_are_listed_by_a_rule_of_their_own_where_that_is_wanted() {
    let rules = rules(r#"key_prefix "l/" { policy = "list" } key_prefix "r/" { policy = "read" }"#);
    let list = |prefix, defaults| rules.may(Resource::KeyPrefix, prefix, Access::List, defaults);
    assert!(list("l/", DENY) && !list("r/", DENY) && !list("", DENY));
    let filtered = Defaults {
        allow: false,
        list_needs_rule: false,
    };
    assert!(list("r/", filtered) && list("", filtered));
    assert!(rules.may(Resource::Key, "l/a", Access::Read, DENY));
    assert!(!rules.may(Resource::Key, "l/a", Access::Write, DENY));
}

#[test]
fn built_in_policies_are_rules_for_everything() {
    let (write, read) = (
        rules(&of_everything("write")),
        rules(&of_everything("read")),
    );
    let all = NAMED.iter().map(|(_, resource)| *resource);
    for resource in all.chain(PLAIN.iter().filter_map(|(_, resource)| *resource)) {
        assert!(write.may(resource, "a", Access::Write, DENY));
        assert!(read.may(resource, "a", Access::Read, DENY));
        assert!(!read.may(resource, "a", Access::Write, DENY));
    }
}

#[test]
fn wrong_rules_are_refused_with_their_place() {
    let cases = [
        (
            "kye \"a\" { policy = \"read\" }",
            "unknown kind of rule \"kye\"",
        ),
        (
            "acl_prefix = \"read\"",
            "unknown kind of rule \"acl_prefix\"",
        ),
        (
            "key \"a\" { policy = \"all\" }",
            "key \"a\": the policy must be \"read\", \"write\" or \"deny\", found \"all\"",
        ),
        (
            "key \"a\" {}",
            "key \"a\": the policy must be \"read\", \"write\" or \"deny\", found null",
        ),
        (
            "node \"a\" { policy = \"list\" }",
            "node \"a\": only keys have the policy \"list\"",
        ),
        (
            "operator = \"list\"",
            "operator: the policy must be \"read\", \"write\" or \"deny\", found \"list\"",
        ),
        (
            "key = \"read\"",
            "key needs a block, such as { policy = \"read\" }",
        ),
        (
            "key \"a\" { policy = \"read\" sentinel {} }",
            "key \"a\": a rule has no field \"sentinel\"",
        ),
        (
            "key \"a\" { policy = }",
            "line 1, column 20: expected a value, found '}'",
        ),
    ];
    for (text, why) in cases {
        let error = Rules::parse(text).unwrap_err().to_string();
        assert_eq!(error, format!("Failed to parse ACL rules: {why}"), "{text}");
    }
    assert_eq!(rules(""), Rules::default());
    assert_eq!(
        rules("mesh = \"write\" peering = \"read\""),
        Rules::default()
    );
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn longest_prefix_is_found_among_any_others(
        prefixes in prop::collection::btree_set("[aé/]{0,5}", 0..12),
        name in "[aé/]{0,7}",
    ) {
        let own = |prefix: &String| if prefix.len().is_multiple_of(2) { Level::Read } else { Level::Write };
        let levels = prefixes.iter().map(|prefix| (prefix.clone(), own(prefix))).collect();
        let all = prefixes.iter().filter(|prefix| name.starts_with(prefix.as_str()));
        let expected = all.max_by_key(|prefix| prefix.len()).map(own);
        prop_assert_eq!(longest_prefix(&levels, &name), expected);
    }
}
