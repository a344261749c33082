//! Change feeds as front ends see them. `ranged.proto` documents the request and the responses.

use std::fmt;
use std::pin::Pin;

use flotilla_proto::v1::WatchResponse;

use super::RangedError;

/// A response and the rest of its feed; none when the member stops.
type Step = Result<Option<(WatchResponse, Feed)>, RangedError>;

/// A stream of responses. It works only while it is polled, so a slow reader causes no backlog.
pub struct Feed(Option<Pin<Box<dyn Future<Output = Step> + Send>>>);

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").finish_non_exhaustive()
    }
}

impl Feed {
    /// The feed whose first response comes from `step`.
    pub fn new(step: impl Future<Output = Step> + Send + 'static) -> Self {
        Self(Some(Box::pin(step)))
    }

    /// The next response; none when the member stops, and after an error. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The reason why the feed has ended.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, RangedError> {
        let Some(step) = &mut self.0 else {
            return Ok(None);
        };
        let step = step.await;
        self.0 = None;
        Ok(step?.map(|(response, rest)| {
            *self = rest;
            response
        }))
    }
}
