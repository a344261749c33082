//! This store's client of the timestamp oracle.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use multiraft::HostHandle;
use multiraft::ranged::{Numbers, Oracle, OracleMark, Timestamp};
use prost::Message;
use raft_log::Term;

use super::oracle::MapPlace;
use super::routing::wire;
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::peer::{Mark, RangeCall, range_call::Op};

/// The timestamps of this store.
#[derive(Clone)]
pub(super) struct Draws {
    pub(super) numbers: Arc<Numbers>,
    /// That of this store, once it holds the map.
    pub(super) oracle: Arc<OnceLock<Arc<Oracle<MapPlace>>>>,
    /// How many keyspaces were dropped before the newest timestamp that came from another store.
    pub(super) drops: Arc<AtomicU64>,
    /// The newest mark that came from another store.
    pub(super) heard: Arc<Mutex<Option<Mark>>>,
}

/// A longer call is not copied to add the mark.
const MARKED_BYTES_MAX: usize = 256 << 10;

fn newer(one: Option<Mark>, other: Option<Mark>) -> Option<Mark> {
    std::cmp::max_by_key(one, other, |mark| {
        mark.map(|mark| (mark.term, mark.draws, mark.next))
    })
}

impl Draws {
    pub(super) fn new(handle: &HostHandle<KvStateMachine>) -> Self {
        let drops = Arc::new(AtomicU64::new(0));
        let (for_numbers, heard_drops) = (handle.clone(), Arc::clone(&drops));
        let ask = move |count, reply: Box<dyn FnOnce(Option<Timestamp>) + Send>| {
            let drops = Arc::clone(&heard_drops);
            let answered = move |answer: Result<Bytes, _>| {
                let first = answer.ok().and_then(wire::hear).map(|heard| {
                    drops.fetch_max(heard.drops, Ordering::AcqRel);
                    heard.at
                });
                reply(first.filter(|first| *first > Timestamp::ZERO));
            };
            for_numbers.call_leader(MAP_GROUP, wire::call(Op::Draw(count)), Box::new(answered));
        };
        Self {
            numbers: Arc::new(Numbers::new(Box::new(ask))),
            oracle: Arc::default(),
            heard: Arc::default(),
            drops,
        }
    }

    /// The oracle's mark, if it is past a timestamp.
    pub(super) fn mark_past(&self, passed: Timestamp) -> Option<OracleMark> {
        self.oracle.get()?.mark(passed).or_else(|| {
            let Mark { term, draws, next } = (*self.heard())?;
            (passed.0 < next).then_some(OracleMark(Term(term), draws))
        })
    }

    fn heard(&self) -> MutexGuard<'_, Option<Mark>> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest mark that this store knows.
    pub(super) fn mark(&self) -> Option<Mark> {
        let own = self.oracle.get().and_then(|oracle| oracle.position());
        let own =
            own.map(|(OracleMark(Term(term), draws), Timestamp(next))| Mark { term, draws, next });
        newer(own, *self.heard())
    }

    pub(super) fn hear(&self, mark: Option<Mark>) {
        let mut heard = self.heard();
        *heard = newer(mark, *heard);
    }

    pub(super) fn with_mark(&self, call: Bytes) -> Bytes {
        if call.len() > MARKED_BYTES_MAX {
            return call;
        }
        let marked = RangeCall {
            mark: self.mark(),
            ..RangeCall::default()
        };
        [&call[..], &marked.encode_to_vec()].concat().into()
    }

    /// A timestamp above which a range's leader may start to accept writes. It changes the oracle's mark, which costs every range a round.
    pub(super) async fn draw(&self) -> Option<Timestamp> {
        // A member alone need not ask anybody.
        match self.oracle.get().and_then(|oracle| oracle.draw_now()) {
            Some(drawn) => Some(drawn),
            None => self.numbers.draw().await,
        }
    }
}
