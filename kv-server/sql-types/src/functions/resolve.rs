//! The choice among signatures, by "Type Conversion" in PostgreSQL's manual.

use crate::cast::{self, Coercion};
use crate::{Category, Error, Result, Type, code};

const ANY: Type = Type(2276);
const ANY_ARRAY: Type = Type::ANY_ARRAY;
const ANY_ELEMENT: Type = Type(2283);
const ANY_NON_ARRAY: Type = Type(2776);
const ANY_ENUM: Type = Type(3500);
const COMPATIBLE: Type = Type(5077);
const COMPATIBLE_ARRAY: Type = Type(5078);

pub(super) const PSEUDO_TYPES: [(&str, Type); 7] = [
    ("anyenum", ANY_ENUM),
    ("any", ANY),
    ("anyarray", ANY_ARRAY),
    ("anyelement", ANY_ELEMENT),
    ("anynonarray", ANY_NON_ARRAY),
    ("anycompatible", COMPATIBLE),
    ("anycompatiblearray", COMPATIBLE_ARRAY),
];

pub(super) enum Failure {
    NoMatch,
    Ambiguous,
}

pub(super) fn function_error(failure: Failure, name: &str, arguments: &[Type]) -> Error {
    let types = arguments
        .iter()
        .map(Type::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    match failure {
        Failure::NoMatch => Error::new(
            code::UNDEFINED_FUNCTION,
            format!("function {name}({types}) does not exist"),
        )
        .hint(
            "No function matches the given name and argument types. \
                     You might need to add explicit type casts.",
        ),
        Failure::Ambiguous => Error::new(
            code::AMBIGUOUS_FUNCTION,
            format!("function {name}({types}) is not unique"),
        )
        .hint(
            "Could not choose a best candidate function. \
                     You might need to add explicit type casts.",
        ),
    }
}

pub(super) fn operator_error(failure: Failure, call: &str) -> Error {
    match failure {
        Failure::NoMatch => Error::new(
            code::UNDEFINED_FUNCTION,
            format!("operator does not exist: {call}"),
        )
        .hint(
            "No operator matches the given name and argument types. \
                 You might need to add explicit type casts.",
        ),
        Failure::Ambiguous => Error::new(
            code::AMBIGUOUS_FUNCTION,
            format!("operator is not unique: {call}"),
        )
        .hint(
            "Could not choose a best candidate operator. \
                 You might need to add explicit type casts.",
        ),
    }
}

fn is_pseudo(ty: Type) -> bool {
    PSEUDO_TYPES.iter().any(|pseudo| pseudo.1 == ty)
}

fn category(ty: Type) -> Category {
    if is_pseudo(ty) {
        Category::Pseudo
    } else {
        ty.category()
    }
}

fn coerces(from: Type, to: Type) -> bool {
    from == to || cast::find(from, to, Coercion::Implicit).is_some()
}

/// Returns the type that the polymorphic parameters stand for, which is unknown if no argument
/// tells it, or `None` if the arguments do not fit the parameters.
fn bind(parameters: &[Type], arguments: &[Type]) -> Option<Type> {
    if parameters.len() != arguments.len() {
        return None;
    }
    let mut elements = Vec::new();
    for (&parameter, &argument) in parameters.iter().zip(arguments) {
        match parameter {
            _ if argument == Type::UNKNOWN => {}
            ANY => {}
            ANY_ARRAY | COMPATIBLE_ARRAY => elements.push(argument.element()?),
            ANY_NON_ARRAY if argument.element().is_some() => return None,
            ANY_ENUM if !argument.is_enum() => return None,
            ANY_ENUM | ANY_ELEMENT | ANY_NON_ARRAY | COMPATIBLE => elements.push(argument),
            _ if coerces(argument, parameter) => {}
            _ => return None,
        }
    }
    if elements.is_empty() && parameters.contains(&ANY_ENUM) {
        return None;
    }
    if parameters.contains(&COMPATIBLE_ARRAY) {
        let common = cast::common_type("function", &elements).ok()?;
        return elements
            .iter()
            .all(|&element| coerces(element, common))
            .then_some(common);
    }
    let first = elements.first().copied().unwrap_or(Type::UNKNOWN);
    elements
        .iter()
        .all(|&element| element == first)
        .then_some(first)
}

/// Replaces a polymorphic type of a signature, for arguments that fit its parameters.
pub(super) fn concrete(ty: Type, parameters: &[Type], arguments: &[Type]) -> Result<Type> {
    if !is_pseudo(ty) {
        return Ok(ty);
    }
    let Some(element) = bind(parameters, arguments).filter(|&bound| bound != Type::UNKNOWN) else {
        return Err(Error::new(
            code::DATATYPE_MISMATCH,
            "could not determine polymorphic type because input has type unknown",
        ));
    };
    match ty {
        ANY_ARRAY | COMPATIBLE_ARRAY => element
            .array()
            .ok_or_else(|| Error::unsupported(format_args!("an array of {element}"))),
        _ => Ok(element),
    }
}

/// Returns the types to cast the arguments to.
pub(super) fn targets(parameters: &[Type], arguments: &[Type]) -> Result<Vec<Type>> {
    let target = |(&parameter, &argument)| match (parameter, argument) {
        (ANY, Type::UNKNOWN) => Ok(Type::TEXT),
        (ANY, _) => Ok(argument),
        (ANY_ARRAY, _) if argument.is_vector() => Ok(argument),
        (ANY_ARRAY, Type::UNKNOWN) if arguments[0].is_vector() => Ok(arguments[0]),
        _ => concrete(parameter, parameters, arguments),
    };
    parameters.iter().zip(arguments).map(target).collect()
}

pub(super) fn best(
    candidates: &[&[Type]],
    arguments: &[Type],
    is_operator: bool,
) -> Result<usize, Failure> {
    let exact = match *arguments {
        [Type::UNKNOWN, known] | [known, Type::UNKNOWN] if is_operator => &[known, known][..],
        _ => arguments,
    };
    if let Some(at) = candidates
        .iter()
        .position(|&parameters| parameters == exact)
    {
        return Ok(at);
    }
    let mut left: Vec<usize> = (0..candidates.len())
        .filter(|&at| bind(candidates[at], arguments).is_some())
        .collect();
    if left.is_empty() {
        return Err(Failure::NoMatch);
    }

    keep_most(&mut left, candidates, arguments, |parameter, argument| {
        parameter == argument
    });
    keep_most(&mut left, candidates, arguments, |parameter, argument| {
        parameter == argument
            || (parameter.is_preferred() && parameter.category() == argument.category())
    });
    if left.len() > 1 {
        narrow_by_unknowns(&mut left, candidates, arguments);
    }
    if left.len() > 1 {
        // Last, assume that the unknown arguments have the one type of all others.
        let mut known = arguments
            .iter()
            .filter(|&&argument| argument != Type::UNKNOWN);
        if let Some(&first) = known
            .next()
            .filter(|&first| known.all(|other| other == first))
        {
            let assumed = vec![first; arguments.len()];
            left.retain(|&at| bind(candidates[at], &assumed).is_some());
        }
    }
    match left[..] {
        [only] => Ok(only),
        _ => Err(Failure::Ambiguous),
    }
}

/// Keeps the candidates with the most parameters for which `counts` holds.
fn keep_most(
    left: &mut Vec<usize>,
    candidates: &[&[Type]],
    arguments: &[Type],
    counts: fn(Type, Type) -> bool,
) {
    let score = |at: usize| {
        let pairs = candidates[at].iter().zip(arguments);
        pairs
            .filter(|&(&parameter, &argument)| counts(parameter, argument))
            .count()
    };
    let most = left.iter().map(|&at| score(at)).max();
    left.retain(|&at| Some(score(at)) == most);
}

/// Gives each unknown argument a category: string if a candidate takes one, or else the one that
/// all candidates agree on. Keeps the candidates that take it, and of those the preferred types.
fn narrow_by_unknowns(left: &mut Vec<usize>, candidates: &[&[Type]], arguments: &[Type]) {
    let mut kept = left.clone();
    for position in (0..arguments.len()).filter(|&at| arguments[at] == Type::UNKNOWN) {
        let types: Vec<Type> = left.iter().map(|&at| candidates[at][position]).collect();
        let chosen = if types.iter().any(|&ty| category(ty) == Category::String) {
            Category::String
        } else if types.iter().all(|&ty| category(ty) == category(types[0])) {
            category(types[0])
        } else {
            return;
        };
        let has_preferred = types
            .iter()
            .any(|&ty| category(ty) == chosen && ty.is_preferred());
        kept.retain(|&at| {
            let ty = candidates[at][position];
            category(ty) == chosen && (ty.is_preferred() || !has_preferred)
        });
    }
    if !kept.is_empty() {
        *left = kept;
    }
}
