//! The Watch service: one feed per stream, driven by the task that sends the stream's answers.
//!
//! The client pulls: nothing is read from the log before the connection can take it. The applying thread wakes one relay
//! per RPC thread, which wakes the streams of that thread; so publishing costs the same with one stream and a thousand.
//! Walks through history run on the scan pool, a bounded number at a time.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::thread::ThreadId;
use std::time::Duration;

use bytes::Bytes;
use prometheus::IntCounterVec;
use tokio::sync::Semaphore;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval, sleep};
use tokio_stream::Stream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::grpc::{caller_of, wants_leader};
use super::methods::{Call, code_label};
use super::metrics::{Metrics, WatchGauges};
use super::tallies::{Place, Positions};
use crate::ApiError;
use crate::api::EtcdApi;
use crate::api::admission::{Admission, LEADER_LOST_LOOKS, Needs};
use crate::auth::Caller;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::watch_server::Watch;
use crate::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::pb::mvccpb::KeyValue;
use crate::watch::{Feed, FeedOptions, Lookup, Signal, Step, StoreState};
use flotilla_keyspace::auth::Access;
use flotilla_keyspace::mvcc::Watched;
use flotilla_keyspace::watch::Subscription;
use flotilla_keyspace::{BEFORE_AT_ONCE, Error, LocalKeyspace};

/// Requests taken from a stream before its answers get their turn.
const REQUESTS_PER_TURN: usize = 64;
/// The pause after the scan pool was full: others use it as well.
const POOL_PAUSE: Duration = Duration::from_millis(10);
/// etcd's bound for the interval of progress reports.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Settings that do not change while the server runs.
#[derive(Clone, Copy, Debug)]
pub struct WatchOptions {
    /// The cluster, for headers.
    pub cluster_id: u64,
    /// This member, for headers.
    pub member_id: u64,
    /// Time between reports to quiet watchers that asked for them; up to a tenth is added, which spreads them. Default
    /// 10 min, at least 100 ms.
    pub progress_interval: Duration,
    /// The election timeout; default 1 s.
    pub election: Duration,
    /// Bounds of each stream.
    pub feed: FeedOptions,
    /// Walks through history at a time, for all streams; at least 1, default 4. The scan pool must be able to queue as
    /// many.
    pub reads_max: usize,
}

impl WatchOptions {
    /// etcd's defaults.
    #[must_use]
    pub fn new(cluster_id: u64, member_id: u64) -> Self {
        Self {
            cluster_id,
            member_id,
            progress_interval: Duration::from_secs(600),
            election: Duration::from_secs(1),
            feed: FeedOptions::default(),
            reads_max: 4,
        }
    }
}

struct Shared {
    admission: Admission,
    reads: Arc<Semaphore>,
    options: WatchOptions,
    lanes: Mutex<Vec<(ThreadId, Weak<Lane>)>>,
    streams: AtomicU64,
    gauges: WatchGauges,
    handled: IntCounterVec,
}

/// The gRPC service; to be wrapped into a `WatchServer` and added to the services of the server.
pub struct WatchService(Arc<Shared>);

impl WatchService {
    /// Serves the keyspace of `api`, and admits the same callers.
    #[must_use]
    pub fn new(api: &EtcdApi, metrics: &Metrics, options: WatchOptions) -> Self {
        let admission = api.admission().clone();
        assert!(options.reads_max > 0, "nobody could catch up");
        let keyspace = &admission.keyspace;
        keyspace.events().start(keyspace.revisions().newest);
        Self(Arc::new(Shared {
            admission,
            reads: Arc::new(Semaphore::new(options.reads_max)),
            options,
            lanes: Mutex::new(Vec::new()),
            streams: AtomicU64::new(0),
            gauges: metrics.watch.clone(),
            handled: metrics.handled.clone(),
        }))
    }
}

impl Shared {
    fn keyspace(&self) -> &LocalKeyspace {
        &self.admission.keyspace
    }

    /// The user of a watcher that is to be; refuses one who may not read all of its range. Stores the user's password hash in `password`.
    fn judge(
        &self,
        caller: &Caller,
        create: &WatchCreateRequest,
        password: &mut Option<Bytes>,
    ) -> Result<Option<Arc<str>>, ApiError> {
        let guardian = self.admission.guardian();
        let admission = guardian.unwrap_or(&self.admission);
        // Read first, so that a change of the password in between ends the watcher.
        let users = admission.keyspace.users();
        let access = admission.identify(caller)?;
        // As the watcher will read them: no key is the smallest one.
        let key = match create.key.as_ref() {
            [] => b"\0",
            key => key,
        };
        check_watch(&access, guardian.is_some(), key, &create.range_end)?;
        let user = access.who().map(|who| Arc::clone(&who.user));
        let record = caller.token.as_ref().and(user.as_ref());
        let record = record.and_then(|user| users.user(user));
        *password = record.map(|record| record.password.clone());
        Ok(user)
    }

    /// Ends the watchers that users and roles do not allow any more, and those of a login whose `password` was changed or locked.
    fn check_again(&self, feed: &mut Feed, password: Option<&Bytes>) {
        let guardian = self.admission.guardian();
        let keyspace = &guardian.unwrap_or(&self.admission).keyspace;
        let users = keyspace.auth_enabled().then(|| keyspace.users());
        let has_ended = |user: &str| {
            users.as_ref().is_some_and(|users| {
                let now = users.user(user).map(|record| &record.password);
                users.is_locked(user) || password.is_some_and(|old| now != Some(old))
            })
        };
        feed.end_unless(|user, key, range_end| {
            let access = Access::again(users.clone(), user);
            let judged = check_watch(&access, guardian.is_some(), key, range_end);
            judged.map_err(|error| in_full(&error.into()))?;
            match user.is_some_and(|user| has_ended(user)) {
                true => Err(in_full(&ApiError::InvalidAuthToken)),
                false => Ok(()),
            }
        });
    }

    fn count(&self, code: Code) {
        let [kind, service, method] = Call::Watch.labels();
        let labels = [kind, service, method, &code_label(code)];
        self.handled.with_label_values(&labels).inc();
    }

    /// The interval with a jitter of up to a tenth, drawn from the stream's number.
    fn progress_interval(&self, stream: u64) -> Duration {
        let interval = self.options.progress_interval.max(PROGRESS_INTERVAL_MIN);
        let mixed = (stream + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let jitter = (interval.as_nanos() / 10 * u128::from(mixed)) >> 32;
        interval + Duration::from_nanos(u64::try_from(jitter).unwrap_or(0))
    }

    /// The lane of this thread.
    fn lane(self: &Arc<Self>) -> Arc<Lane> {
        let thread = std::thread::current().id();
        let mut lanes = self.lanes.lock().unwrap_or_else(PoisonError::into_inner);
        lanes.retain(|(_, lane)| lane.strong_count() > 0);
        let mine = lanes.iter().find(|(other, _)| *other == thread);
        if let Some(lane) = mine.and_then(|(_, lane)| lane.upgrade()) {
            return lane;
        }
        let lane = Arc::new(Lane::default());
        lanes.push((thread, Arc::downgrade(&lane)));
        // Subscribed here: what is published before the task first runs would else wake nobody.
        let signal = self.keyspace().events().subscribe();
        tokio::spawn(relay(Arc::clone(self), Arc::downgrade(&lane), signal));
        lane
    }
}

/// Refuses who may not watch a range. Of the users of a [guardian](Admission::guardian), only root may.
fn check_watch(access: &Access, is_guarded: bool, key: &[u8], end: &[u8]) -> Result<(), Error> {
    match is_guarded {
        true => access.root(),
        false => access.check(|state, who| state.check_read(who, key, end)),
    }
}

/// The streams of one RPC thread.
#[derive(Default)]
struct Lane {
    wakers: Mutex<BTreeMap<u64, Waker>>,
    leaderless: AtomicBool,
}

impl Lane {
    fn wakers(&self) -> MutexGuard<'_, BTreeMap<u64, Waker>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_all(&self) {
        let wakers = std::mem::take(&mut *self.wakers());
        wakers.into_values().for_each(Waker::wake);
    }
}

/// Passes the hub's wake-up on to the streams of a thread, and looks for the leader on their behalf. Ends with the last
/// of them.
async fn relay(shared: Arc<Shared>, lane: Weak<Lane>, mut signal: Subscription<Signal>) {
    let mut looks: Interval = interval(shared.options.election);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut leaderless = 0;
    loop {
        let look = tokio::select! {
            _ = signal.changed() => false,
            _ = looks.tick() => true,
        };
        let Some(lane) = lane.upgrade() else { return };
        if look {
            leaderless = if shared.admission.has_leader() {
                0
            } else {
                leaderless + 1
            };
            lane.leaderless
                .store(leaderless >= LEADER_LOST_LOOKS, Ordering::Release);
        }
        if !look || leaderless >= LEADER_LOST_LOOKS {
            lane.wake_all();
        }
    }
}

type Job<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// The answers of one stream.
pub struct Answers {
    shared: Arc<Shared>,
    lane: Arc<Lane>,
    number: u64,
    feed: Feed,
    /// None once the client said that it asks no more; its watchers go on.
    requests: Option<Streaming<WatchRequest>>,
    caller: Caller,
    /// The hash of the password with which the caller logged in.
    password: Option<Bytes>,
    /// The users and roles by which the watchers were judged.
    judged: u64,
    needs_leader: bool,
    report: Pin<Box<Sleep>>,
    report_every: Duration,
    read: Option<Job<Watched>>,
    lookup: Option<Job<Vec<Option<KeyValue>>>>,
    /// Watchers as counted in the gauge.
    counted: i64,
    place: Place,
    ended: bool,
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = Answers;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Answers>, Status> {
        let shared = Arc::clone(&self.0);
        let keyspace = shared.keyspace();
        let needs = Needs {
            voter: true,
            leader: wants_leader(&request),
        };
        let (is_learner, has_leader) = (|| keyspace.is_learner(), || shared.admission.has_leader());
        let admitted = match keyspace.events().is_closed() {
            true => Err(ApiError::Stopped),
            false => (keyspace.check_sound().map_err(ApiError::from))
                .and_then(|()| needs.check(is_learner, has_leader)),
        };
        if let Err(error) = admitted {
            shared.count(error.code());
            return Err(error.into());
        }
        let caller = caller_of(&request);
        let patience = shared.options.election * 2;
        shared.admission.catch_up(&caller, patience).await;
        let number = shared.streams.fetch_add(1, Ordering::Relaxed);
        let report_every = shared.progress_interval(number);
        shared.gauges.streams.inc();
        Ok(Response::new(Answers {
            lane: shared.lane(),
            number,
            feed: Feed::new(Arc::clone(keyspace.events()), shared.options.feed),
            requests: Some(request.into_inner()),
            caller,
            password: None,
            judged: shared.admission.auth_changes(),
            needs_leader: needs.leader,
            report: Box::pin(sleep(report_every)),
            report_every,
            read: None,
            lookup: None,
            counted: 0,
            place: Positions::begin(&shared.gauges.tallies, keyspace.events()),
            ended: false,
            shared,
        }))
    }
}

impl Answers {
    /// Takes requests as long as their answers find room. Returns false when there may be more of them.
    fn take_requests(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        for _ in 0..REQUESTS_PER_TURN {
            let Some(requests) = self.requests.as_mut().filter(|_| self.feed.accepts()) else {
                return Ok(true);
            };
            match Pin::new(requests).poll_next(context) {
                Poll::Pending => return Ok(true),
                Poll::Ready(None) => self.requests = None,
                Poll::Ready(Some(Err(status))) => return Err(status),
                Poll::Ready(Some(Ok(request))) => {
                    self.shared.gauges.tallies.received(Call::Watch);
                    let revisions = self.shared.keyspace().revisions();
                    let store = StoreState {
                        revision: revisions.newest,
                        compact: revisions.compacted,
                    };
                    let judged = match &request.request_union {
                        Some(RequestUnion::CreateRequest(create)) => {
                            self.shared.judge(&self.caller, create, &mut self.password)
                        }
                        _ => Ok(None),
                    };
                    match judged {
                        Ok(user) => self.feed.request_of(user, request, store),
                        Err(error) => self.feed.refuse(in_full(&error)),
                    }
                }
            }
        }
        Ok(false)
    }

    /// Lets time pass and takes the results of reads.
    fn take_results(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        while self.report.as_mut().poll(context).is_ready() {
            let next = Instant::now() + self.report_every;
            self.report.as_mut().reset(next);
            self.feed.tick();
        }
        if let Some(read) = &mut self.read
            && let Poll::Ready(result) = read.as_mut().poll(context)
        {
            self.read = None;
            let floor = self.shared.keyspace().revisions().compacted;
            self.feed.watched(result, floor);
        }
        if let Some(lookup) = &mut self.lookup
            && let Poll::Ready(result) = lookup.as_mut().poll(context)
        {
            self.lookup = None;
            self.feed.found(result.map_err(ApiError::from)?);
        }
        Ok(())
    }

    fn start_read(&mut self, from: i64) {
        let shared = Arc::clone(&self.shared);
        let watchers = self.feed.readers();
        self.read = Some(Box::pin(async move {
            let bytes_max = shared.options.feed.chunk_bytes_max;
            in_turn(&shared, || {
                shared
                    .keyspace()
                    .watched(from, bytes_max, Arc::clone(&watchers))
            })
            .await
        }));
    }

    fn start_lookup(
        &mut self,
        lookups: &[Lookup],
        context: &mut Context<'_>,
    ) -> Result<(), Status> {
        let shared = Arc::clone(&self.shared);
        let keys = lookups.iter();
        let keys: Vec<_> = keys.map(|l| (l.key.clone(), l.mod_revision)).collect();
        let mut lookup: Job<_> = Box::pin(async move {
            if keys.len() <= BEFORE_AT_ONCE {
                return shared.keyspace().before(keys).await;
            }
            in_turn(&shared, || shared.keyspace().before(keys.clone())).await
        });
        match lookup.as_mut().poll(context) {
            Poll::Ready(found) => self.feed.found(found.map_err(ApiError::from)?),
            Poll::Pending => self.lookup = Some(lookup),
        }
        Ok(())
    }

    fn next(&mut self, context: &mut Context<'_>) -> Result<Poll<WatchResponse>, Status> {
        // Before the look at the hub, so that a publication after it is not missed.
        self.lane
            .wakers()
            .insert(self.number, context.waker().clone());
        loop {
            if self.shared.keyspace().events().is_closed() {
                return Err(ApiError::Stopped.into());
            }
            if self.needs_leader && self.lane.leaderless.load(Ordering::Acquire) {
                return Err(ApiError::NoLeader.into());
            }
            let drained = self.take_requests(context)?;
            self.take_results(context)?;
            // Looked at after the hub's last news: what was published before a change may still be sent after it, what
            // came behind it is not.
            let changes = self.shared.admission.auth_changes();
            if self.judged != changes {
                self.judged = changes;
                self.shared
                    .check_again(&mut self.feed, self.password.as_ref());
            }
            match self.feed.step() {
                Step::Send(response) => return Ok(Poll::Ready(response)),
                Step::Read(from) => self.start_read(from),
                Step::Lookup(lookups) => self.start_lookup(&lookups, context)?,
                Step::Fail(error) => return Err(error.into()),
                Step::Idle => {
                    if !drained {
                        context.waker().wake_by_ref();
                    }
                    return Ok(Poll::Pending);
                }
            }
        }
    }

    fn complete(&self, mut response: WatchResponse) -> WatchResponse {
        let header = response.header.get_or_insert_default();
        header.cluster_id = self.shared.options.cluster_id;
        header.member_id = self.shared.options.member_id;
        header.raft_term = self.shared.keyspace().term();
        self.shared
            .gauges
            .events
            .inc_by(response.events.len() as u64);
        self.shared.gauges.tallies.sent(Call::Watch);
        response
    }

    fn count_watchers(&mut self) {
        let watchers = i64::try_from(self.feed.watchers()).unwrap_or(i64::MAX);
        if watchers != self.counted {
            self.shared.gauges.watchers.add(watchers - self.counted);
            self.counted = watchers;
        }
    }
}

impl Stream for Answers {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        // A member with wrong data tells nobody of it.
        let next = match self.shared.keyspace().check_sound() {
            Err(error) => Err(ApiError::from(error).into()),
            Ok(()) => self.next(context),
        };
        self.count_watchers();
        self.place.set(self.feed.position());
        let (catching_up, following, cursor) = self.feed.cohorts();
        self.place.set_cohorts(catching_up, following, cursor);
        match next {
            Ok(poll) => poll.map(|response| Some(Ok(self.complete(response)))),
            Err(status) => {
                self.ended = true;
                self.shared.count(status.code());
                Poll::Ready(Some(Err(status)))
            }
        }
    }
}

impl Drop for Answers {
    /// The stream is over: its watchers go with it.
    fn drop(&mut self) {
        self.lane.wakers().remove(&self.number);
        if !self.ended {
            self.shared.count(Code::Cancelled);
        }
        self.shared.gauges.watchers.sub(self.counted);
        self.shared.gauges.streams.dec();
    }
}

/// An error as a reason, in the words in which Go's gRPC shows a status: clients know it by them.
fn in_full(error: &ApiError) -> String {
    format!(
        "rpc error: code = {} desc = {error}",
        code_label(error.code())
    )
}

/// Runs a read of the scan pool when its turn comes.
async fn in_turn<T, F: Future<Output = Result<T, Error>>>(
    shared: &Shared,
    read: impl Fn() -> F,
) -> Result<T, Error> {
    let _turn = shared.reads.acquire().await;
    loop {
        match read().await {
            Err(Error::TooManyRequests) => sleep(POOL_PAUSE).await,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;
    use crate::api::testing::api;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    /// The first stream of a thread starts the relay, and may look at the hub before the relay runs for the first time. A publication
    /// between the two has to wake the stream, too.
    #[tokio::test]
    async fn publication_before_the_relay_runs_wakes_the_stream() {
        let (api, member) = api();
        let service = WatchService::new(&api, &Metrics::new(), WatchOptions::new(5, 7));
        let woken = Arc::new(Woken::default());
        let lane = service.0.lane();
        lane.wakers().insert(0, Waker::from(Arc::clone(&woken)));
        member.keyspace.put("a", "1");
        for _ in 0..8 {
            tokio::task::yield_now().await;
        }
        assert!(woken.0.load(Ordering::SeqCst));
    }
}
