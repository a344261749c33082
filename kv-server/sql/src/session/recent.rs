//! The unnamed statements that a session has prepared lately. Many drivers, and the library, prepare the same text for each call.

use std::collections::VecDeque;
use std::sync::Arc;

use super::prepared::{Prepared, has_plan};

const STATEMENTS_MAX: usize = 16;
/// Planning replaces a string with one of these words by a time.
const MOVING: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// Statements with the parameter types that the client gave, newest first.
#[derive(Default)]
pub(super) struct Recent(VecDeque<(Arc<Prepared>, Vec<u32>)>);

impl Recent {
    pub(super) fn find(&self, text: &str, oids: &[u32]) -> Option<Arc<Prepared>> {
        let found = self
            .0
            .iter()
            .find(|known| *known.0.text == *text && known.1 == oids);
        found.map(|known| known.0.clone())
    }

    pub(super) fn add(&mut self, text: &str, oids: &[u32], prepared: &Arc<Prepared>) {
        // A long statement has kept only the start of its text.
        if prepared.text.len() < text.len() || !prepared.kind().is_some_and(has_plan) {
            return;
        }
        let lower = text.to_ascii_lowercase();
        let may_move = text.contains('\\')
            || MOVING.iter().any(|word| {
                lower
                    .match_indices(word)
                    .any(|(at, _)| !lower[at..].starts_with("now("))
            });
        if !may_move {
            self.0.truncate(STATEMENTS_MAX - 1);
            self.0.push_front((prepared.clone(), oids.to_vec()));
        }
    }
}
