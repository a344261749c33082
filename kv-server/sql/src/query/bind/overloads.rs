//! Chooses among the routines of one name, by "Type Conversion" in PostgreSQL's manual.

use flotilla_sql_syntax::ast::Argument;
use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, budget, code, functions, reference};

use super::Typed;
use super::coerce::array_of;
use crate::schema::routine::{Accepts, Declared, polymorphism};
use crate::schema::system::PG_CATALOG;
use crate::schema::{Catalog, FoundRoutine};

/// The pseudo-type that accepts every argument.
const ANY: Type = Type(2276);

/// A way in which a routine could take the arguments of a call.
pub(super) struct Candidate<'a> {
    /// `None` for a built-in function.
    pub(super) found: Option<FoundRoutine<'a>>,
    /// For each argument, the position of its parameter and the type that this declares.
    pub(super) positions: Vec<usize>,
    pub(super) types: Vec<Declared>,
    /// Whether the last arguments become the elements of a variadic parameter.
    pub(super) collects: bool,
}

impl<'a> Candidate<'a> {
    pub(super) fn of(found: FoundRoutine<'a>, arguments: &[Argument]) -> Option<Self> {
        let parameters = &found.1.parameters;
        let given: Vec<_> = (0..parameters.len())
            .filter(|at| found.1.is_procedure || parameters[*at].mode.is_input())
            .collect();
        let passes_array = arguments.last().is_some_and(|it| it.is_variadic);
        let repeated = given
            .last()
            .and_then(|at| parameters[*at].repeated())
            .filter(|_| !passes_array);
        let mut candidate = Self {
            found: Some(found),
            positions: Vec::new(),
            types: Vec::new(),
            collects: false,
        };
        for (at, argument) in arguments.iter().enumerate() {
            candidate.collects = repeated.is_some() && at + 1 >= given.len();
            let position = *match argument.name.as_deref() {
                Some(_) if repeated.is_some() => return None,
                Some(name) => given.iter().find(|at| {
                    parameters[**at].name == name && !candidate.positions.contains(at)
                })?,
                None if candidate.collects => given.last()?,
                None => given.get(at)?,
            };
            candidate.positions.push(position);
            candidate.types.push(
                repeated
                    .filter(|_| candidate.collects)
                    .unwrap_or(parameters[position].ty),
            );
        }
        given
            .iter()
            .all(|at| candidate.positions.contains(at) || parameters[*at].default.is_some())
            .then_some(candidate)
    }

    /// PostgreSQL's functions of a name, except those with some oids.
    pub(super) fn built_in(name: &str, count: usize, except: &[u32]) -> impl Iterator<Item = Self> {
        reference::functions_named(name)
            .into_iter()
            .filter(|function| !except.contains(&function.oid))
            .filter_map(move |function| {
                let mut types = function.parameters.clone();
                let collects = function.variadic != Type(0) && count >= types.len();
                if collects {
                    types.pop();
                } else if !(types.len() - function.defaults..=types.len()).contains(&count) {
                    return None;
                }
                types.resize(count, function.variadic);
                Some(Self {
                    found: None,
                    positions: Vec::new(),
                    types: types.into_iter().map(|ty| (ty, NO_MODIFIER)).collect(),
                    collects,
                })
            })
    }
}

/// The element types for which the families `anyelement` and `anycompatible` stand in one call.
pub(super) struct Elements([Type; 2]);

impl Elements {
    /// `None` if the values do not fit the declared types.
    pub(super) fn deduce(declared: &[Declared], values: &[Typed]) -> Option<Self> {
        let mut seen = [Vec::new(), Vec::new()];
        for (to, value) in declared
            .iter()
            .zip(values)
            .filter(|it| it.1.ty != Type::UNKNOWN && it.0.0 != ANY)
        {
            match polymorphism(to.0) {
                Some((Accepts::Array, family)) => {
                    seen[usize::from(family)].push(value.ty.element()?)
                }
                Some((_, family)) => seen[usize::from(family)].push(value.ty),
                None => drop(cast::find(value.ty, to.0, Coercion::Implicit)?),
            }
        }
        let elements = [
            seen[0].first().copied().unwrap_or(Type::UNKNOWN),
            cast::common_type("function", &seen[1]).ok()?,
        ];
        let accepts = |(accepts, family): (Accepts, bool)| match accepts {
            Accepts::NonArray => elements[usize::from(family)].element().is_none(),
            Accepts::Enum => elements[0].is_enum(),
            Accepts::Element | Accepts::Array => true,
        };
        (seen[0].iter().all(|ty| *ty == elements[0])
            && declared
                .iter()
                .filter_map(|it| polymorphism(it.0))
                .all(accepts))
        .then_some(Self(elements))
    }

    pub(super) fn resolve(&self, declared: Declared) -> Result<Declared> {
        let Some((accepts, family)) = polymorphism(declared.0) else {
            return Ok(declared);
        };
        match self.0[usize::from(family)] {
            Type::UNKNOWN => Err(Error::new(
                code::DATATYPE_MISMATCH,
                "could not determine polymorphic type because input has type unknown",
            )),
            element if accepts == Accepts::Array => Ok((
                array_of(element, 0).map_err(Error::without_position)?,
                NO_MODIFIER,
            )),
            element => Ok((element, NO_MODIFIER)),
        }
    }
}

/// Keeps the best candidates for some values. More than one means that the call is ambiguous.
pub(super) fn keep_best(
    catalog: &Catalog,
    candidates: &mut Vec<Candidate<'_>>,
    values: &[Typed],
) -> Result<()> {
    budget::spend(candidates.len() * budget::STEP)?;
    candidates.retain(|it| Elements::deduce(&it.types, values).is_some());
    if candidates.len() < 2 {
        return Ok(());
    }
    let plain = |it: &Candidate<'_>| {
        it.types
            .iter()
            .map(|ty| polymorphism(ty.0).map_or(ty.0, |_| ANY))
            .collect::<Vec<_>>()
    };
    let lists: std::collections::BTreeSet<_> = candidates.iter().map(plain).collect();
    let lists: Vec<_> = lists.iter().map(Vec::as_slice).collect();
    let Ok(best) = functions::choose("", &lists, &super::call::types_of(values)) else {
        return Ok(());
    };
    candidates.retain(|it| plain(it) == lists[best]);
    // Among those with the same base types, domains decide first, and then the search path.
    let rank = |it: &Candidate<'_>| {
        let is_exact = it
            .types
            .iter()
            .zip(values)
            .all(|(ty, value)| ty.1 == value.modifier.min(NO_MODIFIER));
        let schema = it.found.map_or(PG_CATALOG, |found| found.0.schema);
        (
            !is_exact,
            it.types.iter().any(|ty| ty.1 != NO_MODIFIER),
            catalog.searched().position(|it| it == schema),
            it.collects,
        )
    };
    let least = candidates.iter().map(rank).min();
    candidates.retain(|it| Some(rank(it)) == least);
    Ok(())
}
