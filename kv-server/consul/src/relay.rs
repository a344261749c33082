//! Queries that wait for a change, by the thread that serves them.
//!
//! Each thread has one relay for each datacenter. It follows the changes, finds out which queries they concern, and has these answered
//! again. Queries that ask the same share one place, one look and one body. A relay ends when nobody waits, so that writes wake no thread
//! in vain.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{ThreadId, current};
use std::time::Duration;

use flotilla_keyspace::consul::{Change, Follower, News};
use flotilla_keyspace::watch::{Interests, KeyRange, Token};
use http::StatusCode;
use raft_log::sort::ColdSort;
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::answer::{Answer, Failure, Outcome};
use crate::server::{Consul, Datacenter};

/// How often a relay looks whether there is a leader, and whether anybody waits.
const STEP: Duration = Duration::from_secs(1);
/// Without a leader for so long, queries that need one end: a lock may be about to pass to somebody else.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
/// They end over a second, in so many steps.
const SPREAD: u32 = 20;

/// What a client has seen already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Since {
    /// All up to an index.
    Above(u64),
    /// An answer whose index is no count.
    Other(u64),
    /// An answer with a hash.
    Hash(String),
}

impl Since {
    /// Whether an answer has something new.
    pub(crate) fn is_news(&self, answer: &Answer) -> bool {
        match self {
            Self::Above(index) => answer.index.is_none_or(|own| own > *index),
            Self::Other(index) => answer.index != Some(*index),
            Self::Hash(hash) => answer.hash.as_ref() != Some(hash),
        }
    }
}

/// A query that can be answered again.
pub(crate) trait Evaluate: Send + Sync {
    /// Answers with what is there now.
    fn evaluate(self: Arc<Self>) -> Pin<Box<dyn Future<Output = Outcome> + Send>>;

    /// The topics whose changes may change the answer.
    fn topics(&self) -> KeyRange;

    /// Whether it ends when there is no leader.
    fn needs_leader(&self) -> bool;
}

/// The room that a query takes among all that wait.
pub(crate) struct Waiting(Arc<Consul>);

impl Waiting {
    /// # Errors
    /// 429: as many wait as may.
    pub(crate) fn begin(server: &Arc<Consul>) -> Result<Self, Failure> {
        let others = server.waiting.fetch_add(1, Ordering::Relaxed);
        let room = Self(Arc::clone(server));
        if others >= server.agent.limits.waiting_max {
            let text = format!("flotilla: {others} blocking queries are already waiting");
            return Err(Failure::new(StatusCode::TOO_MANY_REQUESTS, text));
        }
        Ok(room)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The relays of a datacenter, by thread. There are few threads.
#[derive(Debug, Default)]
pub(crate) struct Relays(Mutex<Vec<(ThreadId, Arc<Relay>)>>);

impl Relays {
    /// Adds a client that waits for news on this thread. Queries of the same key have the same answers.
    pub(crate) fn join(
        &self,
        (server, datacenter): (&Arc<Consul>, &Arc<Datacenter>),
        key: &str,
        question: Arc<dyn Evaluate>,
        since: &Since,
    ) -> Ticket {
        let mut relays = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let thread = current().id();
        let own = relays.iter().find(|(id, _)| *id == thread);
        if let Some(ticket) = own.and_then(|(_, relay)| relay.join(key, &question, since)) {
            return ticket;
        }
        relays.retain(|(_, relay)| !relay.state().is_over);
        let relay = Arc::new(Relay::default());
        relays.push((thread, Arc::clone(&relay)));
        let run = Run {
            relay: Arc::clone(&relay),
            server: Arc::clone(server),
            datacenter: Arc::clone(datacenter),
            leader_seen: Instant::now(),
        };
        let follower = datacenter.keyspace.changes().follow();
        let ticket = relay.join(key, &question, since);
        tokio::spawn(run.follow(follower));
        ticket.expect("nobody has ended it yet")
    }
}

/// The queries that wait on one thread.
#[derive(Debug, Default)]
pub(crate) struct Relay(Mutex<State>);

#[derive(Default)]
struct State {
    /// It follows nothing any more.
    is_over: bool,
    tokens: HashMap<Arc<str>, Token>,
    queries: BTreeMap<Token, Query>,
    interests: Interests,
    next: u64,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State")
            .field("queries", &self.queries.len())
            .finish_non_exhaustive()
    }
}

/// A query with all that ask it.
struct Query {
    key: Arc<str>,
    topics: KeyRange,
    question: Arc<dyn Evaluate>,
    waiters: Vec<Waiter>,
    look: Look,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Look {
    /// Nothing has changed since the last one.
    None,
    UnderWay,
    /// There was another change after it began.
    Again,
}

struct Waiter {
    id: u64,
    since: Since,
    answer: oneshot::Sender<Outcome>,
}

/// The place of a client in a query. It is free again when this is dropped.
pub(crate) struct Ticket {
    relay: Arc<Relay>,
    token: Token,
    id: u64,
    answer: oneshot::Receiver<Outcome>,
}

impl Ticket {
    /// Waits for news. None if the relay ended without any.
    pub(crate) async fn answer(mut self) -> Option<Outcome> {
        (&mut self.answer).await.ok()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.relay.state();
        if let Some(query) = state.queries.get_mut(&self.token) {
            query.waiters.retain(|waiter| waiter.id != self.id);
            if query.waiters.is_empty() {
                state.forget(self.token);
            }
        }
    }
}

impl State {
    fn add(&mut self, key: Arc<str>, question: &Arc<dyn Evaluate>, token: Token) {
        let topics = question.topics();
        self.tokens.insert(Arc::clone(&key), token);
        self.interests.insert(&topics, token);
        let query = Query {
            key,
            topics,
            question: Arc::clone(question),
            waiters: Vec::with_capacity(1),
            look: Look::None,
        };
        self.queries.insert(token, query);
    }

    fn forget(&mut self, token: Token) {
        if let Some(query) = self.queries.remove(&token) {
            self.tokens.remove(&query.key);
            self.interests.remove(&query.topics, token);
        }
    }

    /// Notes a change. True if somebody has to look.
    fn wants_look(&mut self, token: Token) -> bool {
        let Some(query) = self.queries.get_mut(&token) else {
            return false;
        };
        let is_idle = query.look == Look::None;
        query.look = if is_idle { Look::UnderWay } else { Look::Again };
        is_idle
    }
}

impl Relay {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// None if it has ended.
    fn join(
        self: &Arc<Self>,
        key: &str,
        question: &Arc<dyn Evaluate>,
        since: &Since,
    ) -> Option<Ticket> {
        let mut state = self.state();
        if state.is_over {
            return None;
        }
        state.next += 1;
        let id = state.next;
        let token = match state.tokens.get(key) {
            Some(token) => *token,
            None => {
                state.add(key.into(), question, id);
                id
            }
        };
        let (sender, answer) = oneshot::channel();
        let query = state.queries.get_mut(&token).expect("its key was found");
        query.waiters.push(Waiter {
            id,
            since: since.clone(),
            answer: sender,
        });
        drop(state);
        Some(Ticket {
            relay: Arc::clone(self),
            token,
            id,
            answer,
        })
    }

    /// The queries that changes concern, and that are not looked at already.
    fn concerned(&self, changes: &[Arc<Change>]) -> Vec<Token> {
        let mut state = self.state();
        if changes.iter().any(|change| change.topics.is_none()) {
            drop(state);
            return self.all();
        }
        let mut found = Vec::new();
        for topic in changes
            .iter()
            .flat_map(|change| change.topics.iter().flatten())
        {
            state
                .interests
                .matches(topic, &mut |token| found.push(token));
        }
        // Several topics may concern one query, which is looked at once.
        found.cold_sort();
        found.dedup();
        found.retain(|token| state.wants_look(*token));
        found
    }

    fn all(&self) -> Vec<Token> {
        let mut state = self.state();
        let tokens: Vec<Token> = state.queries.keys().copied().collect();
        tokens
            .into_iter()
            .filter(|token| state.wants_look(*token))
            .collect()
    }

    /// Answers a query as often as it changes, until nobody waits for news any more.
    async fn look(self: Arc<Self>, token: Token, is_last: bool) {
        loop {
            let question = match self.state().queries.get(&token) {
                Some(query) => Arc::clone(&query.question),
                None => return,
            };
            let outcome = question.evaluate().await;
            let mut state = self.state();
            let Some(query) = state.queries.get_mut(&token) else {
                return;
            };
            let is_news = |waiter: &mut Waiter| match &outcome {
                Ok(answer) => is_last || waiter.since.is_news(answer),
                Err(_) => true,
            };
            let told: Vec<Waiter> = query.waiters.extract_if(.., is_news).collect();
            let again = query.look == Look::Again;
            query.look = if again { Look::UnderWay } else { Look::None };
            if query.waiters.is_empty() {
                state.forget(token);
            }
            drop(state);
            for waiter in told {
                // A client that is gone needs none.
                let _ = waiter.answer.send(copy(&outcome));
            }
            if !again {
                return;
            }
        }
    }

    /// Takes out all that wait for an answer that only a leader allows.
    fn without_leader(&self) -> Vec<Waiter> {
        let mut state = self.state();
        let queries = state.queries.iter();
        let tokens = queries.filter(|(_, query)| query.question.needs_leader());
        let tokens: Vec<Token> = tokens.map(|(token, _)| *token).collect();
        let mut waiters = Vec::new();
        for token in tokens {
            let query = state.queries.get_mut(&token).expect("it was just there");
            waiters.append(&mut query.waiters);
            state.forget(token);
        }
        waiters
    }

    /// Ends the relay if nobody waits.
    fn end(&self) -> bool {
        let mut state = self.state();
        state.is_over = state.queries.is_empty();
        state.is_over
    }
}

fn copy(outcome: &Outcome) -> Outcome {
    match outcome {
        Ok(answer) => (answer.copy()).ok_or_else(|| {
            Failure::internal("a streamed response cannot be shared between clients")
        }),
        Err(failure) => Err(failure.clone()),
    }
}

/// The task behind a relay.
struct Run {
    relay: Arc<Relay>,
    server: Arc<Consul>,
    datacenter: Arc<Datacenter>,
    leader_seen: Instant,
}

impl Drop for Run {
    /// Also when its runtime ends first: then nobody on this thread waits.
    fn drop(&mut self) {
        self.relay.state().is_over = true;
    }
}

impl Run {
    async fn follow(mut self, mut follower: Follower) {
        let mut ticks = interval(STEP);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.reset();
        loop {
            let news = tokio::select! {
                news = follower.next() => news,
                _ = ticks.tick() => {
                    if self.relay.end() {
                        return;
                    }
                    self.look_for_leader();
                    continue;
                }
            };
            let concerned = match news {
                News::Changes(changes) => self.relay.concerned(&changes),
                News::Everything => self.relay.all(),
                News::Closed => return self.stop().await,
            };
            for token in concerned {
                tokio::spawn(Arc::clone(&self.relay).look(token, false));
            }
        }
    }

    /// Answers everybody, since the member stops.
    async fn stop(self) {
        self.server.stop();
        while !self.relay.end() {
            let tokens: Vec<Token> = self.relay.state().queries.keys().copied().collect();
            for token in tokens {
                Arc::clone(&self.relay).look(token, true).await;
            }
            tokio::task::yield_now().await;
        }
    }

    fn look_for_leader(&mut self) {
        if self.datacenter.keyspace.status().leader.is_some() {
            self.leader_seen = Instant::now();
        }
        if self.leader_seen.elapsed() < LEADERLESS_MAX {
            return;
        }
        let mut waiters = self.relay.without_leader();
        if waiters.is_empty() {
            return;
        }
        // All at once, their clients would come back at once.
        tokio::spawn(async move {
            let some = waiters.len().div_ceil(SPREAD as usize);
            while !waiters.is_empty() {
                for waiter in waiters.drain(..some.min(waiters.len())) {
                    let _ = waiter.answer.send(Err(Failure::no_leader()));
                }
                sleep(STEP / SPREAD).await;
            }
        });
    }
}
