//! The descriptors of a table and its indexes, and the keys and values that they define.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use flotilla_sql_store::{KEY_BYTES_MAX, Span};
use flotilla_sql_syntax::{ast, parse, parse_expression};
use flotilla_sql_types::composite::Composite;
use flotilla_sql_types::key::{self, Order};
use flotilla_sql_types::row::{self, Row};
use flotilla_sql_types::{Error, Modifier, Result, Type, Value, code};

use xxhash_rust::xxh3::xxh3_64;

use super::arena;
use super::constraint::{Check, ForeignKey, Timing};
use super::keys::{self, PREFIX_BYTES, storage_span};

const ROW_BYTES_MAX: usize = 8 << 20;

/// The value of an index entry continues with the row's key.
const KEY_IN_VALUE: u8 = 0;
/// The key of an index entry ends with the row's key, and the value continues with its length.
pub(super) const KEY_IN_KEY: u8 = 1;

/// PostgreSQL's system columns.
pub(crate) const SYSTEM_COLUMNS: [&str; 6] = ["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];

pub(crate) fn refuse_system_column(name: &str) -> Result<()> {
    match SYSTEM_COLUMNS.contains(&name) {
        true => Err(Error::unsupported(format_args!(
            "this use of system column \"{name}\""
        ))),
        false => Ok(()),
    }
}

/// An expression in a descriptor. Its text names other objects by their oids, so it does not depend on names or settings.
#[derive(Clone, Debug)]
pub(crate) struct Expression {
    pub(crate) text: String,
    /// Its offsets refer to `text`.
    pub(crate) ast: ast::Expr,
    /// The oids of those objects.
    pub(crate) uses: Vec<u32>,
    /// Whether `text` has one of the two marks.
    pub(crate) has_current_rules: bool,
}

impl Expression {
    /// Marks an expression to which the binder's legacy rules would give another meaning. A member that knows only those refuses it.
    pub(crate) const CURRENT_RULES: &str = "pg_oid.rules_2";
    /// Marks any other expression with the current rules. A member that knows only the legacy rules takes it for a comment.
    pub(crate) const COMPATIBLE_MARK: &str = "/*2*/";

    pub(crate) fn refuses_legacy_rules(&self) -> bool {
        self.text.starts_with(Self::CURRENT_RULES)
    }

    /// The text without its mark. It may have further parentheses.
    pub(crate) fn unmarked(&self) -> &str {
        self.text
            .trim_start_matches(Self::CURRENT_RULES)
            .trim_start_matches(Self::COMPATIBLE_MARK)
    }

    pub(crate) fn parse(text: &str, uses: Vec<u32>) -> Result<Self> {
        let mut ast = parse_expression(text).map_err(|e| Error::new(e.code, e.message))?;
        let has_current_rules = text.starts_with(Self::CURRENT_RULES);
        if has_current_rules
            && let ast::ExprKind::Call(call) = &mut ast.kind
            && let Some(inner) = call.arguments.pop()
        {
            ast = inner.value;
        }
        let has_current_rules = has_current_rules || text.starts_with(Self::COMPATIBLE_MARK);
        let text = text.to_owned();
        Ok(Self {
            text,
            ast,
            uses,
            has_current_rules,
        })
    }

    /// The names of the columns that it reads, in the order of the text.
    pub(crate) fn columns(&self) -> Vec<&str> {
        fn collect<'a>(expr: &'a ast::Expr, names: &mut Vec<&'a str>) {
            match &expr.kind {
                ast::ExprKind::Column(parts) => names.extend(
                    parts
                        .last()
                        .map(String::as_str)
                        .filter(|name| !names.contains(name)),
                ),
                _ => expr.for_each_child(&mut |child| collect(child, names)),
            }
        }
        let mut names = Vec::new();
        collect(&self.ast, &mut names);
        names
    }

    pub(crate) fn reads(&self, column: &str) -> bool {
        self.columns().contains(&column)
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
    /// The oid of either in `pg_attrdef`.
    pub(crate) default_oid: u32,
    /// `COLLATE`. All collations order by bytes.
    pub(crate) collation: Option<String>,
    pub(crate) identity: Option<Identity>,
    /// The value in rows that were written before the column was added.
    pub(crate) missing: Value,
    /// A dropped column reads as null.
    pub(crate) is_dropped: bool,
}

impl Column {
    /// Whether two of its values are stored alike. `1.0` and `1.00` are equal, but not identical.
    pub(crate) fn is_identical(&self, a: &Value, b: &Value) -> bool {
        if let Value::Null
        | Value::Int(_)
        | Value::Text(_)
        | Value::Bool(_)
        | Value::Uuid(_)
        | Value::Date(_)
        | Value::Timestamp(_) = a
        {
            return a == b;
        }
        let [a, b] = [a, b].map(|value| {
            let mut bytes = Vec::new();
            row::write(&[self.ty], std::slice::from_ref(value), &mut bytes);
            bytes
        });
        a == b
    }

    /// A nullable column without a default.
    pub(crate) fn new(name: &str, ty: Type, modifier: Modifier) -> Self {
        Self {
            name: name.to_owned(),
            ty,
            modifier,
            is_not_null: false,
            default: None,
            generated: None,
            default_oid: 0,
            collation: None,
            identity: None,
            missing: Value::Null,
            is_dropped: false,
        }
    }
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
    /// As declared. Neither changes the order.
    pub(crate) collation: Option<String>,
    pub(crate) operator_class: Option<String>,
}

impl Part {
    pub(crate) fn new(source: Source, ty: Type, order: Order) -> Self {
        Self {
            source,
            ty,
            order,
            collation: None,
            operator_class: None,
        }
    }

    /// The position of the column, unless the part is an expression.
    pub(crate) fn column(&self) -> Option<usize> {
        match self.source {
            Source::Column(position) => Some(position),
            Source::Expression(_) => None,
        }
    }
}

/// An index, or a primary key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    pub(crate) oid: u32,
    pub(crate) name: String,
    /// For a primary key, the storage of the table.
    pub(crate) storage: u32,
    pub(crate) parts: Vec<Part>,
    /// False for a deferrable constraint, whose entries may repeat a key until it is checked.
    pub(crate) is_unique: bool,
    /// `NULLS NOT DISTINCT`: keys with nulls are unique too.
    pub(crate) nulls_are_equal: bool,
    /// Whether `PRIMARY KEY` or `UNIQUE` created it, under the same name.
    pub(crate) is_constraint: bool,
    /// The condition of a partial index.
    pub(crate) predicate: Option<Expression>,
    pub(crate) timing: Timing,
    /// Whether `CREATE INDEX CONCURRENTLY` has not completed it. Writers maintain it, and queries do not use it.
    pub(crate) is_filling: bool,
    /// `INCLUDE`, `USING hash` and `WITH`, as declared. Only the option `buckets` has an effect.
    pub(crate) included: Vec<usize>,
    pub(crate) is_hash: bool,
    pub(crate) options: Vec<String>,
}

impl Index {
    /// Its expressions, the predicate included.
    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expression> {
        let parts = self.parts.iter().filter_map(|part| match &part.source {
            Source::Expression(expression) => Some(expression),
            Source::Column(_) => None,
        });
        parts.chain(&self.predicate)
    }

    /// The positions of the columns that are parts.
    pub(crate) fn columns(&self) -> impl Iterator<Item = usize> {
        self.parts.iter().filter_map(Part::column)
    }

    /// The storage number, followed by the values of the first parts.
    pub(crate) fn prefix<'a>(&self, values: impl IntoIterator<Item = &'a Value>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32);
        self.write_prefix(&mut values.into_iter(), &mut bytes);
        bytes
    }

    fn write_prefix(&self, values: &mut dyn Iterator<Item = &Value>, key: &mut Vec<u8>) {
        key.extend(self.storage.to_be_bytes());
        for (at, value) in values.take(self.parts.len()).enumerate() {
            self.write_part(at, value, key);
        }
    }

    /// Appends the value of a part to the key so far.
    pub(crate) fn write_part(&self, at: usize, value: &Value, key: &mut Vec<u8>) {
        let part = &self.parts[at];
        key::write(part.ty, value, part.order, key);
        if at == 0 {
            self.insert_bucket(key);
        }
    }

    /// The number of buckets over which it spreads its keys, if it has the option.
    pub(crate) fn buckets(&self) -> Option<u8> {
        self.options
            .iter()
            .find_map(|option| option.strip_prefix("buckets=")?.parse().ok())
    }

    /// Puts the bucket in front of the first part, with which the key must end.
    pub(crate) fn insert_bucket(&self, key: &mut Vec<u8>) {
        if let Some(buckets) = self.buckets() {
            let bucket = xxh3_64(&key[PREFIX_BYTES..]) % u64::from(buckets);
            key.insert(PREFIX_BYTES, bucket as u8);
        }
    }

    /// Whether no two rows may have these values of the parts.
    pub(crate) fn is_unique_for(&self, values: &[Value]) -> bool {
        self.is_unique && (self.nulls_are_equal || !values.iter().any(Value::is_null))
    }

    /// The key and the value of a row's entry, given the values of the parts.
    pub(crate) fn entry(&self, values: &[Value], row_key: &[u8]) -> Result<(Bytes, Bytes)> {
        let row_key = row_key.get(PREFIX_BYTES..).unwrap_or_default();
        let is_unique = self.is_unique_for(values);
        let key = arena::encode(&mut |key| {
            self.write_prefix(&mut values.iter(), key);
            if !is_unique {
                key.extend_from_slice(row_key);
            }
        });
        let [high, low] = (row_key.len() as u16).to_be_bytes();
        let value = match is_unique {
            true => arena::encode(&mut |value| {
                value.push(KEY_IN_VALUE);
                value.extend_from_slice(row_key);
            }),
            false => arena::copy(&[KEY_IN_KEY, high, low]),
        };
        Ok((self.checked(key)?, value))
    }

    /// The key, or 54000 if it is too long.
    pub(crate) fn checked(&self, key: impl Into<Bytes>) -> Result<Bytes> {
        let key = key.into();
        if key.len() <= KEY_BYTES_MAX {
            return Ok(key);
        }
        let (size, name) = (key.len(), &self.name);
        let message =
            format!("index row size {size} exceeds maximum {KEY_BYTES_MAX} for index \"{name}\"");
        Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message)
            .hint("Consider an index on a hash of the value.")
            .constraint(name))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Kind {
    #[default]
    Table,
    View,
    MaterializedView,
    /// A materialized view `WITH NO DATA`.
    Unpopulated,
    /// A type that `CREATE TYPE ... AS (...)` defines.
    Composite,
    /// Its one column, `value`, has the base type, the default and `NOT NULL`.
    Domain,
}

/// The query of a view. Like an [`Expression`], it names other objects by their oids.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) text: String,
    /// Each object, with 0 or the number of one of its columns; or a primary key, with [`CONSTRAINT`].
    pub(crate) uses: Vec<(u32, u32)>,
    /// The binder decides this at the view's first use. It is not stored.
    pub(crate) has_legacy_rules: OnceLock<bool>,
}

/// In the key of a comment, it stands for the constraint with that oid.
pub(crate) const CONSTRAINT: u32 = u32::MAX;

/// The results of `ANALYZE`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Statistics {
    pub(crate) rows: i64,
    /// The estimated number of different values in each column, without null.
    pub(crate) distinct: Vec<i64>,
    /// The storage that was read. This field and the following ones are 0 if they are unknown.
    pub(crate) storage: u32,
    /// The average length of a stored row.
    pub(crate) row_bytes: u32,
    /// The hash of the stored sample.
    pub(crate) sample: u64,
}

/// A table or a view.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    pub(crate) oid: u32,
    pub(crate) schema: u32,
    pub(crate) kind: Kind,
    pub(crate) view: Option<View>,
    pub(crate) name: String,
    /// A hash of the stored descriptor, which `==` compares.
    pub(crate) version: u128,
    /// They are stored apart, and do not change the version.
    pub(crate) statistics: Option<Statistics>,
    pub(crate) storage: u32,
    pub(crate) columns: Vec<Column>,
    /// The order of the rows. Without one, the session generates their keys.
    pub(crate) primary_key: Option<Index>,
    /// The other indexes, oldest first.
    pub(crate) indexes: Vec<Index>,
    /// Sorted by name, which is the order in which PostgreSQL evaluates them.
    pub(crate) checks: Vec<Check>,
    pub(crate) foreign_keys: Vec<ForeignKey>,
    /// Sorted by name, which is the order in which they fire.
    pub(crate) triggers: Vec<super::routine::Trigger>,
    /// Counts the foreign keys that were made to refer to it. So a new one changes the version, which its writers check.
    pub(crate) references: u32,
    /// By the oid of the table, an index or a constraint, and 0, the number of a column, or [`CONSTRAINT`].
    pub(crate) comments: BTreeMap<(u32, u32), String>,
    /// `WITH`, as declared.
    pub(crate) options: Vec<String>,
    pub(crate) on_commit: Option<ast::OnCommit>,
    /// The catalog computes this at the first use of the row type. It is not stored.
    pub(crate) composite: OnceLock<Arc<Composite>>,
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

    /// The columns to which a foreign key could refer. As in PostgreSQL, changing one conflicts with `FOR KEY SHARE`.
    pub(crate) fn key_columns(&self) -> impl Iterator<Item = usize> {
        let keys = self.all_indexes().filter(|index| {
            (index.is_unique || index.is_constraint) && index.expressions().next().is_none()
        });
        keys.flat_map(Index::columns)
    }

    /// The storages of the rows and of each index.
    pub(crate) fn storages(&self) -> impl Iterator<Item = u32> {
        let indexes = self.indexes.iter().map(|index| index.storage);
        [self.storage]
            .into_iter()
            .filter(|_| self.has_storage())
            .chain(indexes)
    }

    /// The query of a view.
    pub(crate) fn query(&self) -> Result<Box<ast::Query>> {
        let statements = parse(self.view.as_ref().map_or("", |view| &view.text), || false);
        match statements
            .map_err(|error| Error::new(error.code, error.message))?
            .pop()
            .map(|statement| statement.kind)
        {
            Some(ast::StatementKind::Query(query)) => Ok(query),
            _ => Err(Error::corrupt(format!(
                "view \"{}\" has no query",
                self.name
            ))),
        }
    }

    /// Identifies its sample, unless the table has been truncated or rewritten since that was taken.
    pub(crate) fn sample_hash(&self) -> Option<u64> {
        let known = self.statistics.as_ref()?;
        (known.storage == self.storage && known.sample != 0).then_some(known.sample)
    }

    pub(crate) fn is_system(&self) -> bool {
        self.oid < keys::FIRST_OID
    }

    pub(crate) fn is_type(&self) -> bool {
        matches!(self.kind, Kind::Composite | Kind::Domain)
    }

    pub(crate) fn has_storage(&self) -> bool {
        self.kind != Kind::View && !self.is_type()
    }

    /// The word for its kind.
    pub(crate) fn noun(&self) -> &'static str {
        self.object_kind().words()
    }

    pub(crate) fn object_kind(&self) -> ast::ObjectKind {
        match self.kind {
            Kind::Table => ast::ObjectKind::Table,
            Kind::View => ast::ObjectKind::View,
            Kind::Composite | Kind::Domain => ast::ObjectKind::Type,
            Kind::MaterializedView | Kind::Unpopulated => ast::ObjectKind::MaterializedView,
        }
    }

    pub(crate) fn index_by_oid(&self, oid: u32) -> Option<&Index> {
        self.all_indexes().find(|index| index.oid == oid)
    }

    pub(crate) fn foreign_key(&self, oid: u32) -> Option<&ForeignKey> {
        self.foreign_keys.iter().find(|key| key.oid == oid)
    }

    /// The oid, the name and the timing of each constraint. One with an index has the oid of that.
    pub(crate) fn constraints(&self) -> impl Iterator<Item = (u32, &str, Timing)> {
        let indexes = self
            .all_indexes()
            .filter(|index| index.is_constraint)
            .map(|index| (index.oid, &*index.name, index.timing));
        let checks = self
            .checks
            .iter()
            .map(|check| (check.oid, &*check.name, Timing::NotDeferrable));
        indexes.chain(checks).chain(
            self.foreign_keys
                .iter()
                .map(|key| (key.oid, &*key.name, key.timing)),
        )
    }

    /// The oid of the constraint with a name.
    pub(crate) fn constraint(&self, name: &str) -> Option<u32> {
        self.constraints()
            .find(|found| found.1 == name)
            .map(|found| found.0)
    }

    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expression> {
        let columns = self
            .columns
            .iter()
            .flat_map(|column| column.default.iter().chain(&column.generated));
        columns
            .chain(self.checks.iter().map(|check| &check.expression))
            .chain(self.indexes.iter().flat_map(Index::expressions))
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
        let mut values = positions.map(|position| &row[position]);
        let key = arena::encode(&mut |key| index.write_prefix(&mut values, key));
        index.checked(key).map(Some)
    }

    /// The key of the row to which an entry of one of the table's indexes refers.
    pub(crate) fn row_key_of_entry(&self, key: &[u8], value: &[u8]) -> Result<Bytes> {
        Ok([
            &self.storage.to_be_bytes(),
            self.row_key_in_entry(key, value)?,
        ]
        .concat()
        .into())
    }

    /// Like [`Self::row_key_of_entry`], without the storage.
    #[inline]
    pub(crate) fn row_key_in_entry<'a>(&self, key: &'a [u8], value: &'a [u8]) -> Result<&'a [u8]> {
        let row_key = match *value {
            [KEY_IN_VALUE, ..] => Some(&value[1..]),
            [KEY_IN_KEY, high, low] => {
                let length = usize::from(u16::from_be_bytes([high, low]));
                key.len().checked_sub(length).map(|start| &key[start..])
            }
            _ => None,
        };
        row_key.ok_or_else(|| {
            let message = format!("an index of table \"{}\" has a malformed entry", self.name);
            Error::new(code::INDEX_CORRUPTED, message)
        })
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
        let columns = &self.columns;
        let bytes = arena::encode(&mut |bytes| {
            row::write_columns(&|at| columns[at].ty, &row[..columns.len()], bytes)
        });
        if bytes.len() > ROW_BYTES_MAX {
            let size = bytes.len();
            let message = format!("row is too big: size {size}, maximum size {ROW_BYTES_MAX}");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message).table(&self.name));
        }
        Ok(bytes)
    }
}
