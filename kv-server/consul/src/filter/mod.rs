//! Filters of lists, the expressions of `?filter=`: `Service.Meta.env == "qa" and "v1" in Service.Tags`.
//!
//! A route names the [`Field`]s that its items have, and compiles the expression against them before it reads anything. So a wrong name
//! is an error also where the list is empty. Items are JSON values as the answer has them.
//!
//! The language is the documented one of Consul's API. An expression is bounded in length, in depth and in patterns, and an item is
//! judged in time linear to its size.

mod fields;
mod parse;

use std::fmt;

use regex::Regex;
use serde_json::Value;

use crate::pattern::Compiler;

pub(crate) use fields::{AGENT_CHECK, AGENT_SERVICE, CATALOG_NODE, CATALOG_SERVICE};
pub use fields::{CHECK, Field, HEALTH_SERVICE, MEMBER, SERVICE};

/// Patterns that an expression may have, since each takes memory.
const PATTERNS_MAX: usize = 32;
/// Bytes that a compiled pattern may take.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// An expression that is no filter of a list, with the text that clients know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Failed to create boolean expression evaluator: {}",
            self.0
        )
    }
}

impl std::error::Error for Error {}

/// A compiled expression.
#[derive(Debug)]
pub struct Filter(Option<Node>);

#[derive(Debug)]
enum Node {
    All(Vec<Node>),
    Any(Vec<Node>),
    Not(Box<Node>),
    Match(Vec<Step>, Test, Negated),
}

/// True for the operators with a `not` in them. In a list, one item that does not hold is enough for them.
type Negated = bool;

/// One step on the way to a field.
#[derive(Debug)]
enum Step {
    /// Items always have it, although an empty one may be left out.
    Field(String),
    /// Items may lack it.
    Key(String),
    /// Any item of a list.
    Each,
}

#[derive(Debug)]
enum Test {
    Equal(Literal),
    Part(String),
    Item(Literal),
    HasKey(String),
    Pattern(Regex),
    Empty,
}

/// A value to compare, of the field's type.
#[derive(Debug)]
enum Literal {
    Text(String),
    Integer(i64),
    Number(f64),
    Flag(bool),
}

/// The patterns of an expression so far.
#[derive(Default)]
struct Patterns {
    count: usize,
    compiler: Compiler,
}

impl Filter {
    /// Compiles an expression for items of such fields. An empty one lets everything through.
    ///
    /// # Errors
    ///
    /// For an expression that cannot be read, or that asks for a field that there is not.
    pub fn new(expression: &str, fields: &Field) -> Result<Self, Error> {
        if expression.is_empty() {
            return Ok(Self(None));
        }
        let expression = parse::parse(expression).map_err(Error)?;
        let mut patterns = Patterns::default();
        let node = compile(expression, fields, &mut patterns).map_err(Error)?;
        Ok(Self(Some(node)))
    }

    /// Whether an item passes.
    #[must_use]
    pub fn matches(&self, item: &Value) -> bool {
        self.0.as_ref().is_none_or(|node| node.holds(item))
    }

    /// True for a filter that lets everything through: there is no need to make JSON for it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

fn compile(
    expression: parse::Expression,
    fields: &Field,
    patterns: &mut Patterns,
) -> Result<Node, String> {
    let mut all = |parts: Vec<parse::Expression>| {
        let parts = parts.into_iter();
        parts
            .map(|part| compile(part, fields, patterns))
            .collect::<Result<_, _>>()
    };
    Ok(match expression {
        parse::Expression::All(parts) => Node::All(all(parts)?),
        parse::Expression::Any(parts) => Node::Any(all(parts)?),
        parse::Expression::Not(part) => Node::Not(Box::new(compile(*part, fields, patterns)?)),
        parse::Expression::Match(found) => {
            let (steps, field) = find(&found.selector, fields)?;
            let test = test(&found, field, patterns)?;
            Node::Match(steps, test, found.is_negated)
        }
    })
}

/// The way to a field and its type.
fn find<'a>(selector: &[String], fields: &'a Field) -> Result<(Vec<Step>, &'a Field), String> {
    let mut steps = Vec::with_capacity(selector.len());
    let mut field = fields;
    for name in selector {
        if let Field::List(items) = field {
            steps.push(Step::Each);
            field = items;
        }
        let next = match field {
            Field::Object(fields) => {
                let found = fields.iter().find(|(known, _)| known == name);
                found.map(|(_, field)| (Step::Field(name.clone()), field))
            }
            Field::Map(values) => Some((Step::Key(name.clone()), *values)),
            _ => None,
        };
        let (step, next) =
            next.ok_or_else(|| format!("Selector {:?} is not valid", selector.join(".")))?;
        steps.push(step);
        field = next;
    }
    Ok((steps, field))
}

fn test(found: &parse::Match, field: &Field, patterns: &mut Patterns) -> Result<Test, String> {
    let value = &found.value;
    Ok(match (found.operator, field) {
        (parse::Operator::Equal, field) if field.is_scalar() => Test::Equal(literal(found, field)?),
        (parse::Operator::In, Field::Text) => Test::Part(value.clone()),
        (parse::Operator::In, Field::Map(_)) => Test::HasKey(value.clone()),
        (parse::Operator::In, Field::List(items)) if items.is_scalar() => {
            Test::Item(literal(found, items)?)
        }
        (parse::Operator::Matches, Field::Text) => {
            patterns.count += 1;
            if patterns.count > PATTERNS_MAX {
                return Err(format!("more than {PATTERNS_MAX} regular expressions"));
            }
            let pattern = patterns.compiler.compile(value, PATTERN_BYTES_MAX);
            let wrong = |why| format!("Failed to compile regular expression {value:?}: {why}");
            Test::Pattern(pattern.map_err(wrong)?)
        }
        (parse::Operator::Empty, Field::List(_) | Field::Map(_)) => Test::Empty,
        _ => {
            let operator = found.operator.name(found.is_negated);
            let selector = found.selector.join(".");
            return Err(format!(
                "Invalid match operator {operator:?} for selector {selector:?}"
            ));
        }
    })
}

fn literal(found: &parse::Match, field: &Field) -> Result<Literal, String> {
    let value = &found.value;
    let literal = match field {
        Field::Integer => value.parse().ok().map(Literal::Integer),
        Field::Number => value.parse().ok().map(Literal::Number),
        Field::Flag => match value.as_str() {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(Literal::Flag(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(Literal::Flag(false)),
            _ => None,
        },
        _ => Some(Literal::Text(value.clone())),
    };
    literal.ok_or_else(|| {
        let selector = found.selector.join(".");
        format!(
            "Failed to coerce value {value:?} for selector {selector:?}: it is not {}",
            field.description()
        )
    })
}

impl Node {
    fn holds(&self, item: &Value) -> bool {
        match self {
            Self::All(parts) => parts.iter().all(|part| part.holds(item)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(item)),
            Self::Not(part) => !part.holds(item),
            Self::Match(steps, test, is_negated) => reach(steps, test, *is_negated, item),
        }
    }
}

fn reach(steps: &[Step], test: &Test, is_negated: Negated, value: &Value) -> bool {
    let Some((step, steps)) = steps.split_first() else {
        return test.holds(value) != is_negated;
    };
    match step {
        Step::Field(name) => {
            let value = value.get(name).unwrap_or(&Value::Null);
            reach(steps, test, is_negated, value)
        }
        // A key that is not there equals nothing, not even an empty text.
        Step::Key(name) => match value.get(name) {
            Some(value) => reach(steps, test, is_negated, value),
            None => is_negated,
        },
        Step::Each => {
            let mut items = value.as_array().into_iter().flatten();
            items.any(|item| reach(steps, test, is_negated, item))
        }
    }
}

impl Test {
    /// A field that was left out or is null has its type's empty value.
    fn holds(&self, value: &Value) -> bool {
        let text = || value.as_str().unwrap_or_default();
        match self {
            Self::Equal(literal) => literal.equals(value),
            Self::Part(part) => text().contains(part),
            Self::Item(literal) => {
                let mut items = value.as_array().into_iter().flatten();
                items.any(|item| literal.equals(item))
            }
            Self::HasKey(key) => value.get(key).is_some(),
            Self::Pattern(pattern) => pattern.is_match(text()),
            Self::Empty => match value {
                Value::Array(items) => items.is_empty(),
                Value::Object(entries) => entries.is_empty(),
                _ => true,
            },
        }
    }
}

impl Literal {
    fn equals(&self, value: &Value) -> bool {
        match self {
            Self::Text(text) => value.as_str().unwrap_or_default() == text,
            Self::Integer(number) => value.as_i64().unwrap_or_default() == *number,
            Self::Number(number) => value.as_f64().unwrap_or_default() == *number,
            Self::Flag(flag) => value.as_bool().unwrap_or_default() == *flag,
        }
    }
}

#[cfg(test)]
mod tests;
