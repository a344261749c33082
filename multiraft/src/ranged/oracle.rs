//! Hands out timestamps: on the store that leads the group of the map, which is the same one for all ranges.
//!
//! A leader reserves numbers by an entry before it gives them out, and only gives those that were reserved in its own term. It begins where
//! applied state says that the reservations before end, never at what it remembers. An answer leaves after a round of the group that began
//! after the question came: a leader that was deposed would hand out numbers below those of the next one.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_log::Term;

use super::Timestamp;
use super::latch::Latch;
use super::leader::{Fate, Settled};
use crate::testing::{Bug, bug};

/// Milliseconds that are reserved ahead.
const AHEAD_MS: u64 = 10_000;
/// The clock is not followed into the last of them: their numbers, some hundred millions, are for the time in which nothing can be reserved,
/// as on a full disk.
const KEPT_MS: u64 = AHEAD_MS / 4;
/// A clock that is further ahead of the last reservation is not believed beyond this in one term: the numbers would be used up.
const JUMP_MS_MAX: u64 = 24 * 3_600_000;

/// [`Oracle::advance`] goes no further, so that half of all numbers remain. No clock reaches it before the year 3000.
const ADVANCE_MAX: Timestamp = Timestamp(1 << 63);

/// Reservations that one question waits for. One that fails is tried again by the next question.
const RESERVATIONS_MAX: usize = 2;

/// The numbers that a leader may give in its term.
#[derive(Debug)]
struct Window {
    term: Term,
    next: Timestamp,
    /// Reserved, and applied in this term.
    edge: Timestamp,
    /// The clock is that much ahead of what is believed.
    ahead_ms: u64,
}

impl Window {
    /// `edge` is where applied state has it after an entry of the term.
    fn new(term: Term, edge: Timestamp, now_ms: u64) -> Self {
        let believed = match edge {
            Timestamp::ZERO => now_ms,
            edge => now_ms.min(edge.ms() + JUMP_MS_MAX),
        };
        Self {
            term,
            next: edge.max(Timestamp(1)),
            edge,
            ahead_ms: now_ms - believed,
        }
    }

    /// What is believed of a clock.
    fn believed_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.ahead_ms)
    }

    /// The first of so many numbers.
    fn draw(&mut self, count: u32, now_ms: u64) -> Option<Timestamp> {
        let last_ms = self.edge.ms().saturating_sub(KEPT_MS);
        let clock = Timestamp::at_ms(self.believed_ms(now_ms).min(last_ms));
        let first = self.next.max(clock);
        let next = first.plus(u64::from(count));
        if next > self.edge {
            return None;
        }
        self.next = next;
        Some(first)
    }

    /// How far to reserve, if less than half of it is left.
    fn wants(&self, now_ms: u64) -> Option<Timestamp> {
        let now_ms = self.believed_ms(now_ms).max(self.next.ms());
        let left = self.edge.ms().saturating_sub(now_ms);
        (left < AHEAD_MS / 2).then(|| Timestamp::at_ms(now_ms + AHEAD_MS))
    }
}

/// What the oracle stands on: a store, and the group of the map on it.
pub trait Source: Send + Sync + 'static {
    /// As [`super::Ground::term`].
    fn term(&self) -> Term;

    /// As [`super::Ground::leads`].
    fn leads(&self) -> bool;

    /// As [`super::Ground::confirm`].
    fn confirm(&self, term: Term) -> impl Future<Output = bool> + Send;

    /// Whether that is so without a round, for a store that decides alone. Never, unless this is implemented.
    fn confirm_now(&self, term: Term) -> bool {
        let _ = term;
        false
    }

    /// Where the reservations end, by what is applied here after an entry of a term in which this store leads. None when it does not.
    fn edge(&self, term: Term) -> impl Future<Output = Option<Timestamp>> + Send;

    /// Queues an entry that moves the end of the reservations, unless it lies behind that already.
    fn reserve(&self, edge: Timestamp, settled: Settled);

    /// Milliseconds since 1970 that never go back.
    fn now_ms(&self) -> u64;
}

/// Hands out numbers while its store leads.
pub struct Oracle<S> {
    source: S,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    window: Option<Window>,
    /// The end of a reservation that is on its way, and its term.
    reserving: Option<(Term, Latch)>,
    /// The calls of [`Oracle::draw`] and [`Oracle::draw_now`].
    draws: u64,
}

/// It stays the same while an oracle gives out no timestamp with which a range's leader could start its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OracleMark(pub Term, pub u64);

impl<S: Source> Oracle<S> {
    /// For a store.
    pub fn new(source: S) -> Self {
        Self {
            source,
            state: Mutex::default(),
        }
    }

    /// The store.
    pub fn source(&self) -> &S {
        &self.source
    }

    /// The first of so many numbers that are nobody else's, each greater than all that were given before the call. None while this store
    /// does not lead.
    pub async fn draw(self: &Arc<Self>, count: u32) -> Option<Timestamp> {
        self.count_draw();
        let (term, first) = self.draw_unconfirmed(count).await?;
        let is_confirmed = bug(Bug::OracleWithoutRound) || self.source.confirm(term).await;
        is_confirmed.then_some(first)
    }

    /// Makes all later numbers greater than `past`, in all terms and whatever the clock says. False while this store does not lead.
    pub async fn advance(self: &Arc<Self>, past: Timestamp) -> bool {
        let Some(term) = self.prepare().await.filter(|_| past < ADVANCE_MAX) else {
            return false;
        };
        let (edge, (sender, fate)) = (
            Timestamp::at_ms(past.ms() + AHEAD_MS),
            crate::reply::channel(),
        );
        self.source
            .reserve(edge, Box::new(|fate| sender.send(fate)));
        if fate.await != Ok(Fate::Applied) || self.source.term() != term {
            return false;
        }
        let mut state = self.state();
        let Some(window) = state.window.as_mut().filter(|window| window.term == term) else {
            return false;
        };
        window.edge = window.edge.max(edge);
        window.next = window.next.max(past.plus(1));
        true
    }

    fn count_draw(&self) {
        self.state().draws += u64::from(!bug(Bug::DrawKeepsOracleMark));
    }

    /// The current mark, if all timestamps that are drawn from now on are above `passed`. Only [`Self::allocate`] leaves the mark as it is.
    pub fn mark(&self, passed: Timestamp) -> Option<OracleMark> {
        self.position()
            .filter(|(_, next)| passed < *next)
            .map(|(mark, _)| mark)
    }

    /// The current mark, and the least timestamp that can be drawn from now on.
    pub fn position(&self) -> Option<(OracleMark, Timestamp)> {
        let state = self.state();
        let window = state.window.as_ref()?;
        Some((OracleMark(window.term, state.draws), window.next))
    }

    /// Reserves numbers for [`Self::allocate`], and returns their term. None while this store does not lead.
    pub async fn prepare(self: &Arc<Self>) -> Option<Term> {
        Some(self.draw_unconfirmed(1).await?.0)
    }

    /// The first of so many reserved numbers of a term, and whether [`Self::prepare`] is due. It neither waits nor proposes. The caller must
    /// [confirm](Source::confirm) the term before it gives them out.
    pub fn allocate(&self, term: Term, count: u32) -> Option<(Timestamp, bool)> {
        let now_ms = self.source.now_ms();
        let mut state = self.state();
        let is_reserving = (state.reserving.as_ref()).is_some_and(|(of, _)| *of == term);
        let window = state.window.as_mut().filter(|window| window.term == term)?;
        let first = window.draw(count, now_ms)?;
        Some((first, !is_reserving && window.wants(now_ms).is_some()))
    }

    async fn draw_unconfirmed(self: &Arc<Self>, count: u32) -> Option<(Term, Timestamp)> {
        let term = self.source.term();
        if !self.source.leads() {
            return None;
        }
        if !self.is_open(term) && !self.open(term).await {
            return None;
        }
        for _ in 0..=RESERVATIONS_MAX {
            let (drawn, reserving) = self.try_draw(term, count)?;
            let Some(first) = drawn else {
                reserving?.await;
                continue;
            };
            return Some((term, first));
        }
        None
    }

    /// A number, if this store decides alone and some are reserved.
    pub fn draw_now(self: &Arc<Self>) -> Option<Timestamp> {
        let term = self.source.term();
        self.count_draw();
        let (first, _) = self.try_draw(term, 1)?;
        first.filter(|_| self.source.confirm_now(term))
    }

    fn is_open(&self, term: Term) -> bool {
        let state = self.state();
        (state.window.as_ref()).is_some_and(|window| window.term == term)
    }

    /// Begins the term, once an entry of it is applied.
    async fn open(&self, term: Term) -> bool {
        let Some(edge) = self.source.edge(term).await else {
            return false;
        };
        let now_ms = self.source.now_ms();
        let mut state = self.state();
        if (state.window.as_ref()).is_none_or(|window| window.term < term) {
            state.window = Some(Window::new(term, edge, now_ms));
        }
        true
    }

    /// Numbers, if some are reserved, and the reservation to wait for. None in another term.
    fn try_draw(
        self: &Arc<Self>,
        term: Term,
        count: u32,
    ) -> Option<(Option<Timestamp>, Option<Latch>)> {
        let now_ms = self.source.now_ms();
        let mut state = self.state();
        let window = state.window.as_mut().filter(|window| window.term == term)?;
        let first = window.draw(count, now_ms);
        let wanted = window.wants(now_ms);
        let under_way = state.reserving.as_ref();
        let under_way = under_way.filter(|(reserved_in, _)| *reserved_in == term);
        if let Some((_, latch)) = under_way {
            return Some((first, Some(latch.clone())));
        }
        let Some(edge) = wanted else {
            return Some((first, None));
        };
        let done = Latch::default();
        state.reserving = Some((term, done.clone()));
        drop(state);
        let (oracle, latch) = (Arc::clone(self), done.clone());
        let settled = move |fate| {
            oracle.reserved(term, edge, fate);
            latch.open();
        };
        self.source.reserve(edge, Box::new(settled));
        Some((first, Some(done)))
    }

    fn reserved(&self, term: Term, edge: Timestamp, fate: Fate) {
        let mut state = self.state();
        if (state.reserving.as_ref()).is_some_and(|(reserved_in, _)| *reserved_in == term) {
            state.reserving = None;
        }
        match &mut state.window {
            // The entry was applied in the term in which it was proposed.
            Some(window) if window.term == term && fate == Fate::Applied => {
                window.edge = window.edge.max(edge);
            }
            _ => {}
        }
    }

    /// No call panics half way.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: u64 = 365 * 24 * 3_600_000;

    #[test]
    fn numbers_are_given_up_to_the_edge_and_go_on_behind_it() {
        let mut window = Window::new(Term(1), Timestamp::ZERO, 50 * YEAR_MS);
        assert_eq!(window.draw(1, 50 * YEAR_MS), None, "none is reserved");
        let edge = window.wants(50 * YEAR_MS).unwrap();
        assert_eq!(edge.ms(), 50 * YEAR_MS + AHEAD_MS);
        window.edge = edge;
        let first = window.draw(3, 50 * YEAR_MS).unwrap();
        assert_eq!(first, Timestamp::at_ms(50 * YEAR_MS));
        assert_eq!(window.draw(1, 50 * YEAR_MS - 9), Some(first.plus(3)));
        assert_eq!(window.wants(50 * YEAR_MS + 100), None);
        assert!(window.wants(50 * YEAR_MS + AHEAD_MS / 2 + 1).is_some());
        // Without a reservation the count goes on, and the clock is not followed to the end.
        let mut late = || window.draw(1, 50 * YEAR_MS + 2 * AHEAD_MS).unwrap();
        let kept = Timestamp::at_ms(50 * YEAR_MS + AHEAD_MS - KEPT_MS);
        assert_eq!([late(), late()], [kept, kept.plus(1)]);
        // The next leader begins at the edge.
        let next = Window::new(Term(2), edge, 50 * YEAR_MS);
        assert_eq!((next.next, next.edge), (edge, edge));
    }

    #[test]
    fn clock_that_is_far_ahead_is_believed_for_a_day() {
        let edge = Timestamp::at_ms(50 * YEAR_MS);
        let window = Window::new(Term(2), edge, 90 * YEAR_MS);
        let reserved = window.wants(90 * YEAR_MS + 5).unwrap();
        assert_eq!(reserved.ms(), 50 * YEAR_MS + JUMP_MS_MAX + 5 + AHEAD_MS);
    }
}
