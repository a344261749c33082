//! Metrics as plain data, so that a front end can add its own to a page that another one serves.

/// One metric with its current value.
pub struct Series {
    /// Its full name.
    pub name: &'static str,
    /// One sentence that explains it.
    pub help: &'static str,
    /// Its type and value.
    pub value: Value,
}

/// The type and value of a metric.
pub enum Value {
    /// A gauge without labels.
    Gauge(i64),
    /// The name of a label, and a counter for each of its values. With an empty name, one counter without labels.
    Counters(&'static str, Vec<(&'static str, u64)>),
}

/// Returns current values each time that the metrics are scraped.
pub type SeriesSource = Box<dyn Fn() -> Vec<Series> + Send + Sync>;
