//! The descriptors of functions, procedures and triggers.

use std::sync::{Arc, OnceLock};

use flotilla_sql_syntax::ast::routine::{Mode, fires};
use flotilla_sql_syntax::plpgsql::{Conflict, Namespace};
use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Modifier, NO_MODIFIER, Type};

use super::{Definition, Expression, Named, Table, Timing, type_object};

/// A type with its modifier, which can name a domain.
pub(crate) type Declared = (Type, Modifier);

pub(crate) const TRIGGER: Type = Type(2279);
/// The built-in trigger function `suppress_redundant_updates_trigger`.
pub(crate) const SUPPRESS_REDUNDANT_UPDATES: u32 = 1291;

/// The types that a polymorphic type accepts.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Accepts {
    Element,
    Array,
    NonArray,
    Enum,
}

/// Each polymorphic type, and whether it belongs to the family `anycompatible`.
pub(super) const POLYMORPHIC: [(Type, (Accepts, bool)); 7] = [
    (Type(2283), (Accepts::Element, false)),
    (Type(2277), (Accepts::Array, false)),
    (Type(2776), (Accepts::NonArray, false)),
    (Type(3500), (Accepts::Enum, false)),
    (Type(5077), (Accepts::Element, true)),
    (Type(5078), (Accepts::Array, true)),
    (Type(5079), (Accepts::NonArray, true)),
];

pub(crate) fn polymorphism(ty: Type) -> Option<(Accepts, bool)> {
    POLYMORPHIC.iter().find(|it| it.0 == ty).map(|it| it.1)
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Language {
    Plpgsql,
    Sql,
    /// SQL that was given as `RETURN value`. Its body is a query in the stored form of a view.
    Return,
    /// `BEGIN ATOMIC`. Its body is a list of such queries.
    Atomic,
}

#[derive(Clone, Debug)]
pub(crate) struct Parameter {
    /// Empty if it has none.
    pub(crate) name: String,
    pub(crate) mode: Mode,
    pub(crate) ty: Declared,
    pub(crate) default: Option<Expression>,
}

impl Parameter {
    /// The type of each argument, if it is variadic.
    pub(crate) fn repeated(&self) -> Option<Declared> {
        let element = match polymorphism(self.ty.0) {
            _ if self.mode != Mode::Variadic => return None,
            Some((Accepts::Array, family)) => {
                POLYMORPHIC
                    .iter()
                    .find(|it| it.1 == (Accepts::Element, family))?
                    .0
            }
            _ => self.ty.0.element()?,
        };
        Some((element, self.ty.1))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Routine {
    pub(crate) is_procedure: bool,
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) result: Declared,
    pub(crate) returns_set: bool,
    pub(crate) language: Language,
    pub(crate) body: String,
    /// As in [`super::View::uses`], for a body in the stored form.
    pub(crate) uses: Vec<(u32, u32)>,
    pub(crate) volatility: Volatility,
    pub(crate) is_strict: bool,
    pub(crate) is_security_definer: bool,
    /// The names and values of its `SET` clauses.
    pub(crate) settings: Vec<(String, String)>,
    /// This field and the next three are hints for a planner. The catalog shows them.
    pub(crate) parallel: u8,
    pub(crate) is_leakproof: bool,
    pub(crate) cost: f32,
    pub(crate) rows: f32,
    /// Caches the summary of the body.
    pub(crate) calls: OnceLock<flotilla_sql_syntax::plpgsql::Summary>,
}

impl PartialEq for Routine {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Routine {
    pub(crate) const DEFAULT_COST: f32 = 100.0;
    pub(crate) const DEFAULT_ROWS: f32 = 1000.0;

    /// Whether two versions run the same text in the same security mode and settings.
    pub(crate) fn acts_like(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
            || (self.language == other.language
                && self.is_security_definer == other.is_security_definer
                && self.settings == other.settings
                && self.body == other.body)
    }

    /// A function without parameters and without a result.
    pub(crate) fn new(language: Language, body: String) -> Self {
        Self {
            is_procedure: false,
            parameters: Vec::new(),
            result: (Type::VOID, NO_MODIFIER),
            returns_set: false,
            language,
            body,
            uses: Vec::new(),
            volatility: Volatility::Volatile,
            is_strict: false,
            is_security_definer: false,
            settings: Vec::new(),
            parallel: b'u',
            is_leakproof: false,
            cost: Self::DEFAULT_COST,
            rows: Self::DEFAULT_ROWS,
            calls: OnceLock::new(),
        }
    }

    pub(crate) fn noun(&self) -> &'static str {
        if self.is_procedure {
            "procedure"
        } else {
            "function"
        }
    }

    /// The types that identify it among the routines of its name.
    pub(crate) fn input_types(&self) -> Vec<Declared> {
        self.parameters
            .iter()
            .filter(|it| it.mode.is_input())
            .map(|it| it.ty)
            .collect()
    }

    /// Its output parameters, with their positions.
    pub(crate) fn outputs(&self) -> impl Iterator<Item = (usize, &Parameter)> {
        self.parameters
            .iter()
            .enumerate()
            .filter(|it| it.1.mode.is_output())
    }

    pub(crate) fn is_polymorphic(&self) -> bool {
        self.parameters
            .iter()
            .any(|it| polymorphism(it.ty.0).is_some())
    }

    pub(crate) fn has_stored_body(&self) -> bool {
        matches!(self.language, Language::Return | Language::Atomic)
    }

    /// The names by which a body in SQL refers to the parameters.
    pub(crate) fn sql_names(&self, label: &str) -> Namespace {
        let names: Vec<_> = self
            .parameters
            .iter()
            .map(|it| it.mode.is_input().then_some(&*it.name))
            .collect();
        Namespace::of_parameters(label, &names, Conflict::Column)
    }

    /// The descriptors that it needs. Like PostgreSQL, it does not look into a body that is a string.
    pub(super) fn used(&self) -> Vec<u32> {
        let types = self.parameters.iter().map(|it| it.ty).chain([self.result]);
        let mut used: Vec<_> = types.filter_map(|ty| type_object(ty.0, ty.1)).collect();
        used.extend(
            self.parameters
                .iter()
                .flat_map(|it| &it.default)
                .flat_map(|it| &it.uses),
        );
        used.extend(
            self.uses
                .iter()
                .filter(|it| it.1 != super::CONSTRAINT)
                .map(|it| it.0),
        );
        used
    }
}

impl Named {
    pub(crate) fn routine(&self) -> Option<&Arc<Routine>> {
        match &self.definition {
            Definition::Routine(routine) => Some(routine),
            _ => None,
        }
    }
}

/// A trigger is a part of its table's descriptor, so no writer that has checked the table's version can miss one.
#[derive(Clone, Debug)]
pub(crate) struct Trigger {
    pub(crate) oid: u32,
    pub(crate) name: String,
    pub(crate) function: u32,
    pub(crate) arguments: Vec<String>,
    /// See [`fires`].
    pub(crate) kind: u8,
    /// The letter of `tgenabled`.
    pub(crate) state: u8,
    /// `UPDATE OF`.
    pub(crate) columns: Vec<usize>,
    /// `WHEN`, over the relations `old` and `new`.
    pub(crate) condition: Option<Expression>,
    /// The timing of a constraint trigger, and the table of its `FROM`.
    pub(crate) constraint: Option<Timing>,
    pub(crate) referenced: Option<u32>,
    pub(crate) old_table: Option<String>,
    pub(crate) new_table: Option<String>,
    pub(crate) comment: Option<String>,
}

impl Trigger {
    /// Whether it is for an event, at a moment such as `BEFORE | ROW`.
    pub(crate) fn is_for(&self, moment: u8, event: u8) -> bool {
        self.kind & (fires::ROW | fires::BEFORE | fires::INSTEAD) == moment
            && self.kind & event != 0
    }

    pub(crate) fn when(&self) -> &'static str {
        match self.kind & (fires::BEFORE | fires::INSTEAD) {
            fires::BEFORE => "BEFORE",
            fires::AFTER => "AFTER",
            _ => "INSTEAD OF",
        }
    }

    pub(crate) fn level(&self) -> &'static str {
        if self.kind & fires::ROW == 0 {
            "STATEMENT"
        } else {
            "ROW"
        }
    }

    pub(crate) fn used(&self) -> impl Iterator<Item = u32> {
        let of_condition = self.condition.iter().flat_map(|it| it.uses.iter().copied());
        of_condition
            .chain(self.referenced)
            .chain(Some(self.function).filter(|oid| *oid >= super::keys::FIRST_OID))
    }

    pub(crate) fn uses_column(&self, table: &Table, position: usize) -> bool {
        self.columns.contains(&position)
            || self
                .condition
                .iter()
                .any(|it| it.reads(&table.columns[position].name))
    }
}

impl Table {
    pub(crate) fn trigger(&self, oid: u32) -> Option<&Trigger> {
        self.triggers.iter().find(|it| it.oid == oid)
    }
}
