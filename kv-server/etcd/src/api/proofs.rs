//! The credentials that a caller of the default keyspace presents for the other keyspaces.

use std::sync::Arc;

use prost::Message;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

use crate::pb::etcdserverpb::AuthenticateRequest;

/// Credentials for the other keyspaces. They travel encoded in the metadata key [`Self::KEY`].
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct Proofs {
    /// A Consul token; empty for none.
    #[prost(string, tag = "1")]
    pub consul_token: String,
    /// A user of the other etcd keyspaces.
    #[prost(message, optional, tag = "2")]
    pub login: Option<AuthenticateRequest>,
}

impl Proofs {
    /// The metadata key.
    pub const KEY: &str = "flotilla-proofs-bin";

    /// The value for that key.
    #[must_use]
    pub fn to_metadata(&self) -> BinaryMetadataValue {
        BinaryMetadataValue::from_bytes(&self.encode_to_vec())
    }

    pub(crate) fn of(metadata: &MetadataMap) -> Option<Arc<Self>> {
        let encoded = metadata.get_bin(Self::KEY)?.to_bytes().ok()?;
        Self::decode(encoded).ok().map(Arc::new)
    }
}
