//! Replaces this folder in a build without the feature `full`. Such a build decodes Consul's commands, because an etcd keyspace must refuse
//! them as every member does, but it fails to open, install or salvage a datacenter.

use std::sync::Arc;

use flotilla_engine::EngineError;
pub(crate) use flotilla_proto::consul::{
    Operation, Verb, key_operation::Verb as KeyVerb, operation::Op,
    restore_operation::Step as RestoreStep,
};

use crate::Error;
pub(crate) use crate::prefix::end_of_prefix;
use crate::state::store::Store;
use crate::watch::EventBudget;
use flotilla_proto::consul::Operations;

/// No command has such a response.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {}

#[derive(Default)]
pub(crate) struct Catalog {}

/// Nothing changes, and no query waits.
#[derive(Debug)]
pub struct Changes;

impl Changes {
    /// Does nothing.
    pub fn share(&self, _: &Arc<EventBudget>) {}

    /// Does nothing.
    pub fn close(&self) {}
}

impl Store {
    /// The changes of a datacenter.
    #[must_use]
    pub fn changes(&self) -> &Changes {
        &Changes
    }

    pub(crate) fn would_grow(&self, _: &Operations) -> Result<bool, Error> {
        Err(Error::Internal(absent().to_string()))
    }
}

fn absent() -> EngineError {
    EngineError {
        context: "read a Consul datacenter".to_owned(),
        source: "this build lacks the feature `sharding`".into(),
    }
}

pub(crate) mod apply {
    use flotilla_proto::command::command::Op;
    use raft_log::Index;

    use super::{Catalog, EngineError, Operations, Store, absent};
    use crate::mvcc::read::{Fail, Read};
    use crate::state::backlog::Effects;
    use crate::state::batch::Batch;
    use crate::state::codec::{Keys, Meta};
    use crate::state::opened::Opened;
    use crate::state::tables::Tables;
    use crate::state::tables::table::{Audience, Table};
    use crate::state::types::CommandResult;

    #[derive(Clone, Default)]
    pub(crate) struct Consul {}

    impl Consul {
        pub(crate) fn is_kept(&self) -> bool {
            false
        }

        pub(crate) fn roll_back(&mut self, _: &Opened, _: &Store) -> Result<(), EngineError> {
            Ok(())
        }

        pub(crate) fn prepare(&mut self, _: Catalog) {}
    }

    impl Table for Consul {
        fn load(&mut self, _: &dyn Read, _: Keys, meta: &Meta) -> Result<(), EngineError> {
            meta.consul.map_or(Ok(()), |_| Err(absent()))
        }

        fn publish(&mut self, _: &Audience, _: Index) {}
    }

    impl Tables {
        pub(crate) fn execute_consul(
            &mut self,
            _: Op,
            _: Index,
            _: &mut Batch<'_>,
        ) -> Result<CommandResult, Fail> {
            Err(absent().into())
        }

        pub(crate) fn end_delays(&mut self, _: Index, _: &mut Batch<'_>) -> Result<(), Fail> {
            Ok(())
        }
    }

    pub(crate) fn add_row(_: &mut Catalog, _: &[u8], _: &[u8]) -> Result<(), EngineError> {
        Err(absent())
    }

    pub(crate) fn preview(_: &mut Effects, _: Operations, _: &Store) {}

    pub(crate) mod salvage {
        use super::{EngineError, Keys, absent};
        use crate::state::repair::Repair;

        pub(crate) fn repair(_: &mut Repair<'_>, _: Keys, _: u32) -> Result<(), EngineError> {
            Err(absent())
        }
    }
}
