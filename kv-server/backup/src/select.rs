//! Finds moments by date and by number. The searches step over damaged moments.

use std::ops::RangeInclusive;

use crate::archive::{Archive, Stored, When, moment_name};
use crate::dates::{self, NEAR_MS, SKEW_MAX_MS};
use crate::error::unless_damaged;
use crate::{Error, News, Observer, Result};

impl Archive {
    /// The last readable one of these moments for which `is_early` holds, which must be true up to some moment and false after it.
    pub(crate) fn search(
        &self,
        numbers: RangeInclusive<u64>,
        is_early: &dyn Fn(&Stored) -> bool,
    ) -> Result<Option<Stored>> {
        let (mut low, mut high, mut found) = (*numbers.start(), numbers.end() + 1, None);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.first_readable(&mut (middle..high))?.filter(is_early) {
                Some(early) => (low, found) = (early.number + 1, Some(early)),
                None => high = middle,
            }
        }
        Ok(found)
    }

    /// The first of these moments that is neither damaged nor foreign.
    pub(crate) fn first_readable(
        &self,
        numbers: &mut dyn Iterator<Item = u64>,
    ) -> Result<Option<Stored>> {
        for number in numbers {
            if let Some(stored) = unless_damaged(self.own_moment(number))? {
                return Ok(Some(stored));
            }
        }
        Ok(None)
    }

    /// The newest complete moment up to a number that is readable and has not expired.
    pub(crate) fn readable_up_to(&self, head: &Stored, last: u64) -> Result<Option<Stored>> {
        let mut numbers = head
            .spans
            .iter()
            .flat_map(|span| span.first..=span.last.min(last))
            .rev();
        loop {
            match self.first_readable(&mut numbers)? {
                // Joined spans may include partial moments.
                Some(stored) if !stored.defect.is_empty() => {}
                found => return Ok(found),
            }
        }
    }

    /// Finds a moment. It skips partial ones unless they are accepted, and warns if wrong dates may hide a better match.
    ///
    /// # Errors
    /// There is no such moment, or it is damaged.
    pub fn select(
        &self,
        when: When,
        accepts_partial: bool,
        observer: Observer<'_>,
    ) -> Result<Stored> {
        let found = match when {
            When::Latest => self.head()?,
            When::Time(time_ms) => self.at_time(time_ms, observer)?,
            When::Moment(number) if self.get(&moment_name(number))?.is_none() => {
                return Err(self.lacks(&format!("no moment {number}")));
            }
            When::Moment(number) => self.moment(number)?,
        };
        if accepts_partial || found.defect.is_empty() {
            return Ok(found);
        }
        match found.spans.last() {
            Some(complete) if !matches!(when, When::Moment(_)) => self.moment(complete.last),
            _ => Err(Error::Refused(format!(
                "moment {} is partial, because {}; --accept-partial restores what it has",
                found.number, found.defect
            ))),
        }
    }

    fn at_time(&self, time_ms: u64, observer: Observer<'_>) -> Result<Stored> {
        let tip = self.existing_tip()?;
        let head = tip.readable()?;
        // A moment that is dated far ahead was still saved before now.
        let now_ms = self.now_ms();
        let is_ahead = head.time_ms() > now_ms.saturating_add(NEAR_MS);
        let time_ms = if is_ahead && time_ms.abs_diff(now_ms) <= SKEW_MAX_MS {
            head.time_ms()
        } else {
            time_ms
        };
        let place = dates::span_at(&head.spans, time_ms);
        let (span, later) = (
            place.map(|place| head.spans[place]),
            &head.spans[place.map_or(0, |place| place + 1)..],
        );
        let (first, from_ms) = match span {
            Some(span) if span.last_ms <= time_ms => (span.last, span.last_ms),
            Some(span) => (span.first, span.first_ms),
            None if head.first == 1 => (1, 0),
            None => (head.oldest(), 0),
        };
        // Partial moments may follow the span.
        let last = later.first().map_or(tip.number, |next| next.first - 1);
        let Some(found) = self.search(first..=last, &|one| {
            (from_ms..=time_ms).contains(&one.time_ms())
        })?
        else {
            return match span {
                Some(_) => self.own_moment(first),
                None => Err(self.lacks("no moment at or before that time")),
            };
        };
        if found.number < last && found.time_ms() < time_ms {
            match self.moment(found.number + 1) {
                Err(Error::Damaged(text)) => {
                    return Err(Error::Damaged(format!(
                        "{text}. It may be the moment of that time; --moment {} selects the one before it",
                        found.number
                    )));
                }
                next => drop(next?),
            }
        }
        let future_ms = now_ms.saturating_add(SKEW_MAX_MS);
        let steps_back = head
            .spans
            .windows(2)
            .any(|pair| pair[1].first_ms < pair[0].last_ms);
        if steps_back || head.time_ms() > future_ms {
            observer(News::Warning(
                "some moments are dated in the future or out of order, so a clock was wrong; if the selected one is not the right one, \
                 choose from `flotilla backup list` with --moment",
            ));
        }
        Ok(found)
    }
}
