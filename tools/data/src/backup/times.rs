//! Times and durations on the command line.

use std::time::Duration;

use jiff::Timestamp;

const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Ten years, so that no sum of times overflows.
const DURATION_MAX: Duration = Duration::from_secs(3_660 * 86_400);

/// The value of `--at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum At {
    /// Milliseconds since 1970.
    Time(u64),
    /// A revision, or the timestamp of a transaction.
    Point(u64),
}

/// A duration as the server's flags take it, which may start with days.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let parse = flotilla_http::duration::parse;
    let parsed = match text.split_once('d') {
        None => parse(text),
        Some((days, rest)) => {
            let days = days
                .parse::<u32>()
                .ok()
                .map(|days| Duration::from_secs(86_400) * days);
            let rest = if rest.is_empty() {
                Some(Duration::ZERO)
            } else {
                parse(rest)
            };
            days.zip(rest).map(|(days, rest)| days + rest)
        }
    };
    let parsed = parsed.filter(|parsed| !parsed.is_zero() && *parsed <= DURATION_MAX);
    parsed.ok_or_else(|| "expected a duration above zero, such as 30s, 20m, 12h or 14d".to_owned())
}

pub(super) fn interval(text: &str) -> Result<Duration, String> {
    let parsed = Some(duration(text)?).filter(|parsed| *parsed >= INTERVAL_MIN);
    parsed.ok_or_else(|| "the minimum is 100ms".to_owned())
}

pub(super) fn at(text: &str) -> Result<At, String> {
    let time_ms = match (text.strip_prefix('-'), text.parse()) {
        (_, Ok(point)) => return Ok(At::Point(point)),
        (Some(ago), _) => {
            i128::from(Timestamp::now().as_millisecond()) - duration(ago)?.as_millis().cast_signed()
        }
        (None, _) => {
            let expected = "expected a time with its zone, such as 2027-01-09T14:20:00Z or 2027-01-09T15:20:00+01:00, or one such as -20m";
            text.parse::<Timestamp>()
                .map_err(|_| expected)?
                .as_millisecond()
                .into()
        }
    };
    Ok(At::Time(u64::try_from(time_ms).unwrap_or(0)))
}

/// With milliseconds, so that `--at` selects the same moment.
pub(super) fn show(time_ms: u64) -> String {
    let time = i64::try_from(time_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("{time_ms} ms"), |time| format!("{time:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_time_selects_itself_and_a_time_without_a_zone_is_refused() {
        let time_ms = 1_799_504_400_120;
        assert_eq!(show(time_ms), "2027-01-09T14:20:00.120Z");
        assert_eq!(at(&show(time_ms)), Ok(At::Time(time_ms)));
        assert_eq!(at("2027-01-09 15:20:00.12+01:00"), Ok(At::Time(time_ms)));
        assert_eq!(at("17"), Ok(At::Point(17)));
        for wrong in ["2027-01-09T14:20:00", "2027-01-09", "20m", "-20", "-", ""] {
            assert!(at(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn duration_takes_days_and_refuses_zero() {
        assert_eq!(duration("1d12h"), Ok(Duration::from_secs(36 * 3_600)));
        for wrong in ["0", "0d", "14", "d", "-1d", "1dd", "99999999d"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }
}
