//! Reads descriptors of format 1. Their next change writes them in the current format.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_types::key::Order;
use flotilla_sql_types::row::Row;
use flotilla_sql_types::{Error, Result, Type};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::codec::{self, Field, ensure};
use super::{
    Check, Column, Expression, Identity, Index, Object, Part, Sequence, Source, Table, keys,
};

/// The oid of the only schema that the format knows.
const PUBLIC: u32 = 2200;

fn flags<const N: usize>(input: &mut &[u8]) -> Result<[bool; N]> {
    let byte = u8::read(input)?;
    ensure(byte >> N == 0, "a descriptor has an unknown flag")?;
    Ok(std::array::from_fn(|bit| byte >> bit & 1 == 1))
}

fn expression(input: &mut &[u8]) -> Result<Option<Expression>> {
    let text = Some(String::read(input)?).filter(|text| !text.is_empty());
    text.map(|text| Expression::parse(&text, Vec::new()))
        .transpose()
}

fn list<T>(input: &mut &[u8], item: &dyn Fn(&mut &[u8]) -> Result<T>) -> Result<Vec<T>> {
    (0..u32::read(input)?).map(|_| item(input)).collect()
}

/// Checks and defaults had no oids. They get some from a range that is never allocated.
fn derived_oid(table: u32, name: &str) -> u32 {
    1 << 28 | (xxh3_64_with_seed(name.as_bytes(), table.into()) >> 36) as u32
}

fn column(input: &mut &[u8], table: u32) -> Result<Column> {
    let mut column = Column::new(&String::read(input)?, Type::read(input)?, i32::read(input)?);
    let [is_not_null, is_dropped, is_identity, is_always] = flags(input)?;
    (column.is_not_null, column.is_dropped) = (is_not_null, is_dropped);
    column.identity = is_identity.then_some(if is_always {
        Identity::Always
    } else {
        Identity::ByDefault
    });
    (column.default, column.generated) = (expression(input)?, expression(input)?);
    if column.default.is_some() || column.generated.is_some() {
        column.default_oid = derived_oid(!table, &column.name);
    }
    column.missing = Row::new(&Vec::<u8>::read(input)?)?.get(0, column.ty)?;
    Ok(column)
}

fn part(input: &mut &[u8]) -> Result<Part> {
    let (ty, [is_descending, nulls_first, is_nullable]) = (Type::read(input)?, flags(input)?);
    let source = match expression(input)? {
        Some(expression) => Source::Expression(expression),
        None => Source::Column(usize::read(input)?),
    };
    Ok(Part {
        source,
        ty,
        order: Order {
            is_descending,
            nulls_first,
            is_nullable,
        },
        collation: None,
        operator_class: None,
    })
}

fn index(input: &mut &[u8]) -> Result<Index> {
    let (oid, name, storage) = (u32::read(input)?, String::read(input)?, u32::read(input)?);
    let [is_unique, is_constraint, nulls_are_equal] = flags(input)?;
    let (predicate, parts) = (expression(input)?, list(input, &part)?);
    Ok(Index {
        oid,
        name,
        storage,
        parts,
        is_unique,
        nulls_are_equal,
        is_constraint,
        predicate,
        ..Index::default()
    })
}

fn table(input: &mut &[u8], oid: u32) -> Result<Table> {
    let (name, storage) = (String::read(input)?, u32::read(input)?);
    let (columns, mut indexes) = (
        list(input, &|input| column(input, oid))?,
        list(input, &index)?,
    );
    let checks = list(input, &|input| {
        let name = String::read(input)?;
        let expression = Expression::parse(&String::read(input)?, Vec::new())?;
        Ok(Check {
            oid: derived_oid(oid, &name),
            name,
            expression,
            is_valid: true,
        })
    })?;
    let has_key = indexes
        .first()
        .is_some_and(|index| index.storage == storage);
    Ok(Table {
        oid,
        schema: PUBLIC,
        name,
        storage,
        columns,
        primary_key: has_key.then(|| indexes.remove(0)),
        indexes,
        checks,
        ..Table::default()
    })
}

fn sequence(input: &mut &[u8], oid: u32) -> Result<Sequence> {
    Ok(Sequence {
        oid,
        schema: PUBLIC,
        name: String::read(input)?,
        comment: None,
        ty: Type::read(input)?,
        start: i64::read(input)?,
        step: i64::read(input)?,
        min: i64::read(input)?,
        max: i64::read(input)?,
        cycles: bool::read(input)?,
        owner: Some(<(u32, usize)>::read(input)?).filter(|owner| owner.0 != 0),
        is_identity: false,
        cache: 1,
        generation: u32::read(input)?,
    })
}

/// Whether a pair is a descriptor of this format.
pub(super) fn is_descriptor((key, value): &(Bytes, Bytes)) -> bool {
    key.starts_with(&keys::DESCRIPTORS.to_be_bytes()) && value.first() == Some(&1)
}

/// Decodes a descriptor of any format. Format 1 did not link columns and their sequences by oid, so it needs `all` the descriptors.
pub(super) fn decode_any(oid: u32, bytes: &[u8], all: &[(Bytes, Bytes)]) -> Result<Object> {
    let [1, kind, rest @ ..] = bytes else {
        return codec::decode(oid, bytes);
    };
    let others = |kind: u8| {
        let pairs = all.iter().filter(move |(key, value)| {
            key.starts_with(&keys::DESCRIPTORS.to_be_bytes()) && value.get(1) == Some(&kind)
        });
        pairs.map(|(key, value)| Ok::<_, Error>((keys::number_in(key)?, value)))
    };
    let input = &mut &rest[..];
    let object = if *kind == b't' {
        let mut table = table(input, oid)?;
        for other in others(b's') {
            let (id, value) = other?;
            if let Object::Sequence(sequence) = decode_any(id, value, &[])?
                && let Some((_, position)) = sequence.owner.filter(|owner| owner.0 == oid)
                && let Some(default) = table
                    .columns
                    .get_mut(position)
                    .and_then(|column| column.default.as_mut())
                && default.text.starts_with("nextval(")
                && default.text.contains(&sequence.name)
            {
                *default = Expression::parse(&format!("nextval('{id}'::regclass)"), vec![id])?;
            }
        }
        Object::Table(Arc::new(table))
    } else {
        ensure(*kind == b's', "a descriptor has an unknown kind")?;
        let mut sequence = sequence(input, oid)?;
        for other in others(b't') {
            let (id, value) = other?;
            if let Some((_, position)) = sequence.owner.filter(|owner| owner.0 == id)
                && let Object::Table(table) = decode_any(id, value, &[])?
            {
                sequence.is_identity = table
                    .columns
                    .get(position)
                    .is_some_and(|column| column.identity.is_some());
            }
        }
        Object::Sequence(Arc::new(sequence))
    };
    ensure(input.is_empty(), "a descriptor has trailing bytes")?;
    // This validates it like any other.
    let mut object = codec::decode(oid, &object.encode())?;
    if let Object::Table(table) = &mut object {
        Arc::make_mut(table).version = codec::version(bytes);
    }
    Ok(object)
}
