//! The thread that runs checks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::select;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::book::{Book, Job, Key, News};
use super::connect::Connector;
use super::{Definition, Kind, Outcome, Probe, Results, Scripts, Status, grpc, http, script, tcp};

/// Probes at once. More that are due wait for one to end.
const PROBES_MAX: usize = 256;
/// Threads that wait for the system. Name lookups have their own.
const LOOKUPS_MAX: usize = 8;
/// Probes that are due within it begin together: the thread wakes less often.
const STEP: Duration = Duration::from_millis(20);
/// The first probe of a new check comes within this time, or its interval if that is shorter.
const FIRST_WITHIN: Duration = Duration::from_secs(1);

/// Work beside the checks, on their thread.
type Beside = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Checks, and the thread that runs them once it is started. It ends when this is dropped.
pub(crate) struct Runner {
    shared: Arc<Shared>,
    thread: Mutex<Option<Thread>>,
}

struct Thread {
    /// Dropped to stop it.
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

/// The checks of one agent.
#[derive(Clone)]
pub(crate) struct Checks {
    shared: Arc<Shared>,
    agent: u32,
}

struct Shared {
    state: Mutex<State>,
    /// Something may be due sooner than the thread knows.
    changed: Notify,
    connector: Connector,
    scripts: Scripts,
    /// The commands that this process has read in its files; none until it has read them.
    of_files: watch::Sender<Option<BTreeSet<Vec<String>>>>,
    begun: Instant,
}

#[derive(Default)]
struct State {
    book: Book,
    agents: BTreeMap<u32, Arc<dyn Results>>,
}

impl Runner {
    /// Without checks, and without a thread.
    pub(crate) fn new(scripts: Scripts) -> Self {
        let shared = Shared {
            state: Mutex::default(),
            changed: Notify::new(),
            connector: Connector::default(),
            scripts,
            of_files: watch::Sender::default(),
            begun: Instant::now(),
        };
        Self {
            shared: Arc::new(shared),
            thread: Mutex::default(),
        }
    }

    /// Starts the thread, which does something else too.
    ///
    /// # Errors
    /// It cannot be started, or has been already.
    pub(crate) fn start(&self, beside: Vec<Beside>) -> io::Result<()> {
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if thread.is_some() {
            return Err(io::Error::other("health checks are already running"));
        }
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(LOOKUPS_MAX)
            .thread_name("flotilla-lookup")
            .build()?;
        let (stop, stopped) = oneshot::channel();
        let work = run(Arc::clone(&self.shared), stopped);
        let builder = std::thread::Builder::new().name("flotilla-checks".to_owned());
        let spawned = builder.spawn(move || {
            for work in beside {
                runtime.spawn(work);
            }
            runtime.block_on(work);
            // A lookup that the system does not answer holds up nobody.
            runtime.shutdown_background();
        });
        *thread = Some(Thread {
            stop,
            thread: spawned?,
        });
        Ok(())
    }

    /// The place for the checks of one more agent.
    pub(crate) fn join(&self, results: Arc<dyn Results>) -> Checks {
        let mut state = self.shared.lock();
        let last = state.agents.last_key_value();
        let agent = last.map_or(0, |(last, _)| last + 1);
        state.agents.insert(agent, results);
        drop(state);
        Checks {
            shared: Arc::clone(&self.shared),
            agent,
        }
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        let thread = self.thread.get_mut();
        let thread = thread.unwrap_or_else(PoisonError::into_inner).take();
        if let Some(Thread { stop, thread }) = thread {
            drop(stop);
            if thread.join().is_err() {
                tracing::error!("the thread that runs health checks panicked");
            }
        }
    }
}

impl Checks {
    /// Takes up a check as the catalog has it, or its new definition; one that is known goes on. A new check is probed within a second,
    /// an old one, which has a status already, within its interval.
    pub(crate) fn put(&self, check: &str, definition: Definition, known: Outcome, is_new: bool) {
        let interval = match &definition.kind {
            Kind::Heard { .. } => Duration::ZERO,
            Kind::Probed { interval, .. } if is_new => FIRST_WITHIN.min(*interval),
            Kind::Probed { interval, .. } => *interval,
        };
        // Without random numbers all begin at once, which is no harm to a result.
        let share = getrandom::u32().unwrap_or_default();
        let first = interval.mul_f64(f64::from(share) / f64::from(u32::MAX));
        let key = self.key(check);
        self.change(|book, now, news| book.put(key, definition, known, first, now, news));
        self.shared.changed.notify_one();
    }

    /// Notes commands that this member's files have. Under [`Scripts::OfFiles`] no others run.
    pub(crate) fn allow_scripts(&self, commands: impl Iterator<Item = Vec<String>>) {
        let of_files = &self.shared.of_files;
        of_files.send_modify(|known| known.get_or_insert_default().extend(commands));
    }

    /// Forgets a check.
    pub(crate) fn remove(&self, check: &str) {
        let key = self.key(check);
        self.shared.lock().book.remove(&key);
    }

    /// What is known of a check now: the catalog may hear of it later, or not have it yet.
    pub(crate) fn current(&self, check: &str) -> Option<Outcome> {
        let key = self.key(check);
        self.shared.lock().book.current(&key).cloned()
    }

    /// The result of a TTL check with the time that it has left; none if it has expired, or has no TTL.
    pub(crate) fn unexpired(&self, check: &str) -> Option<(Outcome, Duration)> {
        let key = self.key(check);
        self.change(|book, now, _| {
            Some((
                book.current(&key)?.clone(),
                book.expiry(&key)?.checked_sub(now)?,
            ))
        })
    }

    /// Leaves a TTL check at most this time.
    pub(crate) fn expire_within(&self, check: &str, rest: Duration) {
        let key = self.key(check);
        self.change(|book, now, _| book.expire_by(&key, now + rest));
        self.shared.changed.notify_one();
    }

    /// Reports the current result of a check again, in order with its other results.
    pub(crate) fn report(&self, check: &str) {
        let key = self.key(check);
        self.change(|book, _, news| {
            let current = book.current(&key).cloned();
            news.extend(current.map(|outcome| News::Changed(key, outcome)));
        });
    }

    /// Takes a result from elsewhere; false if there is no such check, or if it is probed.
    pub(crate) fn hear(&self, check: &str, outcome: Outcome) -> bool {
        let key = self.key(check);
        let is_heard = self.change(|book, now, news| book.hear(&key, outcome, now, news));
        self.shared.changed.notify_one();
        is_heard
    }

    fn key(&self, check: &str) -> Key {
        (self.agent, check.into())
    }

    fn change<T>(&self, change: impl FnOnce(&mut Book, Duration, &mut Vec<News>) -> T) -> T {
        self.shared.change(change)
    }
}

impl Shared {
    /// No call leaves it half changed.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Refuses a command that has to be in this member's files and is not. The mark in a stored definition proves nothing: a restored
    /// archive brings definitions from elsewhere.
    async fn check_origin(&self, command: &[String]) -> Result<(), String> {
        if self.scripts != Scripts::OfFiles {
            return Ok(());
        }
        let mut of_files = self.of_files.subscribe();
        let known = of_files.wait_for(Option::is_some).await;
        let is_own = known.is_ok_and(|known| known.iter().any(|all| all.contains(command)));
        let text = "the script is not in any configuration file of this server: define the check there, or deregister it";
        is_own.then_some(()).ok_or_else(|| text.to_owned())
    }

    /// Changes the book, and tells the agents what that came to.
    fn change<T>(&self, change: impl FnOnce(&mut Book, Duration, &mut Vec<News>) -> T) -> T {
        let mut news = Vec::new();
        let mut state = self.lock();
        let changed = change(&mut state.book, self.now(), &mut news);
        // Under the lock: two results of a check are told in their order.
        for news in news {
            let (News::Changed((agent, _), _) | News::Overdue((agent, _))) = &news;
            let Some(results) = state.agents.get(agent) else {
                continue;
            };
            match &news {
                News::Changed((_, check), outcome) => results.changed(check, outcome),
                News::Overdue((_, check)) => results.overdue(check),
            }
        }
        changed
    }
}

async fn run(shared: Arc<Shared>, mut stopped: oneshot::Receiver<()>) {
    let (mut probes, mut jobs) = (JoinSet::new(), HashMap::new());
    loop {
        let next = shared.change(|book, now, news| {
            book.pass(now, news);
            while probes.len() < PROBES_MAX
                && let Some(job) = book.begin(now)
            {
                let task = probes.spawn(probe(Arc::clone(&shared), job.clone()));
                jobs.insert(task.id(), job);
            }
            book.next(probes.len() < PROBES_MAX)
        });
        let is_due = sleep_until(shared.begun + next.map_or(Duration::ZERO, step));
        select! {
            () = is_due, if next.is_some() => {}
            () = shared.changed.notified() => {}
            Some(done) = probes.join_next_with_id() => {
                finish(&shared, &mut jobs, done);
                while let Some(done) = probes.try_join_next_with_id() {
                    finish(&shared, &mut jobs, done);
                }
            }
            _ = &mut stopped => return,
        }
    }
}

/// The end of the step that a time is in.
fn step(at: Duration) -> Duration {
    let nanos = at.as_nanos().next_multiple_of(STEP.as_nanos());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

fn finish(shared: &Shared, jobs: &mut HashMap<Id, Job>, done: Result<(Id, Outcome), JoinError>) {
    let (id, outcome) = done.unwrap_or_else(|error| {
        let output = "the check could not run because of an internal server error";
        (error.id(), Outcome::new(Status::Critical, output))
    });
    let job = jobs.remove(&id).expect("each probe has a job");
    shared.change(|book, now, news| book.finish(&job, outcome, now, news));
}

async fn probe(shared: Arc<Shared>, job: Job) -> Outcome {
    let connector = &shared.connector;
    let deadline = Instant::now() + job.timeout;
    let probe = async {
        match &*job.probe {
            Probe::Http(of) => http::probe(of, job.output_max, deadline, connector).await,
            Probe::Tcp(of) => tcp::probe(of, connector).await,
            Probe::Grpc(of) => grpc::probe(of, connector).await,
            Probe::Script(of) => {
                shared.check_origin(&of.command).await?;
                script::probe(of, job.output_max, shared.scripts).await
            }
        }
    };
    // At the deadline the probe is polled first, so an HTTP probe that waits only for the body still reports its status.
    let outcome = timeout_at(deadline, probe).await;
    let outcome = outcome.unwrap_or_else(|_| Err(format!("no result after {:?}", job.timeout)));
    outcome.unwrap_or_else(|error| Outcome::new(Status::Critical, error))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::super::{OUTPUT_MAX, TcpProbe, Thresholds};
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(20);

    struct Told(Sender<(String, Status)>);

    impl Results for Told {
        fn changed(&self, check: &str, outcome: &Outcome) {
            // A test that has ended hears nothing.
            let _ = self.0.send((check.to_owned(), outcome.status));
        }

        fn overdue(&self, _: &str) {}
    }

    fn joined(runner: &Runner) -> (Checks, Receiver<(String, Status)>) {
        let (sender, told) = channel();
        (runner.join(Arc::new(Told(sender))), told)
    }

    fn tcp(port: u16, timeout: Duration) -> Definition {
        let probe = Probe::Tcp(TcpProbe {
            host: "localhost".to_owned(),
            port,
            tls: None,
        });
        Definition {
            kind: Kind::Probed {
                probe: Arc::new(probe),
                interval: Duration::from_millis(10),
                timeout,
                thresholds: Thresholds::default(),
                output_max: OUTPUT_MAX,
            },
            deregister_after: None,
        }
    }

    #[test]
    fn each_agent_hears_of_its_checks_as_they_change() {
        let runner = Runner::new(Scripts::Never);
        runner.start(Vec::new()).unwrap();
        let ((one, told), (other, nothing)) = (joined(&runner), joined(&runner));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let known = Outcome::new(Status::Critical, "");
        one.put("a", tcp(port, PATIENCE), known.clone(), true);
        assert_eq!(
            told.recv_timeout(PATIENCE),
            Ok(("a".to_owned(), Status::Passing))
        );
        drop(listener);
        assert_eq!(
            told.recv_timeout(PATIENCE),
            Ok(("a".to_owned(), Status::Critical))
        );
        assert!(one.current("a").is_some() && other.current("a").is_none());
        one.remove("a");
        assert!(one.current("a").is_none());
        drop(runner);
        assert!(nothing.try_recv().is_err());
    }

    #[test]
    fn step_ends_behind_its_time_also_after_years() {
        for begin in [Duration::ZERO, Duration::from_secs(10 * 365 * 86_400)] {
            assert_eq!(step(begin), begin);
            assert_eq!(step(begin + Duration::from_nanos(1)), begin + STEP);
        }
    }

    #[test]
    fn silence_and_results_from_elsewhere_are_told() {
        let runner = Runner::new(Scripts::Never);
        runner.start(Vec::new()).unwrap();
        let (checks, told) = joined(&runner);
        let definition = Definition {
            kind: Kind::Heard {
                ttl: Some(Duration::from_millis(10)),
            },
            deregister_after: None,
        };
        let known = Outcome::new(Status::Critical, "");
        checks.put("a", definition, known, true);
        assert!(checks.hear("a", Outcome::new(Status::Warning, "")));
        assert!(!checks.hear("b", Outcome::new(Status::Warning, "")));
        for status in [Status::Warning, Status::Critical] {
            assert_eq!(told.recv_timeout(PATIENCE), Ok(("a".to_owned(), status)));
        }
    }
}
