//! All built-ins by name. Their declarations are parsed at the first lookup.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::call::{Body, Builtin, Volatility};
use super::resolve::{self, Failure, PSEUDO_TYPES};
use super::{
    aggregates, arithmetic, arrays, binary, bits, citext, comparison, crypto, datetime, documents,
    fields, formatting, json, jsonpath, math, missing, network, patterns, scanning, search, series,
    strings, system, timetz, trigrams,
};
use crate::{Error, Result, Type, code};

/// As in PostgreSQL.
const ARGUMENTS_MAX: usize = 100;

type Columns = Vec<(Option<&'static str>, Type)>;

struct Signature {
    parameters: Vec<Type>,
    is_variadic: bool,
    columns: Columns,
    entry: &'static Builtin,
}

static SIGNATURES: LazyLock<BTreeMap<&str, Vec<Signature>>> = LazyLock::new(|| {
    let modules = [
        comparison::BUILTINS,
        arithmetic::BUILTINS,
        aggregates::BUILTINS,
        arrays::BUILTINS,
        binary::BUILTINS,
        datetime::BUILTINS,
        fields::BUILTINS,
        formatting::BUILTINS,
        json::BUILTINS,
        math::BUILTINS,
        network::BUILTINS,
        patterns::BUILTINS,
        super::acl::BUILTINS,
        super::populate::BUILTINS,
        scanning::BUILTINS,
        series::BUILTINS,
        strings::BUILTINS,
        bits::BUILTINS,
        crypto::BUILTINS,
        jsonpath::BUILTINS,
        system::BUILTINS,
        timetz::BUILTINS,
        citext::BUILTINS,
        documents::BUILTINS,
        search::BUILTINS,
        trigrams::BUILTINS,
    ];
    let mut all = BTreeMap::new();
    for entry in modules.into_iter().flatten() {
        for signature in entry.signatures.split(';') {
            declare(signature, entry, &mut all);
        }
    }
    all
});

fn declare(
    text: &'static str,
    entry: &'static Builtin,
    all: &mut BTreeMap<&'static str, Vec<Signature>>,
) {
    let (names, rest) = text.split_once('(').expect("a signature has parameters");
    let (parameters, result) = rest.split_once(')').expect("a signature has a result");
    let is_variadic = parameters.ends_with("...");
    let words = |list: &'static str| list.split([',', ' ', '.']).filter(|word| !word.is_empty());
    let alternatives = words(parameters)
        .map(|word| word.split('|').count())
        .max()
        .unwrap_or(1);
    for alternative in 0..alternatives {
        let pick = |word: &'static str| word.split('|').nth(alternative).unwrap_or(word);
        let mut lists = vec![Vec::new()];
        for word in words(parameters).map(pick) {
            let types = match word {
                "int" => vec![Type::INT2, Type::INT4, Type::INT8],
                _ => vec![named(word)],
            };
            for list in std::mem::take(&mut lists) {
                lists.extend(types.iter().map(|&ty| [&list[..], &[ty]].concat()));
            }
        }
        for parameters in lists {
            let widest = parameters.iter().copied().max_by_key(|ty| ty.size());
            let column = |word: &'static str| match (word.split_once(':'), widest) {
                (Some((name, ty)), _) => (Some(name), named(pick(ty))),
                (None, Some(widest)) if word == "int" => (None, widest),
                (None, _) => (None, named(pick(word))),
            };
            for name in names.split_whitespace() {
                let (parameters, columns) =
                    (parameters.clone(), words(result).map(column).collect());
                all.entry(name).or_default().push(Signature {
                    parameters,
                    is_variadic,
                    columns,
                    entry,
                });
            }
        }
    }
}

fn named(name: &str) -> Type {
    match PSEUDO_TYPES.iter().find(|pseudo| pseudo.0 == name) {
        Some(pseudo) => pseudo.1,
        None if name == "citext" => Type::CITEXT,
        None => {
            Type::by_name(name, &[])
                .expect("signatures name built-in types")
                .0
        }
    }
}

/// A built-in with the types of one call.
pub(super) struct Found {
    pub(super) name: &'static str,
    pub(super) arguments: Vec<Type>,
    pub(super) columns: Columns,
    pub(super) entry: &'static Builtin,
}

impl Found {
    pub(super) fn result(&self) -> Type {
        self.columns[0].1
    }

    /// Returns the error for a call in a place that needs another kind of function.
    pub(super) fn wrong_kind(&self) -> Error {
        let name = self.name;
        match self.entry.body {
            Body::Scalar(_) => Error::new(
                code::WRONG_OBJECT_TYPE,
                format!("{name} is neither an aggregate nor a set-returning function"),
            ),
            Body::Aggregate(_) => Error::new(
                code::GROUPING_ERROR,
                "aggregate functions are not allowed here",
            ),
            Body::Table(_) => {
                Error::unsupported(format_args!("set-returning function {name} in this place"))
            }
        }
    }
}

/// Returns the body of any function of this name. All of them are of one kind.
pub(super) fn body(name: &str) -> Option<Body> {
    Some(SIGNATURES.get(name)?.first()?.entry.body)
}

pub(super) fn signatures(name: &str) -> Vec<(&'static [Type], Type, Volatility)> {
    let all = SIGNATURES.get(name).into_iter().flatten();
    all.map(|it| (&it.parameters[..], it.columns[0].1, it.entry.volatility))
        .collect()
}

pub(super) fn operator(
    name: &str,
    left: Option<Type>,
    right: Type,
    has_trigrams: bool,
) -> Result<Found> {
    let both = [left.unwrap_or(right), right];
    let arguments = &both[usize::from(left.is_none())..];
    let hidden = if has_trigrams {
        &[]
    } else {
        trigrams::BUILTINS
    };
    let found = find(name, arguments, true, hidden, &|failure| {
        let left = left.map(|left| format!("{left} ")).unwrap_or_default();
        let call = format!("{left}{name} {right}");
        missing::operator_error(failure, name, arguments, &call)
    })?;
    match found.arguments[0].element() {
        Some(element) if name != "||" && !element.is_ordered() => Err(Error::new(
            code::UNDEFINED_FUNCTION,
            format!("could not identify an equality operator for type {element}"),
        )),
        _ => Ok(found),
    }
}

pub(super) fn function(name: &str, arguments: &[Type]) -> Result<Found> {
    if arguments.len() > ARGUMENTS_MAX {
        let message = format!("cannot pass more than {ARGUMENTS_MAX} arguments to a function");
        return Err(Error::new(code::TOO_MANY_ARGUMENTS, message));
    }
    find(name, arguments, false, &[], &|failure| {
        missing::function_error(failure, name, arguments)
    })
}

fn find(
    name: &str,
    arguments: &[Type],
    is_operator: bool,
    hidden: &[Builtin],
    error: &dyn Fn(Failure) -> Error,
) -> Result<Found> {
    let (&name, signatures) = SIGNATURES
        .get_key_value(name)
        .ok_or_else(|| error(Failure::NoMatch))?;
    let mut repeated = Vec::new();
    if let Some(variadic) = signatures.iter().find(|signature| signature.is_variadic) {
        repeated.clone_from(&variadic.parameters);
        repeated.resize(
            arguments.len().max(repeated.len()),
            repeated[repeated.len() - 1],
        );
    }
    let candidates: Vec<&[Type]> = signatures
        .iter()
        .map(|signature| {
            if hidden
                .as_ptr_range()
                .contains(&std::ptr::from_ref(signature.entry))
            {
                &[][..]
            } else if signature.is_variadic {
                &repeated[..]
            } else {
                &signature.parameters[..]
            }
        })
        .collect();
    let at = resolve::best(&candidates, arguments, is_operator).map_err(error)?;
    let mut columns = signatures[at].columns.clone();
    for column in &mut columns {
        column.1 = resolve::concrete(column.1, candidates[at], arguments)?;
    }
    let arguments = resolve::targets(candidates[at], arguments)?;
    Ok(Found {
        name,
        arguments,
        columns,
        entry: signatures[at].entry,
    })
}

#[cfg(test)]
mod large_arguments;

#[cfg(test)]
mod tests {
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn signatures_of_one_name_are_distinct_and_of_one_kind() {
        for (name, signatures) in &*SIGNATURES {
            let variadic = signatures.iter().filter(|signature| signature.is_variadic);
            assert!(variadic.count() <= 1, "{name}");
            for (at, one) in signatures.iter().enumerate() {
                assert!(!one.columns.is_empty(), "{name}");
                for other in &signatures[..at] {
                    assert_ne!(one.parameters, other.parameters, "{name}");
                    assert_eq!(
                        discriminant(&one.entry.body),
                        discriminant(&other.entry.body)
                    );
                }
            }
        }
    }

    #[test]
    fn integers_of_different_widths_compare_without_a_cast() {
        let found = operator("=", Some(Type::INT2), Type::INT8, false).unwrap();
        assert_eq!(found.arguments, [Type::INT2, Type::INT8]);
    }

    #[test]
    fn function_of_postgresql_that_is_missing_is_unsupported() {
        let code = |name| function(name, &[Type::TEXT]).err().map(|error| error.code);
        assert_eq!(code("ts_stat"), Some(code::FEATURE_NOT_SUPPORTED));
        assert_eq!(code("pg_read_file"), Some(code::FEATURE_NOT_SUPPORTED));
        assert_eq!(code("no_such_function"), Some(code::UNDEFINED_FUNCTION));
    }
}
