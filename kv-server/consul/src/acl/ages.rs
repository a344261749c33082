//! The ages of tokens by the monotonic clock.
//!
//! The date decides whether a token is accepted, and correcting a wrong date undoes that. A removal cannot be undone, so it also waits
//! until this process has known the token for its whole lifetime.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::record::Token;
use super::time;

const NOTE_EVERY: Duration = Duration::from_secs(60);
/// They cover more than a day, which is the longest lifetime.
const NOTES_MAX: usize = 1_500;

/// Indexes of the keyspace, each with an instant at which it had been applied. Oldest first.
#[derive(Default)]
pub(super) struct Ages(VecDeque<(Instant, u64)>);

impl Ages {
    pub(super) fn note(&mut self, index: u64, now: Instant) {
        if self.0.back().is_none_or(|(at, _)| now - *at >= NOTE_EVERY) {
            self.0.push_back((now, index));
        }
        if self.0.len() > NOTES_MAX {
            self.0.pop_front();
        }
    }

    /// Whether the lifetime of a token that was created at this index has certainly passed.
    pub(super) fn has_outlived(&self, token: &Token, index: u64, now: Instant) -> bool {
        let dates = time::parse(&token.create_time)
            .zip(token.expiration_time.as_deref().and_then(time::parse));
        // A record with unreadable dates has no lifetime to wait for.
        let Some(lifetime) = dates.and_then(|(start, end)| u64::try_from(end - start).ok()) else {
            return true;
        };
        let lifetime = Duration::from_millis(lifetime);
        let first = self.0.iter().find(|(_, applied)| *applied >= index);
        first.is_some_and(|(at, _)| now - *at >= lifetime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_with_a_past_date_stays_until_its_lifetime_has_really_passed() {
        let (mut ages, start) = (Ages::default(), Instant::now());
        let token = |minutes: i64| Token {
            create_time: time::text(0),
            expiration_time: Some(time::text(minutes * 60_000)),
            ..Token::default()
        };
        for minute in 0..2_000 {
            let now = start + NOTE_EVERY * minute;
            ages.note(minute.into(), now);
            assert_eq!(ages.has_outlived(&token(60), 5, now), minute >= 65);
            assert_eq!(ages.has_outlived(&token(1_440), 5, now), minute >= 1_445);
        }
        assert_eq!(ages.0.len(), NOTES_MAX);
    }
}
