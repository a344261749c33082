//! The stream of a backup: what the api makes of it, and its outcome counted.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio_stream::Stream;
use tonic::{Code, Response, Status};

use super::calls::Outcome;
use crate::ApiError;
use crate::api::SnapshotParts;
use crate::pb::etcdserverpb as pb;

/// The response metadata that lists the keyspaces which the backup leaves out. It is empty if there are none.
const OMITTED: &str = "flotilla-omitted-keyspaces";
/// The most names in that list, because clients limit the size of headers. A name has less than 80 bytes.
const OMITTED_MAX: usize = 50;

/// The parts of one backup.
pub(super) struct Parts {
    parts: SnapshotParts,
    /// None once the stream has ended.
    outcome: Option<Outcome>,
}

impl Parts {
    /// The request metadata that asks for the keyspace of this URL alone.
    pub(super) const KEYSPACE_ONLY: &str = "flotilla-keyspace-only";

    /// The response, with the names of the keyspaces that the backup leaves out.
    pub(super) fn respond(
        begun: Result<(SnapshotParts, Vec<String>), ApiError>,
        mut outcome: Outcome,
    ) -> Result<Response<Self>, Status> {
        let (parts, omitted) = begun.inspect_err(|error| outcome.code = error.code())?;
        let mut list = omitted[..omitted.len().min(OMITTED_MAX)].join(", ");
        if omitted.len() > OMITTED_MAX {
            list = format!("{list} and {} more", omitted.len() - OMITTED_MAX);
        }
        let outcome = Some(outcome);
        let mut response = Response::new(Self { parts, outcome });
        // Names of keyspaces are ASCII. Without the list, the client warns that it does not know what is left out.
        if let Ok(list) = list.parse() {
            response.metadata_mut().insert(OMITTED, list);
        }
        Ok(response)
    }

    fn end(&mut self, code: Code) {
        if let Some(mut outcome) = self.outcome.take() {
            outcome.code = code;
        }
    }
}

impl Stream for Parts {
    type Item = Result<pb::SnapshotResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.outcome.is_none() {
            return Poll::Ready(None);
        }
        Poll::Ready(match ready!(self.parts.poll_recv(context)) {
            Some(Ok(part)) => {
                self.outcome.iter().for_each(Outcome::sent);
                Some(Ok(part))
            }
            Some(Err(error)) => {
                self.end(error.code());
                Some(Err(error.into()))
            }
            None => {
                self.end(Code::Ok);
                None
            }
        })
    }
}
