//! A group without a network: which store leads, what is in the log, and how far each store has come. A store may take itself for the
//! leader when another one leads already.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use multiraft::ranged::{Fate, Settled};
use raft_log::Term;

use super::schedule::Schedule;

/// What a group replicates.
pub(super) trait Machine: Clone + Default + Send + Sync + 'static {
    type Command: Clone + Send;

    /// True when it did what it says.
    fn apply(&mut self, command: &Self::Command) -> bool;
}

struct Entry<C> {
    term: Term,
    /// With the term that it names. The first entry of a leader has none.
    command: Option<(Term, C)>,
}

struct Replica<M: Machine> {
    state: Arc<M>,
    applied: usize,
    /// What it takes for true.
    term: Term,
    leads: bool,
    inbox: Vec<(Term, M::Command, Settled)>,
    waiting: BTreeMap<usize, Settled>,
    /// So many times it hears nothing of the others, and believes what it knew.
    cut_off: u64,
}

struct State<M: Machine> {
    term: Term,
    leader: usize,
    log: Vec<Entry<M::Command>>,
    committed: usize,
    stores: Vec<Replica<M>>,
    isolated: Option<usize>,
}

/// Cheap to clone.
pub(super) struct Group<M: Machine> {
    schedule: Schedule,
    state: Arc<Mutex<State<M>>>,
}

impl<M: Machine> Clone for Group<M> {
    fn clone(&self) -> Self {
        Self {
            schedule: self.schedule.clone(),
            state: Arc::clone(&self.state),
        }
    }
}

impl<M: Machine> Group<M> {
    pub(super) fn new(schedule: &Schedule, stores: usize, first: &Arc<M>) -> Self {
        let replica = |_| Replica {
            state: Arc::clone(first),
            applied: 0,
            term: Term(0),
            leads: false,
            inbox: Vec::new(),
            waiting: BTreeMap::new(),
            cut_off: 0,
        };
        let state = State {
            term: Term(0),
            leader: 0,
            log: Vec::new(),
            committed: 0,
            isolated: None,
            stores: (0..stores).map(replica).collect(),
        };
        let group = Self {
            schedule: schedule.clone(),
            state: Arc::new(Mutex::new(state)),
        };
        group.elect();
        group
    }

    fn lock(&self) -> MutexGuard<'_, State<M>> {
        self.state.lock().unwrap()
    }

    /// Another store leads, or the same one again. What is not committed may be lost.
    pub(super) fn elect(&self) {
        let mut state = self.lock();
        let (committed, len) = (state.committed, state.log.len());
        let kept = committed + self.schedule.below((len - committed) as u64 + 1) as usize;
        state.log.truncate(kept);
        state.term.0 += 1;
        let deposed = state.leader;
        state.leader = self.schedule.below(state.stores.len() as u64) as usize;
        let (term, leader) = (state.term, state.leader);
        if deposed != leader && self.schedule.fault(60) {
            // That is why the others elect.
            state.stores[deposed].cut_off = self.schedule.below(3_000);
        }
        state.stores[leader].cut_off = 0;
        state.log.push(Entry {
            term,
            command: None,
        });
        let mut unknown = Vec::new();
        for replica in &mut state.stores {
            // Nobody tells what became of these.
            unknown.extend(replica.waiting.split_off(&kept).into_values());
            if self.schedule.chance(50) {
                unknown.extend(std::mem::take(&mut replica.waiting).into_values());
            }
        }
        let replica = &mut state.stores[leader];
        (replica.term, replica.leads) = (term, true);
        drop(state);
        unknown
            .into_iter()
            .for_each(|settled| settled(Fate::Unknown));
    }

    /// Elects another leader. The former one hears nothing from now on.
    pub(super) fn isolate_leader(&self) -> usize {
        let deposed = self.lock().leader;
        self.lock().isolated = Some(deposed);
        let term = self.term(deposed);
        while self.lock().leader == deposed {
            self.elect();
        }
        self.lock().stores[deposed].term = term;
        self.lock().leader
    }

    /// One thing happens to one store.
    pub(super) fn step(&self) {
        let store = {
            let stores = self.lock().stores.len() as u64;
            self.schedule.below(stores) as usize
        };
        if self.lock().isolated == Some(store) || self.is_cut_off(store) {
            return;
        }
        match self.schedule.below(4) {
            0 => self.take_inbox(store),
            1 => {
                let mut state = self.lock();
                state.committed = state.log.len().min(state.committed + 1);
            }
            2 => self.apply(store),
            // A leader may take long to hear of the next one.
            _ if self.schedule.chance(2) || !self.schedule.has_faults() => {
                let mut state = self.lock();
                let (term, leads) = (state.term, state.leader == store);
                let replica = &mut state.stores[store];
                (replica.term, replica.leads) = (term, leads);
            }
            _ => {}
        }
    }

    fn is_cut_off(&self, store: usize) -> bool {
        let mut state = self.lock();
        let replica = &mut state.stores[store];
        if replica.cut_off == 0 && self.schedule.below(1_000) == 0 {
            replica.cut_off = self.schedule.below(300);
        }
        replica.cut_off = match self.schedule.has_faults() {
            true => replica.cut_off.saturating_sub(1),
            false => 0,
        };
        replica.cut_off > 0
    }

    fn take_inbox(&self, store: usize) {
        let mut state = self.lock();
        let (term, leader) = (state.term, state.leader);
        let inbox = std::mem::take(&mut state.stores[store].inbox);
        let mut refused = Vec::new();
        for (named, command, settled) in inbox {
            let replica = &mut state.stores[store];
            if !replica.leads {
                refused.push((settled, Fate::Nothing));
            } else if replica.term != term || leader != store {
                // It goes into a log that others overwrite.
                refused.push((settled, Fate::Unknown));
            } else {
                let command = Some((named, command));
                let place = state.log.len();
                state.log.push(Entry { term, command });
                state.stores[store].waiting.insert(place, settled);
            }
        }
        drop(state);
        refused
            .into_iter()
            .for_each(|(settled, fate)| settled(fate));
    }

    fn apply(&self, store: usize) {
        let mut state = self.lock();
        let place = state.stores[store].applied;
        if place >= state.committed {
            return;
        }
        let command = match &state.log[place] {
            Entry {
                term,
                command: Some((named, command)),
            } if named == term => Some(command.clone()),
            _ => None,
        };
        let replica = &mut state.stores[store];
        replica.applied += 1;
        let did = command.is_some_and(|command| Arc::make_mut(&mut replica.state).apply(&command));
        let settled = replica.waiting.remove(&place);
        drop(state);
        if let Some(settled) = settled {
            settled(if did { Fate::Applied } else { Fate::Nothing });
        }
    }

    /// All that is committed is applied everywhere.
    pub(super) fn is_quiet(&self) -> bool {
        let state = self.lock();
        let is_quiet =
            |replica: &Replica<M>| replica.applied == state.log.len() && replica.inbox.is_empty();
        state.stores.iter().all(is_quiet)
    }

    pub(super) fn state(&self, store: usize) -> Arc<M> {
        Arc::clone(&self.lock().stores[store].state)
    }

    /// The state of the store that has come furthest.
    pub(super) fn newest(&self) -> Arc<M> {
        let state = self.lock();
        let furthest = state.stores.iter().max_by_key(|replica| replica.applied);
        Arc::clone(&furthest.unwrap().state)
    }

    pub(super) fn term(&self, store: usize) -> Term {
        self.lock().stores[store].term
    }

    pub(super) fn leads(&self, store: usize) -> bool {
        self.lock().stores[store].leads
    }

    /// Those that take themselves for the leader.
    pub(super) fn leaders(&self) -> Vec<usize> {
        let state = self.lock();
        let leads = |store: &usize| state.stores[*store].leads;
        (0..state.stores.len()).filter(leads).collect()
    }

    pub(super) fn propose(&self, store: usize, term: Term, command: M::Command, settled: Settled) {
        let mut state = self.lock();
        state.stores[store].inbox.push((term, command, settled));
    }

    /// A round of the group, and a wait until this store has applied what was committed then.
    pub(super) async fn confirm(&self, store: usize, term: Term) -> bool {
        self.schedule.others(4).await;
        let committed = loop {
            {
                let state = self.lock();
                let replica = &state.stores[store];
                if replica.term != term || !replica.leads || state.term != term {
                    break None;
                }
                let last = state.log[..state.committed].last();
                if last.is_some_and(|entry| entry.term == term) {
                    break Some(state.committed);
                }
            }
            self.schedule.others(1).await;
        };
        self.schedule.others(4).await;
        let Some(committed) = committed else {
            return false;
        };
        while self.lock().stores[store].applied < committed {
            self.schedule.others(1).await;
        }
        self.term(store) == term
    }
}
