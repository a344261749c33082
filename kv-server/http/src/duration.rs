//! Durations in Go's syntax, which etcd's flags and Consul's API use: `300ms`, `1.5h`, `1h30m`.

use std::time::Duration;

/// Units with their nanoseconds.
const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Parses a duration as Go's `time.ParseDuration` does. Returns `None` for bad syntax, a negative duration, or more than 292 years.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    nanos(text).map(Duration::from_nanos)
}

fn nanos(text: &str) -> Option<u64> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let mut total = 0_u64;
    loop {
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        let (whole, after) = rest.split_at(digits(rest));
        let (part, after) = match after.strip_prefix('.') {
            Some(after) => after.split_at(digits(after)),
            None => ("", after),
        };
        if whole.is_empty() && part.is_empty() {
            return None;
        }
        let end = after.find(|c: char| c == '.' || c.is_ascii_digit());
        let (unit, after) = after.split_at(end.unwrap_or(after.len()));
        let (_, unit) = UNITS.iter().find(|(name, _)| *name == unit)?;
        let whole: u64 = if whole.is_empty() {
            0
        } else {
            whole.parse().ok()?
        };
        total = total.checked_add(whole.checked_mul(*unit)?)?;
        let mut place = *unit;
        for digit in part.bytes() {
            place /= 10;
            total = total.checked_add(place * u64::from(digit - b'0'))?;
        }
        if total > i64::MAX as u64 {
            return None;
        }
        if after.is_empty() {
            return Some(total);
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        let seconds = Duration::from_secs;
        for (text, span) in [
            ("300000ms", Some(seconds(300))),
            ("1h30m", Some(seconds(5_400))),
            ("1.5s", Some(Duration::from_millis(1_500))),
            (".5s", Some(Duration::from_millis(500))),
            ("0", Some(seconds(0))),
            ("5", None),
            ("", None),
            ("s", None),
            ("-1s", None),
            ("1x", None),
            ("99999999h", None),
        ] {
            assert_eq!(parse(text), span, "{text}");
        }
    }

    #[test]
    fn durations_of_etcd_flags_are_parsed() {
        let table = [
            ("0", 0),
            ("0s", 0),
            ("10m", 600_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("300ms", 300),
            (".5s", 500),
            ("72h", 259_200_000),
            ("1h1m1s1ms", 3_661_001),
        ];
        for (text, ms) in table {
            assert_eq!(parse(text), Some(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(parse("7ns"), Some(Duration::from_nanos(7)));
        for text in [
            "", "5", "h", "1d", "-1s", "1h-1m", "1..5s", "s1", "9999999h", "1 h",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
