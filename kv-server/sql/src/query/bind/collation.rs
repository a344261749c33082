//! The collation of an expression, by PostgreSQL's rules of derivation.
//!
//! All collations order by code point. They differ in which characters are letters and have a case.

use std::sync::Arc;

use flotilla_sql_types::functions::{self, Function};
use flotilla_sql_types::{Category, Error, Modifier, Result, Type, code};

use super::{Binder, Typed, fail, unsupported};
use crate::query::plan::{Callee, Expr, Op, ascii};
use crate::schema::routine::{Language, Routine};

const NAMES: [&str; 6] = ["default", "C", "POSIX", "ucs_basic", "C.utf8", "C.UTF-8"];
const C: u8 = 1;
/// The first of the collations that know the letters outside of ASCII.
const UNICODE: u8 = 4;

/// The number is a position in [`NAMES`]. Of two collations, the greater one prevails.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Collation {
    Implicit(u8),
    /// The operands have different implicit collations.
    Conflict,
    Explicit(u8),
}

fn number(name: &str) -> Option<u8> {
    NAMES
        .iter()
        .position(|known| *known == name)
        .map(|at| at as u8)
}

pub(super) fn is_collatable(ty: Type) -> bool {
    matches!(
        ty.element().unwrap_or(ty).category(),
        Category::String | Category::Unknown
    )
}

impl Collation {
    pub(super) const DEFAULT: Self = Self::Implicit(0);

    /// The collation of a table's column.
    pub(super) fn declared(name: Option<&str>) -> Self {
        Self::Implicit(name.map_or(0, |name| number(name).unwrap_or(UNICODE)))
    }

    /// Its name, unless it is the default or a conflict.
    pub(super) fn name(self) -> Option<&'static str> {
        match self.implicit() {
            Self::Implicit(number @ C..) => Some(NAMES[usize::from(number)]),
            _ => None,
        }
    }

    /// The collation as a query sees it in the column of a subquery.
    pub(super) fn implicit(self) -> Self {
        match self {
            Self::Explicit(number) => Self::Implicit(number),
            _ => self,
        }
    }
}

impl Typed {
    /// Sets the collation, if the type has one.
    pub(super) fn collated(mut self, collation: Collation) -> Self {
        if collation != Collation::DEFAULT && is_collatable(self.ty) {
            self.collation = collation;
        }
        self
    }
}

impl Binder<'_> {
    /// `COLLATE`.
    pub(super) fn collate(value: Typed, name: &str, offset: usize) -> Result<Typed> {
        if !is_collatable(value.ty) {
            let message = format!("collations are not supported by type {}", value.ty);
            return fail(code::DATATYPE_MISMATCH, message, offset);
        }
        match number(name) {
            Some(number) => Ok(value.collated(Collation::Explicit(number))),
            None => unsupported(&format!("collation \"{name}\""), offset),
        }
    }

    /// The collation that a type has because it is a domain, or an array of one.
    pub(super) fn type_collation(&mut self, modifier: Modifier) -> Collation {
        let name = self.catalog.domain_collation(modifier);
        let collation = Collation::declared(name.filter(|_| !self.ignores_domain_collations));
        self.has_domain_collations |= collation != Collation::DEFAULT;
        collation
    }

    /// Gives a value the collation that it has after a conversion: that of a new domain, unless `COLLATE` has named one.
    pub(super) fn collate_as(&mut self, value: &mut Typed, (ty, modifier): (Type, Modifier)) {
        if (value.ty, value.modifier) != (ty, modifier)
            && !matches!(value.collation, Collation::Explicit(_))
            && let own @ Collation::Implicit(C..) = self.type_collation(modifier)
        {
            value.collation = own;
        }
    }

    /// The collation of an operation on these values.
    pub(super) fn common_collation<'t>(
        &self,
        values: impl IntoIterator<Item = &'t Typed>,
    ) -> Result<Collation> {
        let mut common = Collation::DEFAULT;
        for value in values {
            if value.collation != Collation::DEFAULT || value.ty == Type::NAME {
                common = self.merge_collation(common, value)?;
            }
        }
        Ok(common)
    }

    fn merge_collation(&self, common: Collation, value: &Typed) -> Result<Collation> {
        use Collation::{Conflict, Explicit, Implicit};
        // The default collation of the type `name` is C.
        match (common, value.collation.max(Implicit(C))) {
            (Explicit(a), Explicit(b)) if a != b && !self.has_legacy_rules => {
                let [a, b] = [a, b].map(|at| NAMES[usize::from(at)]);
                let message =
                    format!("collation mismatch between explicit collations \"{a}\" and \"{b}\"");
                fail("42P21", message, value.offset)
            }
            (Implicit(a @ C..), Implicit(b)) if a != b => Ok(Conflict),
            (a, b) => Ok(a.max(b)),
        }
    }

    /// The name of the collation of a column of the last result, unless it is the default.
    pub(crate) fn result_collation(&self, position: usize) -> Option<&'static str> {
        let found = self.result_collations.iter().find(|it| it.0 == position)?;
        found.1.name()
    }

    /// Whether the collation of its variables may change what a routine does. Only the functions of [`ascii::may_differ`] depend on one,
    /// but dynamic SQL and other routines may call those.
    pub(super) fn may_depend_on_collation(&self, routine: &Routine) -> bool {
        const WORDS: [&str; 7] = [
            "execute",
            "ilike",
            "initcap",
            "lower",
            "similar",
            "substring",
            "upper",
        ];
        // PostgreSQL fixes the collations of a parsed body when it creates the routine.
        if matches!(routine.language, Language::Return | Language::Atomic) {
            return false;
        }
        let body = routine.body.to_ascii_lowercase();
        let is_routine = |word: &str| self.catalog.routines_named(word).next().is_some();
        body.contains(['~', '"'])
            || (body.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '$')).any(|word| {
                WORDS.contains(&word) || word.starts_with("regexp_") || is_routine(word)
            })
    }

    /// Whether a call must treat only ASCII characters as letters. `rest` follows its first argument.
    pub(super) fn is_ascii_call(
        &self,
        name: &str,
        rest: &[Expr],
        collation: Collation,
    ) -> Result<bool> {
        let is_unicode = match collation.implicit() {
            Collation::DEFAULT => !self.catalog.has_ascii_locale,
            other => matches!(other, Collation::Implicit(UNICODE..)),
        };
        if is_unicode || self.has_legacy_rules || !ascii::may_differ(name, rest) {
            return Ok(false);
        }
        if collation == Collation::Conflict {
            let message = format!("could not determine which collation to use for {name}");
            return Err(Error::new("42P22", message)
                .hint("Use the COLLATE clause to set the collation explicitly."));
        }
        Ok(true)
    }

    /// The operation that calls a function under a collation.
    pub(super) fn collated_call(
        &mut self,
        mut function: Function,
        rest: &[Expr],
        collation: Collation,
    ) -> Result<Op> {
        if !self.is_ascii_call(function.name, rest, collation)? {
            return Ok(Op::Call(Callee(Arc::new(function))));
        }
        self.needs_current_rules = true;
        if let ("~~*" | "!~~*", &[left, right]) = (function.name, &function.arguments[..]) {
            let left = if left == Type::CITEXT {
                Type::TEXT
            } else {
                left
            };
            function = functions::operator(
                function.name.trim_end_matches('*'),
                Some(left),
                right,
                false,
            )?;
        }
        Ok(Op::AsciiCall(Callee(Arc::new(function))))
    }
}
