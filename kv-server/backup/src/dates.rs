//! The dates of moments. Any clock may be wrong, so only the numbers of moments give their order.
//!
//! The writer starts a new span whenever the date jumps. So the time within a span has really passed, while a pause between two spans may
//! be an error of a clock. The functions here do no IO and read no clock.

use crate::pb::Span;

/// Two clocks that differ by more than this are not both right.
pub(crate) const SKEW_MAX_MS: u64 = 60_000;
/// A date that is at most this far before the previous one is raised above it, because the members' clocks differ a little.
pub(crate) const JITTER_MS: u64 = 5_000;
/// A pause up to this length always counts towards the age of earlier moments.
const SHORT_PAUSE_MS: u64 = 5 * 60_000;
/// A longer one counts if the archive has this many of about its length, as a schedule produces them.
const REGULAR_PAUSES: usize = 3;
/// If several moments are dated this close before a requested time, the one that was saved last is selected.
pub(crate) const NEAR_MS: u64 = 3_600_000;
/// A moment lists this many spans. Beyond that old ones are joined.
const SPANS_MAX: usize = 1_000;

/// The date of a cut. If the clocks disagree, it is the one that continues best from the previous date.
pub(crate) fn choose(server_ms: u64, local_ms: u64, previous_ms: Option<u64>) -> u64 {
    let (early, late) = (server_ms.min(local_ms), server_ms.max(local_ms));
    match previous_ms {
        _ if late - early <= SKEW_MAX_MS => server_ms,
        None => local_ms,
        Some(previous) if early.saturating_add(SKEW_MAX_MS) >= previous => early,
        Some(_) => late,
    }
}

/// Adds a complete moment to the spans.
pub(crate) fn append(spans: &mut Vec<Span>, number: u64, time_ms: u64, is_close: bool) {
    match spans.last_mut() {
        Some(span) if is_close && span.last + 1 == number && span.last_ms < time_ms => {
            (span.last, span.last_ms) = (number, time_ms)
        }
        _ => spans.push(Span {
            first: number,
            last: number,
            first_ms: time_ms,
            last_ms: time_ms,
        }),
    }
}

/// As [`append`], within [`SPANS_MAX`].
pub(crate) fn extend(spans: &mut Vec<Span>, number: u64, time_ms: u64, is_close: bool) {
    append(spans, number, time_ms, is_close);
    if spans.len() > SPANS_MAX {
        // The shortest pause is the least likely to hide a jump. A step back wraps around, so it counts as the longest.
        let pause = |place: &usize| {
            spans[place + 1]
                .first_ms
                .wrapping_sub(spans[*place].last_ms)
        };
        let place = (0..SPANS_MAX / 2).min_by_key(pause).unwrap_or(0);
        let older = spans.remove(place);
        (spans[place].first, spans[place].first_ms) = (older.first, older.first_ms);
    }
}

/// The index of the span with the last moment at or before a time.
pub(crate) fn span_at(spans: &[Span], time_ms: u64) -> Option<usize> {
    let begun = (0..spans.len())
        .rev()
        .filter(|place| spans[*place].first_ms <= time_ms);
    begun.min_by_key(|place| time_ms.saturating_sub(spans[*place].last_ms).max(NEAR_MS))
}

/// The index of the newest span that has a moment of at least this age, and the date up to which its moments have that age.
///
/// It underestimates ages: a step back and an irregular pause count as no time at all.
pub(crate) fn horizon(spans: &[Span], now_ms: u64, age_ms: u64) -> Option<(usize, u64)> {
    // Newest first: the pause after each span, its end and its length. No date counts as later than that of a newer moment.
    let (mut steps, mut start) = (Vec::new(), now_ms);
    for span in spans.iter().rev() {
        let end = span.last_ms.min(start);
        let pause = start - end;
        start = span.first_ms.min(end);
        steps.push((pause, end, end - start));
    }
    let mut left = age_ms;
    for (place, &(pause, end, length)) in (0..spans.len()).rev().zip(&steps) {
        let is_similar = |step: &&(u64, u64, u64)| step.0.abs_diff(pause) <= pause / 8;
        // The last pause ends at a date that no later one has confirmed, so it must also repeat the one before.
        let is_regular = || {
            (place + 1 < spans.len() || steps.get(1).filter(is_similar).is_some())
                && steps
                    .iter()
                    .filter(is_similar)
                    .nth(REGULAR_PAUSES - 1)
                    .is_some()
        };
        if pause <= SHORT_PAUSE_MS || is_regular() {
            left = left.saturating_sub(pause);
        }
        match left {
            0 => return Some((place, u64::MAX)),
            _ if left <= length => return Some((place, end - left)),
            _ => left -= length,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;
    const START: u64 = 20_000 * DAY;

    /// Saves daily with a retention of 14 days, and returns the spans that are left. `errors` are those of the server and the writer.
    fn save_daily(what: &str, days_min: u64, errors: &dyn Fn(u64) -> [i64; 2]) -> Vec<Span> {
        let mut spans = Vec::<Span>::new();
        for day in 0..90 {
            let [server, local] =
                errors(day).map(|error| (START + day * DAY).saturating_add_signed(error));
            let date = choose(server, local, spans.last().map(|span| span.last_ms));
            if let Some((place, _)) = horizon(&spans, date, 14 * DAY) {
                spans.drain(..place);
            }
            extend(&mut spans, day, date, false);
            assert!(
                spans[0].first <= day.saturating_sub(days_min),
                "{what}, day {day}: {spans:?}"
            );
        }
        spans
    }

    #[test]
    fn no_jump_of_either_clock_shortens_the_retention_or_ends_it() {
        let wrong_on: [fn(u64) -> bool; 6] = [
            |day| day == 20,
            |day| day == 1,
            |day| day >= 20,
            |day| day < 20,
            |day| (20..25).contains(&day),
            |day| [20, 22, 24, 26].contains(&day),
        ];
        for (case, is_wrong) in wrong_on.iter().enumerate() {
            for hours in [8, 24, 5 * 24, 14 * 24, 365 * 24, 10_000 * 24] {
                for signs in [[1, 0], [0, 1], [1, 1], [-1, 0], [0, -1], [-1, -1], [1, -1]] {
                    let what = format!("case {case}, {hours} h, {signs:?}");
                    let error = (hours * HOUR).cast_signed();
                    let errors = |day| signs.map(|sign| sign * error * i64::from(is_wrong(day)));
                    // These dates are exactly those of a right clock and two saves on every other day.
                    let days_min = if (case, hours) == (5, 24) { 13 } else { 14 };
                    assert_eq!(save_daily(&what, days_min, &errors).len(), 15, "{what}");
                }
            }
        }
    }

    #[test]
    fn time_selects_the_rightly_dated_moment_beside_wrong_ones() {
        for (hours, at, expected) in [
            (&[100, 124, 9_000, 172][..], 130, 1),
            (&[100, 124, 9_000, 172], 180, 3),
            (&[100, 124, 1, 172], 130, 1),
            (&[100, 124, 1, 172], 180, 3),
            (&[100, 101, 102, 103, 100], 101, 4),
        ] {
            let mut spans = Vec::new();
            (0..)
                .zip(hours)
                .for_each(|(number, hour)| extend(&mut spans, number, hour * HOUR, false));
            assert_eq!(
                span_at(&spans, at * HOUR),
                Some(expected),
                "{hours:?} at {at}"
            );
            assert_eq!(span_at(&spans, 0), None);
        }
    }

    #[test]
    fn joining_old_spans_hides_no_jump() {
        let mut spans = Vec::new();
        for number in 0..1_100 {
            let jump = if (5..10).contains(&number) {
                365 * DAY
            } else {
                0
            };
            extend(&mut spans, number, START + number * HOUR + jump, false);
        }
        assert_eq!(spans.len(), SPANS_MAX);
        assert!(
            spans
                .iter()
                .all(|span| span.last_ms - span.first_ms == (span.last - span.first) * HOUR)
        );
    }
}
