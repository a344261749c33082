//! The descriptors of a table and its indexes, and the keys and values that they define.

use bytes::Bytes;
use flotilla_sql_store::{KEY_BYTES_MAX, Span};
use flotilla_sql_syntax::{ast, parse_expression};
use flotilla_sql_types::key::{self, Order};
use flotilla_sql_types::row::{self, Row};
use flotilla_sql_types::{Error, Modifier, Result, Type, Value, code};

use super::keys::{self, PREFIX_BYTES, storage_span};

const ROW_BYTES_MAX: usize = 8 << 20;

/// The value of an index entry continues with the row's key.
const KEY_IN_VALUE: u8 = 0;
/// The key of an index entry ends with the row's key, and the value continues with its length.
const KEY_IN_KEY: u8 = 1;

/// An expression in a descriptor. Only its text is stored.
#[derive(Clone, Debug)]
pub(crate) struct Expression {
    pub(crate) text: String,
    /// Its offsets refer to `text`.
    pub(crate) ast: ast::Expr,
}

impl Expression {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let ast = parse_expression(text).map_err(|e| Error::new(e.code, e.message))?;
        let text = text.to_owned();
        Ok(Self { text, ast })
    }
}

/// The kind of an identity column.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Identity {
    Always,
    ByDefault,
}

/// A column. It keeps its position for ever.
#[derive(Clone, Debug)]
pub(crate) struct Column {
    /// Empty once the column is dropped.
    pub(crate) name: String,
    pub(crate) ty: Type,
    pub(crate) modifier: Modifier,
    pub(crate) is_not_null: bool,
    /// For serial and identity columns, this is a call of `nextval`.
    pub(crate) default: Option<Expression>,
    pub(crate) generated: Option<Expression>,
    pub(crate) identity: Option<Identity>,
    /// The value in rows that were written before the column was added.
    pub(crate) missing: Value,
    /// A dropped column reads as null.
    pub(crate) is_dropped: bool,
}

impl Column {
    /// A nullable column without a default.
    pub(crate) fn new(name: &str, ty: Type, modifier: Modifier) -> Self {
        Self {
            name: name.to_owned(),
            ty,
            modifier,
            is_not_null: false,
            default: None,
            generated: None,
            identity: None,
            missing: Value::Null,
            is_dropped: false,
        }
    }
}

/// A `CHECK` constraint.
#[derive(Clone, Debug)]
pub(crate) struct Check {
    pub(crate) name: String,
    pub(crate) expression: Expression,
}

/// The origin of the values of a [`Part`].
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Column(usize),
    Expression(Expression),
}

/// One column or expression of an index.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) source: Source,
    pub(crate) ty: Type,
    /// Only the parts of a primary key are not nullable, so `DROP NOT NULL` changes no key.
    pub(crate) order: Order,
}

impl Part {
    /// The position of the column, unless the part is an expression.
    pub(crate) fn column(&self) -> Option<usize> {
        match self.source {
            Source::Column(position) => Some(position),
            Source::Expression(_) => None,
        }
    }
}

/// An index, or a primary key.
#[derive(Clone, Debug)]
pub(crate) struct Index {
    pub(crate) oid: u32,
    pub(crate) name: String,
    /// For a primary key, the storage of the table.
    pub(crate) storage: u32,
    pub(crate) parts: Vec<Part>,
    pub(crate) is_unique: bool,
    /// `NULLS NOT DISTINCT`: keys with nulls are unique too.
    pub(crate) nulls_are_equal: bool,
    /// Whether `PRIMARY KEY` or `UNIQUE` created it, under the same name.
    pub(crate) is_constraint: bool,
    /// The condition of a partial index.
    pub(crate) predicate: Option<Expression>,
}

impl Index {
    /// The storage number, followed by the values of the first parts.
    pub(crate) fn prefix<'a>(&self, values: impl IntoIterator<Item = &'a Value>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32);
        bytes.extend(self.storage.to_be_bytes());
        for (part, value) in self.parts.iter().zip(values) {
            key::write(part.ty, value, part.order, &mut bytes);
        }
        bytes
    }

    /// Whether no two rows may have these values of the parts.
    pub(crate) fn is_unique_for(&self, values: &[Value]) -> bool {
        self.is_unique && (self.nulls_are_equal || !values.iter().any(Value::is_null))
    }

    /// The key and the value of a row's entry, given the values of the parts.
    pub(crate) fn entry(&self, values: &[Value], row_key: &[u8]) -> Result<(Bytes, Bytes)> {
        let row_key = row_key.get(PREFIX_BYTES..).unwrap_or_default();
        let mut key = self.prefix(values);
        let value = if self.is_unique_for(values) {
            [&[KEY_IN_VALUE], row_key].concat()
        } else {
            key.extend(row_key);
            let [high, low] = (row_key.len() as u16).to_be_bytes();
            vec![KEY_IN_KEY, high, low]
        };
        Ok((self.checked(key)?, value.into()))
    }

    /// The key, or 54000 if it is too long.
    pub(crate) fn checked(&self, key: Vec<u8>) -> Result<Bytes> {
        if key.len() <= KEY_BYTES_MAX {
            return Ok(key.into());
        }
        let (size, name) = (key.len(), &self.name);
        let message =
            format!("index row size {size} exceeds maximum {KEY_BYTES_MAX} for index \"{name}\"");
        Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message)
            .hint("Consider an index on a hash of the value.")
            .constraint(name))
    }
}

/// A table.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(crate) oid: u32,
    pub(crate) name: String,
    /// A hash of the stored descriptor, which `==` compares.
    pub(crate) version: u128,
    pub(crate) storage: u32,
    pub(crate) columns: Vec<Column>,
    /// The order of the rows. Without one, the session generates their keys.
    pub(crate) primary_key: Option<Index>,
    /// The other indexes, oldest first.
    pub(crate) indexes: Vec<Index>,
    /// Sorted by name, which is the order in which PostgreSQL evaluates them.
    pub(crate) checks: Vec<Check>,
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version
    }
}

impl Table {
    /// The columns that are not dropped, with their positions.
    pub(crate) fn live_columns(&self) -> impl Iterator<Item = (usize, &Column)> {
        let columns = self.columns.iter().enumerate();
        columns.filter(|(_, column)| !column.is_dropped)
    }

    /// The position of the column with this name.
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        let found = self.live_columns().find(|(_, column)| column.name == name);
        found.map(|(position, _)| position)
    }

    /// Like [`Self::position`], or the error 42703.
    pub(crate) fn find_column(&self, name: &str) -> Result<usize> {
        self.position(name).ok_or_else(|| {
            let table = &self.name;
            let message = format!("column \"{name}\" of relation \"{table}\" does not exist");
            Error::new(code::UNDEFINED_COLUMN, message)
        })
    }

    /// The primary key, then the other indexes.
    pub(crate) fn all_indexes(&self) -> impl Iterator<Item = &Index> {
        self.primary_key.iter().chain(&self.indexes)
    }

    /// The storages of the rows and of each index.
    pub(crate) fn storages(&self) -> impl Iterator<Item = u32> {
        let indexes = self.indexes.iter().map(|index| index.storage);
        [self.storage].into_iter().chain(indexes)
    }

    /// The keys of all rows.
    pub(crate) fn span(&self) -> Span {
        storage_span(self.storage)
    }

    /// The key of the stored descriptor.
    pub(crate) fn descriptor_key(&self) -> Bytes {
        keys::descriptor(self.oid)
    }

    /// The key that each change of a primary key's value writes.
    pub(crate) fn moved_key(&self) -> Bytes {
        keys::numbers(&[keys::MOVED, self.oid])
    }

    /// The key of a row that satisfies `NOT NULL`; `None` if the table has no primary key.
    pub(crate) fn row_key(&self, row: &[Value]) -> Result<Option<Bytes>> {
        let Some(index) = &self.primary_key else {
            return Ok(None);
        };
        let positions = index.parts.iter().filter_map(Part::column);
        let key = index.prefix(positions.map(|position| &row[position]));
        index.checked(key).map(Some)
    }

    /// The key of the row to which an entry of one of the table's indexes refers.
    pub(crate) fn row_key_of_entry(&self, key: &[u8], value: &[u8]) -> Result<Bytes> {
        let row_key = match *value {
            [KEY_IN_VALUE, ..] => Some(&value[1..]),
            [KEY_IN_KEY, high, low] => {
                let length = usize::from(u16::from_be_bytes([high, low]));
                key.len().checked_sub(length).map(|start| &key[start..])
            }
            _ => None,
        };
        let row_key = row_key.ok_or_else(|| {
            let message = format!("an index of table \"{}\" has a malformed entry", self.name);
            Error::new(code::INDEX_CORRUPTED, message)
        })?;
        Ok([&self.storage.to_be_bytes(), row_key].concat().into())
    }

    /// One column of a stored row.
    pub(crate) fn read_column(&self, row: &Row<'_>, position: usize) -> Result<Value> {
        let column = &self.columns[position];
        if column.is_dropped || position >= row.len() {
            return Ok(column.missing.clone());
        }
        row.get(position, column.ty)
    }

    /// All columns of a stored row. The vector has room for the row's key.
    pub(crate) fn read_row(&self, bytes: &Bytes) -> Result<Vec<Value>> {
        let row = Row::new(bytes)?;
        let mut values = Vec::with_capacity(self.columns.len() + 1);
        for position in 0..self.columns.len() {
            values.push(self.read_column(&row, position)?);
        }
        Ok(values)
    }

    /// The stored form of a row. Values beyond the table's columns are ignored.
    pub(crate) fn write_row(&self, row: &[Value]) -> Result<Bytes> {
        let types: Vec<Type> = self.columns.iter().map(|column| column.ty).collect();
        let mut bytes = Vec::new();
        row::write(&types, &row[..types.len()], &mut bytes);
        if bytes.len() > ROW_BYTES_MAX {
            let size = bytes.len();
            let message = format!("row is too big: size {size}, maximum size {ROW_BYTES_MAX}");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message).table(&self.name));
        }
        Ok(bytes.into())
    }
}
