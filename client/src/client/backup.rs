//! Reports a completed backup to the cluster.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use http::uri::PathAndQuery;
use tokio::time::timeout;
use tonic::Request;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic_prost::ProstCodec;

use super::{Client, LIST};
use crate::{Error, ErrorKind, Result, pb};

impl Client {
    /// Tells the cluster that a backup of a keyspace is complete, so that the alert `backup-old` counts it. The caller must be allowed to
    /// read the whole keyspace. The request is sent once, and older servers ignore it.
    ///
    /// # Errors
    /// The member's refusal, or [`ErrorKind::Unavailable`] if it does not respond.
    pub async fn report_backup(&self, keyspace: &str) -> Result<()> {
        let members = &self.members;
        let keyspace = keyspace.to_owned();
        let mut request = Request::new(pb::ListRequest { keyspace });
        let metadata = request.metadata_mut();
        let yes = AsciiMetadataValue::from_static("true");
        metadata.insert("flotilla-backup-completed", yes);
        if let Some(token) = &*members.token.read().unwrap_or_else(PoisonError::into_inner) {
            metadata.insert("token", token.clone());
        }
        let channel = members.channels[members.current.load(Ordering::Relaxed)].clone();
        let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
        let unavailable = |text: String| Error::new(ErrorKind::Unavailable, text);
        let call = async {
            let ready = grpc.ready().await;
            ready.map_err(|error| unavailable(format!("cannot connect: {error}")))?;
            let codec = ProstCodec::<pb::ListRequest, pb::RangesResponse>::default();
            let response = grpc.unary(request, PathAndQuery::from_static(LIST), codec);
            let response = response.await.map(drop);
            response.map_err(|status| Error::of_status(status).of_read())
        };
        let wait = self.options.timeout;
        let response = timeout(wait, call).await;
        response.map_err(|_| unavailable(format!("no response within {wait:?}")))?
    }
}
