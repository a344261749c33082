//! The stored form of descriptors. Decoding checks every length, position and type.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_types::key::Order;
use flotilla_sql_types::row::{self, Row};
use flotilla_sql_types::{Error, Result, Type};
use xxhash_rust::xxh3::xxh3_128;

use super::sequence::Sequence;
use super::table::{Check, Column, Expression, Identity, Index, Part, Source, Table};

const FORMAT: u8 = 1;
const TABLE: u8 = b't';
const SEQUENCE: u8 = b's';

pub(super) enum Descriptor {
    Table(Arc<Table>),
    Sequence(Sequence),
}

/// The value of [`Table::version`] for a stored descriptor.
pub(super) fn version(bytes: &[u8]) -> u128 {
    xxh3_128(bytes)
}

struct Writer(Vec<u8>);

impl Writer {
    fn u32(&mut self, number: u32) {
        self.0.extend(number.to_be_bytes());
    }

    fn count(&mut self, count: usize) {
        self.u32(count as u32);
    }

    fn flags(&mut self, flags: &[bool]) {
        let bits = flags.iter().rev();
        self.0
            .push(bits.fold(0, |byte, &f| byte << 1 | u8::from(f)));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.0.extend(bytes);
    }

    fn expression(&mut self, expression: Option<&Expression>) {
        self.bytes(expression.map_or(&[], |e| e.text.as_bytes()));
    }

    fn column(&mut self, column: &Column) {
        self.bytes(column.name.as_bytes());
        self.u32(column.ty.0);
        self.u32(column.modifier.cast_unsigned());
        self.flags(&[
            column.is_not_null,
            column.is_dropped,
            column.identity.is_some(),
            column.identity == Some(Identity::Always),
        ]);
        self.expression(column.default.as_ref());
        self.expression(column.generated.as_ref());
        let mut missing = Vec::new();
        let values = std::slice::from_ref(&column.missing);
        row::write(&[column.ty], values, &mut missing);
        self.bytes(&missing);
    }

    fn index(&mut self, index: &Index) {
        self.u32(index.oid);
        self.bytes(index.name.as_bytes());
        self.u32(index.storage);
        self.flags(&[index.is_unique, index.is_constraint, index.nulls_are_equal]);
        self.expression(index.predicate.as_ref());
        self.count(index.parts.len());
        for Part { source, ty, order } in &index.parts {
            self.u32(ty.0);
            self.flags(&[order.is_descending, order.nulls_first, order.is_nullable]);
            match source {
                Source::Expression(expression) => self.expression(Some(expression)),
                Source::Column(position) => {
                    self.expression(None);
                    self.count(*position);
                }
            }
        }
    }
}

impl Table {
    /// The value of [`Self::descriptor_key`].
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer(vec![FORMAT, TABLE]);
        out.bytes(self.name.as_bytes());
        out.u32(self.storage);
        out.count(self.columns.len());
        self.columns.iter().for_each(|column| out.column(column));
        out.count(self.all_indexes().count());
        self.all_indexes().for_each(|index| out.index(index));
        out.count(self.checks.len());
        for check in &self.checks {
            out.bytes(check.name.as_bytes());
            out.expression(Some(&check.expression));
        }
        out.0.into()
    }
}

impl Sequence {
    /// The stored descriptor.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Writer(vec![FORMAT, SEQUENCE]);
        out.bytes(self.name.as_bytes());
        out.u32(self.ty.0);
        for number in [self.start, self.step, self.min, self.max] {
            out.0.extend(number.to_be_bytes());
        }
        out.flags(&[self.cycles]);
        let (table, position) = self.owner.unwrap_or_default();
        out.u32(table);
        out.count(position);
        out.u32(self.generation);
        out.0.into()
    }
}

struct Reader<'a>(&'a [u8]);

/// Fails with the reason why a descriptor is invalid.
fn ensure(holds: bool, reason: &str) -> Result<()> {
    holds.then_some(()).ok_or_else(|| Error::corrupt(reason))
}

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let split = self.0.split_first_chunk();
        let (array, rest) = split.ok_or_else(|| Error::corrupt("it ends early"))?;
        self.0 = rest;
        Ok(*array)
    }

    fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn i64(&mut self) -> Result<i64> {
        self.array().map(i64::from_be_bytes)
    }

    fn flags<const N: usize>(&mut self) -> Result<[bool; N]> {
        let [byte] = self.array()?;
        ensure(byte >> N == 0, "it has an unknown flag")?;
        Ok(std::array::from_fn(|bit| byte >> bit & 1 == 1))
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.u32()? as usize;
        let split = self.0.split_at_checked(length);
        let (bytes, rest) = split.ok_or_else(|| Error::corrupt("it ends early"))?;
        self.0 = rest;
        Ok(bytes)
    }

    fn text(&mut self) -> Result<&'a str> {
        str::from_utf8(self.bytes()?).map_err(|_| Error::corrupt("it has invalid UTF-8"))
    }

    fn ty(&mut self) -> Result<Type> {
        Type::from_oid(self.u32()?).ok_or_else(|| Error::corrupt("it has an unknown type"))
    }

    fn expression(&mut self) -> Result<Option<Expression>> {
        let text = Some(self.text()?).filter(|text| !text.is_empty());
        text.map(Expression::parse).transpose()
    }

    fn column(&mut self) -> Result<Column> {
        let mut column = Column::new(self.text()?, self.ty()?, self.u32()?.cast_signed());
        let [is_not_null, is_dropped, is_identity, is_always] = self.flags()?;
        column.is_not_null = is_not_null;
        column.is_dropped = is_dropped;
        column.identity = is_identity.then_some(match is_always {
            true => Identity::Always,
            false => Identity::ByDefault,
        });
        column.default = self.expression()?;
        column.generated = self.expression()?;
        let missing = Bytes::copy_from_slice(self.bytes()?);
        let missing = Row::new(&missing)?;
        ensure(missing.len() == 1, "a default has a wrong length")?;
        column.missing = missing.get(0, column.ty)?;
        Ok(column)
    }

    fn part(&mut self, columns: &[Column]) -> Result<Part> {
        let ty = self.ty()?;
        let [is_descending, nulls_first, is_nullable] = self.flags()?;
        let source = match self.expression()? {
            Some(expression) => Source::Expression(expression),
            None => {
                let position = self.u32()? as usize;
                let exists = columns.get(position).is_some_and(|column| column.ty == ty);
                ensure(exists, "an index has an unknown column")?;
                Source::Column(position)
            }
        };
        let order = Order {
            is_descending,
            nulls_first,
            is_nullable,
        };
        Ok(Part { source, ty, order })
    }

    fn index(&mut self, columns: &[Column]) -> Result<Index> {
        let (oid, name, storage) = (self.u32()?, self.text()?.to_owned(), self.u32()?);
        let [is_unique, is_constraint, nulls_are_equal] = self.flags()?;
        let predicate = self.expression()?;
        let parts = (0..self.u32()?).map(|_| self.part(columns));
        Ok(Index {
            oid,
            name,
            storage,
            parts: parts.collect::<Result<_>>()?,
            is_unique,
            nulls_are_equal,
            is_constraint,
            predicate,
        })
    }

    fn check(&mut self) -> Result<Check> {
        let name = self.text()?.to_owned();
        let expression = Expression::parse(self.text()?)?;
        Ok(Check { name, expression })
    }

    fn table(&mut self, oid: u32, version: u128) -> Result<Table> {
        let (name, storage) = (self.text()?.to_owned(), self.u32()?);
        let columns = (0..self.u32()?).map(|_| self.column());
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let indexes = (0..self.u32()?).map(|_| self.index(&columns));
        let mut indexes = indexes.collect::<Result<Vec<_>>>()?;
        let has_key = indexes.first().is_some_and(|i| i.storage == storage);
        let checks = (0..self.u32()?).map(|_| self.check());
        Ok(Table {
            oid,
            name,
            version,
            storage,
            columns,
            primary_key: has_key.then(|| indexes.remove(0)),
            indexes,
            checks: checks.collect::<Result<_>>()?,
        })
    }

    fn sequence(&mut self, oid: u32) -> Result<Sequence> {
        let sequence = Sequence {
            oid,
            name: self.text()?.to_owned(),
            ty: self.ty()?,
            start: self.i64()?,
            step: self.i64()?,
            min: self.i64()?,
            max: self.i64()?,
            cycles: self.flags::<1>()?[0],
            owner: Some((self.u32()?, self.u32()? as usize)).filter(|owner| owner.0 != 0),
            generation: self.u32()?,
        };
        let is_valid = sequence.step != 0 && sequence.min < sequence.max;
        ensure(is_valid, "its bounds are invalid")?;
        Ok(sequence)
    }

    fn descriptor(mut self, oid: u32) -> Result<Descriptor> {
        let version = version(self.0);
        let descriptor = match self.array()? {
            [FORMAT, TABLE] => Descriptor::Table(Arc::new(self.table(oid, version)?)),
            [FORMAT, SEQUENCE] => Descriptor::Sequence(self.sequence(oid)?),
            _ => return Err(Error::corrupt("its format is unknown to this version")),
        };
        ensure(self.0.is_empty(), "it has trailing bytes")?;
        Ok(descriptor)
    }
}

pub(super) fn decode(oid: u32, bytes: &[u8]) -> Result<Descriptor> {
    Reader(bytes).descriptor(oid).map_err(|error| {
        let reason = &error.message;
        Error::corrupt(format!(
            "cannot read the descriptor of relation {oid}: {reason}"
        ))
    })
}
