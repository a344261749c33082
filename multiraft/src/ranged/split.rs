//! Divides a range: one entry of its log hands the keys from some place on to a new range, with all that is known of them.
//!
//! From the moment at which that entry is queued the leader says nothing about those keys. The new range draws the low mark of its gate
//! later, so that mark lies above all that was read, refused or called absent here.

use std::sync::Arc;

use bytes::Bytes;
use raft_log::{GroupId, NodeId};

use super::{Command, Fate, Ground, Leader, Sample, Span, Standing, Timestamp, View};
use crate::reply;

/// The range that a split makes: the right half.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    /// Its first key.
    pub key: Bytes,
    /// Its group.
    pub range: GroupId,
    /// The voters with which that group begins.
    pub voters: Vec<NodeId>,
    /// Its learners.
    pub learners: Vec<NodeId>,
}

impl Standing {
    /// Whether a split may be made at a key: it leaves keys to both halves, and the split before has ended.
    #[must_use]
    pub fn may_split(&self, key: &[u8]) -> bool {
        self.split.is_none() && self.bounds.contains(key) && self.bounds.start != key
    }

    /// Keeps the left half, and returns the right one. The caller counts the parts without a decision anew.
    #[must_use]
    pub fn divide(&mut self, split: &Split) -> Self {
        assert!(self.may_split(&split.key), "{self:?} cannot take {split:?}");
        let start = split.key.clone();
        let end = std::mem::replace(&mut self.bounds.end, start.clone());
        let right = Self {
            bounds: Span { start, end },
            ..self.clone()
        };
        self.split = Some(split.clone());
        right
    }
}

impl<G: Ground> Leader<G> {
    /// The requests that the range got since the last call, in this term.
    pub fn take_load(&self) -> Sample {
        let gate = self.opened(self.ground.term());
        gate.map(|gate| gate.take_load()).unwrap_or_default()
    }

    /// The bytes of its keys and their newest values, by a walk over all of them. None when they cannot be read now.
    pub async fn measure(&self) -> Option<Sample> {
        self.measure_without(Vec::new()).await
    }

    /// The same without some intervals, which are disjoint, ascending and have an end.
    pub async fn measure_without(&self, skipped: Vec<Span>) -> Option<Sample> {
        let view = self.ground.view().ok()?;
        let walk = move || {
            let (mut sample, mut rest) = (Sample::default(), view.standing().bounds.clone());
            let mut parts = Vec::new();
            for Span { start, end } in skipped {
                if rest.contains(&start) {
                    parts.push(Span {
                        start: rest.start.clone(),
                        end: start.clone(),
                    });
                }
                if rest.contains(&start) || start < rest.start {
                    rest.start = rest.start.max(end);
                }
            }
            for part in parts.iter().chain([&rest]).filter(|part| !part.is_empty()) {
                let walked = view.scan(part, Timestamp::MAX, &mut |found| {
                    sample.add(found.key, (found.key.len() + found.value.len()) as u64);
                    true
                });
                walked.ok()?;
            }
            Some(sample)
        };
        self.ground.run(walk).await?
    }

    /// Divides the range. The split is open then, until [`Self::end_split`].
    pub async fn split(&self, split: Split) -> Fate {
        let Some(gate) = self.gate().await else {
            return Fate::Nothing;
        };
        let key = split.key.clone();
        let view = self.ground.view();
        if !view.is_ok_and(|view| view.standing().may_split(&key)) {
            return Fate::Nothing;
        }
        let (sender, fate) = reply::channel();
        let for_entry = Arc::clone(&gate);
        let settled = Box::new(move |fate| {
            // An entry of unknown fate may still be applied, so its keys stay closed for the rest of the term.
            if fate != Fate::Unknown {
                for_entry.end_split(fate == Fate::Applied);
            }
            sender.send(fate);
        });
        let queue = || (self.ground).propose(gate.term, Command::Split(split), settled);
        match gate.begin_split(key, queue) {
            true => fate.await.unwrap_or(Fate::Unknown),
            false => Fate::Nothing,
        }
    }

    /// Notes that the right half stands on its own: a majority has its state, and the map names it.
    pub async fn end_split(&self, right: GroupId) {
        (self.propose(self.ground.term(), Command::EndSplit(right))).await;
    }
}
