//! A keyspace that this member holds a copy of: a replica that orders commands, and the state that they make. Front ends see
//! neither the engine nor the log. They also set the deadlines, by dropping a future that takes too long.
//!
//! Single keys are read where [`KeyReaders`] say, short lists that are in memory on the thread that asks, and everything else by the
//! scan pool. A read is judged before it, and refused if users or roles changed meanwhile.
//!
//! Under the CORRUPT alarm, every call that reads or changes clients' data fails, whichever front end makes it. Alarms, users, members and
//! hashes stay available, because an operator needs them for the repair. The catalog and the archive of a Consul keyspace are not checked
//! here: their reader calls [`LocalKeyspace::check_sound`].

#[cfg(feature = "full")]
mod consul;
mod leases;
#[cfg(feature = "full")]
pub(crate) mod linear;
mod response;

use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::store_members::is_store;
use flotilla_machine::{GroupStatus, HostError};
use prost::Message;
use raft_log::NodeId;

use crate::auth::{Access, AuthState, check_delete, check_txn};
use crate::key_readers::KeyReaders;
use crate::lease::Lessor;
use crate::mvcc::{self, Backlog, CommandResult, Demand, Store};
use crate::reply;
use crate::state::log_entry::changes_keys;
use crate::state::tables::alarms::changes_data;
use crate::state::write_lock::Claim;
use crate::watch::WatchHub;
use crate::{Error, Replica, ScanPool};
use flotilla_proto::command::{Command, command::Op};

const ON_A_STORE: &str =
    "this member is a store, and holds no etcd or Consul data; send the request to a voter";

/// The state of a keyspace on this member, and what follows it.
#[derive(Clone)]
pub struct LocalState {
    /// The keys, members and users as applied.
    pub store: Arc<Store>,
    /// That of the default keyspace, which knows the members.
    pub members: Arc<Store>,
    /// The deadlines of leases.
    pub lessor: Arc<Lessor>,
    /// The newest changes.
    pub events: Arc<WatchHub>,
}

impl LocalState {
    /// Of a default keyspace that nobody watches here: watches end at once.
    #[must_use]
    pub fn unwatched(store: Arc<Store>, lessor: Arc<Lessor>) -> Self {
        let events = WatchHub::new();
        events.close();
        Self {
            members: Arc::clone(&store),
            store,
            lessor,
            events: Arc::new(events),
        }
    }
}

/// A keyspace on behalf of one caller. Cheap to clone.
#[derive(Clone)]
pub struct LocalKeyspace {
    parts: Arc<Parts>,
    access: Access,
}

struct Parts {
    replica: Arc<dyn Replica>,
    member: NodeId,
    state: LocalState,
    scans: Arc<ScanPool>,
    readers: Arc<KeyReaders>,
    command_bytes_max: usize,
}

impl LocalKeyspace {
    /// The keyspace on a member, for everybody until [`Self::as_user`] says otherwise.
    #[must_use]
    pub fn new(
        replica: Arc<dyn Replica>,
        member: NodeId,
        state: LocalState,
        scans: Arc<ScanPool>,
    ) -> Self {
        let parts = Parts {
            replica,
            member,
            state,
            scans,
            readers: Arc::default(),
            command_bytes_max: usize::MAX,
        };
        Self {
            parts: Arc::new(parts),
            access: Access::default(),
        }
    }

    fn parts_mut(&mut self) -> &mut Parts {
        Arc::get_mut(&mut self.parts).expect("settings are made before the first clone")
    }

    /// The threads that read single keys while that takes long. Without them the thread that asks always does. To be called before the
    /// first clone.
    pub fn read_keys_with(&mut self, readers: Arc<KeyReaders>) {
        self.parts_mut().readers = readers;
    }

    /// Refuses longer commands. To be called before the first clone.
    pub fn limit_commands(&mut self, bytes_max: usize) {
        self.parts_mut().command_bytes_max = bytes_max;
    }

    #[inline]
    fn store(&self) -> &Arc<Store> {
        &self.parts.state.store
    }

    /// Admits a command that changes clients' data. With `true` the caller must also pass `Store::claim_space`, which reads keys.
    ///
    /// # Errors
    /// As [`Self::check_sound`], and [`Error::NoSpace`] if the disk or the quota has no room.
    #[inline]
    pub fn admit(&self, demand: Demand) -> Result<bool, Error> {
        self.check_sound()?;
        self.store().admit(demand)
    }

    /// Permissions come first, because a refusal tells how many keys there are.
    async fn claim_space(&self, op: Op) -> Result<mvcc::SpaceClaim, Error> {
        self.access.check(|state, who| match &op {
            Op::DeleteRange(delete) => check_delete(state, who, delete),
            Op::Txn(txn) => check_txn(state, who, txn, &|_| Ok(())),
            _ => Ok(()),
        })?;
        self.read(move |store| {
            let _active = store.large_writes.start();
            store.claim_space(&op)
        })
        .await
    }

    /// Reads on the scan pool.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let store = Arc::clone(self.store());
        self.parts.scans.run(move || read(&store)).await
    }

    /// Passes a preview barrier, and asks about the entries that were committed but not applied then.
    async fn preview(&self, ask: fn(&Backlog) -> bool) -> Result<bool, HostError> {
        let ((sender, receiver), lessor) = (reply::channel(), Arc::clone(&self.parts.state.lessor));
        let done =
            move |done: Result<(), HostError>| sender.send(done.map(|()| ask(&lessor.backlog)));
        self.parts.replica.preview_barrier(false, Box::new(done));
        receiver.await.unwrap_or(Err(HostError::Stopped))
    }

    /// The command as the log has it. One that the server gives by itself too always says that a caller gave this one.
    fn encode(&self, command: &Command) -> Bytes {
        let is_named = matches!(
            command.op,
            Some(Op::Compact(_) | Op::SetAlarm(_) | Op::Auth(_))
        );
        match self.access.caller() {
            Some(caller) => mvcc::call(caller, command),
            None if is_named => mvcc::call(Default::default(), command),
            None => command.encode_to_vec().into(),
        }
    }

    /// The same on behalf of another caller: reads are judged, and commands name it.
    #[must_use]
    pub fn as_user(&self, access: Access) -> Self {
        let parts = Arc::clone(&self.parts);
        Self { parts, access }
    }

    /// True while every call needs a user.
    #[must_use]
    pub fn auth_enabled(&self) -> bool {
        self.store().auth_enabled()
    }

    /// Users and roles.
    #[must_use]
    pub fn users(&self) -> Arc<AuthState> {
        self.store().auth()
    }

    /// Another number after each change of them, in this run.
    #[must_use]
    pub fn auth_changes(&self) -> u64 {
        self.store().auth_changes()
    }

    /// Has all members apply a command. Once the future has begun, dropping it leaves the outcome open.
    pub async fn commit(&self, op: Op) -> Result<CommandResult, Error> {
        let mut needs_claim = false;
        if changes_data(&op) {
            needs_claim = self.admit(Demand::of(&op))?;
            if self.may_exceed_response(&op) {
                Box::pin(self.check_response(op.clone())).await?;
            }
        }
        let command = Command::from(op);
        if command.encoded_len() > self.parts.command_bytes_max {
            return Err(Error::TooLarge);
        }
        if let Some(Op::Txn(txn)) = &command.op {
            self.store().await_responses(txn.success.len());
        }
        let payload = self.encode(&command);
        let needs_lock = command.op.as_ref().is_some_and(changes_keys);
        let mut claim = match command.op {
            Some(op) if needs_claim => Some(Box::pin(self.claim_space(op)).await?),
            _ => None,
        };
        loop {
            let lock = self.store().write_lock();
            let guard = match needs_lock.then(|| lock.try_lock(Claim::Shared(0))) {
                Some(None) => Some(Box::pin(lock.lock(Claim::Shared(0))).await?),
                taken => taken.flatten(),
            };
            let ((sender, receiver), held) = (reply::channel(), (claim.take(), guard));
            // A caller that went away needs no answer.
            let reply = Box::new(move |output| {
                drop(held);
                sender.send(output);
            });
            self.parts.replica.propose(payload.clone(), reply);
            match receiver.await.unwrap_or(Err(HostError::OutcomeUnknown))? {
                // Another member's transaction came first in the log. The lock is taken until that ends.
                Err(Error::Locked) => {}
                output => return output,
            }
        }
    }

    /// How often this member has finished work on a large write, up to how often it has started such work. If the end of one result exceeds
    /// the start of an earlier one, it was working in between, and [`Self::commit`] deserves more time.
    #[must_use]
    pub fn large_writes(&self) -> std::ops::Range<u64> {
        self.store().large_writes.counts()
    }

    /// Waits until this member has applied all that was acknowledged before the call, whoever acknowledged it.
    pub async fn fresh(&self) -> Result<(), Error> {
        if self.parts.replica.read_now() {
            return Ok(());
        }
        let (sender, receiver) = reply::channel();
        let done = Box::new(move |done| sender.send(done));
        self.parts.replica.read_barrier(done);
        let done = receiver.await.unwrap_or(Err(HostError::Stopped));
        Ok(done?)
    }

    /// Whether the users and roles are current although [`Self::fresh`] fails, because this member cannot apply its log.
    pub async fn are_users_current(&self) -> bool {
        self.preview(Backlog::changes_users).await == Ok(false)
    }

    /// Lets the leader do something that is no command: see `peer.proto`. It may be done twice.
    pub async fn ask_leader(&self, call: Bytes) -> Result<Bytes, Error> {
        let (sender, receiver) = reply::channel();
        let reply = Box::new(move |answer| sender.send(answer));
        self.parts.replica.call_leader(call, reply);
        let answer = receiver.await.unwrap_or(Err(HostError::Stopped));
        Ok(answer?)
    }

    /// Asks this member to hand its leadership over; [`Self::status`] shows what came of it.
    pub fn hand_over(&self, to: NodeId) {
        self.parts.replica.hand_over(to);
    }

    /// The group as last published.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        self.parts.replica.status()
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.parts.replica.term()
    }

    /// True when this member has no vote, and gets none by itself.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        let joins = || {
            let row = self.parts.state.members.member(self.parts.member);
            row.is_some_and(|row| row.joins_as_voter)
        };
        self.parts.replica.learns() && !joins()
    }

    /// Refuses everything while the data of this member, or of all, is known to be damaged.
    #[inline]
    pub fn check_sound(&self) -> Result<(), Error> {
        let (LocalState { store, members, .. }, member) = (&self.parts.state, self.parts.member.0);
        // Consul's API has no alarms, so those of the default keyspace apply to a datacenter too.
        match store.is_corrupt(member) || (store.is_consul() && members.is_corrupt(member)) {
            true => Err(Error::Corrupt),
            false if is_store(self.parts.member) => Err(Error::Refused(ON_A_STORE.to_owned())),
            false => Ok(()),
        }
    }
}
