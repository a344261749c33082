//! The history for a stream of watches of etcd's API.

use std::collections::BTreeMap;

use super::history::History;
use crate::Error;
use crate::state::spill::RESPONSE_BYTES_MAX;
use crate::state::store::Store;
use crate::watch::{Interests, KeyRange, Token};

/// The deletions of one revision that a stream of watches holds at most. Its message takes as much again.
const WATCHED_BYTES_MAX: usize = if cfg!(test) {
    2_000
} else {
    RESPONSE_BYTES_MAX / 2
};

/// History for a set of watchers.
#[derive(Clone, Debug)]
pub enum Watched {
    /// All events.
    All(History),
    /// The events of one large revision that these watchers want.
    Selected(History),
    /// These watchers want more events of the first revision than fit into memory.
    TooMany(Vec<Token>),
}

impl Store {
    /// As [`Store::excerpt`], for watchers that need each revision as a whole.
    pub fn watched(
        &self,
        from: i64,
        bytes_max: usize,
        watchers: &[(Token, KeyRange)],
    ) -> Result<Watched, Error> {
        let (mut index, mut counts) = (Interests::default(), BTreeMap::<Token, u64>::new());
        let excerpt = self.excerpt_of(
            (from, 0),
            (bytes_max, WATCHED_BYTES_MAX),
            false,
            &mut |key| {
                if index.is_empty() {
                    watchers
                        .iter()
                        .for_each(|(token, range)| index.insert(range, *token));
                }
                let mut is_wanted = false;
                index.matches(key, &mut |token| {
                    is_wanted = true;
                    *counts.entry(token).or_default() += 1;
                });
                is_wanted
            },
        )?;
        if excerpt.rest > 0 {
            let most = counts.values().max().copied().unwrap_or(0);
            counts.retain(|_, count| *count > most / 2);
            return Ok(Watched::TooMany(counts.into_keys().collect()));
        }
        Ok(match excerpt.is_selection {
            true => Watched::Selected(excerpt.history),
            false => Watched::All(excerpt.history),
        })
    }
}
