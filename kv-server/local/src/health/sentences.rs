//! Numbers and times as people say them, and the sentences of rules filled in.

use std::time::Duration;

/// Less is no time that anybody waits.
const TIME_MIN: Duration = Duration::from_millis(100);

/// What stands for the blanks of a sentence.
pub(super) struct Blanks<'a> {
    pub(super) subject: &'a str,
    pub(super) detail: &'a str,
    /// How long it has been so.
    pub(super) time: Duration,
    /// What the loss of one more member would mean.
    pub(super) spare: &'a str,
}

/// A sentence with its blanks filled in. What is put in is not looked at again, whatever it contains.
pub(super) fn fill(sentence: &str, blanks: &Blanks<'_>) -> String {
    let mut filled = String::with_capacity(sentence.len());
    let mut rest = sentence;
    while let Some((before, after)) = rest.split_once('{') {
        let (name, after) = after.split_once('}').unwrap_or((after, ""));
        filled.push_str(before);
        match name {
            "subject" => filled.push_str(blanks.subject),
            "detail" => filled.push_str(blanks.detail),
            "for" => filled.push_str(&spell(blanks.time.max(TIME_MIN))),
            "spare" => filled.push_str(blanks.spare),
            _ => unreachable!("a test fills in all sentences"),
        }
        rest = after;
    }
    filled + rest
}

/// A time in one unit: `0.8 s`, `34 s`, `4 minutes`, `2 days`.
#[must_use]
pub fn spell(time: Duration) -> String {
    let (seconds, exact) = (time.as_secs(), time.as_secs_f64());
    let plural = |count: u64, unit: &str| match count {
        1 => format!("1 {unit}"),
        count => format!("{count} {unit}s"),
    };
    match seconds {
        0 if exact < 0.1 => format!("{:.1} ms", exact * 1e3),
        0..10 => format!("{exact:.1} s"),
        10..60 => format!("{seconds} s"),
        60..7_200 => plural(seconds / 60, "minute"),
        7_200..172_800 => plural(seconds / 3_600, "hour"),
        _ => plural(seconds / 86_400, "day"),
    }
}

/// A number with its thousands apart.
pub(super) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut told = String::with_capacity(digits.len() * 4 / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            told.push(',');
        }
        told.push(digit);
    }
    told
}

/// Bytes in the largest unit that fits.
pub(super) fn bytes(bytes: u64) -> String {
    let of = |unit: u32| bytes as f64 / f64::from(1 << unit);
    match bytes {
        0..0x10_0000 => format!("{:.0} KiB", of(10)),
        0x10_0000..0x4000_0000 => format!("{:.0} MiB", of(20)),
        _ => format!("{:.1} GiB", of(30)),
    }
}

/// `a`, `a and b`, `a, b and c`.
pub fn listed(names: &[String], last: &str) -> String {
    match names {
        [] => String::new(),
        [one] => one.clone(),
        [others @ .., end] => format!("{} {last} {end}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::rules::RULES;
    use super::*;

    #[test]
    fn times_and_sizes_are_told_in_one_unit() {
        let told = [12, 800, 34_000, 61_000, 240_000, 7_200_000, 172_800_000]
            .map(|ms| spell(Duration::from_millis(ms)));
        let expected = [
            "12.0 ms",
            "0.8 s",
            "34 s",
            "1 minute",
            "4 minutes",
            "2 hours",
            "2 days",
        ];
        assert_eq!(told, expected);
        assert_eq!(
            [0, 999, 1_000, 254_000, 1_234_567].map(count).join(" "),
            "0 999 1,000 254,000 1,234,567"
        );
        assert_eq!(
            [5 << 10, 300 << 20, 412 << 30].map(bytes),
            ["5 KiB", "300 MiB", "412.0 GiB"]
        );
    }

    #[test]
    fn sentences_of_all_rules_can_be_filled_in_and_names_are_taken_as_they_are() {
        let blanks = Blanks {
            subject: "{detail}",
            detail: "5",
            time: Duration::from_secs(9),
            spare: "",
        };
        for rule in RULES {
            for sentence in [rule.what, rule.effect, rule.advice] {
                let filled = fill(sentence, &blanks);
                assert_eq!(
                    filled.contains('{'),
                    sentence.contains("{subject}"),
                    "{filled}"
                );
            }
        }
        assert_eq!(fill("{subject} for {for}", &blanks), "{detail} for 9.0 s");
    }
}
