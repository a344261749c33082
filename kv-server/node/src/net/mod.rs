//! The links of this member to the others of its cluster: the transport, and the thread that follows the members. Behind the feature
//! `net`; `alone.rs` takes its place without it.
//!
//! Made before the host, which needs the way out; [`Node::connect`] starts the threads.

pub(crate) mod book;
#[cfg(test)]
pub(crate) mod change_crashes;
mod directory;
pub(crate) mod join;
pub(crate) mod keys;
mod links;
mod membership;
mod moved;
mod news;
mod refused;
mod reports;
mod rules;
mod superseded;

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use multiraft::Outbox;
use multiraft::transport::{Between, Links, Members, PeerAccess, QueueLimits, Transport};
use raft_log::NodeId;

use crate::NodeConfig;
use crate::membership::calls::{MemberCalls, MemberRequest};
use membership::{Event, MembershipReconciler};

pub(crate) use join::join;

/// The links of a member.
pub(crate) struct Network {
    links: Links,
    between: Option<Arc<dyn Between>>,
    access: PeerAccess,
    events: Sender<Event>,
    /// Until the thread runs that follows the members.
    received: Option<Receiver<Event>>,
    transport: Option<Transport>,
    reconciler: Option<MembershipReconciler>,
}

impl Network {
    /// Without links yet.
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let (events, received) = mpsc::channel();
        Self {
            links: Links::new(&Members::default(), QueueLimits::default()),
            between: config.network.clone(),
            access: config.peer_access.clone(),
            events,
            received: Some(received),
            transport: None,
            reconciler: None,
        }
    }

    /// The host's way to other members.
    pub(crate) fn outbox(&self) -> Box<dyn Outbox> {
        let outbox = self.links.outbox();
        match &self.between {
            Some(between) => between.outbox(outbox),
            None => outbox,
        }
    }

    /// To be called when the members may have changed.
    pub(crate) fn changed(&self) -> Box<dyn Fn() + Send + Sync> {
        let events = self.events.clone();
        Box::new(move || {
            // A node that stops follows nobody.
            let _ = events.send(Event::Changed);
        })
    }

    /// Takes the changes of the members that this one is asked for while it leads.
    pub(crate) fn member_calls(&self) -> MemberCalls {
        let events = self.events.clone();
        Box::new(move |call, reply| {
            let event = match call {
                MemberRequest::Change(call) => Event::Call(call, reply),
                MemberRequest::Settle(level) => Event::Settle(level, reply),
            };
            if let Err(lost) = events.send(event)
                && let Event::Call(_, reply) | Event::Settle(_, reply) = lost.0
            {
                reply(None);
            }
        })
    }

    /// The members that can be reached.
    pub(crate) fn linked(&self) -> Vec<NodeId> {
        let links = self.transport.as_ref().map(Transport::status);
        let links = links.into_iter().flatten().filter(|link| link.linked);
        links.map(|link| link.id).collect()
    }

    /// Ends its threads; call it after the host was stopped, because requests under way needed the other members.
    pub(crate) fn stop(&mut self) {
        if let Some(transport) = self.transport.take() {
            transport.stop();
        }
        if let Some(reconciler) = self.reconciler.take() {
            reconciler.stop();
        }
    }
}
