//! The machine against a small model of Consul's rules, at random: what each list of operations comes to, which keys, locks and sessions there
//! are, and for clients that wait: no change is missed, and no index falls. Two members apply the entries in other batches, start again, and
//! take over each other's state at random points; they always agree.

use std::fmt::Write as _;

use super::kinds::install;
use super::*;
use crate::consul::{Behavior, Catalog, Entry};

const SECOND: u64 = 1_000_000_000;

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    keys: BTreeMap<Bytes, Entry>,
    nodes: BTreeMap<String, String>,
    /// By node and id: name and tags.
    services: BTreeMap<(String, String), (String, Vec<String>)>,
    /// By node and id: the service and the status.
    checks: BTreeMap<(String, String), (String, String)>,
    sessions: BTreeMap<String, Session>,
    /// Keys that nobody may take, with the entry and the seconds of their lease.
    delays: BTreeMap<Bytes, (Index, i64)>,
    /// Something with an index changed.
    is_changed: bool,
}

type Done = Result<(), Why>;

impl Model {
    fn change<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: V) -> bool {
        let same = map.get(&key) == Some(&value);
        map.insert(key, value);
        !same
    }

    fn set(&mut self, op: &KeyOperation, session: String, now: u64) {
        let former = self.keys.get(&op.key).cloned();
        let mut entry = former.clone().unwrap_or(Entry {
            create_index: now,
            ..Entry::default()
        });
        if !session.is_empty() && entry.session != session {
            entry.lock_index += 1;
        }
        (entry.flags, entry.value, entry.session) = (op.flags, op.value.clone(), session);
        if former.as_ref() != Some(&entry) {
            entry.modify_index = now;
            self.keys.insert(op.key.clone(), entry);
            self.is_changed = true;
        }
    }

    fn key(&mut self, op: &KeyOperation, now: u64) -> Done {
        let former = self.keys.get(&op.key).cloned();
        let index = former.as_ref().map(|entry| entry.modify_index);
        let holder = former.map_or(String::new(), |entry| entry.session);
        match op.verb() {
            KeyVerb::Cas if index.unwrap_or(0) != op.index => return Err(Why::OtherIndex),
            KeyVerb::Set | KeyVerb::Cas => self.set(op, holder, now),
            KeyVerb::Lock if !self.sessions.contains_key(&op.session) => {
                return Err(Why::NoSession(op.session.clone()));
            }
            KeyVerb::Lock if holder.is_empty() && self.delays.contains_key(&op.key) => {
                return Err(Why::Delayed);
            }
            KeyVerb::Lock if !holder.is_empty() && holder != op.session => return Err(Why::Locked),
            KeyVerb::Lock => self.set(op, op.session.clone(), now),
            KeyVerb::Unlock if holder.is_empty() || holder != op.session => {
                return Err(Why::NotHeld);
            }
            KeyVerb::Unlock => self.set(op, String::new(), now),
            KeyVerb::DeleteCas if index.is_some_and(|index| index != op.index) => {
                return Err(Why::OtherIndex);
            }
            KeyVerb::Delete | KeyVerb::DeleteCas => {
                self.is_changed |= self.keys.remove(&op.key).is_some();
            }
            KeyVerb::DeleteTree => {
                let before = self.keys.len();
                self.keys.retain(|key, _| !key.starts_with(&op.key));
                self.is_changed |= before != self.keys.len();
            }
            other => panic!("{other:?} is not drawn"),
        }
        Ok(())
    }

    fn end(&mut self, id: &str, now: u64, entry: Index) {
        let Some(session) = self.sessions.remove(id) else {
            return;
        };
        self.is_changed = true;
        let held = self.keys.iter().filter(|(_, entry)| entry.session == id);
        for key in held.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            if session.lock_delay > 0 {
                let seconds = i64::try_from(session.lock_delay / SECOND).unwrap();
                self.delays.insert(key.clone(), (entry, seconds));
            }
            if session.behavior() == Behavior::Delete {
                self.keys.remove(&key);
            } else {
                let entry = self.keys.get_mut(&key).unwrap();
                entry.session.clear();
                entry.modify_index = now;
            }
        }
    }

    fn end_where(&mut self, now: u64, entry: Index, ends: impl Fn(&Session) -> bool) {
        let over = self.sessions.values().filter(|session| ends(session));
        for id in over.map(|session| session.id.clone()).collect::<Vec<_>>() {
            self.end(&id, now, entry);
        }
    }

    fn end_checked(&mut self, node: &str, checks: &[String], now: u64, entry: Index) {
        self.end_where(now, entry, |session| {
            let mut bound = session.node_checks.iter();
            session.node == node && bound.any(|id| checks.contains(id))
        });
    }

    fn remove_checks(&mut self, node: &str, service: Option<&str>, now: u64, entry: Index) {
        let is_gone = |(of, _): &(String, String), (on, _): &(String, String)| {
            of == node && service.is_none_or(|service| on == service)
        };
        let gone = self
            .checks
            .iter()
            .filter(|(key, check)| is_gone(key, check));
        let gone: Vec<String> = gone.map(|((_, id), _)| id.clone()).collect();
        self.checks.retain(|key, check| !is_gone(key, check));
        self.end_checked(node, &gone, now, entry);
    }

    fn run(&mut self, op: &Do, now: u64, entry: Index) -> Done {
        match op {
            Do::Key(op) => self.key(op, now)?,
            Do::Node(op) => {
                let node = op.node.clone().unwrap();
                if op.verb() == Verb::Set {
                    self.is_changed |= Self::change(&mut self.nodes, node.name, node.address);
                } else if self.nodes.remove(&node.name).is_some() {
                    self.is_changed = true;
                    self.end_where(now, entry, |session| session.node == node.name);
                    self.remove_checks(&node.name, None, now, entry);
                    self.services.retain(|(of, _), _| *of != node.name);
                }
            }
            Do::Service(op) => {
                let service = op.service.clone().unwrap();
                let place = (service.node.clone(), service.id.clone());
                if op.verb() == Verb::Set {
                    if !self.nodes.contains_key(&service.node) {
                        return Err(Why::NoNode(service.node));
                    }
                    let content = (service.name, service.tags);
                    self.is_changed |= Self::change(&mut self.services, place, content);
                } else if self.services.remove(&place).is_some() {
                    self.is_changed = true;
                    self.remove_checks(&service.node, Some(&service.id), now, entry);
                }
            }
            Do::Check(op) => {
                let check = op.check.clone().unwrap();
                let on = (check.node.clone(), check.service_id.clone());
                if !self.nodes.contains_key(&check.node) {
                    return Err(Why::NoNode(check.node));
                }
                if !on.1.is_empty() && !self.services.contains_key(&on) {
                    return Err(Why::NoService(on.1));
                }
                let place = (check.node.clone(), check.id.clone());
                let content = (check.service_id, check.status.clone());
                self.is_changed |= Self::change(&mut self.checks, place, content);
                if check.status == CRITICAL {
                    self.end_checked(&check.node, &[check.id], now, entry);
                }
            }
            Do::CreateSession(session) => {
                if self.sessions.contains_key(&session.id) {
                    return Err(Why::SessionExists);
                }
                if !self.nodes.contains_key(&session.node) {
                    return Err(Why::NoNode(session.node.clone()));
                }
                for id in &session.node_checks {
                    match self.checks.get(&(session.node.clone(), id.clone())) {
                        None => return Err(Why::NoCheck(id.clone())),
                        Some((_, status)) if status == CRITICAL => {
                            return Err(Why::Critical(id.clone()));
                        }
                        Some(_) => {}
                    }
                }
                self.sessions.insert(session.id.clone(), session.clone());
                self.is_changed = true;
            }
            Do::DestroySession(id) => self.end(id, now, entry),
            Do::Document(_) | Do::Restore(_) => panic!("{op:?} is not drawn"),
        }
        Ok(())
    }
}

fn pick<'a, T: ?Sized>(rng: &mut StdRng, from: &[&'a T]) -> &'a T {
    from[rng.random_range(0..from.len())]
}

const KEYS: [&str; 6] = ["a", "ax", "ax/y", "b", "bx", "c"];
const NODES: [&str; 3] = ["m", "n", "o"];
const SESSIONS: [&str; 4] = ["p", "q", "r", "s"];

fn draw(rng: &mut StdRng, model: &Model) -> Do {
    use KeyVerb::{Cas, Delete, DeleteCas, DeleteTree, Lock, Set, Unlock};
    let (name, session_id) = (pick(rng, &KEYS), pick(rng, &SESSIONS));
    let on = pick(rng, &NODES);
    let verb = match rng.random_range(0..4) {
        0 => Verb::Delete,
        _ => Verb::Set,
    };
    let id = pick(rng, &["1", "2"]);
    match rng.random_range(0..20) {
        0..=10 => {
            let verbs = [
                Set, Set, Cas, Lock, Lock, Lock, Unlock, Delete, DeleteCas, DeleteTree,
            ];
            let known = model.keys.get(name.as_bytes());
            let known = known.map_or(0, |entry| entry.modify_index);
            Do::Key(KeyOperation {
                value: bytes(pick(rng, &["1", "2"])),
                session: session_id.to_owned(),
                index: known + u64::from(rng.random_range(0..4) == 0),
                ..key_op(verbs[rng.random_range(0..verbs.len())], name)
            })
        }
        11..=12 => node_op(verb, on, pick(rng, &["1", "2"])),
        13..=14 => {
            let (service, tag) = (pick(rng, &["web", "db"]), pick(rng, &["v1", "v2"]));
            service_op(verb, on, id, service, &[tag])
        }
        15..=16 => {
            let status = pick(rng, &[PASSING, CRITICAL]);
            check(
                on,
                pick(rng, &["up", "ok"]),
                pick(rng, &["", "1", "2"]),
                status,
            )
        }
        17..=18 => {
            let checks = ["up".to_owned(), "ok".to_owned()];
            Do::CreateSession(Session {
                lock_delay: rng.random_range(0..3) * SECOND,
                ttl_nanos: rng.random_range(0..2) * SECOND,
                behavior: rng.random_range(0..2),
                node_checks: checks[rng.random_range(0..3)..].to_vec(),
                ..session(session_id, on)
            })
        }
        _ => Do::DestroySession(session_id.to_owned()),
    }
}

/// Something that a client asks for, again and again.
struct Client {
    subject: Subject,
    index: u64,
    body: String,
}

fn body(store: &Store, subject: &Subject) -> (u64, String) {
    let keys = |query: KeyQuery| {
        let read = store.keys(&query).unwrap();
        (read.index, format!("{:?}", read.entries))
    };
    let catalog: &Catalog = &store.catalog();
    let mut text = String::new();
    match subject {
        Subject::Key(key) => return keys(KeyQuery::One(key.clone())),
        Subject::Tree(prefix) => return keys(KeyQuery::Tree(prefix.clone())),
        Subject::Nodes => catalog
            .nodes()
            .for_each(|node| write!(text, "{node:?}").unwrap()),
        Subject::Node(node) => {
            let on = catalog.node(node);
            let services: Vec<_> = catalog.services_of(node).collect();
            let checks: Vec<_> = catalog.checks_of(node).collect();
            let sessions: Vec<_> = catalog.sessions_of(node).collect();
            text = format!("{on:?} {services:?} {checks:?} {sessions:?}");
        }
        Subject::ServiceNames => text = format!("{:?}", catalog.service_names()),
        Subject::Service(name) => {
            for service in catalog.instances(name) {
                let checks = catalog.checks_of(&service.node);
                let checks = checks
                    .filter(|check| check.service_id.is_empty() || check.service_id == service.id);
                let checks: Vec<_> = checks.collect();
                let node = catalog.node(&service.node);
                write!(text, "{node:?} {service:?} {checks:?}").unwrap();
            }
        }
        Subject::EveryNode => {
            for node in catalog.nodes() {
                text += &body(store, &Subject::Node(node.name.clone())).1;
            }
        }
        Subject::EveryService => {
            for (name, _) in catalog.service_names() {
                text += &body(store, &Subject::Service(name.to_owned())).1;
            }
        }
        Subject::Checks => catalog
            .checks()
            .for_each(|check| write!(text, "{check:?}").unwrap()),
        Subject::Sessions => {
            let sessions = catalog.sessions();
            sessions.for_each(|session| write!(text, "{session:?}").unwrap());
        }
        Subject::Documents(_) => {}
    }
    (catalog.index_of(subject), text)
}

impl Client {
    fn all() -> Vec<Self> {
        let keys = KEYS.map(|key| Subject::Key(bytes(key)));
        let trees = ["", "a", "ax", "b", "z"].map(|prefix| Subject::Tree(bytes(prefix)));
        let nodes = NODES.map(|node| Subject::Node(node.to_owned()));
        let services = ["web", "db"].map(|name| Subject::Service(name.to_owned()));
        let lists = [
            Subject::Nodes,
            Subject::ServiceNames,
            Subject::EveryNode,
            Subject::EveryService,
            Subject::Checks,
            Subject::Sessions,
        ];
        let subjects = keys.into_iter().chain(trees).chain(nodes);
        let subjects = subjects.chain(services).chain(lists);
        let client = |subject| Self {
            subject,
            index: 0,
            body: String::new(),
        };
        subjects.map(client).collect()
    }

    /// Asks again, as one that waited behind its index.
    fn ask(&mut self, store: &Store, what: &str) {
        let (index, body) = body(store, &self.subject);
        let what = format!("{what}: {:?} had {}, now {index}", self.subject, self.index);
        assert!(index >= self.index.max(1), "{what}: the index fell");
        if self.index > 0 && body != self.body {
            assert!(index > self.index, "{what}: {} became {body}", self.body);
            let heard = store.changes().changed_since(&self.subject, self.index);
            assert_ne!(heard, Some(false), "{what}: nobody told");
        }
        (self.index, self.body) = (index, body);
    }
}

#[test]
fn any_operations_come_to_what_the_rules_say_on_all_members() {
    for seed in seeds(150) {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut rig, mut other) = (Rig::consul(), Rig::consul());
        let (mut model, mut clients) = (Model::default(), Client::all());
        // Entries that the other member has not applied yet.
        let mut behind: Vec<Op> = Vec::new();
        let mut snapshots = 0;
        for round in 0..100 {
            let what = format!("seed {seed} round {round}");
            let entry = rig.machine.applied().index.next();
            let now = rig.store.revision().unsigned_abs() + 1;
            let mut after = model.clone();
            after.is_changed = false;
            let leases = rig.store.leases();
            let op = if !leases.is_empty() && rng.random_range(0..8) == 0 {
                let lease = leases[rng.random_range(0..leases.len())];
                let catalog = rig.store.catalog();
                match catalog.sessions().find(|session| session.lease == lease.id) {
                    Some(session) => after.end(&session.id, now, entry),
                    None => after
                        .delays
                        .retain(|_, delay| *delay != (lease.granted, lease.ttl)),
                }
                let item = lease_expire::Item {
                    id: lease.id,
                    granted_index: lease.granted.0,
                };
                let op = Op::LeaseExpire(LeaseExpire { items: vec![item] });
                rig.one(op.clone()).unwrap();
                op
            } else {
                let ops = rng.random_range(1..4);
                let ops: Vec<_> = (0..ops).map(|_| draw(&mut rng, &model)).collect();
                let mut refusals = Vec::new();
                for (operation, op) in ops.iter().enumerate() {
                    if let Err(why) = after.run(op, now, entry) {
                        refusals.push(Refusal { operation, why });
                    }
                }
                let answer = rig.run(ops.clone());
                assert_eq!(
                    answer.err().unwrap_or_default(),
                    refusals,
                    "{what}: {ops:?}"
                );
                if !refusals.is_empty() {
                    after = model.clone();
                    after.is_changed = false;
                }
                list(ops)
            };
            model = after;
            let what = format!("{what}: {op:?}");
            let revision = rig.store.revision().unsigned_abs();
            assert_eq!(revision == now, model.is_changed, "{what}");
            let found: BTreeMap<_, _> = rig.tree("").entries.into_iter().collect();
            assert_eq!(found, model.keys, "{what}");
            let catalog = rig.store.catalog();
            let sessions: Vec<_> = catalog.sessions().map(|session| &session.id).collect();
            assert_eq!(sessions, Vec::from_iter(model.sessions.keys()), "{what}");
            assert_eq!(catalog.checks().count(), model.checks.len(), "{what}");
            let (counted, walked) = rig.store.count_bytes().unwrap();
            assert_eq!(counted, walked, "{what}");
            for client in &mut clients {
                if rng.random_range(0..3) == 0 {
                    client.ask(&rig.store, &what);
                }
            }

            behind.push(op);
            match rng.random_range(0..12) {
                0 => rig = Rig::consul_on(rig.engine),
                1 => other = Rig::consul_on(other.engine),
                2 => {
                    snapshots += 1;
                    install(&rig, &mut other, snapshots);
                    behind.clear();
                }
                3..6 => {
                    other.apply(&std::mem::take(&mut behind));
                    assert_eq!(other.store.state_hash(), rig.store.state_hash(), "{what}");
                    if rng.random_range(0..2) == 0 {
                        std::mem::swap(&mut rig, &mut other);
                    }
                }
                _ => {}
            }
        }
    }
}
