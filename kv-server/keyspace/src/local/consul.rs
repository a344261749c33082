//! Keys, catalog and sessions of a keyspace of Consul's kind that this member holds a copy of.

use std::sync::Arc;
use std::time::Duration;

use multiraft::HostError;
use prost::Message;
use raft_log::NodeId;

use super::LocalKeyspace;
use crate::consul::liveness::AgentNodes;
use crate::consul::{
    Answer, Archive, Catalog, Changes, ConsulKeyspace, KeyQuery, KeysRead, Operations,
};
use crate::{Error, Keyspace, LinearKeyspace, Replica};

impl<R: Replica> ConsulKeyspace for LocalKeyspace<R> {
    fn catalog(&self) -> Arc<Catalog> {
        self.store().catalog()
    }

    async fn keys(&self, query: KeyQuery) -> Result<KeysRead, Error> {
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

    async fn look(&self, operations: Operations) -> Result<Answer, Error> {
        self.check_sound()?;
        self.read(move |store| store.look(operations)).await
    }

    fn archive(&self) -> Result<Box<dyn Archive>, Error> {
        self.store().archive()
    }

    fn last_contact(&self) -> Duration {
        self.parts.replica.last_contact()
    }

    fn changes(&self) -> &Arc<Changes> {
        self.store().changes()
    }

    async fn renew(&self, lease: i64) -> Result<Option<i64>, Error> {
        self.keep_alive(lease).await
    }

    async fn renew_session(&self, lease: i64) -> Result<Option<i64>, Error> {
        self.renew_lease(lease).await
    }

    async fn renew_agents(&self, nodes: Vec<String>) -> Result<Vec<String>, Error> {
        self.check_sound()?;
        if !self.other_leads()? {
            self.fresh().await?;
            let liveness = self.parts.state.lessor.agents();
            let refused = liveness.renew_at(&self.parts.replica, nodes);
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

    fn client_urls(&self, member: NodeId) -> Vec<String> {
        self.store().member(member).unwrap_or_default().client_urls
    }
}
