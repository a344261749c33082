//! Rules that follow from a name: what a service, a node or a kind of program needs.

use serde::Serialize;

use super::record::{TemplatedPolicy, Variables};
use crate::answer::Failure;

/// Rules with a place for a name.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Template {
    #[serde(rename = "TemplateName")]
    pub(super) name: &'static str,
    /// A schema of the variables, in JSON; empty for none.
    pub(super) schema: &'static str,
    pub(super) template: &'static str,
    pub(super) description: &'static str,
}

const NAME: &str = "{{.Name}}";

const WITH_NAME: &str = r#"{"type":"object","properties":{"name":{"type":"string","minLength":1}},"required":["name"]}"#;

/// What a service identity gives.
const SERVICE: &str = r#"service "{{.Name}}" {
  policy = "write"
}
service "{{.Name}}-sidecar-proxy" {
  policy = "write"
}
service_prefix "" {
  policy = "read"
}
node_prefix "" {
  policy = "read"
}
"#;

/// What a node identity gives.
const NODE: &str = r#"node "{{.Name}}" {
  policy = "write"
}
service_prefix "" {
  policy = "read"
}
"#;

/// All of them, by name.
pub(super) const ALL: [Template; 6] = [
    Template {
        name: "builtin/api-gateway",
        schema: WITH_NAME,
        template: r#"mesh = "read"
node_prefix "" {
  policy = "read"
}
service_prefix "" {
  policy = "read"
}
service "{{.Name}}" {
  policy = "write"
}
"#,
        description: "Grants the permissions that an API gateway needs.",
    },
    Template {
        name: "builtin/dns",
        schema: "",
        template: r#"node_prefix "" {
  policy = "read"
}
service_prefix "" {
  policy = "read"
}
query_prefix "" {
  policy = "read"
}
"#,
        description: "Grants the permissions needed to answer DNS queries.",
    },
    Template {
        name: "builtin/node",
        schema: WITH_NAME,
        template: NODE,
        description: "Grants the permissions that a node needs to register itself and discover services.",
    },
    Template {
        name: "builtin/nomad-client",
        schema: "",
        template: r#"agent_prefix "" {
  policy = "read"
}
node_prefix "" {
  policy = "read"
}
service_prefix "" {
  policy = "write"
}
key_prefix "" {
  policy = "read"
}
"#,
        description: "Grants the permissions that a Nomad client needs.",
    },
    Template {
        name: "builtin/nomad-server",
        schema: "",
        template: r#"acl = "write"
agent_prefix "" {
  policy = "read"
}
node_prefix "" {
  policy = "read"
}
service_prefix "" {
  policy = "write"
}
"#,
        description: "Grants the permissions that a Nomad server needs.",
    },
    Template {
        name: "builtin/service",
        schema: WITH_NAME,
        template: SERVICE,
        description: "Grants the permissions that a service needs to register itself and discover other services.",
    },
];

/// Names that can stand in a template: no character of them has a meaning there.
pub(super) fn is_name(name: &str) -> bool {
    let is_inner = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_')
    };
    let is_edge = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    let bytes = name.as_bytes();
    bytes.len() <= 256
        && bytes.iter().copied().all(is_inner)
        && is_edge(bytes.first().copied())
        && is_edge(bytes.last().copied())
}

/// Finds a template.
///
/// # Errors
/// 400: there is none of that name.
pub(super) fn find(name: &str) -> Result<&'static Template, Failure> {
    let found = ALL.iter().find(|template| template.name == name);
    found.ok_or_else(|| Failure::bad(format!("Invalid templated policy name: {name:?}")))
}

/// Refuses a reference to a template without what it needs.
pub(super) fn check(policy: &TemplatedPolicy) -> Result<(), Failure> {
    let template = find(&policy.template_name)?;
    let name = name(policy.template_variables.as_ref());
    if template.template.contains(NAME) && !is_name(name) {
        return Err(Failure::bad(format!(
            "validation error for templated policy: {} needs the variable \"name\", of lowercase alphanumeric characters, '-' and '_'",
            template.name
        )));
    }
    Ok(())
}

fn name(variables: Option<&Variables>) -> &str {
    variables.map_or("", |variables| &variables.name)
}

/// The rules of a template that was [checked](check).
pub(super) fn rules(policy: &TemplatedPolicy) -> Result<String, Failure> {
    let name = name(policy.template_variables.as_ref());
    Ok(find(&policy.template_name)?.template.replace(NAME, name))
}

pub(super) fn of_service(name: &str) -> String {
    SERVICE.replace(NAME, name)
}

pub(super) fn of_node(name: &str) -> String {
    NODE.replace(NAME, name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::Rules;

    #[test]
    fn every_template_is_a_list_of_rules_for_any_name() {
        for template in &ALL {
            let variables = Some(Variables {
                name: "web-1".to_owned(),
            });
            let policy = TemplatedPolicy {
                template_name: template.name.to_owned(),
                template_variables: variables,
                datacenters: Vec::new(),
            };
            check(&policy).unwrap();
            Rules::parse(&rules(&policy).unwrap()).unwrap();
            let unnamed = TemplatedPolicy {
                template_variables: None,
                ..policy
            };
            assert_eq!(check(&unnamed).is_err(), !template.schema.is_empty());
        }
        assert!(find("builtin/none").is_err());
    }

    #[test]
    fn name_with_a_meaning_in_rules_is_refused() {
        for name in ["a", "web-1", "a_b"] {
            assert!(is_name(name), "{name}");
        }
        for name in ["", "a\"", "a b", "A", "-a", "a_", "{{.Name}}", "é"] {
            assert!(!is_name(name), "{name}");
        }
    }
}
