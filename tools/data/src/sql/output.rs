//! Results as aligned tables, JSON or CSV, COPY data, and errors with their position. Memory does not grow with the number of rows.

use std::io::{self, ErrorKind, IsTerminal, Write};

use bytes::{Buf, Bytes};
use rustyline::GraphemeClusterMode;
use serde_json::Value;

use super::connection::{Report, malformed, take, take_text, values};
use super::input::Statement;
use crate::failure::{Failure, print};
use crate::text::one_line;

/// So many bytes of rows are collected, and decide the widths of the columns, before they are printed.
const PAGE_BYTES: usize = 256 << 10;
/// A longer value does not widen its column further, or each other row would be padded to it.
const WIDTH_MAX: usize = 200;
/// Characters on each side of an error's position.
const CONTEXT_CHARS: usize = 60;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Bool,
    Number,
    Json,
    Text,
}

struct Column {
    name: String,
    kind: Kind,
    width: usize,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Format {
    #[default]
    Table,
    Json,
    Csv,
}

/// The output of one query.
#[derive(Default)]
pub(super) struct Printer {
    format: Format,
    /// Present from the description of a result to its end.
    columns: Option<Vec<Column>>,
    /// The rows that are not printed yet.
    page: Vec<Vec<Option<String>>>,
    page_bytes: usize,
    rows_printed: usize,
    /// Present during `COPY TO STDOUT`: the data that is not printed yet.
    copied: Option<Vec<u8>>,
}

/// The columns that a text takes on a terminal.
fn width(text: &str) -> usize {
    let of = |character: char| {
        usize::from(GraphemeClusterMode::WcWidth.width(character.encode_utf8(&mut [0; 4])))
    };
    if text.is_ascii() {
        text.len()
    } else {
        text.chars().map(of).sum()
    }
}

impl Printer {
    pub(super) fn new(format: Format) -> Self {
        Self {
            format,
            ..Self::default()
        }
    }

    /// Starts a result with the message RowDescription.
    pub(super) fn describe(&mut self, mut body: Bytes) -> io::Result<()> {
        let columns = (0..take(&mut body, 2)?.get_u16()).map(|_| {
            let name = take_text(&mut body)?;
            // PostgreSQL's oids: bool; the integers, oid, the floats and numeric; json and jsonb.
            let kind = match take(&mut body, 18)?.slice(6..).get_u32() {
                16 => Kind::Bool,
                20 | 21 | 23 | 26 | 700 | 701 | 1700 => Kind::Number,
                114 | 3802 => Kind::Json,
                _ => Kind::Text,
            };
            Ok(Column {
                width: width(&one_line(&name)),
                name,
                kind,
            })
        });
        self.columns = Some(columns.collect::<io::Result<_>>()?);
        Ok(())
    }

    /// Adds the message DataRow.
    pub(super) fn row(&mut self, body: Bytes) -> io::Result<()> {
        self.page_bytes += body.len();
        let values = values(body)?;
        self.columns
            .as_ref()
            .filter(|columns| columns.len() == values.len())
            .ok_or_else(malformed)?;
        self.page.push(values);
        Ok(())
    }

    /// Adds data of `COPY TO STDOUT`.
    pub(super) fn copy(&mut self, data: &[u8]) {
        self.page_bytes += data.len();
        self.copied.get_or_insert_default().extend_from_slice(data);
    }

    pub(super) fn print_if_full(&mut self) -> Result<(), Failure> {
        if self.page_bytes < PAGE_BYTES {
            Ok(())
        } else {
            self.print_page()
        }
    }

    /// Ends a statement. It has no command tag if it failed.
    pub(super) fn finish(&mut self, tag: Option<&str>) -> Result<(), Failure> {
        if tag.is_some() || self.page_bytes > 0 {
            self.print_page()?;
        }
        let Self {
            format,
            columns,
            rows_printed,
            copied,
            ..
        } = std::mem::replace(self, Self::new(self.format));
        let is_json = format == Format::Json;
        print(&match (tag, columns) {
            // The output of COPY and CSV is only the data.
            _ if copied.is_some() => return Ok(()),
            _ if format == Format::Csv => return Ok(()),
            (None, _) if is_json && rows_printed > 0 => "],\"tag\":null}\n".to_owned(),
            (None, _) => return Ok(()),
            (Some(tag), Some(_)) if is_json => format!("],\"tag\":{}}}\n", Value::from(tag)),
            (Some(tag), None) if is_json => format!("{{\"tag\":{}}}\n", Value::from(tag)),
            (Some(tag), None) => format!("{tag}\n"),
            (Some(tag), Some(_)) => {
                let is_write = ["INSERT", "UPDATE", "DELETE"]
                    .iter()
                    .any(|verb| tag.starts_with(verb));
                let tag = if is_write {
                    format!("{tag}\n")
                } else {
                    String::new()
                };
                format!(
                    "({rows_printed} {})\n{tag}",
                    if rows_printed == 1 { "row" } else { "rows" }
                )
            }
        })
    }

    fn print_page(&mut self) -> Result<(), Failure> {
        self.page_bytes = 0;
        if let Some(copied) = &mut self.copied {
            return print_data(&std::mem::take(copied));
        }
        let Some(columns) = &mut self.columns else {
            return Ok(());
        };
        let (rows, is_first) = (std::mem::take(&mut self.page), self.rows_printed == 0);
        self.rows_printed += rows.len();
        match self.format {
            Format::Table => print(&table(columns, &rows, is_first)),
            Format::Json => print(&json(columns, &rows, is_first)),
            Format::Csv => print_data(csv(columns, &rows, is_first).as_bytes()),
        }
    }
}

/// A file or a pipe gets the exact bytes. As with [`print()`], a reader that has gone away is not an error.
fn print_data(data: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        return print(&String::from_utf8_lossy(data));
    }
    match out.write_all(data).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::failed("writing to standard output", error))
        }
        _ => Ok(()),
    }
}

/// As `COPY TO` writes it, so that `COPY FROM` reads the same values.
fn csv(columns: &[Column], rows: &[Vec<Option<String>>], is_first: bool) -> String {
    let field = |value: &Option<String>| match value.as_deref() {
        Some(text) if matches!(text, "" | "\\.") || text.contains([',', '"', '\n', '\r']) => {
            format!("\"{}\"", text.replace('"', "\"\""))
        }
        text => text.unwrap_or_default().to_owned(),
    };
    let header = is_first.then(|| {
        columns
            .iter()
            .map(|column| Some(column.name.clone()))
            .collect()
    });
    let line = |row: &Vec<_>| row.iter().map(field).collect::<Vec<_>>().join(",") + "\n";
    header.iter().chain(rows).map(line).collect()
}

fn json(columns: &[Column], rows: &[Vec<Option<String>>], is_first: bool) -> String {
    let mut text = String::new();
    if is_first {
        let names: Value = columns.iter().map(|column| column.name.as_str()).collect();
        text = format!("{{\"columns\":{names},\"rows\":[");
    }
    for (index, row) in rows.iter().enumerate() {
        let values =
            row.iter()
                .zip(columns)
                .map(|(value, column)| match (value.as_deref(), column.kind) {
                    (None, _) => "null".to_owned(),
                    (Some(value), Kind::Bool) => (value == "t").to_string(),
                    // Not NaN and the infinities.
                    (Some(value), Kind::Number)
                        if value.ends_with(|last: char| last.is_ascii_digit()) =>
                    {
                        value.to_owned()
                    }
                    (Some(value), Kind::Json) => value.replace(['\n', '\r'], " "),
                    (Some(value), _) => Value::from(value).to_string(),
                });
        let opening = if is_first && index == 0 { "[" } else { ",[" };
        text.extend([opening, &values.collect::<Vec<_>>().join(","), "]"]);
    }
    text
}

/// As in psql, a value with line breaks takes several lines, and `+` says that it continues.
fn table(columns: &mut [Column], rows: &[Vec<Option<String>>], is_first: bool) -> String {
    let lines = |value: &Option<String>| -> Vec<String> {
        value
            .as_deref()
            .unwrap_or("NULL")
            .split('\n')
            .map(|line| one_line(line).into_owned())
            .collect()
    };
    let rows: Vec<Vec<_>> = rows
        .iter()
        .map(|row| row.iter().map(lines).collect())
        .collect();
    for row in &rows {
        for (column, lines) in columns.iter_mut().zip(row) {
            column.width = lines
                .iter()
                .map(|line| width(line).min(WIDTH_MAX))
                .fold(column.width, usize::max);
        }
    }
    let mut text = String::new();
    if is_first {
        let names: Vec<_> = columns
            .iter()
            .map(|column| vec![one_line(&column.name).into_owned()])
            .collect();
        write_row(&mut text, columns, &names);
        let rules: Vec<_> = columns
            .iter()
            .map(|column| "-".repeat(column.width + 2))
            .collect();
        text.extend([&rules.join("+"), "\n"]);
    }
    for row in &rows {
        write_row(&mut text, columns, row);
    }
    text
}

fn write_row(text: &mut String, columns: &[Column], row: &[Vec<String>]) {
    for index in 0..row.iter().map(Vec::len).max().unwrap_or(0) {
        let cells = columns.iter().zip(row).map(|(column, lines)| {
            let line = lines.get(index).map_or("", String::as_str);
            let padding = " ".repeat(column.width.saturating_sub(width(line)));
            match column.kind {
                Kind::Number => format!(" {padding}{line} "),
                _ if index + 1 < lines.len() => format!(" {line}{padding}+"),
                _ => format!(" {line}{padding} "),
            }
        });
        text.extend([cells.collect::<Vec<_>>().join("|").trim_end(), "\n"]);
    }
}

/// The server's error, with the place in the script and the line of the statement that it points to.
pub(super) fn explain(report: &Report, statement: &Statement) -> String {
    let text = &statement.text;
    // Positions count characters, from 1. One past the last means the end of the input.
    let position = report.field(b'P').parse::<usize>().ok();
    let offset = position.map(|position| {
        text.char_indices()
            .nth(position.saturating_sub(1))
            .map_or(text.trim_end().len(), |(at, _)| at)
    });
    let (before, after) = text.split_at(offset.unwrap_or(0));
    let line =
        statement.origin.as_ref().map_or(1, |(_, line)| *line) + before.matches('\n').count();
    let place = statement
        .origin
        .as_ref()
        .map(|(name, _)| format!("{name}:{line}: "));
    let pointer = offset.map(|_| {
        let before = before.rsplit('\n').next().unwrap_or_default();
        let after = after.lines().next().unwrap_or_default();
        let before = before
            .char_indices()
            .nth_back(CONTEXT_CHARS)
            .map_or(before.to_owned(), |(at, _)| format!("...{}", &before[at..]));
        let after = after
            .char_indices()
            .nth(CONTEXT_CHARS)
            .map_or(after.to_owned(), |(at, _)| format!("{}...", &after[..at]));
        let shown = |part: String| one_line(&part.replace('\t', " ")).into_owned();
        let before = shown(format!("LINE {line}: {before}"));
        format!(
            "\n{before}{}\n{}^",
            shown(after),
            " ".repeat(width(&before))
        )
    });
    [
        place.unwrap_or_default(),
        report.message(),
        pointer.unwrap_or_default(),
        report.details(),
    ]
    .concat()
}
