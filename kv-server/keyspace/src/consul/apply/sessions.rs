//! Sessions: they hold keys as locks, and end with what they are bound to.
//!
//! A session with a time to live ends with a lease of twice that time. The end of a session releases its keys in the same entry, and
//! lock-delays begin, which are leases that nobody renews: so they survive restarts and new leaders.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_engine::EngineError;

use super::work::{LeaseStep, Stop, Work, check_name};
use crate::consul::{Behavior, CRITICAL, Entry, Item, NAME_BYTES_MAX, Row, Session, Subject, Why};
use crate::testing::{Bug, bug};
use flotilla_proto::consul::LockDelay;

/// Shorter lock-delays count as none. Some clients cannot send zero, and ask for a millisecond.
const LOCK_DELAY_MIN: Duration = Duration::from_millis(100);
/// Clients may ask for as much.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// Leases that one entry can grant before their ids are those of another entry.
const LEASES_OF_ENTRY: u64 = 1 << 20;

/// Whole seconds, rounded up: leases have no others.
fn seconds(nanos: u128) -> i64 {
    i64::try_from(nanos.div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
}

impl Work<'_> {
    /// Grants a lease. Its id comes from the index of the entry, since all members have to find the same one.
    fn grant(&mut self, ttl: i64) -> i64 {
        let first = self.entry.0.wrapping_mul(LEASES_OF_ENTRY);
        let id = |place: u64| (first.wrapping_add(place) & (u64::MAX >> 1)).cast_signed();
        let is_free = |place: &u64| id(*place) != 0 && !self.granted.contains(id(*place));
        let place = (self.last_grant + 1..).find(is_free);
        self.last_grant = place.expect("there are fewer leases than ids");
        let id = id(self.last_grant);
        self.leases.push(LeaseStep::Grant { id, ttl });
        id
    }

    /// Lets the time of all sessions begin anew: their former leases are those of another state.
    pub(super) fn begin_sessions(&mut self) {
        let timed = self
            .catalog()
            .sessions()
            .filter(|session| session.ttl_nanos > 0);
        for session in timed.cloned().collect::<Vec<_>>() {
            let lease = self.grant(seconds(2 * u128::from(session.ttl_nanos)));
            let session = Session {
                lease,
                ..Session::clone(&session)
            };
            self.put(Item::Session(Arc::new(session)));
        }
    }

    pub(super) fn create_session(
        &mut self,
        mut session: Session,
        rows: &mut Vec<Row>,
    ) -> Result<(), Stop> {
        check_name("session", session.id.as_bytes(), NAME_BYTES_MAX)?;
        if self.catalog().session(&session.id).is_some() {
            return Err(Why::SessionExists.into());
        }
        if self.catalog().node(&session.node).is_none() {
            return Err(Why::NoNode(session.node).into());
        }
        for id in session.node_checks.iter().chain(&session.service_checks) {
            match self.catalog().check(&session.node, id) {
                None => return Err(Why::NoCheck(id.clone()).into()),
                Some(check) if check.status == CRITICAL => {
                    return Err(Why::Critical(id.clone()).into());
                }
                Some(_) => {}
            }
        }
        (session.create_index, session.modify_index) = (self.index, self.index);
        session.lease = match session.ttl_nanos {
            0 => 0,
            // Clients count on it: they ask for half of the time that they mean.
            nanos => self.grant(seconds(2 * u128::from(nanos))),
        };
        let session = Arc::new(session);
        self.put(Item::Session(Arc::clone(&session)));
        self.touch_list(&Subject::Sessions, false);
        self.touch(&Subject::Node(session.node.clone()));
        rows.push(Row::Session(session));
        Ok(())
    }

    /// Ends a session, if there is one of that id: its keys are released or deleted, and what is bound to it goes.
    pub(super) fn end_session(&mut self, id: &str) -> Result<(), EngineError> {
        let Some(session) = self.catalog().session(id).cloned() else {
            return Ok(());
        };
        let mut held = match bug(Bug::SessionKeepsKeys) {
            true => Vec::new(),
            false => self.held(id, b"")?,
        };
        while let Some(last) = held.last().cloned() {
            for key in held {
                self.release(key, &session)?;
                self.relieve()?;
            }
            held = self.held(id, &last)?;
        }
        for (kind, name) in self.catalog().bound_to(id) {
            self.remove_document(kind, &name);
        }
        self.remove(&Item::Session(Arc::clone(&session)));
        if session.lease != 0 {
            self.leases.push(LeaseStep::End(session.lease));
        }
        self.touch_list(&Subject::Sessions, true);
        self.touch(&Subject::Node(session.node.clone()));
        self.relieve()
    }

    /// Unlocks or deletes a key of a session that ends.
    fn release(&mut self, key: Bytes, session: &Session) -> Result<(), EngineError> {
        let found = self.entry(&key)?;
        let Some(found) = found.filter(|found| found.entry.session == session.id) else {
            return Ok(());
        };
        self.spend(found.bytes)?;
        self.delay(&key, session.lock_delay);
        if session.behavior() == Behavior::Delete {
            self.delete_key(key, &found);
            return Ok(());
        }
        let entry = Entry {
            session: String::new(),
            modify_index: self.index,
            ..found.entry.clone()
        };
        self.put_entry(key, Some(&found), entry);
        Ok(())
    }

    /// Lets nobody take a key for a while. Delays of one entry that are as long share a lease.
    fn delay(&mut self, key: &Bytes, nanos: u64) {
        let delay = Duration::from_nanos(nanos).min(LOCK_DELAY_MAX);
        if delay < LOCK_DELAY_MIN {
            return;
        }
        let ttl = seconds(delay.as_nanos());
        let lease = match self.delays.get(&ttl) {
            Some(lease) => *lease,
            None => self.grant(ttl),
        };
        self.delays.insert(ttl, lease);
        // Without the block of the engine that it is a part of.
        let key = Bytes::copy_from_slice(key);
        self.put(Item::Delay(LockDelay { key, lease }));
    }

    /// Ends the sessions that are bound to a check.
    pub(super) fn end_sessions_of(&mut self, node: &str, check: &str) -> Result<(), EngineError> {
        let is_bound = |session: &&Arc<Session>| {
            let mut checks = session.node_checks.iter().chain(&session.service_checks);
            checks.any(|id| id == check)
        };
        let bound = self.catalog().sessions_of(node).filter(is_bound);
        let bound: Vec<_> = bound.map(|session| session.id.clone()).collect();
        bound.iter().try_for_each(|id| self.end_session(id))
    }

    /// Ends a lease that there is, and the session or the lock-delays that it stands for.
    pub(super) fn end_lease(&mut self, id: i64) -> Result<(), EngineError> {
        if let Some(session) = self.catalog().session_of_lease(id).map(str::to_owned) {
            return self.end_session(&session);
        }
        for key in self.catalog().delayed_by(id) {
            self.remove(&Item::Delay(LockDelay { key, lease: id }));
            self.relieve()?;
        }
        self.leases.push(LeaseStep::End(id));
        Ok(())
    }
}
