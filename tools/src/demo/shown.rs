//! A lesson as terminal and page show it.

use serde::Serialize;

use super::bytes::Row;

/// A lesson as it is seen.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Shown {
    /// From 1 on, as are steps.
    pub(super) number: usize,
    pub(super) title: &'static str,
    pub(super) step: usize,
    pub(super) steps: usize,
    pub(super) text: String,
    pub(super) ask: Option<Question>,
    /// The next thing to happen; nothing while the cluster is at work.
    pub(super) next: Option<String>,
    pub(super) rows: Vec<Row>,
    pub(super) closer: &'static str,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Question {
    pub(super) question: String,
    pub(super) choices: Vec<String>,
    pub(super) chosen: Option<usize>,
    /// The right answer and its reason, once the learner has answered.
    pub(super) answer: Option<(usize, String)>,
    #[serde(skip)]
    pub(super) right: (usize, String),
}
