//! Spans of time as Consul's clients write them: Go's strings, such as `1m30s`, or whole nanoseconds.

use std::fmt;
use std::time::Duration;

pub(crate) use flotilla_http::duration::parse;
use serde::de::{Deserialize, Deserializer, Error, Visitor};
use serde_json::Value;

/// A number as a duration means nanoseconds. Below this, its author meant another unit.
pub(crate) const NANOS_MIN: u64 = 1_000_000;

/// A span in a request's body. Never negative: no field of the API has a use for that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    /// Nanoseconds.
    pub(crate) nanos: u64,
    /// It was a number without a unit.
    pub(crate) is_number: bool,
}

/// Reads a span that is used as it is given. A string such as `"30"` would mean nanoseconds there, so this refuses it, as Consul does.
pub(crate) fn with_unit<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Span, D::Error> {
    let value = Value::deserialize(deserializer)?;
    if let Some(text) = value.as_str()
        && matches!(text.parse(), Ok(1..NANOS_MIN))
    {
        return Err(D::Error::custom(format!(
            "time: missing unit in duration {text:?}"
        )));
    }
    Span::deserialize(value).map_err(D::Error::custom)
}

/// Writes a span as Go does: `1m30s`, `1.5s`, `0s`.
pub(crate) fn text(span: Duration) -> String {
    let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
    let part = |unit: u64| {
        let digits = unit.ilog10() as usize;
        let text = match nanos % unit {
            0 => return (nanos / unit).to_string(),
            part => format!("{}.{part:0digits$}", nanos / unit),
        };
        text.trim_end_matches('0').to_owned()
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", part(1_000)),
        1_000_000..1_000_000_000 => format!("{}ms", part(1_000_000)),
        _ => {
            let (minutes, rest) = (nanos / 60_000_000_000, nanos % 60_000_000_000);
            let seconds = text_of_seconds(rest);
            match (minutes / 60, minutes % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    }
}

fn text_of_seconds(nanos: u64) -> String {
    let text = format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
    format!("{}s", text.trim_end_matches('0').trim_end_matches('.'))
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either;

        impl Visitor<'_> for Either {
            type Value = Span;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Span, E> {
                let number = text.parse().ok();
                let nanos = number
                    .or_else(|| u64::try_from(parse(text)?.as_nanos()).ok())
                    .or(text.is_empty().then_some(0));
                let nanos =
                    nanos.ok_or_else(|| E::custom(format!("time: invalid duration {text:?}")))?;
                let is_number = number.is_some();
                Ok(Span { nanos, is_number })
            }

            fn visit_u64<E: Error>(self, nanos: u64) -> Result<Span, E> {
                let is_number = true;
                Ok(Span { nanos, is_number })
            }

            fn visit_i64<E: Error>(self, nanos: i64) -> Result<Span, E> {
                let nanos = u64::try_from(nanos);
                self.visit_u64(nanos.map_err(|_| E::custom("time: invalid duration below 0"))?)
            }

            fn visit_f64<E: Error>(self, nanos: f64) -> Result<Span, E> {
                if !(0.0..=9e18).contains(&nanos) {
                    return Err(E::custom(format!("time: invalid duration {nanos}")));
                }
                self.visit_u64(nanos as u64)
            }

            fn visit_unit<E: Error>(self) -> Result<Span, E> {
                Ok(Span::default())
            }
        }

        deserializer.deserialize_any(Either)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_go_writes_them() {
        for (nanos, expected) in [
            (0, "0s"),
            (1_500, "1.5µs"),
            (15_000_000, "15ms"),
            (1_500_000_000, "1.5s"),
            (60_000_000_000, "1m0s"),
            (86_400_000_000_000, "24h0m0s"),
        ] {
            assert_eq!(text(Duration::from_nanos(nanos)), expected);
            assert_eq!(parse(expected), Some(Duration::from_nanos(nanos)));
        }
    }
}
