//! How clients of a keyspace of Consul's kind are served.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_keyspace::Error;
use flotilla_keyspace::consul::{KeyQuery, KeysRead};
use flotilla_keyspace::mvcc::CommandOutput;
use multiraft::HostError;

use super::World;
use super::client::{ClientOp, name};
use super::serve::Done;
use crate::consul::client::number;
use crate::consul::restorer::Restorer;
use crate::consul::waiter::Waiter;
use crate::node::GROUP;

/// What clients of this kind have seen.
#[derive(Default)]
pub(super) struct Seen {
    /// The highest index of each register in an answer.
    indexes: BTreeMap<u64, u64>,
    waiters: Vec<Waiter>,
    /// The newest archive that somebody restores.
    restorer: Option<Restorer>,
}

impl Seen {
    pub(super) fn new() -> Self {
        Self {
            waiters: Waiter::all(),
            ..Self::default()
        }
    }

    /// The process of a member has ended.
    pub(super) fn cut_off(&mut self, member: usize) {
        let waiters = self.waiters.iter_mut();
        waiters.for_each(|waiter| waiter.cut_off(member));
    }

    /// Answers to clients that wait.
    pub(super) fn answers(&self) -> u64 {
        self.waiters.iter().map(Waiter::answers).sum()
    }
}

impl World {
    /// Reads a register through the leader.
    pub(super) fn read_register(&mut self, call: u64, at: usize, register: u64) {
        let node = &self.members[at].node;
        let known = self.seen.indexes.get(&register).copied().unwrap_or(0);
        let (done, store) = (self.done.clone(), Arc::clone(&node.up().store));
        let serve = Box::new(move |outcome: Result<(), HostError>| {
            let query = KeyQuery::One(name(register));
            let answer = outcome.map(|()| store.keys(&query));
            done.get().push(Done::Register {
                call,
                register,
                known,
                answer,
            });
        });
        node.up().handle.read_barrier(GROUP, serve);
    }

    /// A read has its answer. `known` is the index that somebody had seen before it began.
    pub(super) fn register_read(
        &mut self,
        call: u64,
        (register, known): (u64, u64),
        answer: Result<KeysRead, Error>,
    ) {
        let read = answer.expect("an engine in memory can be read");
        assert!(
            read.index >= known,
            "register {register} has index {}, and had index {known} before",
            read.index
        );
        let newest = self.seen.indexes.entry(register).or_default();
        *newest = read.index.max(*newest);
        let value = read.entries.first();
        self.answer(call, value.and_then(|(_, entry)| number(&entry.value)));
        self.count("linearizable reads");
    }

    /// Somebody takes an archive of what a member has, and restores it.
    pub(super) fn restore(&mut self, at: usize) {
        let node = &self.members[at].node;
        if !node.is_up() {
            return;
        }
        let restorer = Restorer::new(&node.up().store, self.next_call + 1);
        self.seen.restorer = Some(restorer);
        self.restore_step(at);
    }

    /// An answer came: perhaps to a step of the restore.
    pub(super) fn restore_on(&mut self, call: u64, output: &CommandOutput) {
        let restorer = self.seen.restorer.as_ref();
        if let Some(restorer) = restorer.filter(|restorer| restorer.goes_on(call, output)) {
            if restorer.finishes() {
                self.count("archives restored");
            }
            let at = self.clients.below(self.members.len() as u64) as usize;
            self.restore_step(at);
        }
    }

    /// Asks a member for the next step.
    fn restore_step(&mut self, at: usize) {
        let Some(restorer) = &mut self.seen.restorer else {
            return;
        };
        let writes = restorer.writes().to_vec();
        let Some(step) = restorer.next(self.next_call) else {
            self.seen.restorer = None;
            return;
        };
        for (register, action) in writes {
            // Nobody is told what was there before.
            self.histories.sent(register, action);
        }
        self.ask(at, ClientOp::Command(step));
    }

    /// Clients that wait take what a member has for them.
    pub(super) fn wait(&mut self, at: usize) {
        let store = &self.members[at].node.up().store;
        for waiter in &mut self.seen.waiters {
            if let Err(text) = waiter.take(at, store) {
                panic!("at member {}: {text}", at + 1);
            }
        }
    }

    /// Nothing changes any more: all that wait have the newest answer.
    pub(super) fn check_waiters(&mut self) {
        for (at, member) in self.members.iter().enumerate() {
            if !member.node.is_up() {
                continue;
            }
            for waiter in &mut self.seen.waiters {
                if let Err(text) = waiter.rests(at, &member.node.up().store) {
                    panic!("at member {}: {text}", at + 1);
                }
            }
        }
    }
}
