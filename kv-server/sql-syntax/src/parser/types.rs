//! Names of types. The standard's spellings become PostgreSQL's internal names.

use super::Parser;
use crate::ast::{Expr, ExprKind, QualifiedName, TypeName};
use crate::error::{FEATURE_NOT_SUPPORTED, Result, SYNTAX_ERROR, fail};
use crate::keyword::Class;
use crate::lexer::Kind;

/// The fields of an interval from the largest, each with its bit in a type modifier.
const INTERVAL_FIELDS: [(&str, u8); 6] = [
    ("year", 2),
    ("month", 1),
    ("day", 3),
    ("hour", 10),
    ("minute", 11),
    ("second", 12),
];
const ALL_INTERVAL_FIELDS: i64 = 0x7fff;

impl Parser<'_> {
    pub(crate) fn type_name(&mut self) -> Result<TypeName> {
        self.refuse("setof", "SETOF")?;
        let mut ty = self.simple_type()?;
        if self.eat("array") {
            ty.is_array = true;
            if self.eat("[") {
                self.small_integer()?;
                self.expect("]")?;
            }
            return Ok(ty);
        }
        while self.eat("[") {
            ty.is_array = true;
            if self.word != "]" {
                self.small_integer()?;
            }
            self.expect("]")?;
        }
        Ok(ty)
    }

    /// A type that is not an array.
    pub(super) fn simple_type(&mut self) -> Result<TypeName> {
        if self.at_keyword_type() {
            let mut ty = self.keyword_type()?;
            match ty.name.as_str() {
                "bpchar" | "bit" if ty.modifiers.is_empty() => ty.modifiers.push(1),
                "interval" if ty.modifiers.is_empty() => ty.modifiers = self.interval_fields()?,
                _ => {}
            }
            return Ok(ty);
        }
        if !matches!(self.class(), Some(Class::Unreserved | Class::Function)) {
            return self.unexpected();
        }
        named_type(self.qualified_label()?, &self.modifiers()?)
    }

    fn modifiers(&mut self) -> Result<Vec<Expr>> {
        if self.word == "(" {
            self.list_in_parentheses(Self::expression)
        } else {
            Ok(Vec::new())
        }
    }

    /// One number in parentheses, or nothing.
    pub(super) fn precision(&mut self) -> Result<Vec<i64>> {
        if !self.eat("(") {
            return Ok(Vec::new());
        }
        let precision = self.small_integer()?;
        self.expect(")")?;
        Ok(vec![precision])
    }

    fn at_keyword_type(&self) -> bool {
        match self.word {
            "int" | "integer" | "smallint" | "bigint" | "real" | "float" | "boolean" | "bit" => {
                true
            }
            "decimal" | "dec" | "numeric" | "time" | "timestamp" | "interval" => true,
            "character" | "char" | "varchar" | "national" | "nchar" => true,
            "double" => self.peek(1) == "precision",
            _ => false,
        }
    }

    /// Whether a keyword such as `time` begins a constant here, and is not a column's name.
    pub(super) fn at_keyword_literal(&self) -> bool {
        self.at_keyword_type()
            && match self.peek(1) {
                "(" | "precision" | "varying" | "character" | "char" | "without" => true,
                "with" => self.peek(2) == "time",
                _ => self.token(1).kind == Kind::String,
            }
    }

    pub(super) fn keyword_literal(&mut self) -> Result<ExprKind> {
        let ty = self.keyword_type()?;
        let mut literal = self.literal_of(ty)?;
        if let ExprKind::Cast { to, .. } = &mut literal
            && to.name == "interval"
            && to.modifiers.is_empty()
        {
            to.modifiers = self.interval_fields()?;
        }
        Ok(literal)
    }

    fn keyword_type(&mut self) -> Result<TypeName> {
        let (offset, first) = (self.offset(), self.advance());
        let (name, modifiers) = match first {
            "int" | "integer" => ("int4", Vec::new()),
            "smallint" => ("int2", Vec::new()),
            "bigint" => ("int8", Vec::new()),
            "real" => ("float4", Vec::new()),
            "boolean" => ("bool", Vec::new()),
            "double" => {
                self.advance();
                ("float8", Vec::new())
            }
            "float" => (self.float_type()?, Vec::new()),
            "decimal" | "dec" | "numeric" => ("numeric", integers(&self.modifiers()?)?),
            "bit" => (
                if self.eat("varying") { "varbit" } else { "bit" },
                integers(&self.modifiers()?)?,
            ),
            "time" | "timestamp" => {
                let precision = self.precision()?;
                let has_zone = self.sees("with time") && self.clause("with", "time zone")?;
                let name = if has_zone {
                    if first == "time" {
                        "timetz"
                    } else {
                        "timestamptz"
                    }
                } else {
                    self.clause("without", "time zone")?;
                    first
                };
                (name, precision)
            }
            "interval" => {
                let precision = self.precision()?.pop();
                (
                    first,
                    precision.map_or_else(Vec::new, |digits| vec![ALL_INTERVAL_FIELDS, digits]),
                )
            }
            _ => {
                if first == "national" {
                    self.either("character", "char")?;
                }
                let is_varying = first == "varchar" || self.eat("varying");
                (
                    if is_varying { "varchar" } else { "bpchar" },
                    self.precision()?,
                )
            }
        };
        Ok(builtin(name, modifiers, offset))
    }

    fn float_type(&mut self) -> Result<&'static str> {
        let offset = self.token(1).start;
        match self.precision()?.pop() {
            Some(0) => fail(
                "22023",
                "precision for type float must be at least 1 bit",
                offset,
            ),
            Some(1..=24) => Ok("float4"),
            None | Some(25..=53) => Ok("float8"),
            Some(_) => fail(
                "22023",
                "precision for type float must be less than 54 bits",
                offset,
            ),
        }
    }

    /// `DAY TO SECOND (3)` and the like, as modifiers.
    pub(super) fn interval_fields(&mut self) -> Result<Vec<i64>> {
        let position = |word| INTERVAL_FIELDS.iter().position(|(name, _)| *name == word);
        let Some(first) = position(self.word) else {
            return Ok(Vec::new());
        };
        let mut last = first;
        if !matches!(self.advance(), "month" | "second") && self.eat("to") {
            last = match position(self.word) {
                Some(last) if last > first && (first > 0 || last == 1) => last,
                _ => return self.unexpected(),
            };
            self.advance();
        }
        let mut modifiers = vec![
            INTERVAL_FIELDS[first..=last]
                .iter()
                .map(|(_, bit)| 1 << bit)
                .sum(),
        ];
        if INTERVAL_FIELDS[last].0 == "second" {
            modifiers.append(&mut self.precision()?);
        }
        Ok(modifiers)
    }
}

pub(super) fn builtin(name: &str, modifiers: Vec<i64>, offset: usize) -> TypeName {
    TypeName {
        schema: None,
        name: name.to_owned(),
        modifiers,
        is_array: false,
        offset,
    }
}

pub(super) fn named_type(name: QualifiedName, modifiers: &[Expr]) -> Result<TypeName> {
    let QualifiedName {
        database,
        schema,
        name,
        offset,
    } = name;
    if database.is_some() {
        return fail(
            FEATURE_NOT_SUPPORTED,
            "a database in a type name is not supported",
            offset,
        );
    }
    let schema = schema.filter(|schema| schema != "pg_catalog");
    Ok(TypeName {
        schema,
        name,
        modifiers: integers(modifiers)?,
        is_array: false,
        offset,
    })
}

fn integers(modifiers: &[Expr]) -> Result<Vec<i64>> {
    let integer = |modifier: &Expr| match modifier.kind {
        ExprKind::Integer(value) => Ok(value),
        ExprKind::Numeric(_) | ExprKind::String(_) | ExprKind::Column(_) => {
            let message = "a type modifier that is not an integer is not supported";
            fail(FEATURE_NOT_SUPPORTED, message, modifier.offset)
        }
        _ => {
            let message = "type modifiers must be simple constants or identifiers";
            fail(SYNTAX_ERROR, message, modifier.offset)
        }
    };
    modifiers.iter().map(integer).collect()
}
