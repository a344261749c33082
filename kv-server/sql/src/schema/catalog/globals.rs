//! The names and oids of roles and of built-in functions and operators, which have no descriptors.

use flotilla_sql_syntax::ast::TypeName;
use flotilla_sql_syntax::{parse_name, parse_type, quote_identifier};
use flotilla_sql_types::{Error, Result, Type, code, reference};

use super::Catalog;

impl Catalog {
    pub(crate) fn role_name(&self, oid: u32) -> Option<&str> {
        self.roles.get(oid).map(|role| role.name())
    }

    pub(crate) fn role(&self, name: &str) -> Result<u32> {
        self.roles.find(name).map(|role| role.oid)
    }

    /// Parses a `regproc`, or a `regprocedure` with its list of types.
    pub(super) fn function_oid(&self, ty: Type, text: &str) -> Result<u32> {
        let (mut name, mut parameters) = (text, None);
        if ty == Type::REGPROCEDURE {
            let list;
            (name, list) = text
                .trim_end()
                .strip_suffix(')')
                .and_then(|call| call.split_once('('))
                .ok_or_else(|| {
                    Error::new(
                        code::INVALID_TEXT_REPRESENTATION,
                        "expected argument types in parentheses",
                    )
                })?;
            parameters = Some(self.parameter_types(list)?);
        }
        let name =
            parse_name(name).map_err(|_| Error::new(code::INVALID_NAME, "invalid name syntax"))?;
        let mut found = reference::functions_named(&name.name);
        found.retain(|function| {
            matches!(name.schema.as_deref(), None | Some("pg_catalog"))
                && parameters
                    .as_ref()
                    .is_none_or(|types| *types == function.parameters)
        });
        let mut found: Vec<_> = found.iter().map(|function| function.oid).collect();
        for (named, routine) in self.visible_routines(name.schema.as_deref(), &name.name) {
            let types = routine
                .input_types()
                .into_iter()
                .map(|ty| self.declared_type(ty.0, ty.1));
            if parameters
                .as_ref()
                .is_none_or(|wanted| found.is_empty() && types.eq(wanted.iter().copied()))
            {
                found.push(named.oid);
            }
        }
        match found[..] {
            [only] => Ok(only),
            [] => Err(Error::new(
                code::UNDEFINED_FUNCTION,
                format!("function \"{text}\" does not exist"),
            )),
            _ => Err(Error::new(
                code::AMBIGUOUS_FUNCTION,
                format!("more than one function named \"{text}\""),
            )),
        }
    }

    /// Parses a `regoper`, or a `regoperator` with the types of its operands.
    pub(super) fn operator_oid(&self, ty: Type, text: &str) -> Result<u32> {
        let (name, list) = text
            .trim_end()
            .trim_end_matches(')')
            .split_once('(')
            .unwrap_or((text, ""));
        let list = list.to_ascii_lowercase();
        let operands = self.parameter_types(list.trim_start().trim_start_matches("none,"))?;
        let name = name.trim().trim_start_matches("pg_catalog.");
        let fits = |it: &&reference::Operator| {
            it.name == name && (ty == Type::REGOPER || it.operands == operands)
        };
        match Vec::from_iter(reference::OPERATORS.iter().filter(fits))[..] {
            [only] => Ok(only.oid),
            [] => Err(Error::new(
                code::UNDEFINED_FUNCTION,
                format!("operator does not exist: {text}"),
            )),
            _ => Err(Error::new(
                code::AMBIGUOUS_FUNCTION,
                format!("more than one operator named {text}"),
            )),
        }
    }

    /// A parameter can have a type that no value can have here, such as `cstring`.
    pub(crate) fn parameter_type(&self, name: &TypeName) -> Result<Type> {
        match self.named_type(name) {
            Err(error) if error.code == code::FEATURE_NOT_SUPPORTED => {
                let wanted = format!("{}{}", if name.is_array { "_" } else { "" }, name.name);
                let known = reference::TYPES.iter().find(|known| known.name == wanted);
                Ok(known.map_or(Type::UNKNOWN, |known| known.ty))
            }
            found => found.map(|(ty, modifier)| self.declared_type(ty, modifier)),
        }
    }

    fn parameter_types(&self, list: &str) -> Result<Vec<Type>> {
        /// More than any function has.
        const COUNT_MAX: usize = 100;
        // A modifier, as in `numeric(5, 2)`, can have a comma too.
        let mut depth = 0;
        let names = list.trim().split_terminator(|letter| {
            depth += i32::from(letter == '(') - i32::from(letter == ')');
            letter == ',' && depth == 0
        });
        names
            .take(COUNT_MAX)
            .map(|name| {
                let name =
                    parse_type(name).map_err(|error| Error::new(error.code, error.message))?;
                self.parameter_type(&name)
            })
            .collect()
    }
}

/// Prints a `regproc` or a `regprocedure`.
pub(super) fn function_name(ty: Type, oid: u32) -> Option<String> {
    let function = reference::function(oid)?;
    let name = quote_identifier(function.name);
    Some(if ty == Type::REGPROCEDURE {
        let types: Vec<_> = function.parameters.iter().map(Type::to_string).collect();
        format!("{name}({})", types.join(","))
    } else if reference::functions_named(function.name).len() > 1 {
        format!("pg_catalog.{name}")
    } else {
        name.into_owned()
    })
}

/// Prints a `regoper` or a `regoperator`.
pub(super) fn operator_name(ty: Type, oid: u32) -> Option<String> {
    let all = || reference::OPERATORS.iter();
    let found = all().find(|it| it.oid == oid)?;
    let name = found.name;
    Some(match (ty, &found.operands[..]) {
        (Type::REGOPERATOR, [left, right]) => format!("{name}({left},{right})"),
        (Type::REGOPERATOR, [right]) => format!("{name}(NONE,{right})"),
        _ if all().any(|it| it.name == name && it.oid != oid) => format!("pg_catalog.{name}"),
        _ => name.to_owned(),
    })
}
