//! Change feeds that continue at the next member when a stream is lost.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flotilla_proto::txn::Fragments;
use http::uri::PathAndQuery;
use tokio::time::{Instant, timeout};
use tonic::Streaming;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use super::Client;
use crate::pb::{WatchRequest, WatchResponse};
use crate::retry::Backoff;
use crate::{Error, ErrorKind, Result};

const WATCH: &str = "/flotilla.v1.Ranged/Watch";
/// The longest time between two responses of an idle feed. It is added to the timeout.
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The committed transactions of an interval: whole, in timestamp order, and each once.
pub struct Watch {
    client: Client,
    /// Its `from` is the first timestamp that was not received.
    request: WatchRequest,
    member: usize,
    stream: Option<(Streaming<WatchResponse>, Fragments)>,
    /// The response that confirmed the watch, until the caller takes it.
    first: Option<WatchResponse>,
    /// The first failure since the feed last advanced.
    failing_since: Option<Instant>,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("request", &self.request)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Starts a change feed. With a `from` of 0, it has all transactions that begin after this call returns.
    ///
    /// ```no_run
    /// # use flotilla_client::{Client, pb};
    /// # async fn example(client: Client) -> flotilla_client::Result<()> {
    /// let request = pb::WatchRequest { keyspace: "bank".to_owned(), ..Default::default() };
    /// let mut watch = client.watch(request).await?;
    /// loop {
    ///     let response = watch.next().await?;
    ///     println!("{:?}; resume from {}", response.transactions, response.next);
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Watch::next`].
    pub async fn watch(&self, request: WatchRequest) -> Result<Watch> {
        let mut watch = Watch {
            client: self.clone(),
            request,
            member: self.members.current.load(Ordering::Relaxed),
            stream: None,
            first: None,
            failing_since: None,
        };
        watch.first = Some(watch.next().await?);
        Ok(watch)
    }
}

impl Watch {
    /// Waits for the next response, which is never a fragment. An idle feed returns one without transactions about every second.
    ///
    /// Dropping the future loses nothing. After an error, another call resumes the feed with the client's current token.
    ///
    /// # Errors
    /// [`ErrorKind::History`] if the next changes have expired; [`ErrorKind::Unavailable`] if the feed has not advanced for
    /// [`Options::patience`](crate::Options::patience); [`ErrorKind::TooLarge`] for a transaction above 256 MiB; and a member's other refusals.
    pub async fn next(&mut self) -> Result<WatchResponse> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        let (options, mut backoff) = (self.client.options, Backoff::new());
        let wait = options.timeout.saturating_add(PROGRESS_INTERVAL_MAX);
        loop {
            let error = match timeout(wait, self.receive()).await {
                Ok(Ok(response)) => {
                    if std::mem::replace(&mut self.request.from, response.next) != response.next {
                        self.failing_since = None;
                    }
                    return Ok(response);
                }
                // Such a member's own response has no text.
                Ok(Err(error)) if error.kind() == ErrorKind::Unsupported => Error::new(
                    ErrorKind::Unsupported,
                    "the member runs an older version without change feeds: upgrade it",
                ),
                Ok(Err(error)) => error.of_read(),
                Err(_) => Error::new(
                    ErrorKind::Unavailable,
                    format!("no response within {wait:?}"),
                ),
            };
            self.stream = None;
            self.member = (self.member + 1) % self.client.members.channels.len();
            let since = *self.failing_since.get_or_insert_with(Instant::now);
            if error.kind() != ErrorKind::Unavailable || since.elapsed() >= options.patience {
                self.failing_since = None;
                return Err(error);
            }
            backoff.pause().await;
        }
    }

    async fn receive(&mut self) -> Result<WatchResponse> {
        let (stream, fragments) = match &mut self.stream {
            Some(open) => open,
            None => {
                let channel = self.client.members.channels[self.member].clone();
                let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
                let closed =
                    |error| Error::new(ErrorKind::Unavailable, format!("cannot connect: {error}"));
                grpc.ready().await.map_err(closed)?;
                let request = self.client.with_token(self.request.clone());
                let path = PathAndQuery::from_static(WATCH);
                let opened = grpc.server_streaming(request, path, ProstCodec::default());
                let stream = opened.await.map_err(Error::of_status)?.into_inner();
                self.stream.insert((stream, Fragments::default()))
            }
        };
        let response = stream.message().await.map_err(Error::of_status)?;
        let ended = || Error::new(ErrorKind::Unavailable, "the stream has ended");
        (fragments.try_join(response.ok_or_else(ended)?))
            .map_err(|text| Error::new(ErrorKind::TooLarge, text))
    }
}
