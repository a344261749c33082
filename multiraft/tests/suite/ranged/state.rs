//! The state of a range, as simply as it can be.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{
    Attempt, Change, Command, Keys, Record, RequestName, RequestRow, RequestState, Span, Split,
    Standing, StateError, Timestamp, Undecided, Version, View,
};

use super::group::Machine;

#[derive(Clone, Default)]
pub(super) struct RangeState {
    pub(super) versions: BTreeMap<Bytes, BTreeMap<Timestamp, Option<Bytes>>>,
    pub(super) requests: BTreeMap<RequestName, RequestRow>,
    pub(super) undecided: BTreeMap<Timestamp, (Attempt, Vec<Change>)>,
    pub(super) records: BTreeMap<Attempt, Record>,
    pub(super) standing: Standing,
    /// All that ever took effect.
    pub(super) history: BTreeMap<Timestamp, Vec<Change>>,
    /// The right half of the newest split, as it was made.
    pub(super) right: Option<Arc<RangeState>>,
}

impl Machine for RangeState {
    type Command = Command;

    fn apply(&mut self, command: &Command) -> bool {
        match command {
            Command::Begin(bounds) => {
                if !self.standing.has_begun {
                    self.standing.bounds = bounds.clone();
                    self.standing.has_begun = true;
                }
            }
            Command::Write {
                at,
                changes,
                request,
            } => {
                self.add_versions(*at, changes);
                self.take_effect(*at, changes.clone());
                if let Some((id, hash)) = *request {
                    let anchor = changes[0].key.clone();
                    let (at, state) = (*at, RequestState::Done);
                    let row = RequestRow { at, hash, state };
                    self.requests.insert(RequestName { anchor, id }, row);
                }
            }
            Command::Stage {
                attempt,
                changes,
                record,
            } => {
                self.add_versions(attempt.at, changes);
                let values = (attempt.clone(), changes.clone());
                let before = self.undecided.insert(attempt.at, values);
                assert_eq!(before, None, "{attempt:?} is staged twice");
                if let Some(record) = record {
                    if let Some((id, hash)) = record.request {
                        let (at, state) = (attempt.at, RequestState::Open);
                        let row = RequestRow { at, hash, state };
                        self.requests.insert(name(attempt, id), row);
                    }
                    self.records.insert(attempt.clone(), record.clone());
                }
            }
            Command::Decide {
                attempt,
                is_committed,
            } => self.decide(attempt, *is_committed),
            Command::Settle { at, is_committed } => self.settle(*at, *is_committed),
            Command::Forget(attempt) => drop(self.records.remove(attempt)),
            Command::Fail { at, name, hash } => {
                let (at, hash, state) = (*at, *hash, RequestState::Failed);
                let row = RequestRow { at, hash, state };
                self.requests.entry(name.clone()).or_insert(row);
            }
            Command::Split(split) if !self.standing.may_split(&split.key) => return false,
            Command::Split(split) => self.right = Some(Arc::new(self.split(split))),
            Command::EndSplit(right) => {
                drop(self.standing.split.take_if(|open| open.range == *right))
            }
            Command::Trim { floor, forgotten } => {
                let standing = &mut self.standing;
                standing.floor = standing.floor.max(*floor);
                standing.forgotten = standing.forgotten.max(*forgotten);
                let (floor, forgotten) = (standing.floor, standing.forgotten);
                self.requests.retain(|_, row| row.at > forgotten);
                for versions in self.versions.values_mut() {
                    let newest = versions.range(..=floor).next_back();
                    let newest = newest.map(|(at, value)| (*at, value.is_some()));
                    if let Some((newest, is_there)) = newest {
                        versions.retain(|at, _| *at > newest || (*at == newest && is_there));
                    }
                }
            }
        }
        self.standing.undecided = u32::try_from(self.undecided.len()).unwrap();
        true
    }
}

fn name(attempt: &Attempt, id: [u8; 16]) -> RequestName {
    let anchor = attempt.anchor.clone();
    RequestName { anchor, id }
}

impl RangeState {
    fn split(&mut self, split: &Split) -> Self {
        let anchor = || split.key.clone();
        let mut right = Self {
            standing: self.standing.divide(split),
            versions: self.versions.split_off(&split.key),
            requests: self.requests.split_off(&RequestName {
                anchor: anchor(),
                id: [0; 16],
            }),
            records: self.records.split_off(&Attempt {
                anchor: anchor(),
                at: Timestamp::ZERO,
            }),
            ..Self::default()
        };
        #[cfg(feature = "seeded-bugs")]
        if multiraft::testing::is_on(multiraft::testing::Bug::SplitLosesRequests) {
            right
                .requests
                .retain(|_, row| row.state == RequestState::Open);
        }
        self.undecided.retain(|at, (attempt, changes)| {
            let moved = changes.split_off(changes.partition_point(|one| one.key < split.key));
            if !moved.is_empty() {
                right.undecided.insert(*at, (attempt.clone(), moved));
            }
            !changes.is_empty()
        });
        right.standing.undecided = u32::try_from(right.undecided.len()).unwrap();
        right
    }

    fn add_versions(&mut self, at: Timestamp, changes: &[Change]) {
        for Change { key, value } in changes {
            assert!(
                self.standing.bounds.contains(key),
                "{key:?} is written to a range without it"
            );
            let versions = self.versions.entry(key.clone()).or_default();
            versions.insert(at, value.clone());
        }
    }

    fn take_effect(&mut self, at: Timestamp, changes: Vec<Change>) {
        let before = self.history.insert(at, changes);
        assert_eq!(before, None, "{at} is written twice");
    }

    fn decide(&mut self, attempt: &Attempt, is_committed: bool) {
        let Some(record) = self.records.get_mut(attempt) else {
            return;
        };
        if record.is_committed.is_some() {
            return;
        }
        record.is_committed = Some(is_committed);
        if let Some((id, _)) = record.request {
            let name = name(attempt, id);
            match is_committed {
                true => self.requests.get_mut(&name).unwrap().state = RequestState::Done,
                false => drop(self.requests.remove(&name)),
            }
        }
        self.settle(attempt.at, is_committed);
    }

    fn settle(&mut self, at: Timestamp, is_committed: bool) {
        let Some((_, changes)) = self.undecided.remove(&at) else {
            return;
        };
        if is_committed {
            return self.take_effect(at, changes);
        }
        for change in changes {
            self.versions.get_mut(&change.key).unwrap().remove(&at);
        }
    }

    /// A key as it was just before a timestamp.
    fn before(&self, key: &Bytes, below: Timestamp) -> Option<Version> {
        let versions = self.versions.get(key)?;
        let (at, value) = versions.range(..below).next_back()?;
        let named = key
            .iter()
            .fold(0, |sum, byte| sum * 256 + u128::from(*byte));
        Some(Version {
            key: key.clone(),
            value: value.clone()?,
            hash: (u128::from(at.0) << 64) + named * named,
        })
    }
}

/// It as of one moment.
pub(super) struct Moment(pub(super) Arc<RangeState>);

impl View for Moment {
    fn standing(&self) -> &Standing {
        &self.0.standing
    }

    fn get(&self, key: &Bytes, below: Timestamp) -> Result<Option<Version>, StateError> {
        Ok(self.0.before(key, below))
    }

    fn scan(
        &self,
        span: &Span,
        below: Timestamp,
        see: &mut dyn FnMut(Version<&[u8]>) -> bool,
    ) -> Result<(), StateError> {
        let keys = self.0.versions.keys().filter(|key| span.contains(key));
        for version in keys.filter_map(|key| self.0.before(key, below)) {
            if !see(version.borrowed()) {
                break;
            }
        }
        Ok(())
    }

    fn has(&self, key: &Bytes, at: Timestamp) -> Result<bool, StateError> {
        let versions = self.0.versions.get(key);
        Ok(versions.is_some_and(|versions| versions.contains_key(&at)))
    }

    fn request(&self, name: &RequestName) -> Result<Option<RequestRow>, StateError> {
        Ok(self.0.requests.get(name).copied())
    }

    fn undecided(&self, keys: &Keys, below: Timestamp) -> Result<BTreeSet<Undecided>, StateError> {
        let open = self.0.undecided.range(..below).map(|(_, values)| values);
        let met = open.filter(|(_, changes)| changes.iter().any(|one| keys.contain(&one.key)));
        let undecided = met.map(|(attempt, changes)| Undecided {
            attempt: attempt.clone(),
            first: changes[0].key.clone(),
        });
        Ok(undecided.collect())
    }

    fn record(&self, attempt: &Attempt) -> Result<Option<Record>, StateError> {
        Ok(self.0.records.get(attempt).cloned())
    }

    fn attempts(&self) -> Result<Vec<(Attempt, Record)>, StateError> {
        let records = self.0.records.iter();
        Ok(records
            .map(|(attempt, record)| (attempt.clone(), record.clone()))
            .collect())
    }
}
