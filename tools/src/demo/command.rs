//! The requests of people, by keys or by the page.

use serde::Deserialize;

use super::acts::Act;

/// One request.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Command {
    Do(Act),
    /// Choose the member that acts are about; none for the leader.
    Select(Option<String>),
    /// Begin a lesson, by its place.
    Lesson(usize),
    Steer(Steer),
    /// Open the page in the browser of this computer.
    Browse,
    /// Give the terminal back to the shell for a while; not for the page.
    #[serde(skip)]
    Pause,
    Quit,
}

/// How a learner goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Steer {
    /// The answer above, or the member before.
    Up,
    Down,
    /// This answer.
    Choose(usize),
    /// Takes the answer that is chosen, or the next step.
    Next,
    Leave,
}
