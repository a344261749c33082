//! A client that waits for a change, has an answer, and asks again; as the front end serves it. It asks whichever member runs, without a
//! read barrier: a member that lags has nothing new for it.

use std::fmt::Write as _;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use flotilla_keyspace::consul::{Follower, KeyQuery, News, Subject};
use flotilla_keyspace::mvcc::Store;

use super::client::LOCKS;
use crate::checkers::Verdict;
use crate::world::client::name;

/// Answers that it takes in one look at most.
const ANSWERS_MAX: usize = 1_000;

/// See the module.
pub(crate) struct Waiter {
    subject: Subject,
    /// Of the last answer; 0 before the first.
    index: u64,
    body: String,
    member: Option<usize>,
    /// While it waits.
    follower: Option<Follower>,
    answers: u64,
}

impl Waiter {
    /// Some clients, each with something else to wait for.
    #[must_use]
    pub(crate) fn all() -> Vec<Self> {
        let subjects = [
            Subject::Key(name(0)),
            Subject::Key(name(1)),
            Subject::Tree(LOCKS.into()),
            Subject::Tree("".into()),
            Subject::Nodes,
            Subject::Node("1".to_owned()),
            Subject::Service("web".to_owned()),
            Subject::ServiceNames,
            Subject::Sessions,
        ];
        let waiter = |subject| Self {
            subject,
            index: 0,
            body: String::new(),
            member: None,
            follower: None,
            answers: 0,
        };
        subjects.map(waiter).into()
    }

    /// Answers that it has had.
    #[must_use]
    pub(crate) fn answers(&self) -> u64 {
        self.answers
    }

    /// The process of a member has ended.
    pub(crate) fn cut_off(&mut self, member: usize) {
        if self.member == Some(member) {
            (self.member, self.follower) = (None, None);
        }
    }

    /// Takes what a member has for it. One that waits elsewhere stays there.
    ///
    /// # Errors
    /// When an index falls, or a change is missed.
    pub(crate) fn take(&mut self, member: usize, store: &Store) -> Verdict {
        if *self.member.get_or_insert(member) != member {
            return Ok(());
        }
        for _ in 0..ANSWERS_MAX {
            let is_answered = match &mut self.follower {
                None => self.ask(store)?,
                Some(follower) => match poll(follower) {
                    None => return Ok(()),
                    Some(News::Changes(changes)) => {
                        let mut changes = changes.iter();
                        changes.any(|change| change.concerns(&self.subject)) && self.read(store)?
                    }
                    Some(News::Everything) => self.read(store)?,
                    Some(News::Closed) => return Err("nobody has closed the changes".to_owned()),
                },
            };
            if is_answered {
                self.follower = None;
                self.answers += 1;
            }
        }
        Err("a client that waits does not come to rest".to_owned())
    }

    /// Waits from now on, and looks whether there is something new already.
    fn ask(&mut self, store: &Store) -> Result<bool, String> {
        let changes = store.changes();
        self.follower = Some(changes.follow());
        if changes.newest() < self.index {
            return Ok(false);
        }
        let (index, body) = look(store, &self.subject);
        if self.index > 0 && changes.changed_since(&self.subject, self.index) == Some(false) {
            let (subject, last) = (&self.subject, self.index);
            return match body == self.body {
                true => Ok(false),
                false => Err(format!(
                    "a client that waits for {subject:?} is told of no change since {last}, and there was one at {index}"
                )),
            };
        }
        self.read(store)
    }

    fn read(&mut self, store: &Store) -> Result<bool, String> {
        let (index, body) = look(store, &self.subject);
        if index > self.index {
            (self.index, self.body) = (index, body);
            return Ok(true);
        }
        let lags = store.changes().newest() < self.index;
        if lags || (index, &body) == (self.index, &self.body) {
            return Ok(false);
        }
        let (subject, last) = (&self.subject, self.index);
        Err(format!(
            "{subject:?} had index {last}, and has index {index} with {body} instead of {}",
            self.body
        ))
    }

    /// Nothing changes any more: it must have the newest answer.
    ///
    /// # Errors
    /// When it has another one.
    pub(crate) fn rests(&mut self, member: usize, store: &Store) -> Verdict {
        self.take(member, store)?;
        let (index, body) = look(store, &self.subject);
        let lags = store.changes().newest() < self.index;
        if self.member != Some(member) || lags || body == self.body {
            return Ok(());
        }
        let (subject, last) = (&self.subject, self.index);
        Err(format!(
            "a client waits for {subject:?} since {last}, and has missed the change at {index}"
        ))
    }
}

fn poll(follower: &mut Follower) -> Option<News> {
    match pin!(follower.next()).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(news) => Some(news),
        Poll::Pending => None,
    }
}

/// An answer, and its index.
fn look(store: &Store, subject: &Subject) -> (u64, String) {
    let keys = |query| {
        let read = store.keys(&query).expect("an engine in memory can be read");
        (read.index, format!("{:?}", read.entries))
    };
    let catalog = store.catalog();
    let mut body = String::new();
    match subject {
        Subject::Key(key) => return keys(KeyQuery::One(key.clone())),
        Subject::Tree(prefix) => return keys(KeyQuery::Tree(prefix.clone())),
        Subject::Nodes => {
            for node in catalog.nodes() {
                write!(body, "{node:?}").expect("a string takes all");
            }
        }
        Subject::Node(node) => {
            let checks: Vec<_> = catalog.checks_of(node).collect();
            let services: Vec<_> = catalog.services_of(node).collect();
            body = format!("{:?} {checks:?} {services:?}", catalog.node(node));
        }
        Subject::Service(name) => {
            for service in catalog.instances(name) {
                let checks: Vec<_> = catalog.checks_of(&service.node).collect();
                let node = catalog.node(&service.node);
                write!(body, "{service:?} {node:?} {checks:?}").expect("a string takes all");
            }
        }
        Subject::ServiceNames => body = format!("{:?}", catalog.service_names()),
        Subject::Sessions => {
            for session in catalog.sessions() {
                write!(body, "{session:?}").expect("a string takes all");
            }
        }
        Subject::EveryNode | Subject::EveryService | Subject::Checks | Subject::Documents(_) => {
            panic!("nobody waits for {subject:?}")
        }
    }
    (catalog.index_of(subject), body)
}
