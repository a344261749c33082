//! `--log-format etcd`: JSON lines with the keys of etcd's log, for filters that were written for it.

use std::fmt;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// See the module.
pub(super) struct EtcdFormat;

impl<S, N> FormatEvent<S, N> for EtcdFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut line: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let level = match *metadata.level() {
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            _ => "debug",
        };
        write!(line, r#"{{"level":"{level}","ts":""#)?;
        SystemTime.format_time(&mut line)?;
        // As in etcd: the file with its directory, and the line.
        let file = metadata.file().unwrap_or(metadata.target());
        let start = file.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
        let caller = Value::from(format!(
            "{}:{}",
            &file[start..],
            metadata.line().unwrap_or(0)
        ));
        let mut fields = Fields::default();
        event.record(&mut fields);
        let message = Value::from(fields.message);
        writeln!(
            line,
            r#"","caller":{caller},"msg":{message}{}}}"#,
            fields.others
        )
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    /// In JSON, each with a comma before it.
    others: String,
}

impl Fields {
    fn add(&mut self, field: &Field, value: Value) {
        let name = match (field.name(), &value) {
            ("message", Value::String(text)) => return self.message.clone_from(text),
            (taken @ ("level" | "ts" | "caller" | "msg"), _) => format!("field-{taken}"),
            (name, _) => name.to_owned(),
        };
        self.others
            .push_str(&format!(",{}:{value}", Value::from(name)));
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }
}
