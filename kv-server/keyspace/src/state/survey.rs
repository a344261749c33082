//! What an engine holds, before any keyspace of it is opened.

use std::collections::BTreeMap;

use flotilla_machine::Applied;
use raft_log::GroupId;

use super::kinds;
use flotilla_engine::{Engine, EngineError, Mark};

/// What an engine holds.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// Where the state of each group stands.
    pub applied: BTreeMap<GroupId, Applied>,
}

impl Survey {
    /// Looks at every group of an engine.
    ///
    /// # Errors
    /// The engine's, and a record that cannot be decoded.
    pub fn of(engine: &dyn Engine) -> Result<Self, EngineError> {
        Self::of_marks(engine.marks())
    }

    /// The same for an engine that is not open.
    pub fn of_marks(marks: Vec<Mark>) -> Result<Self, EngineError> {
        let mut survey = Self::default();
        for mark in marks {
            survey.applied.insert(mark.group, kinds::applied(mark)?);
        }
        Ok(survey)
    }

    /// Where a group's state stands; nowhere when there is none.
    #[must_use]
    pub fn applied(&self, group: GroupId) -> Applied {
        self.applied.get(&group).cloned().unwrap_or_default()
    }
}
