//! Templates: a query that answers for all names which begin as its own. Its texts may use the name that was asked for.
//!
//! `${name.full}`, `${name.prefix}` and `${name.suffix}` are parts of that name; `${match(1)}` is a group of the template's expression.

use regex::{Captures, Regex};

use super::definition::{Definition, Wanted};
use crate::pattern::Compiler;

const PREFIX_MATCH: &str = "name_prefix_match";
/// Bytes that an expression may take once it is compiled. It is at each execution.
const REGEXP_BYTES_MAX: usize = 1 << 20;

/// A name that is asked for, as a template sees it.
struct Name<'a> {
    full: &'a str,
    /// Bytes that are the template's own name.
    prefix: usize,
    groups: Option<Captures<'a>>,
}

/// A part of a text.
#[derive(Debug, PartialEq, Eq)]
enum Part<'a> {
    Plain(&'a str),
    Full,
    Prefix,
    Suffix,
    Segment,
    Match(usize),
}

pub(super) fn check(definition: &Definition) -> Result<(), String> {
    let template = &definition.template;
    match template.r#type.as_str() {
        "" if template.regexp.is_empty() => return Ok(()),
        "" => return Err("Template needs a Type".to_owned()),
        PREFIX_MATCH => {}
        other => return Err(format!("Bad Template.Type '{other}'")),
    }
    regexp(&template.regexp)?;
    let mut wanted = definition.service.clone();
    texts_of(&mut wanted, |text| parts(text).map(|_| text.to_owned()))
}

fn regexp(text: &str) -> Result<Option<Regex>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let regexp = Compiler::default().compile(text, REGEXP_BYTES_MAX);
    regexp
        .map(Some)
        .map_err(|error| format!("Bad Template.Regexp '{text}': {error}"))
}

/// The query for a name that begins with the template's.
pub(super) fn render(definition: &Definition, name: &str) -> Result<Definition, String> {
    let regexp = regexp(&definition.template.regexp)?;
    let asked = Name {
        full: name,
        prefix: definition.name.len(),
        groups: regexp.as_ref().and_then(|regexp| regexp.captures(name)),
    };
    let mut rendered = definition.clone();
    texts_of(&mut rendered.service, |text| {
        Ok(parts(text)?.iter().map(|part| asked.text(part)).collect())
    })?;
    if definition.template.remove_empty_tags {
        rendered.service.tags.retain(|tag| !tag.is_empty());
    }
    Ok(rendered)
}

impl Name<'_> {
    fn text(&self, part: &Part<'_>) -> String {
        let text = match part {
            Part::Plain(text) => text,
            Part::Full => self.full,
            Part::Prefix => &self.full[..self.prefix],
            Part::Suffix => &self.full[self.prefix..],
            // Only Consul Enterprise has segments.
            Part::Segment => "",
            Part::Match(group) => {
                let groups = self.groups.as_ref();
                let group = groups.and_then(|groups| groups.get(*group));
                group.map_or("", |group| group.as_str())
            }
        };
        text.to_owned()
    }
}

/// Changes each text of a query that may use the name.
fn texts_of(
    wanted: &mut Wanted,
    change: impl Fn(&str) -> Result<String, String>,
) -> Result<(), String> {
    let failover = &mut wanted.failover;
    let metas = wanted
        .node_meta
        .values_mut()
        .chain(wanted.service_meta.values_mut());
    let lists = [
        &mut wanted.tags,
        &mut wanted.ignore_check_ids,
        &mut failover.datacenters,
    ];
    let texts = [&mut wanted.service, &mut wanted.near].into_iter();
    let targets = failover
        .targets
        .iter_mut()
        .map(|target| &mut target.datacenter);
    let texts = texts
        .chain(lists.into_iter().flatten())
        .chain(metas)
        .chain(targets);
    for text in texts {
        *text = change(text)?;
    }
    Ok(())
}

/// `$${` stands for `${`.
fn parts(text: &str) -> Result<Vec<Part<'_>>, String> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.find("${") {
        if at > 0 && rest.as_bytes()[at - 1] == b'$' {
            parts.push(Part::Plain(&rest[..at]));
            parts.push(Part::Plain("{"));
            rest = &rest[at + 2..];
            continue;
        }
        parts.push(Part::Plain(&rest[..at]));
        let inner = &rest[at + 2..];
        let end = inner
            .find('}')
            .ok_or_else(|| format!("'{text}' lacks a '}}'"))?;
        parts.push(
            part(inner[..end].trim())
                .ok_or_else(|| format!("'{text}' uses '{}', which is unknown", &inner[..end]))?,
        );
        rest = &inner[end + 1..];
    }
    parts.push(Part::Plain(rest));
    Ok(parts)
}

fn part(expression: &str) -> Option<Part<'static>> {
    match expression {
        "name.full" => Some(Part::Full),
        "name.prefix" => Some(Part::Prefix),
        "name.suffix" => Some(Part::Suffix),
        "agent.segment" => Some(Part::Segment),
        _ => {
            let group = expression.strip_prefix("match(")?.strip_suffix(')')?;
            group.trim().parse().ok().map(Part::Match)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(name: &str, service: &str, regexp: &str) -> Definition {
        let mut template = Definition {
            name: name.to_owned(),
            ..Definition::default()
        };
        template.template.r#type = PREFIX_MATCH.to_owned();
        template.template.regexp = regexp.to_owned();
        template.service.service = service.to_owned();
        template
    }

    #[test]
    fn texts_have_the_parts_of_the_name_that_was_asked_for() {
        let mut geo = template("geo-", "${name.suffix}", r"^geo-(\w+)-(\w*)$");
        geo.service.tags = ["${match(2)}", "$${x}-${name.prefix}", "${match( 9 )}"]
            .map(str::to_owned)
            .to_vec();
        geo.service.near = "${ name.full }".to_owned();
        assert_eq!(check(&geo), Ok(()));
        let rendered = render(&geo, "geo-db-eu").unwrap();
        assert_eq!(rendered.service.service, "db-eu");
        assert_eq!(rendered.service.near, "geo-db-eu");
        assert_eq!(rendered.service.tags, ["eu", "${x}-geo-", ""]);
        geo.template.remove_empty_tags = true;
        let rendered = render(&geo, "geo-db-").unwrap();
        assert_eq!(rendered.service.tags, ["${x}-geo-"]);
    }

    #[test]
    fn template_that_cannot_be_rendered_is_refused() {
        for (service, regexp) in [
            ("${name.other}", ""),
            ("${name.full", ""),
            ("${match(x)}", ""),
            ("web", "("),
            ("web", "(a{1000}){1000}"),
        ] {
            check(&template("", service, regexp)).unwrap_err();
        }
        let mut half = template("", "web", "a");
        half.template.r#type.clear();
        check(&half).unwrap_err();
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_taken_or_refused(text in "[${}a()1 .$é]{0,24}", name in "\\PC{0,8}") {
            if parts(&text).is_ok() {
                let rendered = render(&template("", &text, ""), &name).unwrap();
                proptest::prop_assert!(text.contains('$') || rendered.service.service == text);
            }
        }
    }
}
