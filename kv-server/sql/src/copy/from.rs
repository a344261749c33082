//! `COPY FROM STDIN`: rows from the client's data, inserted in batches.
//!
//! The rows are ordinary inserts. With `flotilla.copy_in_parts`, a `COPY` into a table that has rows commits the rows so far whenever
//! they fill a single request to the store.

use std::borrow::Cow;
use std::sync::Arc;

use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_syntax::ast::routine::fires::INSERT;
use flotilla_sql_types::{
    Error, Result, Value, code, fit, from_binary, from_text, names_to_numbers,
};

use super::fields::Fields;
use super::input::Input;
use super::options::{Format, Header, Options};
use super::{bad_format, without_restart};
use crate::client::Client;
use crate::ddl::Pages;
use crate::query::stored::TableRules;
use crate::query::{Binder, Expr, StateUse};
use crate::schema::{Table, is_temporary};
use crate::txn::{Context, Savepoint};
use crate::write::{enforce, insert_rows, triggers};

/// A batch ends with this many rows and index entries, or this many bytes of values.
const BATCH_KEYS: usize = 2048;
const BATCH_BYTES: usize = 256 << 10;
/// The most bytes of a line or a field that an error shows.
const SHOWN_BYTES_MAX: usize = 100;

fn shown(text: &str) -> Cow<'_, str> {
    match text.floor_char_boundary(SHOWN_BYTES_MAX) {
        end if end == text.len() => text.into(),
        end => format!("{}...", &text[..end]).into(),
    }
}

/// Adds the place in the data to an error: the line, the column if one is at fault, and their text.
fn located(
    error: Error,
    table: &Table,
    line: u64,
    column: Option<&str>,
    text: Option<&str>,
) -> Error {
    let mut place = format!("COPY {}, line {line}", table.name);
    place.extend(column.map(|column| format!(", column {column}")));
    place.extend(text.map(|text| format!(": \"{}\"", shown(text))));
    error.context(place)
}

/// Rows that are not inserted yet.
#[derive(Default)]
struct Batch {
    rows: Vec<Vec<Value>>,
    lines: Vec<u64>,
    /// The texts of the lines, and the end of each. The binary format has none.
    texts: String,
    ends: Vec<usize>,
    bytes: usize,
}

impl Batch {
    /// Adds the line to an error about a row.
    fn locate(&self, table: &Table, row: usize, error: Error) -> Error {
        let line = self.lines[row];
        let row =
            Some(row).filter(|row| *row < self.ends.len() && error.code != code::UNIQUE_VIOLATION);
        let start = |row: usize| row.checked_sub(1).map_or(0, |before| self.ends[before]);
        let text = row.map(|row| &self.texts[start(row)..self.ends[row]]);
        located(error, table, line, None, text)
    }
}

/// Turns the client's data into rows.
struct Reader<'a> {
    input: Input<'a>,
    options: &'a Options<'a>,
    rules: &'a TableRules,
    /// The column of each field.
    positions: Vec<usize>,
    /// The columns that take their defaults.
    omitted: Vec<usize>,
    /// The columns with domains, and the expressions that check them.
    checks: Vec<(usize, Expr)>,
    /// For each field, whether `FORCE_NOT_NULL` and `FORCE_NULL` list it.
    is_never_null: Vec<bool>,
    is_null_if_quoted: Vec<bool>,
    text: String,
    fields: Fields,
}

impl Reader<'_> {
    /// Adds the current line to an error.
    fn at_line(&self, error: Error) -> Error {
        let text = Some(&*self.text).filter(|_| self.options.format != Format::Binary);
        located(error, &self.rules.table, self.input.line, None, text)
    }

    /// Reads a line into [`Self::text`]. Returns false at the end of the data.
    async fn read_line(&mut self) -> Result<bool> {
        self.text.clear();
        let has_line = match self.input.next_line().await {
            Ok(Some(line)) => self
                .options
                .encoding
                .decode(line, &mut self.text)
                .map(|()| true),
            other => other.map(|_| false),
        };
        has_line.map_err(|error| located(error, &self.rules.table, self.input.line, None, None))
    }

    async fn read_header(&mut self) -> Result<()> {
        match (self.options.format, self.options.header) {
            (Format::Binary, _) => self.input.binary_header().await,
            (_, Header::Absent) => Ok(()),
            (_, Header::Present) => self.read_line().await.map(drop),
            (_, Header::Matching) => {
                self.read_line().await?;
                self.match_header().map_err(|error| self.at_line(error))
            }
        }
    }

    fn match_header(&mut self) -> Result<()> {
        self.fields.split(&self.text, self.options)?;
        let (found, expected) = (self.fields.len(), self.positions.len());
        if found != expected {
            let text =
                format!("wrong number of fields in header line: got {found}, expected {expected}");
            return Err(bad_format(text));
        }
        for (field, position) in self.positions.iter().enumerate() {
            let expected = &self.rules.table.columns[*position].name;
            let found = match self.fields.get(&self.text, field)? {
                Some(name) if name == expected => continue,
                Some(name) => format!("\"{name}\""),
                None => format!("null value (\"{}\")", self.options.null),
            };
            return Err(bad_format(format!(
                "column name mismatch in header line field {}: got {found}, expected \"{expected}\"",
                field + 1
            )));
        }
        Ok(())
    }

    /// Reads rows until the batch is full. Returns false at the end of the data.
    async fn fill(&mut self, cx: &mut Context, batch: &mut Batch) -> Result<bool> {
        let (rules, mut sequences) = (self.rules, Vec::new());
        self.omitted
            .iter()
            .filter_map(|at| rules.default_of(*at))
            .for_each(|default| default.sequences(cx, &mut sequences));
        // The defaults that may use a sequence wait until the number of rows is known.
        let waits = |at: &&usize| {
            !sequences.is_empty()
                && rules
                    .default_of(**at)
                    .is_some_and(|default| default.may_wait())
        };
        let (late, early): (Vec<usize>, Vec<usize>) = self.omitted.iter().partition(waits);
        let has_more = self.read_rows(cx, &early, batch).await;
        cx.expect_numbers(&sequences, batch.rows.len());
        for row in 0..batch.rows.len() {
            for &position in &late {
                match rules.default(position, cx).await {
                    Ok(value) => batch.rows[row][position] = value,
                    Err(error) => {
                        batch.rows.truncate(row);
                        return Err(located(error, &rules.table, batch.lines[row], None, None));
                    }
                }
            }
        }
        has_more
    }

    async fn read_rows(
        &mut self,
        cx: &mut Context,
        defaults: &[usize],
        batch: &mut Batch,
    ) -> Result<bool> {
        let table = &self.rules.table;
        while batch.rows.len() * (1 + table.indexes.len()) < self.rules.batch(BATCH_KEYS)
            && batch.bytes < BATCH_BYTES
        {
            let mut row = vec![Value::Null; table.columns.len()];
            if self.options.format == Format::Binary {
                if !self.binary_row(cx, &mut row).await? {
                    return Ok(false);
                }
            } else if self.read_line().await? {
                self.text_row(cx, &mut row)?;
                let end = self.text.ceil_char_boundary(SHOWN_BYTES_MAX + 1);
                batch.texts.push_str(&self.text[..end]);
                batch.ends.push(batch.texts.len());
            } else {
                return Ok(false);
            }
            for (position, check) in &self.checks {
                let checked = check.eval(&row, cx).await;
                let column = Some(&*table.columns[*position].name);
                row[*position] =
                    checked.map_err(|e| located(e, table, self.input.line, column, None))?;
            }
            for &position in defaults {
                let default = self.rules.default(position, cx).await;
                row[position] = default.map_err(|error| self.at_line(error))?;
            }
            batch.bytes += row.iter().map(Value::memory_size).sum::<usize>();
            batch.rows.push(row);
            batch.lines.push(self.input.line);
        }
        Ok(true)
    }

    fn text_row(&mut self, cx: &mut Context, row: &mut [Value]) -> Result<()> {
        let (table, null) = (&self.rules.table, self.options.null);
        let split = self.fields.split(&self.text, self.options);
        split.map_err(|error| self.at_line(error))?;
        // An empty line is one empty field, or the row of a table without columns.
        if self.fields.len() > self.positions.len() && !self.text.is_empty() {
            return Err(self.at_line(bad_format("extra data after last expected column")));
        }
        for (field, &position) in self.positions.iter().enumerate() {
            let column = &table.columns[position];
            if field >= self.fields.len() {
                let text = format!("missing data for column \"{}\"", column.name);
                return Err(self.at_line(bad_format(text)));
            }
            let text = match self
                .fields
                .get(&self.text, field)
                .map_err(|error| self.at_line(error))?
            {
                None if self.is_never_null[field] => null,
                None => continue,
                Some(text) if self.is_null_if_quoted[field] && text == null => continue,
                Some(text) => text,
            };
            let mut value = from_text(column.ty, text, &cx.types);
            if column.modifier >= 0 {
                value = value.and_then(|value| fit(column.ty, column.modifier, value, false));
            }
            let line = self.input.line;
            row[position] =
                value.map_err(|e| located(e, table, line, Some(&column.name), Some(text)))?;
            cx.ledger.count(&row[position])?;
        }
        Ok(())
    }

    async fn binary_row(&mut self, cx: &mut Context, row: &mut [Value]) -> Result<bool> {
        let has_row = self.input.binary_row(self.positions.len()).await;
        if !has_row.map_err(|error| self.at_line(error))? {
            return Ok(false);
        }
        let (table, line) = (&self.rules.table, self.input.line);
        for &position in &self.positions {
            let column = &table.columns[position];
            let field = self.input.binary_field().await;
            let value =
                field.and_then(|f| f.map_or(Ok(Value::Null), |f| from_binary(column.ty, f)));
            let value = value.and_then(|mut value| {
                names_to_numbers(column.ty, &mut value, &cx.types).map(|()| value)
            });
            let value = value.and_then(|value| fit(column.ty, column.modifier, value, false));
            row[position] = value.map_err(|e| located(e, table, line, Some(&column.name), None))?;
            cx.ledger.count(&row[position])?;
        }
        Ok(true)
    }
}

/// The keys and bytes that a part leaves to the rest of its commit.
const RESERVED_KEYS: usize = 256;
const RESERVED_BYTES: usize = 256 << 10;

/// Inserts batches.
struct Writer<'a> {
    rules: &'a TableRules,
    /// The result of [`Self::has_stored_rows`], once it is known.
    has_stored_rows: Option<bool>,
    /// The transaction before the first row, if the statement may commit in parts.
    start: Option<Savepoint>,
    /// The rows so far, and those of them that parts have committed.
    count: u64,
    committed: u64,
}

impl Writer<'_> {
    async fn write(&mut self, cx: &mut Context, batch: &mut Batch) -> Result<()> {
        let rows = std::mem::take(&mut batch.rows);
        if self.start.is_some() && !self.has_room(cx, &rows) && self.has_stored_rows(cx).await? {
            self.commit_part(cx).await?;
        }
        let inserted = Box::pin(insert_rows(cx, self.rules, rows)).await;
        self.count +=
            inserted.map_err(|(row, error)| batch.locate(&self.rules.table, row, error))?;

        Ok(())
    }

    /// Whether the commit is likely to need no more than a single request with these rows, too.
    fn has_room(&self, cx: &Context, rows: &[Vec<Value>]) -> bool {
        let (table, (keys, bytes)) = (&self.rules.table, cx.room());
        let copies = 1 + table.indexes.len();
        let size = || rows.iter().flatten().map(Value::memory_size).sum::<usize>();
        is_temporary(table.storage)
            || cx.is_new_storage(table.storage)
            || (rows.len() * copies + RESERVED_KEYS <= keys
                && size() * copies + RESERVED_BYTES <= bytes)
    }

    /// Whether the store has a row of the table that the transaction has not deleted.
    async fn has_stored_rows(&mut self, cx: &mut Context) -> Result<bool> {
        if let Some(known) = self.has_stored_rows {
            return Ok(known);
        }
        let (view, mut pages, mut found) =
            (cx.view.clone(), Pages::new(self.rules.table.storage), false);
        cx.advance().await?;
        cx.view.hide_own_writes();
        while !found && let Some(pairs) = pages.next(cx).await? {
            for (key, _) in pairs {
                found |= cx.written(&key)? != Some(None);
            }
        }
        cx.view = view;
        Ok(*self.has_stored_rows.insert(found))
    }

    /// Commits the rows so far, if the statement may, and releases their locks.
    async fn commit_part(&mut self, cx: &mut Context) -> Result<()> {
        let Some(start) = &self.start else {
            return Ok(());
        };
        cx.set_constraints(&[], false);
        Box::pin(enforce(cx)).await?;
        Box::pin(cx.commit_part()).await.map_err(|error| {
            if error.code == code::DISK_FULL {
                return error;
            }
            let text = format!(
                "a part of the COPY may not have committed: {}",
                error.message
            );
            let (first, last) = (self.committed + 1, self.count);
            let detail = format!("The part has the rows {first} to {last}.");
            Error::new(code::STATEMENT_COMPLETION_UNKNOWN, text).detail(detail)
        })?;
        self.committed = self.count;
        cx.roll_back_to(start);
        Ok(())
    }

    async fn copy(&mut self, cx: &mut Context, reader: &mut Reader<'_>) -> Result<()> {
        let table = &self.rules.table;
        Box::pin(triggers::before_statement(self.rules, INSERT, cx)).await?;
        reader.read_header().await?;
        loop {
            let mut batch = Batch::default();
            let has_more = reader.fill(cx, &mut batch).await;
            if has_more.is_err() && table.triggers.is_empty() {
                // An earlier line may be at fault too.
                for (at, mut row) in std::mem::take(&mut batch.rows).into_iter().enumerate() {
                    let completed = self.rules.complete(&mut row, cx).await;
                    completed.map_err(|error| batch.locate(table, at, error))?;
                }
            }
            let has_more = has_more?;
            self.write(cx, &mut batch).await?;
            cx.checkpoint().await?;
            if !has_more {
                break;
            }
        }
        if self.committed > 0 {
            self.commit_part(cx).await?;
        }
        Box::pin(triggers::after_statement(self.rules, INSERT, cx)).await?;
        // A restart after the end of the data would ask the client for it again.
        Box::pin(enforce(cx)).await
    }
}

pub(super) async fn run(
    cx: &mut Context,
    table: Arc<Table>,
    positions: Vec<usize>,
    options: &Options<'_>,
    client: &mut dyn Client,
) -> Result<u64> {
    cx.check_relation_writable(table.oid, "COPY FROM")?;
    let names: Vec<&str> = positions.iter().map(|p| &*table.columns[*p].name).collect();
    let is_never_null = options.forced("force_not_null", &names)?;
    let is_null_if_quoted = options.forced("force_null", &names)?;
    cx.lock_table(&table, Mode::RowExclusive, Wait::Queue)
        .await?;
    if options.freezes && !cx.is_new_storage(table.storage) {
        let text = "cannot perform COPY FREEZE because the table was not created or truncated in the current subtransaction";
        return Err(Error::new(code::OBJECT_NOT_IN_PREREQUISITE_STATE, text));
    }
    let catalog = cx.catalog();
    let mut rules = TableRules::new(catalog, &table, &cx.types)?;
    let checks = Binder::new(catalog, &cx.types, Vec::new()).input_checks(&table, &positions)?;
    let omitted: Vec<_> = (0..table.columns.len())
        .filter(|at| rules.has_default(*at) && !positions.contains(at))
        .collect();
    let mut state = StateUse::default();
    state.add_stage(&mut checks.iter().map(|check| &check.1), catalog);
    state.add_stage(
        &mut omitted.iter().filter_map(|at| rules.default_of(*at)),
        catalog,
    );
    rules.add_stages(&mut state, INSERT, true, catalog);
    rules.is_row_by_row |= state.needs_row_order();
    // A part must contain nothing but rows of this statement, in a table as others know it.
    let is_first_write = !cx.has_writes() && table.triggers.is_empty();
    let mut writer = Writer {
        rules: &rules,
        has_stored_rows: None,
        start: (cx.settings().copy_in_parts && is_first_write).then(|| cx.savepoint()),
        count: 0,
        committed: 0,
    };
    client.start_copy_in(options.format == Format::Binary, positions.len())?;
    let mut reader = Reader {
        input: Input::new(client, options, cx.reservation()),
        options,
        rules: &rules,
        checks,
        omitted,
        positions,
        is_never_null,
        is_null_if_quoted,
        text: String::new(),
        fields: Fields::default(),
    };
    cx.routines.busy.push(table.oid);
    let copied = writer.copy(cx, &mut reader).await.map_err(without_restart);
    cx.routines.busy.pop();
    copied.map_err(|error| match writer.committed {
        0 => error,
        rows => error.hint(format!(
            "flotilla.copy_in_parts is on, so the first {rows} rows are committed and remain."
        )),
    })?;
    Ok(writer.count)
}
