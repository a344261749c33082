//! `EXPLAIN`. A plan has no costs. With `ANALYZE` the statement runs, and the root of the plan gets the number of rows.

use std::sync::Arc;

use flotilla_sql_syntax::ast::NamedOption;
use flotilla_sql_types::{Error, Jsonb, Result, Type, Value, code, to_text};

use super::prepared::{Action, text_columns};
use crate::client::Column;
use crate::ddl::options;
use crate::txn::Context;

pub(super) struct Explain {
    action: Action,
    executes: bool,
    is_json: bool,
    has_summary: Option<bool>,
}

impl Explain {
    pub(super) fn new(list: &[NamedOption], action: Action) -> Result<Self> {
        let mut explain = Self {
            action,
            executes: false,
            is_json: false,
            has_summary: None,
        };
        list.iter().try_for_each(|option| {
            explain
                .set(option)
                .map_err(|error| error.at(option.name.offset))
        })?;
        Ok(explain)
    }

    fn set(&mut self, option: &NamedOption) -> Result<()> {
        match &*option.name.text {
            "analyze" => self.executes = options::flag(option)?,
            "summary" => self.has_summary = Some(options::flag(option)?),
            "format" => match &*options::text(option)?.to_ascii_uppercase() {
                format @ ("TEXT" | "JSON") => self.is_json = format == "JSON",
                format => {
                    return Err(Error::unsupported(format_args!(
                        "EXPLAIN (FORMAT {format})"
                    )));
                }
            },
            // The plan has nothing to add for these.
            "verbose" | "costs" | "settings" | "buffers" | "wal" | "timing" => {
                options::flag(option).map(drop)?
            }
            name => {
                return Err(Error::new(
                    code::SYNTAX_ERROR,
                    format!("unrecognized EXPLAIN option \"{name}\""),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn columns(&self) -> Arc<[Column]> {
        let ty = if self.is_json { Type::JSON } else { Type::TEXT };
        [Column {
            ty,
            ..text_columns(&["QUERY PLAN"])[0].clone()
        }]
        .into()
    }

    pub(super) async fn run(&self, cx: &mut Context) -> Result<Vec<Vec<Value>>> {
        let (start_us, mut rows) = (cx.store().clock_us(), 0);
        let mut lines = match &self.action {
            Action::Query(plan) => {
                let mut cursor = plan.start();
                while self.executes
                    && let Some(batch) = cursor.next(cx).await?
                {
                    rows += batch.len();
                }
                plan.explain()
            }
            Action::Write(write) => {
                if self.executes {
                    write.lock(cx).await?;
                    rows = write.run(cx).await?.rows.len();
                }
                write.explain()
            }
            Action::Explain(_) => return Err(Error::unsupported("EXPLAIN of this statement")),
        };
        let milliseconds = (cx.store().clock_us() - start_us) as f64 / 1000.0;
        let time = (self.executes && self.has_summary != Some(false)).then_some(milliseconds);
        if self.is_json {
            let rows = if self.executes {
                format!(", \"Actual Rows\": {rows}")
            } else {
                String::new()
            };
            let time = time.map_or(String::new(), |time| {
                format!(", \"Execution Time\": {time:.3}")
            });
            lines = vec![format!(
                "[{{\"Plan\": {{{}{rows}}}{time}}}]",
                node(&lines, cx)
            )];
        } else if self.executes {
            lines[0] += &format!(" (actual rows={rows} loops=1)");
            lines.extend(time.map(|time| format!("Execution Time: {time:.3} ms")));
        }
        Ok(lines.iter().map(|line| vec![Value::text(line)]).collect())
    }
}

/// The members of the JSON object for the node in the first line. Its inputs follow it, further indented.
fn node(lines: &[String], cx: &Context) -> String {
    let quoted = |text: &str| {
        to_text(
            Type::JSONB,
            &Value::Jsonb(Jsonb::String(text.into())),
            &cx.types,
        )
    };
    let name = lines[0].trim_start().trim_start_matches("->  ");
    let (name, relation) = name.split_once(" on ").unwrap_or((name, ""));
    let (name, index) = name.split_once(" using ").unwrap_or((name, ""));
    let members = [
        ("Node Type", name),
        ("Index Name", index),
        ("Relation Name", relation),
    ]
    .into_iter()
    .filter(|member| !member.1.is_empty());
    let mut members: Vec<_> = members
        .map(|(key, value)| format!("\"{key}\": {}", quoted(value)))
        .collect();
    let (mut rest, mut inputs) = (&lines[1..], Vec::new());
    let indent = |line: &String| line.len() - line.trim_start().len();
    while let Some(first) = rest.first() {
        let (input, others) = rest.split_at(
            1 + rest[1..]
                .iter()
                .take_while(|line| indent(line) > indent(first))
                .count(),
        );
        inputs.push(format!("{{{}}}", node(input, cx)));
        rest = others;
    }
    members.extend((!inputs.is_empty()).then(|| format!("\"Plans\": [{}]", inputs.join(", "))));
    members.join(", ")
}
