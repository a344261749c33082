//! `COPY TO STDOUT`.

use flotilla_sql_syntax::ast::{self, StatementKind};
use flotilla_sql_syntax::{parse, quote_identifier};
use flotilla_sql_types::{
    Error, Result, Type, Value, code, composite, numbers_to_names, write_text,
};

use super::options::{Format, Header, Options};
use super::{SIGNATURE, fields, without_restart};
use crate::client::Client;
use crate::query::{Binder, Cursor};
use crate::schema::{BY_OID, Table};
use crate::txn::Context;

/// The query for columns of a table.
pub(super) fn select(table: &Table, positions: &[usize]) -> Result<Box<ast::Query>> {
    let name = |position: &usize| quote_identifier(&table.columns[*position].name);
    let columns: Vec<_> = positions.iter().map(name).collect();
    let (columns, table) = (columns.join(", "), table.oid);
    let statements = parse(
        &format!("SELECT {columns} FROM {BY_OID}.\"{table}\""),
        || false,
    );
    match statements
        .ok()
        .and_then(|mut all| all.pop())
        .map(|s| s.kind)
    {
        Some(StatementKind::Query(query)) => Ok(query),
        _ => Err(Error::internal("the query for a table does not parse")),
    }
}

struct Output<'a> {
    client: &'a mut dyn Client,
    options: &'a Options<'a>,
    types: Vec<Type>,
    /// For each column, whether `FORCE_QUOTE` lists it.
    is_forced: Vec<bool>,
    /// The next message.
    line: Vec<u8>,
    field: Vec<u8>,
}

pub(super) async fn run(
    cx: &mut Context,
    query: &ast::Query,
    options: &Options<'_>,
    client: &mut dyn Client,
) -> Result<u64> {
    crate::query::load_samples(cx, query, &[]).await?;
    let query = {
        let mut binder = Binder::for_session(cx, Vec::new(), false);
        let query = binder.query(query, &[])?;
        if binder.has_parameters() {
            return Err(Error::new(
                code::UNDEFINED_PARAMETER,
                "there is no parameter $1",
            ));
        }
        query
    };
    let names: Vec<&str> = query.columns.iter().map(|column| &*column.name).collect();
    let mut output = Output {
        client,
        options,
        types: query.columns.iter().map(|column| column.ty).collect(),
        is_forced: options.forced("force_quote", &names)?,
        line: Vec::new(),
        field: Vec::new(),
    };
    cx.scratch = None;
    let (mut cursor, mut locked, mut memory) = (query.plan.start(), Vec::new(), cx.reservation());
    if query.plan.locks_rows() {
        // The statement may start again until it has all its locks.
        while let Some(rows) = cursor.next(cx).await? {
            rows.iter().try_for_each(|row| memory.grow_by_row(row))?;
            locked.push(rows);
        }
    }
    let cursor = (!query.plan.locks_rows()).then_some(cursor);
    let sent = output.send(cx, &names, locked, cursor).await;
    sent.map_err(without_restart)
}

impl Output<'_> {
    /// Sends the batches, then the rows of the cursor.
    async fn send(
        &mut self,
        cx: &mut Context,
        names: &[&str],
        batches: Vec<Vec<Vec<Value>>>,
        mut cursor: Option<Cursor>,
    ) -> Result<u64> {
        let is_binary = self.options.format == Format::Binary;
        self.client.start_copy_out(is_binary, names.len())?;
        if is_binary {
            // No flags, and no extension. The header shares the first row's message.
            self.line.extend(SIGNATURE.iter().chain(&[0; 8]));
        } else if self.options.header != Header::Absent {
            for (position, name) in names.iter().enumerate() {
                self.field.extend(name.as_bytes());
                self.push_field(position, false);
            }
            self.end_line()?;
        }
        let (mut batches, mut count) = (batches.into_iter(), 0);
        while let Some(rows) = match &mut cursor {
            Some(cursor) => cursor.next(cx).await?,
            None => batches.next(),
        } {
            for row in &rows {
                let _output = cx.hold_output(row).await?;
                match is_binary {
                    true => self.binary_row(row, cx),
                    false => self.text_row(row, cx)?,
                }
                count += 1;
                if self.client.is_full() {
                    self.client.flush().await?;
                }
            }
        }
        if is_binary {
            self.line.extend((-1_i16).to_be_bytes());
            self.client.write_copy(&self.line);
        }
        self.client.end_copy_out();
        Ok(count)
    }

    fn binary_row(&mut self, row: &[Value], cx: &Context) {
        self.line.extend((self.types.len() as u16).to_be_bytes());
        for (ty, value) in self.types.iter().zip(row) {
            if value.is_null() {
                self.line.extend((-1_i32).to_be_bytes());
            } else {
                let mut value = value.clone();
                numbers_to_names(*ty, &mut value, &cx.types);
                composite::write_binary(*ty, &value, &cx.types, &mut self.field);
                self.line.extend((self.field.len() as u32).to_be_bytes());
                self.line.append(&mut self.field);
            }
        }
        self.client.write_copy(&self.line);
        self.line.clear();
    }

    fn text_row(&mut self, row: &[Value], cx: &Context) -> Result<()> {
        for (position, value) in row.iter().enumerate().take(self.types.len()) {
            if value.is_null() {
                self.line
                    .extend((position > 0).then_some(self.options.delimiter));
                self.line.extend(self.options.null.as_bytes());
            } else {
                write_text(self.types[position], value, &cx.types, &mut self.field);
                self.push_field(position, self.is_forced[position]);
            }
        }
        self.end_line()
    }

    /// Moves [`Self::field`] into the line.
    fn push_field(&mut self, position: usize, is_forced: bool) {
        let is_marker = self.types.len() == 1 && self.field == b"\\.";
        self.line
            .extend((position > 0).then_some(self.options.delimiter));
        fields::write(
            &self.field,
            is_forced || is_marker,
            self.options,
            &mut self.line,
        );
        self.field.clear();
    }

    fn end_line(&mut self) -> Result<()> {
        self.line.push(b'\n');
        self.options.encoding.encode(&mut self.line)?;
        self.client.write_copy(&self.line);
        self.line.clear();
        Ok(())
    }
}
