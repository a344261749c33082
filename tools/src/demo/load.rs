//! Load whose results are checked all the time: what was acknowledged is read back, again and again.
//!
//! It is an open loop: each write has its moment, whatever became of the one before. Clients try another member when one does not answer.
//! A read that finds less than was acknowledged before it began is stale; if the same holds for all reads after it, the write is lost.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use flotilla_etcd::pb::etcdserverpb::kv_client::KvClient;
use flotilla_etcd::pb::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op, response_op,
};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::ledger::Ledger;
use super::picture::Picture;
use super::seen::STOPPED;

/// Writes in a second, from one press of a key to the next.
const RATES: [u32; 4] = [2, 200, 2_000, 0];
const READS_EVERY: Duration = Duration::from_millis(50);
/// Keys of one read: the newest that was saved, and the next of all others.
const KEYS_PER_READ: usize = 20;
/// Operations of one transaction, at most.
const KEYS_PER_CHECK: usize = 100;
/// A client waits this long before it takes another member for its next request.
const DOUBT: Duration = Duration::from_millis(400);
/// How long it leaves that member alone.
const LEAVE_ALONE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(10);
/// Writes under way; those due beyond it are not sent.
const UNDER_WAY_MAX: usize = 10_000;
/// Reads that look for a write before it counts as lost. All of them fit into the last check of a demo.
const SEARCHES: usize = 10;
const SEARCH_EVERY: Duration = Duration::from_millis(200);

/// See the module.
pub(super) struct Load {
    picture: Arc<Mutex<Picture>>,
    channels: RefCell<BTreeMap<u16, Channel>>,
    /// Members that did not answer, and until when they are left alone.
    doubts: RefCell<BTreeMap<String, Instant>>,
    turn: Cell<usize>,
    under_way: Cell<usize>,
    ledger: RefCell<Ledger>,
}

/// A member as a client has it.
pub(super) struct Chosen {
    name: String,
    pub(super) client: KvClient<Channel>,
}

impl Load {
    pub(super) fn new(picture: &Arc<Mutex<Picture>>) -> Rc<Self> {
        let load = Rc::new(Self {
            picture: Arc::clone(picture),
            channels: RefCell::default(),
            doubts: RefCell::default(),
            turn: Cell::new(0),
            under_way: Cell::new(0),
            ledger: RefCell::default(),
        });
        load.calm();
        load
    }

    pub(super) fn picture(&self) -> MutexGuard<'_, Picture> {
        self.picture.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes and reads until the process ends.
    pub(super) fn start(self: &Rc<Self>) {
        spawn_local(Rc::clone(self).write_all());
        spawn_local(Rc::clone(self).read_all());
    }

    /// Lets clients write as they did at first.
    pub(super) fn calm(&self) {
        self.picture().seen.rate = RATES[0];
    }

    /// Lets clients write nothing, so that the logs stand still.
    pub(super) fn pause(&self) {
        let seen = &mut self.picture().seen;
        seen.rate = 0;
        seen.pause();
    }

    /// No write waits for its answer.
    pub(super) fn is_idle(&self) -> bool {
        self.under_way.get() == 0
    }

    pub(super) fn next_rate(&self) {
        let mut picture = self.picture();
        let at = RATES.iter().position(|rate| *rate == picture.seen.rate);
        let rate = RATES[at.map_or(0, |at| (at + 1) % RATES.len())];
        picture.seen.rate = rate;
        let text = match rate {
            0 => {
                picture.seen.pause();
                "the clients have stopped writing".to_owned()
            }
            rate => format!("the load is now {rate} writes per second"),
        };
        picture.say_with(text, format!("flotilla bench put --rate {rate}"));
    }

    /// A client of one member.
    pub(super) fn client_of(&self, port: u16) -> KvClient<Channel> {
        KvClient::new(self.channel_to(port))
    }

    pub(super) fn channel_to(&self, port: u16) -> Channel {
        let mut channels = self.channels.borrow_mut();
        let channel = channels.entry(port).or_insert_with(|| {
            let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"));
            endpoint.expect("it is a URL").connect_lazy()
        });
        channel.clone()
    }

    /// The next member that serves, in turn; one that did not answer lately only if there is no other. None while none runs: its port may
    /// be somebody else's then.
    fn choose(&self) -> Option<Chosen> {
        let serving: Vec<_> = {
            let picture = self.picture();
            let members = picture.members.iter();
            let serving = members.filter(|member| member.phase == super::picture::Phase::Serves);
            serving
                .map(|member| (member.name.clone(), member.ports.0))
                .collect()
        };
        self.doubts
            .borrow_mut()
            .retain(|_, until| *until > Instant::now());
        let doubts = self.doubts.borrow();
        let (good, doubtful): (Vec<_>, Vec<_>) = serving
            .into_iter()
            .partition(|(name, _)| !doubts.contains_key(name));
        let from = if good.is_empty() { doubtful } else { good };
        self.turn.set(self.turn.get() + 1);
        let (name, port) = from.get(self.turn.get() % from.len().max(1))?.clone();
        Some(Chosen {
            name,
            client: self.client_of(port),
        })
    }

    /// Asks one of the members, and gives it up for a while if it does not answer soon.
    pub(super) async fn ask<T>(
        &self,
        ask: impl AsyncFnOnce(KvClient<Channel>) -> Result<T, Status>,
    ) -> Option<T> {
        let Chosen { name, client } = self.choose()?;
        let doubt = || {
            let until = Instant::now() + LEAVE_ALONE;
            self.doubts.borrow_mut().insert(name.clone(), until);
        };
        let mut answer = std::pin::pin!(ask(client));
        let answer = match timeout(DOUBT, &mut answer).await {
            Ok(answer) => Some(answer),
            Err(_) => {
                doubt();
                timeout(PATIENCE, answer).await.ok()
            }
        };
        match answer {
            Some(Ok(answer)) => Some(answer),
            _ => {
                doubt();
                None
            }
        }
    }

    async fn write_all(self: Rc<Self>) {
        let (mut number, mut due, mut rate) = (0, Instant::now(), 0);
        loop {
            let now = Instant::now();
            let wanted = {
                let seen = &mut self.picture().seen;
                seen.wake(now);
                seen.rate
            };
            let was_stopped = now.saturating_duration_since(due) > STOPPED;
            if wanted != rate || wanted == 0 || was_stopped {
                (rate, due) = (wanted, now);
            }
            while rate > 0 && due <= now {
                number += 1;
                if self.under_way.get() < UNDER_WAY_MAX {
                    self.picture().seen.due(due);
                    spawn_local(Rc::clone(&self).write(number));
                }
                due += Duration::from_secs(1) / rate;
            }
            let pause = match rate {
                0 => READS_EVERY,
                _ => due.saturating_duration_since(now).min(READS_EVERY),
            };
            sleep(pause.max(Duration::from_millis(1))).await;
        }
    }

    async fn write(self: Rc<Self>, number: u64) {
        self.under_way.set(self.under_way.get() + 1);
        let key = Ledger::key(number);
        let put = PutRequest {
            key: key.into(),
            value: number.to_string().into(),
            ..PutRequest::default()
        };
        let answer = self.ask(async |mut client| client.put(put).await).await;
        self.under_way.set(self.under_way.get() - 1);
        let mut picture = self.picture();
        let Some(answer) = answer else {
            picture.seen.unanswered += 1;
            return;
        };
        let revision = answer
            .into_inner()
            .header
            .map_or(0, |header| header.revision);
        self.ledger.borrow_mut().note(number, revision);
        if let Some(gap) = picture.seen.saved(Instant::now()) {
            picture.say(format!(
                "no write was acknowledged for {:.1} s",
                gap.as_secs_f64()
            ));
        }
    }

    async fn read_all(self: Rc<Self>) {
        loop {
            let keys = self.ledger.borrow_mut().next(KEYS_PER_READ);
            if !keys.is_empty() && self.under_way.get() < UNDER_WAY_MAX {
                spawn_local(Rc::clone(&self).check(keys));
            }
            sleep(READS_EVERY).await;
        }
    }

    /// Reads keys back, and looks again for what is not there.
    async fn check(self: Rc<Self>, keys: Vec<(u64, i64)>) {
        let Some(missing) = self.missing(&keys).await else {
            return; // nobody answers
        };
        self.picture().seen.bar(Instant::now()).read += 1;
        for (number, revision) in missing {
            spawn_local(Rc::clone(&self).search(number, revision));
        }
    }

    /// Those keys that have an older value than was acknowledged, or none.
    async fn missing(&self, keys: &[(u64, i64)]) -> Option<Vec<(u64, i64)>> {
        let get = |(number, _): &(u64, i64)| RequestOp {
            request: Some(request_op::Request::RequestRange(RangeRequest {
                key: Ledger::key(*number).into(),
                ..RangeRequest::default()
            })),
        };
        let txn = TxnRequest {
            success: keys.iter().map(get).collect(),
            ..TxnRequest::default()
        };
        let answer = self.ask(async |mut client| client.txn(txn).await).await?;
        let found = revisions(&answer.into_inner());
        let pairs = keys
            .iter()
            .zip(found.into_iter().chain(std::iter::repeat(0)));
        let missing = pairs.filter(|((_, revision), found)| found < revision);
        Some(missing.map(|(key, _)| *key).collect())
    }

    /// A read has missed an acknowledged write: it was stale, or the write is lost.
    async fn search(self: Rc<Self>, number: u64, revision: i64) {
        for _ in 0..SEARCHES {
            if self
                .missing(&[(number, revision)])
                .await
                .is_some_and(|missing| missing.is_empty())
            {
                let mut picture = self.picture();
                picture.seen.stale += 1;
                picture.say(format!("a read of {} was stale", Ledger::key(number)));
                return;
            }
            sleep(SEARCH_EVERY).await;
        }
        let mut picture = self.picture();
        picture.seen.lost += 1;
        picture.say(format!(
            "{} is lost: it was acknowledged at revision {revision}, but no read returns it",
            Ledger::key(number)
        ));
    }

    /// Writes no more, and reads everything back once. Returns how many keys were read, and how many there are.
    pub(super) async fn finish(self: &Rc<Self>) -> (usize, usize) {
        {
            let mut picture = self.picture();
            (picture.seen.rate, picture.lesson) = (0, None);
        }
        let all = self.ledger.borrow().all();
        let mut read = 0;
        for keys in all.chunks(KEYS_PER_CHECK) {
            match self.missing(keys).await {
                None => break,
                Some(missing) => {
                    for (number, revision) in missing {
                        Rc::clone(self).search(number, revision).await;
                    }
                    read += keys.len();
                }
            }
        }
        (read, all.len())
    }
}

/// The revision in which each key of a transaction's answer was written last; 0 for one that is not there.
pub(super) fn revisions(answer: &TxnResponse) -> Vec<i64> {
    let revision = |one: &response_op::Response| match one {
        response_op::Response::ResponseRange(range) => range.kvs.first().map(|kv| kv.mod_revision),
        _ => None,
    };
    let answers = answer.responses.iter();
    let revisions = answers.map(|one| one.response.as_ref().and_then(revision).unwrap_or(0));
    revisions.collect()
}
