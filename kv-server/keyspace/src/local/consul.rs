//! Keys, catalog and sessions of a keyspace of Consul's kind that this member holds a copy of.

use std::sync::Arc;
use std::time::Duration;

use flotilla_machine::HostError;
use prost::Message;
use raft_log::NodeId;

use super::LocalKeyspace;
use crate::Error;
use crate::consul::liveness::AgentNodes;
use crate::consul::{Answer, Archive, Catalog, Changes, KeyQuery, KeysRead, Operations};

/// The calls of a Consul keyspace. Its commands are `Op::Consul`, and their results `CommandResult::Consul`.
impl LocalKeyspace {
    /// Everything but the keys, as last applied here. It costs a reference count, and stays as it is.
    #[must_use]
    pub fn catalog(&self) -> Arc<Catalog> {
        self.store().catalog()
    }

    /// Reads keys as last applied here: call [`Self::fresh`] before for a linearizable answer.
    pub async fn keys(&self, query: KeyQuery) -> Result<KeysRead, Error> {
        self.check_sound()?;
        if let KeyQuery::One(_) = query {
            let read = move |store: &crate::mvcc::Store| store.keys(&query);
            return self.parts.readers.run(self.store(), 1, read).await;
        }
        if !self.parts.readers.are_slow()
            && let Some(read) = self.store().few_keys(&query)?
        {
            return Ok(read);
        }
        self.read(move |store| store.keys(&query)).await
    }

    /// Runs operations that only read, as last applied here and without a command. All of them see one moment.
    pub async fn look(&self, operations: Operations) -> Result<Answer, Error> {
        self.check_sound()?;
        self.read(move |store| store.look(operations)).await
    }

    /// All of it as last applied here, to be kept by clients. `RestoreOperation`s put it in force again.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn archive(&self) -> Result<Box<dyn Archive>, Error> {
        self.store().archive()
    }

    /// The time since this member heard its leader: nothing if it leads itself.
    #[must_use]
    pub fn last_contact(&self) -> Duration {
        self.parts.replica.last_contact()
    }

    /// The newest changes, as they come.
    #[must_use]
    pub fn changes(&self) -> &Arc<Changes> {
        self.store().changes()
    }

    /// Reports heartbeats of client agents to the leader, and passes a read barrier. Returns the nodes that the leader refuses, because
    /// their expiry is in flight.
    pub async fn renew_agents(&self, nodes: Vec<String>) -> Result<Vec<String>, Error> {
        self.check_sound()?;
        if !self.other_leads()? {
            self.fresh().await?;
            let liveness = self.parts.state.lessor.agents();
            let refused = liveness.renew_at(&*self.parts.replica, nodes);
            return Ok(refused.ok_or(HostError::LeaderChanged)?);
        }
        let call = AgentNodes { nodes }.encode_to_vec();
        let refused = AgentNodes::decode(self.ask_leader(call.into()).await?);
        let refused = refused.map_err(|error| {
            Error::Internal(format!(
                "cannot decode the leader's response to heartbeats: {error}"
            ))
        })?;
        self.fresh().await?;
        Ok(refused.nodes)
    }

    /// The URLs at which a member serves this keyspace.
    #[must_use]
    pub fn client_urls(&self, member: NodeId) -> Vec<String> {
        self.store().member(member).unwrap_or_default().client_urls
    }
}
