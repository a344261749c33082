//! Takes the place of `cluster` without that feature: a member that is alone, and stays so.

use flotilla_node::{Node, NodeConfig};

use crate::shared::Failing;
use crate::{Db, Result};

/// No other members.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerOptions(());

/// No socket for them.
pub(crate) struct Bound;

impl PeerOptions {
    pub(crate) fn has_peers(&self) -> bool {
        false
    }

    pub(crate) fn bind(&self) -> Result<Bound> {
        Ok(Bound)
    }
}

impl Bound {
    pub(crate) fn settle(&self, config: &mut NodeConfig) {
        config.alone = true;
    }

    pub(crate) fn check_no_former_peers(&self, _: &NodeConfig) -> Result<()> {
        Ok(())
    }

    pub(crate) fn link(&mut self, _: &mut Node, _: &Failing) -> Result<bool> {
        Ok(false)
    }

    pub(crate) fn publish(&self, _: &Db) -> Result<()> {
        Ok(())
    }
}
