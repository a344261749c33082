//! A lock belongs to a session that there is, and passes to another one only after the lock-delay of a session that ended while it held it.
//!
//! Source: Consul's documentation of sessions: "If the session is invalidated, the lock is released", and during the lock-delay "previously
//! held locks are prevented from being acquired", so that its former holder has time to notice. The number of the lock rises with each holder,
//! which makes it a fencing token.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::consul::{Catalog, Entry};
use flotilla_proto::command::command::Op;

use super::Verdict;

/// What is known of the locks after the newest entry.
#[derive(Debug, Default)]
pub(crate) struct LockSafety {
    keys: BTreeMap<Bytes, Entry>,
    catalog: Arc<Catalog>,
    /// Keys whose delay is not over, with the entry that granted its lease.
    delayed: BTreeMap<Bytes, u64>,
    taken: u64,
    lost: u64,
}

impl LockSafety {
    /// An entry was applied, and these are the locks and the catalog after it.
    ///
    /// # Errors
    /// When a lock is held that cannot be.
    pub(crate) fn applied(
        &mut self,
        index: u64,
        op: Option<&Op>,
        locks: Vec<(Bytes, Entry)>,
        catalog: Arc<Catalog>,
    ) -> Verdict {
        if let Some(Op::LeaseExpire(expire)) = op {
            let is_over = |granted: u64| {
                let mut items = expire.items.iter();
                items.any(|item| item.granted_index == granted)
            };
            self.delayed.retain(|_, granted| !is_over(*granted));
        }
        let keys: BTreeMap<_, _> = locks.into_iter().collect();
        for (key, entry) in &keys {
            if entry.session.is_empty() {
                continue;
            }
            let (session, before) = (&entry.session, self.keys.get(key));
            if catalog.session(session).is_none() {
                return Err(format!(
                    "after entry {index} session {session} holds {key:?}, and there is no such session"
                ));
            }
            if before.is_some_and(|before| before.session == *session) {
                continue;
            }
            if let Some(granted) = self.delayed.get(key) {
                return Err(format!(
                    "entry {index} gives {key:?} to session {session} before the delay from entry {granted} on is over"
                ));
            }
            let former = before.filter(|before| before.create_index == entry.create_index);
            if entry.lock_index <= former.map_or(0, |former| former.lock_index) {
                return Err(format!(
                    "entry {index} gives {key:?} to another session under an old number"
                ));
            }
            self.taken += 1;
        }
        for (key, before) in &self.keys {
            let session = self.catalog.session(&before.session);
            let ended = session.filter(|session| catalog.session(&session.id).is_none());
            if ended.is_some_and(|session| session.lock_delay > 0) {
                self.delayed.insert(key.clone(), index);
                self.lost += 1;
            }
        }
        (self.keys, self.catalog) = (keys, catalog);
        Ok(())
    }

    /// An archive is the state from now on: what was true before it says nothing of its locks.
    #[must_use]
    pub(crate) fn restored(&self) -> Self {
        Self {
            taken: self.taken,
            lost: self.lost,
            ..Self::default()
        }
    }

    /// Locks that were taken, and those that were lost with their session.
    #[must_use]
    pub(crate) fn seen(&self) -> (u64, u64) {
        (self.taken, self.lost)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_keyspace::consul::{Row, Session};
    use flotilla_proto::command::{LeaseExpire, lease_expire};

    use super::*;

    fn lock(session: &str, lock_index: u64) -> Vec<(Bytes, Entry)> {
        let entry = Entry {
            session: session.to_owned(),
            lock_index,
            ..Entry::default()
        };
        vec![("l".into(), entry)]
    }

    fn sessions(ids: &[&str]) -> Arc<Catalog> {
        let session = |id: &&str| {
            Row::Session(Arc::new(Session {
                id: (*id).to_owned(),
                lock_delay: 1,
                ..Session::default()
            }))
        };
        Arc::new(Catalog::with(ids.iter().map(session)))
    }

    #[test]
    fn lock_of_nobody_and_one_within_its_delay_are_refused() {
        let mut locks = LockSafety::default();
        assert_eq!(
            locks.applied(1, None, lock("a", 1), sessions(&["a"])),
            Ok(())
        );
        let gone = locks.applied(2, None, lock("a", 1), sessions(&["b"]));
        assert!(gone.unwrap_err().contains("no such session"));
        assert_eq!(
            locks.applied(2, None, lock("", 1), sessions(&["b"])),
            Ok(())
        );
        let early = locks.applied(3, None, lock("b", 2), sessions(&["b"]));
        assert!(early.unwrap_err().contains("before the delay"));
        let item = lease_expire::Item {
            id: 1,
            granted_index: 2,
        };
        let over = Op::LeaseExpire(LeaseExpire { items: vec![item] });
        assert_eq!(
            locks.applied(3, Some(&over), lock("", 1), sessions(&["b"])),
            Ok(())
        );
        let old = locks.applied(4, None, lock("b", 1), sessions(&["b"]));
        assert!(old.unwrap_err().contains("old number"));
        assert_eq!(
            locks.applied(4, None, lock("b", 2), sessions(&["b"])),
            Ok(())
        );
        assert_eq!(locks.seen(), (2, 1));
    }
}
