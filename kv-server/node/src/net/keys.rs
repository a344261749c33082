//! Decides whether a connection leads to the member that it names.
//!
//! Each data directory has a private key, and each member pins the others' public keys in `PEERS`. No key enters the log or a backup.
//! A key is pinned only if its member has a peer certificate or the shared secret, or was reached at the URL that root has added. With
//! access control, a caller without a pin needs the same; without it, that caller is believed.
//!
//! Older versions have no key, and ignore the shared secret. So until all members have [`Level::SAFE_DEFAULTS`], a member that has run
//! before needs neither. A protected cluster records that level as soon as it can.

use std::sync::PoisonError;

use multiraft::transport::{Denial, Evidence, Key};
use raft_log::NodeId;
use tracing::warn;

use super::book::other_disk;
use flotilla_local::membership::levels::Level;
use flotilla_local::membership::peers::{Content, PeerBook};

/// The part of the book that holds the members' keys.
pub(crate) trait KeyBook {
    /// This member's key, which the first call creates durably. On a full disk there is none yet.
    fn private_key(&self) -> Option<Key>;

    /// As [`StoreGate::authenticate`](multiraft::transport::StoreGate::authenticate). `is_protected` says whether access control is on.
    fn authenticate(
        &self,
        member: NodeId,
        evidence: &Evidence,
        is_protected: bool,
    ) -> Result<(), Denial>;
}

impl KeyBook for PeerBook {
    fn private_key(&self) -> Option<Key> {
        let mut content = self.lock();
        if content.private_key.is_none() {
            let mut key = Key::default();
            getrandom::fill(&mut key).ok()?;
            let changed = Content {
                private_key: Some(key),
                ..content.clone()
            };
            // The next connection retries.
            self.change(&mut content, changed).ok()?;
        }
        content.private_key
    }

    fn authenticate(
        &self,
        member: NodeId,
        evidence: &Evidence,
        is_protected: bool,
    ) -> Result<(), Denial> {
        let mut content = self.lock();
        let known = content.peers.get(&member).and_then(|peer| peer.store);
        if let Some((store, known)) = evidence.store.zip(known).filter(|(a, b)| a != b) {
            return Err(Denial::Refused(other_disk(member, store, known)));
        }
        let is_verified = evidence.is_dialled || evidence.has_credential;
        // A member that has just joined or returned learns the cluster's level from its first hello.
        let told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let level_counts = is_verified || !is_protected || !told.is_empty();
        drop(told);
        let may_be_older = content.level < Level::SAFE_DEFAULTS && known.is_some();
        let pinned = content.keys.get(&member).copied();
        let refuse = |why: &str| Err(Denial::Refused(format!("member {:x} {why}", member.0)));
        if may_be_older && !level_counts && (pinned.is_none() || pinned != evidence.key) {
            return Err(Denial::NotDialled);
        }
        if !may_be_older {
            if evidence.lacks_secret {
                return refuse(
                    "has not proved the `encrypt` key; configure it, or upgrade that member",
                );
            }
            match pinned {
                Some(_) if evidence.key.is_none() => return refuse("has not proved its key"),
                Some(_) if evidence.key != pinned => {
                    return refuse(
                        "has proved another key than before; if it has lost its file PEERS, remove the member and add it again",
                    );
                }
                None if is_protected && !is_verified => {
                    return Err(Denial::NotDialled);
                }
                _ => {}
            }
        }
        let is_new = is_verified && evidence.key != pinned;
        let Some(key) = evidence.key.filter(|_| is_new) else {
            return Ok(());
        };
        let mut changed = content.clone();
        changed.keys.insert(member, key);
        // A key belongs to one data directory.
        changed.peers.entry(member).or_default().store = evidence.store;
        if let Err(error) = self.change(&mut content, changed) {
            warn!(%member, %error, "cannot save the key of a member yet");
            // The next change of the file saves it. `admit` refuses a directory that is not recorded.
            if known.is_some() {
                content.keys.insert(member, key);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raft_log::StoreId;
    use raft_log::vfs::SimFs;
    use raft_log::vfs::sim::CrashKind;

    use super::*;
    use crate::net::book::MemberBook;

    const MEMBER: NodeId = NodeId(2);

    fn caller(key: Option<u8>) -> Evidence {
        Evidence {
            store: Some(StoreId(20)),
            key: key.map(|byte| [byte; 32]),
            ..Evidence::default()
        }
    }

    fn dialled(key: Option<u8>) -> Evidence {
        Evidence {
            is_dialled: true,
            ..caller(key)
        }
    }

    fn new_book(fs: &SimFs, level: Level) -> PeerBook {
        let content = Content {
            level,
            ..Content::default()
        };
        PeerBook::begin(&fs.shared(), Path::new("/"), content).unwrap()
    }

    #[test]
    fn new_member_of_a_protected_cluster_needs_its_address_or_a_credential() {
        for level in [Level(0), Level::SAFE_DEFAULTS] {
            let first = |evidence, is_protected| {
                new_book(&SimFs::new(1), level).authenticate(MEMBER, &evidence, is_protected)
            };
            for key in [None, Some(1)] {
                assert_eq!(first(caller(key), true), Err(Denial::NotDialled));
                assert_eq!(first(caller(key), false), Ok(()));
                assert_eq!(first(dialled(key), true), Ok(()));
                let mut evidence = caller(key);
                evidence.has_credential = true;
                assert_eq!(first(evidence, true), Ok(()));
                (evidence.is_dialled, evidence.lacks_secret) = (true, true);
                assert!(matches!(first(evidence, false), Err(Denial::Refused(_))));
            }
        }
    }

    #[test]
    fn keys_survive_a_power_loss_and_admit_nobody_else() {
        let fs = SimFs::new(1);
        let book = new_book(&fs, Level::SAFE_DEFAULTS);
        let own = book.private_key().unwrap();
        book.authenticate(MEMBER, &dialled(Some(1)), true).unwrap();
        fs.crash(CrashKind::Power);
        let book = PeerBook::open(&fs.shared(), Path::new("/"));
        let book = book.unwrap().unwrap();
        assert_eq!(book.private_key(), Some(own));
        for is_protected in [false, true] {
            for other in [
                caller(None),
                caller(Some(2)),
                dialled(None),
                dialled(Some(2)),
            ] {
                let denial = book.authenticate(MEMBER, &other, is_protected);
                assert!(matches!(denial, Err(Denial::Refused(_))), "{other:?}");
            }
            assert_eq!(
                book.authenticate(MEMBER, &caller(Some(1)), is_protected),
                Ok(())
            );
        }
    }

    #[test]
    fn unverified_caller_cannot_lock_a_member_out() {
        for level in [Level::FLOOR, Level::SAFE_DEFAULTS] {
            let book = new_book(&SimFs::new(1), level);
            book.admit(MEMBER, StoreId(20), None).unwrap();
            book.authenticate(MEMBER, &caller(Some(9)), false).unwrap();
            book.lock().level = Level::SAFE_DEFAULTS;
            assert_eq!(book.authenticate(MEMBER, &dialled(Some(1)), true), Ok(()));
            assert!(book.authenticate(MEMBER, &caller(Some(9)), true).is_err());
        }
    }

    #[test]
    fn member_that_has_run_needs_no_proof_until_the_upgrade_is_finished() {
        let book = new_book(&SimFs::new(1), Level::FLOOR);
        book.admit(MEMBER, StoreId(20), None).unwrap();
        let older = Evidence {
            lacks_secret: true,
            ..caller(None)
        };
        for evidence in [older, caller(None), caller(Some(9))] {
            assert!(
                book.authenticate(MEMBER, &evidence, true).is_err(),
                "before any hello"
            );
        }
        book.admit_level(MEMBER, Level::FLOOR.0).unwrap();
        for evidence in [older, caller(Some(9)), dialled(Some(1)), caller(Some(9))] {
            assert_eq!(book.authenticate(MEMBER, &evidence, true), Ok(()));
        }
        book.lock().level = Level::SAFE_DEFAULTS;
        assert!(book.authenticate(MEMBER, &older, true).is_err());
        assert!(book.authenticate(MEMBER, &caller(Some(9)), true).is_err());
        assert_eq!(book.authenticate(MEMBER, &caller(Some(1)), true), Ok(()));
    }
}
