//! The state machines of a host: each group has that of its kind.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::Membership;
use flotilla_machine::Outcomes;
use flotilla_machine::{Applied, ApplyError, Pause, StateMachine, TickContext};
use flotilla_machine::{Cut, SnapshotState, Tasks};
use raft_log::SnapshotRef;
use raft_log::{Entry, Index};

use super::linear::LinearMachine;
use super::options::KvOptions;
use super::state_check::CheckSink;
use super::store::Store;
use super::types::{CommandOutput, Sinks};
use crate::auth::TokenSink;
use crate::key_readers::KeyReaders;
use flotilla_engine::{Engine, EngineError};
use flotilla_proto::command::KeyspaceKind;

/// Does the same with a machine of any kind.
macro_rules! each {
    ($self:expr, $machine:ident => $work:expr) => {
        match $self {
            Self::Linear($machine) => $work,
            Self::Range($machine) => $work,
        }
    };
}

/// Applies what one group replicates.
pub enum KvStateMachine {
    /// A linear keyspace, of etcd's or of Consul's kind.
    Linear(Box<LinearMachine>),
    /// A range, or the map of all ranges.
    Range(Box<crate::ranged::RangeMachine>),
}

impl fmt::Debug for KvStateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        each!(self, machine => machine.fmt(f))
    }
}

impl KvStateMachine {
    /// Opens the linear keyspace of a group at what the engine holds of it, and tells the lessor of each lease.
    ///
    /// # Errors
    /// The engine's, a record that cannot be decoded, and a keyspace of another kind.
    pub fn open(
        kind: KeyspaceKind,
        engine: Arc<dyn Engine>,
        options: KvOptions,
        sinks: Sinks,
    ) -> Result<(Self, Arc<Store>), EngineError> {
        let (mut machine, store) = LinearMachine::open(kind, engine, options, sinks)?;
        machine.count_bytes()?;
        Ok((Self::Linear(Box::new(machine)), store))
    }

    /// The machine of a linear keyspace. A range has none of the settings below.
    pub fn linear(&mut self) -> Option<&mut LinearMachine> {
        match self {
            Self::Linear(machine) => Some(machine),
            Self::Range(_) => None,
        }
    }

    /// As [`LinearMachine::run_large_on`].
    pub fn run_large_on(&mut self, tasks: Arc<dyn Tasks>) {
        if let Some(machine) = self.linear() {
            machine.run_large_on(tasks);
        }
    }

    /// Names who hears what became of forwarded commands.
    pub fn report_forwarded(&mut self, outcomes: Arc<Outcomes<CommandOutput>>) {
        if let Some(machine) = self.linear() {
            machine.report_forwarded(outcomes);
        }
    }

    /// Names who remembers tokens; nobody does unless this is called.
    pub fn tell_tokens(&mut self, tokens: Arc<dyn TokenSink>) {
        if let Some(machine) = self.linear() {
            machine.tell_tokens(tokens);
        }
    }

    /// Names who gets a cut of the state when an entry asks for one; nobody does unless this is called.
    pub fn check_state(&mut self, checks: Arc<dyn CheckSink>) {
        if let Some(machine) = self.linear() {
            machine.check_state(checks);
        }
    }

    /// Names who reads keys of several entries at a time while that waits for the disk; unless this is called, they are read one
    /// by one.
    pub fn read_keys_with(&mut self, readers: Arc<KeyReaders>) {
        each!(self, machine => machine.read_keys_with(readers));
    }

    /// Lets a step of an install write about so many bytes; 1 MiB unless this is called.
    pub fn install_in_steps_of(&mut self, bytes: usize) {
        each!(self, machine => machine.install_in_steps_of(bytes));
    }

    /// Names who gives space back after a snapshot was installed, inline if nobody is named; and who makes counts of keys, of
    /// which there are none if nobody is.
    pub fn run_tasks_on(&mut self, tasks: Arc<dyn Tasks>) {
        if let Some(machine) = self.linear() {
            machine.run_tasks_on(tasks);
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl StateMachine for KvStateMachine {
    type Output = CommandOutput;

    fn applied(&self) -> Applied {
        each!(self, machine => machine.applied())
    }

    fn durable_index(&self) -> Index {
        each!(self, machine => machine.durable_index())
    }

    fn request_persist(&mut self) {
        each!(self, machine => machine.request_persist());
    }

    fn apply(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<Self::Output>,
    ) -> Result<(), ApplyError> {
        each!(self, machine => machine.apply(entries, membership, outputs))
    }

    fn apply_some(
        &mut self,
        entries: &[Entry],
        membership: Option<&Membership>,
        outputs: &mut Vec<Self::Output>,
        is_alone: &dyn Fn() -> bool,
    ) -> Result<usize, ApplyError> {
        each!(self, machine => machine.apply_some(entries, membership, outputs, is_alone))
    }

    fn pause(&mut self) -> Option<Pause> {
        each!(self, machine => machine.pause())
    }

    fn space_needed(&self) -> u64 {
        each!(self, machine => machine.space_needed())
    }

    fn abandon(&mut self) -> Option<CommandOutput> {
        each!(self, machine => machine.abandon())
    }

    fn preview(&mut self, entries: &[Entry]) -> bool {
        each!(self, machine => machine.preview(entries))
    }

    fn prepare(&mut self, entries: &[Entry]) {
        each!(self, machine => machine.prepare(entries));
    }

    fn tick(&mut self, context: TickContext, proposals: &mut Vec<Bytes>) {
        each!(self, machine => machine.tick(context, proposals));
    }

    fn roll_back(&mut self, error: &ApplyError, entries: &[Entry]) -> Option<CommandOutput> {
        each!(self, machine => machine.roll_back(error, entries))
    }

    fn take_failure(&mut self) -> Option<ApplyError> {
        each!(self, machine => machine.take_failure())
    }

    fn next_deadline(&self) -> Option<u64> {
        each!(self, machine => machine.next_deadline())
    }
}

impl SnapshotState for KvStateMachine {
    fn cut(&self) -> Box<dyn Cut> {
        each!(self, machine => machine.cut())
    }

    fn cut_for_stores(&self) -> Option<Box<dyn Cut>> {
        each!(self, machine => machine.cut_for_stores())
    }

    fn entry_for_stores(&self, payload: &mut Bytes) {
        each!(self, machine => machine.entry_for_stores(payload));
    }

    fn begin_install(
        &mut self,
        snapshot: &SnapshotRef,
        content: Box<dyn std::io::Read + Send>,
    ) -> Result<(), ApplyError> {
        each!(self, machine => machine.begin_install(snapshot, content))
    }

    fn install_step(&mut self) -> Result<bool, ApplyError> {
        each!(self, machine => machine.install_step())
    }

    fn install_waits(&self) -> bool {
        each!(self, machine => machine.install_waits())
    }
}
