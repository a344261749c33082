//! The call `Watch`: a change feed as a gRPC stream, which lasts while its caller may read the interval.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use flotilla_keyspace::ranged::{Feed, RangedKeyspaces, Transaction};
use multiraft::ranged::Timestamp;
use tokio::sync::OwnedSemaphorePermit;
use tonic::codegen::BoxStream;
use tonic::codegen::tokio_stream::Stream;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use crate::error::{of_error, status};
use crate::pb::operation::Op;
use crate::pb::{Digest, ExecuteRequest, Operation, WatchRequest, WatchResponse};
use crate::request;
use crate::service::{Identify, RangedService, denied};

/// Streams that one member serves at a time. Each has a buffer, and polls its ranges.
pub(crate) const WATCHES_MAX: usize = 128;

impl<R: RangedKeyspaces> RangedService<R> {
    pub(crate) async fn open_watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<BoxStream<WatchResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let WatchRequest {
            keyspace,
            start,
            end,
            from,
        } = request;
        let span = flotilla_keyspace::ranged::wire::span(start.clone(), end.clone());
        let op = Some(Op::Digest(Digest { start, end }));
        let read = request::transaction(ExecuteRequest {
            keyspace: keyspace.clone(),
            operations: vec![Operation { op }],
            ..ExecuteRequest::default()
        })?;
        let place = Arc::clone(&self.watches).try_acquire_owned().map_err(|_| {
            let text =
                format!("this member already serves {WATCHES_MAX} watches of ranged keyspaces");
            status("BUSY", Code::ResourceExhausted, text)
        })?;
        let keyspaces = self.keyspaces.clone();
        let mut watcher = Watcher {
            feed: keyspaces.watch(&keyspace, span, Timestamp(from)),
            identify: Arc::clone(&self.identify),
            caller: (metadata, extensions),
            permission_name: Box::new(move || request::permission_name(&keyspaces, &keyspace)),
            read,
            _place: place,
        };
        watcher.check_access().await?;
        Ok(Box::pin(Responses(Some(Box::pin(watcher.next())))))
    }
}

struct Watcher {
    feed: Feed,
    identify: Identify,
    caller: (MetadataMap, Extensions),
    permission_name: Box<dyn Fn() -> String + Send>,
    /// A read of the interval. The watch has its limits and needs its permissions.
    read: Transaction,
    _place: OwnedSemaphorePermit,
}

impl Watcher {
    async fn check_access(&mut self) -> Result<(), Status> {
        let (metadata, extensions) = self.caller.clone();
        let access = (self.identify)(Request::from_parts(metadata, extensions, ())).await?;
        request::check_access(&access, &(self.permission_name)(), &mut self.read).map_err(denied)
    }

    async fn next(mut self) -> Result<(WatchResponse, Self), Status> {
        // This is the reason for which clients try another member.
        let stopping = || status("NO_LEADER", Code::Unavailable, "the member is stopping");
        let response = self
            .feed
            .next()
            .await
            .map_err(of_error)?
            .ok_or_else(stopping)?;
        self.check_access().await?;
        Ok((response, self))
    }
}

type Step = Pin<Box<dyn Future<Output = Result<(WatchResponse, Watcher), Status>> + Send>>;

/// The stream ends after its first error.
struct Responses(Option<Step>);

impl Stream for Responses {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(step) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let step = ready!(step.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(Some(step.map(|(response, watcher)| {
            self.0 = Some(Box::pin(watcher.next()));
            response
        })))
    }
}
