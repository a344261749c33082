//! Values of a while, from which rates and trends are told.

use std::collections::VecDeque;
use std::time::Duration;

/// Values with their times, the oldest first: one for each step, back to the span and one beyond.
#[derive(Debug)]
pub(super) struct Past<T> {
    kept: VecDeque<(Duration, T)>,
    step: Duration,
    span: Duration,
}

impl<T> Past<T> {
    pub(super) fn new(step: Duration, span: Duration) -> Self {
        let kept = VecDeque::new();
        Self { kept, step, span }
    }

    /// Keeps a value, unless one of the same step is there.
    pub(super) fn note(&mut self, now: Duration, value: impl FnOnce() -> T) {
        let newest = self.kept.back();
        if newest.is_some_and(|(at, _)| now < *at + self.step) {
            return;
        }
        self.kept.push_back((now, value()));
        while self
            .kept
            .get(1)
            .is_some_and(|(at, _)| *at + self.span <= now)
        {
            self.kept.pop_front();
        }
    }

    /// The newest value that is as old as this, and how old it is; the oldest of all where none is.
    pub(super) fn ago(&self, now: Duration, span: Duration) -> Option<(Duration, &T)> {
        let old = self.kept.iter().rev().find(|(at, _)| *at + span <= now);
        let (at, value) = old.or_else(|| self.kept.front())?;
        Some((now.saturating_sub(*at), value))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Duration, T)> {
        self.kept.iter()
    }

    /// Forgets everything.
    pub(super) fn clear(&mut self) {
        self.kept.clear();
    }
}

/// What a number becomes after a while, by the straight line that fits its past best; none from fewer than two moments.
pub(super) fn predict(past: &[(Duration, f64)], after: Duration) -> Option<f64> {
    let count = past.len() as f64;
    let newest = past.last()?.0.as_secs_f64();
    let at = |(at, value): &(Duration, f64)| (at.as_secs_f64() - newest, *value);
    let (times, values) = past
        .iter()
        .map(at)
        .fold((0.0, 0.0), |(times, values), (time, value)| {
            (times + time, values + value)
        });
    let (time, value) = (times / count, values / count);
    let (mut together, mut alone) = (0.0, 0.0);
    for (at, found) in past.iter().map(at) {
        together += (at - time) * (found - value);
        alone += (at - time) * (at - time);
    }
    (alone > 0.0).then(|| value + together / alone * (after.as_secs_f64() - time))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn past_has_one_value_for_each_step_and_reaches_over_its_span() {
        let mut past = Past::new(seconds(10), seconds(60));
        assert_eq!(past.ago(seconds(0), seconds(60)), None);
        for second in 0..=200 {
            past.note(seconds(second), || second);
        }
        assert_eq!(past.iter().count(), 7);
        assert_eq!(past.ago(seconds(200), seconds(0)), Some((seconds(0), &200)));
        assert_eq!(
            past.ago(seconds(205), seconds(60)),
            Some((seconds(65), &140))
        );
        assert_eq!(
            past.ago(seconds(205), seconds(900)),
            Some((seconds(65), &140)),
            "the oldest of all"
        );
    }

    #[test]
    fn prediction_goes_on_as_the_past_went() {
        let line: Vec<_> = (0..50)
            .map(|at| (seconds(at * 300), at as f64 * 6.0))
            .collect();
        let next = predict(&line, seconds(3_000)).unwrap();
        assert!((next - (49.0 * 6.0 + 60.0)).abs() < 1e-6, "{next}");
        assert_eq!(predict(&line[..1], seconds(1)), None);
        assert_eq!(predict(&[], seconds(1)), None);
    }
}
