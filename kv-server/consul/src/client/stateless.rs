//! The two services that have no keyspace, as one type. The HTTP server is compiled again for each type of service.

use flotilla_http::{Content, Received, Service};
use http::{Request, Response, Uri};

use super::front::Front;
use crate::answer::Stream;
use crate::status::unformed;

pub(crate) enum Stateless {
    /// A server that waits to form or join a cluster.
    Unformed,
    ClientAgent(Front),
}

impl Service for Stateless {
    type Body = Stream;

    fn waits(&self, target: &Uri) -> bool {
        matches!(self, Self::ClientAgent(front) if front.waits(target))
    }

    async fn call(&self, request: Request<Received>) -> Response<Content<Stream>> {
        match self {
            Self::Unformed => unformed(request.uri().path()),
            Self::ClientAgent(front) => front.call(request).await,
        }
    }
}
