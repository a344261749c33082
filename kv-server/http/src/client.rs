//! The service behind a connection, as the client at its other end gets to it: requests that it may not make end here.

use std::net::SocketAddr;
use std::sync::Arc;

use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};

use super::browsers::{BrowserRules, Named, Visit};
use super::service::{
    ClientAddress, ConnectionInfo, Content, Received, Refusal, Service, Transport,
};

/// The values of a request's headers, in bytes. A token or what a proxy adds may be long.
const HEADERS_BYTES_MAX: usize = 64 << 10;

/// What the requests of one connection share.
pub(super) struct Client<S> {
    service: Arc<S>,
    info: ConnectionInfo,
    address: Option<ClientAddress>,
    transport: Transport,
    browsers: Arc<BrowserRules>,
    /// See [`BrowserRules::named`].
    named: Named,
}

impl<S: Service> Client<S> {
    /// In plain text where it is known `at` which address the connection came in.
    pub(super) fn new(
        service: Arc<S>,
        info: ConnectionInfo,
        browsers: Arc<BrowserRules>,
        at: Option<SocketAddr>,
    ) -> Self {
        let named = browsers.named(at);
        Self {
            service,
            info,
            address: None,
            transport: Transport::default(),
            browsers,
            named,
        }
    }

    /// Tells the service the address of the client.
    pub(super) fn at(self, address: Option<ClientAddress>, transport: Transport) -> Self {
        Self {
            address,
            transport,
            ..self
        }
    }

    /// See [`Service::waits`].
    pub(super) fn waits(&self, target: &Uri) -> bool {
        self.service.waits(target)
    }

    /// Answers a request, or refuses it.
    pub(super) async fn call(&self, mut request: Request<Received>) -> Response<Content<S::Body>> {
        let visit = match self.judge(&request) {
            Ok(visit) => visit,
            Err(refusal) => return self.service.refuse(&request.into_parts().0, refusal),
        };
        if self.info.common_name.is_some() {
            request.extensions_mut().insert(self.info.clone());
        }
        if let Some(address) = self.address {
            request.extensions_mut().insert(address);
        }
        if self.service.needs_transport(request.uri().path()) {
            request.extensions_mut().insert(self.transport);
        }
        // Before it sends what it is about to, a browser asks whether it may.
        let mut answer = match visit != Visit::Usual && request.method() == Method::OPTIONS {
            true => Response::default(),
            false => self.service.call(request).await,
        };
        visit.allow(answer.headers_mut());
        answer
    }

    fn judge(&self, request: &Request<Received>) -> Result<Visit, Refusal> {
        let bytes: usize = request.headers().values().map(HeaderValue::len).sum();
        if bytes > HEADERS_BYTES_MAX {
            return Err(Refusal {
                status: StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                text: format!(
                    "flotilla: the headers have {bytes} bytes, at most {HEADERS_BYTES_MAX} are allowed"
                ),
            });
        }
        // No browser speaks HTTP/2 in plain text.
        let named = match request.version() {
            Version::HTTP_2 => Named::None,
            _ => self.named,
        };
        self.browsers.judge(request, named)
    }
}
