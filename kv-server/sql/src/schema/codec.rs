//! The stored form of descriptors: their fields in a fixed order. Decoding checks every length, position and type.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_syntax::ast::routine::Mode;
use flotilla_sql_syntax::ast::{OnCommit, ReferentialAction};
use flotilla_sql_types::acl::{Item, Privileges};
use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::key::Order;
use flotilla_sql_types::row::{self, Row};
use flotilla_sql_types::{Error, Result, Type, Value};
use xxhash_rust::xxh3::xxh3_128;

use super::acl::{Class, Defaults, Security};
use super::roles::{Database, Membership, Role};
use super::routine::{Language, Parameter, Routine, TRIGGER, Trigger, polymorphism};
use super::{
    Check, Column, Definition, Expression, ForeignKey, Identity, Index, Kind, Named, Object, Part,
    Sequence, Source, Statistics, Table, Timing, View,
};

const FORMAT: u8 = 2;
/// In place of the format: a [`Security`] follows, and then the descriptor.
const SECURED: u8 = 3;

/// The value of [`Table::version`] for a stored descriptor.
pub(super) fn version(bytes: &[u8]) -> u128 {
    xxh3_128(bytes)
}

pub(super) trait Field: Sized {
    fn write(&self, out: &mut Vec<u8>);
    fn read(input: &mut &[u8]) -> Result<Self>;
}

/// Fails with the reason why a descriptor is invalid.
pub(super) fn ensure(holds: bool, reason: &str) -> Result<()> {
    holds.then_some(()).ok_or_else(|| Error::corrupt(reason))
}

fn unknown_tag() -> Error {
    Error::corrupt("it has an unknown tag")
}

macro_rules! numbers {
    ($($ty:ty),*) => {$(
        impl Field for $ty {
            fn write(&self, out: &mut Vec<u8>) {
                out.extend(self.to_be_bytes());
            }
            fn read(input: &mut &[u8]) -> Result<Self> {
                let (bytes, rest) = input.split_first_chunk().ok_or_else(|| Error::corrupt("it ends early"))?;
                *input = rest;
                Ok(Self::from_be_bytes(*bytes))
            }
        }
    )*};
}

/// One byte: the position in the list.
macro_rules! choices {
    ($ty:ty: $($value:expr),*) => {
        impl Field for $ty {
            fn write(&self, out: &mut Vec<u8>) {
                out.push([$($value),*].iter().take_while(|value| *value != self).count() as u8);
            }
            fn read(input: &mut &[u8]) -> Result<Self> {
                [$($value),*].get(usize::from(u8::read(input)?)).copied().ok_or_else(unknown_tag)
            }
        }
    };
}

/// The fields in the order of the list. Those after a semicolon are not stored.
macro_rules! fields {
    ($ty:ty: $($field:ident),* $(; $($other:ident),*)?) => {
        impl Field for $ty {
            fn write(&self, out: &mut Vec<u8>) {
                $(self.$field.write(out);)*
            }
            fn read(input: &mut &[u8]) -> Result<Self> {
                Ok(Self { $($field: Field::read(input)?,)* $($($other: Default::default()),*)? })
            }
        }
    };
}

numbers!(u8, u32, i32, i64, u64, f32);
choices!(bool: false, true);
choices!(Identity: Self::Always, Self::ByDefault);
choices!(Kind: Self::Table, Self::View, Self::MaterializedView, Self::Unpopulated, Self::Composite, Self::Domain);
choices!(Timing: Self::NotDeferrable, Self::InitiallyImmediate, Self::InitiallyDeferred);
choices!(OnCommit: Self::PreserveRows, Self::DeleteRows, Self::Drop);
choices!(ReferentialAction: Self::NoAction, Self::Restrict, Self::Cascade, Self::SetNull, Self::SetDefault);
fields!(Order: is_descending, nulls_first, is_nullable);
fields!(Part: source, ty, order, collation, operator_class);
fields!(Column: name, ty, modifier, is_not_null, is_dropped, identity, default, generated, default_oid, collation; missing);
fields!(Index: oid, name, storage, parts, is_unique, nulls_are_equal, is_constraint, predicate, timing,
    is_filling, included, is_hash, options);
fields!(Check: oid, name, expression, is_valid);
fields!(ForeignKey: oid, name, columns, parent, index, referenced, is_match_full, on_delete, on_update,
    timing, is_valid);
fields!(View: text, uses; has_legacy_rules);
fields!(Table: oid, schema, name, kind, storage, columns, primary_key, indexes, checks, foreign_keys,
    references, view, comments, options, on_commit; triggers, version, statistics, composite);
fields!(Statistics: rows, distinct, storage, row_bytes, sample);
fields!(Sequence: oid, schema, name, comment, ty, start, step, min, max, cycles, cache, owner,
    is_identity, generation);
fields!(Named: oid, schema, name, comment, definition);

choices!(Mode: Self::In, Self::Out, Self::InOut, Self::Variadic, Self::Table);
choices!(Language: Self::Plpgsql, Self::Sql, Self::Return, Self::Atomic);
choices!(Volatility: Self::Immutable, Self::Stable, Self::Volatile);
fields!(Parameter: name, mode, ty, default);
fields!(Routine: is_procedure, parameters, result, returns_set, language, body, uses, volatility, is_strict,
    is_security_definer, settings, parallel, is_leakproof, cost, rows; calls);
fields!(Trigger: oid, name, function, arguments, kind, state, columns, condition, constraint, referenced,
    old_table, new_table, comment);
choices!(Class: Self::Table, Self::Sequence, Self::Routine, Self::Type, Self::Schema, Self::Database, Self::Column);
fields!(Item: grantee, grantor, granted, options);
fields!(Defaults: role, class, acl);
fields!(Security: owner, acl, columns, defaults);
fields!(Membership: role, grantor, is_admin);
fields!(Role: oid, is_native, inherits, creates_roles, creates_databases, replicates, bypasses_policies, connection_limit, memberships, comment; account, is_stored);
fields!(Database: owner, acl, settings);

impl Field for Privileges {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        u32::read(input).map(Self)
    }
}

impl Security {
    /// Puts itself in front of the descriptor of an object, unless it says nothing.
    pub(crate) fn wrap(&self, object: &Object) -> Bytes {
        if self == Self::initial(object.oid()) {
            return object.encode();
        }
        let mut out = vec![SECURED];
        self.write(&mut out);
        out.extend(object.encode());
        out.into()
    }

    pub(super) fn unwrap(oid: u32, bytes: &mut &[u8]) -> Result<Option<Self>> {
        let [SECURED, rest @ ..] = *bytes else {
            return Ok(None);
        };
        *bytes = rest;
        Self::read(bytes).map(Some).map_err(|error| {
            Error::corrupt(format!(
                "cannot read the privileges of object {oid}: {}",
                error.message
            ))
        })
    }
}

impl Field for usize {
    fn write(&self, out: &mut Vec<u8>) {
        (*self as u32).write(out);
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        Ok(u32::read(input)? as Self)
    }
}

impl Field for String {
    fn write(&self, out: &mut Vec<u8>) {
        self.len().write(out);
        out.extend(self.as_bytes());
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        let length = usize::read(input)?;
        let bytes = input
            .split_off(..length)
            .ok_or_else(|| Error::corrupt("it ends early"))?;
        Self::from_utf8(bytes.to_vec()).map_err(|_| Error::corrupt("it has invalid UTF-8"))
    }
}

impl Field for Type {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        let ty = Self(u32::read(input)?);
        let is_known =
            Self::from_oid(ty.0).is_some() || ty == TRIGGER || polymorphism(ty).is_some();
        ensure(is_known, "it has an unknown type").map(|()| ty)
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        self.iter().for_each(|value| value.write(out));
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        bool::read(input)?.then(|| T::read(input)).transpose()
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.len().write(out);
        self.iter().for_each(|value| value.write(out));
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        let mut values = Self::new();
        for _ in 0..u32::read(input)? {
            values.push(T::read(input)?);
        }
        Ok(values)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        Ok((A::read(input)?, B::read(input)?))
    }
}

impl Field for BTreeMap<(u32, u32), String> {
    fn write(&self, out: &mut Vec<u8>) {
        Vec::from_iter(self.clone()).write(out);
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        Vec::read(input).map(Self::from_iter)
    }
}

impl Field for Expression {
    fn write(&self, out: &mut Vec<u8>) {
        self.text.write(out);
        self.uses.write(out);
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        Self::parse(&String::read(input)?, Vec::read(input)?)
    }
}

impl Field for Source {
    fn write(&self, out: &mut Vec<u8>) {
        matches!(self, Self::Expression(_)).write(out);
        match self {
            Self::Column(position) => position.write(out),
            Self::Expression(expression) => expression.write(out),
        }
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        match bool::read(input)? {
            false => Field::read(input).map(Self::Column),
            true => Field::read(input).map(Self::Expression),
        }
    }
}

impl Field for Definition {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Schema => out.push(0),
            Self::Extension => out.push(1),
            Self::Dropped => out.push(2),
            Self::Routine(routine) => {
                out.push(4);
                routine.write(out);
            }
            Self::Enum(labels) => {
                out.push(3);
                labels.write(out);
            }
        }
    }
    fn read(input: &mut &[u8]) -> Result<Self> {
        match u8::read(input)? {
            0 => Ok(Self::Schema),
            1 => Ok(Self::Extension),
            2 => Ok(Self::Dropped),
            3 => Field::read(input).map(Self::Enum),
            4 => Field::read(input).map(Arc::new).map(Self::Routine),
            _ => Err(unknown_tag()),
        }
    }
}

impl Object {
    /// The stored descriptor.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        match self {
            Self::Table(table) => {
                if table.triggers.is_empty() {
                    out.push(b't');
                } else {
                    out.push(b'T');
                    table.triggers.write(&mut out);
                }
                table.write(&mut out);
                let (types, missing): (Vec<Type>, Vec<Value>) = table
                    .columns
                    .iter()
                    .map(|c| (c.ty, c.missing.clone()))
                    .unzip();
                row::write(&types, &missing, &mut out);
            }
            Self::Sequence(sequence) => {
                out.push(b's');
                sequence.write(&mut out);
            }
            Self::Named(named) => {
                out.push(b'n');
                named.write(&mut out);
            }
        }
        out.into()
    }
}

impl Statistics {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.write(&mut out);
        out.into()
    }

    /// It ignores further bytes, which later versions may add. Earlier versions omit the last three fields.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        Self::read(&mut &[bytes, &[0; 16]].concat()[..])
            .map_err(|_| Error::corrupt("cannot read the statistics of a table"))
    }
}

fn read_table(input: &mut &[u8], version: u128) -> Result<Table> {
    let mut table = Table {
        version,
        ..Table::read(input)?
    };
    let missing = Row::new(std::mem::take(input))?;
    ensure(
        missing.len() == table.columns.len(),
        "its defaults have a wrong length",
    )?;
    for (position, column) in table.columns.iter_mut().enumerate() {
        column.missing = missing.get(position, column.ty)?;
    }
    let column = |position: usize| table.columns.get(position);
    for index in table.all_indexes() {
        let fits = |part: &Part| {
            part.column()
                .is_none_or(|at| column(at).is_some_and(|c| c.ty == part.ty))
        };
        let has_columns =
            index.parts.iter().all(fits) && index.included.iter().all(|at| column(*at).is_some());
        ensure(has_columns, "an index has an unknown column")?;
    }
    for key in &table.foreign_keys {
        let has_columns = key.columns.iter().all(|at| column(*at).is_some());
        ensure(
            has_columns && key.columns.len() == key.referenced.len(),
            "a foreign key has an unknown column",
        )?;
    }
    ensure(
        table.view.is_none() == (table.kind == Kind::Table || table.is_type()),
        "its query does not fit its kind",
    )?;
    ensure(
        table.kind != Kind::Domain || table.columns.len() == 1,
        "a domain must have one column",
    )?;
    Ok(table)
}

fn read_object(oid: u32, bytes: &[u8]) -> Result<Object> {
    let input = &mut &bytes[..];
    let object = match Field::read(input)? {
        (FORMAT, b't') => Object::Table(Arc::new(read_table(input, version(bytes))?)),
        (FORMAT, b'T') => {
            let table = Table {
                triggers: Field::read(input)?,
                ..read_table(input, version(bytes))?
            };
            ensure(
                table
                    .triggers
                    .iter()
                    .flat_map(|it| &it.columns)
                    .all(|at| *at < table.columns.len()),
                "a trigger has an unknown column",
            )?;
            Object::Table(Arc::new(table))
        }
        (FORMAT, b's') => {
            let sequence = Sequence::read(input)?;
            ensure(
                sequence.step != 0 && sequence.min < sequence.max,
                "its bounds are invalid",
            )?;
            Object::Sequence(Arc::new(sequence))
        }
        (FORMAT, b'n') => Object::Named(Arc::new(Named::read(input)?)),
        _ => return Err(Error::corrupt("its format is unknown to this version")),
    };
    ensure(input.is_empty(), "it has trailing bytes")?;
    ensure(object.oid() == oid, "it has another oid")?;
    Ok(object)
}

pub(super) fn decode(oid: u32, bytes: &[u8]) -> Result<Object> {
    read_object(oid, bytes).map_err(|error| {
        let reason = &error.message;
        Error::corrupt(format!(
            "cannot read the descriptor of object {oid}: {reason}"
        ))
    })
}
