//! The statement `EXPLAIN`: its options, and the run of `ANALYZE`.

use std::sync::Arc;

use flotilla_sql_syntax::ast::NamedOption;
use flotilla_sql_types::{Error, Result, Type, Value, code};

use super::prepared::{Action, text_columns};
use crate::client::Column;
use crate::ddl::options;
use crate::query::explain::{self, Format, Options, Run, Subject};
use crate::txn::Context;

pub(super) struct Explain {
    action: Action,
    options: Options,
    has_summary: bool,
    planning_us: i64,
    /// They take the place of the plan.
    rewrites: Option<Vec<&'static str>>,
}

fn format(option: &NamedOption) -> Result<Format> {
    Ok(match &*options::text(option)?.to_ascii_lowercase() {
        "text" => Format::Text,
        "json" => Format::Json,
        "yaml" => Format::Yaml,
        "xml" => Format::Xml,
        other => {
            let text = format!("unrecognized value for EXPLAIN option \"format\": \"{other}\"");
            return Err(Error::new(code::INVALID_PARAMETER_VALUE, text));
        }
    })
}

impl Explain {
    pub(super) fn new(
        list: &[NamedOption],
        action: Action,
        rewrites: Option<Vec<&'static str>>,
        planning_us: i64,
    ) -> Result<Self> {
        let mut chosen = Options {
            has_costs: true,
            ..Options::default()
        };
        let (mut timing, mut summary) = (None, None);
        for option in list {
            let flag = options::flag(option);
            match &*option.name.text {
                "analyze" => flag.map(|is_on| chosen.executes = is_on),
                "verbose" => flag.map(|is_on| chosen.is_verbose = is_on),
                "costs" => flag.map(|is_on| chosen.has_costs = is_on),
                "timing" => flag.map(|is_on| timing = Some(is_on)),
                "summary" => flag.map(|is_on| summary = Some(is_on)),
                "format" => format(option).map(|format| chosen.format = format),
                "rewrites" if list.len() > 1 => Err(Error::unsupported(
                    "EXPLAIN with REWRITES and another option",
                )),
                // The plan has nothing to add for these.
                "settings" | "rewrites" | "buffers" | "wal" => flag.map(drop),
                name => Err(Error::new(
                    code::SYNTAX_ERROR,
                    format!("unrecognized EXPLAIN option \"{name}\""),
                )),
            }
            .map_err(|error| error.at(option.name.offset))?;
        }
        chosen.has_timing = timing.unwrap_or(true);
        Ok(Self {
            action,
            options: chosen,
            has_summary: summary.unwrap_or(chosen.executes),
            planning_us,
            rewrites,
        })
    }

    pub(super) fn lists_rewrites(list: &[NamedOption]) -> bool {
        matches!(list, [only] if only.name.text == "rewrites" && matches!(options::flag(only), Ok(true)))
    }

    pub(super) fn columns(list: &[NamedOption]) -> Arc<[Column]> {
        let chosen = list.iter().rfind(|option| option.name.text == "format");
        let ty = if matches!(chosen.map(format), Some(Ok(Format::Json))) {
            Type::JSON
        } else {
            Type::TEXT
        };
        [Column {
            ty,
            ..text_columns(&["QUERY PLAN"])[0].clone()
        }]
        .into()
    }

    async fn execute(&self, cx: &mut Context) -> Result<Run> {
        let (start_us, mut run) = (cx.store().clock_us(), Run::default());
        explain::measure(cx);
        if let Action::Query(plan) = &self.action {
            let mut cursor = plan.start();
            while let Some(batch) = cursor.next(cx).await? {
                run.returned += batch.len() as u64;
            }
        } else if let Action::Write(write) = &self.action {
            write.lock(cx).await?;
            let written = write.run(cx).await?;
            (run.written, run.returned) = (written.count, written.rows.len() as u64);
        }
        run.time_us = cx.store().clock_us() - start_us;
        Ok(run)
    }

    pub(super) async fn run(&self, cx: &mut Context) -> Result<Vec<Vec<Value>>> {
        if let Some(names) = &self.rewrites {
            return Ok(names.iter().map(|name| vec![Value::text(name)]).collect());
        }
        let subject = match &self.action {
            Action::Query(plan) => Subject::Query(plan),
            Action::Write(write) => write.explain(),
            Action::Explain(_) => return Err(Error::unsupported("EXPLAIN of this statement")),
        };
        // The text of a large plan takes long to write.
        cx.cancel.leave_shared_thread().await?;
        let (mut run, mut times) = (Run::default(), vec![("Planning Time", self.planning_us)]);
        if self.options.executes {
            run = self.execute(cx).await?;
            times.push(("Execution Time", run.time_us));
        }
        times.retain(|_| self.has_summary);
        let lines = explain::describe(subject, self.options, run, &times, cx)?;
        Ok(lines
            .into_iter()
            .map(|line| vec![Value::text(&line)])
            .collect())
    }
}
