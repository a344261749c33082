//! The sessions of the simulation, which use the service as SQL does, and the history of what they saw.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use super::world::{Faults, Process, STEPS_PER_TICK, World};
use crate::error::StoreErrorKind as Kind;
use crate::messages::{
    Block, DatabaseId, Event, LockRequest, Mode, Name, Notification, Scope, Timestamp, Wait,
};
use crate::service::{Client, Completion};

/// Keys, which are also the names of their locks. Those below `COUNTERS` are counters that transactions increment.
pub(super) const COUNTERS: u64 = 4;
pub(super) const SCHEMA: u64 = 4;
const SEQUENCE: u64 = 5;
const ADVISORY: u64 = 6;
const BLOCK: u32 = 4;
const DATABASE: DatabaseId = DatabaseId(1);

/// A transaction that notifies.
pub(super) struct Notifier {
    pub(super) started: u64,
    pub(super) process: Process,
    /// Its newest attempt, and `usize::MAX` before the first. `None` if it only notifies.
    pub(super) attempt: Option<usize>,
}

pub(super) struct Listener {
    pub(super) since: u64,
    pub(super) process: Process,
    /// Positions of notifiers.
    pub(super) received: Vec<usize>,
    pub(super) is_disconnected: bool,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) violation: Option<&'static str>,
    pub(super) errors: Vec<Kind>,
    /// The schema that a statement used at a timestamp.
    pub(super) schemas: Vec<(Timestamp, i64)>,
    pub(super) numbers: BTreeSet<i64>,
    pub(super) notifiers: Vec<Notifier>,
    pub(super) listeners: Vec<Listener>,
    /// The sessions that were granted the advisory lock and have not released it.
    holders: BTreeSet<(Process, u64)>,
}

#[derive(Clone)]
pub(super) struct Session {
    pub(super) world: Rc<RefCell<World>>,
    pub(super) history: Rc<RefCell<History>>,
    pub(super) process: Process,
    pub(super) id: u64,
}

fn request(keys: &[u64], scope: Scope, wait: Wait) -> LockRequest {
    let lock = |key: &u64| (Name::from(*key), Mode::Exclusive);
    LockRequest {
        locks: keys.iter().map(lock).collect(),
        scope,
        wait,
        is_advisory: keys == [ADVISORY],
    }
}

async fn until<T>(mut look: impl FnMut() -> Option<T>) -> T {
    poll_fn(|_| look().map_or(Poll::Pending, Poll::Ready)).await
}

impl Session {
    fn world(&self) -> RefMut<'_, World> {
        self.world.borrow_mut()
    }

    fn history(&self) -> RefMut<'_, History> {
        self.history.borrow_mut()
    }

    fn client(&self) -> RefMut<'_, Client> {
        RefMut::map(self.world(), |world| {
            &mut world.member(self.process.0).client
        })
    }

    fn below(&self, bound: u64) -> u64 {
        self.world().below(bound)
    }

    fn step(&self) -> u64 {
        self.world().step
    }

    fn require(&self, holds: bool, violation: &'static str) {
        if !holds {
            self.history().violation.get_or_insert(violation);
        }
    }

    async fn pause(&self, steps_max: u64) {
        let end = self.step() + self.below(steps_max);
        until(|| (self.step() >= end).then_some(())).await;
    }

    /// Makes a call. With a deadline it is a lock request, which is then cancelled, even if it has just been granted.
    async fn call_until(
        &self,
        end: u64,
        start: impl FnOnce(&mut Client) -> u64,
    ) -> Result<Completion, Kind> {
        let call = start(&mut self.client());
        let result = until(|| {
            if self.step() >= end {
                self.client().cancel(self.id, call);
                return Some(Err(Kind::LockTaken));
            }
            let result = self.world().member(self.process.0).results.remove(&call)?;
            Some(result.map_err(|error| error.kind))
        });
        let result = result.await;
        self.history().errors.extend(result.as_ref().err());
        result
    }

    async fn call(&self, start: impl FnOnce(&mut Client) -> u64) -> Result<Completion, Kind> {
        self.call_until(u64::MAX, start).await
    }

    /// Makes a call for a timestamp, which must be new, and later than all that were received before.
    async fn timed(
        &self,
        end: u64,
        start: impl FnOnce(&mut Client) -> u64,
    ) -> Result<Completion, Kind> {
        let latest = self.world().timestamps.last().copied();
        let completion = self.call_until(end, start).await?;
        let at = completion.moment.timestamp;
        let is_new = self.world().timestamps.insert(at);
        self.require(is_new && Some(at) > latest, "a timestamp is not new");
        Ok(completion)
    }

    async fn lock(&self, keys: &[u64], scope: Scope, wait: Wait) -> Result<Completion, Kind> {
        let end = match self.below(8) {
            0 => self.step() + self.below(20),
            _ => u64::MAX,
        };
        let request = request(keys, scope, wait);
        self.timed(end, |client| client.lock(self.id, Arc::new(request.into())))
            .await
    }

    fn unlock(&self, key: u64) {
        let locks = vec![(Name::from(key), Mode::Exclusive)];
        self.client().unlock(self.id, locks, Scope::Session);
    }

    async fn commit(&self, writes: &[(u64, i64)], notifier: Option<usize>) -> Result<(), Kind> {
        let fence = self.client().fence(self.id);
        let changes_schema = writes.iter().any(|(key, _)| *key == SCHEMA);
        // A caller that gives up its locks during the commit.
        let gives_up = self.world().faults == Faults::Members && self.below(20) == 0;
        if gives_up {
            self.client().release_since(self.id, 0);
            self.pause(30).await;
        }
        loop {
            // The commit of a single statement shares the round of its locks.
            let draw = |client: &mut Client| client.draw(fence, changes_schema);
            let drawn = match self.below(2) {
                0 => self.call(|client| client.waiving(true, draw)).await,
                _ => self.timed(u64::MAX, draw).await,
            };
            let at = drawn?.moment.timestamp;
            let attempt = self.world().attempt(at, writes);
            if let Some(notifier) = notifier {
                self.history().notifiers[notifier].attempt = Some(attempt);
            }
            let outcome = until(|| {
                let attempt = &self.world().attempts[attempt];
                (attempt.is_aborted || attempt.missing == 0).then_some(!attempt.is_aborted)
            });
            if outcome.await {
                return Ok(());
            }
        }
    }

    fn start_notifier(&self, attempt: Option<usize>) -> usize {
        let (started, process) = (self.step(), self.process);
        let notifiers = &mut self.history().notifiers;
        notifiers.push(Notifier {
            started,
            process,
            attempt,
        });
        notifiers.len() - 1
    }

    async fn finish(&self, notifier: Option<usize>) {
        let notification = notifier.map(|position| Notification {
            database: DATABASE,
            channel: "jobs".to_owned(),
            payload: position.to_string(),
            sender: -1,
        });
        let notifications = Some(Vec::from_iter(notification));
        let finished = self.call(|client| client.finish(self.id, notifications));
        self.require(finished.await.is_ok(), "a finish failed");
    }

    /// Increments up to three keys, each read at the timestamp of its lock.
    async fn increment(&self, notifier: usize) -> Result<(), Kind> {
        let mut writes: Vec<(u64, i64)> = Vec::new();
        for mark in 0..=self.below(3) as u32 {
            let (keys, wait) = match self.below(8) {
                0 => (vec![SCHEMA], Wait::Queue),
                1 => (Vec::from_iter(0..COUNTERS), Wait::Skip(1)),
                2 => (vec![self.below(COUNTERS)], Wait::Never),
                _ => (vec![self.below(COUNTERS)], Wait::Queue),
            };
            let grant = self.lock(&keys, Scope::Transaction(mark), wait).await?;
            let key = match wait {
                Wait::Skip(_) => keys[*grant.granted.first().ok_or(Kind::LockTaken)? as usize],
                Wait::Queue | Wait::Never => keys[0],
            };
            let value = self.world().read(key, grant.moment.timestamp);
            self.pause(10).await;
            if mark > 0 && self.below(5) == 0 {
                self.client().release_since(self.id, mark);
            } else if writes.iter().all(|(written, _)| *written != key) {
                writes.push((key, value + 1));
            }
        }
        self.commit(&writes, Some(notifier)).await
    }

    /// Uses the member's cached schema if the stamp allows it.
    async fn look(&self) -> Result<(), Kind> {
        let moment = self.timed(u64::MAX, Client::now).await?.moment;
        self.pause(10).await;
        let mut world = self.world();
        let schema = match world.member(self.process.0).cache {
            Some((stamp, schema)) if stamp == moment.stamp => schema,
            _ => world.read(SCHEMA, moment.timestamp),
        };
        world.member(self.process.0).cache = Some((moment.stamp, schema));
        self.history().schemas.push((moment.timestamp, schema));
        Ok(())
    }

    /// Returns false if the counter is empty.
    async fn take_number(&self) -> Result<bool, Kind> {
        let count = 1 + self.below(3) as u32;
        let greatest = self.history().numbers.last().copied();
        let taken = self
            .call(|client| client.next_numbers(self.id, SEQUENCE.into(), count))
            .await?;
        let Some(first) = taken.number else {
            return Ok(false);
        };
        for number in (first..).take(taken.granted.first().map_or(1, |count| *count as usize)) {
            let is_new = self.history().numbers.insert(number);
            self.require(is_new && Some(number) > greatest, "numbers do not ascend");
        }
        Ok(true)
    }

    async fn next_value(&self) -> Result<(), Kind> {
        if self.take_number().await? {
            return Ok(());
        }
        let moment = self
            .lock(&[SEQUENCE], Scope::Session, Wait::Queue)
            .await?
            .moment;
        let refilled = async {
            if self.take_number().await? {
                return Ok(());
            }
            let first = self.world().read(SEQUENCE, moment.timestamp);
            self.commit(&[(SEQUENCE, first + i64::from(BLOCK))], None)
                .await?;
            let (step, count, term) = (1, BLOCK, moment.term);
            let block = Some(Block {
                first,
                step,
                count,
                term,
            });
            let set = self.call(|client| client.set_counter(self.id, SEQUENCE.into(), block));
            set.await.map(drop)
        };
        let result = refilled.await;
        self.unlock(SEQUENCE);
        result
    }

    /// Holds the advisory lock for a while. Each other holder must have received `Lost` by then, unless its process does not run.
    async fn guard(&self) -> Result<(), Kind> {
        self.lock(&[ADVISORY], Scope::Session, Wait::Queue).await?;
        self.history().holders.insert((self.process, self.id));
        let believes = |(process, id): &&(Process, u64)| {
            let mut world = self.world();
            world.is_alive(*process)
                && world.is_running(process.0)
                && world.event(process.0, *id).is_none()
        };
        let holders = self.history().holders.iter().filter(believes).count();
        self.require(holders <= 1, "two sessions hold an advisory lock");
        let ticks_max = [2, 2, 60][self.below(3) as usize];
        self.pause(ticks_max * STEPS_PER_TICK).await;
        self.history().holders.remove(&(self.process, self.id));
        self.unlock(ADVISORY);
        Ok(())
    }

    fn reconnect(&mut self) {
        self.client().close(self.id);
        let id = self.world().unique();
        self.id = id;
    }

    /// Runs transactions until a step. It leaves its last session open.
    pub(super) async fn work(mut self, end: u64) {
        while self.step() < end {
            let only_notifies = self.world().only_notifies;
            let _ = match if only_notifies { 18 } else { self.below(20) } {
                0..8 => {
                    let notifier = self.start_notifier(Some(usize::MAX));
                    let result = self.increment(notifier).await;
                    self.finish(result.ok().map(|()| notifier)).await;
                    result
                }
                8..12 => self.look().await,
                12..18 => self.next_value().await,
                18 => {
                    self.finish(Some(self.start_notifier(None))).await;
                    Ok(())
                }
                _ => {
                    let _ = self
                        .lock(&[self.below(COUNTERS)], Scope::Session, Wait::Queue)
                        .await;
                    self.reconnect();
                    Ok(())
                }
            };
            self.pause(10).await;
        }
    }

    /// Competes for the advisory lock until a step.
    pub(super) async fn lead(mut self, end: u64) {
        while self.step() < end && !self.world().only_notifies {
            let _ = self.guard().await;
            self.pause(30).await;
            if self.world().event(self.process.0, self.id).is_some() {
                self.reconnect();
            }
        }
    }

    /// Listens, and connects again when it is disconnected. It never ends.
    pub(super) async fn listen(mut self) {
        loop {
            let channels = vec!["jobs".to_owned()];
            if (self
                .call(|client| client.listen(self.id, DATABASE, channels))
                .await)
                .is_ok()
            {
                let position = self.history().listeners.len();
                let listener = Listener {
                    since: self.step(),
                    process: self.process,
                    received: Vec::new(),
                    is_disconnected: false,
                };
                self.history().listeners.push(listener);
                let next = || until(|| self.world().event(self.process.0, self.id));
                while let Event::Notification(notification) = next().await {
                    let notifier = notification.payload.parse().unwrap();
                    self.history().listeners[position].received.push(notifier);
                }
                self.history().listeners[position].is_disconnected = true;
            }
            self.reconnect();
            self.pause(10).await;
        }
    }

    /// Checks that no lock is left, once all work has ended.
    pub(super) async fn probe(self) {
        let all = request(
            &Vec::from_iter(0..=ADVISORY),
            Scope::Transaction(0),
            Wait::Never,
        );
        let granted = self
            .call(|client| client.lock(self.id, Arc::new(all.into())))
            .await;
        self.require(granted.is_ok(), "a lock is never released");
        self.finish(None).await;
    }
}
