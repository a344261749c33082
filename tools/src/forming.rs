//! Chooses how a server gets into its cluster, and how it exits after it has left.
//!
//! `flotilla consul agent` with `retry_join` has a [`Plan`], and forms or joins a cluster through the peer ports. A server that has left its
//! cluster joins again in the same way, unless `--join` names client URLs. All other servers start as their options say.

use std::net::TcpListener;
use std::path::Path;

use flotilla_node::forming::{self, Departure, Directory, Formed, Plan, former};
use flotilla_node::{Identity, NodeConfig};
use multiraft::tls::Listener;
use raft_log::vfs::RealFs;
use tracing::info;

use crate::config::ServerConfig;
use crate::failure::{Cause, Failure, failure_of};
use crate::join::{self, Admission};

/// The way of one run into its cluster and out of it.
pub(crate) struct Membership {
    plan: Plan,
    /// An earlier run has requested this member's removal, with an unknown outcome.
    pending_leave: Option<u64>,
}

impl Membership {
    pub(crate) fn new(plan: Plan) -> Self {
        Self {
            plan,
            pending_leave: None,
        }
    }

    /// Decides how the node starts, which may take until other servers respond. `listeners` returns copies of the peer `sockets`. Returns
    /// `None` once `should_stop` returns true.
    pub(crate) fn admit(
        &mut self,
        config: &ServerConfig,
        node: &mut NodeConfig,
        sockets: &[TcpListener],
        listeners: &mut dyn FnMut() -> Result<Vec<Listener>, Failure>,
        should_stop: &mut dyn FnMut() -> bool,
    ) -> Result<Option<Admission>, Failure> {
        let admission = self.find_cluster(config, node, listeners, should_stop)?;
        let founds = admission.as_ref().is_some_and(|one| !one.joins());
        // The node reports an identity that cannot be read.
        let is_new = || matches!(Identity::read(&RealFs::default(), &node.data_dir), Ok(None));
        if founds && is_new() && former::may_exist(node, sockets) {
            let (access, mut is_stopped) = (&self.plan.access, false);
            let mut stops = || {
                is_stopped = is_stopped || should_stop();
                is_stopped
            };
            let _locked = Directory::open(node, access, &mut stops).map_err(failure_of)?;
            former::listen(node, access, listeners()?, &mut stops).map_err(failure_of)?;
            return Ok(admission.filter(|_| !is_stopped));
        }
        Ok(admission)
    }

    fn find_cluster(
        &mut self,
        config: &ServerConfig,
        node: &mut NodeConfig,
        listeners: &mut dyn FnMut() -> Result<Vec<Listener>, Failure>,
        should_stop: &mut dyn FnMut() -> bool,
    ) -> Result<Option<Admission>, Failure> {
        let has_addresses = !self.plan.peer_urls.is_empty() || self.plan.never_founds;
        let access = &self.plan.access;
        if !has_addresses && !Directory::is_in_transition(&node.data_dir) {
            return join::admit(config, node, access, should_stop);
        }
        let mut is_stopped = false;
        let mut stops = || {
            is_stopped = is_stopped || should_stop();
            is_stopped
        };
        let directory = Directory::open(node, access, &mut stops).map_err(failure_of)?;
        if is_stopped {
            return Ok(None);
        }
        self.pending_leave = directory.pending_leave();
        if has_addresses && !directory.is_new() {
            let checked = directory.check_no_other_cluster(node, &self.plan);
            return checked
                .map(|()| Some(Admission::default()))
                .map_err(failure_of);
        }
        let must_join = directory.is_new() && directory.is_bound() && config.join.is_empty();
        if !has_addresses && !must_join {
            drop(directory);
            return join::admit(config, node, access, should_stop);
        }
        self.plan.peer_urls.extend(node.initial.urls().cloned());
        let formed = directory.form(node, &self.plan, listeners()?, should_stop);
        Ok(formed.map_err(failure_of)?.map(|formed| match formed {
            Formed::Founder => Admission::default(),
            Formed::Added(url) => Admission::through(url),
        }))
    }

    /// Turns the removal that this member has requested into a clean exit. Call it after the node has stopped.
    pub(crate) fn conclude(
        &self,
        data_dir: &Path,
        outcome: Result<(), Failure>,
    ) -> Result<(), Failure> {
        let is_removed =
            (outcome.as_ref()).is_err_and(|failure| failure.cause() == Some(Cause::Removed));
        if outcome.is_err() && !is_removed {
            return outcome;
        }
        match forming::conclude(data_dir, self.pending_leave, is_removed).map_err(failure_of)? {
            None => outcome,
            Some(Departure::Left) => {
                info!("this server has left its cluster, and joins it again at its next start");
                Ok(())
            }
            Some(Departure::LeftEarlier) => Err(Failure::Failed(
                "this member has left its cluster, as it requested before its last stop; start it again to join as a new member".to_owned(),
            )),
        }
    }
}
