//! A storage of GlueSQL on Flotilla's maps, with transactions, indexes and custom functions. Copy this file; it needs the crates
//! `flotilla-db` with its feature `postcard`, and `gluesql-core`.
//!
//! Each table and each index is a map. A transaction of SQL is an exclusive one of Flotilla, so it can have any size.
//!
//! # Limits
//!
//! - GlueSQL begins a transaction for each statement without saying whether it will write, so queries also wait for each other.
//! - Keys are encoded by GlueSQL's `Key::to_cmp_be_bytes`. It refuses floats, and an index finds only values of exactly its own type.
//! - GlueSQL borrows functions from the storage, so they are cached. Those of another [`Storage`] appear with the next transaction.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use flotilla::{Codec, Db, Map, Ordered, Postcard, Rows, RowsMut, Txn};
use gluesql_core::ast::{IndexOperator, OrderByExpr};
use gluesql_core::chrono::{NaiveDateTime, Utc};
use gluesql_core::data::{self, Key, Schema, SchemaIndex, SchemaIndexOrd, Value};
use gluesql_core::error::{Error, Result};
use gluesql_core::executor::{RowContext, evaluate_stateless};
use gluesql_core::plan::{StatementPlan, plan_scalar_expr};
use gluesql_core::planner;
use gluesql_core::store::{
    AlterTable, CustomFunction, CustomFunctionMut, Index, IndexError, IndexMut, MetaIter, Metadata,
    Planner, RowIter, Store, StoreMut, Transaction,
};

/// Each table's schema, and the time of its creation.
const TABLES: Map<String, Postcard<(Schema, NaiveDateTime)>> = Map::new("tables");
const FUNCTIONS: Map<String, Postcard<data::CustomFunction>> = Map::new("functions");

/// The key, the columns, and the row's value in each index. `ALTER TABLE` changes the schema before the rows, so the values in the indexes
/// cannot be computed again when the row is replaced.
type Row = (Key, Vec<Value>, Vec<(String, Vec<u8>)>);
type TableMap<'a> = Map<'a, Vec<u8>, Postcard<Row>>;
/// Its keys are the indexed value and the key of the row.
type IndexMap<'a> = Map<'a, (Vec<u8>, Vec<u8>), ()>;

fn table_map(table: &str) -> String {
    format!("table {table:?}")
}

fn index_map(table: &str, index: &str) -> String {
    format!("index {table:?} {index:?}")
}

/// The orphan rule forbids a `From` between the errors of the two libraries.
trait OrSql<T> {
    fn sql(self) -> Result<T>;
}

impl<T> OrSql<T> for flotilla::Result<T> {
    fn sql(self) -> Result<T> {
        self.map_err(|error| Error::StorageMsg(error.to_string()))
    }
}

/// One connection. Pass it to `Glue::new`.
pub struct Storage {
    txn: Option<Txn>,
    db: Db,
    functions: BTreeMap<String, data::CustomFunction>,
}

impl Storage {
    /// Uses the keyspace of `db`.
    pub fn new(db: Db) -> Self {
        Self {
            txn: None,
            db,
            functions: BTreeMap::new(),
        }
    }

    /// GlueSQL plans a statement before it begins the transaction.
    fn read<K: Ordered, V: Codec>(&self, map: Map<'_, K, V>) -> Result<Rows<'_, K, V>> {
        match &self.txn {
            Some(txn) => txn.map(map).map(|rows| Rows::clone(&rows)).sql(),
            None => self.db.snapshot().and_then(|now| now.map(map)).sql(),
        }
    }

    fn write<K: Ordered, V: Codec>(&self, map: Map<'_, K, V>) -> Result<RowsMut<'_, K, V>> {
        let txn = self.txn.as_ref().ok_or_else(no_transaction)?;
        txn.map(map).sql()
    }

    fn drop_map(&mut self, name: &str) -> Result<()> {
        let txn = self.txn.as_mut().ok_or_else(no_transaction)?;
        txn.drop_map(name).map(drop).sql()
    }

    fn schema(&self, table: &str) -> Result<Schema> {
        let missing = || IndexError::TableNotFound(table.to_owned()).into();
        self.fetch_schema(table)?.ok_or_else(missing)
    }

    fn unindex(&self, table: &str, key: &[u8], former: Option<Row>) -> Result<()> {
        for (index, value) in former.into_iter().flat_map(|row| row.2) {
            let index = self.write(IndexMap::new(&index_map(table, &index)))?;
            index.delete((value, key)).sql()?;
        }
        Ok(())
    }

    fn load_functions(&mut self) -> Result<()> {
        let functions = self.read(FUNCTIONS)?.iter();
        self.functions = functions.collect::<flotilla::Result<_>>().sql()?;
        Ok(())
    }
}

fn no_transaction() -> Error {
    Error::StorageMsg("there is no transaction".to_owned())
}

/// The name of each index, with the row's value in it.
fn indexed_values(schema: &Schema, values: &[Value]) -> Result<Vec<(String, Vec<u8>)>> {
    let columns = schema.column_defs.iter().flatten();
    let columns = &columns.map(|def| def.name.clone()).collect::<Vec<_>>();
    let evaluate = |index: &SchemaIndex| {
        let expr = plan_scalar_expr(index.expr.clone());
        let row = RowContext::RefVecData { columns, values };
        let value = Value::try_from(evaluate_stateless(Some(row), &expr)?)?;
        Ok((index.name.clone(), Key::try_from(value)?.to_cmp_be_bytes()?))
    };
    schema.indexes.iter().map(evaluate).collect()
}

impl Store for Storage {
    fn fetch_schema(&self, table: &str) -> Result<Option<Schema>> {
        Ok(self.read(TABLES)?.get(table).sql()?.map(|table| table.0))
    }

    fn fetch_all_schemas(&self) -> Result<Vec<Schema>> {
        let tables = self.read(TABLES)?.iter();
        tables.map(|row| Ok(row.sql()?.1.0)).collect()
    }

    fn fetch_data(&self, table: &str, key: &Key) -> Result<Option<Vec<Value>>> {
        let rows = self.read(TableMap::new(&table_map(table)))?;
        Ok(rows.get(key.to_cmp_be_bytes()?).sql()?.map(|row| row.1))
    }

    fn scan_data<'a>(&'a self, table: &str) -> Result<RowIter<'a>> {
        let rows = self.read(TableMap::new(&table_map(table)))?.iter();
        let rows = rows.map(|row| row.map(|(_, (key, values, _))| (key, values)).sql());
        Ok(Box::new(rows))
    }
}

impl StoreMut for Storage {
    fn insert_schema(&mut self, schema: &Schema) -> Result<()> {
        let (tables, name) = (self.write(TABLES)?, &schema.table_name);
        let created = tables.get(name).sql()?.map(|table| table.1);
        let created = created.unwrap_or_else(|| Utc::now().naive_utc());
        tables.put(name, &(schema.clone(), created)).sql()
    }

    fn delete_schema(&mut self, table: &str) -> Result<()> {
        let former = self.write(TABLES)?.take(table).sql()?;
        for index in former.into_iter().flat_map(|table| table.0.indexes) {
            self.drop_map(&index_map(table, &index.name))?;
        }
        self.drop_map(&table_map(table))
    }

    fn append_data(&mut self, table: &str, rows: Vec<Vec<Value>>) -> Result<()> {
        let last = self.read(TableMap::new(&table_map(table)))?.last().sql()?;
        let next = match last {
            Some((_, (Key::U64(last), ..))) => last + 1,
            _ => 0,
        };
        self.insert_data(table, (next..).map(Key::U64).zip(rows).collect())
    }

    fn insert_data(&mut self, table: &str, rows: Vec<(Key, Vec<Value>)>) -> Result<()> {
        let schema = self.schema(table)?;
        let stored = self.write(TableMap::new(&table_map(table)))?;
        for (key, values) in rows {
            let (bytes, indexed) = (key.to_cmp_be_bytes()?, indexed_values(&schema, &values)?);
            let row = (key, values, indexed);
            self.unindex(table, &bytes, stored.replace(&bytes, &row).sql()?)?;
            for (index, value) in row.2 {
                let index = self.write(IndexMap::new(&index_map(table, &index)))?;
                index.put((value, &bytes), ()).sql()?;
            }
        }
        Ok(())
    }

    fn delete_data(&mut self, table: &str, keys: Vec<Key>) -> Result<()> {
        let stored = self.write(TableMap::new(&table_map(table)))?;
        keys.iter().try_for_each(|key| {
            let bytes = key.to_cmp_be_bytes()?;
            self.unindex(table, &bytes, stored.take(&bytes).sql()?)
        })
    }
}

impl AlterTable for Storage {}

impl Transaction for Storage {
    fn begin(&mut self, autocommit: bool) -> Result<bool> {
        match (&self.txn, autocommit) {
            (Some(_), true) => Ok(false),
            (Some(_), false) => Err(Error::StorageMsg("transactions do not nest".to_owned())),
            (None, _) => {
                self.txn = Some(self.db.begin_exclusive().sql()?);
                self.load_functions().inspect_err(|_| self.txn = None)?;
                Ok(autocommit)
            }
        }
    }

    fn rollback(&mut self) -> Result<()> {
        self.txn = None;
        Ok(())
    }

    fn commit(&mut self) -> Result<()> {
        self.txn.take().map(Txn::commit).transpose().map(drop).sql()
    }
}

impl Index for Storage {
    fn scan_indexed_data<'a>(
        &'a self,
        table: &str,
        index: &str,
        ascending: Option<bool>,
        comparison: Option<(&IndexOperator, Value)>,
    ) -> Result<RowIter<'a>> {
        let mut range = (Unbounded, Unbounded);
        if let Some((operator, value)) = comparison {
            let value = Key::try_from(value)?.to_cmp_be_bytes()?;
            // The lowest keys with the next value, and with this one.
            let (after, at) = (([&value[..], &[0]].concat(), []), (value, []));
            range = match operator {
                IndexOperator::Lt => (Unbounded, Excluded(at)),
                IndexOperator::LtEq => (Unbounded, Excluded(after)),
                IndexOperator::Eq => (Included(at), Excluded(after)),
                IndexOperator::GtEq => (Included(at), Unbounded),
                IndexOperator::Gt => (Included(after), Unbounded),
            };
        }
        let index = self.read(IndexMap::new(&index_map(table, index)))?;
        let stored = self.read(TableMap::new(&table_map(table)))?;
        let rows = index.range(range).keys().map(move |entry| {
            let row = stored.get(entry.sql()?.1).sql()?;
            let (key, values, _) = row.ok_or(IndexError::ConflictOnEmptyIndexValueScan)?;
            Ok((key, values))
        });
        Ok(match ascending {
            Some(false) => Box::new(rows.rev()),
            _ => Box::new(rows),
        })
    }
}

impl IndexMut for Storage {
    fn create_index(&mut self, table: &str, name: &str, column: &OrderByExpr) -> Result<()> {
        let mut schema = self.schema(table)?;
        if schema.indexes.iter().any(|index| index.name == name) {
            return Err(IndexError::IndexNameAlreadyExists(name.to_owned()).into());
        }
        schema.indexes.push(SchemaIndex {
            name: name.to_owned(),
            expr: column.expr.clone(),
            order: SchemaIndexOrd::Both,
            created: Utc::now().naive_utc(),
        });
        self.insert_schema(&schema)?;
        for row in self.write(TableMap::new(&table_map(table)))?.iter() {
            let (_, (key, values, _)) = row.sql()?;
            self.insert_data(table, vec![(key, values)])?;
        }
        Ok(())
    }

    fn drop_index(&mut self, table: &str, name: &str) -> Result<()> {
        let mut schema = self.schema(table)?;
        let at = schema.indexes.iter().position(|index| index.name == name);
        let missing = || IndexError::IndexNameDoesNotExist(name.to_owned());
        schema.indexes.remove(at.ok_or_else(missing)?);
        self.insert_schema(&schema)?;
        self.drop_map(&index_map(table, name))
    }
}

impl Metadata for Storage {
    fn scan_table_meta(&self) -> Result<MetaIter> {
        Ok(Box::new(self.read(TABLES)?.iter().map(|row| {
            let (name, (_, created)) = row.sql()?;
            let created = ("CREATED".to_owned(), Value::Timestamp(created));
            Ok((name, [created].into()))
        })))
    }
}

impl CustomFunction for Storage {
    fn fetch_function<'a>(&'a self, name: &str) -> Result<Option<&'a data::CustomFunction>> {
        Ok(self.functions.get(&name.to_uppercase()))
    }

    fn fetch_all_functions(&self) -> Result<Vec<&data::CustomFunction>> {
        Ok(self.functions.values().collect())
    }
}

impl CustomFunctionMut for Storage {
    fn insert_function(&mut self, function: data::CustomFunction) -> Result<()> {
        let name = function.func_name.to_uppercase();
        self.write(FUNCTIONS)?.put(name, &function).sql()?;
        self.load_functions()
    }

    fn delete_function(&mut self, name: &str) -> Result<()> {
        self.write(FUNCTIONS)?.delete(name.to_uppercase()).sql()?;
        self.load_functions()
    }
}

impl Planner for Storage {
    /// GlueSQL's own steps, and the one that chooses indexes.
    fn plan(&self, statement: StatementPlan) -> Result<StatementPlan> {
        let schemas = planner::fetch_schema_map(self, &statement)?;
        planner::validate(&schemas, &statement)?;
        let statement = planner::plan_schemaless(&schemas, statement)?;
        let statement = planner::plan_primary_key(&schemas, statement);
        let statement = planner::plan_index(&schemas, statement);
        let statement = planner::plan_hash_join(&schemas, statement);
        Ok(planner::plan_aggregate(statement))
    }
}
