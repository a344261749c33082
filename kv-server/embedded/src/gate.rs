//! Keeps the order of submitted writes to the same key while another member leads.
//!
//! A follower sends a write again after the leader has refused it, so writes in flight can overtake each other. The gate therefore holds
//! a write back until all earlier ones that share a key with it have their outcome. Writes to other keys stay in flight together.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The limits of the queue are those of a group's inbox.
const WAITING_MAX: usize = 16_384;
const WAITING_BYTES_MAX: usize = 16 << 20;

/// The hashes of a write's keys; `None` if it deletes a range.
pub(crate) type Touched = Option<Arc<[u64]>>;
/// Starts a write. It must not block.
type Start = Box<dyn FnOnce(Option<Pass>) + Send>;

#[derive(Default)]
pub(crate) struct Gate(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: VecDeque<(Touched, usize, Start)>,
    waiting_bytes: usize,
    in_flight: usize,
    /// Those of the writes in flight.
    keys: BTreeSet<u64>,
    has_range: bool,
    /// A thread is starting a write, and then continues with the next ones.
    is_starting: bool,
}

impl State {
    fn admits(&self, touched: &Touched) -> bool {
        match touched {
            Some(keys) => !self.has_range && !keys.iter().any(|key| self.keys.contains(key)),
            None => self.in_flight == 0,
        }
    }
}

/// Holds back the writes to the same keys until it is dropped.
pub(crate) struct Pass(Arc<Gate>, Touched);

impl Gate {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `start` when it is the write's turn, or at once and without a pass if the queue is full.
    pub(crate) fn enter(self: &Arc<Self>, touched: Touched, bytes: usize, start: Start) {
        let mut state = self.state();
        if state.waiting.len() >= WAITING_MAX || state.waiting_bytes >= WAITING_BYTES_MAX {
            drop(state);
            return start(None);
        }
        state.waiting_bytes += bytes;
        state.waiting.push_back((touched, bytes, start));
        self.start_next(state);
    }

    fn start_next<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>) {
        while !state.is_starting
            && (state.waiting.front()).is_some_and(|(touched, ..)| state.admits(touched))
            && let Some((touched, bytes, start)) = state.waiting.pop_front()
        {
            state.waiting_bytes -= bytes;
            state.in_flight += 1;
            state.keys.extend(touched.as_deref().unwrap_or_default());
            (state.has_range, state.is_starting) = (touched.is_none(), true);
            drop(state);
            start(Some(Pass(Arc::clone(self), touched)));
            state = self.state();
            state.is_starting = false;
        }
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let mut state = self.0.state();
        (state.in_flight, state.has_range) = (state.in_flight - 1, false);
        for key in self.1.as_deref().unwrap_or_default() {
            state.keys.remove(key);
        }
        self.0.start_next(state);
    }
}

#[cfg(test)]
mod tests {
    use raft_log::vfs::sim::Rng;

    use super::*;

    #[cfg(feature = "cluster")]
    #[test]
    fn writes_to_one_key_keep_their_order_while_the_leader_changes() {
        let dir = tempfile::tempdir().unwrap();
        let first = crate::Db::open(dir.path().join("first")).unwrap();
        let at = first.cluster().listen("http://127.0.0.1:0").unwrap();
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", { free }.local_addr().unwrap());
        first.cluster().add(&url).unwrap();
        let options = crate::Db::options().listen(&url).join(&at);
        let second = options.open(dir.path().join("second")).unwrap();
        let (all, mut newest) = ([first, second], 0);
        for round in 0..flotilla_effort::pick(3, 10, 100) {
            all[0].put("other", "").unwrap();
            let leader = usize::from(all[0].cluster().leader() == Some(all[1].cluster().id()));
            let submit = |n| {
                if n == 100 {
                    let to = raft_log::NodeId(all[1 - leader].cluster().id());
                    all[leader].keyspace_parts().replica().hand_over(to);
                }
                // The writes must span the change.
                std::thread::park_timeout(std::time::Duration::from_micros(200));
                let mut batch = crate::Batch::new();
                batch.put("key", "");
                all[leader].submit(batch)
            };
            let pending: Vec<_> = (0..200).map(submit).collect();
            for revision in pending.into_iter().filter_map(|write| write.wait().ok()) {
                assert!(
                    revision > newest,
                    "round {round}: {revision} after {newest}"
                );
                newest = revision;
            }
        }
        assert!(newest > 10);
    }

    #[test]
    fn writes_to_one_key_keep_their_order_in_whatever_order_they_are_applied() {
        for seed in 0..50 {
            let (mut rng, gate) = (Rng::new(seed), Arc::<Gate>::default());
            let in_flight = Arc::new(Mutex::new(Vec::<(u64, Pass)>::new()));
            let (mut newest, mut submitted, mut applied, mut most) = ([0; 8], 0, 0, 0);
            while applied < 100 {
                let count = in_flight.lock().unwrap().len();
                most = most.max(count);
                if submitted < 100 && (count == 0 || rng.chance(2, 3)) {
                    submitted += 1;
                    let touched = (!rng.chance(1, 10)).then(|| [rng.below(8), rng.below(8)].into());
                    let (all, number) = (Arc::clone(&in_flight), submitted);
                    let start =
                        move |pass: Option<_>| all.lock().unwrap().push((number, pass.unwrap()));
                    gate.enter(touched, 1, Box::new(start));
                    continue;
                }
                let (number, pass) =
                    (in_flight.lock().unwrap()).remove(rng.below(count as u64) as usize);
                for key in pass.1.as_deref().unwrap_or(&[0, 1, 2, 3, 4, 5, 6, 7]) {
                    assert!(
                        std::mem::replace(&mut newest[*key as usize], number) <= number,
                        "seed {seed}"
                    );
                }
                applied += 1;
            }
            assert!(
                most > 1,
                "seed {seed}: writes to other keys are in flight together"
            );
        }
    }
}
