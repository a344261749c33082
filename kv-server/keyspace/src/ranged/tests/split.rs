//! Ranges that share a home, on a leader and on a follower. The follower applies at its own pace, takes snapshots, loses its engine, and
//! crashes after any batch. Both must end with the rows of a range that was never split, and with no others.

use multiraft::ranged::Split;

use super::*;

#[derive(Default)]
struct Store {
    engine: Arc<MemoryEngine>,
    ranges: BTreeMap<GroupId, Range>,
}

impl Store {
    fn open(&mut self, group: GroupId) -> &mut Range {
        let open = || Range::open_as(self.engine.clone(), group);
        self.ranges.entry(group).or_insert_with(open)
    }

    fn restart(&mut self, engine: MemoryEngine) {
        self.engine = Arc::new(engine);
        for group in std::mem::take(&mut self.ranges).into_keys() {
            self.open(group);
        }
    }

    fn holds(&self, group: GroupId, key: &[u8]) -> Option<bool> {
        let view = self.ranges.get(&group)?.store.view().unwrap();
        Some(view.standing().bounds.contains(key))
    }

    fn holder(&self, key: &[u8]) -> GroupId {
        let mut groups = self.ranges.keys().copied();
        groups
            .find(|group| self.holds(*group, key) == Some(true))
            .unwrap()
    }

    /// All that readers find, and the number of rows that is left for it.
    fn content(&mut self, newest: u64) -> (Vec<String>, usize) {
        self.ranges.values_mut().for_each(Range::rest);
        let of_key = |key: Bytes, at: Timestamp| {
            let view = self.ranges[&self.holder(&key)].store.view().unwrap();
            let (anchor, id) = (key.clone(), id_at(at));
            let request = view.request(&RequestName { anchor, id });
            let mut records = view.attempts().unwrap();
            records.retain(|(attempt, _)| attempt.anchor == key);
            let open = view.undecided(&Keys::One(key.clone()), at).unwrap().len();
            format!("{:?} {request:?} {records:?} {open}", view.get(&key, at))
        };
        let all = (1..=newest).flat_map(|at| KEYS.map(|key| of_key(key.into(), Timestamp(at))));
        // A part that a split divides has two rows.
        let parts = |range: &Range| range.store.view().unwrap().standing().undecided as usize;
        let parts: usize = self.ranges.values().map(parts).sum();
        (all.collect(), self.ranges[&FIRST_RANGE].rows() - parts)
    }
}

fn id_at(at: Timestamp) -> [u8; 16] {
    u128::from(at.0).to_be_bytes()
}

fn split_at(key: &'static [u8], range: GroupId) -> Command {
    let (key, voters, learners) = (key.into(), Vec::new(), Vec::new());
    Command::Split(Split {
        key,
        range,
        voters,
        learners,
    })
}

#[derive(Default)]
struct World {
    whole: Store,
    leader: Store,
    follower: Store,
    logs: BTreeMap<(GroupId, Index), Command>,
    /// Of each right half: its parent, and its first key.
    parents: BTreeMap<GroupId, (GroupId, &'static [u8])>,
    snapshots: u64,
}

impl World {
    fn commit(&mut self, group: GroupId, command: Command) -> bool {
        let range = self.leader.open(group);
        let did = range.apply(range.term, command.clone());
        self.logs
            .insert((group, range.machine.applied().index), command);
        did
    }

    fn lead(&mut self, random: &mut StdRng, at: Timestamp) {
        let key = KEYS[random.random_range(0..KEYS.len())];
        let group = self.leader.holder(key);
        let keys = KEYS
            .into_iter()
            .filter(|one| *one >= key && self.leader.holder(one) == group);
        let change = |key: &'static [u8]| Change {
            key: key.into(),
            value: Some(stretch(&at.to_string()).into()),
        };
        let (changes, request) = (keys.map(change).collect(), Some((id_at(at), 7)));
        let all: Vec<_> = self.leader.ranges.keys().copied().collect();
        let (groups, command) = match random.random_range(0..8) {
            0 => {
                let right = GroupId(FIRST_RANGE.0 + at.0);
                if self.commit(group, split_at(key, right)) {
                    self.leader.open(right);
                    self.parents.insert(right, (group, key));
                    self.commit(group, Command::EndSplit(right));
                }
                return;
            }
            1..4 => {
                let attempt = Attempt {
                    anchor: key.into(),
                    at,
                };
                let record = Some(Record {
                    parts: [].into(),
                    request,
                    is_committed: None,
                });
                (
                    vec![group],
                    Command::Stage {
                        attempt,
                        changes,
                        record,
                    },
                )
            }
            4..7 => {
                let (at, is_committed) = (Timestamp(random.random_range(0..at.0)), random.random());
                (all, Command::Settle { at, is_committed })
            }
            _ => (
                vec![group],
                Command::Write {
                    at,
                    changes,
                    request,
                },
            ),
        };
        self.whole.open(FIRST_RANGE).apply(Term(1), command.clone());
        for group in groups {
            assert!(self.commit(group, command.clone()));
        }
    }

    /// Brings a range of the follower one entry on, or up to date by a snapshot. False if it waits for its parent, or lacks nothing.
    fn follow(&mut self, group: GroupId, by_snapshot: bool) -> bool {
        if !self.follower.ranges.contains_key(&group) {
            let (parent, key) = self.parents[&group];
            if self.follower.holds(parent, key) != Some(false) {
                return false;
            }
            self.follower.engine.persist().unwrap();
        }
        let (range, led) = (self.follower.open(group), &self.leader.ranges[&group]);
        let applied = range.machine.applied().index;
        match self.logs.get(&(group, applied.next())) {
            _ if applied == led.machine.applied().index => return false,
            Some(command) if !by_snapshot => drop(range.apply(range.term, command.clone())),
            _ => {
                self.snapshots += 1;
                install(led, range, self.snapshots);
            }
        }
        true
    }
}

#[test]
fn halves_keep_their_rows_and_no_others_over_crashes_and_snapshots() {
    const STEPS: u64 = 40;
    for seed in seeds(300) {
        println!("seed {seed}");
        let (mut random, mut world) = (StdRng::seed_from_u64(seed), World::default());
        world.commit(FIRST_RANGE, Command::Begin(Span::default()));
        world.follower.open(FIRST_RANGE);
        let mut groups = Vec::new();
        for at in 1..STEPS {
            world.lead(&mut random, Timestamp(at));
            groups = world.leader.ranges.keys().copied().collect();
            for _ in 0..random.random_range(0..8) {
                let group = groups[random.random_range(0..groups.len())];
                let follower = &mut world.follower;
                match random.random_range(0..100) {
                    0..15 => {
                        let kept = (follower.engine.unpersisted())
                            .saturating_sub(random.random_range(0..4));
                        follower.restart(follower.engine.crash(kept));
                    }
                    15..25 => follower.ranges.values_mut().for_each(Range::rest),
                    25 => {
                        // A start takes up the snapshots of right halves before any log is replayed.
                        follower.restart(MemoryEngine::new());
                        for right in &groups[1..] {
                            if world.follower.ranges.contains_key(right) {
                                world.follow(*right, true);
                            }
                        }
                        world.follower.engine.persist().unwrap();
                    }
                    drawn => drop(world.follow(group, drawn > 90)),
                }
            }
        }
        while groups.iter().any(|group| world.follow(*group, false)) {}
        let expected = world.whole.content(STEPS);
        assert_eq!(world.leader.content(STEPS), expected);
        assert_eq!(world.follower.content(STEPS), expected);
    }
}

#[test]
fn open_split_keeps_the_log_and_gives_no_snapshot() {
    let mut range = Range::open(Arc::new(MemoryEngine::new()));
    let (right, other) = (GroupId(FIRST_RANGE.0 + 1), GroupId(FIRST_RANGE.0 + 2));
    range.apply(range.term, Command::Begin(Span::default()));
    assert!(range.apply(range.term, split_at(b"m", right)));
    assert!(!range.apply(range.term, split_at(b"c", other)));
    range.apply(range.term, Command::EndSplit(other));
    range.engine.persist().unwrap();
    let mut range = Range::open(range.engine);
    assert_eq!(range.machine.durable_index(), Index(1));
    assert!(range.machine.cut().write(&mut Vec::new()).is_err());
    range.apply(range.term, Command::EndSplit(right));
    assert_eq!(range.machine.durable_index(), Index(4));
    assert!(range.machine.cut().write(&mut Vec::new()).is_ok());
}

#[test]
fn half_that_gives_up_its_past_leaves_that_of_the_other() {
    let (mut world, right) = (World::default(), GroupId(FIRST_RANGE.0 + 1));
    for at in [Timestamp(1), Timestamp(2)] {
        let change = |key: &'static str| Change {
            key: key.into(),
            value: Some("1".into()),
        };
        let (changes, request) = (vec![change("a"), change("m")], None);
        world.commit(
            FIRST_RANGE,
            Command::Write {
                at,
                changes,
                request,
            },
        );
    }
    world.commit(FIRST_RANGE, split_at(b"m", right));
    let (floor, forgotten) = (Timestamp(2), Timestamp(2));
    world.commit(FIRST_RANGE, Command::Trim { floor, forgotten });
    world.leader.open(FIRST_RANGE).rest();
    for (group, key, is_kept) in [(FIRST_RANGE, "a", false), (right, "m", true)] {
        let view = world.leader.open(group).store.view().unwrap();
        assert_eq!(view.has(&key.into(), Timestamp(1)), Ok(is_kept));
    }
}
